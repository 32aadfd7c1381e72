//! The sort orders of `inkfast log stats` and of the console.

use std::cmp::Ordering;

use inkfast_control::survey::LogStats;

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
}

impl StatsOrder {
    /// Compares two logs. Unknown figures come last, and names break ties.
    pub(crate) fn compare(self, one: &LogStats, other: &LogStats) -> Ordering {
        let rate = |log: &LogStats| log.records_per_second.unwrap_or(-1.0);
        let by_figure = match self {
            Self::Name => Ordering::Equal,
            Self::Size => other.bytes.cmp(&one.bytes),
            Self::Rate => rate(other).total_cmp(&rate(one)),
            Self::Lag => other.lag.cmp(&one.lag),
            Self::RecordsBehind => other.records_behind.cmp(&one.records_behind),
        };
        by_figure.then_with(|| one.log.cmp(&other.log))
    }

    /// Returns a page of the sorted logs, without sorting those after it.
    pub(crate) fn page(
        self,
        mut logs: Vec<&LogStats>,
        from: usize,
        count: usize,
    ) -> Vec<&LogStats> {
        let end = from.saturating_add(count);
        if end < logs.len() {
            logs.select_nth_unstable_by(end, |one, other| self.compare(one, other));
            logs.truncate(end);
        }
        logs.sort_unstable_by(|one, other| self.compare(one, other));
        logs.split_off(from.min(logs.len()))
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
