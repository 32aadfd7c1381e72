//! Entries that were confirmed, or that a reader got, are in the closed ledger. A fenced writer is told
//! of no entry beyond the end.

use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(known: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::Ended(last) if *last < known.confirmed => {
            Err(format!("it ends at {last:?}, and {:?} was confirmed", known.confirmed))
        }
        Event::Ended(last) if *last < known.read => {
            Err(format!("it ends at {last:?}, and {:?} was read", known.read))
        }
        Event::Confirmed(entry) if known.end.is_some_and(|last| Some(*entry) > last) => {
            Err(format!("entry {entry} was confirmed beyond the end {:?}", known.end))
        }
        _ => Ok(()),
    }
}
