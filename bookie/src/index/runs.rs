//! The locations of entries, many to a row.
//!
//! A row is a *run*: ascending entries of one ledger, each with its location. Its key is the ledger
//! and the last entry. No two runs of a ledger overlap, so only the first run that ends at an entry
//! or after it can hold that entry. A full run is split into halves. New entries at the end of a
//! ledger join its last run while that is short.

use inkfast_protocol::{EntryId, LedgerId};
use redb::{ReadableTable, Table, TableDefinition};

use super::database::{add_checksum, strip_checksum};
use super::error::IndexError;
use super::live_bytes::LiveBytesDelta;
use crate::journal::{RecordLocation, SegmentNumber};

/// The ledger, and the last entry of the run.
pub(super) type RunKey = (u64, u64);
pub(super) const RUNS: TableDefinition<'_, RunKey, &[u8]> = TableDefinition::new("runs");

/// The most entries of a run.
pub(super) const RUN_ENTRIES_MAX: usize = 256;
/// The last run of a ledger takes new entries until it has this many. A ledger that grows slowly
/// gets fewer rows that way, and no checkpoint rewrites a long run for a few entries.
const SHORT_RUN_ENTRIES: usize = 128;

/// A decoded run.
pub(super) struct LocationRun {
    key: RunKey,
    pub(super) entries: Vec<(EntryId, RecordLocation)>,
}

/// Returns the first run that ends at `entry` or after it: the only one that can hold the entry.
pub(super) fn first_ending_from(
    runs: &impl ReadableTable<RunKey, &'static [u8]>,
    ledger: LedgerId,
    entry: EntryId,
) -> Result<Option<LocationRun>, IndexError> {
    let row = runs.range((ledger.get(), entry.get())..=(ledger.get(), u64::MAX))?.next();
    row.transpose()?.map(|(key, row)| LocationRun::decode(key.value(), row.value())).transpose()
}

/// Inserts the locations of ascending entries, and replaces the locations of entries that exist.
pub(super) fn insert(
    runs: &mut Table<'_, RunKey, &'static [u8]>,
    ledger: LedgerId,
    mut new: &[(EntryId, RecordLocation)],
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    new.iter().for_each(|(_, location)| delta.add(*location));
    while let Some(&(first, _)) = new.first() {
        // Join the new entries up to the end of the run that `first` falls into. After the last
        // run, all of them join it or form new runs.
        let (run, count) = match first_ending_from(runs, ledger, first)? {
            Some(run) => {
                let count = new.partition_point(|(entry, _)| *entry <= run.last());
                (Some(run), count)
            }
            None => (last(runs, ledger)?.filter(LocationRun::is_short), new.len()),
        };
        let (joining, rest) = new.split_at(count);
        let mut entries = Vec::new();
        if let Some(run) = run {
            runs.remove(run.key)?;
            entries = run.entries;
        }
        merge(&mut entries, joining, |replaced| delta.subtract(replaced));
        let rows = entries.len().div_ceil(RUN_ENTRIES_MAX);
        for entries in entries.chunks(entries.len().div_ceil(rows)) {
            let (key, row) = encode_run(ledger, entries);
            runs.insert(key, row.as_slice())?;
        }
        new = rest;
    }
    Ok(())
}

/// Removes all entries of a ledger.
pub(super) fn remove(
    runs: &mut Table<'_, RunKey, &'static [u8]>,
    ledger: LedgerId,
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    let mut unreadable = None;
    runs.retain_in((ledger.get(), 0)..=(ledger.get(), u64::MAX), |key, row| {
        match LocationRun::decode(key, row) {
            Ok(run) => run.entries.iter().for_each(|(_, location)| delta.subtract(*location)),
            Err(error) => unreadable = Some(error),
        }
        false
    })?;
    unreadable.map_or(Ok(()), Err)
}

