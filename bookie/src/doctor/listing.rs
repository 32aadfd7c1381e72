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
use crate::journal::{self, Extent, Reader, RecordLocation, ScanItem, SegmentNumber};
use crate::record;

/// The length of one step of a scan.
const STEP_BYTES: u32 = 1 << 20;

/// A journal record, or a corrupt range. A record with several entries is listed once for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedRecord {
    /// The segment that contains the record.
    pub segment: SegmentNumber,
    /// The offset in the segment.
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
    /// A segment was dropped.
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

/// Visits the records of a directory's journal in order, until `visit` returns `Break`. `segment`
/// and `ledger` are optional filters. Blocks.
///
/// Bytes after the last record of the last segment are skipped. Fails if the directory is in use,
/// or if the segment does not exist.
pub fn records(
    dir: &Path,
    segment: Option<u32>,
    ledger: Option<LedgerId>,
    visit: &mut dyn FnMut(ListedRecord) -> ControlFlow<()>,
) -> Result<(), Error> {
    let directory = OfflineDirectory::open(dir)?;
    scan(&directory, dir, segment.map(SegmentNumber), &mut |number, item| {
        for listed in ListedRecord::all(number, &item) {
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
            (owner, Record::Entries(batch)) if owner == ledger => Some(batch.get(entry)?.payload()),
            _ => None,
        }
    };
    let mut payload = None;
    let index = directory.index().and_then(Result::ok);
    let location = index.and_then(|index| index.find(ledger, &[entry]).ok()?.pop().flatten());
    if let Some(location) = location.map(|location| location.record) {
        let reader = Reader::new(directory.disk(), directory.label.journal, Executor::Inline, 0);
        let range = location.offset..location.offset + location.stored_bytes();
        let mut visit = |item: ScanItem<'_>| payload = payload_of(&item);
        // If this copy is unreadable, there may be another one.
        let _ = reader.scan(location.segment, range, 1, &mut visit);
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
    fn all(segment: SegmentNumber, item: &ScanItem<'_>) -> Vec<Self> {
        let (location, kind, payload) = match *item {
            ScanItem::Record(location, kind, payload) => (location, kind, payload),
            ScanItem::Corruption { offset, bytes } => {
                return vec![Self { segment, offset, bytes, content: RecordContent::Corruption }];
            }
        };
        let RecordLocation { offset, payload_bytes: bytes, .. } = location;
        let listed = |content| Self { segment, offset, bytes, content };
        let content = match record::decode(kind, payload) {
            Ok((ledger, Record::Entries(batch))) => {
                return batch.ids().map(|id| listed(RecordContent::Entry(ledger, id))).collect();
            }
            Ok((ledger, Record::Fence)) => RecordContent::Fence(ledger),
            Ok((ledger, Record::Writer { .. })) => RecordContent::Writer(ledger),
            Ok((ledger, Record::Tombstone)) => RecordContent::Tombstone(ledger),
            Err(_) if kind == journal::KIND_DROPPED => RecordContent::Dropped,
            Err(_) => RecordContent::Unknown(kind),
        };
        vec![listed(content)]
    }
}

/// Scans the journal, or only one segment, until `visit` breaks off.
fn scan(
    directory: &OfflineDirectory,
    dir: &Path,
    only: Option<SegmentNumber>,
    visit: &mut dyn FnMut(SegmentNumber, ScanItem<'_>) -> ControlFlow<()>,
) -> Result<(), Error> {
    let refused = |error: String| Error::directory(dir, error);
    let journal = directory.label.journal;
    let mut extents =
        journal::extents(&*directory.disk, journal).map_err(|error| refused(error.to_string()))?;
    if let Some(only) = only {
        extents.retain(|number, _| *number == only);
        if extents.is_empty() {
            return Err(refused(format!("segment {only} does not exist")));
        }
    }
    let reader = Reader::new(directory.disk(), journal, Executor::Inline, 0);
    for (number, Extent { bytes: end, is_known }) in extents {
        let mut flow = ControlFlow::Continue(());
        let mut from = Some(0);
        while let Some(offset) = from {
            let mut visit_unbroken = |item: ScanItem<'_>| {
                // If the end of the records is unknown, as in the newest segment, invalid bytes at the end of the file
                // are a torn tail or its former contents. We do not list them as corruption.
                let is_rest = matches!(item, ScanItem::Corruption { offset, bytes }
                    if !is_known && offset + bytes >= end);
                if flow.is_continue() && !is_rest {
                    flow = visit(number, item);
                }
            };
            let next = reader.scan(number, offset..end, STEP_BYTES, &mut visit_unbroken);
            from = next.map_err(|error| refused(error.to_string()))?;
            if flow.is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}
