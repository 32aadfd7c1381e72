//! Recovers the open ledgers that block a repair, once they have had no writer for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use futures::future::ready;
use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast::ledger::LedgerId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{INTERVAL, LEDGERS_MAX, Repairs};
use crate::availability;
use crate::writers::{self, GRACE};

impl Repairs {
    /// Recovers the ledgers that a repair or a refill waits for, once they have been abandoned for `GRACE`. This runs
    /// beside the planning, because a recovery may wait for bookies that never return.
    pub(super) async fn recover_abandoned(
        &self,
        awaiting_end: watch::Receiver<BTreeSet<LedgerId>>,
    ) {
        let mut abandoned_since = BTreeMap::<LedgerId, Instant>::new();
        let mut failed_at = BTreeMap::<LedgerId, Instant>::new();
        loop {
            sleep(INTERVAL).await;
            let mut awaiting = self.awaiting_recovery.lock().clone();
            awaiting.extend(awaiting_end.borrow().iter());
            failed_at.retain(|ledger, _| awaiting.contains(ledger));

            // The grace period of a ledger starts again unless every round finds the ledger abandoned.
            let checks = stream::iter(awaiting).map(|ledger| async move {
                matches!(self.is_abandoned(ledger).await, Ok(true)).then_some(ledger)
            });
            let abandoned: Vec<_> =
                checks.buffer_unordered(LEDGERS_MAX).filter_map(ready).collect().await;
            let now = Instant::now();
            let with_since =
                |ledger| (ledger, abandoned_since.get(&ledger).copied().unwrap_or(now));
            abandoned_since = abandoned.into_iter().map(with_since).collect();

            let due = abandoned_since.iter().filter(|(_, since)| now - **since >= GRACE);
            let mut due: Vec<_> = due.map(|(ledger, _)| *ledger).collect();
            // Recoveries that have failed take turns behind the others, a few in each round. A ledger that has
            // never failed has the key `None`, which sorts first.
            due.sort_by_key(|ledger| failed_at.get(ledger));
            let untried_count = due.partition_point(|ledger| !failed_at.contains_key(ledger));
            due.truncate(untried_count + LEDGERS_MAX);

            // Each recovery yields `None` if it succeeds, and otherwise its ledger and the time of the failure.
            let recoveries = stream::iter(due).map(|ledger| async move {
                tracing::info!(%ledger, "recovering an under-replicated ledger that has no writer");
                let recovered = self.planner.client.recover_ledger(ledger).await;
                let Err(error) = recovered else {
                    self.has_recovered.store(true, Ordering::Relaxed);
                    return None;
                };
                tracing::warn!(%ledger, %error, "recovery failed, retrying");
                Some((ledger, Instant::now()))
            });
            let failures: Vec<_> =
                recoveries.buffer_unordered(LEDGERS_MAX).filter_map(ready).collect().await;
            failed_at.extend(failures);
        }
    }

    /// Returns whether a ledger has no writer, and enough running bookies for a recovery.
    async fn is_abandoned(&self, ledger: LedgerId) -> Result<bool, Error> {
        let client = &self.planner.client;
        let metadata = client.catalog().ledger(ledger).await?.value;
        let roster = self.planner.roster.current().await?;

        // A recovery that finds nothing to write back needs no more than the fence.
        let end = availability::of_ledger(&roster, &metadata, |_| false).end;
        if end.is_some_and(|end| !end.can_fence) {
            return Ok(false);
        }

        let is_running = |bookie| roster.is_running(bookie);
        Ok(writers::find(client, &metadata, is_running).await.is_gone())
    }
}
