//! Garbage collection: deletes the records of deleted ledgers, and refuses late adds.
//!
//! A ledger is collected only if, at a single revision, the metastore has a deletion record for it
//! and does not list it. Either alone proves nothing: a metastore that was restored from a backup
//! has forgotten ledgers, and a record may have been written by mistake. The metastore must also have the
//! bookie's [history](super::history), and the entries must be those of the record's writer.
//!
//! A *round* goes through all deletion records once, and then follows new ones until the next round begins.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use inkfast_catalog::subscription::Update;
use inkfast_catalog::watch::DeletedLedger;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_metastore::{TRANSACTION_OPERATIONS_MAX, Version};
use inkfast_protocol::{BookieId, LedgerId, LedgerIdentity, Refusal};
use inkfast_wire::Backoff;
use tokio::time::{Instant, timeout};

use super::history::HistoryCheck;
use crate::directories::LedgerDirectories;
use crate::store::{Presence, Store};

/// How often all records of deletions are read again. An entry may arrive after its ledger was
/// deleted, at a bookie that had nothing of the ledger then.
const ROUND: Duration = Duration::from_secs(3600);
/// How long after a deletion an entry may still arrive. Then no writer uses the ledger any more.
const LATE_MAX: Duration = Duration::from_secs(1800);
/// The timeout for asking a store which ledgers it has.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a deletion waits for the mirror of the catalog. After an outage, all bookies scan the catalog at once.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
/// How many ledgers are collected at once.
const LEDGERS_MAX: usize = 256;
const _: () = assert!(2 * LEDGERS_MAX <= TRANSACTION_OPERATIONS_MAX);

/// Collects deleted ledgers for as long as the bookie runs.
pub(crate) async fn run(
    catalog: Catalog,
    history: HistoryCheck,
    bookie: BookieId,
    directories: LedgerDirectories,
) {
    let collector = Collector {
        catalog,
        history,
        bookie,
        directories,
        has_skipped_store: AtomicBool::new(false),
    };
    let mut earlier_round = None;
    let mut backoff = Backoff::from_millis(2000, 5000);
    loop {
        match timeout(ROUND, collector.collect_all(&mut earlier_round)).await {
            // A round follows new deletions until it times out, so this is its regular end.
            Err(_) => backoff.reset(),
            Ok(Err(why)) => {
                tracing::warn!(why, "garbage collection failed, retrying");
                backoff.wait().await;
            }
        }
    }
}

struct Collector {
    catalog: Catalog,
    history: HistoryCheck,
    bookie: BookieId,
    directories: LedgerDirectories,
    /// Whether a store failed or timed out, so that the round must be repeated.
    has_skipped_store: AtomicBool,
}

impl Collector {
    /// Collects all ledgers that were deleted, and then follows new deletions. `earlier_round` records the revision
    /// that an earlier round has reached, and when.
    async fn collect_all(
        &self,
        earlier_round: &mut Option<(Version, Instant)>,
    ) -> Result<Infallible, String> {
        let mut deletions = self.catalog.subscribe_to_deletions();
        loop {
            match deletions.next().await.map_err(|error| error.to_string())? {
                // A snapshot has only the first page of the existing deletion records.
                Update::Snapshot((first_page, read_at)) => {
                    self.collect_from(first_page, read_at, earlier_round).await?
                }
                Update::Changes(deleted) => {
                    self.collect(&deleted).await?;
                    // If a store was skipped, we fail, so that the caller starts a new round.
                    self.check_complete()?;
                }
            }
        }
    }

    /// Collects all deleted ledgers, beginning with their first page, which has the revision `read_at`.
    ///
    /// `earlier_round` has the revision that an earlier round has collected, and when. It is `None` in the first round.
    async fn collect_from(
        &self,
        mut page: Vec<DeletedLedger>,
        read_at: Version,
        earlier_round: &mut Option<(Version, Instant)>,
    ) -> Result<(), String> {
        let to_message = |error: CatalogError| error.to_string();
        while let Some(last) = page.last() {
            let last = last.ledger;
            self.collect(&page).await?;
            (page, _) = self.catalog.deleted_ledgers(Some(last)).await.map_err(to_message)?;
        }
        // The round does not count if it has skipped a store.
        self.check_complete()?;

        // An entry may arrive up to `LATE_MAX` after its ledger was deleted. So a deletion record is given up only when
        // a second round, at least that much later, has collected the ledger again.
        match *earlier_round {
            None => *earlier_round = Some((read_at, Instant::now())),
            Some((earlier_revision, reached_at)) if reached_at.elapsed() >= LATE_MAX => {
                *earlier_round = Some((read_at, Instant::now()));
                self.remove_records(earlier_revision).await.map_err(to_message)?;
            }
            // The earlier round is too recent, so we keep it for a later one.
            Some(_) => {}
        }
        Ok(())
    }

