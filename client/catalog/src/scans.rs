//! Reads the metadata of all logs and ledgers with a few scans, instead of several requests for each log.
//!
//! The scans are not atomic, so a ledger may be missing or newer than its log. The metastore checks no permission for
//! scans.

use std::collections::BTreeSet;
use std::future::ready;

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_metastore::limits::PAGE_ENTRIES_MAX;
use inkfast_metastore::{KeyValue, Page, Scan, Version};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerId, VersionedLedger};

use crate::proto::{AnnouncedLeader, StoredOptions, StoredOrigin};
use crate::store::{bookie_in, ledger_in};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, ScanStream};

/// For how many pages of selected ledgers a request is in flight.
const SELECTIONS_IN_FLIGHT_MAX: usize = 16;
/// How many selected ledgers such a page has.
const SELECTION_LEDGERS: usize = 256;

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
        self.pages(Kind::Ledger.prefix()).map_ok(decode_ledgers).boxed()
    }

    /// Like [`scan_ledgers`](Self::scan_ledgers), for those of some ledgers that exist. Unlike a read of each ledger,
    /// this needs no permission.
    pub fn scan_selected_ledgers(
        &self,
        selected: BTreeSet<LedgerId>,
    ) -> ScanStream<(Vec<VersionedLedger>, LedgerScan)> {
        let selected = Vec::from_iter(selected);
        let pages = Vec::from_iter(selected.chunks(SELECTION_LEDGERS).map(<[_]>::to_vec));
        let catalog = self.clone();
        // A group of pages is complete before its first one is returned, so no request times out while the caller
        // pauses.
        let read_group = move |group: Vec<Vec<LedgerId>>| {
            try_join_all(group.into_iter().map(|page| catalog.clone().read_selected(page)))
        };
        let groups = stream::iter(pages).chunks(SELECTIONS_IN_FLIGHT_MAX).then(read_group);
        groups.map_ok(|group| stream::iter(group).map(decode_ledgers).map(Ok)).try_flatten().boxed()
    }

    /// Reads some ledgers, whose ids must ascend, as one page.
    ///
    /// Each scan begins at the next selected ledger. Its limit doubles if most of the last result was selected, and
    /// halves otherwise. So a dense selection takes few requests, and a sparse one reads few other ledgers.
    async fn read_selected(self, selected: Vec<LedgerId>) -> Result<Page, CatalogError> {
        let mut entries = Vec::new();
        let mut first_revision = None;
        let mut remaining = &selected[..];
        let mut limit = 1;
        while let Some(next) = remaining.first() {
            let predecessor = next.get().checked_sub(1).and_then(LedgerId::new);
            let after = predecessor.map(|id| Key::Ledger(id).into());
            let page =
                self.store.scan(Scan { after, limit, ..Scan::new(Kind::Ledger.prefix()) }).await?;
            first_revision.get_or_insert(page.revision);

            let mut selected_count = 0;
            for stored in page.entries {
                let ledger = ledger_in(&stored.key)?;
                if remaining.binary_search(&ledger).is_ok() {
                    selected_count += 1;
                    entries.push(stored);
                }
                remaining = &remaining[remaining.partition_point(|id| *id <= ledger)..];
            }
            if !page.more {
                break;
            }
            limit = if 2 * selected_count > limit { 2 * limit } else { limit / 2 };
            limit = limit.min(remaining.len()).clamp(1, PAGE_ENTRIES_MAX);
        }
        Ok(Page { entries, more: false, revision: first_revision.expect("a ledger is selected") })
    }

    /// Returns the bookies that any ledger names, even those that the roster lacks. Takes one request for each.
    pub async fn bookies_with_ledgers(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        let mut bookies = BTreeSet::new();
        let mut after = None;
        loop {
            let scan = Scan { after, limit: 1, ..Scan::new(Kind::Replica.prefix()) };
            let Some(first) = self.store.scan(scan).await?.entries.pop() else {
                return Ok(bookies);
            };
            let bookie = bookie_in(&first.key)?;
            bookies.insert(bookie);
            // A tilde sorts after all digits, and so after all of this bookie's keys.
            after = Some(Kind::Replica.within(&bookie) + "~");
        }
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

fn decode_ledgers(page: Page) -> (Vec<VersionedLedger>, LedgerScan) {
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
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;

    use super::*;
    use crate::test_ledger::create_ledger;

    #[tokio::test]
    async fn a_selection_of_any_density_returns_its_existing_ledgers() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let mut all = Vec::new();
        let mut existing = BTreeSet::new();
        for number in 0..3 * SELECTION_LEDGERS {
            let ledger = create_ledger(&catalog).await.value.ledger;
            all.push(ledger);
            if number % 7 < 2 {
                catalog.delete(ledger).await.unwrap();
            } else {
                existing.insert(ledger);
            }
        }

        for percent in [0, 2, 50, 90, 100] {
            let is_selected = |ledger: &LedgerId| ledger.get() * 37 % 100 < percent;
            let selected: BTreeSet<_> = all.iter().copied().filter(is_selected).collect();
            let expected = Vec::from_iter(selected.intersection(&existing).copied());
            let pages = catalog.scan_selected_ledgers(selected).map_ok(|(ledgers, _)| ledgers);
            let found = pages.try_concat().await.unwrap();
            let found = Vec::from_iter(found.iter().map(|ledger| ledger.value.ledger));
            assert_eq!(found, expected, "{percent} %");
        }
    }
}
