//! Reads the metadata of all logs with a few scans, instead of several requests for each log.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use futures::future::try_join4;
use inkfast_metastore::KeyValue;
use inkfast_protocol::log::{LogMetadata, VersionedLedger};
use inkfast_protocol::{LedgerId, LedgerMetadata};

use crate::proto::AnnouncedLeader;
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

/// The logs of a cluster. The scans are not atomic, so a ledger may be missing or newer than its log.
#[derive(Default)]
pub struct LogScan {
    /// The logs by name. A log is `None` if its metadata cannot be decoded.
    pub logs: BTreeMap<String, Option<LogMetadata>>,
    /// The ledgers that belong to a log.
    pub ledgers: HashMap<LedgerId, VersionedLedger>,
    /// The announcements, by the epoch of their writer.
    pub announcements: HashMap<(String, u64), Bytes>,
    /// The names and ids of the logs that have a retention policy.
    pub with_policy: BTreeSet<(String, LedgerId)>,
}

impl Catalog {
    /// Scans all logs. The metastore checks no permission for scans.
    pub async fn scan_logs(&self) -> Result<LogScan, CatalogError> {
        let LogScan { mut logs, mut ledgers, mut announcements, .. } = LogScan::default();
        let mut on_log = |found: &KeyValue| {
            if let Some(Key::Log(name)) = Key::parse(&found.key) {
                logs.insert(name, LogMetadata::of(found).ok());
            }
            Ok(())
        };
        let mut on_ledger = |found: &KeyValue| {
            let ledger = LedgerMetadata::versioned(found).ok().filter(|it| it.value.log.is_some());
            ledgers.extend(ledger.map(|ledger| (ledger.value.ledger, ledger)));
            Ok(())
        };
        let mut on_leader = |found: &KeyValue| {
            if let (Some(Key::Leader(name)), Ok(leader)) =
                (Key::parse(&found.key), AnnouncedLeader::of(found))
            {
                announcements.insert((name, leader.epoch), leader.announcement);
            }
            Ok(())
        };
        let (_, _, _, with_policy) = try_join4(
            self.for_each_under(Kind::Log.prefix(), &mut on_log),
            self.for_each_under(Kind::Ledger.prefix(), &mut on_ledger),
            self.for_each_under(Kind::Leader.prefix(), &mut on_leader),
            self.logs_with(Kind::Retention),
        )
        .await?;
        Ok(LogScan { logs, ledgers, announcements, with_policy })
    }
}
