//! Appends: records on their way into the journal, and their locations once they are durable.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::position::{JournalFileNumber, JournalPosition, RecordLocation};
use super::record::{self, KIND_DROPPED};

/// Records that are written together.
#[derive(Debug)]
pub struct Append<T> {
    /// The kind of all payloads; opaque to the journal.
    pub kind: u8,
    /// One payload per record. Together they may occupy at most
    /// [`APPEND_BYTES_MAX`](super::APPEND_BYTES_MAX) in the journal, and each is limited to
    /// [`PAYLOAD_BYTES_MAX`](super::PAYLOAD_BYTES_MAX).
    ///
    /// An append without payloads is a barrier: it writes nothing, and completes once all earlier
    /// appends are durable.
    pub payloads: SmallVec<Bytes, 1>,
    /// Returned together with the records' locations.
    pub token: T,
}

impl<T> Append<T> {
    /// Creates an append that drops a file, which must have no live records. Once the append is
    /// durable, the file is deleted or reused.
    pub fn drop_file(number: JournalFileNumber, token: T) -> Self {
        let payload = Bytes::copy_from_slice(&number.0.to_le_bytes());
        Self { kind: KIND_DROPPED, payloads: SmallVec::from([payload]), token }
    }

    /// Creates an append that seals the active file, so that it can be dropped. Records pushed
    /// afterwards go to later files. Writes no record.
    pub fn end_file(token: T) -> Self {
        Self { kind: KIND_DROPPED, payloads: SmallVec::new(), token }
    }

    /// Returns whether this append was created by [`end_file`](Self::end_file).
    pub(super) fn ends_file(&self) -> bool {
        self.payloads.is_empty() && self.kind == KIND_DROPPED
    }

    /// Returns how many bytes the records take in the journal.
    pub(super) fn stored_bytes(&self) -> usize {
        self.payloads.iter().map(|payload| record::stored_bytes(payload.len())).sum()
    }
}

/// A durable batch.
#[derive(Debug, PartialEq, Eq)]
pub struct DurableBatch<T> {
    /// The appends, in the order in which they were pushed.
    pub appends: Vec<DurableAppend<T>>,
    /// The position after the batch.
    pub position: JournalPosition,
    /// The batch as it was written, which ends at `position`; empty if it has no records.
    pub(crate) bytes: Bytes,
    /// How long the commit took, without the wait in the queue. The write task sets it.
    pub(crate) took: Duration,
}

/// An append whose records are durable.
#[derive(Debug, PartialEq, Eq)]
pub struct DurableAppend<T> {
    /// The token of the append.
    pub token: T,
    /// The location of each record.
    pub locations: SmallVec<RecordLocation, 1>,
}
