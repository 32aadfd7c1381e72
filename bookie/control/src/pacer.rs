//! Decides how often each background scan runs.
//!
//! There is one rule: the interval between two scans is proportional to the work of the last one, between a minimum and
//! a maximum. So the load of a scan does not grow with the cluster, but its result gets older. For example, a scan for
//! misplaced ledgers reads 500 ledgers per second on average, and so runs every 33 minutes at a million ledgers.
//!
//! The constants below are the rates of all scans. Each names its unit of work.

use std::time::Duration;

use tokio::time::Instant;

/// A daemon's check of the cluster's health. The unit is a key of about 100 bytes, so checks average at most 2.5 MB/s.
pub const HEALTH: ScanPacer = ScanPacer::per_unit(Duration::from_micros(40));

/// A daemon's scan of all ledgers, for the totals and lists of its console. The unit is the same, so scans average
/// 0.35 MB/s.
pub const TOTALS: ScanPacer = ScanPacer::per_unit(Duration::from_micros(300));

/// The console's samples of the cluster while a page is open. The unit is a ledger that is read, and a bookie counts as
/// [`CONSOLE_LEDGERS_PER_BOOKIE`].
pub const CONSOLE: ScanPacer = ScanPacer::per_unit(Duration::from_millis(1))
    .at_least(Duration::from_secs(2))
    .at_most(Duration::from_secs(60));
/// How many ledgers cost a sample of the console as much as one bookie.
pub const CONSOLE_LEDGERS_PER_BOOKIE: usize = 50;

/// The console's requests for the loads of the bookies. The unit is a bookie.
pub const BOOKIE_LOADS: ScanPacer = ScanPacer::per_unit(Duration::from_millis(20))
    .at_least(Duration::from_secs(2))
    .at_most(Duration::from_secs(60));

/// A bookie's check whether it has caught up, until it is ready. The unit is a replica.
pub const READINESS: ScanPacer = ScanPacer::per_unit(Duration::from_micros(100));

/// A bookie's checks of its own replicas. The unit is a [millisecond](milliseconds) of the last round, so the checks
/// take a tenth of the time. They thus yield to takeovers on a busy cluster, and more of them share a request.
pub const REPLICA_CHECKS: ScanPacer = ScanPacer::per_unit(Duration::from_millis(9))
    .at_least(Duration::from_millis(100))
    .at_most(Duration::from_secs(3));

/// The search for ledgers to repair, while no bookie changes its role. Every running bookie reads the same keys, so the
/// unit is a key that one of them reads. Together they read at most 20,000 keys per second.
pub const REPAIR: ScanPacer = ScanPacer::per_unit(Duration::from_micros(50));

/// A bookie's search for its own moves among all intents, which it has in memory. The unit is an intent.
pub const PULLS: ScanPacer = ScanPacer::per_unit(Duration::from_micros(20));

/// The scan for misplaced ledgers. The unit is a ledger.
pub const PLACEMENT: ScanPacer =
    ScanPacer::per_unit(Duration::from_millis(2)).at_least(Duration::from_secs(10));

/// The sweep over the logs with a retention policy. The unit is a [millisecond](milliseconds) of a sweep, so sweeps
/// take a twentieth of the time.
pub const RETENTION: ScanPacer = ScanPacer::per_unit(Duration::from_millis(20))
    .at_least(Duration::from_secs(5))
    .at_most(Duration::from_secs(60));

/// The rate of one background scan.
#[derive(Clone, Copy, Debug)]
pub struct ScanPacer {
    /// What each unit of work adds to the interval.
    per_unit: Duration,
    interval_min: Duration,
    interval_max: Duration,
}

impl ScanPacer {
    const fn per_unit(per_unit: Duration) -> Self {
        Self { per_unit, interval_min: Duration::ZERO, interval_max: Duration::MAX }
    }

    const fn at_least(self, interval_min: Duration) -> Self {
        Self { interval_min, ..self }
    }

    const fn at_most(self, interval_max: Duration) -> Self {
        Self { interval_max, ..self }
    }

    /// Returns the interval that follows a scan with this many units of work.
    pub fn interval(self, units: usize) -> Duration {
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        (self.per_unit * units).clamp(self.interval_min, self.interval_max)
    }

    /// Returns when the next scan is due, after a scan at `scanned_at` with this many units of work.
    pub fn due_at(self, scanned_at: Instant, units: usize) -> Instant {
        scanned_at + self.interval(units)
    }
}

/// Returns the units of work of a scan whose work is measured by the time that it took.
pub fn milliseconds(took: Duration) -> usize {
    usize::try_from(took.as_millis()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_proportional_to_the_work_between_its_bounds() {
        let scanned_at = Instant::now();
        for (took_ms, interval_s) in [(0, 5), (1000, 20), (2000, 40), (u64::MAX, 60)] {
            let units = milliseconds(Duration::from_millis(took_ms));
            let expected = scanned_at + Duration::from_secs(interval_s);
            assert_eq!(RETENTION.due_at(scanned_at, units), expected, "{took_ms} ms");
        }
    }

    #[test]
    fn large_clusters_have_longer_intervals() {
        assert_eq!(TOTALS.interval(4_000_000), Duration::from_secs(20 * 60));
        assert_eq!(PLACEMENT.interval(1_000_000).as_secs() / 60, 33);
        assert_eq!(READINESS.interval(30_000), Duration::from_secs(3));
    }
}
