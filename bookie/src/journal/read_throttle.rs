//! Admits reads to the disk: those of clients, repairs, compaction and the scrub.
//!
//! A read first waits for a thread. It then waits until the reads at the disk are below the [`ReadLimit`], which follows
//! the journal's write latency. Reads are admitted in order: the read that is next has the *turn*.
//!
//! One access is always admitted, and a record is read whole, so a write may wait for one large record. The limit ends
//! about a quarter of a second after the last write, so a rarer append may wait behind about 4 MiB of reads. Recoveries
//! bypass the throttle, and so does the scan of a compaction while free space is low.
//!
//! Threads help only while accesses wait. If the page cache serves them, there are fewer short reads with more
//! accesses each, because many busy threads would take the processors from the writers. At a latency of 1 ms, the
//! [`SHORT_READS_MAX`] threads can use at most 32,000 IOPS of a disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, Instant, timeout};

use self::limit::{LIMIT_BYTES_MIN, ReadLimit, ReadLoad};

mod limit;

/// The most short reads at once. Each takes a thread.
pub(crate) const SHORT_READS_MAX: u32 = 32;
/// The fewest, while the page cache serves them.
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
/// A shorter access counts as this many bytes, because disks also limit their operations per second.
const ACCESS_COST_BYTES: u32 = 32 << 10;
/// A read stops counting after this time, so that one that hangs on a bad sector does not stop the others.
const COUNTED_TIME_MAX: Duration = Duration::from_secs(1);
/// A disk that reads more slowly than this counts as hanging.
const BYTES_PER_SECOND_MIN: u32 = 8 << 20;
/// How often the next read checks whether that time has passed, or the limit has ended.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Each kind of read has its own threads, so that it does not wait behind a backlog of another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    Short,
    Long,
    /// A step of compaction or of the scrub. Each of them makes one at a time.
    Scan,
}

/// The throttle of one journal.
pub(crate) struct ReadThrottle {
    /// There are [`SHORT_READS_MAX`] permits. A read takes more of them if fewer reads are to run at once.
    short_threads: Arc<Semaphore>,
    long_threads: Arc<Semaphore>,
    /// These wait for reads that count already, which must not queue behind the threads of those that wait for them.
    begun_threads: Arc<Semaphore>,
    /// The read that is admitted next holds this lock, which is fair.
    turn: tokio::sync::Mutex<()>,
    /// Wakes that read.
    changed: Notify,
    disk: Mutex<DiskState>,
    completed_reads: AtomicU64,
    /// The average time of the latest short accesses, up to [`READ_MICROS`].
    access_micros: AtomicU32,
}

struct DiskState {
    limit: ReadLimit,
    /// The start and the cost of each admission that counts, by its number.
    counted: BTreeMap<u64, (Instant, u32)>,
    next_number: u64,
    /// What clients have written during this compaction, and its scan has not yet matched.
    scan_debt_bytes: u64,
    /// The sum of the admissions that count.
    admitted_bytes: u32,
    /// Whether that sum has reached the limit since the last write.
    has_reached_limit: bool,
    last_read_end: Option<Instant>,
}

/// The permission for one read. Keep it until the read has ended, even if nobody waits for that.
pub(crate) struct Admission {
    throttle: Arc<ReadThrottle>,
    kind: ReadKind,
    number: u64,
    bytes: u32,
    _thread: Option<OwnedSemaphorePermit>,
}

