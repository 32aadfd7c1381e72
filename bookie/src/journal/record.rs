//! The encoding of one record. Its format is described in the journal's documentation.

use bytes::{Buf, BufMut};
use inkfast_disk::BLOCK_BYTES;
use uuid::Uuid;

use super::position::{JournalFileNumber, RecordLocation};

/// The maximum size of a record's payload.
pub const PAYLOAD_BYTES_MAX: usize = 17 << 20;

pub(super) const HEADER_BYTES: usize = 24;
/// Every record begins at a multiple of this.
pub(super) const ALIGNMENT: usize = 8;
/// Marks the last record of a batch.
pub(super) const FLAG_LAST: u8 = 1;

/// The kind of the records that drop a file, whose number is the payload. It is the only kind
/// that the journal itself reads.
pub(crate) const KIND_DROPPED: u8 = u8::MAX;

/// The checksum state after the journal's UUID and the file's number, with which the checksums of
/// the file's records begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChecksumSeed(u32);

impl ChecksumSeed {
    pub(super) fn new(journal: Uuid, file: JournalFileNumber) -> Self {
        let seed = crc32c::crc32c(journal.as_bytes());
        Self(crc32c::crc32c_append(seed, &file.0.to_le_bytes()))
    }

    /// Computes the checksum of a stored record.
    fn checksum(self, offset: u32, stored: &[u8]) -> u32 {
        // The address is part of the checksum: a record that this file held under an earlier number,
        // or that the disk returns from a wrong offset, is invalid.
        let seed = crc32c::crc32c_append(self.0, &offset.to_le_bytes());
        crc32c::crc32c_append(seed, &stored[4..])
    }
}

/// Identifies the batch that a record was written with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchId {
    pub(super) sequence: u64,
    /// The offset of the batch's first record.
    pub(super) start: u32,
}

/// The header of a record, without the checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) payload_bytes: u32,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) batch: BatchId,
}

impl RecordHeader {
    /// Parses the header of a record that may begin at `offset`; none if its values are impossible.
    /// Only [`is_valid`] proves that there is a record.
    pub(super) fn parse(mut bytes: &[u8], offset: u32) -> Option<Self> {
        if bytes.len() < HEADER_BYTES {
            return None;
        }
        // We skip the checksum here, and two unused bytes after the flags.
        bytes.advance(4);
        let payload_bytes = bytes.get_u32_le();
        let kind = bytes.get_u8();
        let flags = bytes.get_u8();
        bytes.advance(2);
        let batch = BatchId { start: bytes.get_u32_le(), sequence: bytes.get_u64_le() };
        // A record cannot precede the start of its batch, and batches are numbered from 1.
        let is_possible = payload_bytes as usize <= PAYLOAD_BYTES_MAX
            && batch.start <= offset
            && batch.sequence > 0;
        is_possible.then_some(Self { payload_bytes, kind, flags, batch })
    }

    /// Returns the offset at which the next record begins, after a record at `offset`.
    pub(super) fn next_offset(self, offset: u32) -> u32 {
        let bytes = stored_bytes(self.payload_bytes as usize);
        let alignment = if self.flags & FLAG_LAST == 0 { ALIGNMENT } else { BLOCK_BYTES };
        let next = (offset as usize + bytes).next_multiple_of(alignment);
        u32::try_from(next).expect("journal files are limited")
    }
}

impl RecordLocation {
    /// Returns how many bytes the record takes in its file.
    pub(crate) fn stored_bytes(self) -> u32 {
        let bytes = stored_bytes(self.payload_bytes as usize);
        u32::try_from(bytes).expect("payloads are limited")
    }

    /// Returns the offset at which the record ends.
    pub(super) fn end(self) -> u32 {
        self.offset + self.stored_bytes()
    }
}

/// Returns whether these bytes are the record that was written at `offset`.
pub(super) fn is_valid(seed: ChecksumSeed, offset: u32, stored: &[u8]) -> bool {
    stored.len() >= HEADER_BYTES && (&stored[..4]).get_u32_le() == seed.checksum(offset, stored)
}

/// Returns how many bytes a record takes in the journal.
pub(super) fn stored_bytes(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGNMENT)
}

/// Returns a length as it is stored. Payloads, batches and headers are limited, so it always fits.
pub(super) fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("payloads and batches are limited")
}

/// Encodes a record at `start` in the buffer of its batch. Returns where the record ends.
pub(super) fn encode(
    batch: &mut [u8],
    start: usize,
    seed: ChecksumSeed,
    header: RecordHeader,
    payload: &[u8],
) -> usize {
    let offset_in_file = header.batch.start + length(&batch[..start]);
    let end = start + stored_bytes(payload.len());
    let stored = &mut batch[start..end];
    // The first four bytes are for the checksum.
    let mut fields = &mut stored[4..];
    fields.put_u32_le(header.payload_bytes);
    fields.put_u8(header.kind);
    fields.put_u8(header.flags);
    // These two bytes are unused.
    fields.put_u16_le(0);
    fields.put_u32_le(header.batch.start);
    fields.put_u64_le(header.batch.sequence);
    fields.put_slice(payload);
    // The rest is padding. The checksum covers it, and the buffer may still hold an earlier batch.
    fields.fill(0);

    let checksum = seed.checksum(offset_in_file, stored);
    stored[..4].copy_from_slice(&checksum.to_le_bytes());
    end
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seed() -> ChecksumSeed {
        ChecksumSeed::new(Uuid::from_u128(7), JournalFileNumber(3))
    }

    proptest! {
        #[test]
        fn random_bytes_are_parsed_without_panic(bytes: Vec<u8>, offset: u32) {
            if let Some(header) = RecordHeader::parse(&bytes, offset) {
                prop_assert!(header.payload_bytes as usize <= PAYLOAD_BYTES_MAX);
            }
            prop_assert!(!is_valid(seed(), offset, &bytes));
        }

        #[test]
        fn a_record_is_valid_only_at_its_own_address(
            payload: Vec<u8>, kind: u8, sequence in 1u64.., block in 0u32..1 << 16,
        ) {
            let start = block * length(&[0; BLOCK_BYTES]);
            let batch = BatchId { sequence, start };
            let mut buffer = vec![0xff; BLOCK_BYTES];
            let first = RecordHeader { payload_bytes: 5, kind: 0, flags: 0, batch };
            let first_bytes = encode(&mut buffer, 0, seed(), first, b"first");
            let offset = start + length(&buffer[..first_bytes]);
            let payload_bytes = length(&payload);
            let header = RecordHeader { payload_bytes, kind, flags: FLAG_LAST, batch };
            let end = encode(&mut buffer, first_bytes, seed(), header, &payload);
            let stored = &buffer[first_bytes..end];

            prop_assert_eq!(RecordHeader::parse(stored, offset).unwrap(), header);
            prop_assert_eq!(stored_bytes(payload.len()), stored.len());
            prop_assert_eq!(first.next_offset(start), offset);
            prop_assert_eq!(header.next_offset(offset) as usize % BLOCK_BYTES, 0);
            prop_assert!(is_valid(seed(), offset, stored));
            prop_assert!(!is_valid(seed(), offset + 8, stored));
            for other in [
                ChecksumSeed::new(Uuid::from_u128(8), JournalFileNumber(3)),
                ChecksumSeed::new(Uuid::from_u128(7), JournalFileNumber(4)),
            ] {
                prop_assert!(!is_valid(other, offset, stored));
            }
        }
    }
}
