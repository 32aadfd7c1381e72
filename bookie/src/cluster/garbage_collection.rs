//! Garbage collection: finds the ledgers that no longer name this bookie, and frees their entries.
//!
//! Such a ledger has *departed*: it was [deleted](deleted_ledgers), or its replica has [moved](super::moved_replicas).
//! A departure only says where to look, and those two modules decide. The bookie learns of departures in two ways, and
//! neither reads the keys of other bookies:
//! * It watches the records of its own replicas.
//! * It *compares* the index of each store with these records: when it may have missed departures, and every hour. An
//!   entry may arrive at a bookie that the ledger never names, or after its ledger was deleted.
//!
//! A *round* handles all departures since the last one together.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use inkfast_catalog::subscription::Update;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_metastore::Version;
use inkfast_protocol::{BookieId, LedgerId, Refusal};
use inkfast_wire::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::history::HistoryCheck;
use super::moved_replicas::{Claims, Eraser, Failure};
use super::store_timeout::{in_time, timed_out};
use crate::directories::LedgerDirectories;
use crate::service::writers::Writers;
use crate::store::Store;
use crate::store::maintenance::compaction::FreeSpace;

mod deleted_ledgers;
mod missed_deletions;
#[cfg(test)]
mod tests;

/// How long departures accumulate before a round.
const DELAY: Duration = Duration::from_secs(2);
/// The backoff between rounds without new departures.
const BACKOFF: Backoff = Backoff::from_millis(2000, 30_000);
/// How often the stores are compared although no departure was missed.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(3600);
/// How long after a deletion an entry may still arrive. Then no writer uses the ledger any more.
const LATE_MAX: Duration = Duration::from_secs(1800);
/// The shortest time between two checkpoints for deletions, unless free space is low. A checkpoint rewrites the rows of
/// all ledgers that are being written, however little was deleted.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// The timeout of the checkpoint before a comparison.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// How many ledgers are handled together.
const BATCH_LEDGERS: usize = 1024;

/// The parts of a bookie that garbage collection works on.
pub(crate) struct CollectedBookie {
    pub(crate) id: BookieId,
    pub(crate) catalog: Catalog,
    pub(crate) history: HistoryCheck,
    pub(crate) directories: LedgerDirectories,
    pub(crate) writers: Writers,
    pub(crate) claims: Claims,
}

struct Collector {
    bookie: CollectedBookie,
    stores: Vec<CollectedStore>,
    /// The ledgers for the next round.
    departed: BTreeSet<LedgerId>,
    /// Whether a deleted ledger may lack its tombstone, and no search for such ledgers has begun since.
    may_lack_tombstones: bool,
    /// The running search, if there is one.
    missed_deletions: JoinSet<Vec<LedgerId>>,
    next_comparison_at: Instant,
    /// The revision at which an earlier comparison of all stores began, and when it ended.
    earlier_comparison: Option<(Version, Instant)>,
    /// The version up to which this process has removed the deletion records.
    removed_up_to: Option<Version>,
}

struct CollectedStore {
    store: Store,
    free_space: watch::Receiver<FreeSpace>,
    /// Whether the store may have missed departures.
    must_compare: bool,
    /// Whether the store has failed or timed out in this round. It is skipped then, so that the others are collected.
    has_failed: bool,
    has_unindexed_deletions: bool,
    next_checkpoint_at: Instant,
    /// These run beside the rounds, because a full disk holds them up until the rounds have freed space.
    erasures: JoinSet<Result<(), Refusal>>,
}

/// Collects garbage for as long as the bookie runs. `abandoned` has the ledgers whose pulls were not published.
pub(crate) async fn run(bookie: CollectedBookie, mut abandoned: mpsc::Receiver<LedgerId>) {
    let mut updates = bookie.catalog.subscribe_to_departures(bookie.id);
    let mut collector = Collector::new(bookie);
    let mut backoff = BACKOFF;
    let mut next_round_at = Instant::now() + DELAY;
    loop {
        let departed = tokio::select! {
            Some(ledger) = abandoned.recv() => vec![ledger],
            Some(Ok(deleted)) = collector.missed_deletions.join_next() => deleted,
            update = updates.next() => match update {
                Ok(Update::Changes(departed)) => departed,
                // The subscription has started afresh, so any ledger may have left this bookie unnoticed.
                Ok(Update::Snapshot(())) => {
                    collector.compare_all();
                    collector.may_lack_tombstones = true;
                    backoff.reset();
                    next_round_at = Instant::now();
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot watch the bookie's replicas, retrying");
                    continue;
                }
            },
            () = sleep_until(next_round_at) => {
                if let Err(error) = collector.round().await {
                    tracing::warn!(%error, "garbage collection failed, retrying");
                }
                next_round_at = Instant::now() + backoff.next_delay();
                continue;
            }
        };

        if !departed.is_empty() {
            // We let more departures accumulate, unless a writer may still be getting confirmations for a deleted ledger.
            let writers = &collector.bookie.writers;
            let has_writer = departed.iter().any(|ledger| writers.resumes_at(*ledger).is_some());
            let delay = if has_writer { Duration::ZERO } else { DELAY };
            next_round_at = next_round_at.min(Instant::now() + delay);
            collector.departed.extend(departed);
            backoff.reset();
        }
    }
}

