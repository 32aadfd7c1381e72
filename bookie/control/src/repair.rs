//! Re-replicates the ledgers of lost and drained bookies.
//!
//! There is no coordinator. Each bookie determines which bookies are lost, and repairs the ledgers
//! that it owns. All bookies compute the [`owner`] of a ledger from the same registrations. While
//! their views differ, a ledger may have no owner, which delays its repair, or two, of whose
//! results the metastore accepts one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, StreamExt};
use inkfast::{Client, Error, LedgerId};
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use siphasher::sip::SipHasher13;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::mover::{Mover, Repaired};

/// How often to check for lost and drained bookies.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// How many repairs are in flight: more than the mover runs at once, so that it is never idle.
pub(super) const LEDGERS_MAX: usize = 64;
/// How many ledgers are repaired before the next check for lost bookies.
pub(super) const ROUND_LEDGERS_MAX: usize = 2000;
/// How long a ledger must be without its writer before it is recovered.
const GRACE: Duration = Duration::from_secs(10);

/// The repairs of one bookie.
pub struct Repairs {
    /// The client.
    pub client: Client,
    /// The mover.
    pub mover: Mover,
    /// The catalog.
    pub catalog: Catalog,
    /// The bookie.
    pub bookie: BookieId,
    /// The ledgers whose replicas on this bookie cannot be refilled without their writer or a close.
    pub awaiting_end: watch::Receiver<BTreeSet<LedgerId>>,
}

/// The bookies as a round of repairs finds them.
#[derive(Clone, Default, PartialEq, Eq)]
struct Bookies {
    running: BTreeSet<BookieId>,
    /// Down for longer than the repair delay.
    lost: BTreeSet<BookieId>,
    drained: BTreeSet<BookieId>,
}

/// What repairs and recoveries tell each other.
#[derive(Default)]
struct Recoveries {
    /// The ledgers that cannot be repaired before they are recovered.
    awaiting: Mutex<BTreeSet<LedgerId>>,
    /// Whether some of them were recovered since the last round of repairs.
    has_progress: AtomicBool,
}

impl Repairs {
    /// Repairs ledgers for as long as the bookie runs.
    pub async fn run(self) {
        let recoveries = Recoveries::default();
        tokio::join!(
            self.follow_settings(),
            self.repair_all(&recoveries),
            self.recover_abandoned(&recoveries)
        );
    }

    /// Follows the settings also during a round, which may take hours.
    async fn follow_settings(&self) {
        loop {
            if let Ok(settings) = self.catalog.repair_settings().await {
                self.mover.set_rate(settings.rate());
            }
            sleep(INTERVAL).await;
        }
    }

