//! Entries with their locations, and the search for those of a range.
//!
//! A *run* is one or more consecutive entries in one record. A `LocatedRun` is the part of it that a read needs.

use std::ops::Range;

use inkfast_protocol::{ENTRY_HEADER_BYTES, EntryId, Refusal, Stripes};

use super::ledgers::Ledger;
use crate::index::EntryLocation;

/// A record counts as at least this many bytes of a search, which bounds the number of records.
const RECORD_BYTES_MIN: u64 = 256;
/// The same for a missing entry. A client turns to another bookie at the first one.
const MISSING_BYTES: u64 = 16 << 10;

/// An entry with its location, or with the reason why it has none.
pub(crate) type LocatedEntry = (EntryId, Result<EntryLocation, Refusal>);

/// Where the entries of a short read are.
pub(crate) enum ShortLookup {
    Found(Vec<LocatedRun>),
    /// The index may have them, in rows that are not in memory.
    NotCached,
    /// The ledger is deleted or is another one, or the entries are too large or not all here.
    Declined,
}

/// Evenly spaced entries that one read of a record returns, or one entry that has no location.
#[derive(Clone, Debug)]
pub(crate) struct LocatedRun {
    first: EntryId,
    pub(super) count: u16,
    step: u64,
    pub(super) location: Result<EntryLocation, Refusal>,
}

impl LocatedRun {
    fn one((first, location): LocatedEntry) -> Self {
        Self { first, count: 1, step: 0, location }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = EntryId> + use<> {
        let first = self.first.get();
        let step = self.step;
        (0..u64::from(self.count)).map(move |index| EntryId::new(first + index * step))
    }

    /// Returns the ids, unless there are gaps between them.
    pub(super) fn consecutive_ids(&self) -> Option<Range<EntryId>> {
        (self.step <= 1).then(|| self.first..EntryId::new(self.first.get() + u64::from(self.count)))
    }

    /// Returns the most memory that reading the entries takes.
    pub(super) fn read_bytes(&self) -> usize {
        let Ok(location) = self.location else { return 0 };
        let headers = if location.is_packed() { usize::from(self.count) } else { 0 };
        location.record.payload_bytes as usize + headers * ENTRY_HEADER_BYTES
    }

    /// Adds an entry if it is the next one in the same record, and returns whether it is.
    fn extend(&mut self, entry: EntryId, location: EntryLocation) -> bool {
        // An entry that is not above the first one gets the distance 0, and never joins the run.
        let distance = entry.get().saturating_sub(self.first.get());
        // The second entry sets the spacing: after entries 10 and 13, only entry 16 can follow.
        let step = if self.count == 1 { distance } else { self.step };
        let is_same_record =
            self.location.as_ref().is_ok_and(|run_location| *run_location == location);
        let next_distance = step.checked_mul(self.count.into());
        let is_next = is_same_record && step > 0 && next_distance == Some(distance);

        if is_next {
            self.count += 1;
            self.step = step;
        }
        is_next
    }
}

/// Groups the entries that are read together, and keeps their order.
pub(crate) fn into_runs(entries: Vec<LocatedEntry>) -> Vec<LocatedRun> {
    let mut runs = Vec::<LocatedRun>::new();
    for (entry, location) in entries {
        let has_joined_run = match (runs.last_mut(), &location) {
            (Some(run), Ok(location)) => run.extend(entry, *location),
            (None, _) | (_, Err(_)) => false,
        };
        if !has_joined_run {
            runs.push(LocatedRun::one((entry, location)));
        }
    }
    runs
}

/// A search for the entries of some stripes of a range. It stops after a number of bytes, but not within a record.
pub(crate) struct RangeSearch {
    next: u64,
    last: u64,
    stripes: Stripes,
    bytes_left: u64,
    has_ended: bool,
    runs: Vec<LocatedRun>,
}

impl RangeSearch {
    /// # Panics
    /// If the search is for no entry or no byte, or if `first` is in none of its stripes.
    pub(crate) fn new(first: u64, last: u64, stripes: Stripes, bytes: u64) -> Self {
        assert!(first <= last && stripes.contains(first) && bytes > 0, "the search is empty");
        Self { next: first, last, stripes, bytes_left: bytes, has_ended: false, runs: Vec::new() }
    }

