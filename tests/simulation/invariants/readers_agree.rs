//! All readers see what was appended, in order, and nothing beyond the end.

use inkfast::ledger::{EntryId, LedgerId};

use crate::oracle::{Event, LedgerHistory};
use crate::workloads::payload;

pub(super) fn check(
    known: &LedgerHistory,
    ledger: LedgerId,
    event: &Event<'_>,
) -> Result<(), String> {
    let Event::Read { previous, entry } = event else { return Ok(()) };
    let id = entry.id();
    if id != EntryId::after(*previous) {
        return Err(format!("entry {id} was read after {previous:?}"));
    }
    if id.get() >= known.appended || known.end.is_some_and(|last| Some(id) > last) {
        return Err(format!("entry {id} was read beyond the end"));
    }
    if entry.payload() != payload(ledger, id) {
        return Err(format!("entry {id} was read with other bytes than appended"));
    }
    Ok(())
}
