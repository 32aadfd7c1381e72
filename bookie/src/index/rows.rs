//! The rows of the index's position, its journal files and its ledgers.
//!
//! Each value is a protobuf message after a checksum, which also covers the row's key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast_protocol::{EntryId, LedgerId, WriterId};
use redb::{ReadableTable, Table, TableDefinition};
use uuid::Uuid;

use super::checkpoint::{Checkpoint, JournalFileInfo, StoredLedger};
use super::database::{decode_row, encode_row};
use super::error::IndexError;
use super::live_bytes::LiveBytesDelta;
use crate::journal::{JournalFileNumber, JournalPosition};
use crate::proto::{LedgerRow, PositionRow, SegmentRow};

/// The table of single values: the position, and the omission if there is one.
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
/// The key of the position's row. *Mark* is the stored name of the position.
const META_POSITION: &str = "mark";
pub(super) const JOURNAL_FILES: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("segments");
pub(super) const LEDGERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("ledgers");

pub(super) fn position(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Option<JournalPosition>, IndexError> {
    let Some(row) = meta.get(META_POSITION)? else { return Ok(None) };
    let row: PositionRow = decode_row(META_POSITION.as_bytes(), row.value(), "the position")?;
    let file = JournalFileNumber(row.segment);
    Ok(Some(JournalPosition { file, offset: row.offset, sequence: row.sequence }))
}

pub(super) fn set_position(
    meta: &mut Table<'_, &'static str, &'static [u8]>,
    position: JournalPosition,
) -> Result<(), IndexError> {
    let JournalPosition { file, offset, sequence } = position;
    let row = PositionRow { segment: file.0, offset, sequence };
    meta.insert(META_POSITION, encode_row(META_POSITION.as_bytes(), &row).as_slice())?;
    Ok(())
}

/// Reads the rows of all journal files.
pub(super) fn journal_files(
    table: &impl ReadableTable<u32, &'static [u8]>,
) -> Result<BTreeMap<JournalFileNumber, JournalFileInfo>, IndexError> {
    let rows = table.iter()?.map(|row| {
        let (key, row) = row?;
        let number = JournalFileNumber(key.value());
        let row: SegmentRow = decode_row(&number.0.to_le_bytes(), row.value(), number)?;
        let SegmentRow { bytes, live_bytes, verified_at_ms, pins, scattered_bytes } = row;
        Ok((number, JournalFileInfo { bytes, live_bytes, pins, scattered_bytes, verified_at_ms }))
    });
    rows.collect()
}

/// Brings the rows of all journal files to the state of a checkpoint, and returns them.
pub(super) fn set_journal_files(
    table: &mut Table<'_, u32, &'static [u8]>,
    checkpoint: &Checkpoint,
    delta: &LiveBytesDelta,
) -> Result<BTreeMap<JournalFileNumber, JournalFileInfo>, IndexError> {
    let old_rows = journal_files(table)?;
    let Checkpoint { journal_files, verified, .. } = checkpoint;
    // A checkpoint lists all journal files that exist, so the others were dropped.
    for number in old_rows.keys().filter(|number| !journal_files.contains_key(number)) {
        table.remove(number.0)?;
    }

    let mut new_rows = BTreeMap::new();
    for (&number, &bytes) in journal_files {
        let mut info = old_rows.get(&number).copied().unwrap_or_default();
        info.bytes = bytes;
        info.verified_at_ms = verified.get(&number).copied().or(info.verified_at_ms);
        delta.apply(number, &mut info)?;
        if old_rows.get(&number) != Some(&info) {
            let JournalFileInfo { bytes, live_bytes, pins, scattered_bytes, verified_at_ms } = info;
            let row = SegmentRow { bytes, live_bytes, verified_at_ms, pins, scattered_bytes };
            table.insert(number.0, encode_row(&number.0.to_le_bytes(), &row).as_slice())?;
        }
        new_rows.insert(number, info);
    }
    Ok(new_rows)
}

/// Writes the row of a ledger, and moves its pins to the journal files that have its state now.
///
/// A pin keeps a journal file from being dropped while it has the ledger's writer, fence or tombstone record.
pub(super) fn set_ledger(
    ledgers: &mut Table<'_, u64, &'static [u8]>,
    id: LedgerId,
    new_state: &StoredLedger,
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    let row = encode_row(&id.get().to_le_bytes(), &LedgerRow::from(new_state));
    let replaced_row = ledgers.insert(id.get(), row.as_slice())?;
    let (_, old_state) = match replaced_row {
        Some(old_row) => ledger(id.get(), old_row.value())?,
        None => (id, StoredLedger::default()),
    };
    let old_files = old_state.state_files;
    delta.move_state(&old_files, &new_state.state_files);
    Ok(())
}

/// Removes the row of a ledger and its pins, if the ledger is deleted.
pub(super) fn remove_tombstone(
    ledgers: &mut Table<'_, u64, &'static [u8]>,
    id: LedgerId,
    delta: &mut LiveBytesDelta,
) -> Result<(), IndexError> {
    let found = ledgers.get(id.get())?.map(|row| ledger(id.get(), row.value())).transpose()?;
    if let Some((_, stored)) = found
        && stored.deleted
    {
        ledgers.remove(id.get())?;
        delta.move_state(&stored.state_files, &BTreeSet::new());
    }
    Ok(())
}

/// Decodes the row of a ledger.
pub(super) fn ledger(id: u64, row: &[u8]) -> Result<(LedgerId, StoredLedger), IndexError> {
    let row: LedgerRow = decode_row(&id.to_le_bytes(), row, format_args!("ledger {id}"))?;
    let decoded = LedgerId::new(id).zip(row.parse());
    decoded.ok_or_else(|| IndexError::Corrupt(format!("the row of ledger {id} is invalid")))
}

impl From<&StoredLedger> for LedgerRow {
    fn from(ledger: &StoredLedger) -> Self {
        // The fragment is the one that the first writer came with. Without a writer, it is stored as empty bytes.
        let (writer, fragment) = ledger.writer.clone().unzip();
        Self {
            writer: writer.map(|WriterId(id)| Bytes::copy_from_slice(id.as_bytes())),
            fragment: fragment.unwrap_or_default(),
            fenced: ledger.fenced,
            deleted: ledger.deleted,
            moved: ledger.moved,
            last_add_confirmed: ledger.last_add_confirmed.map(EntryId::get),
            first: ledger.first.map(EntryId::get),
            last: ledger.last.map(EntryId::get),
            state_segments: ledger.state_files.iter().map(|file| file.0).collect(),
        }
    }
}

impl LedgerRow {
    /// Converts the row to a ledger's state. Returns `None` if the writer's id is not a valid UUID.
    fn parse(self) -> Option<StoredLedger> {
        let writer = match self.writer {
            Some(id) => Some((WriterId(Uuid::from_slice(&id).ok()?), self.fragment)),
            None => None,
        };
        Some(StoredLedger {
            writer,
            fenced: self.fenced,
            deleted: self.deleted,
            moved: self.moved,
            last_add_confirmed: self.last_add_confirmed.map(EntryId::new),
            first: self.first.map(EntryId::new),
            last: self.last.map(EntryId::new),
            state_files: self.state_segments.into_iter().map(JournalFileNumber).collect(),
        })
    }
}
