//! [Erases](inkfast_catalog::erasure) the replicas that were moved to other bookies, and those of cancelled moves.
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
pub(super) struct Claim(Claims, LedgerId);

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
    let mut next_at = Instant::now();
    loop {
        let ledgers = tokio::select! {
            Some(ledger) = abandoned.recv() => vec![ledger],
            update = updates.next() => match update {
                Ok(Update::Changes(ledgers)) => ledgers,
                Ok(Update::Snapshot(())) => {
                    removal.must_scan.fill(true);
                    next_at = Instant::now();
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot watch for moved replicas, retrying");
                    continue;
                }
            },
            () = sleep_until(next_at) => {
                removal.round().await;
                next_at = Instant::now() + removal.backoff.next_delay();
                continue;
            }
        };
        if !ledgers.is_empty() {
            removal.departed.extend(ledgers);
            removal.backoff.reset();
            next_at = next_at.min(Instant::now() + DELAY);
        }
    }
}

impl Claims {
    /// Claims a ledger, unless it is claimed.
    fn claim(&self, ledger: LedgerId) -> Option<Claim> {
        self.0.lock().insert(ledger).then(|| Claim(self.clone(), ledger))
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
        self.0.0.lock().remove(&self.1);
    }
}

impl Removal {
    async fn round(&mut self) {
        let departed = Vec::from_iter(mem::take(&mut self.departed));
        for (number, store) in self.replicas.directories.clone().stores().enumerate() {
            let removed = async {
                let ledgers =
                    if self.must_scan[number] { self.scan(store).await? } else { departed.clone() };
                for ledgers in ledgers.chunks(BATCH_LEDGERS) {
                    self.remove(store, store.live_ledgers(ledgers.to_vec()).await?).await?;
                }
                Ok::<_, Failure>(())
            };
            let removed = removed.await.inspect_err(
                |error| tracing::warn!(%error, "cannot remove moved replicas, retrying"),
            );
            self.must_scan[number] = removed.is_err();
        }
    }

    /// Returns the ledgers that a store has entries of, although they do not name this bookie.
    async fn scan(&self, store: &Store) -> Result<Vec<LedgerId>, Failure> {
        let needed = self.replicas.client.catalog().all_ledgers_of(self.replicas.bookie).await?;
        // The scan reads the index, so we first write the latest entries to it with a checkpoint.
        store.checkpoint().await?;
        let (mut unneeded, mut after) = (Vec::new(), None);
        loop {
            let (found, last) = store.ledgers_with_entries(after).await?;
            unneeded.extend(found.into_iter().filter(|it| needed.binary_search(it).is_err()));
            if last.is_none() {
                return Ok(unneeded);
            }
            after = last;
        }
    }

    async fn remove(&mut self, store: &Store, mut ledgers: Vec<LedgerId>) -> Result<(), Failure> {
        if ledgers.is_empty() {
            return Ok(());
        }
        let Self { replicas: OwnReplicas { client, bookie, writers, history, .. }, claims, .. } =
            &*self;
        let catalog = client.catalog();
        let first = catalog.first_ledger_since_restore().await?;
        ledgers.retain(|ledger| Some(*ledger) >= first);
        let judged = stream::iter(ledgers).map(|ledger| async move {
            let erasure = match catalog.judge_erasure(*bookie, ledger).await? {
                Verdict::Keep => return Ok(None),
                Verdict::Wait => return Ok(Some((ledger, None))),
                Verdict::Erase(erasure) => erasure,
            };
            match store.verify((&*erasure.ledger).into()).await {
                Err(Refusal::OtherWriter) => return Ok(None),
                verified => verified?,
            }
            let Some(claim) = claims.claim(ledger) else { return Ok(Some((ledger, None))) };
            let guards = (claim, writers.refuse_repairs(ledger));
            let is_confirmed = catalog.confirm_erasure(&erasure).await?;
            Ok::<_, Failure>(Some((ledger, is_confirmed.then_some((erasure.ledger, guards)))))
        });
        let outcomes: Vec<_> = judged.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        // The metastore may have been restored or rolled back meanwhile.
        let first = LedgerId::new(history.verify().await?.point().first_ledger);
        let (mut ledgers, mut guards, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (id, confirmed) in outcomes.into_iter().flatten().filter(|(id, _)| Some(*id) >= first) {
            let Some((ledger, guard)) = confirmed else {
                self.departed.insert(id);
                continue;
            };
            bytes += ledger.fragments.iter().map(|it| ledger.payload_bytes(it)).sum::<u64>();
            ledgers.push(id);
            guards.push(guard);
        }
        if ledgers.is_empty() {
            return Ok(());
        }
        let count = ledgers.len();
        if let Err(refusal) = store.remove_entries(ledgers).await {
            // The removal may still take effect despite the error. We leak the guards, so that no move relies on these
            // entries before the bookie restarts.
            mem::forget(guards);
            return Err(refusal.into());
        }
        store.note_moved(bytes);
        tracing::info!(ledgers = count, "removed replicas that were moved to other bookies");
        Ok(())
    }
}
