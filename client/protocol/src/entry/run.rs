//! Runs: consecutive entries that share one header and one checksum.
//!
//! A run has the [header](super) of its first entry, with format version 2. Its payload has the payloads of 2 to
//! 512 entries, each after its size as a `u16`. The entries have the same last add confirmed and the same time, so
//! the header of each follows from the previous one.
//!
//! A run is only an encoding. Unpacking returns exactly the bytes of the entries that were packed, so bookies may
//! store the same entry in different runs.

use std::fmt;

use bytes::{Bytes, BytesMut};

use super::{ENTRY_HEADER_BYTES, Entry, EntryError, EntryHeader, VERSION};
use crate::{EntryId, LedgerId, Stripes};

pub use builder::RunBuilder;
pub use outline::{RunExcerpt, RunOutline};
pub use slice::RunSlice;

mod builder;
mod outline;
mod slice;

const RUN_VERSION: u8 = 2;
const SIZE_BYTES: usize = size_of::<u16>();
const RUN_ENTRIES_MAX: u16 = 512;
/// A bookie reads a whole run for one of its entries.
const RUN_BYTES_MAX: usize = 16 << 10;

/// One or more consecutive entries of a ledger, with a verified checksum. A single entry has its own encoding.
///
/// Clones share the underlying buffer.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Run {
    bytes: Bytes,
    first: EntryId,
    last_add_confirmed: Option<EntryId>,
    count: u16,
}

impl Run {
    /// Decodes a run or a single entry, and verifies its checksum and its fields.
    pub fn decode(bytes: Bytes) -> Result<Self, EntryError> {
        let (header, header_bytes) = EntryHeader::verify(&bytes, VERSION..=RUN_VERSION)?;
        let version = bytes[4];
        let count = if version == VERSION {
            // This is the format of a single entry.
            Some(1)
        } else if header_bytes == ENTRY_HEADER_BYTES && bytes.len() <= RUN_BYTES_MAX {
            count_packed(&header, &bytes[header_bytes..])
        } else {
            // No valid run has a longer header, or exceeds the size limit.
            None
        };
        let count = count.ok_or(EntryError::Corrupt("invalid run of entries"))?;
        Ok(Self::new(&header, count, bytes))
    }

    const fn new(first: &EntryHeader, count: u16, bytes: Bytes) -> Self {
        Self { bytes, first: first.entry, last_add_confirmed: first.last_add_confirmed, count }
    }

    /// Returns the encoded run.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the ledger of the entries.
    pub fn ledger(&self) -> LedgerId {
        self.header().0.ledger
    }

    /// Returns the number of entries.
    pub const fn count(&self) -> u16 {
        self.count
    }

    /// Returns the lowest entry id.
    pub const fn first(&self) -> EntryId {
        self.first
    }

    /// Returns the highest entry id.
    pub const fn last(&self) -> EntryId {
        EntryId::new(self.first.get() + self.count as u64 - 1)
    }

