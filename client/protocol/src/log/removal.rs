//! Removal of a log's oldest segments, together with their ledgers.

use super::{LedgerChange, LogMetadata, LogTransaction, VersionedLog};
use crate::{LedgerId, Versioned, VersionedLedger};

/// How many ledgers are read for one transaction.
const LEDGERS_MAX: usize = 100;
/// How many bookies and fragments the ledgers of one transaction may have in total, unless it has
/// only one. The metastore limits the writes and the bytes of a transaction.
const BOOKIES_MAX: usize = 400;
const FRAGMENTS_MAX: usize = 4000;

/// Returns the ledgers of the first `count` segments, or of as many as fit into a transaction.
pub(super) fn candidates(log: &LogMetadata, count: usize) -> Vec<LedgerId> {
    log.segments.iter().take(count.min(LEDGERS_MAX)).map(|segment| segment.ledger).collect()
}

/// Returns the transaction that removes the first `count` segments and their ledgers, or as many as fit.
/// `ledgers` omits ledgers that were already deleted; their segments are still removed. Removing the last
/// segment deletes the log.
pub(super) fn transaction(
    log: &VersionedLog,
    count: usize,
    ledgers: Vec<VersionedLedger>,
) -> LogTransaction {
    let VersionedLog { version, value: mut log } = log.clone();
    let mut ledgers = ledgers.into_iter().peekable();
    let mut bookie_count = 0;
    let mut fragment_count = 0;
    let mut changes = Vec::new();
    let mut removed_segments = 0;
    for segment in log.segments.iter().take(count) {
        // A ledger may be missing because another client has changed the log. Removing its segment is still safe: the
        // transaction is conditional on the log's version, and then has no effect.
        let stored_ledger = ledgers.next_if(|next| next.value.ledger == segment.ledger);
        if let Some(Versioned { version, value: ledger }) = stored_ledger {
            bookie_count += ledger.bookies().len();
            fragment_count += ledger.fragments.len();
            // The metastore limits the size of a transaction. The first ledger is always included, to make progress.
            if !changes.is_empty() && (bookie_count > BOOKIES_MAX || fragment_count > FRAGMENTS_MAX)
            {
                break;
            }
            changes.push(LedgerChange::Delete(version, ledger));
        }
        removed_segments += 1;
    }

    log.segments.drain(..removed_segments);
    // Drop the restore state, because an interrupted restore cannot be continued once segments are removed.
    log.restoring = None;
    let log = if log.segments.is_empty() { None } else { Some(log) };
    LogTransaction { version: Some(version), log, ledgers: changes }
}
