//! The sort orders of `inkfast log stats` and of the console.

use std::cmp::Ordering;

use inkfast_control::cluster_scan::LogStats;

/// The order in which the figures of logs are listed.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum StatsOrder {
    /// By name
    Name,
    /// Largest first
    Size,
    /// Most records per second first
    Rate,
    /// Largest lag of a cursor first, in positions
    Lag,
    /// The same in records, as in the table: gaps and trimmed positions do not count
    RecordsBehind,
    /// The same without the cursors of archives. Only the console has that column.
    #[value(skip)]
    ConsumerLag,
}

impl StatsOrder {
    /// Compares two logs. Unknown figures come last, and names break ties.
    pub(crate) fn compare(self, left: &LogStats, right: &LogStats) -> Ordering {
        // An unknown rate counts as -1, which is below every real rate, as `None` is below every other figure.
        let rate = |log: &LogStats| log.records_per_second.unwrap_or(-1.0);
        // The operands are swapped, so that the larger figure comes first.
        let by_figure = match self {
            Self::Name => Ordering::Equal,
            Self::Size => right.bytes.cmp(&left.bytes),
            Self::Rate => rate(right).total_cmp(&rate(left)),
            Self::Lag => right.lag.cmp(&left.lag),
            Self::RecordsBehind => right.records_behind.cmp(&left.records_behind),
            Self::ConsumerLag => right.unconsumed_records.cmp(&left.unconsumed_records),
        };
        by_figure.then_with(|| left.log.cmp(&right.log))
    }

    /// Returns up to `count` of the sorted logs, after skipping the first `offset`.
    pub(crate) fn page(
        self,
        mut logs: Vec<&LogStats>,
        offset: usize,
        count: usize,
    ) -> Vec<&LogStats> {
        let page_end = offset.saturating_add(count);
        if page_end < logs.len() {
            // This moves the logs up to the page's end to the front, so that the later ones need no sorting.
            logs.select_nth_unstable_by(page_end, |left, right| self.compare(left, right));
            logs.truncate(page_end);
        }
        logs.sort_unstable_by(|left, right| self.compare(left, right));

        // An offset beyond the last log gives an empty page.
        logs.split_off(offset.min(logs.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_the_order_with_unknown_figures_last() {
        let log = |(name, records_behind): (&str, _)| LogStats {
            log: name.to_owned(),
            records_behind,
            ..LogStats::default()
        };
        let logs = [("a", None), ("d", Some(0)), ("c", Some(7)), ("b", Some(0))].map(log);
        let page = |from, count| {
            let page = StatsOrder::RecordsBehind.page(logs.iter().collect(), from, count);
            page.into_iter().map(|it| it.log.as_str()).collect::<String>()
        };
        assert_eq!(
            [page(0, 9), page(0, 2), page(2, 2), page(usize::MAX, 2)],
            ["cbda", "cb", "da", ""]
        );
    }
}
