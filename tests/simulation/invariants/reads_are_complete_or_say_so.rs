//! A read of an open ledger that omits an entry which was confirmed before the read began has reported so.

use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(_: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::OpenEnd { confirmed_before, end }
            if end.last < *confirmed_before && !end.may_be_incomplete =>
        {
            Err(format!(
                "a read silently ends at {:?}, and {confirmed_before:?} was confirmed",
                end.last
            ))
        }
        _ => Ok(()),
    }
}
