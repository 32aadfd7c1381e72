//! Admission control in a member: connections take turns, and a request that cannot start soon is refused.

use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::Error;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::metrics::QueueMetrics;

/// How long a request may wait. That bounds the queue, and leaves the client time for retries.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Limits the requests in progress. Clones are the same queue, as one connection sees it.
#[derive(Clone)]
pub(super) struct FairQueue {
    slots: Arc<Semaphore>,
    /// Only one request of a connection waits for a slot, so the slots go to the connections in turn.
    turn: Arc<Mutex<()>>,
    metrics: QueueMetrics,
}

impl FairQueue {
    pub(super) fn new(slots: usize, metrics: QueueMetrics) -> Self {
        Self { slots: Arc::new(Semaphore::new(slots)), turn: Arc::default(), metrics }
    }

    /// Returns the queue for another connection.
    pub(super) fn for_connection(&self) -> Self {
        Self { turn: Arc::default(), ..self.clone() }
    }

    /// Waits for a slot. Fails with [`Error::busy`] if that takes too long.
    pub(super) async fn enter(&self) -> Result<SemaphorePermit<'_>, Error> {
        let started_at = Instant::now();
        let entering = async {
            // Only one request of each connection waits for a slot, so a busy connection cannot starve the others.
            let _turn = self.turn.lock().await;
            self.slots.acquire().await.ok()
        };
        let slot = timeout(WAIT_MAX, entering).await.ok().flatten();
        self.metrics.wait_seconds.record(started_at.elapsed());

        let Some(slot) = slot else {
            self.metrics.refusals.increment(1);
            return Err(Error::busy());
        };
        Ok(slot)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;
    use uuid::Uuid;

    use super::*;
    use crate::metrics::MemberMetrics;

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_refused_in_part_and_delays_another_connection_by_one_turn() {
        const WORK: Duration = Duration::from_millis(300);
        let flooding = FairQueue::new(1, MemberMetrics::new(Uuid::nil()).queue);
        let other = flooding.for_connection();
        let request = async |queue: &FairQueue| {
            let (since, _slot) = (Instant::now(), queue.enter().await?);
            let waited = since.elapsed();
            sleep(WORK).await;
            Ok::<_, Error>(waited)
        };
        let flood = join_all((0..20).map(|_| request(&flooding)));
        let (flood, single) = tokio::join!(biased; flood, request(&other));
        assert_eq!(single, Ok(2 * WORK));
        let refused = flood.iter().filter(|it| it.as_ref().is_err_and(Error::is_busy));
        assert_eq!(refused.count(), 14);
    }
}
