//! Garbage collection: finds the ledgers that no longer name this bookie, and frees their entries.
//!
//! Such a ledger has *departed*: it was [deleted](deleted_ledgers), or its replica has [moved](super::moved_replicas).
//! A departure only says where to look, and those two modules decide. The bookie learns of departures in two ways, and
//! neither reads the keys of other bookies:
//! * It watches the records of its own replicas.
//! * It *compares* the index of each store with these records: at its start, when it may have missed departures, and
//!   every hour. An entry may arrive at a bookie that the ledger never names, or after its ledger was deleted.
//!
//! A *round* handles all departures since the last one together. Beside the rounds, [`expiry`] removes what the deletions
//! leave behind.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use inkfast_catalog::Catalog;
use inkfast_catalog::subscription::Update;
use inkfast_metastore::Version;
use inkfast_protocol::{BookieId, LedgerId, Refusal};
use inkfast_wire::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::history::HistoryCheck;
use super::moved_replicas::{Claims, Eraser, Failure};
use super::store_timeout::in_time;
use crate::directories::LedgerDirectories;
use crate::service::writers::Writers;
use crate::store::Store;
use crate::store::maintenance::compaction::FreeSpace;

mod deleted_ledgers;
mod expiry;
#[cfg(test)]
mod tests;

/// How long departures accumulate before a round.
const DELAY: Duration = Duration::from_secs(2);
/// The backoff between rounds without new departures.
const BACKOFF: Backoff = Backoff::from_millis(2000, 30_000);
/// How often the stores are compared although no departure was missed.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(3600);
/// The shortest time between two checkpoints for deletions, unless free space is low. A checkpoint rewrites the rows of
/// all ledgers that are being written, however little was deleted.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// How many ledgers are handled together.
const BATCH_LEDGERS: usize = 1024;

/// The parts of a bookie that garbage collection works on.
#[derive(Clone)]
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
    /// Whether the bookie may have missed the deletion of a ledger whose writer it would still admit.
    may_admit_deleted: bool,
    /// The ledgers whose writers stayed admitted after missed deletions. The next comparison checks that they still exist.
    spared: BTreeSet<LedgerId>,
    next_comparison_at: Instant,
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
///
/// The watch of departures begins at the revision `started_at`. If a ledger of this bookie was deleted before that, its
/// writer already needs the metastore's consent.
pub(crate) async fn run(
    bookie: CollectedBookie,
    started_at: Version,
    abandoned: mpsc::Receiver<LedgerId>,
) {
    tokio::join!(run_rounds(bookie.clone(), started_at, abandoned), expiry::run(bookie));
}

async fn run_rounds(
    bookie: CollectedBookie,
    started_at: Version,
    mut abandoned: mpsc::Receiver<LedgerId>,
) {
    let mut updates = bookie.catalog.subscribe_to_departures(bookie.id, started_at);
    let mut collector = Collector::new(bookie);
    let mut backoff = BACKOFF;
    let mut next_round_at = Instant::now();
    loop {
        let departed = tokio::select! {
            Some(ledger) = abandoned.recv() => vec![ledger],
            update = updates.next() => match update {
                Ok(Update::Changes(departed)) => departed,
                // The subscription has started afresh, so any ledger may have left this bookie unnoticed.
                Ok(Update::Snapshot(())) => {
                    collector.compare_all();
                    collector.may_admit_deleted = true;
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
            may_admit_deleted: false,
            spared: BTreeSet::new(),
            next_comparison_at: now,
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
        if self.may_admit_deleted
            && let Err(error) = self.refuse_missed_writers().await
        {
            tracing::warn!(%error, "cannot get a ledger id to refuse deleted ledgers' writers, retrying");
        }

        let departed = mem::take(&mut self.departed);
        let collected = self.collect(&departed).await;
        for state in &mut self.stores {
            state.checkpoint_if_due();
        }
        collected.inspect_err(|_| self.departed.extend(departed))?;

        for state in &mut self.stores {
            state.must_compare = state.has_failed;
        }
        Ok(())
    }

    /// Suppose that a ledger is deleted unnoticed, before its first entry has arrived here. No store has it, but its writer
    /// may still send entries. So the writers of all existing ledgers need the metastore's consent from now on. The next
    /// comparison checks the ledgers of those that have a session already, even if that session has ended by then.
    async fn refuse_missed_writers(&mut self) -> Result<(), Failure> {
        let CollectedBookie { catalog, history, writers, .. } = &self.bookie;
        // A metastore that was rolled back would issue an id that is too low.
        history.verify().await?;
        let first_new = catalog.next_ledger_id().await?;
        self.spared = writers.on_missed_deletions(first_new);
        self.may_admit_deleted = false;
        self.compare_all();
        Ok(())
    }

    /// Deletes or erases what it can of the departed ledgers, and of those that the due comparisons find.
    async fn collect(&mut self, departed: &BTreeSet<LedgerId>) -> Result<(), Failure> {
        let mut may_be_deleted = departed.clone();
        let mut may_be_moved = departed.clone();

        // We list the ledgers in memory before those in the index, to which they may move meanwhile. That takes no
        // checkpoint, which a full disk would hold up. A store that has failed refuses, and costs the metastore nothing.
        let mut stored = Vec::new();
        for state in self.stores.iter_mut().filter(|state| state.must_compare) {
            let in_memory = in_time(state.store.live_in_memory()).await;
            stored.extend(state.unless_failed(in_memory).unwrap_or_default());
        }
        if self.stores.iter().any(CollectedStore::can_compare) {
            let connected = self.bookie.writers.connected_ledgers();
            stored.extend(connected.into_iter().map(|ledger| (ledger, false)));
            let needed = self.bookie.catalog.all_ledgers_of(self.bookie.id).await?;
            stored.retain(|(ledger, _)| needed.binary_search(ledger).is_err());
            for ledger in mem::take(&mut self.spared) {
                if needed.binary_search(&ledger).is_err() {
                    self.departed.insert(ledger);
                }
            }
            for state in self.stores.iter_mut().filter(|state| state.can_compare()) {
                stored.extend(state.ledgers_except(&needed).await);
            }

            for (ledger, has_entries) in stored {
                may_be_deleted.insert(ledger);
                if has_entries {
                    may_be_moved.insert(ledger);
                }
            }
        }

        let deleted = self.collect_deleted(&Vec::from_iter(may_be_deleted)).await?;
        self.erase_moved(&Vec::from_iter(may_be_moved.difference(&deleted).copied())).await;
        Ok(())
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
    fn checkpoint_if_due(&mut self) {
        let is_due = Instant::now() >= self.next_checkpoint_at || self.free_space.borrow().is_low;
        if self.has_unindexed_deletions && is_due {
            self.has_unindexed_deletions = !self.store.request_checkpoint();
            self.next_checkpoint_at = Instant::now() + CHECKPOINT_INTERVAL;
        }
    }
}