impl Collector {
    fn new(bookie: CollectedBookie) -> Self {
        let now = Instant::now();
        let mut stores = Vec::new();
        for (store, free_space) in bookie.directories.stores_with_free_space() {
            stores.push(CollectedStore {
                store: store.clone(),
                free_space,
                must_compare: false,
                has_failed: false,
                has_unindexed_deletions: false,
                next_checkpoint_at: now,
                erasures: JoinSet::new(),
            });
        }
        Self {
            bookie,
            stores,
            departed: BTreeSet::new(),
            may_lack_tombstones: false,
            missed_deletions: JoinSet::new(),
            next_comparison_at: now + COMPARISON_INTERVAL,
            earlier_comparison: None,
            removed_up_to: None,
        }
    }

    fn compare_all(&mut self) {
        for state in &mut self.stores {
            state.must_compare = true;
        }
        self.next_comparison_at = Instant::now() + COMPARISON_INTERVAL;
    }

    /// Handles the departures since the last round, and those that the comparisons find.
    async fn round(&mut self) -> Result<(), Failure> {
        if Instant::now() >= self.next_comparison_at {
            self.compare_all();
        }
        for state in &mut self.stores {
            state.has_failed = false;
            state.note_failed_erasures();
        }
        if self.may_lack_tombstones && self.missed_deletions.is_empty() {
            self.may_lack_tombstones = false;
            let CollectedBookie { id, directories, .. } = &self.bookie;
            self.missed_deletions.spawn(missed_deletions::find(*id, directories.clone()));
        }

        let compares_all = self.stores.iter().all(|state| state.must_compare);
        let departed = mem::take(&mut self.departed);
        let collected = self.collect(&departed).await;
        for state in &mut self.stores {
            state.checkpoint_if_due().await;
        }
        let compared_at = collected.inspect_err(|_| self.departed.extend(departed))?;

        for state in &mut self.stores {
            state.must_compare = state.has_failed;
        }
        let is_complete = compares_all && !self.stores.iter().any(|state| state.has_failed);
        if is_complete && let Some(revision) = compared_at {
            self.report_progress(revision).await?;
        }
        Ok(())
    }

    /// Deletes or erases what it can of the departed ledgers. If it has compared any store, returns the revision at
    /// which that began.
    async fn collect(&mut self, departed: &BTreeSet<LedgerId>) -> Result<Option<Version>, Failure> {
        let mut may_be_deleted = departed.clone();
        let mut may_be_moved = departed.clone();
        let mut compared_at = None;

        // A comparison reads the index, so we first write the latest ledgers to it. A store that keeps failing thus
        // costs the metastore nothing.
        for state in self.stores.iter_mut().filter(|state| state.must_compare) {
            let checkpointed = timeout(CHECKPOINT_TIMEOUT, state.store.checkpoint()).await;
            state.unless_failed(checkpointed.unwrap_or_else(|_| Err(timed_out())));
        }
        if self.stores.iter().any(CollectedStore::can_compare) {
            // A ledger that was deleted up to this revision is not in the listing.
            compared_at = Some(Version::new(self.bookie.catalog.history().await?.revision));
            let needed = self.bookie.catalog.all_ledgers_of(self.bookie.id).await?;
            for state in self.stores.iter_mut().filter(|state| state.can_compare()) {
                for (ledger, has_entries) in state.ledgers_except(&needed).await {
                    may_be_deleted.insert(ledger);
                    if has_entries {
                        may_be_moved.insert(ledger);
                    }
                }
            }
        }

        let deleted = self.collect_deleted(&Vec::from_iter(may_be_deleted)).await?;
        self.erase_moved(&Vec::from_iter(may_be_moved.difference(&deleted).copied())).await;
        Ok(compared_at)
    }

