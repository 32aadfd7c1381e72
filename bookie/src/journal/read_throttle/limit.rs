//! Decides how many bytes of reads may be at the disk at once, from the journal's write latency.
//!
//! A write queues behind the reads that are at the disk. The limit grows while writes take less than
//! [`SLOWDOWN_TARGET`] times their usual latency, and shrinks while they take more.
//!
//! For example, a volume of 125 MB/s usually writes a small batch in 1.3 ms. Behind 1 MiB of reads, that takes 8 ms. So
//! the limit shrinks with each batch, until writes take 2 ms at about 200 KiB. That still keeps the volume busy. If a
//! writer saturates the volume with batches of 10 ms, the limit grows until they take 15 ms, and reads get a third.

use std::collections::BTreeMap;

use tokio::time::{Duration, Instant};

/// The lowest limit. Reads always get this much.
pub(super) const LIMIT_BYTES_MIN: u32 = 64 << 10;
/// The highest limit, which also applies while nothing is written.
const LIMIT_BYTES_MAX: u32 = 8 << 20;
const INITIAL_LIMIT_BYTES: u32 = 512 << 10;
/// Reads may make the average write take this many times its usual latency.
const SLOWDOWN_TARGET: f64 = 1.5;
/// No write counts as slower than this, so that a single stall changes little.
const SLOWDOWN_MAX: f64 = 4.0;
/// The limit doubles after this many writes at the usual latency.
const WRITES_PER_DOUBLING: f64 = 12.0;
/// This is added to each latency. An append also crosses the network, so its client does not notice a smaller delay.
const NETWORK_LATENCY: Duration = Duration::from_micros(250);
/// When the limit reaches its minimum, it stays there for this many writes, to measure their usual latency.
const MEASURED_WRITES: u32 = 16;
/// How long the limit applies after a write, in addition to the time that the next write may take.
const WRITING: Duration = Duration::from_millis(250);
/// A usual latency is measured again after this time, because the disk may have become faster.
const USUAL_AGE_MAX: Duration = Duration::from_secs(60);

/// The reads that were at the disk during a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadLoad {
    Idle,
    BelowLimit,
    AtLimit,
}

/// The limit of one journal.
pub(super) struct ReadLimit {
    bytes: u32,
    applies_until: Option<Instant>,
    /// For how many more writes the limit stays at its minimum.
    writes_to_measure: u32,
    /// The usual latency of each [`size_class`] of batches.
    usual: BTreeMap<u32, UsualLatency>,
}

/// The average latency of the writes that reads have delayed as little as possible.
struct UsualLatency {
    average: Duration,
    measured_at: Instant,
}

impl ReadLimit {
    pub(super) const fn new() -> Self {
        Self {
            bytes: INITIAL_LIMIT_BYTES,
            applies_until: None,
            writes_to_measure: 0,
            usual: BTreeMap::new(),
        }
    }

    /// Returns the current limit.
    pub(super) fn bytes(&self, now: Instant) -> u32 {
        let is_writing = self.applies_until.is_some_and(|end| now <= end);
        if is_writing { self.bytes } else { LIMIT_BYTES_MAX }
    }

    /// Adapts the limit to the time that the write of a batch has taken.
    pub(super) fn on_written(
        &mut self,
        bytes: usize,
        took: Duration,
        load: ReadLoad,
        now: Instant,
    ) {
        let class = size_class(bytes);
        let latency = took + NETWORK_LATENCY;
        // At the lowest limit, reads cannot yield any further. If writes stay slow, the disk itself has become slower.
        if load == ReadLoad::Idle || self.bytes(now) == LIMIT_BYTES_MIN {
            let average = match self.usual_latency(class, now) {
                Some(usual) => (7 * usual + latency.min(usual.mul_f64(SLOWDOWN_MAX))) / 8,
                None => latency,
            };
            self.usual.insert(class, UsualLatency { average, measured_at: now });
        }

        let follows_pause = self.applies_until.is_none_or(|end| now > end + took);
        self.applies_until = Some(now + WRITING + 2 * took);
        if follows_pause {
            // No limit has applied to this write. If all writes are that rare, a low limit helps none of them.
            self.bytes = self.bytes.max((2 * self.bytes).min(INITIAL_LIMIT_BYTES));
            self.writes_to_measure = 0;
            return;
        }
        if self.writes_to_measure > 0 {
            self.writes_to_measure -= 1;
            return;
        }

        let slowdown = match self.usual_latency(class, now) {
            Some(usual) => latency.div_duration_f64(usual).min(SLOWDOWN_MAX),
            // If such batches are frequent, this takes the limit to its minimum, where we measure their usual latency.
            None => SLOWDOWN_MAX,
        };
        let is_evidence = match load {
            ReadLoad::Idle => false,
            // A fast write says nothing about a limit that the reads have not reached.
            ReadLoad::BelowLimit => slowdown > SLOWDOWN_TARGET,
            ReadLoad::AtLimit => true,
        };
        if is_evidence {
            // The headroom is 1 at the usual latency, 0 at the target, and -5 for the slowest writes.
            let headroom = (SLOWDOWN_TARGET - slowdown) / (SLOWDOWN_TARGET - 1.0);
            let factor = (headroom / WRITES_PER_DOUBLING).exp2();
            #[expect(clippy::cast_possible_truncation, reason = "the factor is below 2")]
            let adapted = (f64::from(self.bytes) * factor) as u32;
            if self.bytes > LIMIT_BYTES_MIN && adapted <= LIMIT_BYTES_MIN {
                self.writes_to_measure = MEASURED_WRITES;
            }
            self.bytes = adapted.clamp(LIMIT_BYTES_MIN, LIMIT_BYTES_MAX);
        }
    }

