//! Packs entries into runs.

use bytes::{Buf, BufMut, BytesMut};

use super::{RUN_BYTES_MAX, RUN_ENTRIES_MAX, RUN_VERSION, Run, SIZE_BYTES};
use crate::entry::{ENTRY_HEADER_BYTES, VERSION, set_checksum};
use crate::{Entry, EntryHeader};

/// Larger entries gain too little from a run.
const PACKED_PAYLOAD_BYTES_MAX: usize = 4 << 10;

/// Packs entries into runs, and passes each run that is finished to a callback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RunBuilder {
    /// The headers of the first and of the last entry of the open run.
    open: Option<(EntryHeader, EntryHeader)>,
    /// Room for the header, and the payloads. Its spare capacity serves the next runs.
    buffer: BytesMut,
    count: u16,
    /// The size of the previous run, which the next probably has too.
    expected_bytes: usize,
}

impl RunBuilder {
    /// Creates a builder whose runs share one allocation, as long as they have at most this many bytes in all.
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { buffer: BytesMut::with_capacity(bytes), ..Self::default() }
    }

    /// Returns whether no run is open.
    pub const fn is_empty(&self) -> bool {
        self.open.is_none()
    }

    /// Adds an entry. If it cannot extend the open run, that is finished first. Panics as [`Entry::encode`] does.
    #[inline]
    pub fn push(&mut self, header: EntryHeader, payload: &[u8], mut on_finished: impl FnMut(Run)) {
        // In a run, each payload follows its size. `None` means that the payload is too large for a run.
        let packed_size = if payload.len() <= PACKED_PAYLOAD_BYTES_MAX {
            u16::try_from(payload.len()).ok()
        } else {
            None
        };
        let extends_run = packed_size.is_some() && self.continues(&header, payload.len());
        if !extends_run && let Some(run) = self.finish() {
            on_finished(run);
        }
        let Some(size) = packed_size else {
            // The payload is too large to share a run.
            on_finished(Entry::encode(header, payload).into());
            return;
        };

        match &mut self.open {
            Some((_, last)) => *last = header,
            None => self.begin(header, payload.len()),
        }
        self.buffer.put_u16_le(size);
        self.buffer.extend_from_slice(payload);
        self.count += 1;
    }

    /// Adds an entry that is encoded already. If it is large, or has header fields of a later version, it becomes a run
    /// of its own.
    pub fn push_entry(&mut self, entry: Entry, mut on_finished: impl FnMut(Run)) {
        let payload = entry.payload_bytes();
        if entry.header_bytes <= ENTRY_HEADER_BYTES && payload.len() <= PACKED_PAYLOAD_BYTES_MAX {
            return self.push(entry.header, payload, on_finished);
        }

        // The open run has the earlier entries, so it is passed on first.
        if let Some(run) = self.finish() {
            on_finished(run);
        }
        on_finished(entry.into());
    }

    /// Writes the header and the checksum of the open run, and returns the run. Returns `None` if no run is open.
    pub fn finish(&mut self) -> Option<Run> {
        let (first_header, _) = self.open.take()?;
        self.expected_bytes = self.buffer.len();
        let mut bytes = self.buffer.split();

        let version = if self.count > 1 { RUN_VERSION } else { VERSION };
        if version == VERSION {
            // A single entry has no size before its payload. Move the start forward, so that the header overwrites it.
            bytes.advance(SIZE_BYTES);
        }

        let encoded_header = first_header.encode(version, bytes.len() - ENTRY_HEADER_BYTES);
        bytes[..ENTRY_HEADER_BYTES].copy_from_slice(&encoded_header);
        set_checksum(&mut bytes);
        Some(Run::new(&first_header, self.count, bytes.freeze()))
    }

    /// Opens a run for its first entry, and leaves room for the header, which `finish` writes.
    fn begin(&mut self, header: EntryHeader, payload_bytes: usize) {
        assert!(
            header.last_add_confirmed < Some(header.entry),
            "the last add confirmed is not below the entry"
        );

        // The run is probably as large as the previous one, and must at least hold this entry.
        let capacity = self.expected_bytes.max(ENTRY_HEADER_BYTES + SIZE_BYTES + payload_bytes);
        if !self.buffer.try_reclaim(capacity) {
            self.buffer = BytesMut::with_capacity(capacity);
        }

        self.buffer.put_bytes(0, ENTRY_HEADER_BYTES);
        // The entry is both the first and the last of the run. The caller adds its payload, and counts it.
        self.open = Some((header, header));
        self.count = 0;
    }

    /// Returns whether an entry fits into the open run, and would be unpacked with the same header.
    #[inline]
    fn continues(&self, next: &EntryHeader, payload_bytes: usize) -> bool {
        let Some((_, last)) = &self.open else { return false };
        let Some(length) = last.length.checked_add(payload_bytes as u64) else { return false };
        let unpacked = EntryHeader { entry: last.entry.next(), length, ..*last };
        *next == unpacked
            && self.count < RUN_ENTRIES_MAX
            && self.buffer.len() + SIZE_BYTES + payload_bytes <= RUN_BYTES_MAX
    }
}