    /// Removes the deletion records up to this version that no bookie needs any more.
    async fn remove_records(&self, collected_up_to: Version) -> Result<(), CatalogError> {
        // An unavailable directory may still have entries of these ledgers, so the records must stay until it is back.
        if !self.directories.has_unavailable() {
            // Each bookie reports how far it has collected, and a record is removed once all have reached it.
            self.catalog.set_collected(self.bookie, collected_up_to).await?;
            let records = self.catalog.remove_collected_deletions().await?;
            if records > 0 {
                tracing::info!(records, "removed deletion records that all bookies have processed");
            }
        }
        Ok(())
    }

    /// Fails if a store was skipped, after the others were collected.
    fn check_complete(&self) -> Result<(), String> {
        if self.has_skipped_store.swap(false, Ordering::Relaxed) {
            return Err("a data directory has failed or timed out".to_owned());
        }
        Ok(())
    }

    /// Deletes what this bookie has of some deleted ledgers, once the metastore has confirmed each deletion and has
    /// passed the check of its history.
    async fn collect(&self, deleted: &[DeletedLedger]) -> Result<(), String> {
        let mut has_waited = false;
        for batch in deleted.chunks(LEDGERS_MAX) {
            let due = self.due(batch).await;
            if due.is_empty() {
                continue;
            }
            // One wait covers all batches, so a mirror that hangs costs only one timeout.
            if !has_waited {
                self.wait_for_mirror(deleted).await;
                has_waited = true;
            }
            let confirmed = self.catalog.confirm_deletions(&due).await;
            let confirmed = confirmed.map_err(|error| error.to_string())?;
            self.history.verify().await.map_err(|error| error.to_string())?;
            self.delete(confirmed).await.map_err(|refusal| refusal.to_string())?;
        }
        Ok(())
    }

    /// Waits until the mirror of the catalog has these deletions, because a tombstone alone does not tell a restore
    /// whether a log was trimmed or deleted. A mirror that fails ends the wait, and the timeout ends the wait for one
    /// that hangs, so that a full disk is still freed.
    async fn wait_for_mirror(&self, deleted: &[DeletedLedger]) {
        if let Some(needed) = deleted.iter().map(|deleted| deleted.version.get()).max() {
            let _ = timeout(MIRROR_TIMEOUT, self.directories.until_mirrored(needed)).await;
        }
    }

    /// Returns the deletions that this bookie has not carried out: it has live records of the
    /// ledger, or would still accept adds to it.
    async fn due(&self, deleted: &[DeletedLedger]) -> Vec<DeletedLedger> {
        let ledgers: Vec<LedgerId> = deleted.iter().map(|deleted| deleted.ledger).collect();
        let mut due = BTreeSet::new();
        // These ids may belong to another ledger in at least one store.
        let mut ambiguous = BTreeSet::new();
        for store in self.directories.stores() {
            let live = BTreeSet::from_iter(self.live_ledgers(store, ledgers.clone()).await);
            let live_deletions = deleted.iter().filter(|deletion| live.contains(&deletion.ledger));
            let comparisons = live_deletions.map(|deletion| self.is_same(store, deletion));
            for (ledger, is_same) in join_all(comparisons).await {
                if is_same {
                    due.insert(ledger);
                } else {
                    ambiguous.insert(ledger);
                }
            }
        }
        due.retain(|ledger| !ambiguous.contains(ledger));

        // A bookie of the ledger that has no record of it needs a tombstone, which refuses late adds.
        for DeletedLedger { ledger, bookies, .. } in deleted {
            if bookies.contains(&self.bookie) && self.is_absent(*ledger).await {
                due.insert(*ledger);
            }
        }
        deleted.iter().filter(|deleted| due.contains(&deleted.ledger)).cloned().collect()
    }

    /// Returns those of `ledgers` that a store has live records of. Skips a store that has failed or hangs, so that the
    /// other stores are still collected.
    async fn live_ledgers(&self, store: &Store, ledgers: Vec<LedgerId>) -> Vec<LedgerId> {
        if let Ok(Ok(live)) = timeout(RESPONSE_TIMEOUT, store.live_ledgers(ledgers)).await {
            return live;
        }
        self.has_skipped_store.store(true, Ordering::Relaxed);
        Vec::new()
    }

    /// Returns whether a store's records certainly belong to the deleted ledger, and not to another one with the same
    /// id.
    async fn is_same(&self, store: &Store, deleted: &DeletedLedger) -> (LedgerId, bool) {
        let ledger = LedgerIdentity { id: deleted.ledger, creation: deleted.writer };
        let verified = timeout(RESPONSE_TIMEOUT, store.verify(ledger)).await;
        let has_responded = matches!(verified, Ok(Ok(()) | Err(Refusal::OtherWriter)));
        if !has_responded {
            self.has_skipped_store.store(true, Ordering::Relaxed);
        }
        (deleted.ledger, verified == Ok(Ok(())))
    }

    /// Returns whether the bookie certainly has no record of a ledger, not even its tombstone.
    /// While that is uncertain, the writer of the ledger is refused anyway.
    async fn is_absent(&self, ledger: LedgerId) -> bool {
        let Ok(store) = self.directories.find_by_id(ledger).await else { return false };
        store.presence(ledger).await == Ok(Presence::Absent)
    }

