//! Limits the memory used by partially received frames.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::Error;

/// The frames that may arrive at a time: 15 of the largest.
const ARRIVING_BYTES_MAX: usize = 256 << 20;

/// What has already arrived of the frames that wait for a part of that.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// How long a frame or a message waits for its memory.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Shorter frames are not counted. They take no more than their streams do anyway.
const UNCOUNTED_BYTES_MAX: usize = 4 << 10;

/// The budget for the incomplete frames of one certificate, over all of its connections to a server.
///
/// A frame takes its whole length before the rest of it is received, so frames cannot wait for each other.
#[derive(Debug)]
pub(crate) struct FrameBudget {
    arriving: Arc<Semaphore>,
    waiting: Semaphore,
    /// The messages that arrive in several frames. If they shared `arriving`, they could leave no room for their own
    /// frames.
    messages: Arc<Semaphore>,
}

impl Default for FrameBudget {
    fn default() -> Self {
        Self::new(ARRIVING_BYTES_MAX, WAITING_BYTES_MAX)
    }
}

impl FrameBudget {
    fn new(arriving_bytes: usize, waiting_bytes: usize) -> Self {
        let arriving = Arc::new(Semaphore::new(arriving_bytes));
        let messages = Arc::new(Semaphore::new(arriving_bytes));
        Self { arriving, waiting: Semaphore::new(waiting_bytes), messages }
    }

    /// Waits until there is memory for a message that arrives in several frames.
    pub(crate) async fn reserve_message(&self, bytes: u32) -> Result<OwnedSemaphorePermit, Error> {
        acquire(&self.messages, bytes, "large messages").await
    }

    /// Waits until the rest of a frame may arrive. Returns none for a frame that is not counted.
    ///
    /// The permit reserves the frame's whole length until it is dropped.
    pub(crate) async fn reserve(
        &self,
        frame_bytes: usize,
        received_bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, Error> {
        // A short frame takes no more memory than its stream does anyway.
        if frame_bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }

        let permits =
            |bytes: usize| u32::try_from(bytes).expect("a frame's length fits into 32 bits");
        let frame_permits = permits(frame_bytes);
        let received_permits = permits(received_bytes);
        if let Ok(permit) = Arc::clone(&self.arriving).try_acquire_many_owned(frame_permits) {
            return Ok(Some(permit));
        }

        // The frame has to wait. Meanwhile, its received part counts towards the budget of waiting frames.
        let _waiting = self.waiting.try_acquire_many(received_permits).map_err(|_| {
            Error::lost("too many partially received frames from clients with this certificate")
        })?;
        acquire(&self.arriving, frame_permits, "slow frames").await.map(Some)
    }
}

/// Waits for a part of some memory. `holders` says in the error what has that memory.
async fn acquire(
    memory: &Arc<Semaphore>,
    bytes: u32,
    holders: &str,
) -> Result<OwnedSemaphorePermit, Error> {
    match timeout(WAIT_MAX, Arc::clone(memory).acquire_many_owned(bytes)).await {
        Ok(permit) => Ok(permit.expect("the semaphore is never closed")),
        Err(_) => Err(Error::TimedOut {
            what: format!(
                "waiting for memory held by {holders} from clients with this certificate (limit {WAIT_MAX:?})"
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn frames_wait_for_memory_and_few_may_wait() {
        let budget = FrameBudget::new(100_000, 10_000);
        let first = budget.reserve(60_000, 10).await.unwrap();
        assert!(first.is_some());
        let mut second = pin!(budget.reserve(60_000, 9_000));
        assert!(timeout(Duration::ZERO, &mut second).await.is_err());
        assert!(budget.reserve(UNCOUNTED_BYTES_MAX, 5).await.unwrap().is_none());
        let error = budget.reserve(60_000, 2_000).await.unwrap_err().to_string();
        assert!(error.contains("too many partially received frames"), "{error}");
        drop(first);
        assert!(second.await.unwrap().is_some());
    }
}
