//! [Erases](inkfast_catalog::erasure) the replicas that were moved to other bookies, and those of cancelled moves.
//!
//! [Garbage collection](super::garbage_collection) finds the ledgers that no longer name this bookie. Their entries here
//! may be *spare*. A *claim* is a lock on one ledger, which keeps its pull and its erasure from running at the same time.
//!
//! Ledgers from before a metastore restore are kept: the restored metadata may list bookies that no
//! longer store them.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::Catalog;
use inkfast_catalog::erasure::Verdict;
use inkfast_protocol::{BookieId, LedgerId, Refusal};
use inkfast_wire::Backoff;
use parking_lot::Mutex;

use super::history::HistoryCheck;
use super::store_timeout::in_time;
use crate::service::writers::Writers;
use crate::store::Store;

/// How many requests to the metastore are in flight.
const REQUESTS_MAX: usize = 64;

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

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

/// The spare replicas of a store, whose erasure is decided.
#[derive(Default)]
pub(super) struct Erasure {
    ledgers: Vec<LedgerId>,
    guards: Vec<Guards>,
    bytes: u64,
}

/// Finds spare replicas. An error only leaves them where they are.
pub(super) struct Eraser<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) history: &'a HistoryCheck,
    pub(super) bookie: BookieId,
    pub(super) writers: &'a Writers,
    pub(super) claims: &'a Claims,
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

impl Eraser<'_> {
    /// Decides whether a store's entries of a ledger may be erased now.
    async fn judge(&self, store: &Store, ledger: LedgerId) -> Result<Decision, Failure> {
        let catalog = self.catalog;
        let erasure = match catalog.judge_erasure(self.bookie, ledger).await? {
            Verdict::Keep => return Ok(Decision::Keep),
            Verdict::Wait => return Ok(Decision::Retry),
            Verdict::Erase(erasure) => erasure,
        };
        let metadata = &*erasure.ledger;
        match in_time(store.verify(metadata.into())).await {
            // The store's entries belong to another ledger with the same id.
            Err(Refusal::OtherWriter) => return Ok(Decision::Keep),
            verified => verified?,
        }

        // We first keep pulls and repairs of the ledger out, and then confirm that the verdict still holds. Otherwise a
        // new move to this bookie could rely on the entries that we erase.
        let Some(claim) = self.claims.claim(ledger) else { return Ok(Decision::Retry) };
        let refused_repairs = self.writers.refuse_repairs(ledger);
        let guards = Guards { _claim: claim, _refused_repairs: Box::new(refused_repairs) };
        if !catalog.confirm_erasure(&erasure).await? {
            return Ok(Decision::Retry);
        }

        let bytes =
            metadata.fragments.iter().map(|fragment| metadata.payload_bytes(fragment)).sum();
        Ok(Decision::Erase { bytes, guards })
    }

    /// Returns the erasure of those among `ledgers` whose replicas in a store are spare, if there are any. Adds those to
    /// `undecided` that must be judged again.
    pub(super) async fn decide(
        &self,
        store: &Store,
        mut ledgers: Vec<LedgerId>,
        undecided: &mut BTreeSet<LedgerId>,
    ) -> Result<Option<Erasure>, Failure> {
        if ledgers.is_empty() {
            return Ok(None);
        }
        // Ledgers from before the last restore are kept. `None` means that there was no restore.
        let first_since_restore = self.catalog.first_ledger_since_restore().await?;
        ledgers.retain(|ledger| first_since_restore.is_none_or(|first| *ledger >= first));

        let judging = stream::iter(ledgers).map(|ledger| async move {
            self.judge(store, ledger).await.map(|decision| (ledger, decision))
        });
        let decisions: Vec<_> = judging.buffer_unordered(REQUESTS_MAX).try_collect().await?;

        // The metastore may have been restored or rolled back meanwhile.
        let history = self.history.verify().await?;
        let first_since_restore = LedgerId::new(history.point().first_ledger);
        let mut erasure = Erasure::default();
        for (ledger, decision) in decisions {
            let is_from_before_restore = first_since_restore.is_some_and(|first| ledger < first);
            if is_from_before_restore {
                continue;
            }
            match decision {
                Decision::Keep => {}
                Decision::Retry => {
                    undecided.insert(ledger);
                }
                Decision::Erase { bytes, guards } => {
                    erasure.ledgers.push(ledger);
                    erasure.guards.push(guards);
                    erasure.bytes += bytes;
                }
            }
        }
        if erasure.ledgers.is_empty() { Ok(None) } else { Ok(Some(erasure)) }
    }
}

impl Erasure {
    /// Erases the entries. That needs a checkpoint, which waits for as long as the disk is full.
    pub(super) async fn run(self, store: Store) -> Result<(), Refusal> {
        let count = self.ledgers.len();
        let fenced = store.fence_for_removal(self.ledgers).await?;
        if let Err(refusal) = store.remove_entries(fenced).await {
            // The store has failed, but the removal may still take effect. We leak the guards, so that no move relies on
            // these entries before the bookie restarts.
            mem::forget(self.guards);
            return Err(refusal);
        }
        // This tells compaction about how much space it can reclaim.
        store.note_moved(self.bytes);
        tracing::info!(ledgers = count, "removed replicas that were moved to other bookies");
        Ok(())
    }
}
