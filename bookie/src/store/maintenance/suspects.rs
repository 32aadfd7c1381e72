//! The journal files with corruption whose extent is not known yet, until their entries are handed to the repair.
//!
//! Suppose that a file was truncated while the bookie was down. The index still has the lost entries, so each comparison
//! finds their replicas complete. Only the [scrub](super::scrub) can name them. Until a repair has then been tried, the
//! bookie reports a fault, so that nobody relies on its replicas. The same holds for a file with more corrupt entries than
//! the scrub can name in one round.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::journal::{JournalCorruption, JournalFileNumber, ReplayReport};

/// Says for each suspect file whether the scrub has named its corrupt entries.
pub(crate) struct SuspectFiles(Mutex<BTreeMap<JournalFileNumber, bool>>);

impl SuspectFiles {
    pub(in crate::store) fn new(report: &ReplayReport) -> Self {
        let files = report.corruptions.iter().flat_map(JournalCorruption::files);
        Self(Mutex::new(files.map(|file| (file, false)).collect()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn awaits_scrub(&self, file: JournalFileNumber) -> bool {
        self.0.lock().get(&file) == Some(&false)
    }

    /// Notes that a file has corrupt entries that the scrub has only counted.
    pub(super) fn on_unnamed(&self, file: JournalFileNumber) {
        self.0.lock().insert(file, false);
    }

    /// Notes that the store knows all corrupt entries of the files for which a condition holds.
    pub(crate) fn on_scrubbed(&self, is_scrubbed: impl Fn(JournalFileNumber) -> bool) {
        for (file, has_named) in self.0.lock().iter_mut() {
            *has_named |= is_scrubbed(*file);
        }
    }

    /// Returns the files that a round of repairs which begins now will cover.
    pub(crate) fn scrubbed(&self) -> BTreeSet<JournalFileNumber> {
        self.0.lock().iter().filter(|(_, has_named)| **has_named).map(|(file, _)| *file).collect()
    }

    /// Forgets the files that a round of repairs has covered.
    pub(crate) fn remove(&self, files: &BTreeSet<JournalFileNumber>) {
        self.0.lock().retain(|file, has_named| !*has_named || !files.contains(file));
    }
}
