//! The unit of reads: those entries of a run that a reader has asked for.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::{Payloads, Run, RunPart};
use crate::{Entry, EntryId};

/// One or more consecutive entries of a [`Run`]. It shares the memory of that run.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RunSlice {
    run: Run,
    ids: Range<EntryId>,
}

impl Run {
    /// Returns some of the entries. Returns none if the range is empty, or if the run lacks any of it.
    pub fn slice(&self, ids: Range<EntryId>) -> Option<RunSlice> {
        let is_within = self.first() <= ids.start && ids.end <= self.last().next();
        (is_within && !ids.is_empty()).then(|| RunSlice { run: self.clone(), ids })
    }
}

impl RunSlice {
    /// Returns the whole run, which may have further entries.
    pub const fn run(&self) -> &Run {
        &self.run
    }

    /// Returns the ids of the entries.
    pub const fn ids(&self) -> Range<EntryId> {
        self.ids.start..self.ids.end
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        distance(self.ids.start, self.ids.end)
    }

    /// Returns the entries' share of the size of the run.
    pub fn encoded_bytes(&self) -> usize {
        match (self.run.bytes().len(), usize::from(self.run.count())) {
            (bytes, count) if count == self.count() => bytes,
            (bytes, count) => (bytes * self.count()).div_ceil(count),
        }
    }

    /// Returns the entries before an id, which must not be the first one, and the others if there are any.
    pub fn split_at(mut self, id: EntryId) -> (Self, Option<Self>) {
        assert!(self.ids.start < id, "a slice of a run would be empty");
        let rest = self.run.slice(id..self.ids.end);
        self.ids.end = self.ids.end.min(id);
        (self, rest)
    }

    /// Returns the entries in ascending order, without unpacking them.
    pub fn parts(&self) -> impl Iterator<Item = RunPart<'_>> {
        self.run.parts().skip(distance(self.run.first(), self.ids.start)).take(self.count())
    }

    /// Returns the time that the entries share, and their payloads in ascending order, without copying them.
    #[inline]
    pub fn payloads(&self) -> (u64, impl Iterator<Item = Bytes>) {
        let (header, header_bytes) = self.run.header();
        let body = &self.run.bytes[header_bytes..];
        // The body of a single entry is its payload. That of a longer run has a size before each payload.
        let (single, packed) =
            if self.run.count == 1 { (Some(body), &[][..]) } else { (None, body) };
        let run_payloads = single.into_iter().chain(Payloads(packed));

        let entries_before = distance(self.run.first(), self.ids.start);
        let slice_payloads = run_payloads.skip(entries_before).take(self.count());
        (header.written_at_ms, slice_payloads.map(|payload| self.run.bytes.slice_ref(payload)))
    }

    /// Returns the entries in ascending order. They share the memory of the run.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.parts().map(|part| part.to_entry())
    }
}

impl From<Entry> for RunSlice {
    fn from(entry: Entry) -> Self {
        Self { ids: entry.id()..entry.id().next(), run: entry.into() }
    }
}

impl fmt::Debug for RunSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.ids;
        write!(f, "entries {start}..{end} of ledger {}", self.run.ledger())
    }
}

fn distance(from: EntryId, to: EntryId) -> usize {
    usize::try_from(to.get() - from.get()).expect("a run has few entries")
}
