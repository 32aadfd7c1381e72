//! Re-replicates the ledgers of lost and drained bookies.
//!
//! There is no coordinator. Each bookie determines which bookies are lost, and repairs the ledgers that it owns. All
//! bookies compute the owner of a ledger from the roster. While their rosters differ, a ledger may have no owner, which
//! delays its repair, or two, of whose results the metastore accepts one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, StreamExt};
use inkfast::{Error, LedgerId};
use inkfast_protocol::BookieId;
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::bookies::Bookies;
use crate::mover::{Mover, Repaired};
use crate::writers::{self, Writer};

use due::{Outages, Roles};

pub(crate) mod due;
pub(crate) mod owner;

/// How often a bookie looks at its roster for work. That sends no request.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// How many repairs are in flight: more than the mover runs at once, so that it is never idle.
pub(crate) const LEDGERS_MAX: usize = 64;
/// How many ledgers are repaired before the next check for lost bookies.
pub(crate) const ROUND_LEDGERS_MAX: usize = 2000;
/// How long a ledger must be without its writer before it is recovered.
const GRACE: Duration = Duration::from_secs(10);

/// The repairs of one bookie.
struct Repairs {
    mover: Mover,
    bookie: BookieId,
    /// The ledgers that cannot be repaired before they are recovered.
    awaiting_recovery: Mutex<BTreeSet<LedgerId>>,
    /// Whether some of them were recovered since the last round of repairs.
    has_recovered: AtomicBool,
}

/// Repairs ledgers for as long as the bookie runs. `awaiting_end` has the ledgers whose replicas on this bookie cannot
/// be refilled without their writer or a close.
pub async fn run(
    mover: Mover,
    bookie: BookieId,
    awaiting_end: watch::Receiver<BTreeSet<LedgerId>>,
) {
    let repairs = Repairs {
        mover,
        bookie,
        awaiting_recovery: Mutex::default(),
        has_recovered: AtomicBool::new(false),
    };
    tokio::join!(
        repairs.follow_rate(),
        repairs.repair_all(),
        repairs.recover_abandoned(awaiting_end)
    );
}

impl Repairs {
    /// Follows the rate limit also during a round, which may take hours.
    async fn follow_rate(&self) {
        let mut roster = self.mover.roster().clone();
        loop {
            self.mover.set_rate(roster.next().await.repair.rate());
        }
    }

    async fn repair_all(&self) {
        let mut outages = Outages::default();
        let mut before = Roles::default();
        // This delays the next round while nothing can be repaired and no bookie changes its role.
        let mut backoff = Backoff::from_millis(2000, 60_000);
        let mut next_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let repaired = async {
                let roles =
                    outages.on_roster(&*self.mover.roster().current().await?, Instant::now());
                let is_new = roles != before || self.has_recovered.swap(false, Ordering::Relaxed);
                if !is_new && Instant::now() < next_at {
                    return Ok(());
                }
                let has_progress = self.round(&roles).await?;
                if has_progress || is_new {
                    backoff.reset();
                }
                next_at = Instant::now() + backoff.next_delay();
                before = roles;
                Ok::<_, Error>(())
            };
            if let Err(error) = repaired.await {
                tracing::debug!(%error, "cannot determine the ledgers to repair, retrying");
            }
        }
    }

    /// Repairs the ledgers that this bookie owns, up to a limit. Returns whether any was repaired.
    async fn round(&self, watched: &Roles) -> Result<bool, Error> {
        let (Roles { lost, drained, .. }, mut due) = self.find_due(watched).await?;
        let all = BTreeSet::from_iter(&due);
        self.awaiting_recovery.lock().retain(|ledger| all.contains(ledger));
        let count = due.len();
        if count == 0 {
            return Ok(false);
        }
        due.truncate(ROUND_LEDGERS_MAX);
        let (lost, drained) = (&lost, &drained);
        let repaired = stream::iter(due)
            .map(|ledger| async move { (ledger, self.mover.repair(ledger, lost, drained).await) });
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
        *self.awaiting_recovery.lock() = awaiting;
        Ok(complete > 0)
    }

    /// Returns the ledgers to repair. The watched roster may be outdated after an outage of the metastore, so a read
    /// confirms the roles before any replica moves.
    async fn find_due(&self, watched: &Roles) -> Result<(Roles, Vec<LedgerId>), Error> {
        let catalog = self.mover.client().catalog();
        for bookie in watched.leaving() {
            if !catalog.ledgers_of(bookie, None).await?.is_empty() {
                let bookies = Bookies::read(catalog).await?;
                let roles = watched.confirmed_by(&bookies.roster());
                let due = roles.due(self.bookie, &bookies);
                return Ok((roles, due));
            }
        }
        Ok(Default::default())
    }

    /// Recovers the open ledgers that block a repair, once they have had no writer for a while.
    /// Other repairs continue meanwhile: a recovery may wait for bookies that never return.
    async fn recover_abandoned(&self, awaiting_end: watch::Receiver<BTreeSet<LedgerId>>) {
        let mut abandoned_since = BTreeMap::<LedgerId, Instant>::new();
        loop {
            sleep(INTERVAL).await;
            let mut awaiting = self.awaiting_recovery.lock().clone();
            awaiting.extend(awaiting_end.borrow().iter());
            let asked = stream::iter(awaiting).map(|ledger| async move {
                matches!(self.writer_of(ledger).await, Ok(Writer::Gone { .. })).then_some(ledger)
            });
            let found: Vec<_> =
                asked.buffer_unordered(LEDGERS_MAX).filter_map(ready).collect().await;
            let now = Instant::now();
            let since = |ledger| (ledger, abandoned_since.get(&ledger).copied().unwrap_or(now));
            abandoned_since = found.into_iter().map(since).collect();
            let due = abandoned_since.iter().filter(|(_, since)| now - **since >= GRACE);
            let due: Vec<_> = due.map(|(ledger, _)| *ledger).collect();
            let recovered = stream::iter(due).map(|ledger| async move {
                tracing::info!(%ledger, "recovering an under-replicated ledger that has no writer");
                match self.mover.client().recover_ledger(ledger).await {
                    Ok(_) => self.has_recovered.store(true, Ordering::Relaxed),
                    Err(error) => tracing::warn!(%ledger, %error, "recovery failed, retrying"),
                }
            });
            recovered.buffer_unordered(LEDGERS_MAX).collect::<()>().await;
        }
    }

    async fn writer_of(&self, ledger: LedgerId) -> Result<Writer, Error> {
        let client = self.mover.client();
        let metadata = client.catalog().ledger(ledger).await?.value;
        let roster = self.mover.roster().current().await?;
        Ok(writers::find(client, &metadata, |bookie| roster.is_running(bookie)).await)
    }
}
