//! The binary format of an entry.
//!
//! The writer encodes an entry, and every reader verifies these bytes. On disk and between the processes,
//! small entries share one header in a [`Run`].
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC32C of all following bytes |
//! | 4 | 1 | format version, 1 |
//! | 5 | 1 | flags, 0; readers reject entries with unknown flags |
//! | 6 | 2 | header size, 52; later versions may append header fields, which older readers skip |
//! | 8 | 8 | ledger id |
//! | 16 | 8 | entry id |
//! | 24 | 8 | last add confirmed, plus one; 0 if no entry was confirmed |
//! | 32 | 8 | the ledger's length in payload bytes, including this entry |
//! | 40 | 8 | Unix time in milliseconds by the writer's clock, never before that of the previous entry; safety does not depend on it |
//! | 48 | 4 | payload size in bytes |
//! | 52 | | payload |
//!
//! Numbers are little-endian.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{EntryId, LedgerId};

pub use batch::EntryBatch;
pub use run::{Run, RunBuilder, RunExcerpt, RunOutline, RunPart, RunSlice};

mod batch;
mod run;

/// The maximum payload size of an entry, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The size of the entry header that this version writes, in bytes.
pub const ENTRY_HEADER_BYTES: usize = 52;

/// The format version of a single entry. Released versions must stay readable.
const VERSION: u8 = 1;
const CRC_BYTES: usize = 4;
/// The maximum header size of future versions.
const HEADER_BYTES_MAX: usize = 1024;

/// The maximum size of an encoded entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = HEADER_BYTES_MAX + PAYLOAD_BYTES_MAX;

/// The fields that a writer stores with each payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EntryHeader {
    /// The ledger that the entry belongs to.
    pub ledger: LedgerId,
    /// The entry's id.
    pub entry: EntryId,
    /// The highest confirmed entry at the time this entry was appended. Always lower than this entry's id.
    pub last_add_confirmed: Option<EntryId>,
    /// The ledger's length in payload bytes, including this entry.
    pub length: u64,
    /// The time of the append, as Unix time in milliseconds by the writer's clock. It never decreases within a
    /// ledger. The protocol's safety does not depend on it.
    pub written_at_ms: u64,
}

/// An entry of a ledger: its [id](Self::id) and its [payload](Self::payload). Its checksum has been verified.
///
/// Clones share the underlying buffer. Entries are equal if their headers and payloads are equal.
#[derive(Clone)]
pub struct Entry {
    header: EntryHeader,
    /// This is 0 for an entry of a longer run, which borrows only its payload from that.
    header_bytes: usize,
    bytes: Bytes,
}

/// An error from decoding an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The bytes are corrupt, or are not an entry.
    #[error("corrupt entry: {0}")]
    Corrupt(&'static str),
    /// The entry was written by a newer version of Inkfast.
    #[error("entry was written by a newer version ({0}): upgrade this process")]
    TooNew(String),
}

impl EntryHeader {
    /// Appends the encoded entry with this header to a buffer.
    fn write_entry(&self, payload: &[u8], buffer: &mut BytesMut) {
        let start = buffer.len();
        buffer.extend_from_slice(&self.encode(VERSION, payload.len()));
        buffer.extend_from_slice(payload);
        set_checksum(&mut buffer[start..]);
    }

    /// Encodes the header, except for its checksum.
    fn encode(&self, version: u8, payload_bytes: usize) -> [u8; ENTRY_HEADER_BYTES] {
        let mut encoded = [0; ENTRY_HEADER_BYTES];
        let mut fields = &mut encoded[CRC_BYTES..];
        fields.put_u8(version);
        fields.put_u8(0);
        fields.put_u16_le(u16::try_from(ENTRY_HEADER_BYTES).unwrap_or(u16::MAX));
        fields.put_u64_le(self.ledger.get());
        fields.put_u64_le(self.entry.get());
        fields.put_u64_le(self.last_add_confirmed.map_or(0, |lac| lac.get() + 1));
        fields.put_u64_le(self.length);
        fields.put_u64_le(self.written_at_ms);
        fields.put_u32_le(u32::try_from(payload_bytes).unwrap_or(u32::MAX));
        encoded
    }

