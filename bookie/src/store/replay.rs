//! Opens a store: replays the journal records that are not indexed yet.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast_disk::Disk;
use inkfast_protocol::LedgerId;
use uuid::Uuid;

use super::StoreError;
use super::ledgers::{DurableLedger, Ledgers, SharedLedgers};
use super::maintenance::checkpoint::DurableJournal;
use crate::index::{Index, IndexError, IndexOmission};
use crate::journal::{
    self, JOURNAL_FILE_BYTES_MAX, JournalCorruption, JournalPosition, JournalSettings,
    JournalWriter, RecordLocation, ReplayReport, ReplayStart,
};
use crate::record;

/// The size at which a journal file ends. It is small in tests, so that they meet many files.
const JOURNAL_FILE_BYTES: u32 = if cfg!(test) { 64 << 10 } else { JOURNAL_FILE_BYTES_MAX };

/// A store that was opened, and has no task yet.
pub(super) struct OpenedStore {
    pub(super) index: Index,
    pub(super) ledgers: SharedLedgers,
    pub(super) durable: DurableJournal,
    pub(super) writer: JournalWriter,
    pub(super) report: ReplayReport,
}

/// Opens the index and the journal of a directory, and replays the journal from the index's last
/// checkpoint. Blocks.
///
/// Replaces a damaged index by an empty one. For an empty index only the last journal files are
/// replayed, so that the start is quick: the store's task rebuilds the rest.
pub(super) fn open(
    disk: Arc<dyn Disk>,
    journal: Uuid,
    index_bytes: usize,
) -> Result<OpenedStore, StoreError> {
    let attempt = || {
        let index = Index::open(&*disk, journal, index_bytes)?;
        open_with_index(Arc::clone(&disk), journal, index)
    };
    match attempt() {
        Err(StoreError::Index(IndexError::Corrupt(why))) => {
            tracing::error!(why, "index corrupt, rebuilding it from the journal");
            Index::remove(&*disk).map_err(IndexError::Io)?;
            attempt()
        }
        opened => opened,
    }
}

/// Makes one attempt to open the store with an open index, which may be empty. Blocks.
pub(super) fn open_with_index(
    disk: Arc<dyn Disk>,
    journal: Uuid,
    index: Index,
) -> Result<OpenedStore, StoreError> {
    let (start, omission) = match index.replay_start()? {
        Some(start) => (Some(start), index.omission()?),
        // The index is empty. We replay only the end of the journal, and leave the rest to the rebuild.
        None => {
            let start = journal::newest_readable_file(&*disk, journal)?;
            let omission = start.as_ref().and_then(omission_before);
            (start, omission)
        }
    };

    let mut replay = Replay { index, ledgers: BTreeMap::new(), failed: None };
    let space = disk.space().map_err(IndexError::Io)?;
    let file_bytes_max = journal::full_file_bytes(space).min(JOURNAL_FILE_BYTES);
    let settings = JournalSettings { journal, file_bytes_max };
    let mut visit = |location: RecordLocation, kind: u8, payload: &[u8]| {
        replay.on_record(location, kind, payload)
    };
    let opened = journal::open(disk, settings, start.as_ref(), &mut visit);
    // If the index has failed during the replay, we return its error. The journal's error only says that the visitor
    // failed.
    if let Some(error) = replay.failed {
        return Err(error.into());
    }
    let (writer, report) = opened?;

    let replayed_from = start.map_or(JournalPosition::BEGINNING, |start| start.position);
    // Corruption in journal files before the replay's start needs no new omission: the index has their records, or its
    // omission already covers them.
    let corrupt = report.corruptions.iter().flat_map(JournalCorruption::files);
    let corrupt: BTreeSet<_> = corrupt.filter(|number| *number >= replayed_from.file).collect();
    let omission = if corrupt.is_empty() {
        omission
    } else {
        // The lost records may also be of ledgers that were created after the index was last
        // complete, so the omission has to be bounded by a new ledger id.
        let unread_before = omission.and_then(|omission| omission.unread_before);
        Some(IndexOmission { complete_from: None, unread_before, corrupt: true })
    };

    // The next checkpoint stores this position, which must not fall behind that of the last one.
    let position = replayed_from.max(writer.position());
    let durable =
        DurableJournal { journal_files: writer.files().clone(), position, omission, corrupt };
    let mut ledgers = Ledgers::default();
    for (id, ledger) in replay.ledgers {
        ledgers.insert(id, ledger);
    }
    let ledgers = Arc::new(ledgers.into());
    Ok(OpenedStore { index: replay.index, ledgers, durable, writer, report })
}

/// Returns the omission of an empty index if the journal is replayed from this position.
fn omission_before(start: &ReplayStart) -> Option<IndexOmission> {
    // If no journal file precedes the start, the replay covers the whole journal.
    if start.files.is_empty() {
        return None;
    }
    Some(IndexOmission {
        // Until the store gets a new ledger id as a bound, any ledger may lack records.
        complete_from: None,
        unread_before: Some(start.position.file),
        corrupt: false,
    })
}

struct Replay {
    index: Index,
    /// The ledgers that the replayed records belong to.
    ledgers: BTreeMap<LedgerId, DurableLedger>,
    /// The error of the index that ended the replay.
    failed: Option<IndexError>,
}

impl Replay {
    /// Applies a replayed record to its ledger, which is loaded from the index at its first record.
    fn on_record(
        &mut self,
        location: RecordLocation,
        kind: u8,
        payload: &[u8],
    ) -> Result<(), String> {
        let (id, record) = record::decode(kind, payload)?;
        let ledger = match self.ledgers.entry(id) {
            Entry::Occupied(ledger) => ledger.into_mut(),
            Entry::Vacant(entry) => match self.index.ledger(id) {
                Ok(stored) => entry.insert(DurableLedger::new(stored)),
                Err(error) => {
                    // The journal takes only a message, so we keep the error itself for `open_with_index`.
                    let why = error.to_string();
                    self.failed = Some(error);
                    return Err(why);
                }
            },
        };
        ledger.apply(&record, &[location]);
        Ok(())
    }
}
