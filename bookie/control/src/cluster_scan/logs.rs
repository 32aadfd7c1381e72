//! The figures of each log.

use std::cmp::Reverse;

use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_protocol::log::{LogMetadata, Positions};
use serde::Serialize;

use super::ledgers::{Ledger, Ledgers};
use super::rates::Rates;
use crate::health::Health;
use crate::logs::Logs;
use crate::writers::Writer;

/// A log's figures. The field names are part of the JSON output. Null means unknown.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LogStats {
    /// The log's name.
    pub log: String,
    /// The first position that is left.
    pub first: u64,
    /// The position after the last record that is known to be confirmed.
    pub next: Option<u64>,
    /// The number of records. It includes no gap.
    pub records: Option<u64>,
    /// The payload bytes of all segments.
    pub bytes: Option<u64>,
    /// The number of segments.
    pub segments: usize,
    /// The records written per second since the previous scan.
    pub records_per_second: Option<f64>,
    /// The payload bytes written per second.
    pub bytes_per_second: Option<f64>,
    /// The position of the slowest cursor. Null if the log has none.
    pub slowest_cursor: Option<u64>,
    /// The number of positions from that cursor to the end.
    pub lag: Option<u64>,
    /// The number of records among these positions.
    pub records_behind: Option<u64>,
    /// The position of the slowest cursor that is not an archive's. Null if the log has none.
    pub consumed_before: Option<u64>,
    /// The number of records from that cursor to the end.
    pub unconsumed_records: Option<u64>,
    /// The position of the slowest cursor of an archive. Null if the log is not archived.
    pub archived_before: Option<u64>,
    /// The number of positions from that cursor to the end.
    pub archive_lag: Option<u64>,
    /// The number of records among these positions.
    pub unarchived_records: Option<u64>,
    /// The epoch of the last writer.
    pub epoch: u64,
    /// The name in the last writer's certificate.
    pub writer: Option<String>,
    /// Whether the writer has neither closed the log nor lost it.
    pub open: bool,
    /// Whether the last segment is not closed, but its writer is gone.
    pub abandoned: bool,
    /// Whether the log is sealed.
    pub sealed: bool,
    /// The segments with a record that has no complete replica on a running bookie.
    pub unavailable_segments: usize,
    /// The segments with a replica that is unavailable or incomplete.
    pub under_replicated_segments: usize,
    /// The segments in the wrong racks or group.
    pub misplaced_segments: usize,
    /// Why the log could not be taken over now. Null if it could, or if it is sealed.
    pub takeover_obstacle: Option<String>,
}

/// How far a consumer has got. The field names are part of the JSON output. Null means unknown.
#[derive(Clone, Debug, Serialize)]
pub struct CursorStats {
    /// The log's name.
    pub log: String,
    /// The cursor's name.
    pub cursor: String,
    /// The cursor's position.
    pub position: u64,
    /// The number of positions from there to the end.
    pub lag: Option<u64>,
    /// The number of records among these positions.
    pub records_behind: Option<u64>,
    /// The number of records that were trimmed before the cursor has passed them. Null if a gap was among them.
    pub missed: Option<u64>,
}

/// Returns the cursors of all logs, with the largest lag first.
pub(super) fn cursors(logs: &Logs, ledgers: &Ledgers) -> Vec<CursorStats> {
    let mut stats = Vec::new();
    for (name, log) in logs.iter().filter(|(name, _)| !logs.cursors(name).is_empty()) {
        let positions = positions(logs, name, log, ledgers);
        stats.extend(logs.cursors(name).iter().map(|(cursor, position)| CursorStats {
            log: name.to_owned(),
            cursor: cursor.clone(),
            position: *position,
            lag: positions.as_ref().map(|positions| positions.end.saturating_sub(*position)),
            records_behind: positions.as_ref().map(|positions| positions.records_from(*position)),
            missed: log.trimmed_records_from(*position),
        }));
    }

    // The order is by records, so gaps do not count. Cursors whose lag is unknown come last.
    stats.sort_by_key(|cursor| Reverse(cursor.records_behind));
    stats
}

/// Returns the positions of a log, unless no bookie has reported its end.
fn positions(logs: &Logs, name: &str, log: &LogMetadata, ledgers: &Ledgers) -> Option<Positions> {
    let last = ledgers.get(log.last().ledger)?;
    logs.positions(name, last.size()?.confirmed)
}

/// Returns the figures of all logs, sorted by name.
pub(super) fn summarize(
    logs: &Logs,
    ledgers: &Ledgers,
    rates: &Rates<'_>,
    health: &Health,
) -> Vec<LogStats> {
    let stats = |(name, log): (&str, &LogMetadata)| {
        let segment_ids = || log.segments.iter().map(|segment| segment.ledger);
        // The total is unknown if the size of one segment is.
        let bytes = segment_ids()
            .filter_map(|id| ledgers.get(id))
            .try_fold(0, |sum: u64, ledger: &Ledger| {
                Some(sum.saturating_add(ledger.size()?.bytes))
            });
        let under_replicated = || segment_ids().filter(|id| health.under_replicated.contains(id));
        let last = ledgers.get(log.last().ledger);
        let rate = rates.by_log.get(name).copied().flatten();

        // Each of these figures is `None` if the log's end is unknown, or if the log has no such cursor.
        let positions = positions(logs, name, log, ledgers);
        let next = positions.as_ref().map(|it| it.end);
        let lag = |position: Option<u64>| Some(next?.saturating_sub(position?));
        let records_from =
            |position: Option<u64>| Some(positions.as_ref()?.records_from(position?));
        let slowest_position = logs.cursors(name).iter().map(|(_, position)| *position).min();
        let consumers = logs.cursors(name).iter().filter(|(cursor, _)| !is_archive_cursor(cursor));
        let consumed_position = consumers.map(|(_, position)| *position).min();
        let archived_position = logs.archived_before(name);

        LogStats {
            first: log.first(),
            next,
            records: records_from(Some(0)),
            records_behind: records_from(slowest_position),
            unarchived_records: records_from(archived_position),
            bytes,
            segments: log.segments.len(),
            records_per_second: rate.map(|rate| rate.records),
            bytes_per_second: rate.map(|rate| rate.bytes),
            slowest_cursor: slowest_position,
            lag: lag(slowest_position),
            consumed_before: consumed_position,
            unconsumed_records: records_from(consumed_position),
            archived_before: archived_position,
            // Positions that were trimmed cannot be archived any more, so they do not count.
            archive_lag: lag(archived_position.map(|position| position.max(log.first()))),
            epoch: log.epoch.get(),
            writer: last.map(|last| last.owner().to_owned()),
            open: last.is_some_and(Ledger::is_open),
            abandoned: health.open.writer(log.last().ledger).is_some_and(Writer::is_gone),
            sealed: log.sealed,
            unavailable_segments: segment_ids()
                .filter(|id| health.unavailable.unreadable.contains(id))
                .count(),
            under_replicated_segments: under_replicated().count(),
            misplaced_segments: segment_ids()
                .filter(|id| health.misplaced.contains_key(id))
                .count(),
            takeover_obstacle: health.blocked_logs.get(name).map(ToString::to_string),
            log: name.to_owned(),
        }
    };
    logs.iter().map(stats).collect()
}
