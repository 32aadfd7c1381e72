//! The tail's actions.

use super::StreamId;
#[cfg(doc)]
use super::Tail;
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
    /// Call [`Tail::on_retry`] after a backoff.
    Retry,
    /// The ledger is closed, and all its entries are delivered. This is the last action.
    Done,
    /// No bookie pushes the next entry, although it is confirmed. Read the entries up to this one as a range, and then
    /// [`resume`](Tail::resume). This is the last action.
    ReadRange(EntryId),
    /// The ledger was deleted. This is the last action.
    Deleted,
}
