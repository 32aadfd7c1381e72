//! The locations of entries, many to a row.
//!
//! A row has ascending entries of one ledger, each with its location. Its key is the ledger
//! and the last entry. No two rows of a ledger overlap, so only the first row that ends at an entry
//! or after it can hold that entry. A full row is split into halves. New entries at the end of a
//! ledger join its last row while that is short.

use inkfast_protocol::{EntryId, LedgerId};
use prost::encoding::{decode_varint, encode_varint};
use redb::{ReadableTable, Table, TableDefinition};

use super::database::{add_checksum, strip_checksum};
use super::error::IndexError;
use super::live_bytes::LiveBytesDelta;
use super::location::{EntryLocation, index_of};
use crate::journal::{JournalFileNumber, RecordLocation};

/// The ledger, and the last entry of the row.
pub(super) type RowKey = (u64, u64);
pub(super) const LOCATIONS: TableDefinition<'_, RowKey, &[u8]> = TableDefinition::new("runs");

/// The most entries of a row.
pub(super) const ROW_ENTRIES_MAX: usize = 256;
/// The last row of a ledger takes new entries until it has this many. A ledger that grows slowly
/// gets fewer rows that way, and no checkpoint rewrites a long row for a few entries.
const SHORT_ROW_ENTRIES: usize = 128;
/// The most entries that are appended in one step, so that their copy stays in the processor's cache.
const APPENDED_ENTRIES_MAX: usize = 16 * ROW_ENTRIES_MAX;

/// A decoded row.
pub(super) struct LocationRow {
    key: RowKey,
    pub(super) entries: Vec<(EntryId, EntryLocation)>,
}

/// Returns the first row that ends at `entry` or after it: the only one that can hold the entry.
///
/// For example, with rows that end at 99 and 199, entry 150 gives the second row, and entry 200 gives `None`.
pub(super) fn first_ending_from(
    rows: &impl ReadableTable<RowKey, &'static [u8]>,
    ledger: LedgerId,
    entry: EntryId,
) -> Result<Option<LocationRow>, IndexError> {
    let row = rows.range((ledger.get(), entry.get())..=(ledger.get(), u64::MAX))?.next();
    let Some(row) = row else { return Ok(None) };
    let (key, row) = row?;
    Ok(Some(LocationRow::decode(key.value(), row.value())?))
}

