//! The report of an examination.

use std::collections::BTreeMap;

use inkfast_protocol::{BookieId, EntryId, LedgerId};
use uuid::Uuid;

use crate::directories::identity::{BookieIdentity, DirectoryIdentity};
use crate::journal::{JournalFileNumber, JournalPosition, TornTail};

/// The most entries that one problem lists.
const LISTED_ENTRIES_MAX: usize = 100;

/// The contents and the problems of a directory.
#[derive(Debug)]
pub struct Report {
    /// The bookie that the directory belongs to.
    pub bookie: BookieId,
    /// The cluster that the bookie belongs to.
    pub cluster: Uuid,
    /// The name in the bookie's certificate.
    pub name: String,
    /// The journal in the directory.
    pub journal: Uuid,
    /// The journals in the bookie's other directories.
    pub other_journals: Vec<Uuid>,
    /// The files of the journal, including missing ones.
    pub journal_files: BTreeMap<JournalFileNumber, JournalFileReport>,
    /// The number of spare files.
    pub spares: usize,
    /// The number of valid entries in the journal. An entry that compaction has moved counts twice
    /// until its old journal file is dropped.
    pub entries: u64,
    /// The number of records that the next start will add to the index.
    pub unindexed: u64,
    /// The state of the index.
    pub index: IndexReport,
    /// The batch that was being written when the bookie stopped. The next start truncates it. This
    /// is harmless, because the batch was never acknowledged.
    pub torn_tail: Option<TornTail>,
    /// Whether a journal or index file is intact but must not be used, for example because a newer
    /// release wrote it. The entries were not checked in that case.
    pub refused: bool,
    /// All problems, up to a limit.
    pub problems: Vec<Problem>,
}

/// The state of a journal file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalFileReport {
    /// The offset at which the records end, as far as it is known.
    pub bytes: u32,
    /// The size of the indexed entries in the journal file, or `None` if the index is unreadable.
    pub live_bytes: Option<u32>,
    /// When a running bookie last verified the journal file, in Unix milliseconds.
    pub verified_at_ms: Option<u64>,
    /// Whether the journal file is complete and intact.
    pub is_whole: bool,
}

/// The state of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexReport {
    /// The index is intact, and covers the journal up to this position. A new index has no
    /// position.
    Sound(Option<JournalPosition>),
    /// The index file does not exist.
    Missing,
    /// The index is unreadable, for this reason.
    Corrupt(String),
}

/// A problem in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whether the journal has lost records. If not, rebuilding the index or starting the bookie
    /// fixes the problem.
    pub in_journal: bool,
    /// The description of the problem.
    pub description: String,
    /// Up to 100 affected entries, as far as the index identifies them.
    pub entries: Vec<(LedgerId, EntryId)>,
    /// The number of further affected entries.
    pub more_entries: u64,
}

impl Report {
    /// Creates a report that has only the directory's identity. The examination fills in the rest.
    pub(super) fn new(identity: &DirectoryIdentity) -> Self {
        let BookieIdentity { id, cluster, name, .. } = identity.bookie.clone();
        Self {
            bookie: id,
            cluster,
            name,
            journal: identity.journal,
            other_journals: identity
                .journals
                .iter()
                .copied()
                .filter(|journal| *journal != identity.journal)
                .collect(),
            journal_files: BTreeMap::new(),
            spares: 0,
            entries: 0,
            unindexed: 0,
            index: IndexReport::Missing,
            torn_tail: None,
            refused: false,
            problems: Vec::new(),
        }
    }
}

impl Problem {
    /// Creates a problem of the journal.
    pub(super) fn of_journal(description: impl Into<String>) -> Self {
        Self { in_journal: true, ..Self::new(description) }
    }

    /// Creates a problem that leaves the journal complete.
    pub(super) fn new(description: impl Into<String>) -> Self {
        let description = description.into();
        Self { in_journal: false, description, entries: Vec::new(), more_entries: 0 }
    }

    /// Adds an affected entry.
    pub(super) fn add(&mut self, ledger: LedgerId, entry: EntryId) {
        if self.entries.len() < LISTED_ENTRIES_MAX {
            self.entries.push((ledger, entry));
        } else {
            self.more_entries += 1;
        }
    }
}