impl ReadThrottle {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            short_threads: Arc::new(Semaphore::new(SHORT_READS_MAX as usize)),
            long_threads: Arc::new(Semaphore::new(LONG_READS_MAX as usize)),
            begun_threads: Arc::new(Semaphore::new(SHORT_READS_MAX as usize)),
            turn: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            disk: Mutex::new(DiskState {
                limit: ReadLimit::new(),
                counted: BTreeMap::new(),
                next_number: 0,
                scan_debt_bytes: 0,
                admitted_bytes: 0,
                has_reached_limit: false,
                last_read_end: None,
            }),
            completed_reads: AtomicU64::new(0),
            access_micros: AtomicU32::new(READ_MICROS),
        })
    }

    /// Notes that a batch of clients was written, and how long that took.
    pub(crate) fn on_written(&self, bytes: usize, took: Duration) {
        let now = Instant::now();
        let mut disk = self.disk.lock();
        disk.scan_debt_bytes += bytes as u64;
        // We learn of a write somewhat after its end, and so look back twice as far as it took.
        let has_read_ended = disk.last_read_end.is_some_and(|end| now - end <= 2 * took);
        let load = if disk.admitted_bytes == 0 && !has_read_ended {
            ReadLoad::Idle
        } else if disk.has_reached_limit {
            ReadLoad::AtLimit
        } else {
            ReadLoad::BelowLimit
        };
        disk.limit.on_written(bytes, took, load, now);
        disk.has_reached_limit = disk.admitted_bytes >= disk.limit.bytes(now);
        self.changed.notify_one();
    }

    /// Waits until a read may begin, whose longest access has `wanted_bytes`. The admission may be for fewer bytes.
    pub(crate) async fn admit(self: &Arc<Self>, kind: ReadKind, wanted_bytes: u32) -> Admission {
        // The semaphores are never closed.
        let _thread = match kind {
            ReadKind::Short => {
                let useful = self.access_micros.load(Ordering::Relaxed) / ACCESS_MICROS_PER_READ;
                let permits = SHORT_READS_MAX / useful.clamp(SHORT_READS_MIN, SHORT_READS_MAX);
                Arc::clone(&self.short_threads).acquire_many_owned(permits).await.ok()
            }
            ReadKind::Long => Arc::clone(&self.long_threads).acquire_owned().await.ok(),
            ReadKind::Scan => None,
        };

        let _turn = self.turn.lock().await;
        loop {
            if let Some((number, bytes)) = self.try_admit(wanted_bytes) {
                return Admission { throttle: Arc::clone(self), kind, number, bytes, _thread };
            }
            let _ = timeout(RECHECK_INTERVAL, self.changed.notified()).await;
        }
    }

    /// Returns whether a read would be admitted at once.
    pub(super) fn has_room(&self) -> bool {
        let disk = self.disk.lock();
        disk.admitted_bytes == 0
            || (disk.admitted_bytes < disk.limit.bytes(Instant::now())
                && self.turn.try_lock().is_ok())
    }

    /// Counts an access that the system has begun while there [was room](Self::has_room).
    pub(super) fn count_begun(self: &Arc<Self>, bytes: u32) -> Admission {
        let mut disk = self.disk.lock();
        let number = disk.count(bytes);
        disk.has_reached_limit |= disk.admitted_bytes >= disk.limit.bytes(Instant::now());
        let kind = ReadKind::Short;
        Admission { throttle: Arc::clone(self), kind, number, bytes, _thread: None }
    }

    /// Waits for a thread that may wait for such accesses.
    pub(super) async fn thread_for_begun(&self) -> OwnedSemaphorePermit {
        let acquiring = Arc::clone(&self.begun_threads).acquire_owned();
        acquiring.await.expect("the semaphore is never closed")
    }

    /// Notes that the compaction of a journal file begins.
    pub(crate) fn on_compaction(&self) {
        self.disk.lock().scan_debt_bytes = 0;
    }

    /// Admits a step of compaction. It must scan more than the writers write, or the disk would fill up. So the limit
    /// applies only to its surplus.
    pub(crate) async fn admit_compaction(self: &Arc<Self>, bytes: u32) -> Admission {
        let kind = ReadKind::Scan;
        {
            let mut disk = self.disk.lock();
            if disk.scan_debt_bytes >= u64::from(bytes) {
                disk.scan_debt_bytes -= u64::from(bytes);
                let number = disk.count(bytes);
                return Admission {
                    throttle: Arc::clone(self),
                    kind,
                    number,
                    bytes,
                    _thread: None,
                };
            }
        }
        self.admit(kind, bytes).await
    }

    /// Admits a read unless the limit is reached, and returns its number and how many bytes it gets.
    fn try_admit(&self, wanted_bytes: u32) -> Option<(u64, u32)> {
        let mut disk = self.disk.lock();
        while let Some((&oldest, &(began, _))) = disk.counted.first_key_value()
            && began.elapsed() >= COUNTED_TIME_MAX
        {
            disk.stop_counting(oldest);
        }
        let limit = disk.limit.bytes(Instant::now());
        if disk.admitted_bytes >= limit {
            return None;
        }
        // We do not leave a rest that is too short for an efficient access.
        let bytes = if wanted_bytes < limit + LIMIT_BYTES_MIN { wanted_bytes } else { limit };
        let number = disk.count(bytes);
        disk.has_reached_limit |= disk.admitted_bytes >= limit;
        Some((number, bytes))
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

    /// Returns whether the admitted reads are too long to have completed on a slow disk.
    ///
    /// For example, a volume of 10 MB/s completes no read of 1 MiB within a client's hedging delay of 100 ms. If that
    /// counted as a hang, the client would ask a second bookie, whose volume would read the same entries.
    pub(crate) fn is_transferring(&self) -> bool {
        let disk = self.disk.lock();
        let Some(&(began, _)) = disk.counted.values().next() else { return false };
        let progressed_at = disk.last_read_end.map_or(began, |end| end.max(began));
        let transfer_time = Duration::from_secs(disk.admitted_bytes.into()) / BYTES_PER_SECOND_MIN;
        progressed_at.elapsed() < transfer_time
    }

    /// Returns how many admitted reads have ended, without the steps of scans.
    pub(crate) fn completed_reads(&self) -> u64 {
        self.completed_reads.load(Ordering::Relaxed)
    }
}