    /// Verifies the checksum and the fields of an entry or a run. Returns the header and its size.
    fn verify(bytes: &[u8], versions: RangeInclusive<u8>) -> Result<(Self, usize), EntryError> {
        if bytes.len() < ENTRY_HEADER_BYTES || bytes.len() > ENTRY_BYTES_MAX {
            return Err(EntryError::Corrupt("invalid size"));
        }
        if crc32c::crc32c(&bytes[CRC_BYTES..]) != u32_at(bytes, 0) {
            return Err(EntryError::Corrupt("checksum mismatch"));
        }

        // The checksum matches, so an unknown version or flag comes from a newer writer, and not from corruption.
        let version = bytes[4];
        let flags = bytes[5];
        if !versions.contains(&version) || flags != 0 {
            return Err(EntryError::TooNew(format!("version {version}, flags {flags}")));
        }
        Self::parse(bytes)
    }

    /// Reads the fields at the offsets in this module's table, and checks their ranges, but not the checksum. Returns
    /// the header and its size.
    fn parse(bytes: &[u8]) -> Result<(Self, usize), EntryError> {
        let header_bytes = usize::from(u16::from_le_bytes([bytes[6], bytes[7]]));
        let payload_bytes = u32_at(bytes, 48) as usize;
        if !(ENTRY_HEADER_BYTES..=HEADER_BYTES_MAX).contains(&header_bytes)
            || header_bytes + payload_bytes != bytes.len()
            || payload_bytes > PAYLOAD_BYTES_MAX
        {
            return Err(EntryError::Corrupt(
                "the header and payload lengths do not match the size",
            ));
        }

        let entry = EntryId::new(u64_at(bytes, 16));
        let header = Self {
            ledger: LedgerId::new(u64_at(bytes, 8))
                .ok_or(EntryError::Corrupt("ledger id out of range"))?,
            entry,
            // The field stores the id plus one, and 0 for `None`.
            last_add_confirmed: u64_at(bytes, 24).checked_sub(1).map(EntryId::new),
            length: u64_at(bytes, 32),
            written_at_ms: u64_at(bytes, 40),
        };

        // Only earlier entries can be confirmed when an entry is written. `None` is below every `Some`, so it passes.
        if header.last_add_confirmed >= Some(entry) || entry > EntryId::MAX {
            return Err(EntryError::Corrupt("last add confirmed or entry id out of range"));
        }
        Ok((header, header_bytes))
    }
}

fn set_checksum(encoded: &mut [u8]) {
    let crc = crc32c::crc32c(&encoded[CRC_BYTES..]);
    encoded[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
}

impl Entry {
    /// Encodes an entry.
    ///
    /// # Panics
    /// If the payload is longer than [`PAYLOAD_BYTES_MAX`], or the last add confirmed is not below
    /// the entry's id.
    #[doc(hidden)]
    pub fn encode(header: EntryHeader, payload: &[u8]) -> Self {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "the payload is longer than PAYLOAD_BYTES_MAX");
        assert!(
            header.last_add_confirmed < Some(header.entry),
            "the last add confirmed is not below the entry"
        );
        let mut bytes = BytesMut::with_capacity(ENTRY_HEADER_BYTES + payload.len());
        header.write_entry(payload, &mut bytes);
        Self { header, header_bytes: ENTRY_HEADER_BYTES, bytes: bytes.freeze() }
    }

    /// Decodes an entry and verifies its checksum and its fields.
    #[doc(hidden)]
    pub fn decode(bytes: Bytes) -> Result<Self, EntryError> {
        let (header, header_bytes) = EntryHeader::verify(&bytes, VERSION..=VERSION)?;
        Ok(Self { header, header_bytes, bytes })
    }

    /// Decodes and verifies an entry, and checks that it has this ledger id and entry id.
    #[doc(hidden)]
    pub fn decode_as(ledger: LedgerId, entry: EntryId, bytes: Bytes) -> Result<Self, EntryError> {
        let decoded = Self::decode(bytes)?;
        if decoded.header.ledger != ledger || decoded.header.entry != entry {
            return Err(EntryError::Corrupt("wrong ledger id or entry id"));
        }
        Ok(decoded)
    }

    /// Returns the entry's header.
    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Returns the entry's id.
    pub const fn id(&self) -> EntryId {
        self.header.entry
    }

    /// Returns the bytes that the writer has appended, without copying them.
    pub fn payload(&self) -> Bytes {
        self.bytes.slice(self.header_bytes..)
    }

    /// Returns the header and the payload in their stored format, which is the same on every bookie.
    #[doc(hidden)]
    pub fn encoded(&self) -> Bytes {
        match self.header_bytes {
            0 => Self::encode(self.header, &self.bytes).bytes,
            _ => self.bytes.clone(),
        }
    }

    /// Returns the size of the [encoded](Self::encoded) entry.
    #[doc(hidden)]
    pub const fn encoded_bytes(&self) -> usize {
        self.bytes.len() + if self.header_bytes == 0 { ENTRY_HEADER_BYTES } else { 0 }
    }

    fn payload_bytes(&self) -> &[u8] {
        &self.bytes[self.header_bytes..]
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.header == other.header && self.payload_bytes() == other.payload_bytes()
    }
}

