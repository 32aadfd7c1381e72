//! Once a client was told that a ledger is deleted, it is gone for good.

use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(known: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::Created if known.appended > 0 || known.deletion_requested => {
            Err("its id was given out twice".to_owned())
        }
        _ => Ok(()),
    }
}
