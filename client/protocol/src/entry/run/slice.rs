//! An entry as a reader receives it.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};

use super::{ENTRY_HEADER_BYTES, Entry, EntryHeader};
use crate::EntryId;

/// An entry whose checksum, or that of its [`Run`](super::Run), was verified. It shares the memory of that run.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct EntrySlice {
    pub(super) header: EntryHeader,
    /// The size of the encoded header in front of the payload. An entry of a run has none.
    pub(super) header_bytes: usize,
    pub(super) bytes: Bytes,
}

impl EntrySlice {
    /// Returns the entry's header.
    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Returns the entry's id.
    pub const fn id(&self) -> EntryId {
        self.header.entry
    }

    /// Returns the size of the entry if it is encoded separately.
    pub const fn encoded_bytes(&self) -> usize {
        self.bytes.len() + if self.header_bytes == 0 { ENTRY_HEADER_BYTES } else { 0 }
    }

    /// Returns the payload without copying it.
    pub fn into_payload(mut self) -> Bytes {
        self.bytes.advance(self.header_bytes);
        self.bytes
    }

    /// Encodes several entries, with one allocation for all that were part of a run.
    pub fn into_entries(slices: Vec<Self>) -> impl Iterator<Item = Entry> {
        let packed = slices.iter().filter(|slice| slice.header_bytes == 0);
        let mut buffer = BytesMut::with_capacity(packed.map(Self::encoded_bytes).sum());
        slices.into_iter().map(move |slice| slice.encode_in(&mut buffer))
    }

    fn encode_in(self, buffer: &mut BytesMut) -> Entry {
        match self {
            Self { header, header_bytes: 0, bytes } => Entry::encode_in(buffer, header, &bytes),
            Self { header, header_bytes, bytes } => Entry { header, header_bytes, bytes },
        }
    }
}

impl From<Entry> for EntrySlice {
    fn from(Entry { header, header_bytes, bytes }: Entry) -> Self {
        Self { header, header_bytes, bytes }
    }
}

impl From<EntrySlice> for Entry {
    fn from(slice: EntrySlice) -> Self {
        let bytes = if slice.header_bytes == 0 { slice.encoded_bytes() } else { 0 };
        slice.encode_in(&mut BytesMut::with_capacity(bytes))
    }
}

impl fmt::Debug for EntrySlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of ledger {}", self.header.entry, self.header.ledger)
    }
}
