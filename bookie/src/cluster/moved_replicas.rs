//! [Erases](inkfast_catalog::erasure) the replicas that were moved to other bookies, and those of cancelled moves.
//!
//! A ledger has *departed* if its metadata no longer names this bookie, and its entries here may then be *spare*. A
//! *round* decides about the departed ledgers in each store. A *claim* is a lock on one ledger, which keeps its pull
//! and its erasure from running at the same time.
//!
//! Ledgers from before a metastore restore are kept: the restored metadata may list bookies that no
//! longer store them.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::erasure::Verdict;
use inkfast_catalog::subscription::Update;
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::own_replicas::OwnReplicas;
use crate::store::Store;

/// How long ledgers that have left this bookie are batched. Meanwhile, garbage collection handles the deleted ones.
const DELAY: Duration = Duration::from_secs(2);
/// The backoff after an error, or while entries may still be needed.
const BACKOFF: Backoff = Backoff::from_millis(2000, 30_000);
/// How many ledgers are removed together.
const BATCH_LEDGERS: usize = 1024;
/// How many requests to the metastore are in flight.
const REQUESTS_MAX: usize = 64;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The ledgers that are being pulled or erased. The two exclude each other. Clones are the same set.
#[derive(Clone, Default)]
pub(crate) struct Claims(Arc<Mutex<BTreeSet<LedgerId>>>);

/// A member of the [`Claims`], until this is dropped.
pub(super) struct Claim {
    claims: Claims,
    ledger: LedgerId,
}

/// What happens to the replica of a ledger that has left this bookie.
enum Decision {
    Keep,
    /// The ledger is judged again in the next round.
    Retry,
    Erase {
        bytes: u64,
        guards: Guards,
    },
}

/// Keeps pulls and repairs away from a ledger while its entries are erased.
struct Guards {
    _claim: Claim,
    _refused_repairs: Box<dyn Send + Sync>,
}

struct Removal {
    replicas: OwnReplicas,
    claims: Claims,
    /// The ledgers whose entries may be spare.
    departed: BTreeSet<LedgerId>,
    /// For each store, whether it may have missed departures.
    must_scan: Vec<bool>,
    backoff: Backoff,
}

/// Erases spare replicas for as long as the bookie runs. An error only leaves them where they are. `abandoned` has the
/// ledgers whose pulls were not published.
pub(crate) async fn run(
    replicas: OwnReplicas,
    claims: Claims,
    mut abandoned: mpsc::Receiver<LedgerId>,
) {
    let mut updates = replicas.client.catalog().subscribe_to_departures(replicas.bookie);
    let must_scan = vec![false; replicas.directories.stores().count()];
    let mut removal =
        Removal { replicas, claims, departed: BTreeSet::new(), must_scan, backoff: BACKOFF };
    let mut next_round_at = Instant::now();
    loop {
        let departed = tokio::select! {
            Some(ledger) = abandoned.recv() => vec![ledger],
            update = updates.next() => match update {
                Ok(Update::Changes(departed)) => departed,
                // The subscription has started afresh, so any ledger may have left this bookie unnoticed.
                Ok(Update::Snapshot(())) => {
                    removal.must_scan.fill(true);
                    next_round_at = Instant::now();
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot watch for moved replicas, retrying");
                    continue;
                }
            },
            () = sleep_until(next_round_at) => {
                removal.round().await;
                next_round_at = Instant::now() + removal.backoff.next_delay();
                continue;
            }
        };

        if !departed.is_empty() {
            removal.departed.extend(departed);
            removal.backoff.reset();
            // We let more departures accumulate, but never postpone a round that is due sooner.
            next_round_at = next_round_at.min(Instant::now() + DELAY);
        }
    }
}

impl Claims {
    /// Claims a ledger, unless it is claimed.
    fn claim(&self, ledger: LedgerId) -> Option<Claim> {
        let mut claimed = self.0.lock();
        if !claimed.insert(ledger) {
            return None;
        }
        Some(Claim { claims: self.clone(), ledger })
    }

