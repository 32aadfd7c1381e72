//! The contents of a checkpoint, and of the rows that it changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast_protocol::{EntryId, LedgerId, Refusal, WriterId};

use super::location::EntryLocation;
use super::omission::IndexOmission;
use crate::journal::{JournalFileNumber, JournalPosition};

/// The changes that bring the index forward to a position in the journal.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    /// The position up to which the index will know the journal. It never goes back.
    pub(crate) position: JournalPosition,
    /// All journal files that exist at the position, each with the offset at which its records end.
    pub(crate) journal_files: BTreeMap<JournalFileNumber, u32>,
    /// Journal files that were read and found sound, with the time in Unix milliseconds.
    pub(crate) verified: BTreeMap<JournalFileNumber, u64>,
    /// The records before the position that the index will lack.
    pub(crate) omission: Option<IndexOmission>,
    /// The journal files in which damage was found since the last checkpoint that the index lacks.
    pub(crate) corrupt: BTreeSet<JournalFileNumber>,
    /// The new state of all ledgers whose state has changed.
    pub(crate) ledgers: BTreeMap<LedgerId, StoredLedger>,
    /// The locations of entries that are new or were moved, ascending and without duplicates.
    pub(crate) entries: BTreeMap<LedgerId, Vec<(EntryId, EntryLocation)>>,
    /// Ledgers that lose all their entries, including new ones in `entries`.
    pub(crate) emptied: BTreeSet<LedgerId>,
    /// Ledgers whose rows are removed, if they are tombstones.
    pub(crate) forgotten: BTreeSet<LedgerId>,
}

/// The index's row of a journal file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalFileInfo {
    /// The offset at which the records end.
    pub(crate) bytes: u32,
    /// The bytes of the entries that the index locates in the journal file.
    pub(crate) live_bytes: u32,
    /// Other reasons to keep the journal file: one for each ledger whose state (writer, fence, deletion)
    /// has a record there, and one each time that damage was found there which the index lacks.
    pub(crate) pins: u32,
    /// The bytes of entries that sorting would let a reader get with far fewer accesses. Deletions do not lower it.
    pub(crate) scattered_bytes: u32,
    /// When the journal file was last read to its end at that time and found sound, in Unix milliseconds.
    pub(crate) verified_at_ms: Option<u64>,
}

impl JournalFileInfo {
    /// Returns whether the journal file can be dropped.
    pub(crate) const fn is_dead(&self) -> bool {
        self.live_bytes == 0 && self.pins == 0
    }
}

/// The index's row of a ledger: its state, without the locations of its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredLedger {
    /// The first writer, and the brief of the fragment that it came with.
    pub(crate) writer: Option<(WriterId, Bytes)>,
    pub(crate) fenced: bool,
    pub(crate) deleted: bool,
    /// Whether entries were removed because other bookies have them.
    pub(crate) moved: bool,
    /// The highest last add confirmed in any entry.
    pub(crate) last_add_confirmed: Option<EntryId>,
    /// The lowest entry on this bookie.
    pub(crate) first: Option<EntryId>,
    /// The highest entry on this bookie.
    pub(crate) last: Option<EntryId>,
    /// The journal files with the latest records of the ledger's state. They cannot be dropped before
    /// these records are written again.
    pub(crate) state_files: BTreeSet<JournalFileNumber>,
}

impl StoredLedger {
    /// Returns the answer for an entry that is not here, if the ledger's state says why.
    pub(crate) fn missing_entry(&self) -> Option<Refusal> {
        if self.deleted { Some(Refusal::Deleted) } else { self.moved.then(Refusal::moved) }
    }
}
