//! Several entries that are added or acknowledged together.

use std::slice;
use std::sync::Arc;

use crate::{Entry, EntryId};

/// One or more entries of a ledger, in ascending id order. The ids need not be consecutive. Cloning is
/// cheap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EntryBatch(Entries);

/// A single entry needs no allocation: with many ledgers, most batches have only one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Entries {
    One(Entry),
    Many(Arc<[Entry]>),
}

impl EntryBatch {
    /// Creates a batch, or returns `None` if there are no entries or their ids are not strictly ascending.
    pub fn new(entries: impl IntoIterator<Item = Entry>) -> Option<Self> {
        let mut entries = entries.into_iter();
        let first = entries.next()?;
        let Some(second) = entries.next() else { return Some(first.into()) };
        let entries: Arc<[Entry]> = [first, second].into_iter().chain(entries).collect();
        let is_sorted = entries.is_sorted_by(|one, next| one.id() < next.id());
        is_sorted.then_some(Self(Entries::Many(entries)))
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[Entry] {
        match &self.0 {
            Entries::One(entry) => slice::from_ref(entry),
            Entries::Many(entries) => entries,
        }
    }

    /// Returns the entry with the lowest id.
    pub fn first(&self) -> &Entry {
        &self.entries()[0]
    }

    /// Returns the entry with the highest id.
    pub fn last(&self) -> &Entry {
        &self.entries()[self.entries().len() - 1]
    }

    /// Returns the entry with the given id, if the batch contains it.
    pub fn get(&self, id: EntryId) -> Option<&Entry> {
        let entries = self.entries();
        entries.binary_search_by_key(&id, Entry::id).ok().map(|index| &entries[index])
    }
}

impl From<Entry> for EntryBatch {
    fn from(entry: Entry) -> Self {
        Self(Entries::One(entry))
    }
}
