//! Errors tell the truth: nothing is called fenced, deleted or missing that is not.

use inkfast::Error;
use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(known: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    let Event::Failed(error) = event else { return Ok(()) };
    let is_true = match error {
        Error::Fenced(_) => known.recovery_requested || known.deletion_requested,
        Error::LedgerDeleted(_) => known.deletion_requested,
        Error::BeyondEnd { last, .. } => known.end.is_none_or(|end| end == *last),
        Error::NotEnoughBookies(_)
        | Error::NotConfirmed { .. }
        | Error::Unreadable { .. }
        | Error::NotRecovered { .. }
        | Error::WriterEnded { .. }
        | Error::TimedOut { .. } => true,
        Error::Metastore(_) => error.is_metastore_unavailable(),
        // The caller has done nothing wrong.
        _ => false,
    };
    if is_true { Ok(()) } else { Err(format!("a client was told: {error}")) }
}
