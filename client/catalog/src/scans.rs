//! Reads the metadata of all logs and ledgers with a few scans, instead of several requests for each log.
//!
//! The scans are not atomic, so a ledger may be missing or newer than its log. The metastore checks no permission for
//! scans.

use std::collections::{BTreeSet, HashMap};

use futures::future::{FutureExt, OptionFuture, try_join3};
use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{KeyValue, Page, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{LogMetadata, VersionedLedger};

use crate::proto::{AnnouncedLeader, StoredOptions};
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

/// What a scan has found besides the ledgers.
pub struct LedgerScan {
    /// The revision to watch the ledgers from.
    pub revision: Version,
    /// The error of a ledger that was skipped, because this release cannot decode its metadata.
    pub undecodable: Option<CatalogError>,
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

    /// Scans all ledgers, page by page, in the order of their ids.
    pub fn scan_ledgers(&self) -> Listing<(Vec<VersionedLedger>, LedgerScan)> {
        let decode = |page: Page| {
            let mut scan = LedgerScan { revision: page.revision, undecodable: None };
            let mut ledgers = Vec::with_capacity(page.entries.len());
            for found in &page.entries {
                match Value::versioned(found) {
                    Ok(known) => ledgers.push(known),
                    Err(error) => {
                        tracing::warn!(key = found.key, %error, "skipping ledger with unreadable metadata");
                        scan.undecodable = Some(CatalogError::corrupt(&found.key, error));
                    }
                }
            }
            (ledgers, scan)
        };
        self.pages(Kind::Ledger.prefix()).map_ok(decode).boxed()
    }

    /// Visits the ledgers of a [scan](Self::scan_ledgers).
    pub async fn for_each_ledger(
        &self,
        visit: &mut (dyn FnMut(VersionedLedger) + Send),
    ) -> Result<LedgerScan, CatalogError> {
        let mut pages = self.scan_ledgers();
        let mut whole: Option<LedgerScan> = None;
        while let Some((ledgers, LedgerScan { revision, undecodable })) = pages.try_next().await? {
            ledgers.into_iter().for_each(&mut *visit);
            let whole = whole.get_or_insert(LedgerScan { revision, undecodable: None });
            whole.undecodable = undecodable.or_else(|| whole.undecodable.take());
        }
        Ok(whole.expect("a scan has a page"))
    }

    /// Scans the stored options of all logs, each with the id of its log. Skips those that cannot be decoded.
    pub fn scan_options(&self) -> Listing<(LedgerId, StoredOptions)> {
        let decode = async |found: KeyValue| {
            let log = Key::parse(&found.key).and_then(|key| key.log_id());
            Ok(log.zip(StoredOptions::of(&found).ok()))
        };
        self.entries(Kind::Options.prefix()).try_filter_map(decode).boxed()
    }
}
