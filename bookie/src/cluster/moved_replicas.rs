//! Removes the replicas of ledgers that were moved to other bookies.
//!
//! A repair may be copying the same ledger back, before the metadata names this bookie again. So a removal has
//! three steps:
//! 1. The bookie refuses new sessions of repairs for the ledger.
//! 2. It [renounces](Catalog::renounce_replicas) the ledger. A repair whose session is older has read older metadata,
//!    and can no longer commit.
//! 3. It removes the entries, and then accepts sessions again.
//!
//! Ledgers from before a metastore restore are kept: the restored metadata may list bookies that no
//! longer store them.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::Catalog;
use inkfast_catalog::subscription::Update;
use inkfast_protocol::{BookieId, LedgerId};
use tokio::time::{Instant, timeout_at};

use crate::directories::LedgerDirectories;
use crate::service::writers::Writers;
use crate::store::Store;

/// How long departures are collected. Meanwhile, garbage collection takes those of deleted ledgers.
const DELAY: Duration = Duration::from_secs(2);
/// The time until the next attempt, after an error or for ledgers that are not closed yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How many ledgers are removed together.
const BATCH_LEDGERS: usize = 1024;
/// How many requests to the metastore are in flight.
const REQUESTS_MAX: usize = 64;

type Failure = Box<dyn std::error::Error + Send + Sync>;

struct Removal {
    catalog: Catalog,
    bookie: BookieId,
    directories: LedgerDirectories,
    writers: Writers,
    /// The ledgers that may have been moved away. Each of them has had a replica here.
    departed: BTreeSet<LedgerId>,
    /// For each store, whether it may have missed departures. A scan also aborts the repairs that are copying to it.
    must_scan: Vec<bool>,
    /// Whether a ledger has changed just before it was renounced, as when several bookies have lost it at once.
    has_conflict: bool,
}

/// Removes moved replicas for as long as the bookie runs. An error only leaves them where they are.
pub(crate) async fn run(
    catalog: Catalog,
    bookie: BookieId,
    directories: LedgerDirectories,
    writers: Writers,
) {
    let mut updates = catalog.subscribe_to_departures(bookie);
    let must_scan = vec![false; directories.stores().count()];
    let mut removal = Removal {
        catalog,
        bookie,
        directories,
        writers,
        departed: BTreeSet::new(),
        must_scan,
        has_conflict: false,
    };
    let mut next_at = Instant::now() + RETRY_INTERVAL;
    loop {
        match timeout_at(next_at, updates.next()).await {
            Ok(Ok(Update::Changes(ledgers))) if ledgers.is_empty() => {}
            Ok(Ok(Update::Changes(ledgers))) => {
                removal.departed.extend(ledgers);
                next_at = next_at.min(Instant::now() + DELAY);
            }
            Ok(Ok(Update::Snapshot(()))) => {
                removal.must_scan.fill(true);
                next_at = Instant::now();
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot watch for moved replicas, retrying"),
            Err(_) => {
                removal.round().await;
                next_at = Instant::now()
                    + if mem::take(&mut removal.has_conflict) { DELAY } else { RETRY_INTERVAL };
            }
        }
    }
}

impl Removal {
    async fn round(&mut self) {
        let departed = Vec::from_iter(mem::take(&mut self.departed));
        for (number, store) in self.directories.clone().stores().enumerate() {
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
        let needed = self.catalog.all_ledgers_of(self.bookie).await?;
        // The index may lack what was written last.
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
        let first = self.catalog.first_ledger_since_restore().await?;
        ledgers.retain(|ledger| Some(*ledger) >= first);
        let (catalog, bookie, writers) = (&self.catalog, self.bookie, &self.writers);
        let renounced = stream::iter(ledgers).map(|ledger| async move {
            let Some(known) = catalog.moved_ledger(ledger, bookie).await? else { return Ok(None) };
            let refusal = known.value.entry_count().map(|_| writers.refuse_repairs(ledger));
            let is_renounced = catalog.renounce_replicas(known.clone()).await?;
            Ok::<_, Failure>(Some((known.value, refusal.filter(|_| is_renounced))))
        });
        let outcomes: Vec<_> = renounced.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        // The metastore may have been restored meanwhile.
        let first = catalog.first_ledger_since_restore().await?;
        let (mut ledgers, mut refusals, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (ledger, refusal) in
            outcomes.into_iter().flatten().filter(|(it, _)| Some(it.ledger) >= first)
        {
            let Some(refusal) = refusal else {
                self.departed.insert(ledger.ledger);
                self.has_conflict |= ledger.entry_count().is_some();
                continue;
            };
            bytes += ledger.fragments.iter().map(|it| ledger.payload_bytes(it)).sum::<u64>();
            ledgers.push(ledger.ledger);
            refusals.push(refusal);
        }
        if ledgers.is_empty() {
            return Ok(());
        }
        let count = ledgers.len();
        if let Err(refusal) = store.remove_entries(ledgers).await {
            // The entries may still disappear, so no repair may count on them until the bookie restarts.
            mem::forget(refusals);
            return Err(refusal.into());
        }
        store.note_moved(bytes);
        tracing::info!(ledgers = count, "removed replicas that were moved to other bookies");
        Ok(())
    }
}
