//! Ends the last segment of a log that has no writer, so that it can be trimmed.

use super::{LedgerChange, LogTransaction, SEGMENTS_MAX, VersionedLog};
use crate::{LedgerId, LedgerMetadata};

/// Returns the transaction that appends an empty, closed segment, or `None` unless `last_ledger` is the log's last
/// ledger, is closed and has records.
///
/// The new ledger has the id `next_id`, and the creation time `time_ms`, which must not be before the last record. It
/// never gets an entry, so its bookies need not be writable. The epoch stays, and the next takeover replaces it.
///
/// Also returns `None` if the log is being deleted, is marked as restored, or is almost full.
pub fn end_last_segment(
    log: &VersionedLog,
    last_ledger: &LedgerMetadata,
    next_id: LedgerId,
    time_ms: u64,
) -> Option<LogTransaction> {
    let VersionedLog { version, value: log } = log;
    // The log must stay below the limit even with the new segment, because a full log refuses takeovers.
    let may_grow = !log.deleting && log.restored.is_none() && log.segments.len() + 1 < SEGMENTS_MAX;
    if !may_grow || log.last().ledger != last_ledger.ledger || last_ledger.entry_count()? == 0 {
        return None;
    }

    let successor = last_ledger.empty_successor(next_id, time_ms);
    let extended = log.with_next(Some(last_ledger), &successor, log.epoch);
    Some(LogTransaction {
        version: Some(*version),
        log: Some(extended),
        ledgers: vec![LedgerChange::Create(successor)],
    })
}