    /// Claims a ledger as soon as it is free.
    pub(super) async fn wait_for(&self, ledger: LedgerId) -> Claim {
        let mut backoff = Backoff::from_millis(5, 1000);
        loop {
            match self.claim(ledger) {
                Some(claim) => return claim,
                None => backoff.wait().await,
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.0.lock().remove(&self.ledger);
    }
}

impl Removal {
    /// Erases the spare replicas among the departed ledgers in each store. A store that may have missed departures, for
    /// example because its last round has failed, is scanned in full instead.
    async fn round(&mut self) {
        let departed = Vec::from_iter(mem::take(&mut self.departed));
        for (store_number, store) in self.replicas.directories.clone().stores().enumerate() {
            let removing = async {
                let ledgers = if self.must_scan[store_number] {
                    self.scan(store).await?
                } else {
                    departed.clone()
                };
                for batch in ledgers.chunks(BATCH_LEDGERS) {
                    let live = store.live_ledgers(batch.to_vec()).await?;
                    self.remove(store, live).await?;
                }
                Ok::<_, Failure>(())
            };

            let outcome = removing.await;
            if let Err(error) = &outcome {
                tracing::warn!(%error, "cannot remove moved replicas, retrying");
            }
            self.must_scan[store_number] = outcome.is_err();
        }
    }

    /// Returns the ledgers that a store has entries of, although they do not name this bookie.
    async fn scan(&self, store: &Store) -> Result<Vec<LedgerId>, Failure> {
        let needed_sorted =
            self.replicas.client.catalog().all_ledgers_of(self.replicas.bookie).await?;
        // The scan reads the index, so we first write the latest entries to it with a checkpoint.
        store.checkpoint().await?;

        let mut unneeded = Vec::new();
        let mut after = None;
        loop {
            let (page, next_after) = store.ledgers_with_entries(after).await?;
            unneeded.extend(
                page.into_iter().filter(|ledger| needed_sorted.binary_search(ledger).is_err()),
            );
            if next_after.is_none() {
                return Ok(unneeded);
            }
            after = next_after;
        }
    }

    /// Decides whether a store's entries of a ledger may be erased now.
    async fn judge(&self, store: &Store, ledger: LedgerId) -> Result<Decision, Failure> {
        let catalog = self.replicas.client.catalog();
        let erasure = match catalog.judge_erasure(self.replicas.bookie, ledger).await? {
            Verdict::Keep => return Ok(Decision::Keep),
            Verdict::Wait => return Ok(Decision::Retry),
            Verdict::Erase(erasure) => erasure,
        };
        let metadata = &*erasure.ledger;
        match store.verify(metadata.into()).await {
            // The store's entries belong to another ledger with the same id.
            Err(Refusal::OtherWriter) => return Ok(Decision::Keep),
            verified => verified?,
        }

        // We first keep pulls and repairs of the ledger out, and then confirm that the verdict still holds. Otherwise a
        // new move to this bookie could rely on the entries that we erase.
        let Some(claim) = self.claims.claim(ledger) else { return Ok(Decision::Retry) };
        let refused_repairs = self.replicas.writers.refuse_repairs(ledger);
        let guards = Guards { _claim: claim, _refused_repairs: Box::new(refused_repairs) };
        if !catalog.confirm_erasure(&erasure).await? {
            return Ok(Decision::Retry);
        }

        let bytes =
            metadata.fragments.iter().map(|fragment| metadata.payload_bytes(fragment)).sum();
        Ok(Decision::Erase { bytes, guards })
    }

    /// Erases a store's entries of those among `ledgers` whose replicas are spare.
    async fn remove(&mut self, store: &Store, mut ledgers: Vec<LedgerId>) -> Result<(), Failure> {
        if ledgers.is_empty() {
            return Ok(());
        }
        // Ledgers from before the last restore are kept. `None` means that there was no restore.
        let first_since_restore =
            self.replicas.client.catalog().first_ledger_since_restore().await?;
        ledgers.retain(|ledger| first_since_restore.is_none_or(|first| *ledger >= first));

        let removal = &*self;
        let judging = stream::iter(ledgers).map(|ledger| async move {
            removal.judge(store, ledger).await.map(|decision| (ledger, decision))
        });
        let decisions: Vec<_> = judging.buffer_unordered(REQUESTS_MAX).try_collect().await?;

        // The metastore may have been restored or rolled back meanwhile.
        let history = self.replicas.history.verify().await?;
        let first_since_restore = LedgerId::new(history.point().first_ledger);
        let mut spare = Vec::new();
        let mut held_guards = Vec::new();
        let mut moved_bytes = 0;
        for (ledger, decision) in decisions {
            let is_from_before_restore = first_since_restore.is_some_and(|first| ledger < first);
            if is_from_before_restore {
                continue;
            }
            match decision {
                Decision::Keep => {}
                Decision::Retry => {
                    self.departed.insert(ledger);
                }
                Decision::Erase { bytes, guards } => {
                    spare.push(ledger);
                    held_guards.push(guards);
                    moved_bytes += bytes;
                }
            }
        }
        if spare.is_empty() {
            return Ok(());
        }

        let count = spare.len();
        let fenced = store.fence_for_removal(spare).await?;
        if let Err(refusal) = store.remove_entries(fenced).await {
            // The store has failed, but the removal may still take effect. We leak the guards, so that no move relies on
            // these entries before the bookie restarts.
            mem::forget(held_guards);
            return Err(refusal.into());
        }
        // This tells compaction about how much space it can reclaim.
        store.note_moved(moved_bytes);
        tracing::info!(ledgers = count, "removed replicas that were moved to other bookies");
        Ok(())
    }
}
