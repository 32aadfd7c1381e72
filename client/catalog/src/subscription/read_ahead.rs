//! A watch that a task keeps reading while its subscriber is busy, so that the metastore need not keep the changes.

use std::sync::Arc;

use inkfast_metastore::{Change, Error as StoreError, Version, Watch};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

/// The size of the changes that may wait for the subscriber. The task stops reading at this size.
const QUEUED_BYTES_MAX: u32 = 32 << 20;
/// How many responses are returned together.
const MERGED_RESPONSES_MAX: usize = 256;

/// A response of the watch, with its share of the queue.
type Queued = (Result<Vec<Change>, StoreError>, OwnedSemaphorePermit);

pub(super) struct ReadAhead {
    /// The permits bound this queue.
    queue: mpsc::UnboundedReceiver<Queued>,
    _task: JoinSet<()>,
}

impl ReadAhead {
    pub(super) fn start(watch: Watch) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let mut task = JoinSet::new();
        task.spawn(fill(watch, sender));
        Self { queue, _task: task }
    }

    /// Waits for the next changes after a revision, and drops older ones. This method is cancel safe.
    pub(super) async fn next_after(&mut self, after: Version) -> Result<Vec<Change>, StoreError> {
        let mut changes = Vec::new();
        while changes.is_empty() {
            let mut responses = Vec::new();
            if self.queue.recv_many(&mut responses, MERGED_RESPONSES_MAX).await == 0 {
                return Err(StoreError::Unavailable { why: "the watch has stopped".into() });
            }
            for (response, _permit) in responses {
                changes.extend(response?.into_iter().filter(|change| change.revision > after));
            }
        }
        Ok(changes)
    }
}

/// Queues the responses of a watch, up to its first error.
async fn fill(mut watch: Watch, queue: mpsc::UnboundedSender<Queued>) {
    let space = Arc::new(Semaphore::new(QUEUED_BYTES_MAX as usize));
    loop {
        let response = watch.next().await;
        let has_failed = response.is_err();
        let bytes: usize = response.iter().flatten().map(Change::bytes).sum();
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(QUEUED_BYTES_MAX);
        let Ok(permit) = Arc::clone(&space).acquire_many_owned(permits).await else { return };
        if queue.send((response, permit)).is_err() || has_failed {
            return;
        }
    }
}