    /// Erases the spare replicas among some ledgers, and keeps the undecided ones for the next round.
    async fn erase_moved(&mut self, ledgers: &[LedgerId]) {
        let CollectedBookie { id, catalog, history, writers, claims, .. } = &self.bookie;
        let eraser = Eraser { catalog, history, bookie: *id, writers, claims };
        for state in &mut self.stores {
            for batch in ledgers.chunks(BATCH_LEDGERS) {
                let live = state.live_ledgers(batch).await;
                match eraser.decide(&state.store, live, &mut self.departed).await {
                    Ok(Some(erasure)) => {
                        state.erasures.spawn(erasure.run(state.store.clone()));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::warn!(%error, "cannot remove moved replicas, retrying");
                        self.departed.extend(ledgers);
                        break;
                    }
                }
            }
        }
    }

    /// Notes that no store has anything left of the ledgers that were deleted up to a revision.
    ///
    /// An entry may arrive up to `LATE_MAX` after its ledger was deleted. So the bookie gives a deletion record up only
    /// when a second comparison, at least that much later, has ended too.
    async fn report_progress(&mut self, compared_at: Version) -> Result<(), CatalogError> {
        let comparison = (compared_at, Instant::now());
        let (earlier_revision, ended_at) = *self.earlier_comparison.get_or_insert(comparison);
        // An unavailable directory may still have entries of these ledgers, so the records must stay until it is back.
        if ended_at.elapsed() < LATE_MAX || self.bookie.directories.has_unavailable() {
            return Ok(());
        }
        // A tombstone needs its deletion record too.
        if self.may_lack_tombstones || !self.missed_deletions.is_empty() {
            return Ok(());
        }
        let CollectedBookie { id, catalog, .. } = &self.bookie;
        catalog.set_collected(*id, earlier_revision).await?;
        self.earlier_comparison = Some(comparison);

        // One bookie removes the records for all. It needs no substitute, because they wait for its progress anyway.
        if catalog.bookies().await?.first() != Some(id) {
            return Ok(());
        }
        let collected = catalog.collected_by_all().await?;
        if let Some(version) = collected
            && collected != self.removed_up_to
        {
            let records = catalog.remove_deletions(version).await?;
            self.removed_up_to = collected;
            if records > 0 {
                tracing::info!(records, "removed deletion records that all bookies have processed");
            }
        }
        Ok(())
    }
}

impl CollectedStore {
    const fn can_compare(&self) -> bool {
        self.must_compare && !self.has_failed
    }

    /// Lets a comparison find the replicas again whose erasure has failed.
    fn note_failed_erasures(&mut self) {
        while let Some(joined) = self.erasures.try_join_next() {
            if let Ok(Err(error)) = joined {
                tracing::warn!(%error, "cannot remove moved replicas, retrying");
                self.must_compare = true;
            }
        }
    }

    /// Returns the store's response. After a refusal, skips the store for the rest of the round.
    fn unless_failed<T>(&mut self, response: Result<T, Refusal>) -> Option<T> {
        if let Err(refusal) = &response
            && !mem::replace(&mut self.has_failed, true)
        {
            tracing::warn!(%refusal, "garbage collection failed in a data directory, retrying");
        }
        response.ok()
    }

    /// Returns those of `ledgers` that the store has live records of; none if it has failed.
    async fn live_ledgers(&mut self, ledgers: &[LedgerId]) -> Vec<LedgerId> {
        if self.has_failed || ledgers.is_empty() {
            return Vec::new();
        }
        let live = in_time(self.store.live_ledgers(ledgers.to_vec())).await;
        self.unless_failed(live).unwrap_or_default()
    }

    /// Returns the live ledgers in the index that are not among the sorted `needed` ones, each with whether it has
    /// entries.
    async fn ledgers_except(&mut self, needed: &[LedgerId]) -> Vec<(LedgerId, bool)> {
        let mut others = Vec::new();
        let mut after = None;
        loop {
            let page = in_time(self.store.indexed_ledgers(after)).await;
            let Some((ledgers, next_after)) = self.unless_failed(page) else { return others };
            others.extend(ledgers.into_iter().filter(|(id, _)| needed.binary_search(id).is_err()));
            if next_after.is_none() {
                return others;
            }
            after = next_after;
        }
    }

    /// Lets the store drop the journal files that have no live records left, and compact the others.
    async fn checkpoint_if_due(&mut self) {
        let is_due = Instant::now() >= self.next_checkpoint_at || self.free_space.borrow().is_low;
        if self.has_unindexed_deletions && is_due {
            self.has_unindexed_deletions = in_time(self.store.checkpoint()).await.is_err();
            self.next_checkpoint_at = Instant::now() + CHECKPOINT_INTERVAL;
        }
    }
}
