//! The stop after a bookie has found that the metastore was rolled back. It would issue ids and positions again.

use inkfast_metastore::Transaction;
use inkfast_metastore::guard::ReadKey;
use inkfast_metastore::state::StateError;

use crate::history::ROLLED_BACK;
use crate::{Key, Kind};

/// The keys that stay as they are. Consumers may still move their cursors, which the recovery puts back.
const STOPPED: [Kind; 6] =
    [Kind::Log, Kind::Ledger, Kind::Roll, Kind::Retention, Kind::Options, Kind::Properties];

/// Defers each change of a log or a ledger until the metastore is recovered.
///
/// Returns the reason to wait, or `None` if the transaction may proceed.
pub(super) fn defer(
    transaction: &Transaction,
    read: &ReadKey<'_>,
) -> Result<Option<String>, StateError> {
    let is_stopped = |key: &str| STOPPED.iter().any(|kind| key.starts_with(kind.prefix()));
    if !transaction.writes.iter().any(|write| is_stopped(write.key())) {
        return Ok(None);
    }

    // This key exists only after a bookie has reported a rollback.
    Ok(read(&Key::RolledBack.to_string())?.map(|_| ROLLED_BACK.to_owned()))
}
