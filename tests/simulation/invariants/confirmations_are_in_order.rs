//! Confirmations have no gap and come in order.

use inkfast::ledger::{EntryId, LedgerId};

use crate::oracle::{Event, LedgerHistory};

pub(super) fn check(known: &LedgerHistory, _: LedgerId, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::Appended(entry) if entry.get() != known.appended => {
            Err(format!("append {} got the id {entry}", known.appended))
        }
        Event::Confirmed(entry) if *entry != EntryId::after(known.confirmed) => {
            Err(format!("entry {entry} was confirmed after {:?}", known.confirmed))
        }
        _ => Ok(()),
    }
}
