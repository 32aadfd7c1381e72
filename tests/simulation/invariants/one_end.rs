//! A closed ledger never changes its end, and all clients agree on it.

use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(known: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    match (event, known.end) {
        (Event::Ended(last), Some(end)) if *last != end => {
            Err(format!("it ends at {last:?}, and before at {end:?}"))
        }
        (Event::Ended(Some(last)), _) if last.get() >= known.appended => {
            Err(format!("it ends at {last}, and {} entries were appended", known.appended))
        }
        _ => Ok(()),
    }
}
