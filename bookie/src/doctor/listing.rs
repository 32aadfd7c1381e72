//! Lists the records of a journal, and finds single entries.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_disk::{Disk, Executor};
use inkfast_protocol::gate::Record;
use inkfast_protocol::{BookieId, EntryId, LedgerId};

use super::offline_directory::OfflineDirectory;
use crate::Error;
use crate::journal::{self, Extent, JournalFileNumber, Reader, RecordLocation, ScanItem};
use crate::record;

/// The length of one step of a scan.
const STEP_BYTES: u32 = 1 << 20;

/// A journal record, or a corrupt range. A record with several entries is listed once for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedRecord {
    /// The journal file that contains the record.
    pub file: JournalFileNumber,
    /// The offset in the journal file.
    pub offset: u32,
    /// The length of the record's payload, or of the corrupt range.
    pub bytes: u32,
    /// The content of the record.
    pub content: RecordContent,
}

/// The content of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordContent {
    /// An entry.
    Entry(LedgerId, EntryId),
    /// The fence of a ledger.
    Fence(LedgerId),
    /// The first writer of a ledger.
    Writer(LedgerId),
    /// The deletion of a ledger.
    Tombstone(LedgerId),
    /// A journal file was dropped.
    Dropped,
    /// A record of an unknown kind, or with an invalid payload.
    Unknown(u8),
    /// Bytes without a valid record.
    Corruption,
}

impl RecordContent {
    /// Returns the ledger of the record.
    pub const fn ledger(&self) -> Option<LedgerId> {
        match self {
            Self::Entry(ledger, _)
            | Self::Fence(ledger)
            | Self::Writer(ledger)
            | Self::Tombstone(ledger) => Some(*ledger),
            Self::Dropped | Self::Unknown(_) | Self::Corruption => None,
        }
    }
}

/// Visits the records of a directory's journal in order, until `visit` returns `Break`. `file`
/// and `ledger` are optional filters. Blocks.
///
/// Bytes after the last record of the last journal file are skipped. Fails if the directory is in use,
/// or if the file does not exist.
pub fn records(
    dir: &Path,
    file: Option<u32>,
    ledger: Option<LedgerId>,
    visit: &mut dyn FnMut(ListedRecord) -> ControlFlow<()>,
) -> Result<(), Error> {
    let directory = OfflineDirectory::open(dir)?;
    scan(&directory, dir, file.map(JournalFileNumber), &mut |file_number, item| {
        for listed in ListedRecord::all(file_number, &item) {
            if ledger.is_none() || listed.content.ledger() == ledger {
                visit(listed)?;
            }
        }
        ControlFlow::Continue(())
    })
}

