//! The time series of the last hour.

use std::collections::{BTreeMap, VecDeque};

use inkfast::ledger::BookieId;
use inkfast_control::cluster_scan::ClusterScan;
use serde::Serialize;

use super::loads::{Loads, Rates};

/// How long points are kept. Together with the shortest interval, it bounds their number.
const AGE_MAX_MS: u64 = 3_600_000;

/// The series of a chart by their names, each with Unix times in milliseconds and values. Null means unknown.
pub(crate) type Series = BTreeMap<&'static str, Vec<Point>>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Point(u64, Option<f32>);

#[derive(Default)]
pub(crate) struct History {
    scans: Ring<3>,
    latencies: Ring<2>,
    bookies: BTreeMap<BookieId, Ring<7>>,
}

/// Samples of `N` values each, oldest first.
#[derive(Default)]
struct Ring<const N: usize>(VecDeque<(u64, [Option<f32>; N])>);

impl History {
    pub(super) fn add_scan(&mut self, scan: &ClusterScan) {
        let totals = &scan.totals;
        let under_replicated = totals.under_replicated_bytes.map(|bytes| bytes as f64);
        self.scans.push(
            scan.time_ms,
            [totals.records_per_second, totals.bytes_per_second, under_replicated],
        );
    }

    /// Begins a gap.
    pub(super) fn interrupt_scans(&mut self, time_ms: u64) {
        self.scans.push(time_ms, [None; 3]);
    }

    /// Adds a point for the cluster and for each known bookie. A bookie that has not responded gets unknown values, and
    /// is forgotten once none of its points has a rate.
    pub(super) fn add_loads(&mut self, time_ms: u64, loads: &Loads) {
        self.latencies.push(time_ms, [loads.latency.p50_ms, loads.latency.p99_ms]);

        for bookie in loads.bookies.keys() {
            self.bookies.entry(*bookie).or_default();
        }

        self.bookies.retain(|bookie, ring| {
            let load = loads.bookies.get(bookie);
            let rates = load.map(|load| load.rates).unwrap_or_default();
            let Rates { write_latency: write, journal_latency: journal, .. } = rates;
            ring.push(
                time_ms,
                [
                    rates.entries_per_second,
                    rates.bytes_per_second,
                    rates.read_bytes_per_second,
                    write.p50_ms,
                    write.p99_ms,
                    journal.p50_ms,
                    journal.p99_ms,
                ],
            );

            let has_responded = load.is_some();
            has_responded
                || ring.0.iter().any(|(_, [entries_per_second, ..])| entries_per_second.is_some())
        });
    }

    /// Returns the points of the cluster after a time.
    pub(crate) fn of_cluster(&self, since_ms: u64) -> Series {
        let names = ["records_per_second", "bytes_per_second", "under_replicated_bytes"];
        let mut series = self.scans.series(names, since_ms);
        series.extend(self.latencies.series(["write_p50_ms", "write_p99_ms"], since_ms));
        series
    }

    /// Returns the points of a bookie after a time.
    pub(crate) fn of_bookie(&self, bookie: BookieId, since_ms: u64) -> Series {
        let names = [
            "entries_per_second",
            "bytes_per_second",
            "read_bytes_per_second",
            "write_p50_ms",
            "write_p99_ms",
            "journal_p50_ms",
            "journal_p99_ms",
        ];
        self.bookies.get(&bookie).map(|ring| ring.series(names, since_ms)).unwrap_or_default()
    }
}

impl<const N: usize> Ring<N> {
    fn push(&mut self, time_ms: u64, values: [Option<f64>; N]) {
        // Drop the points that are too old, and those in the future, which exist if the clock was set back.
        self.0.retain(|(at, _)| (time_ms.saturating_sub(AGE_MAX_MS)..=time_ms).contains(at));
        #[expect(clippy::cast_possible_truncation, reason = "a chart needs few digits")]
        self.0.push_back((time_ms, values.map(|value| value.map(|value| value as f32))));
    }

    fn series(&self, names: [&'static str; N], since_ms: u64) -> Series {
        let recent = || self.0.iter().filter(|(at, _)| *at > since_ms);
        let points =
            |index: usize| recent().map(|(at, values)| Point(*at, values[index])).collect();
        names.into_iter().enumerate().map(|(index, name)| (name, points(index))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hour_is_kept_in_order() {
        let mut ring = Ring::default();
        let minute = |minutes: u64| minutes * 60_000;
        (1..=90).for_each(|at| ring.push(minute(at), [Some(1.0)]));
        let times = |ring: &Ring<1>, since| {
            ring.series(["a"], since)["a"].iter().map(|point| point.0).collect::<Vec<_>>()
        };
        assert_eq!(times(&ring, 0), (30..=90).map(minute).collect::<Vec<_>>());
        assert_eq!(times(&ring, minute(89)), [minute(90)]);
        ring.push(minute(31) + 1, [None]);
        assert_eq!(times(&ring, 0), [minute(30), minute(31), minute(31) + 1]);
    }
}
