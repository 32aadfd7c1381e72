//! Repairs ledgers after a bookie was lost for good: every entry gets all of its copies again. Moves the
//! ledgers of a bookie that is drained, in the same way.
//!
//! There is no coordinator. Each bookie determines by itself which bookies are lost, and repairs the
//! ledgers that fall to it: each ledger belongs to one of the running bookies, which all compute from
//! the same registrations. If they differ for a moment, two bookies copy the same entries, and the
//! metastore takes one of the results.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, StreamExt};
use inkfast::catalog::Catalog;
use inkfast::repair::{Repaired, Repairer};
use inkfast::{Client, Error, LedgerId};
use inkfast_protocol::BookieId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::directories::LedgerDirectories;

/// The pause between two looks for lost and drained bookies.
const INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause before the next try while nothing can be repaired and no bookie comes or goes.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How many ledgers are under way at once: more than the repairer lets pass, so that it has always
/// enough.
const LEDGERS_MAX: usize = 64;
/// How many ledgers are repaired before the next look for lost bookies.
const ROUND_LEDGERS_MAX: usize = 2000;
/// How long a ledger must be without its writer before it is recovered.
const GRACE: Duration = Duration::from_secs(10);

pub(crate) struct Repairs {
    pub(crate) client: Client,
    pub(crate) repairer: Repairer,
    pub(crate) catalog: Catalog,
    pub(crate) bookie: BookieId,
    pub(crate) directories: LedgerDirectories,
    /// The ledgers whose [replicas here](super::own_replicas) cannot be refilled without their writer or a close.
    pub(crate) awaiting_end: watch::Receiver<BTreeSet<LedgerId>>,
}

