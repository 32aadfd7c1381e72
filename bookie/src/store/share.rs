//! Limits what one add stream has in flight in a store. That quota is the stream's *share*.
//!
//! The journal writes in arrival order, which keeps fences in order with adds. So a small append waits for all that the
//! other streams have in flight, and their shares bound its delay.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, Instant};

use super::commands::AddRequest;
use super::share_size::SHARE_BYTES_MAX;

/// For how long after a wait the share counts as the limit of its stream.
const LIMITING_TIME: Duration = Duration::from_secs(1);

/// The part of a store's disk time and memory that one stream may use.
pub(crate) struct Share {
    /// There are [`SHARE_BYTES_MAX`] permits. On a slower disk, a byte takes several of them.
    permits: Arc<Semaphore>,
    /// When the stream last had to wait for permits.
    waited_at: Option<Instant>,
}

impl Default for Share {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(SHARE_BYTES_MAX)), waited_at: None }
    }
}

impl Share {
    /// Waits until a share of `share_bytes` has room for these requests. Larger requests take all of it.
    pub(super) async fn take(
        &mut self,
        adds: &[AddRequest],
        share_bytes: usize,
    ) -> OwnedSemaphorePermit {
        // With a share of 2 MiB, entries of 256 KiB take an eighth of the permits. Tiny entries may take more, because
        // their part of the memory budget far exceeds their size on disk.
        let entry_bytes: usize = adds.iter().map(AddRequest::entry_bytes).sum();
        let for_disk = entry_bytes as u64 * SHARE_BYTES_MAX as u64 / share_bytes as u64;
        let for_memory: usize = adds.iter().map(AddRequest::budget_bytes).sum();
        let count = for_disk.max(for_memory as u64).min(SHARE_BYTES_MAX as u64);
        let count = u32::try_from(count).expect("a share is smaller than 4 GiB");

        if self.permits.available_permits() < count as usize {
            self.waited_at = Some(Instant::now());
        }
        let permit = Arc::clone(&self.permits).acquire_many_owned(count).await;
        permit.expect("the semaphore is never closed")
    }

    /// Returns whether the stream has lately been faster than the disk.
    pub(crate) fn is_limiting(&self) -> bool {
        self.waited_at.is_some_and(|at| at.elapsed() < LIMITING_TIME)
    }
}
