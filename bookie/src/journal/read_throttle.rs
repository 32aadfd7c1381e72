//! Admits reads to the disk, and throttles them and the scans of compaction in favor of writes.
//!
//! An fsync queues at the disk behind all earlier reads. So reads yield to writers, in proportion to what these have
//! written lately. Without writes, 32 short or 4 long reads run at once. Up to 1 MB/s of writes, that falls to 4 and 1.
//! Up to 2 MB/s, pauses between the long reads grow, until these leave the disk idle for two thirds of the time. The
//! three bookies of a ledger together then still read as fast as one disk.
//!
//! Threads help only while accesses wait. If the page cache serves them, there are fewer short reads with more
//! accesses each, because many busy threads would take the processors from the writers.
//!
//! Compaction has to scan as much as the writers write, or the disk would fill up. So a scan is paced by the
//! writers' own rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, Instant, sleep, sleep_until};

/// The most short reads at once. Each takes a thread.
pub(crate) const SHORT_READS_MAX: u32 = 32;
/// The fewest, to which writers can reduce that.
const SHORT_READS_MIN: u32 = 4;
/// One more short read runs at once for each such time that an access takes.
const ACCESS_MICROS_PER_READ: u32 = 20;
/// A read should take about this long. It costs two switches between threads, and its records wait for its end.
const READ_MICROS: u32 = 1000;
/// The fewest and the most accesses that are given to one read.
const ACCESSES_MIN: u32 = 4;
const ACCESSES_MAX: u32 = 16;
/// The most long reads at once. Each also takes a large buffer.
pub(super) const LONG_READS_MAX: u32 = 4;
/// How long the journal counts as being written after a batch.
const WRITING: Duration = Duration::from_millis(100);
/// Written bytes count less and less during this time.
const MEMORY: Duration = Duration::from_millis(200);
/// Writers have their full priority if they have written this much in that time.
const FULL_PRIORITY_BYTES: f64 = 400e3;
/// The longest delay after a read, so that a disk that stalled is not then left idle for as long.
const READ_DELAY_MAX: Duration = Duration::from_millis(20);
/// The rate of a scan beyond that of the writers, in bytes per second.
const SCAN_SURPLUS: u64 = 32 << 20;
/// How often a scan that waits checks what the writers have written.
const SCAN_TICK: Duration = Duration::from_millis(2);

/// The throttle of one journal.
pub(crate) struct ReadThrottle {
    /// When the last batch was written, and the bytes that counted then.
    written: Mutex<Option<(Instant, f64)>>,
    /// The bytes that clients have written since the last step of a scan was paid for.
    written_bytes: AtomicU64,
    short: Queue,
    long: Queue,
    /// When the next long read may begin.
    pause_end: Mutex<Option<Instant>>,
    completed_reads: AtomicU64,
    /// The average time of the latest short accesses, up to [`READ_MICROS`].
    access_micros: AtomicU32,
}

/// The reads of one length.
struct Queue {
    /// The read that is admitted next holds this lock, which is fair.
    turn: tokio::sync::Mutex<()>,
    /// There are [`SHORT_READS_MAX`] permits. A read takes more of them if fewer reads are to run at once.
    permits: Arc<Semaphore>,
}

/// The permission for one read. Keep it until the read has ended, even if nobody waits for that.
pub(super) struct Admission {
    throttle: Arc<ReadThrottle>,
    began: Instant,
    is_long: bool,
    _permits: OwnedSemaphorePermit,
}

impl ReadThrottle {
    pub(super) fn new() -> Arc<Self> {
        let queue = || Queue {
            turn: tokio::sync::Mutex::default(),
            permits: Arc::new(Semaphore::new(SHORT_READS_MAX as usize)),
        };
        let (written, written_bytes, pause_end, completed_reads) = Default::default();
        let (short, long) = (queue(), queue());
        let access_micros = AtomicU32::new(READ_MICROS);
        Arc::new(Self {
            written,
            written_bytes,
            short,
            long,
            pause_end,
            completed_reads,
            access_micros,
        })
    }