    async fn repair_all(&self, recoveries: &Recoveries) {
        let mut down_since = BTreeMap::new();
        let mut before = Bookies::default();
        // Delays the next round while nothing can be repaired and no bookie changes its state.
        let mut backoff = Backoff::from_millis(2000, 60_000);
        let mut next_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let repaired = async {
                let bookies = self.find_bookies(&mut down_since).await?;
                let is_new =
                    bookies != before || recoveries.has_progress.swap(false, Ordering::Relaxed);
                if !is_new && Instant::now() < next_at {
                    return Ok(());
                }
                let has_progress = self.repair_round(&bookies, recoveries).await?;
                if has_progress || is_new {
                    backoff.reset();
                }
                next_at = Instant::now() + backoff.next_delay();
                before = bookies;
                Ok::<_, Error>(())
            };
            if let Err(error) = repaired.await {
                tracing::debug!(%error, "cannot determine the ledgers to repair, retrying");
            }
        }
    }

    /// Repairs the ledgers that this bookie owns, up to a limit. Returns whether any was repaired.
    async fn repair_round(
        &self,
        bookies: &Bookies,
        recoveries: &Recoveries,
    ) -> Result<bool, Error> {
        let due = self.due(bookies).await?;
        recoveries.awaiting.lock().retain(|ledger| due.contains_key(ledger));
        if due.is_empty() {
            return Ok(false);
        }
        let Bookies { lost, drained, .. } = bookies;
        // The ledgers with the fewest replicas first.
        let mut order: Vec<(LedgerId, usize)> = due.into_iter().collect();
        order.sort_by_key(|(_, missing)| Reverse(*missing));
        let count = order.len();
        order.truncate(ROUND_LEDGERS_MAX);
        let repaired = stream::iter(order).map(|(ledger, _)| async move {
            (ledger, self.mover.repair(ledger, lost, drained).await)
        });
        let mut complete = 0;
        let mut awaiting = BTreeSet::new();
        let mut failures = Vec::new();
        for (ledger, outcome) in repaired.buffer_unordered(LEDGERS_MAX).collect::<Vec<_>>().await {
            match outcome {
                Ok(Repaired::Complete) => complete += 1,
                Ok(Repaired::AwaitsRecovery) => drop(awaiting.insert(ledger)),
                Err(error) => failures.push((ledger, error)),
            }
        }
        tracing::info!(
            due = count,
            repaired = complete,
            open = awaiting.len(),
            ?lost,
            ?drained,
            "finished a repair round for lost or drained bookies"
        );
        if let Some((ledger, error)) = failures.first() {
            tracing::warn!(failed = failures.len(), %ledger, %error, "repair failed, retrying");
        }
        *recoveries.awaiting.lock() = awaiting;
        Ok(complete > 0)
    }

    /// Returns the bookies by state. `down_since` tracks since when each bookie is down.
    async fn find_bookies(
        &self,
        down_since: &mut BTreeMap<BookieId, Instant>,
    ) -> Result<Bookies, Error> {
        let registered = self.catalog.registrations().await?;
        let running: BTreeSet<BookieId> = registered.iter().map(|(bookie, _)| *bookie).collect();
        let mut down = self.catalog.bookies().await?;
        down.retain(|bookie| !running.contains(bookie));
        let delay = self.catalog.repair_settings().await?.delay();
        let now = Instant::now();
        let since = |bookie| (bookie, down_since.get(&bookie).copied().unwrap_or(now));
        *down_since = down.into_iter().map(since).collect();
        let lost = down_since.iter().filter(|(_, since)| since.elapsed() >= delay);
        let lost = lost.map(|(bookie, _)| *bookie).collect();
        Ok(Bookies { running, lost, drained: self.catalog.drained_bookies().await? })
    }

    /// Returns the ledgers of lost or drained bookies that this bookie owns, each with the number
    /// of its bookies that are to be replaced, are down, or miss entries.
    async fn due(&self, bookies: &Bookies) -> Result<BTreeMap<LedgerId, usize>, Error> {
        let Bookies { lost, drained, .. } = bookies;
        if lost.is_empty() && drained.is_empty() {
            return Ok(BTreeMap::new());
        }
        let status = self.catalog.replication_status().await?;
        let mut under_replicated = status.under_replicated();
        let mut due = BTreeSet::new();
        for bookie in lost.union(drained) {
            let ledgers = status.bookies.get(bookie).map(|replicas| &replicas.ledgers[..]);
            for ledger in ledgers.unwrap_or_default() {
                if owner(*ledger, &bookies.running) == Some(self.bookie) {
                    under_replicated.entry(*ledger).or_default().insert(*bookie);
                    due.insert(*ledger);
                }
            }
        }
        under_replicated.retain(|ledger, _| due.contains(ledger));
        Ok(under_replicated.into_iter().map(|(ledger, without)| (ledger, without.len())).collect())
    }

    /// Recovers the open ledgers that block a repair, once they have had no writer for a while.
    /// Other repairs continue meanwhile: a recovery may wait for bookies that never return.
    async fn recover_abandoned(&self, recoveries: &Recoveries) {
        let mut abandoned_since = BTreeMap::<LedgerId, Instant>::new();
        loop {
            sleep(INTERVAL).await;
            let mut awaiting = recoveries.awaiting.lock().clone();
            awaiting.extend(self.awaiting_end.borrow().iter());
            let asked = stream::iter(awaiting).map(|ledger| async move {
                // After an error, assume that there is a writer.
                let has_writer = self.mover.may_have_writer(ledger).await.unwrap_or(true);
                (!has_writer).then_some(ledger)
            });
            let found = asked.buffer_unordered(LEDGERS_MAX).filter_map(ready);
            let found: BTreeSet<LedgerId> = found.collect().await;
            abandoned_since.retain(|ledger, _| found.contains(ledger));
            let mut since = |ledger| *abandoned_since.entry(ledger).or_insert_with(Instant::now);
            let due: Vec<_> = found.into_iter().map(|it| (it, since(it))).collect();
            let due = due.into_iter().filter(|(_, since)| since.elapsed() >= GRACE);
            let recovered = stream::iter(due).map(|(ledger, _)| async move {
                tracing::info!(%ledger, "recovering an under-replicated ledger that has no writer");
                match self.client.recover_ledger(ledger).await {
                    Ok(_) => recoveries.has_progress.store(true, Ordering::Relaxed),
                    Err(error) => tracing::warn!(%ledger, %error, "recovery failed, retrying"),
                }
            });
            recovered.buffer_unordered(LEDGERS_MAX).collect::<()>().await;
        }
    }
}

