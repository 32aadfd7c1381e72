//! The figures of each log, and their sort orders.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap, HashSet};

use inkfast::health::Health;
use inkfast::{LedgerId, LedgerState};
use inkfast_protocol::log::LogMetadata;
use serde::Serialize;

use super::ledgers::{Ledger, Ledgers, Rate};

/// A log's figures. The field names are part of the JSON output. Null means unknown.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct LogStats {
    pub(crate) log: String,
    /// The first position that is left.
    pub(crate) first: u64,
    /// The position after the last record that is known to be confirmed.
    pub(crate) next: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) segments: usize,
    pub(crate) records_per_second: Option<f64>,
    pub(crate) bytes_per_second: Option<f64>,
    /// The position of the slowest cursor. Null if the log has none.
    pub(crate) slowest_cursor: Option<u64>,
    /// The number of positions from that cursor to the end.
    pub(crate) lag: Option<u64>,
    pub(crate) epoch: u64,
    pub(crate) writer: Option<String>,
    /// Whether the writer has neither closed the log nor lost it.
    pub(crate) open: bool,
    pub(crate) sealed: bool,
    /// The segments whose bookies are all down.
    pub(crate) unavailable_segments: usize,
    pub(crate) under_replicated_segments: usize,
    pub(crate) misplaced_segments: usize,
}

/// The order in which the figures of logs are listed.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum StatsOrder {
    /// By name
    Name,
    /// Largest first
    Size,
    /// Most records per second first
    Rate,
    /// Largest lag of a cursor first
    Lag,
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

/// Returns the figures of all logs, sorted by name.
pub(super) fn summarize(
    logs: Vec<(String, LogMetadata)>,
    ledgers: &Ledgers,
    cursors: &BTreeMap<LedgerId, u64>,
    health: &Health,
) -> Vec<LogStats> {
    // By the ledgers, which include a segment that began after its log was read.
    let mut rates = HashMap::new();
    for (log, rate) in ledgers.values().filter_map(|it| Some((it.log.as_deref()?, it.rate))) {
        let sum = rates.entry(log).or_insert_with(|| Some(Rate::default()));
        *sum = Rate::sum([*sum, rate].into_iter());
    }
    let down: HashSet<_> =
        health.bookies.0.iter().filter(|it| it.is_down()).map(|it| it.id).collect();
    let is_unavailable = |ledger: &&Ledger| ledger.bookies().all(|bookie| down.contains(&bookie));
    let stats = |(name, log): (String, LogMetadata)| {
        let ids = || log.segments.iter().map(|segment| segment.ledger);
        let add = |sum: u64, ledger: &Ledger| Some(sum.saturating_add(ledger.size?.bytes));
        let last = ledgers.get(&log.last().ledger);
        let next = last.and_then(|it| Some(log.last().first.saturating_add(it.size?.confirmed)));
        let (rate, cursor) = (rates.get(name.as_str()).copied().flatten(), cursors.get(&log.id));
        LogStats {
            first: log.first(),
            next,
            bytes: ids().filter_map(|id| ledgers.get(&id)).try_fold(0, add),
            segments: log.segments.len(),
            records_per_second: rate.map(|rate| rate.records),
            bytes_per_second: rate.map(|rate| rate.bytes),
            slowest_cursor: cursor.copied(),
            lag: next.zip(cursor).map(|(next, cursor)| next.saturating_sub(*cursor)),
            epoch: log.epoch.get(),
            writer: last.map(|last| last.owner.to_string()),
            open: last.is_some_and(|last| last.state == LedgerState::Open),
            sealed: log.sealed,
            unavailable_segments: ids()
                .filter(|id| health.under_replicated.contains_key(id))
                .filter_map(|id| ledgers.get(&id))
                .filter(is_unavailable)
                .count(),
            under_replicated_segments: ids()
                .filter(|id| health.under_replicated.contains_key(id))
                .count(),
            misplaced_segments: ids().filter(|id| health.misplaced.contains_key(id)).count(),
            log: name,
        }
    };
    let mut logs: Vec<_> = logs.into_iter().map(stats).collect();
    logs.sort_by(|one, other| one.log.cmp(&other.log));
    logs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_the_order_with_unknown_figures_last() {
        let log =
            |(name, lag): (&str, _)| LogStats { log: name.to_owned(), lag, ..LogStats::default() };
        let logs = [("a", None), ("d", Some(0)), ("c", Some(7)), ("b", Some(0))].map(log);
        let page = |from, count| {
            let page = StatsOrder::Lag.page(logs.iter().collect(), from, count);
            page.into_iter().map(|it| it.log.as_str()).collect::<String>()
        };
        assert_eq!(
            [page(0, 9), page(0, 2), page(2, 2), page(usize::MAX, 2)],
            ["cbda", "cb", "da", ""]
        );
    }
}