    /// Returns the entry ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = EntryId> + Clone + use<> {
        (self.first.get()..=self.last().get()).map(EntryId::new)
    }

    /// Returns the last add confirmed that the entries carry.
    pub const fn last_add_confirmed(&self) -> Option<EntryId> {
        self.last_add_confirmed
    }

    /// Returns the ledger's length in payload bytes, including the last entry.
    pub fn length(&self) -> u64 {
        self.parts().fold(0, |_, part| part.header.length)
    }

    /// Returns the total size of the entries, if each is encoded separately.
    pub fn unpacked_bytes(&self) -> usize {
        match usize::from(self.count) {
            1 => self.bytes.len(),
            count => {
                // The shared header is dropped, and each entry gets a header in place of its size.
                self.bytes.len() - ENTRY_HEADER_BYTES + count * (ENTRY_HEADER_BYTES - SIZE_BYTES)
            }
        }
    }

    /// Returns the entries in ascending order. They share the memory of the run.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.parts().map(|part| part.to_entry())
    }

    /// Passes the entries of some stripes, from the entry `from` on, to a callback. Consecutive ones stay in one run.
    ///
    /// For example, the bookie with the stripes 1 and 2 of 3 gets the entries 0 to 7 as the runs 1 to 2, 4 to 5, and 7.
    pub fn select(&self, stripes: Stripes, from: EntryId, mut on_run: impl FnMut(Self)) {
        let is_selected = |entry: EntryId| entry >= from && stripes.contains(entry.get());
        if self.count == 1 || (stripes == Stripes::ALL && from <= self.first) {
            if is_selected(self.first) {
                on_run(self.clone());
            }
            return;
        }

        // Each period adds a header. Two more cover the partial ones at the ends, and the error of the estimate.
        let to_usize = |number: u64| usize::try_from(number).expect("a period is at most 64");
        let periods = usize::from(self.count) / to_usize(stripes.period()) + 2;
        let period_bytes = self.bytes.len() / usize::from(self.count) * to_usize(stripes.count());
        let mut builder =
            RunBuilder::with_capacity(periods * (ENTRY_HEADER_BYTES + SIZE_BYTES + period_bytes));
        for part in self.parts().filter(|part| is_selected(part.header.entry)) {
            builder.push(part.header, part.payload, &mut on_run);
        }
        if let Some(run) = builder.finish() {
            on_run(run);
        }
    }

    /// Unpacks one entry, if the run contains it.
    pub fn get(&self, id: EntryId) -> Option<Entry> {
        let index = id.get().checked_sub(self.first.get()).filter(|it| *it < self.count.into())?;
        let part = self.parts().nth(usize::try_from(index).ok()?)?;
        Some(part.to_entry())
    }

    /// Returns the entries in ascending order, without unpacking them.
    pub fn parts(&self) -> impl Iterator<Item = RunPart<'_>> {
        let (mut header, header_bytes) = self.header();
        let mut payloads = Payloads(&self.bytes[header_bytes..]);
        // A single entry has no size before its payload.
        let first_payload = if self.count == 1 { Some(payloads.0) } else { payloads.next() };
        let first = first_payload.map(|payload| RunPart { run: self, header, payload });

        // The stored header is that of the first entry. Each later header follows from the one before it.
        let later = payloads.take(usize::from(self.count) - 1).map(move |payload| {
            header.entry = header.entry.next();
            header.length += payload.len() as u64;
            RunPart { run: self, header, payload }
        });
        first.into_iter().chain(later)
    }

    fn header(&self) -> (EntryHeader, usize) {
        EntryHeader::parse(&self.bytes).expect("the header was verified")
    }
}

impl From<Entry> for Run {
    fn from(entry: Entry) -> Self {
        Self::new(&entry.header, 1, entry.encoded())
    }
}

/// Omits the payloads, because runs appear in traces.
impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entries {} to {} of ledger {}", self.first, self.last(), self.ledger())
    }
}

/// An entry within a run.
pub struct RunPart<'a> {
    run: &'a Run,
    header: EntryHeader,
    payload: &'a [u8],
}

impl RunPart<'_> {
    /// Returns the entry's header.
    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Appends the encoded entry to a buffer.
    pub fn write_to(&self, buffer: &mut BytesMut) {
        match self.run.count {
            // It may have header fields of a later version.
            1 => buffer.extend_from_slice(&self.run.bytes),
            _ => self.header.write_entry(self.payload, buffer),
        }
    }

    /// Returns the payload without copying it.
    pub fn payload(&self) -> Bytes {
        self.run.bytes.slice_ref(self.payload)
    }

    fn to_entry(&self) -> Entry {
        if self.run.count > 1 {
            return Entry { header: self.header, header_bytes: 0, bytes: self.payload() };
        }
        let bytes = self.run.bytes.clone();
        Entry { header: self.header, header_bytes: bytes.len() - self.payload.len(), bytes }
    }
}

/// The payloads of a run. Ends before one that is incomplete.
struct Payloads<'a>(&'a [u8]);

impl<'a> Iterator for Payloads<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (size, rest) = self.0.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(u16::from_le_bytes(*size).into())?;
        self.0 = rest;
        Some(payload)
    }
}

/// Returns the number of entries in the payload of a run; none if it is invalid.
fn count_packed(first_header: &EntryHeader, payload: &[u8]) -> Option<u16> {
    let mut payloads = Payloads(payload);
    // The header's length includes the first payload. The later ones are added only to detect an overflow.
    payloads.next()?;
    let mut length = first_header.length;
    let mut later_count = 0_u16;
    for later_payload in &mut payloads {
        later_count = later_count.checked_add(1)?;
        length = length.checked_add(later_payload.len() as u64)?;
    }

    let Payloads(unparsed) = payloads;
    let is_valid = unparsed.is_empty()
        && (1..RUN_ENTRIES_MAX).contains(&later_count)
        && first_header.entry.get() + u64::from(later_count) <= EntryId::MAX.get();
    if is_valid { Some(later_count + 1) } else { None }
}

#[cfg(test)]
mod tests;