/// Returns the bookie that repairs a ledger. This is rendezvous hashing: few ledgers change their
/// owner when a bookie starts or stops.
pub(super) fn owner(ledger: LedgerId, running: &BTreeSet<BookieId>) -> Option<BookieId> {
    running.iter().copied().max_by_key(|bookie| weight(*bookie, ledger))
}

/// Hashes a bookie and a ledger.
///
/// Never change this function: two bookies that disagree on it can each leave a ledger to the other. Releases
/// before 0.1.3 compute the same value with the standard library's default hasher.
fn weight(bookie: BookieId, ledger: LedgerId) -> u64 {
    SipHasher13::new().hash(&[&bookie.0.as_bytes()[..], &ledger.get().to_le_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const RANDOM_ID: u128 = 0x3f2b_8c1e_7a54_4d09_b6e3_91c4_05fa_d872;

    fn bookie(id: u128) -> BookieId {
        BookieId(Uuid::from_u128(id))
    }

    fn ledger(id: u64) -> LedgerId {
        LedgerId::new(id).unwrap()
    }

    #[test]
    fn owners_are_the_same_as_in_earlier_releases() {
        assert_eq!(weight(bookie(1), ledger(0)), 0x877a_336b_36bd_d010);
        assert_eq!(weight(bookie(RANDOM_ID), ledger(42)), 0x308c_ea37_61c6_224e);
        let running = [1, 2, 3].map(bookie).into();
        let owners = [0, 1, 2, 3, 4, 5, 6, 7].map(|id| owner(ledger(id), &running).unwrap());
        assert_eq!(owners, [3, 3, 1, 3, 1, 1, 3, 2].map(bookie));
    }

    #[test]
    fn ledgers_are_distributed_evenly() {
        const SHARE: u64 = 2000;
        // Bookie ids that differ in their low half, in their high half, and in both.
        for step in [1, 1 << 64, RANDOM_ID] {
            for (count, stride) in [(2, 1), (3, 1), (5, 1024), (12, 3)] {
                let running = (1..=count).map(|n| bookie(step.wrapping_mul(n.into()))).collect();
                let mut owned = BTreeMap::<_, u64>::new();
                for id in 0..count * SHARE {
                    *owned.entry(owner(ledger(id * stride), &running)).or_default() += 1;
                }
                let is_even = owned.values().all(|owned| owned.abs_diff(SHARE) < SHARE / 10);
                assert!(is_even, "{count} bookies: {owned:?}");
            }
        }
    }
}