/// Visits the entries in the journal on a disk, such as a simulated one, and returns their bookie. Blocks.
#[doc(hidden)]
pub fn entries_on(
    disk: Arc<dyn Disk>,
    visit: &mut dyn FnMut(LedgerId, EntryId),
) -> Result<BookieId, Error> {
    // The disk has no path, so error messages use this placeholder.
    let dir = Path::new("disk");
    let directory = OfflineDirectory::new(disk, dir)?;
    scan(&directory, dir, None, &mut |number, item| {
        for listed in ListedRecord::all(number, &item) {
            if let RecordContent::Entry(ledger, entry) = listed.content {
                visit(ledger, entry);
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(directory.label.bookie.id)
}

/// Returns the payload of an entry, even if its ledger was deleted, or `None` if the directory has
/// no valid record of it. Blocks.
///
/// Scans the whole journal if the entry is not in the index. Fails if the directory is in use.
pub fn dump(dir: &Path, ledger: LedgerId, entry: EntryId) -> Result<Option<Bytes>, Error> {
    let directory = OfflineDirectory::open(dir)?;
    let payload_of = |item: &ScanItem<'_>| {
        let ScanItem::Record(_, kind, payload) = *item else { return None };
        match record::decode(kind, payload).ok()? {
            (record_ledger, Record::Entries(batch)) if record_ledger == ledger => {
                Some(batch.get(entry)?.payload())
            }
            _ => None,
        }
    };

    // The index is only a shortcut, so we ignore its errors and fall back to a scan of the journal.
    let mut payload = None;
    let index = directory.index().and_then(Result::ok);
    let location = index.and_then(|index| index.find(ledger, &[entry]).ok()?.pop().flatten());
    if let Some(location) = location.map(|location| location.record) {
        let cache_bytes = 0;
        let reader =
            Reader::new(directory.disk(), directory.label.journal, Executor::Inline, cache_bytes);
        let range = location.offset..location.offset + location.stored_bytes();
        let mut visit = |item: ScanItem<'_>| payload = payload_of(&item);
        // A step of 1 byte scans a single record. We ignore an error, because the full scan may find another copy.
        let _ = reader.scan(location.file, range, 1, &mut visit);
    }

    if payload.is_none() {
        scan(&directory, dir, None, &mut |_, item| {
            payload = payload_of(&item);
            if payload.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(payload)
}

impl ListedRecord {
    /// Lists an item of a scan: once for each entry if it has entries, and otherwise once.
    fn all(file: JournalFileNumber, item: &ScanItem<'_>) -> Vec<Self> {
        let (location, kind, payload) = match *item {
            ScanItem::Record(location, kind, payload) => (location, kind, payload),
            ScanItem::Corruption { offset, bytes } => {
                return vec![Self { file, offset, bytes, content: RecordContent::Corruption }];
            }
        };
        let RecordLocation { offset, payload_bytes: bytes, .. } = location;
        let listed_as = |content| Self { file, offset, bytes, content };
        let content = match record::decode(kind, payload) {
            Ok((ledger, Record::Entries(batch))) => {
                return batch.ids().map(|id| listed_as(RecordContent::Entry(ledger, id))).collect();
            }
            Ok((ledger, Record::Fence)) => RecordContent::Fence(ledger),
            Ok((ledger, Record::Writer { .. })) => RecordContent::Writer(ledger),
            Ok((ledger, Record::Tombstone)) => RecordContent::Tombstone(ledger),
            // The journal writes this kind for itself, so `record::decode` does not know it.
            Err(_) if kind == journal::KIND_DROPPED => RecordContent::Dropped,
            Err(_) => RecordContent::Unknown(kind),
        };
        vec![listed_as(content)]
    }
}

/// Scans the journal, or only one of its files, until `visit` returns `Break`. `dir` is for error messages.
fn scan(
    directory: &OfflineDirectory,
    dir: &Path,
    only_file: Option<JournalFileNumber>,
    visit: &mut dyn FnMut(JournalFileNumber, ScanItem<'_>) -> ControlFlow<()>,
) -> Result<(), Error> {
    let refused = |error: String| Error::directory(dir, error);
    let journal = directory.label.journal;
    let mut extents =
        journal::extents(&*directory.disk, journal).map_err(|error| refused(error.to_string()))?;
    if let Some(only_file) = only_file {
        extents.retain(|number, _| *number == only_file);
        if extents.is_empty() {
            return Err(refused(format!("journal file {only_file} does not exist")));
        }
    }

    let cache_bytes = 0;
    let reader = Reader::new(directory.disk(), journal, Executor::Inline, cache_bytes);
    for (number, Extent { bytes: end, is_known }) in extents {
        // The reader cannot stop within a step, so we remember a `Break` and skip the rest of that step.
        let mut flow = ControlFlow::Continue(());
        let mut next_offset = Some(0);
        while let Some(offset) = next_offset {
            let mut visit_until_break = |item: ScanItem<'_>| {
                // If the end of the records is unknown, as in the newest journal file, invalid bytes at the end of the
                // file are a torn tail or its former contents. We do not list them as corruption.
                let is_after_records = matches!(item, ScanItem::Corruption { offset, bytes }
                    if !is_known && offset + bytes >= end);
                if flow.is_continue() && !is_after_records {
                    flow = visit(number, item);
                }
            };
            let next = reader.scan(number, offset..end, STEP_BYTES, &mut visit_until_break);
            next_offset = next.map_err(|error| refused(error.to_string()))?;
            if flow.is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}
