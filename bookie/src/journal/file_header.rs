//! The header of a journal file. Its format is described in the journal's documentation.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use inkfast_disk::BLOCK_BYTES;
use prost::Message;
use uuid::Uuid;

use super::buffer::AlignedBuffer;
use super::limits::FILE_HEADER_BYTES_MAX;
use super::position::JournalFileNumber;
use super::record;
use crate::proto;

/// The format version that this program writes.
const FORMAT: u32 = 2;
/// The format versions that it reads. Those of released programs stay.
pub(super) const FORMATS: RangeInclusive<u32> = 2..=FORMAT;
const MAGIC: &[u8; 8] = b"inkf-log";
/// The fields before the message.
const FIXED_BYTES: usize = 20;

/// Files, each with the offset at which its records end.
pub(super) type JournalFileEnds = BTreeMap<JournalFileNumber, u32>;

/// A file's header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JournalFileHeader {
    pub(super) journal: Uuid,
    pub(super) number: JournalFileNumber,
    /// The earlier files that were not dropped when this one was created.
    pub(super) earlier: JournalFileEnds,
}

/// A header that is not corrupt.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedHeader {
    Valid(JournalFileHeader),
    /// The header is sound and has this format version, which the program does not know.
    UnknownFormat(u32),
}

impl JournalFileHeader {
    /// Encodes the header, padded to whole blocks. Returns none if it lists too many files.
    pub(super) fn encode(&self) -> Option<AlignedBuffer> {
        // The number of each earlier file is stored as its difference from the previous one: 5, 6, 9 as 5, 1, 3.
        let mut differences = Vec::with_capacity(self.earlier.len());
        let mut previous = 0;
        for &JournalFileNumber(number) in self.earlier.keys() {
            differences.push(number - previous);
            previous = number;
        }

        let message = proto::Header {
            log: self.journal.as_bytes().to_vec(),
            number: self.number.0,
            earlier: differences,
            ends: self.earlier.values().copied().collect(),
        }
        .encode_to_vec();
        if FIXED_BYTES + message.len() > FILE_HEADER_BYTES_MAX {
            return None;
        }

        let mut checksummed = FORMAT.to_le_bytes().to_vec();
        checksummed.extend_from_slice(&record::length(&message).to_le_bytes());
        checksummed.extend_from_slice(&message);
        let checksum = crc32c::crc32c(&checksummed).to_le_bytes();
        Some(AlignedBuffer::padded(&[&MAGIC[..], &checksum, &checksummed].concat()))
    }

    /// Returns the length of the padded header that begins with these bytes; none if they are no
    /// header.
    pub(super) fn padded_bytes(bytes: &[u8]) -> Option<usize> {
        let (magic, rest) = bytes.split_first_chunk()?;
        let length = rest.get(8..12)?.try_into().ok().map(u32::from_le_bytes)?;
        let bytes = FIXED_BYTES + length as usize;
        let is_header = magic == MAGIC && bytes <= FILE_HEADER_BYTES_MAX;
        is_header.then(|| bytes.next_multiple_of(BLOCK_BYTES))
    }

    /// Returns `None` if the header is corrupt.
    pub(super) fn parse(bytes: &[u8]) -> Option<ParsedHeader> {
        let (magic, rest) = bytes.split_first_chunk()?;
        let (checksum, checksummed) = rest.split_first_chunk()?;
        let (format, rest) = checksummed.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let message = rest.get(..u32::from_le_bytes(*length) as usize)?;
        // The checksum covers the format and the length, of 4 bytes each, and the message, but not the padding.
        let checksummed = &checksummed[..8 + message.len()];
        if magic != MAGIC || u32::from_le_bytes(*checksum) != crc32c::crc32c(checksummed) {
            return None;
        }
        let format = u32::from_le_bytes(*format);
        if !FORMATS.contains(&format) {
            return Some(ParsedHeader::UnknownFormat(format));
        }

        let message = proto::Header::decode(message).ok()?;
        if message.earlier.len() != message.ends.len() {
            return None;
        }

        // File numbers are stored as differences: 5, 1, 3 means the files 5, 6 and 9.
        let mut earlier = JournalFileEnds::new();
        let mut number = 0_u32;
        for (difference, end) in message.earlier.into_iter().zip(message.ends) {
            number = number.checked_add(difference)?;
            earlier.insert(JournalFileNumber(number), end);
        }
        Some(ParsedHeader::Valid(Self {
            journal: Uuid::from_slice(&message.log).ok()?,
            number: JournalFileNumber(message.number),
            earlier,
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header() -> JournalFileHeader {
        let earlier = [1, 2, 4].map(|number| (JournalFileNumber(number), 4096 * number)).into();
        JournalFileHeader {
            journal: Uuid::from_u128(0x1234),
            number: JournalFileNumber(5),
            earlier,
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let bytes = header().encode().unwrap().bytes().to_vec();
        assert_eq!(bytes.len(), BLOCK_BYTES);
        assert_eq!(JournalFileHeader::parse(&bytes), Some(ParsedHeader::Valid(header())));
        let length = u32::from_le_bytes(bytes[16..20].try_into().unwrap()) as usize;
        for bit in 0..(FIXED_BYTES + length) * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(JournalFileHeader::parse(&flipped), None, "bit {bit}");
        }
    }

    proptest! {
        #[test]
        fn random_bytes_are_parsed_without_panic(bytes: Vec<u8>) {
            let bytes = [&MAGIC[..], &bytes].concat();
            prop_assert_eq!(JournalFileHeader::parse(&bytes), None);
            let _ = JournalFileHeader::padded_bytes(&bytes);
        }
    }
}
