//! Counts how a checkpoint changes the live bytes of each journal file.
//!
//! A journal file is kept while it has *live bytes*, which belong to indexed entries, or *pins*. It gets a pin for
//! each ledger whose state (writer, fence, deletion) has a record there, and for corruption.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::EntryId;

use super::checkpoint::JournalFileInfo;
use super::error::IndexError;
use super::location::EntryLocation;
use crate::journal::{JournalFileNumber, scattered_bytes};

/// The changes of the counts of each [`JournalFileInfo`] in one checkpoint.
#[derive(Default)]
pub(super) struct LiveBytesDelta(BTreeMap<JournalFileNumber, JournalFileDelta>);

#[derive(Clone, Copy, Default)]
struct JournalFileDelta {
    live_bytes: i64,
    pins: i64,
    scattered_bytes: u32,
}

impl LiveBytesDelta {
    /// Adds distinct entries of one record, which the index locates from now on.
    pub(super) fn add(&mut self, entries: &[(EntryId, EntryLocation)]) {
        let Some((_, location)) = entries.first() else { return };
        let bytes = if entries.len() == usize::from(location.entries) {
            location.record.stored_bytes()
        } else {
            entries.iter().map(|(entry, _)| location.live_bytes(*entry)).sum()
        };
        self.of(location.record.file).live_bytes += i64::from(bytes);
    }

    /// Notes how scattered the new entries of one ledger are.
    pub(super) fn add_scattered(&mut self, entries: &[(EntryId, EntryLocation)]) {
        let runs = entries.chunk_by(|one, next| one.1 == next.1);
        let records = Vec::from_iter(runs.map(|run| run[0].1.record));
        for in_file in records.chunk_by(|one, next| one.file == next.file) {
            let sum = &mut self.of(in_file[0].file).scattered_bytes;
            *sum = sum.saturating_add(scattered_bytes(in_file));
        }
    }

    /// Subtracts an entry that was moved or deleted.
    pub(super) fn subtract(&mut self, entry: EntryId, location: EntryLocation) {
        self.of(location.record.file).live_bytes -= i64::from(location.live_bytes(entry));
    }

    /// Moves the pins of a ledger's state from its former journal files to its new ones.
    pub(super) fn move_state(
        &mut self,
        old_files: &BTreeSet<JournalFileNumber>,
        new_files: &BTreeSet<JournalFileNumber>,
    ) {
        for file in old_files.difference(new_files) {
            self.of(*file).pins -= 1;
        }
        for file in new_files.difference(old_files) {
            self.of(*file).pins += 1;
        }
    }

    /// Pins a corrupt journal file permanently, so that the next rebuild finds the corruption again.
    pub(super) fn pin_corrupt(&mut self, file: JournalFileNumber) {
        self.of(file).pins += 1;
    }

    /// Applies the changes to the row of a journal file.
    ///
    /// Fails if a count would become negative or overflow.
    pub(super) fn apply(
        &self,
        number: JournalFileNumber,
        info: &mut JournalFileInfo,
    ) -> Result<(), IndexError> {
        let delta = self.0.get(&number).copied().unwrap_or_default();
        let checked_add = |count: u32, delta: i64| {
            u32::try_from(i64::from(count) + delta).map_err(|_| {
                IndexError::Corrupt(format!("the live byte count of {number} is inconsistent"))
            })
        };
        info.live_bytes = checked_add(info.live_bytes, delta.live_bytes)?;
        info.pins = checked_add(info.pins, delta.pins)?;
        info.scattered_bytes = info.scattered_bytes.saturating_add(delta.scattered_bytes);
        Ok(())
    }

    fn of(&mut self, file: JournalFileNumber) -> &mut JournalFileDelta {
        self.0.entry(file).or_default()
    }
}
