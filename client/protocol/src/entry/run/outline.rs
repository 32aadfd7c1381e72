//! Verifies some entries of a run without reading the others.
//!
//! The checksum of a run covers up to 16 KiB. Whoever has verified it once can keep an *outline*, with the state of the
//! checksum at about every KiB. The bytes between two such *marks* are intact if they turn the first state into the
//! second one.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

use super::{Payloads, RUN_BYTES_MAX, RUN_VERSION, SIZE_BYTES, count_packed};
use crate::entry::{CRC_BYTES, ENTRY_HEADER_BYTES, VERSION, set_checksum, u32_at};
use crate::{EntryHeader, EntryId, LedgerId};

/// The least distance between two marks, except before the last one.
const MARK_DISTANCE_BYTES: usize = 1 << 10;
const MARKS_MAX: usize = RUN_BYTES_MAX / MARK_DISTANCE_BYTES + 1;

/// The header of a run of several entries, and its marks. Its size does not depend on the run.
#[derive(Clone, Debug)]
pub struct RunOutline {
    /// The header of the first entry, but with the ledger's length before that entry.
    header: EntryHeader,
    /// The first mark precedes all entries. The last one follows them, and is repeated to fill the array.
    marks: [Mark; MARKS_MAX],
}

/// A place between two entries.
#[derive(Clone, Copy, Debug)]
struct Mark {
    entries_before: u16,
    offset: u16,
    /// The checksum of the run's bytes before this place.
    checksum: u32,
}

/// Some consecutive entries of a run, and how to verify them.
#[derive(Clone, Debug)]
pub struct RunExcerpt {
    /// The header of the outline.
    header: EntryHeader,
    from: Mark,
    to: Mark,
    /// The entries, counted from the start of the run.
    wanted: Range<u16>,
}

impl RunOutline {
    /// Returns `None` unless the bytes are an intact run of several entries.
    pub fn of(run: &[u8]) -> Option<Self> {
        let (encoded_header, packed) = run.split_at_checked(ENTRY_HEADER_BYTES)?;
        let (mut header, header_bytes) = EntryHeader::parse(run).ok()?;
        let is_packed = encoded_header[CRC_BYTES..].starts_with(&[RUN_VERSION, 0])
            && header_bytes == ENTRY_HEADER_BYTES
            && run.len() <= RUN_BYTES_MAX;
        if !is_packed {
            return None;
        }
        count_packed(&header, packed)?;
        // A writer may have stored any length, and wrapping keeps it exact.
        header.length = header.length.wrapping_sub(Payloads(packed).next()?.len() as u64);

        let mut mark = Mark {
            entries_before: 0,
            offset: u16::try_from(ENTRY_HEADER_BYTES).ok()?,
            checksum: crc32c::crc32c(&encoded_header[CRC_BYTES..]),
        };
        let mut marks = [mark; MARKS_MAX];
        let mut mark_count = 1;
        let mut end = ENTRY_HEADER_BYTES;
        for (entries_before, payload) in (1..).zip(Payloads(packed)) {
            end += SIZE_BYTES + payload.len();
            let unmarked = &run[mark.offset.into()..end];
            if unmarked.len() >= MARK_DISTANCE_BYTES || end == run.len() {
                let checksum = crc32c::crc32c_append(mark.checksum, unmarked);
                mark = Mark { entries_before, offset: u16::try_from(end).ok()?, checksum };
                marks[mark_count..].fill(mark);
                mark_count += 1;
            }
        }
        (mark.checksum == u32_at(run, 0)).then_some(Self { header, marks })
    }

    /// Returns `None` if there are no such entries in the run.
    pub fn excerpt(&self, ledger: LedgerId, ids: Range<EntryId>) -> Option<RunExcerpt> {
        if ledger != self.header.ledger || ids.is_empty() {
            return None;
        }
        let index =
            |id: EntryId| u16::try_from(id.get().checked_sub(self.header.entry.get())?).ok();
        let wanted = index(ids.start)?..index(ids.end)?;
        let from = *self.marks.iter().rfind(|mark| mark.entries_before <= wanted.start)?;
        let to = *self.marks.iter().find(|mark| mark.entries_before >= wanted.end)?;
        Some(RunExcerpt { header: self.header, from, to, wanted })
    }
}

impl RunExcerpt {
    /// Returns which bytes of the run [`encode`](Self::encode) needs.
    pub fn needed_bytes(&self) -> Range<u16> {
        self.from.offset..self.to.offset
    }

    /// Encodes the entries as a run of their own, after `headroom` zeros. Returns `None` if the needed bytes have changed.
    pub fn encode(&self, needed: &[u8], headroom: usize) -> Option<BytesMut> {
        // The entries get a new checksum, which would hide corruption.
        if needed.len() != self.needed_bytes().len()
            || crc32c::crc32c_append(self.from.checksum, needed) != self.to.checksum
        {
            return None;
        }

        let mut payloads = Payloads(needed);
        for _ in self.from.entries_before..self.wanted.start {
            payloads.next()?;
        }
        let Payloads(from_first) = payloads;
        let first_payload = payloads.next()?;
        for _ in 1..self.wanted.len() {
            payloads.next()?;
        }
        // A single entry has no size before its payload.
        let (version, body) = match self.wanted.len() {
            1 => (VERSION, first_payload),
            _ => (RUN_VERSION, &from_first[..from_first.len() - payloads.0.len()]),
        };

        // For example, entry 3 of a run begins 306 bytes after its header. Six of these are sizes, so the ledger has
        // grown by 300 bytes before that entry.
        let first_offset = usize::from(self.to.offset) - from_first.len() - ENTRY_HEADER_BYTES;
        let bytes_before = first_offset - usize::from(self.wanted.start) * SIZE_BYTES;
        let header = EntryHeader {
            entry: EntryId::new(self.header.entry.get() + u64::from(self.wanted.start)),
            length: self.header.length.wrapping_add((bytes_before + first_payload.len()) as u64),
            ..self.header
        };
        let mut encoded = BytesMut::with_capacity(headroom + ENTRY_HEADER_BYTES + body.len());
        encoded.put_bytes(0, headroom);
        encoded.extend_from_slice(&header.encode(version, body.len()));
        encoded.extend_from_slice(body);
        set_checksum(&mut encoded[headroom..]);
        Some(encoded)
    }
}
