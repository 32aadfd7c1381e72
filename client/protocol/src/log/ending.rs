//! Ends the last segment of a log that has no writer, so that it can be trimmed.

use super::{LedgerChange, LogTransaction, SEGMENTS_MAX, VersionedLog};
use crate::{LedgerId, LedgerMetadata};

/// Returns the transaction that appends an empty, closed segment, or `None` unless `last` is the log's last ledger,
/// is closed and has records.
///
/// The new ledger has the id `next`, and the creation time `time_ms`, which must not be before the last record. It
/// never gets an entry, so its bookies need not be writable. The epoch stays, and the next takeover replaces it.
pub fn end_last_segment(
    log: &VersionedLog,
    last: &LedgerMetadata,
    next: LedgerId,
    time_ms: u64,
) -> Option<LogTransaction> {
    let VersionedLog { version, value: log } = log;
    let may_grow = !log.deleting && log.restored.is_none() && log.segments.len() + 1 < SEGMENTS_MAX;
    if !may_grow || log.last().ledger != last.ledger || last.entry_count()? == 0 {
        return None;
    }
    let successor = last.empty_successor(next, time_ms);
    let extended = log.with_next(Some(last), &successor, log.epoch);
    Some(LogTransaction {
        version: Some(*version),
        log: Some(extended),
        ledgers: vec![LedgerChange::Create(successor)],
    })
}
