//! The rows that reads have used, so that the next read needs no thread for blocking work.
//!
//! redb has a cache too, but cannot say whether a lookup would wait for the disk. A row here is always that of the last
//! commit: a commit removes the ledgers that it changes before it returns, and so before the store forgets its own copy
//! of the changes. A row that is not here proves nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_protocol::{EntryId, LedgerId};
use parking_lot::Mutex;

use super::checkpoint::StoredLedger;
use super::location::EntryLocation;

/// About the memory of a row, besides its locations or its fragment.
const ROW_BYTES: usize = 256;

pub(super) struct RowCache {
    bytes_max: usize,
    state: Mutex<State>,
}

/// Says which commits a transaction has certainly seen. Take it before the transaction begins.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

/// A ledger, and the last entry of a row of locations. The ledger's state has no entry.
type Key = (LedgerId, Option<EntryId>);

#[derive(Default)]
struct State {
    generation: Generation,
    rows: BTreeMap<Key, Row>,
    bytes: usize,
    /// The rows are evicted in the order of their keys, from this one on. So a scan displaces few others.
    evicted: Option<Key>,
}

enum Row {
    Ledger(Box<StoredLedger>),
    Locations(Arc<[Span]>),
}

/// Consecutive entries with one location.
struct Span {
    first: EntryId,
    last: EntryId,
    location: EntryLocation,
}

/// Finds the cached locations of one ledger's entries. It is fastest for ascending entries.
pub(crate) struct CachedLocations<'a> {
    cache: &'a RowCache,
    ledger: LedgerId,
    /// The row of the last entry that was found.
    row: Option<Arc<[Span]>>,
}

impl RowCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::default() }
    }

    pub(super) fn generation(&self) -> Generation {
        self.state.lock().generation
    }

    /// Removes the ledgers that a commit has changed, or may have.
    pub(super) fn on_commit(&self, changed: impl Iterator<Item = LedgerId>) {
        self.state.lock().generation.0 += 1;
        // Reads may take the lock between the ledgers.
        for id in changed {
            let State { rows, bytes, .. } = &mut *self.state.lock();
            let removed = rows.extract_if((id, None)..=(id, Some(EntryId::MAX)), |_, _| true);
            *bytes -= removed.map(|(_, row)| row.bytes()).sum::<usize>();
        }
    }

    pub(super) fn ledger<T>(
        &self,
        id: LedgerId,
        map: impl FnOnce(&StoredLedger) -> T,
    ) -> Option<T> {
        match self.state.lock().rows.get(&(id, None))? {
            Row::Ledger(stored) => Some(map(stored)),
            Row::Locations(_) => None,
        }
    }

    pub(super) const fn locations(&self, ledger: LedgerId) -> CachedLocations<'_> {
        CachedLocations { cache: self, ledger, row: None }
    }

    pub(super) fn insert_ledger(&self, read_in: Generation, id: LedgerId, stored: &StoredLedger) {
        self.insert(read_in, (id, None), Row::Ledger(Box::new(stored.clone())));
    }

    /// Keeps the ascending entries of one row.
    pub(super) fn insert_locations(
        &self,
        read_in: Generation,
        id: LedgerId,
        entries: &[(EntryId, EntryLocation)],
    ) {
        let Some(&(last, _)) = entries.last() else { return };
        let spans = entries.chunk_by(|one, next| one.1 == next.1 && one.0.next() == next.0);
        let spans =
            spans.map(|it| Span { first: it[0].0, last: it[it.len() - 1].0, location: it[0].1 });
        self.insert(read_in, (id, Some(last)), Row::Locations(spans.collect()));
    }

    fn insert(&self, read_in: Generation, key: Key, row: Row) {
        let State { generation, rows, bytes, evicted } = &mut *self.state.lock();
        // The row may be older than the latest commit.
        if *generation != read_in {
            return;
        }
        while *bytes + row.bytes() > self.bytes_max {
            let later = evicted.and_then(|evicted| rows.range(evicted..).next());
            let Some((&next, _)) = later.or_else(|| rows.first_key_value()) else { return };
            *bytes -= rows.remove(&next).map_or(0, |row| row.bytes());
            *evicted = Some(next);
        }
        *bytes += row.bytes();
        *bytes -= rows.insert(key, row).map_or(0, |replaced| replaced.bytes());
    }
}

impl Row {
    fn bytes(&self) -> usize {
        ROW_BYTES
            + match self {
                Self::Ledger(stored) => stored.writer.as_ref().map_or(0, |(_, it)| it.len()),
                Self::Locations(spans) => size_of_val::<[Span]>(spans),
            }
    }
}

impl CachedLocations<'_> {
    /// Returns the location of an entry if its row is in memory.
    pub(crate) fn find(&mut self, entry: EntryId) -> Option<EntryLocation> {
        let find_in = |row: &[Span]| {
            let span = row.get(row.partition_point(|span| span.last < entry))?;
            (span.first <= entry).then_some(span.location)
        };
        if let Some(location) = self.row.as_deref().and_then(find_in) {
            return Some(location);
        }

        let state = self.cache.state.lock();
        let ((ledger, _), Row::Locations(row)) =
            state.rows.range((self.ledger, Some(entry))..).next()?
        else {
            return None;
        };
        if *ledger != self.ledger {
            return None;
        }
        find_in(self.row.insert(Arc::clone(row)))
    }
}
