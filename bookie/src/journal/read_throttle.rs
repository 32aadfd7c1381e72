//! Throttles catch-up reads in favor of writes.
//!
//! An fsync queues at the disk behind all earlier reads. So while entries are being written, large
//! reads run one at a time and leave the disk idle for two thirds of the time. The three bookies of
//! a ledger together still read as fast as one disk. Without writes, reads run at full speed.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep_until};

/// How long the journal counts as being written after a batch.
const WRITING: Duration = Duration::from_millis(100);
/// The longest delay after a read, so that a disk that stalled is not then left idle for as long.
const READ_DELAY_MAX: Duration = Duration::from_millis(20);

/// The throttle of one journal.
#[derive(Default)]
pub(super) struct ReadThrottle {
    written_at: Mutex<Option<Instant>>,
    /// When the next long read may begin. The lock is fair, and is held during a read.
    next_read_at: tokio::sync::Mutex<Option<Instant>>,
}

impl ReadThrottle {
    /// Notes that a batch of clients was written.
    pub(super) fn on_written(&self) {
        *self.written_at.lock() = Some(Instant::now());
    }

    /// Runs a long read in its turn.
    pub(super) async fn run<T>(&self, read: impl Future<Output = T>) -> T {
        if self.written_at.lock().is_none_or(|at| at.elapsed() > WRITING) {
            return read.await;
        }
        let mut next_read_at = self.next_read_at.lock().await;
        if let Some(at) = next_read_at.filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
        let since = Instant::now();
        let read = read.await;
        *next_read_at = Some(Instant::now() + (2 * since.elapsed()).min(READ_DELAY_MAX));
        read
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_reads_take_turns_and_pause_only_while_entries_are_written() {
        let throttle = ReadThrottle::default();
        let three_reads = async |each| {
            let since = Instant::now();
            join_all([(); 3].map(|()| throttle.run(async { sleep(each).await }))).await;
            since.elapsed()
        };
        let (quick, hung) = (Duration::from_millis(5), Duration::from_secs(1));
        throttle.on_written();
        assert_eq!(three_reads(quick).await, 7 * quick);
        sleep(WRITING).await;
        assert_eq!(three_reads(quick).await, quick);
        throttle.on_written();
        assert_eq!(three_reads(hung).await, 3 * hung + 2 * READ_DELAY_MAX);
    }
}
