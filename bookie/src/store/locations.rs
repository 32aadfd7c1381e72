//! The locations of a ledger's entries, in memory.

use std::collections::BTreeMap;
use std::mem;

use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::{EntryId, Run};

use crate::index::{EntryLocation, index_of};
use crate::journal::RecordLocation;

/// A map from entries to their locations, made for entries that arrive mostly in ascending order.
#[derive(Default)]
pub(crate) struct Locations {
    ascending: Vec<(EntryId, EntryLocation)>,
    /// Entries that were inserted after a higher one.
    out_of_order: BTreeMap<EntryId, EntryLocation>,
}

impl Locations {
    pub(super) fn get(&self, entry: EntryId) -> Option<EntryLocation> {
        match index_of(&self.ascending, entry) {
            Some(index) => Some(self.ascending[index].1),
            None => self.out_of_order.get(&entry).copied(),
        }
    }

    /// Returns the lowest entry that is not below `from`.
    pub(super) fn first_from(&self, from: EntryId) -> Option<EntryId> {
        let index = self.ascending.partition_point(|(entry, _)| *entry < from);
        let ascending = self.ascending.get(index).map(|(entry, _)| *entry);
        let out_of_order = self.out_of_order.range(from..).next().map(|(entry, _)| *entry);
        [ascending, out_of_order].into_iter().flatten().min()
    }

    /// Sets the location of an entry, also if it has one already.
    pub(super) fn insert(&mut self, entry: EntryId, location: EntryLocation) {
        if self.is_after_all(entry) {
            return self.ascending.push((entry, location));
        }
        match index_of(&self.ascending, entry) {
            Some(index) => self.ascending[index].1 = location,
            None => {
                // An insertion into the middle of the vector would have to shift all higher entries.
                self.out_of_order.insert(entry, location);
            }
        }
    }

    /// Sets the location of the entries of a run.
    ///
    /// Usually the run follows all earlier entries, and is appended without a search.
    pub(super) fn insert_run(&mut self, run: &Run, record: RecordLocation) {
        let location = EntryLocation::of(run, record);
        let ids = run.ids();
        if self.is_after_all(run.first()) {
            self.ascending.extend(ids.map(|entry| (entry, location)));
        } else {
            for entry in ids {
                self.insert(entry, location);
            }
        }
    }

    pub(super) fn prefetch_end(&self) {
        self.ascending.last().map(Footprint::of).unwrap_or_default().prefetch();
    }

    /// Sorts the map, as [`as_slice`](Self::as_slice) requires.
    pub(super) fn sort(&mut self) {
        if !self.out_of_order.is_empty() {
            self.ascending.extend(mem::take(&mut self.out_of_order));
            self.ascending.sort_unstable_by_key(|(entry, _)| *entry);
        }
    }

    /// Returns all entries in ascending order. Call [`sort`](Self::sort) before.
    pub(super) fn as_slice(&self) -> &[(EntryId, EntryLocation)] {
        assert!(self.out_of_order.is_empty(), "the locations are not sorted");
        &self.ascending
    }

    pub(super) fn len(&self) -> usize {
        self.ascending.len() + self.out_of_order.len()
    }

    fn is_after_all(&self, entry: EntryId) -> bool {
        self.ascending.last().is_none_or(|(last, _)| *last < entry)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::journal::JournalFileNumber;

    proptest! {
        #[test]
        fn locations_are_a_map(inserts: Vec<(u8, u32)>) {
            let mut locations = Locations::default();
            let mut map = BTreeMap::new();
            for (entry, offset) in inserts {
                let entry = EntryId::new(entry.into());
                let file = JournalFileNumber::FIRST;
                let location = RecordLocation { file, offset, payload_bytes: 0 }.into();
                locations.insert(entry, location);
                map.insert(entry, location);
            }
            for entry in (0..=256).map(EntryId::new) {
                prop_assert_eq!(locations.get(entry), map.get(&entry).copied());
                prop_assert_eq!(locations.first_from(entry), map.range(entry..).next().map(|it| *it.0));
            }
            prop_assert_eq!(locations.len(), map.len());
            locations.sort();
            prop_assert_eq!(locations.as_slice(), map.into_iter().collect::<Vec<_>>());
        }
    }
}
