//! A latency histogram that clients can request, even without a recorder.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use inkfast_protocol::messages::BUCKETS_PER_DOUBLING;
use metrics::{Histogram, HistogramFn};

/// The last bucket begins at about a minute, and has all longer latencies.
const BUCKETS: usize = 104;

/// Counts latencies, and passes them on to the recorder.
pub(super) struct Latencies {
    buckets: [AtomicU64; BUCKETS],
    exported: Histogram,
}

impl Latencies {
    pub(super) fn new(exported: Histogram) -> Arc<Self> {
        Arc::new(Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], exported })
    }

    /// Returns the counts, without the empty buckets at the end.
    pub(super) fn counts(&self) -> Vec<u64> {
        let mut counts: Vec<_> = self.buckets.iter().map(|count| count.load(Relaxed)).collect();
        counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
        counts
    }
}

impl HistogramFn for Latencies {
    fn record(&self, seconds: f64) {
        #[expect(clippy::cast_possible_truncation, reason = "the cast rounds down and saturates")]
        let bucket = ((seconds * 1e6).log2() * BUCKETS_PER_DOUBLING) as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        self.exported.record(seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_latency_has_a_bucket() {
        let latencies = Latencies::new(Histogram::noop());
        assert_eq!(latencies.counts(), [0_u64; 0]);
        // 2^10 is 1024.
        [0.0, 0.001_030, 0.001_030].into_iter().for_each(|seconds| latencies.record(seconds));
        assert_eq!(latencies.counts(), [&[1][..], &[0; 39], &[2]].concat());
        latencies.record(1e9);
        assert_eq!(latencies.counts()[BUCKETS - 1], 1);
    }
}