    pub(super) const fn next(&self) -> EntryId {
        EntryId::new(self.next)
    }

    /// Takes the next entries for as long as `find` knows their locations.
    pub(super) fn take_while(&mut self, mut find: impl FnMut(EntryId) -> Option<EntryLocation>) {
        while find(self.next()).is_some_and(|location| self.push(Some(location))) {}
    }

    /// Takes the first entries if they are in memory. Otherwise the search ends before any entry in memory, because
    /// the index may have no location for that one, or an older one.
    pub(super) fn in_memory(&mut self, ledger: &Ledger) {
        self.take_while(|entry| ledger.find(entry));
        if self.runs.is_empty()
            && let Some(in_memory) = ledger.first_from(self.next())
        {
            // For example, if the search is for 10 to 30, and memory begins at 25, the index is asked for 10 to 24.
            self.last = self.last.min(in_memory.get() - 1);
        }
    }

    /// Takes the next entry that the index has. Those that it has skipped are missing. Returns whether to continue.
    ///
    /// For example, if the search wants 10, 13, 16 and so on, entry 16 shows that 10 and 13 are missing. Entry 14 shows
    /// the same, but is not taken, because it belongs to another stripe.
    pub(super) fn in_index(&mut self, entry: EntryId, location: EntryLocation) -> bool {
        while self.next <= entry.get() {
            let next_location = if self.next == entry.get() { Some(location) } else { None };
            let may_continue = self.push(next_location);
            if !may_continue {
                return false;
            }
        }
        true
    }

    /// Notes that the index has no further entry that the search wants.
    pub(super) fn after_index(&mut self) {
        while self.push(None) {}
    }

    pub(super) const fn has_found(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Returns whether the search has reached its last entry, or its limit of bytes.
    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns whether the search has reached its last entry.
    pub(super) fn has_found_all(&self) -> bool {
        let last_found = self.runs.last().and_then(|run| run.ids().last());
        last_found.is_some_and(|entry| self.stripes.first_from(entry.next().get()) > self.last)
    }

    pub(super) fn has_missing(&self) -> bool {
        self.runs.iter().any(|run| run.location.is_err())
    }

    /// Returns the entries, with this refusal for those that are missing.
    pub(super) fn finish(mut self, missing: &Refusal) -> Vec<LocatedRun> {
        for run in &mut self.runs {
            if let Err(refusal) = &mut run.location {
                refusal.clone_from(missing);
            }
        }
        self.runs
    }

    /// Adds the next entry, as missing if it has no location, unless the search has ended. Returns whether the search
    /// may continue.
    fn push(&mut self, location: Option<EntryLocation>) -> bool {
        let entry = self.next();
        if self.has_ended {
            return false;
        }

        let has_joined_run = match (self.runs.last_mut(), location) {
            (Some(run), Some(location)) => run.extend(entry, location),
            _ => false,
        };
        // Only a new run counts against the limit, so the search never stops within a record.
        if !has_joined_run {
            if self.bytes_left == 0 {
                self.has_ended = true;
                return false;
            }
            let cost_bytes =
                location.map_or(MISSING_BYTES, |location| location.record.payload_bytes.into());
            self.bytes_left = self.bytes_left.saturating_sub(cost_bytes.max(RECORD_BYTES_MIN));
            // This refusal is a placeholder, which `finish` replaces with the real reason.
            let location = location.ok_or_else(|| Refusal::Unknown(String::new()));
            self.runs.push(LocatedRun::one((entry, location)));
        }

        let next = self.next.checked_add(1).map(|after| self.stripes.first_from(after));
        match next.filter(|next| *next <= self.last) {
            Some(next) => self.next = next,
            None => self.has_ended = true,
        }
        !self.has_ended
    }
}