/// Visits the entries of a ledger from `first` on, in ascending order, while `visit` returns true. `on_row` gets
/// all entries of each row first.
pub(super) fn scan(
    rows: &impl ReadableTable<RowKey, &'static [u8]>,
    ledger: LedgerId,
    first: EntryId,
    mut visit: impl FnMut(EntryId, EntryLocation) -> bool,
    mut on_row: impl FnMut(&[(EntryId, EntryLocation)]),
) -> Result<(), IndexError> {
    for row in rows.range((ledger.get(), first.get())..=(ledger.get(), u64::MAX))? {
        let (key, row) = row?;
        let entries = LocationRow::decode(key.value(), row.value())?.entries;
        on_row(&entries);
        // The first row may begin before `first`.
        for (entry, location) in entries.into_iter().skip_while(|(entry, _)| *entry < first) {
            if !visit(entry, location) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Inserts the locations of ascending entries, and replaces the locations of entries that exist.
pub(super) fn insert(
    rows: &mut Table<'_, RowKey, &'static [u8]>,
    ledger: LedgerId,
    mut new_entries: &[(EntryId, EntryLocation)],
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    // The entries of a run share one journal record, so we count their live bytes together.
    for record_entries in new_entries.chunk_by(|(_, location), (_, next)| location == next) {
        delta.add(record_entries);
    }

    while let Some(&(first, _)) = new_entries.first() {
        // If `first` falls into a row, we merge all new entries up to the end of that row into it. If `first` is after
        // all rows, we extend the last row if it is short, and otherwise begin a new one.
        let (row, joining_count) = match first_ending_from(rows, ledger, first)? {
            Some(row) => {
                let joining_count = new_entries.partition_point(|(entry, _)| *entry <= row.last());
                (Some(row), joining_count)
            }
            None => {
                let joining_count = new_entries.len().min(APPENDED_ENTRIES_MAX);
                (last(rows, ledger)?.filter(LocationRow::is_short), joining_count)
            }
        };
        let (joining, rest) = new_entries.split_at(joining_count);
        let mut entries = Vec::new();
        if let Some(row) = row {
            // A row's key contains its last entry, which the merge may change.
            rows.remove(row.key)?;
            entries = row.entries;
        }
        merge(&mut entries, joining, |entry, replaced| delta.subtract(entry, replaced));

        // We write the merged entries as few rows of about equal length.
        let row_count = entries.len().div_ceil(ROW_ENTRIES_MAX);
        let entries_per_row = entries.len().div_ceil(row_count);
        for row_entries in entries.chunks(entries_per_row) {
            let (key, row) = encode_row(ledger, row_entries);
            rows.insert(key, row.as_slice())?;
        }
        new_entries = rest;
    }
    Ok(())
}

/// Removes all entries of a ledger.
pub(super) fn remove(
    rows: &mut Table<'_, RowKey, &'static [u8]>,
    ledger: LedgerId,
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    let mut decode_error = None;
    // We retain no row. The callback only subtracts the entries of each from the live bytes.
    rows.retain_in((ledger.get(), 0)..=(ledger.get(), u64::MAX), |key, row| {
        match LocationRow::decode(key, row) {
            Ok(row) => {
                for (entry, location) in row.entries {
                    delta.subtract(entry, location);
                }
            }
            Err(error) => decode_error = Some(error),
        }
        false
    })?;
    match decode_error {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

fn last(
    rows: &impl ReadableTable<RowKey, &'static [u8]>,
    ledger: LedgerId,
) -> Result<Option<LocationRow>, IndexError> {
    let row = rows.range((ledger.get(), 0)..=(ledger.get(), u64::MAX))?.next_back();
    let Some(row) = row else { return Ok(None) };
    let (key, row) = row?;
    Ok(Some(LocationRow::decode(key.value(), row.value())?))
}

/// Merges two ascending lists. For an entry in both, the new location counts and the old one is
/// passed to `on_replaced`.
fn merge(
    entries: &mut Vec<(EntryId, EntryLocation)>,
    new: &[(EntryId, EntryLocation)],
    mut on_replaced: impl FnMut(EntryId, EntryLocation),
) {
    let is_appended = match (entries.last(), new.first()) {
        (Some((last_old, _)), Some((first_new, _))) => last_old < first_new,
        (None, _) | (_, None) => true,
    };
    entries.extend_from_slice(new);
    if is_appended {
        return;
    }
    // The sort is stable, so the new location comes second. It is fast on two ascending halves.
    entries.sort_by_key(|(entry, _)| *entry);
    // `dedup_by` keeps the first of two duplicates, so we copy the new location into that one.
    entries.dedup_by(|(entry, new_location), (kept_entry, kept_location)| {
        let is_same = entry == kept_entry;
        if is_same {
            on_replaced(*kept_entry, *kept_location);
            *kept_location = *new_location;
        }
        is_same
    });
}

impl LocationRow {
    /// Verifies the checksum of a stored row, which also covers its key, and decodes its entries.
    fn decode(key: RowKey, row: &[u8]) -> Result<Self, IndexError> {
        let entries = strip_checksum(&key_bytes(key), row).and_then(decode);
        let entries = entries.ok_or_else(|| {
            let (ledger, last_entry) = key;
            IndexError::Corrupt(format!(
                "checksum mismatch in the row of ledger {ledger} up to entry {last_entry}"
            ))
        })?;
        Ok(Self { key, entries })
    }

    /// Returns the last entry of the row.
    pub(super) const fn last(&self) -> EntryId {
        EntryId::new(self.key.1)
    }

    /// Returns the location of an entry.
    pub(super) fn find(&self, entry: EntryId) -> Option<EntryLocation> {
        let index = index_of(&self.entries, entry)?;
        let (_, location) = self.entries[index];
        Some(location)
    }

    fn is_short(&self) -> bool {
        self.entries.len() < SHORT_ROW_ENTRIES
    }
}

fn encode_row(ledger: LedgerId, entries: &[(EntryId, EntryLocation)]) -> (RowKey, Vec<u8>) {
    let last = entries.last().map_or(0, |(entry, _)| entry.get());
    let key = (ledger.get(), last);
    (key, add_checksum(&key_bytes(key), &encode(entries)))
}

fn key_bytes((ledger, last): RowKey) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&ledger.to_le_bytes());
    bytes[8..].copy_from_slice(&last.to_le_bytes());
    bytes
}

// The flags of an entry. None is set in the usual case: it is the next entry, in the same journal file,
// and as long as the previous one.
const SKIPS: u8 = 1;
const OTHER_JOURNAL_FILE: u8 = 2;
const OTHER_LENGTH: u8 = 4;
// These two need format version 2.
const PACKED: u8 = 8;
const SAME_RECORD: u8 = 16;

/// Encodes each entry by its differences from the previous one: a byte of flags; the number of skipped entries, the
/// difference of the journal file numbers and of the lengths, and the number of entries in the record, each if its flag
/// is set; and the distance from the end of the previous payload. Consecutive records take two bytes each, and the
/// further entries of a run only their flags. The numbers are varints (LEB128).
fn encode(entries: &[(EntryId, EntryLocation)]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * 4);
    let mut previous = PreviousEntry::default();
    for &(entry, location) in entries {
        let skipped = entry.get() - previous.next_entry;
        if skipped == 0 && location.is_packed() && previous.location == Some(location) {
            bytes.push(SAME_RECORD);
            previous.next_entry += 1;
            continue;
        }

        let RecordLocation { file, offset, payload_bytes } = location.record;

        // Each value is 0 in the usual case, and then is not stored. So `PACKED` counts only the entries after a
        // record's first. `zigzag` turns a signed difference into a small unsigned number.
        let fields = [
            (SKIPS, skipped),
            (OTHER_JOURNAL_FILE, zigzag(i64::from(file.0) - previous.file)),
            (OTHER_LENGTH, zigzag(i64::from(payload_bytes) - previous.payload_bytes)),
            (PACKED, u64::from(location.entries) - 1),
        ];
        let mut flags = 0;
        for (flag, value) in fields {
            if value != 0 {
                flags |= flag;
            }
        }
        bytes.push(flags);
        for (_, value) in fields {
            if value != 0 {
                encode_varint(value, &mut bytes);
            }
        }
        encode_varint(zigzag(i64::from(offset) - previous.end()), &mut bytes);
        previous = PreviousEntry::new(entry, location);
    }
    bytes
}

/// Reverses `encode`. Returns `None` if the bytes are invalid.
fn decode(mut bytes: &[u8]) -> Option<Vec<(EntryId, EntryLocation)>> {
    let mut entries = Vec::with_capacity(ROW_ENTRIES_MAX.min(bytes.len()));
    let mut previous = PreviousEntry::default();
    while let Some((flags, rest)) = bytes.split_first() {
        bytes = rest;
        // A further entry of a run has the next id and the same location.
        if *flags == SAME_RECORD {
            entries.push((EntryId::new(previous.next_entry), previous.location?));
            previous.next_entry = previous.next_entry.checked_add(1)?;
            continue;
        }

        // A field is stored only if its flag is set, and is 0 otherwise.
        let mut read_field =
            |flag| if flags & flag == 0 { Some(0) } else { decode_varint(&mut bytes).ok() };
        let skipped = read_field(SKIPS)?;
        let file_difference = unzigzag(read_field(OTHER_JOURNAL_FILE)?);
        let length_difference = unzigzag(read_field(OTHER_LENGTH)?);
        let further_entries = u16::try_from(read_field(PACKED)?).ok()?;
        let distance = unzigzag(decode_varint(&mut bytes).ok()?);

        let file = previous.file.checked_add(file_difference)?;
        let length = previous.payload_bytes.checked_add(length_difference)?;
        let record_entries = further_entries.checked_add(1)?;
        let offset = previous.end().checked_add(distance)?;
        let entry = EntryId::new(previous.next_entry.checked_add(skipped)?);
        let record = RecordLocation {
            file: JournalFileNumber(file.try_into().ok()?),
            offset: offset.try_into().ok()?,
            payload_bytes: length.try_into().ok()?,
        };
        let location = EntryLocation { record, entries: record_entries };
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
    location: Option<EntryLocation>,
    file: i64,
    offset: i64,
    payload_bytes: i64,
}

impl PreviousEntry {
    fn new(entry: EntryId, location: EntryLocation) -> Self {
        Self {
            next_entry: entry.next().get(),
            location: Some(location),
            file: location.record.file.0.into(),
            offset: location.record.offset.into(),
            payload_bytes: location.record.payload_bytes.into(),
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
            prop_assert!(LocationRow::decode((7, 9), &bytes).is_err());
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
                let file = JournalFileNumber::FIRST;
                let offset = u32::try_from(entry * 64).unwrap_or(u32::MAX);
                let payload_bytes = u32::try_from(*step).unwrap_or(u32::MAX);
                (EntryId::new(entry), RecordLocation { file, offset, payload_bytes }.into())
            });
            let entries: Vec<_> = entries.collect();
            let ledger = LedgerId::new(7).unwrap();
            let (key, mut row) = encode_row(ledger, &entries);
            prop_assert_eq!(LocationRow::decode(key, &row).unwrap().entries, entries);
            prop_assert!(LocationRow::decode((key.0, key.1 + 1), &row).is_err());
            let at = at.index(row.len());
            row[at] ^= flip;
            prop_assert!(LocationRow::decode(key, &row).is_err());
            row.truncate(at);
            prop_assert!(LocationRow::decode(key, &row).is_err());
        }
    }
}
