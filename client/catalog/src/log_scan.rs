//! Reads the metadata of all logs with a few scans, instead of several requests for each log.
//!
//! The scans are not atomic, so a ledger may be missing or newer than its log. The metastore checks no permission for
//! scans.

use std::collections::{BTreeSet, HashMap};

use futures::future::{FutureExt, OptionFuture, try_join3};
use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{KeyValue, Page};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata};

use crate::proto::AnnouncedLeader;
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, Listing};

/// The logs of a cluster.
pub struct LogScan {
    /// The logs and their names. A log is `None` if its metadata cannot be decoded.
    pub logs: Vec<(String, Option<LogMetadata>)>,
    /// The announcements, by the name of their log.
    pub announcements: HashMap<String, AnnouncedLeader>,
    /// The names and ids of the logs that have a retention policy.
    pub with_policy: BTreeSet<(String, LedgerId)>,
}

impl Catalog {
    /// Scans all logs, and optionally their announcements.
    pub async fn scan_logs(&self, with_announcements: bool) -> Result<LogScan, CatalogError> {
        let (mut logs, mut announcements) = (Vec::new(), HashMap::new());
        let mut on_log = |found: &KeyValue| {
            if let Some(Key::Log(name)) = Key::parse(&found.key) {
                logs.push((name, LogMetadata::of(found).ok()));
            }
            Ok(())
        };
        let mut on_leader = |found: &KeyValue| {
            if let (Some(Key::Leader(name)), Ok(leader)) =
                (Key::parse(&found.key), AnnouncedLeader::of(found))
            {
                announcements.insert(name, leader);
            }
            Ok(())
        };
        let leaders =
            with_announcements.then(|| self.for_each_under(Kind::Leader.prefix(), &mut on_leader));
        let (_, _, with_policy) = try_join3(
            self.for_each_under(Kind::Log.prefix(), &mut on_log),
            OptionFuture::from(leaders).map(Option::transpose),
            self.logs_with(Kind::Retention),
        )
        .await?;
        Ok(LogScan { logs, announcements, with_policy })
    }

    /// Scans the ledgers that belong to a log, page by page, in the order of their ids.
    pub fn scan_segments(&self) -> Listing<Vec<LedgerMetadata>> {
        let segments = |page: Page| {
            let ledgers = page.entries.iter().filter_map(|found| LedgerMetadata::of(found).ok());
            ledgers.filter(|ledger| ledger.log.is_some()).collect()
        };
        self.pages(Kind::Ledger.prefix()).map_ok(segments).boxed()
    }
}