/// The bookies as a round of repairs finds them.
#[derive(Clone, Default, PartialEq, Eq)]
struct Bookies {
    running: BTreeSet<BookieId>,
    /// Away for longer than the delay that is set.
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
    pub(crate) async fn run(self) {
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
            let drained = self.catalog.drained_bookies().await;
            if let (Ok(drained), Ok(read_only)) = (drained, self.catalog.read_only_bookies().await)
            {
                let is_listed = drained.union(&read_only).any(|bookie| *bookie == self.bookie);
                self.directories.set_read_only(is_listed);
            }
            if let Ok(settings) = self.catalog.repair_settings().await {
                self.repairer.set_rate(settings.rate());
            }
            sleep(INTERVAL).await;
        }
    }

    async fn repair_all(&self, recoveries: &Recoveries) {
        let mut away_since = BTreeMap::new();
        let mut before = Bookies::default();
        let mut pause = INTERVAL;
        let mut next_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let repaired = async {
                let bookies = self.find_bookies(&mut away_since).await?;
                let is_new =
                    bookies != before || recoveries.has_progress.swap(false, Ordering::Relaxed);
                if !is_new && Instant::now() < next_at {
                    return Ok(());
                }
                let has_progress = self.repair_round(&bookies, recoveries).await?;
                pause = if has_progress || is_new { INTERVAL } else { pause * 2 };
                pause = pause.min(RETRY_PAUSE_MAX);
                next_at = Instant::now() + pause;
                before = bookies;
                Ok::<_, Error>(())
            };
            if let Err(error) = repaired.await {
                tracing::debug!(%error, "lost bookies not determined, retrying");
            }
        }
    }

    /// Repairs the ledgers that fall to this bookie, or many of them. Returns whether any was repaired.
    async fn repair_round(
        &self,
        bookies: &Bookies,
        recoveries: &Recoveries,
    ) -> Result<bool, Error> {
        let due = self.due(bookies).await?;
        recoveries.awaiting().retain(|ledger| due.contains_key(ledger));
        if due.is_empty() {
            return Ok(false);
        }
        let Bookies { lost, drained, .. } = bookies;
        // The ledgers with the fewest copies first.
        let mut order: Vec<(LedgerId, usize)> = due.into_iter().collect();
        order.sort_by_key(|(_, missing)| Reverse(*missing));
        let count = order.len();
        order.truncate(ROUND_LEDGERS_MAX);
        let repaired = stream::iter(order).map(|(ledger, _)| async move {
            (ledger, self.repairer.repair(ledger, lost, drained).await)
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
            "repaired ledgers of lost or drained bookies"
        );
        if let Some((ledger, error)) = failures.first() {
            tracing::warn!(failed = failures.len(), %ledger, %error, "ledgers not repaired, retrying");
        }
        *recoveries.awaiting() = awaiting;
        Ok(complete > 0)
    }

    /// Returns the bookies by their state. `away_since` has the bookies that are away.
    async fn find_bookies(
        &self,
        away_since: &mut BTreeMap<BookieId, Instant>,
    ) -> Result<Bookies, Error> {
        let registered = self.catalog.registrations().await?;
        let running: BTreeSet<BookieId> = registered.iter().map(|(bookie, _)| *bookie).collect();
        let mut away = self.catalog.bookies().await?;
        away.retain(|bookie| !running.contains(bookie));
        let delay = self.catalog.repair_settings().await?.delay();
        let now = Instant::now();
        let since = |bookie| (bookie, away_since.get(&bookie).copied().unwrap_or(now));
        *away_since = away.into_iter().map(since).collect();
        let lost = away_since.iter().filter(|(_, since)| since.elapsed() >= delay);
        let lost = lost.map(|(bookie, _)| *bookie).collect();
        Ok(Bookies { running, lost, drained: self.catalog.drained_bookies().await? })
    }

    /// Returns the ledgers that name lost or drained bookies and fall to this one, each with how many of its
    /// bookies are to be replaced, are away, or lack entries.
    async fn due(&self, bookies: &Bookies) -> Result<BTreeMap<LedgerId, usize>, Error> {
        let Bookies { lost, drained, .. } = bookies;
        if lost.is_empty() && drained.is_empty() {
            return Ok(BTreeMap::new());
        }
        let status = self.catalog.replication_status().await?;
        let mut lacking = status.under_replicated();
        let mut due = BTreeSet::new();
        for bookie in lost.union(drained) {
            let ledgers = status.bookies.get(bookie).map(|copies| &copies.ledgers[..]);
            for ledger in ledgers.unwrap_or_default() {
                if owner(*ledger, &bookies.running) == Some(self.bookie) {
                    lacking.entry(*ledger).or_default().insert(*bookie);
                    due.insert(*ledger);
                }
            }
        }
        lacking.retain(|ledger, _| due.contains(ledger));
        Ok(lacking.into_iter().map(|(ledger, without)| (ledger, without.len())).collect())
    }

    /// Recovers ledgers that cannot be repaired before, once they have been without a writer for a while.
    /// Repairs of others continue meanwhile: a recovery may have to wait for bookies that never come back.
    async fn recover_abandoned(&self, recoveries: &Recoveries) {
        let mut abandoned_since = BTreeMap::<LedgerId, Instant>::new();
        loop {
            sleep(INTERVAL).await;
            let mut awaiting = recoveries.awaiting().clone();
            awaiting.extend(self.awaiting_end.borrow().iter());
            let asked = stream::iter(awaiting).map(|ledger| async move {
                // Without an answer, there may be one.
                let has_writer = self.repairer.may_have_writer(ledger).await.unwrap_or(true);
                (!has_writer).then_some(ledger)
            });
            let found = asked.buffer_unordered(LEDGERS_MAX).filter_map(ready);
            let found: BTreeSet<LedgerId> = found.collect().await;
            abandoned_since.retain(|ledger, _| found.contains(ledger));
            let mut since = |ledger| *abandoned_since.entry(ledger).or_insert_with(Instant::now);
            let due: Vec<_> = found.into_iter().map(|it| (it, since(it))).collect();
            let due = due.into_iter().filter(|(_, since)| since.elapsed() >= GRACE);
            let recovered = stream::iter(due).map(|(ledger, _)| async move {
                tracing::info!(%ledger, "ledger without a writer has lost copies, recovering it");
                match self.client.recover_ledger(ledger).await {
                    Ok(_) => recoveries.has_progress.store(true, Ordering::Relaxed),
                    Err(error) => tracing::warn!(%ledger, %error, "ledger not recovered, retrying"),
                }
            });
            recovered.buffer_unordered(LEDGERS_MAX).collect::<()>().await;
        }
    }
}

impl Recoveries {
    fn awaiting(&self) -> MutexGuard<'_, BTreeSet<LedgerId>> {
        self.awaiting.lock()
    }
}

/// Returns the bookie that repairs a ledger: the one with the highest hash together with the ledger. So
/// few ledgers change hands when a bookie comes or goes.
fn owner(ledger: LedgerId, running: &BTreeSet<BookieId>) -> Option<BookieId> {
    let hash = |bookie: &BookieId| {
        let mut hasher = DefaultHasher::new();
        (bookie, ledger).hash(&mut hasher);
        hasher.finish()
    };
    running.iter().copied().max_by_key(hash)
}
