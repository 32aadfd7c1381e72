//! The tail's actions and errors.

use super::StreamId;
#[cfg(doc)]
use super::Tail;
use crate::reader::UnreadableEntry;
use crate::{BookieId, EntryId, RunSlice};

/// An action that the tail's caller must execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TailAction {
    /// Open a push stream for a stripe. It replaces the stripe's earlier stream, if there is one.
    OpenStream {
        /// The new stream's id.
        stream: StreamId,
        /// The bookie that pushes the entries.
        bookie: BookieId,
        /// The stripe.
        stripe: usize,
        /// The first entry to push.
        from: EntryId,
        /// The last entry to push, or `None` while the fragment can still grow. All entries up to it are confirmed.
        to: Option<EntryId>,
    },
    /// Deliver entries to the user.
    Deliver(RunSlice),
    /// Read the metadata, and call [`Tail::on_metadata`]. The read must begin after this action.
    ReadMetadata,
    /// Call [`Tail::on_retry`] after a backoff.
    Retry,
    /// The ledger is closed, and all its entries are delivered. This is the last action.
    Done,
    /// The tail has failed. This is the last action.
    Fail(TailError),
}

/// An error that stops a tail before the end of its ledger.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum TailError {
    /// No bookie could return a confirmed entry.
    #[error(transparent)]
    Unreadable(#[from] UnreadableEntry),
    /// The ledger was deleted.
    #[error("the ledger was deleted")]
    Deleted,
}