impl DiskState {
    /// Counts an admission against the limit, and returns its number.
    fn count(&mut self, bytes: u32) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let cost_bytes = bytes.max(ACCESS_COST_BYTES);
        self.counted.insert(number, (Instant::now(), cost_bytes));
        self.admitted_bytes += cost_bytes;
        number
    }

    fn stop_counting(&mut self, number: u64) {
        if let Some((_, cost_bytes)) = self.counted.remove(&number) {
            self.admitted_bytes -= cost_bytes;
        }
    }
}

impl Admission {
    /// Returns how many bytes one access may read. A record that begins within them may be read to its end.
    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let throttle = &self.throttle;
        if self.kind != ReadKind::Scan {
            throttle.completed_reads.fetch_add(1, Ordering::Relaxed);
        }
        let mut disk = throttle.disk.lock();
        disk.stop_counting(self.number);
        disk.last_read_end = Some(Instant::now());
        throttle.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const MIB: u32 = 1 << 20;
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Admits reads until one has to wait.
    fn admit_all(throttle: &Arc<ReadThrottle>, kind: ReadKind, bytes: u32) -> Vec<Admission> {
        let admit = || tokio::task::unconstrained(throttle.admit(kind, bytes)).now_or_never();
        std::iter::from_fn(admit).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn reads_yield_to_slow_writes_and_not_to_many_bytes() {
        let throttle = ReadThrottle::new();
        throttle.on_written(MIB as usize, MILLISECOND);
        for (took, expected) in [(MILLISECOND, 4 * MIB), (1000 * MILLISECOND, LIMIT_BYTES_MIN)] {
            let mut is_reached = false;
            for _ in 0..40 {
                let admitted = admit_all(&throttle, ReadKind::Long, MIB);
                is_reached |= admitted.iter().map(Admission::bytes).sum::<u32>() == expected;
                throttle.on_written(MIB as usize, took);
            }
            assert!(is_reached, "{expected} bytes beside writes of {took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn scans_and_short_reads_pass_a_backlog_of_long_reads() {
        let throttle = ReadThrottle::new();
        throttle.on_written(4096, MILLISECOND);
        let order = RefCell::new(Vec::new());
        let read = async |kind| {
            let _admission = throttle.admit(kind, MIB).await;
            order.borrow_mut().push(kind);
            sleep(MILLISECOND).await;
        };
        let others = [ReadKind::Scan, ReadKind::Short];
        join_all([ReadKind::Long; 20].into_iter().chain(others).map(read)).await;
        assert_eq!(order.borrow()[LONG_READS_MAX as usize..][..2], others);
    }

    #[test]
    fn reads_are_few_and_long_only_while_the_page_cache_serves_them() {
        let throttle = ReadThrottle::new();
        for (each_micros, expected) in [(5, (4, 16)), (5000, (32, 4))] {
            (0..50).for_each(|_| throttle.on_accesses(Duration::from_micros(each_micros)));
            let admitted = admit_all(&throttle, ReadKind::Short, 1024);
            assert_eq!((admitted.len(), throttle.accesses_per_read(false)), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_read_excuses_a_silent_disk_and_only_for_a_while() {
        let throttle = ReadThrottle::new();
        assert!(!throttle.is_transferring());
        for (bytes, millis, expected) in [(1024, 20, false), (MIB, 110, true), (MIB, 200, false)] {
            let _read = throttle.admit(ReadKind::Long, bytes).await;
            sleep(millis * MILLISECOND).await;
            assert_eq!(throttle.is_transferring(), expected, "{bytes} bytes after {millis} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_begins_when_the_limit_ends() {
        let throttle = ReadThrottle::new();
        throttle.on_written(4096, MILLISECOND);
        let _held = admit_all(&throttle, ReadKind::Scan, MIB);
        let began = Instant::now();
        timeout(COUNTED_TIME_MAX, throttle.admit(ReadKind::Short, 1024)).await.unwrap();
        assert!(began.elapsed() < COUNTED_TIME_MAX / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_scan_does_not_stop_reads_beside_a_writer() {
        let throttle = ReadThrottle::new();
        let _hanging = throttle.admit(ReadKind::Scan, MIB).await;
        for is_stopped in [true, false] {
            throttle.on_written(4096, MILLISECOND);
            assert_eq!(admit_all(&throttle, ReadKind::Short, 1024).is_empty(), is_stopped);
            sleep(COUNTED_TIME_MAX).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn compaction_keeps_up_with_the_writers_whatever_the_limit() {
        let throttle = ReadThrottle::new();
        throttle.on_written(MIB as usize, MILLISECOND);
        let _readers = admit_all(&throttle, ReadKind::Long, MIB);
        throttle.on_compaction();
        throttle.on_written(8 * MIB as usize, 100 * MILLISECOND);
        let steps = std::iter::from_fn(|| throttle.admit_compaction(MIB).now_or_never());
        assert_eq!(steps.take(20).map(|step| step.bytes()).sum::<u32>(), 8 * MIB);
    }
}