fn last(
    runs: &impl ReadableTable<RunKey, &'static [u8]>,
    ledger: LedgerId,
) -> Result<Option<LocationRun>, IndexError> {
    let row = runs.range((ledger.get(), 0)..=(ledger.get(), u64::MAX))?.next_back();
    row.transpose()?.map(|(key, row)| LocationRun::decode(key.value(), row.value())).transpose()
}

/// Merges two ascending lists. For an entry in both, the new location counts and the old one is
/// passed to `replaced`.
fn merge(
    entries: &mut Vec<(EntryId, RecordLocation)>,
    new: &[(EntryId, RecordLocation)],
    mut replaced: impl FnMut(RecordLocation),
) {
    entries.extend_from_slice(new);
    // The sort is stable, so the new location comes second. It is fast on two ascending halves.
    entries.sort_by_key(|(entry, _)| *entry);
    entries.dedup_by(|later, earlier| {
        let is_same = later.0 == earlier.0;
        if is_same {
            replaced(earlier.1);
            *earlier = *later;
        }
        is_same
    });
}

impl LocationRun {
    fn decode(key: RunKey, row: &[u8]) -> Result<Self, IndexError> {
        let entries = strip_checksum(&key_bytes(key), row).and_then(decode);
        let entries = entries.ok_or_else(|| {
            IndexError::Damaged(format!(
                "checksum mismatch in the row of ledger {} up to entry {}",
                key.0, key.1
            ))
        })?;
        Ok(Self { key, entries })
    }

    /// Returns the last entry of the run.
    pub(super) const fn last(&self) -> EntryId {
        EntryId::new(self.key.1)
    }

    /// Returns the location of an entry.
    pub(super) fn find(&self, entry: EntryId) -> Option<RecordLocation> {
        let index = self.entries.binary_search_by_key(&entry, |(entry, _)| *entry).ok()?;
        Some(self.entries[index].1)
    }

    fn is_short(&self) -> bool {
        self.entries.len() < SHORT_RUN_ENTRIES
    }
}

fn encode_run(ledger: LedgerId, entries: &[(EntryId, RecordLocation)]) -> (RunKey, Vec<u8>) {
    let last = entries.last().map_or(0, |(entry, _)| entry.get());
    let key = (ledger.get(), last);
    (key, add_checksum(&key_bytes(key), &encode(entries)))
}

fn key_bytes((ledger, last): RunKey) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&ledger.to_le_bytes());
    bytes[8..].copy_from_slice(&last.to_le_bytes());
    bytes
}

// The flags of an entry. None is set in the usual case: it is the next entry, in the same segment,
// and as long as the previous one.
const SKIPS: u8 = 1;
const OTHER_SEGMENT: u8 = 2;
const OTHER_LENGTH: u8 = 4;

/// Encodes each entry by its differences from the previous one: a byte of flags; the number of
/// skipped entries, the difference of the segment numbers and of the lengths, each if its flag is
/// set; and the distance from the end of the previous payload. Consecutive records take two bytes
/// each.
fn encode(entries: &[(EntryId, RecordLocation)]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * 4);
    let mut previous = PreviousEntry::default();
    for (entry, location) in entries {
        let skipped = entry.get() - previous.next_entry;
        let segment = i64::from(location.segment.0) - previous.segment;
        let length = i64::from(location.payload_bytes) - previous.payload_bytes;
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        bytes.push(
            flag(skipped != 0, SKIPS)
                | flag(segment != 0, OTHER_SEGMENT)
                | flag(length != 0, OTHER_LENGTH),
        );
        if skipped != 0 {
            put_varint(&mut bytes, skipped);
        }
        for difference in [segment, length].into_iter().filter(|difference| *difference != 0) {
            put_varint(&mut bytes, zigzag(difference));
        }
        put_varint(&mut bytes, zigzag(i64::from(location.offset) - previous.end()));
        previous = PreviousEntry::new(*entry, *location);
    }
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<Vec<(EntryId, RecordLocation)>> {
    let mut entries = Vec::with_capacity(RUN_ENTRIES_MAX.min(bytes.len() / 2));
    let mut previous = PreviousEntry::default();
    while let Some((flags, rest)) = bytes.split_first() {
        bytes = rest;
        let mut value = |flag| if flags & flag == 0 { Some(0) } else { take_varint(&mut bytes) };
        let skipped = value(SKIPS)?;
        let segment = previous.segment.checked_add(unzigzag(value(OTHER_SEGMENT)?))?;
        let length = previous.payload_bytes.checked_add(unzigzag(value(OTHER_LENGTH)?))?;
        let offset = previous.end().checked_add(unzigzag(take_varint(&mut bytes)?))?;
        let entry = EntryId::new(previous.next_entry.checked_add(skipped)?);
        let location = RecordLocation {
            segment: SegmentNumber(segment.try_into().ok()?),
            offset: offset.try_into().ok()?,
            payload_bytes: length.try_into().ok()?,
        };
        entries.push((entry, location));
        previous = PreviousEntry::new(entry, location);
    }
    Some(entries)
}

