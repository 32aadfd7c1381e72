//! The location of an entry in the journal.
//!
//! A *run* is one or more consecutive entries in one record. Its location is *packed* if it has several entries.

use inkfast_protocol::{EntryId, Run};

use crate::journal::RecordLocation;

/// The journal record that holds an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryLocation {
    pub(crate) record: RecordLocation,
    /// The number of entries in the record; more than one in a [`Run`].
    pub(crate) entries: u16,
}

impl EntryLocation {
    /// Returns the location that the entries of a run share.
    pub(crate) const fn of(run: &Run, record: RecordLocation) -> Self {
        Self { record, entries: run.count() }
    }

    pub(crate) const fn is_packed(self) -> bool {
        self.entries > 1
    }

    /// Returns an entry's share of the record's bytes. The shares of all its entries add up exactly.
    pub(crate) fn live_bytes(self, entry: EntryId) -> u32 {
        let bytes = self.record.stored_bytes();
        let entries = u32::from(self.entries);
        let has_remainder = entry.get() % u64::from(entries) < u64::from(bytes % entries);
        bytes / entries + u32::from(has_remainder)
    }
}

/// Returns the index of an entry in an ascending list of locations.
pub(crate) fn index_of(locations: &[(EntryId, EntryLocation)], entry: EntryId) -> Option<usize> {
    // Most lists have consecutive ids, and most reads are near the end. If the last id is 20, entry 17 is then three
    // places before the last. If ids are skipped, the entry can only be closer to the end than this guess.
    let (last_entry, _) = locations.last()?;
    let from_end = usize::try_from(last_entry.get().checked_sub(entry.get())?).ok()?;
    let guess = (locations.len() - 1).saturating_sub(from_end);
    let (guessed_entry, _) = locations[guess];
    if guessed_entry == entry {
        return Some(guess);
    }
    if guessed_entry > entry {
        return None;
    }

    let after_guess = locations[guess..].binary_search_by_key(&entry, |(id, _)| *id).ok()?;
    Some(guess + after_guess)
}

#[cfg(test)]
impl From<RecordLocation> for EntryLocation {
    fn from(record: RecordLocation) -> Self {
        Self { record, entries: 1 }
    }
}
