//! Sizes the shares of add streams by the measured speed of the disk. A *share* is how much one stream may have in
//! flight.
//!
//! A batch takes a fixed *latency*, and a *transfer time* in proportion to its size. A stream that fills its share has
//! it written in two batches, and so pays the latency twice. Suppose that a disk has 1 ms and 125 MB/s. A share of 2 MB
//! then takes 18 ms, of which 16 are transfer time. A larger share would gain little, and delay the other streams.
//!
//! Bytes divided by time would be the wrong measure. With a latency of 20 ms, no batch is written in 10 ms, so the
//! share would shrink to nothing. We tell the two parts apart by comparing small and large batches, in *rounds*.

use std::time::Duration;

use crate::journal::BATCH_BYTES_MAX;

/// The largest share: one full batch that is being written, and the next one.
pub(super) const SHARE_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;
/// The smallest share has room for several submissions of a stream, so that its batches can differ in size.
const SHARE_BYTES_MIN: usize = 1 << 20;
/// The share until the disk is measured.
pub(super) const FIRST_SHARE_BYTES: usize = 2 << 20;
/// Every share has room for two submissions of a stream, so that one can queue while the other is written.
const BASE_BYTES: usize = 512 << 10;
/// It also has room for what the disk transfers in this time, or in this many latencies if that is longer.
const TRANSFER_SECONDS: f64 = 0.010;
const TRANSFER_LATENCIES: f64 = 10.0;

/// A round ends once its batches have taken this long, within these bounds of their number.
const ROUND_SECONDS: f64 = 0.1;
const ROUND_BATCHES_MIN: usize = 4;
const ROUND_BATCHES_MAX: usize = 64;
/// The time of a smaller batch says little about the transfer rate.
const MEASURABLE_BYTES: f64 = 128e3;
/// A batch is small if it has one submission, or this fraction of the largest batch. To derive the latency from larger
/// ones would multiply their noise.
const SMALL_BYTES: f64 = 300e3;
const SMALL_FRACTION: f64 = 0.25;
/// Batches are compared only if their sizes differ by this factor. Otherwise noise would decide.
const SIZE_RATIO_MIN: f64 = 1.5;

/// The size of the shares in one store.
pub(super) struct ShareSize {
    round: Vec<Write>,
    latencies: Latest<Duration>,
    shares: Latest<usize>,
}

/// The results of the latest rounds, oldest first. Their median counts, so one stall changes nothing.
struct Latest<T>([T; 3]);

impl<T: Copy + Ord> Latest<T> {
    fn push(&mut self, newest: T) {
        let [_, older, newer] = self.0;
        self.0 = [older, newer, newest];
    }

    fn median(&self) -> T {
        let mut sorted = self.0;
        sorted.sort_unstable();
        sorted[1]
    }
}

/// What the measurement needs of the journal's next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextBatch {
    Any,
    /// All batches of a round were large and alike, which hides the latency.
    Small,
}

/// The size and time of a batch, or the mean of several.
#[derive(Clone, Copy)]
struct Write {
    bytes: f64,
    seconds: f64,
}

impl ShareSize {
    pub(super) const fn new() -> Self {
        Self {
            round: Vec::new(),
            latencies: Latest([Duration::ZERO; 3]),
            shares: Latest([FIRST_SHARE_BYTES; 3]),
        }
    }

    /// Returns how many bytes of entries a stream may have in flight.
    pub(super) fn bytes(&self) -> usize {
        self.shares.median()
    }

    /// Notes a durable batch.
    pub(super) fn on_written(&mut self, bytes: usize, took: Duration) -> NextBatch {
        // A batch without records has not used the disk.
        if bytes == 0 {
            return NextBatch::Any;
        }

        self.round.push(Write { bytes: bytes as f64, seconds: took.as_secs_f64() });
        let seconds: f64 = self.round.iter().map(|write| write.seconds).sum();
        let is_long_enough = seconds >= ROUND_SECONDS && self.round.len() >= ROUND_BATCHES_MIN;
        if !is_long_enough && self.round.len() < ROUND_BATCHES_MAX {
            return NextBatch::Any;
        }
        let next_batch = self.evaluate_round();
        self.round.clear();
        next_batch
    }

    fn evaluate_round(&mut self) -> NextBatch {
        let mean = mean(&self.round);
        if self.round.iter().all(|write| write.bytes < MEASURABLE_BYTES) {
            self.latencies.push(Duration::from_secs_f64(mean.seconds));
            return NextBatch::Any;
        }

        let mut next_batch = NextBatch::Any;
        match latency_seconds(&self.round) {
            Some(seconds) => self.latencies.push(Duration::from_secs_f64(seconds)),
            None => next_batch = NextBatch::Small,
        }
        self.shares.push(share_bytes(mean, self.latencies.median().as_secs_f64()));
        next_batch
    }
}