/// The values from which the next entry's differences are computed. They are 0 before the first
/// entry.
#[derive(Default)]
struct PreviousEntry {
    next_entry: u64,
    segment: i64,
    offset: i64,
    payload_bytes: i64,
}

impl PreviousEntry {
    fn new(entry: EntryId, location: RecordLocation) -> Self {
        Self {
            next_entry: entry.next().get(),
            segment: location.segment.0.into(),
            offset: location.offset.into(),
            payload_bytes: location.payload_bytes.into(),
        }
    }

    const fn end(&self) -> i64 {
        self.offset + self.payload_bytes
    }
}

/// Maps small differences to small numbers: 0, -1, 1, -2 become 0, 1, 2, 3.
const fn zigzag(difference: i64) -> u64 {
    ((difference << 1) ^ (difference >> 63)).cast_unsigned()
}

const fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

/// Appends a number as LEB128: seven bits to a byte, the lowest first, and the eighth bit set in
/// all bytes but the last.
fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    loop {
        let low = number.to_le_bytes()[0] & 0x7f;
        number >>= 7;
        if number == 0 {
            bytes.push(low);
            return;
        }
        bytes.push(low | 0x80);
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index as Choice;

    use super::*;

    proptest! {
        #[test]
        fn random_bytes_are_decoded_without_panic(bytes: Vec<u8>) {
            if let Some(entries) = decode(&bytes) {
                prop_assert!(entries.len() <= bytes.len());
            }
            prop_assert!(LocationRun::decode((7, 9), &bytes).is_err());
        }

        #[test]
        fn a_changed_row_is_rejected(
            steps in prop::collection::vec(1_u64..300, 1..50),
            at: Choice,
            flip in 1_u8..,
        ) {
            let mut entry = 0;
            let entries = steps.iter().map(|step| {
                entry += step;
                let segment = SegmentNumber::FIRST;
                let offset = u32::try_from(entry * 64).unwrap_or(u32::MAX);
                let payload_bytes = u32::try_from(*step).unwrap_or(u32::MAX);
                (EntryId::new(entry), RecordLocation { segment, offset, payload_bytes })
            });
            let entries: Vec<_> = entries.collect();
            let ledger = LedgerId::new(7).unwrap();
            let (key, mut row) = encode_run(ledger, &entries);
            prop_assert_eq!(LocationRun::decode(key, &row).unwrap().entries, entries);
            prop_assert!(LocationRun::decode((key.0, key.1 + 1), &row).is_err());
            let at = at.index(row.len());
            row[at] ^= flip;
            prop_assert!(LocationRun::decode(key, &row).is_err());
            row.truncate(at);
            prop_assert!(LocationRun::decode(key, &row).is_err());
        }
    }
}
