//! A store's *limbo*: the ledgers of which it may have lost records, because its directory was replaced or rolled back.

use std::collections::BTreeSet;

use inkfast_protocol::LedgerId;
use parking_lot::Mutex;

/// All ledgers below an id, except those that were refilled since the bookie started.
#[derive(Default)]
pub(crate) struct Limbo(Mutex<Option<(LedgerId, BTreeSet<LedgerId>)>>);

impl Limbo {
    /// Notes that records of all ledgers below this id may be missing: entries that are not found are unknown.
    pub(crate) fn enter(&self, end: LedgerId) {
        *self.0.lock() = if end.get() > 0 { Some((end, BTreeSet::new())) } else { None };
    }

    /// Notes that the store has all records of a ledger again.
    pub(crate) fn release(&self, ledger: LedgerId) {
        if let Some((end, refilled)) = self.0.lock().as_mut()
            && ledger < *end
        {
            refilled.insert(ledger);
        }
    }

    /// Notes that the store has all records again.
    pub(crate) fn leave(&self) {
        *self.0.lock() = None;
    }

    /// Returns the first ledger that cannot have lost records; none if the store is not in limbo.
    pub(crate) fn end(&self) -> Option<LedgerId> {
        self.0.lock().as_ref().map(|(end, _)| *end)
    }

    /// Returns whether the store may have lost records of a ledger.
    pub(crate) fn contains(&self, ledger: LedgerId) -> bool {
        self.0
            .lock()
            .as_ref()
            .is_some_and(|(end, refilled)| ledger < *end && !refilled.contains(&ledger))
    }
}