    /// Deletes ledgers from each store that has them, and writes tombstones for those that no store has.
    async fn delete(&self, ledgers: Vec<LedgerId>) -> Result<(), Refusal> {
        for store in self.directories.stores() {
            let live = self.live_ledgers(store, ledgers.clone()).await;
            if !live.is_empty() {
                try_join_all(live.iter().map(|ledger| store.delete(*ledger))).await?;
                // The checkpoint lets the store drop the journal files that have no live records left.
                store.checkpoint().await?;
                tracing::info!(ledgers = live.len(), "garbage-collected deleted ledgers");
            }
        }

        for ledger in ledgers {
            if let Err(refusal) = self.refuse_late_adds(ledger).await {
                tracing::debug!(%ledger, %refusal, "cannot write a tombstone, retrying next round");
            }
        }
        Ok(())
    }

    /// Writes the tombstone of a deleted ledger that the bookie has no record of.
    async fn refuse_late_adds(&self, ledger: LedgerId) -> Result<(), Refusal> {
        let store = self.directories.assign_by_id(ledger).await?;
        if store.presence(ledger).await? != Presence::Absent {
            return Ok(());
        }
        store.delete(ledger).await
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use inkfast_catalog::Cookie;
    use inkfast_disk::{Disk, Executor, MemoryDisk};
    use inkfast_metastore::MemoryMetastore;
    use inkfast_protocol::gate::AddSource;
    use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerMetadata, Replication, WriterId};
    use tokio::sync::mpsc;
    use tokio::time::sleep;
    use uuid::Uuid;

    use super::*;
    use crate::directories::ownership::Directory;
    use crate::journal;
    use crate::memory_budget::DEFAULT_BYTES;
    use crate::store::{AddRequest, no_ledger_ids};

    const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));
    const WRITER: WriterId = WriterId(Uuid::from_u128(2));

    /// Stores an entry of a writer, and starts to collect a ledger with its id that was created by `WRITER`.
    pub(crate) async fn collect_beside(
        writer: Option<WriterId>,
    ) -> (Catalog, LedgerDirectories, LedgerId) {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        journal::create(&*disk, Uuid::from_u128(9)).unwrap();
        let usable = vec![(Directory { path: "d".into(), disk }, Uuid::from_u128(9))];
        let (executor, ids) = (Executor::Inline, no_ledger_ids());
        let opened = LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, ids);
        let directories = opened.await.unwrap().directories;
        let metastore = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(metastore.clone());
        catalog.add_cookie(BOOKIE, &Cookie::default()).await.unwrap();
        let ledger = catalog.next_ledger_id().await.unwrap();
        if let Some(id) = writer {
            let (entry, last_add_confirmed) = (EntryId::FIRST, None);
            let header =
                EntryHeader { ledger, entry, last_add_confirmed, length: 0, written_at_ms: 0 };
            let source = Arc::new(AddSource::Writer { id, fragment: "brief".into() });
            let mut requests = vec![AddRequest::first(&source, Entry::encode(header, b""))];
            let (outcomes, mut received) = mpsc::unbounded_channel();
            directories.store(0).add(&mut requests, &outcomes).await.unwrap();
            received.recv().await.unwrap().result.unwrap();
        }
        let replication = Replication::new(1, 1, 1).unwrap();
        let metadata = LedgerMetadata::new(ledger, WRITER, replication, vec![BOOKIE]);
        catalog.create(&metadata).await.unwrap();
        catalog.delete(ledger).await.unwrap();
        let history = HistoryCheck::load(metastore, Vec::new(), executor).await;
        tokio::spawn(run(catalog.clone(), history, BOOKIE, directories.clone()));
        (catalog, directories, ledger)
    }

    #[tokio::test(start_paused = true)]
    async fn the_entries_of_another_ledger_with_the_same_id_are_kept() {
        for (writer, is_kept) in [(WRITER, false), (WriterId(Uuid::nil()), true)] {
            let (_, directories, ledger) = collect_beside(Some(writer)).await;
            sleep(ROUND / 2).await;
            assert_eq!(directories.store(0).status(ledger).await.is_ok(), is_kept);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deletion_waits_for_a_slow_mirror_but_not_for_ever() {
        let (_, directories, ledger) = collect_beside(Some(WRITER)).await;
        sleep(Duration::from_secs(20)).await;
        assert!(directories.store(0).status(ledger).await.is_ok());
        sleep(Duration::from_secs(20)).await;
        assert_eq!(directories.store(0).status(ledger).await.err(), Some(Refusal::Deleted));
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_records_are_removed_after_another_round() {
        let (catalog, directories, ledger) = collect_beside(None).await;
        let records = async || catalog.deleted_ledgers(None).await.unwrap().0.len();
        sleep(ROUND / 2).await;
        assert_eq!(records().await, 1);
        assert_eq!(directories.store(0).status(ledger).await.err(), Some(Refusal::Deleted));
        sleep(ROUND).await;
        assert_eq!(records().await, 0);
    }
}
