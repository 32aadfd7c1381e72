//! Reads the metadata of all logs and ledgers with a few scans, instead of several requests for each log.
//!
//! The scans are not atomic, so a ledger may be missing or newer than its log. The metastore checks no permission for
//! scans.

use std::future::ready;

use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{KeyValue, Page, Version};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, VersionedLedger};

use crate::proto::{AnnouncedLeader, StoredOptions, StoredOrigin};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, ScanStream};

/// What a scan has found besides the ledgers.
pub struct LedgerScan {
    /// The revision to watch the ledgers from.
    pub revision: Version,
    /// The error of a ledger that was skipped, because this release cannot decode its metadata.
    pub undecodable: Option<CatalogError>,
}

impl Catalog {
    /// Lists the names of all logs in the order of their keys, including those that are being deleted.
    pub fn log_names(&self) -> ScanStream<String> {
        self.scan(Kind::Log, |key, _| match key {
            Key::Log(name) => Some(name),
            _ => None,
        })
    }

    /// Scans the logs in the order of their keys, except those that are being deleted. A log is `None` if its metadata
    /// cannot be decoded.
    pub fn scan_logs(&self) -> ScanStream<(String, Option<LogMetadata>)> {
        self.scan(Kind::Log, |key, stored| {
            let Key::Log(name) = key else { return None };
            let log = LogMetadata::of(stored).ok();
            if log.as_ref().is_some_and(|log| log.deleting) {
                return None;
            }
            Some((name, log))
        })
    }

    /// Scans the announcements, each with the name of its log. Skips those that cannot be decoded.
    pub fn scan_announcements(&self) -> ScanStream<(String, AnnouncedLeader)> {
        self.scan(Kind::Leader, |key, found| match key {
            Key::Leader(name) => Some((name, AnnouncedLeader::of(found).ok()?)),
            _ => None,
        })
    }

    /// Scans all ledgers in the order of their ids. Each item has the ledgers of one page, with that page's revision
    /// and its last decoding error. A ledger that cannot be decoded is skipped, so that it does not hide the others.
    pub fn scan_ledgers(&self) -> ScanStream<(Vec<VersionedLedger>, LedgerScan)> {
        let decode = |page: Page| {
            let mut scan = LedgerScan { revision: page.revision, undecodable: None };
            let mut ledgers = Vec::with_capacity(page.entries.len());
            for stored in &page.entries {
                match Value::versioned(stored) {
                    Ok(ledger) => ledgers.push(ledger),
                    Err(error) => {
                        tracing::warn!(key = stored.key, %error, "skipping ledger with unreadable metadata");
                        scan.undecodable = Some(CatalogError::corrupt(&stored.key, error));
                    }
                }
            }
            (ledgers, scan)
        };
        self.pages(Kind::Ledger.prefix()).map_ok(decode).boxed()
    }

    /// Visits the ledgers of a [scan](Self::scan_ledgers). Returns the last decoding error, and the revision of the
    /// first page: a watch from there misses no change that was made during the scan.
    pub async fn for_each_ledger(
        &self,
        visit: &mut (dyn FnMut(VersionedLedger) + Send),
    ) -> Result<LedgerScan, CatalogError> {
        let mut pages = self.scan_ledgers();
        let mut first_revision = None;
        let mut undecodable = None;
        while let Some((ledgers, scan)) = pages.try_next().await? {
            for ledger in ledgers {
                visit(ledger);
            }

            first_revision.get_or_insert(scan.revision);
            if scan.undecodable.is_some() {
                undecodable = scan.undecodable;
            }
        }
        Ok(LedgerScan { revision: first_revision.expect("a scan has a page"), undecodable })
    }

    /// Scans the stored options of all logs, each with the id of its log. Skips those that cannot be decoded.
    pub fn scan_options(&self) -> ScanStream<(LedgerId, StoredOptions)> {
        self.scan(Kind::Options, |key, found| key.log_id().zip(StoredOptions::of(found).ok()))
    }

    /// Scans the origins of the restored logs. Skips those that cannot be decoded.
    pub fn scan_origins(&self) -> ScanStream<StoredOrigin> {
        self.scan(Kind::Origin, |_, found| StoredOrigin::of(found).ok())
    }

    /// Returns what `pick` makes of each key of a kind. Skips the keys that cannot be parsed.
    fn scan<T: Send + 'static>(
        &self,
        kind: Kind,
        pick: fn(Key, &KeyValue) -> Option<T>,
    ) -> ScanStream<T> {
        let parse = move |found: KeyValue| Key::parse(&found.key).and_then(|key| pick(key, &found));
        self.entries(kind.prefix()).try_filter_map(move |found| ready(Ok(parse(found)))).boxed()
    }
}
