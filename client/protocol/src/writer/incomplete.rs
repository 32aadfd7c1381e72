//! Tracks the bookies that have missed confirmed entries.

use std::collections::BTreeSet;

use super::Writer;
use crate::{BookieId, EntryId};

impl Writer {
    /// Returns the bookies that have missed confirmed entries and will not receive them from the writer,
    /// because they failed or came back after a failure. A bookie that failed and was then replaced is not
    /// tracked.
    ///
    /// A bookie that is merely slower than the others is not included.
    pub fn incomplete_bookies(&self) -> BTreeSet<BookieId> {
        let has_failed = |place: &usize| self.places[*place].failure.is_some();
        let failed = (0..self.places.len()).filter(has_failed);
        let ensemble = &self.metadata.last_fragment().ensemble;
        let incomplete = failed.filter(|place| self.is_missing_entries(*place));
        incomplete.map(|place| ensemble[place]).chain(self.incomplete.iter().copied()).collect()
    }

    /// Returns whether the bookie at a place has not acknowledged the last confirmed entry that it should
    /// have.
    pub(super) fn is_missing_entries(&self, place: usize) -> bool {
        let next = EntryId::after(self.last_add_confirmed).get();
        let replication = self.metadata.replication;
        // Every place is in the write set of one of this many entries.
        let mut latest = (0..next).rev().take(replication.ensemble());
        let due = latest.find(|entry| replication.write_set(*entry).any(|p| p == place));
        due.map(EntryId::new) > self.places[place].acknowledged
    }
}