impl Eq for Entry {}

impl std::hash::Hash for Entry {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.header, self.payload_bytes()).hash(state);
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of ledger {}", self.header.entry, self.header.ledger)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the header is complete"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the header is complete"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry() -> Entry {
        let header = EntryHeader {
            ledger: LedgerId::new(7).unwrap(),
            entry: EntryId::new(3),
            last_add_confirmed: Some(EntryId::new(1)),
            length: 40,
            written_at_ms: 5,
        };
        Entry::encode(header, b"payload")
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let good = entry();
        for bit in 0..good.encoded().len() * 8 {
            let mut bad = good.encoded().to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Entry::decode(bad.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn unknown_header_fields_of_a_later_version_are_skipped() {
        let mut bytes = entry().encoded().to_vec();
        bytes.splice(ENTRY_HEADER_BYTES..ENTRY_HEADER_BYTES, [9; 4]);
        bytes[6..8].copy_from_slice(&56_u16.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[CRC_BYTES..]);
        bytes[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(Entry::decode(bytes.into()).unwrap().payload(), "payload");
    }

    #[test]
    fn an_unknown_flag_is_reported_as_a_newer_version() {
        let mut bytes = entry().encoded().to_vec();
        bytes[5] = 1;
        let crc = crc32c::crc32c(&bytes[CRC_BYTES..]);
        bytes[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        let error = Entry::decode(bytes.into()).unwrap_err();
        assert!(error.to_string().contains("newer version"), "{error}");
    }

    #[test]
    fn decode_as_rejects_other_ledger_and_entry_ids() {
        let bytes = entry().encoded();
        let ledger = LedgerId::new(7).unwrap();
        assert!(Entry::decode_as(ledger, EntryId::new(3), bytes.clone()).is_ok());
        assert!(Entry::decode_as(ledger, EntryId::new(4), bytes.clone()).is_err());
        assert!(Entry::decode_as(LedgerId::new(8).unwrap(), EntryId::new(3), bytes).is_err());
    }

    proptest! {
        #[test]
        fn encoded_entries_are_decoded_unchanged(
            ledger in 0..=LedgerId::MAX.get(), id in 0..=EntryId::MAX.get(), below: u64,
            length: u64, written_at_ms: u64, payload: Vec<u8>,
        ) {
            let header = EntryHeader {
                ledger: LedgerId::new(ledger).unwrap(),
                entry: EntryId::new(id),
                last_add_confirmed: EntryId::new(below % (id + 1)).previous(),
                length,
                written_at_ms,
            };
            let made = Entry::encode(header, &payload);
            let read = Entry::decode(made.encoded()).unwrap();
            prop_assert_eq!(&read, &made);
            prop_assert_eq!(read.header(), &header);
            prop_assert_eq!(read.payload(), payload);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = Entry::decode(bytes.into());
        }
    }
}