    fn usual_latency(&self, class: u32, now: Instant) -> Option<Duration> {
        let usual = self.usual.get(&class)?;
        if now - usual.measured_at <= USUAL_AGE_MAX { Some(usual.average) } else { None }
    }
}

/// Returns the same number for batches of similar size. There are two classes for each doubling.
fn size_class(bytes: usize) -> u32 {
    (bytes.max(1) as u64).saturating_pow(2).ilog2()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk that serves requests in order.
    #[derive(Clone, Copy, Debug)]
    struct Model {
        access_seconds: f64,
        bytes_per_second: f64,
    }

    const NVME: Model = Model { access_seconds: 100e-6, bytes_per_second: 3e9 };
    const VOLUME: Model = Model { access_seconds: 1e-3, bytes_per_second: 125e6 };
    const DISTANT_VOLUME: Model = Model { access_seconds: 10e-3, bytes_per_second: 125e6 };

    struct Journal {
        limit: ReadLimit,
        now: Instant,
    }

    impl Journal {
        fn new() -> Self {
            Self { limit: ReadLimit::new(), now: Instant::now() }
        }

        /// Writes 100 batches per second. Returns the last one's slowdown, apart from noise.
        fn write(&mut self, disk: Model, bytes: u32, load: ReadLoad, seconds: usize) -> f64 {
            let alone = disk.access_seconds + f64::from(bytes) / disk.bytes_per_second;
            let mut queued = 0.0;
            for noise in [1.0, 0.5, 2.0, 0.5, 1.0].into_iter().cycle().take(100 * seconds) {
                self.now += Duration::from_millis(10);
                if load == ReadLoad::AtLimit {
                    let reads = f64::from(self.limit.bytes(self.now)) / disk.bytes_per_second;
                    queued = (reads - disk.access_seconds).max(0.0);
                }
                let took = Duration::from_secs_f64(alone * noise + queued);
                self.limit.on_written(bytes as usize, took, load, self.now);
            }
            1.0 + queued / (alone + NETWORK_LATENCY.as_secs_f64())
        }
    }

    /// A slowdown above 1 means that reads queue, and so that the disk is never idle.
    #[test]
    fn reads_fill_any_disk_without_doubling_the_write_latency() {
        for disk in [NVME, VOLUME, DISTANT_VOLUME] {
            for bytes in [4 << 10, 1 << 20] {
                let mut journal = Journal::new();
                journal.write(disk, bytes, ReadLoad::Idle, 1);
                let slowdown = journal.write(disk, bytes, ReadLoad::AtLimit, 1);
                assert!((1.2..2.0).contains(&slowdown), "{slowdown} for {bytes} on {disk:?}");
            }
        }
    }

    #[test]
    fn the_usual_latency_is_found_while_reads_never_pause() {
        let mut journal = Journal::new();
        for (disk, seconds) in [(VOLUME, 5), (DISTANT_VOLUME, 30), (VOLUME, 65)] {
            let slowdown = journal.write(disk, 4096, ReadLoad::AtLimit, seconds);
            assert!((1.1..2.0).contains(&slowdown), "{slowdown} on {disk:?}");
        }
    }

    #[test]
    fn an_unused_limit_does_not_grow_and_ends_with_the_writes() {
        let mut journal = Journal::new();
        journal.write(NVME, 4096, ReadLoad::Idle, 1);
        journal.write(NVME, 4096, ReadLoad::BelowLimit, 1);
        assert_eq!(journal.limit.bytes(journal.now), INITIAL_LIMIT_BYTES);
        assert_eq!(journal.limit.bytes(journal.now + 2 * WRITING), LIMIT_BYTES_MAX);
    }
}