/// Returns the part of a batch's time that does not depend on its size, or `None` if the sizes are too similar.
///
/// If batches of 250 KB take 3 ms, and those of 1,750 KB take 15 ms, then 250 KB are transferred in 2 ms. The latency is
/// the remaining 1 ms.
fn latency_seconds(writes: &[Write]) -> Option<f64> {
    let most_bytes = writes.iter().map(|write| write.bytes).reduce(f64::max)?;
    let small_bytes = SMALL_BYTES.max(most_bytes * SMALL_FRACTION);
    let (small, large): (Vec<Write>, Vec<Write>) =
        writes.iter().partition(|write| write.bytes <= small_bytes);
    if small.is_empty() || large.is_empty() {
        return None;
    }

    let small = mean(&small);
    let large = mean(&large);
    if large.bytes < small.bytes * SIZE_RATIO_MIN {
        return None;
    }
    let seconds_per_byte = (large.seconds - small.seconds) / (large.bytes - small.bytes);
    Some((small.seconds - small.bytes * seconds_per_byte).clamp(0.0, small.seconds))
}

/// Returns the share for a disk with this mean batch and this latency.
fn share_bytes(mean: Write, latency_seconds: f64) -> usize {
    let transfer_seconds = mean.seconds - latency_seconds;
    // If the size of a batch adds nothing to its time, a large share delays nobody.
    if transfer_seconds <= 0.0 {
        return SHARE_BYTES_MAX;
    }

    let bytes_per_second = mean.bytes / transfer_seconds;
    let seconds = TRANSFER_SECONDS.max(TRANSFER_LATENCIES * latency_seconds);
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    let transferred_bytes = (bytes_per_second * seconds) as usize;
    BASE_BYTES.saturating_add(transferred_bytes).clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX)
}

fn mean(writes: &[Write]) -> Write {
    assert!(!writes.is_empty(), "a mean needs a batch");
    let bytes: f64 = writes.iter().map(|write| write.bytes).sum();
    let seconds: f64 = writes.iter().map(|write| write.seconds).sum();
    let count = writes.len() as f64;
    Write { bytes: bytes / count, seconds: seconds / count }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug)]
    struct Disk {
        latency_us: u64,
        mb_per_second: u64,
    }

    const CLOUD: Disk = Disk { latency_us: 1000, mb_per_second: 125 };

    impl Disk {
        fn time(self, bytes: usize) -> Duration {
            Duration::from_micros(self.latency_us + bytes as u64 / self.mb_per_second)
        }

        fn rate(self, batch_bytes: usize) -> f64 {
            batch_bytes as f64 / self.time(batch_bytes).as_secs_f64()
        }

        /// Writes full shares in equal batches, which are the hardest to measure.
        fn flood(self, size: &mut ShareSize, streams: usize) {
            let mut next_batch = NextBatch::Any;
            for _ in 0..500 {
                let bytes = match next_batch {
                    NextBatch::Any => (streams * size.bytes() / 2).min(BATCH_BYTES_MAX),
                    NextBatch::Small => 128 << 10,
                };
                next_batch = size.on_written(bytes, self.time(bytes));
            }
        }
    }

    #[test]
    fn the_share_follows_a_disk_that_changes_during_a_flood() {
        let cases = [
            (CLOUD, 1732),
            (Disk { latency_us: 50, mb_per_second: 2000 }, 8192),
            (Disk { latency_us: 1000, mb_per_second: 20 }, 1024),
            (Disk { latency_us: 20_000, mb_per_second: 125 }, 8192),
            (Disk { latency_us: 100, mb_per_second: 300 }, 3441),
        ];
        for streams in [1, 10] {
            let mut size = ShareSize::new();
            for (disk, expected_kib) in cases {
                disk.flood(&mut size, streams);
                let kib = size.bytes() >> 10;
                assert!(kib.abs_diff(expected_kib) < 10, "{kib} KiB on {disk:?}");
                assert!(
                    disk.rate(size.bytes() / 2) >= 0.9 * disk.rate(BATCH_BYTES_MAX),
                    "{disk:?}"
                );
            }
        }
    }

    #[test]
    fn a_stall_and_a_light_load_leave_the_share_as_it_is() {
        let mut size = ShareSize::new();
        CLOUD.flood(&mut size, 1);
        let before = size.bytes();
        size.on_written(1 << 20, Duration::from_secs(1));
        for _ in 0..500 {
            size.on_written(4096, CLOUD.time(4096));
            assert!(size.bytes().abs_diff(before) < 10 << 10, "{}", size.bytes());
        }
    }
}