    /// Notes that a batch of clients was written.
    pub(crate) fn on_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        // The limit lets the priority fade as soon after a burst as after a steady load.
        let recent = (self.recent_bytes() + bytes as f64).min(2.0 * FULL_PRIORITY_BYTES);
        *self.written.lock() = Some((Instant::now(), recent));
    }

    /// Waits until a read may begin, in arrival order.
    pub(super) async fn admit(self: &Arc<Self>, is_long: bool) -> Admission {
        let queue = if is_long { &self.long } else { &self.short };
        let _turn = queue.turn.lock().await;
        let useful = self.access_micros.load(Ordering::Relaxed) / ACCESS_MICROS_PER_READ;
        let (most, fewest) = match is_long {
            true => (LONG_READS_MAX, 1),
            false => (useful.clamp(SHORT_READS_MIN, SHORT_READS_MAX), SHORT_READS_MIN),
        };
        let [least, greatest] = [most, fewest].map(|at_once| SHORT_READS_MAX / at_once);
        let more = f64::from(greatest - least) * (2.0 * self.priority()).min(1.0);
        #[expect(clippy::cast_possible_truncation, reason = "the number is below 32")]
        let permits = Arc::clone(&queue.permits).acquire_many_owned(least + more as u32).await;
        let _permits = permits.expect("the semaphore is never closed");
        let pause_end = self.pause_end.lock().filter(|end| is_long && *end > Instant::now());
        if let Some(end) = pause_end {
            sleep_until(end).await;
        }
        Admission { throttle: Arc::clone(self), began: Instant::now(), is_long, _permits }
    }

    /// Notes how long each access of a short read has taken.
    pub(super) fn on_accesses(&self, each: Duration) {
        let each = u32::try_from(each.as_micros()).map_or(READ_MICROS, |it| it.min(READ_MICROS));
        let average = self.access_micros.load(Ordering::Relaxed);
        self.access_micros.store((7 * average + each) / 8, Ordering::Relaxed);
    }

    /// Returns how many accesses one read should make.
    pub(super) fn accesses_per_read(&self, is_long: bool) -> usize {
        let fitting = READ_MICROS / self.access_micros.load(Ordering::Relaxed).max(1);
        fitting.clamp(ACCESSES_MIN, if is_long { ACCESSES_MIN } else { ACCESSES_MAX }) as usize
    }

    /// Returns how many admitted reads have ended.
    pub(crate) fn completed_reads(&self) -> u64 {
        self.completed_reads.load(Ordering::Relaxed)
    }

    /// Waits after a step of a scan until the writers' bytes and the surplus amount to the step's bytes.
    pub(crate) async fn pace_scan(&self, began: Instant, bytes: u32) {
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
        self.written.lock().is_some_and(|(at, _)| at.elapsed() <= WRITING)
    }

    /// Returns the priority of the writers, from 0 to 1.
    fn priority(&self) -> f64 {
        (self.recent_bytes() / FULL_PRIORITY_BYTES).min(1.0)
    }

    fn recent_bytes(&self) -> f64 {
        let Some((at, bytes)) = *self.written.lock() else { return 0.0 };
        bytes * MEMORY.saturating_sub(at.elapsed()).div_duration_f64(MEMORY)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let throttle = &self.throttle;
        throttle.completed_reads.fetch_add(1, Ordering::Relaxed);
        if self.is_long {
            let factor = 2.0 * (2.0 * throttle.priority() - 1.0).max(0.0);
            let pause = self.began.elapsed().mul_f64(factor).min(READ_DELAY_MAX);
            *throttle.pause_end.lock() = Some(Instant::now() + pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    /// Returns the milliseconds that 32 reads take, beside a writer that writes batches of 4 KiB at an interval.
    async fn time_of_reads(is_long: bool, each_ms: u64, interval_ms: u64) -> u128 {
        let throttle = ReadThrottle::new();
        let write = async {
            loop {
                throttle.on_written(4096);
                sleep(Duration::from_millis(interval_ms)).await;
            }
        };
        let read = async |()| {
            let _admission = throttle.admit(is_long).await;
            sleep(Duration::from_millis(each_ms)).await;
        };
        let reads = async {
            sleep(Duration::from_secs(1)).await;
            let since = Instant::now();
            join_all([(); 32].map(read)).await;
            since.elapsed().as_millis()
        };
        tokio::select! { biased; () = write => 0, millis = reads => millis }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_yield_in_proportion_to_what_is_written() {
        let mut times = Vec::new();
        for interval_ms in [3_600_000, 50, 10, 1] {
            times.push([
                time_of_reads(false, 5, interval_ms).await,
                time_of_reads(true, 5, interval_ms).await,
            ]);
        }
        assert_eq!(times, [[5, 40], [5, 55], [20, 160], [40, 470]]);
        assert_eq!(time_of_reads(true, 1000, 1).await, 32 * 1000 + 31 * READ_DELAY_MAX.as_millis());
    }

    #[test]
    fn reads_are_few_and_long_only_while_the_page_cache_serves_them() {
        let throttle = ReadThrottle::new();
        for (each_micros, expected) in [(5, (4, 16)), (5000, (32, 4))] {
            (0..50).for_each(|_| throttle.on_accesses(Duration::from_micros(each_micros)));
            let admit = || tokio::task::unconstrained(throttle.admit(false)).now_or_never();
            let admitted: Vec<_> = std::iter::from_fn(admit).collect();
            assert_eq!((admitted.len(), throttle.accesses_per_read(false)), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_scan_outruns_any_writer_by_little_and_is_not_paced_without_one() {
        const MIB: u32 = 1 << 20;
        for (written, expected) in [(0, 0..1), (16, 1500..2100), (400, 180..225)] {
            let throttle = ReadThrottle::new();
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
