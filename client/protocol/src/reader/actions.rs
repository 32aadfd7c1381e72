//! The reader's actions and errors.

#[cfg(doc)]
use super::Reader;
use crate::writer::list;
use crate::{BookieId, EntryId, Refusal, RunSlice, Stripes};

/// Identifies a request. Later requests of the same reader have higher ids.
pub type RequestId = u64;

/// An action that the reader's caller must execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReaderAction {
    /// Send a request. Pass its entries to [`Reader::on_entries`], and its end to [`Reader::on_finished`],
    /// [`Reader::on_refused`] or [`Reader::on_unresponsive`].
    Request(Request),
    /// End a request, because another bookie has responded first.
    Cancel(RequestId),
    /// Deliver entries to the user, and call [`Reader::on_taken`] when the user has them.
    Deliver(RunSlice),
    /// All entries are delivered. This is the last action.
    Done,
    /// The next entry cannot be read. This is the last action.
    Fail(UnreadableEntry),
}

/// A request for the entries of some stripes within a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// The request's id.
    pub id: RequestId,
    /// The bookie to ask.
    pub bookie: BookieId,
    /// The first entry.
    pub from: EntryId,
    /// The last entry of the range, which need not be in one of the stripes.
    pub to: EntryId,
    /// The stripes.
    pub stripes: Stripes,
    /// The bookie stops when it has sent this many bytes. The last entry or run may exceed them.
    pub credit: u64,
    /// Whether the entries are probably few bytes, or the whole read is for one entry.
    pub is_short: bool,
}

/// An entry that no bookie of its write set could return.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("entry {entry} cannot be read: {}", list(refusals))]
pub struct UnreadableEntry {
    /// The entry's id.
    pub entry: EntryId,
    /// The error of each bookie.
    pub refusals: Vec<(BookieId, Refusal)>,
}
