//! Admission control in a client: work waits where that is cheap, before its deadline starts.

use std::{pin::pin, sync::Arc, time::Duration};

use crate::{StallTimer, sync::Mutex, unless_stalled};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// Limits the work in progress. Further work waits in arrival order.
///
/// The wait counts towards a deadline only while no work succeeds. So a slow server causes no timeout, however long
/// the queue is, and a dead one causes them on time.
///
/// Wait for a slot, and hold it, only in a task of its own. A future that is not polled would keep it from the others.
#[derive(Debug)]
pub struct Window {
    slots: Arc<Semaphore>,
    progressed_at: Mutex<Instant>,
}

impl Window {
    /// Creates a window with this many slots.
    pub fn new(slots: usize) -> Self {
        Self { slots: Arc::new(Semaphore::new(slots)), progressed_at: Mutex::new(Instant::now()) }
    }

    /// Waits for a slot, without a timeout.
    pub async fn enter(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.slots).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Waits for a slot, and also returns how much of the timeout that has used. Returns none if no work has succeeded
    /// for the whole timeout.
    pub async fn enter_within(
        &self,
        timeout: Duration,
    ) -> Option<(OwnedSemaphorePermit, Duration)> {
        self.unless_stalled(timeout, self.enter()).await.filter(|(_, used)| *used < timeout)
    }

    /// Waits for something that depends on the work in progress, like [`enter_within`](Self::enter_within).
    ///
    /// Returns the output, and the time since work last succeeded, or since the call if that is later. Returns `None`
    /// once that time reaches `timeout`.
    pub async fn unless_stalled<T>(
        &self,
        timeout: Duration,
        awaited: impl Future<Output = T>,
    ) -> Option<(T, Duration)> {
        let called_at = Instant::now();
        let progressed_at = || called_at.max(*self.progressed_at.lock());
        let expires_at = || StallTimer::start(timeout, progressed_at()).expires_at(None);
        let output = unless_stalled(pin!(awaited), expires_at).await?;
        Some((output, progressed_at().elapsed()))
    }

    /// Notes that some work has succeeded.
    pub fn note_progress(&self) {
        *self.progressed_at.lock() = Instant::now();
    }

    /// Returns whether further work has to wait.
    pub fn is_full(&self) -> bool {
        self.slots.available_permits() == 0
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_wait_since_the_last_success_counts() {
        let (window, seconds) = (Window::new(1), Duration::from_secs);
        let slot = window.enter().await;
        let work = async {
            for _ in 0..5 {
                sleep(seconds(8)).await;
                window.note_progress();
            }
            sleep(seconds(3)).await;
            drop(slot);
        };
        let (entered, ()) = tokio::join!(window.enter_within(seconds(10)), work);
        let (_slot, used) = entered.unwrap();
        assert_eq!(used, seconds(3));

        let since = Instant::now();
        assert!(window.enter_within(seconds(10)).await.is_none());
        assert_eq!(since.elapsed(), seconds(10));
    }
}
