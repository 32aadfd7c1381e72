//! Throttles catch-up reads and the scans of compaction in favor of writes.
//!
//! An fsync queues at the disk behind all earlier reads. So while entries are being written, large
//! reads run one at a time and leave the disk idle for two thirds of the time. The three bookies of
//! a ledger together still read as fast as one disk. Without writes, reads run at full speed.
//!
//! Compaction has to scan as much as the writers write, or the disk would fill up. So a scan is paced by the
//! writers' own rate.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep, sleep_until};

/// How long the journal counts as being written after a batch.
const WRITING: Duration = Duration::from_millis(100);
/// The longest delay after a read, so that a disk that stalled is not then left idle for as long.
const READ_DELAY_MAX: Duration = Duration::from_millis(20);
/// The rate of a scan beyond that of the writers, in bytes per second.
const SCAN_SURPLUS: u64 = 32 << 20;
/// How often a scan that waits checks what the writers have written.
const SCAN_TICK: Duration = Duration::from_millis(2);

/// The throttle of one journal.
#[derive(Default)]
pub(super) struct ReadThrottle {
    written_at: Mutex<Option<Instant>>,
    /// The bytes that clients have written since the last step of a scan was paid for.
    written_bytes: AtomicU64,
    /// When the next long read may begin. The lock is fair, and is held during a read.
    next_read_at: tokio::sync::Mutex<Option<Instant>>,
}

impl ReadThrottle {
    /// Notes that a batch of clients was written.
    pub(super) fn on_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        *self.written_at.lock() = Some(Instant::now());
    }

    /// Waits after a step of a scan until the writers' bytes and the surplus amount to the step's bytes.
    pub(super) async fn pace_scan(&self, began: Instant, bytes: u32) {
        while self.is_writing() {
            let surplus = u128::from(SCAN_SURPLUS) * began.elapsed().as_micros() / 1_000_000;
            if surplus + u128::from(self.written_bytes.load(Ordering::Relaxed)) >= bytes.into() {
                break;
            }
            sleep(SCAN_TICK).await;
        }
        // What is left pays for the next step, and no more: otherwise a scan would begin at full speed.
        let left = |written: u64| Some(written.saturating_sub(bytes.into()).min(bytes.into()));
        let _ = self.written_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, left);
    }

    fn is_writing(&self) -> bool {
        self.written_at.lock().is_some_and(|at| at.elapsed() <= WRITING)
    }

    /// Runs a long read in its turn.
    pub(super) async fn run<T>(&self, read: impl Future<Output = T>) -> T {
        if !self.is_writing() {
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
        throttle.on_written(1);
        assert_eq!(three_reads(quick).await, 7 * quick);
        sleep(WRITING).await;
        assert_eq!(three_reads(quick).await, quick);
        throttle.on_written(1);
        assert_eq!(three_reads(hung).await, 3 * hung + 2 * READ_DELAY_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_scan_outruns_any_writer_by_little_and_is_not_paced_without_one() {
        const MIB: u32 = 1 << 20;
        for (written, expected) in [(0, 0..1), (16, 1500..2100), (400, 180..225)] {
            let throttle = ReadThrottle::default();
            let write = async {
                loop {
                    if written > 0 {
                        throttle.on_written(written * MIB as usize / 1000);
                    }
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let scan = async {
                let began = Instant::now();
                for _ in 0..90 {
                    throttle.pace_scan(Instant::now(), MIB).await;
                }
                began.elapsed().as_millis()
            };
            let millis = tokio::select! { biased; () = write => 0, millis = scan => millis };
            assert!(expected.contains(&millis), "{millis} ms at {written} MiB/s");
        }
    }
}
