//! Reads a whole journal and its index, and compares them.
//!
//! The comparison needs little memory, however many entries there are. Each entry of the journal is
//! looked up in the index; for each journal file, the lengths of the entries that the index locates
//! correctly are added up. The index then has the same sum, unless it locates entries that are not
//! there. Only for files where the sums differ, the missing entries are searched for.
//!
//! A *record* is an item in a journal file: entries, a fence, a writer or a tombstone.
//! The index covers the journal up to the position `indexed`. A start replays the records from there on.
//! Its *omission* is the part before that position that it lacks, during a rebuild or because that part is corrupt.

use std::collections::BTreeMap;
use std::mem;

use inkfast_disk::{Disk, Executor};
use inkfast_protocol::gate::Record;
use inkfast_protocol::{EntryId, LedgerId};

use super::offline_directory::OfflineDirectory;
use super::report::{IndexReport, JournalFileReport, Problem, Report};
use crate::directories::numbers::FORGOTTEN_BELOW;
use crate::index::{EntryLocation, Index, IndexError, IndexOmission, JournalFileInfo};
use crate::journal::{
    self, JOURNAL_FILE_BYTES_MAX, JournalCorruption, JournalError, JournalFileNumber,
    JournalPosition, JournalSettings, Reader, RecordLocation, ReplayReport, ScanItem,
};
use crate::record;

/// Entries that are looked up in the index together.
const LOOKUPS_MAX: usize = if cfg!(test) { 10 } else { 10_000 };
/// Journal files whose entries are in memory at once during the search for missing entries.
const JOURNAL_FILES_AT_ONCE: usize = 16;
/// Ledgers that are read from the index at once.
const LEDGERS_AT_ONCE: usize = 256;
const SCAN_BYTES: u32 = 4 << 20;
/// The most problems in a report.
const PROBLEMS_MAX: usize = 1000;

/// Examines a directory.
pub(super) fn examine(directory: &OfflineDirectory) -> Report {
    let mut examination = Examination {
        report: Report::new(&directory.label),
        index: None,
        indexed: JournalPosition::BEGINNING,
        indexed_files: BTreeMap::new(),
        forgotten_below: FORGOTTEN_BELOW.read_bound(&*directory.disk),
        lookups: Vec::new(),
        located_bytes: BTreeMap::new(),
        unindexed: Problem::new("the journal has entries that are missing from the index"),
    };
    // The label is the directory's identity, which is stored in two files.
    if let Some(corruption) = &directory.label_corruption {
        let description = format!("{corruption}; the next start restores it from its copy");
        examination.add_problem(Problem::new(description));
    }

    examination.open_index(directory);
    if let Some(ReplayReport { torn_tail, corruptions }) = examination.read_journal(directory) {
        examination.report.torn_tail = torn_tail;
        for corruption in corruptions {
            examination.add_corruption(corruption);
        }
    }
    examination.compare(directory);
    for description in directory.disk.unreadable() {
        examination.add_problem(Problem::of_journal(description));
    }

    // The number of spare journal files is only informative, so a failed listing counts as none.
    let file_names = Disk::list(&*directory.disk).unwrap_or_default();
    let mut report = examination.report;
    report.spares = file_names.iter().filter(|name| journal::is_spare(name)).count();
    report
}

struct Examination {
    report: Report,
    /// None if there is no readable index.
    index: Option<Index>,
    /// The position up to which the index knows the journal.
    indexed: JournalPosition,
    /// The journal files that the index knows.
    indexed_files: BTreeMap<JournalFileNumber, JournalFileInfo>,
    /// A ledger below this id that the index lacks may have been deleted, and its tombstone forgotten.
    forgotten_below: u64,
    /// Entries of the journal that wait to be looked up in the index.
    lookups: Vec<(LedgerId, EntryId, RecordLocation)>,
    /// The bytes of the entries that the index locates correctly.
    located_bytes: BTreeMap<JournalFileNumber, u64>,
    /// The entries that the index does not find.
    unindexed: Problem,
}

impl Examination {
    /// Opens the index, and notes how much of the journal it covers. If the index is unusable, reports that and leaves
    /// `self.index` as `None`.
    fn open_index(&mut self, directory: &OfflineDirectory) {
        let Some(opened) = directory.index() else {
            let description = "the index is missing; it can be rebuilt from the journal";
            return self.add_problem(Problem::new(description));
        };
        let read = opened.and_then(|index| {
            Ok((index.replay_start()?, index.journal_files()?, index.omission()?, index))
        });
        let (replay_start, journal_files, omission, index) = match read {
            Ok(read) => read,
            Err(error) => return self.on_index_failed(&error),
        };

        // An omission says that the index lacks records: its rebuild is unfinished, or the journal has lost them.
        if omission.is_some_and(IndexOmission::is_rebuilding) {
            let why = "a rebuild was interrupted, and resumes when the bookie starts";
            return self.on_index_failed(&IndexError::Corrupt(why.to_owned()));
        }

        self.report.index =
            IndexReport::Sound(replay_start.as_ref().map(|replay_start| replay_start.position));
        if let Some(replay_start) = replay_start {
            self.indexed = replay_start.position;
        }
        if omission.is_some() {
            let description = "the index records an earlier loss of journal records";
            self.add_problem(Problem::of_journal(description));
        }
        self.indexed_files = journal_files;
        self.index = Some(index);
    }

    /// Replays the whole journal, like a start without an index.
    ///
    /// Returns `None` if the journal cannot be opened, which is reported as a problem.
    fn read_journal(&mut self, directory: &OfflineDirectory) -> Option<ReplayReport> {
        let settings = JournalSettings {
            journal: directory.label.journal,
            file_bytes_max: JOURNAL_FILE_BYTES_MAX,
        };
        let mut visit = |location: RecordLocation, kind: u8, payload: &[u8]| {
            self.on_record(location, kind, payload);
            Ok(())
        };
        let opened = journal::open(directory.disk(), settings, None, &mut visit);
        // `on_record` looks entries up in batches, and the last batch is still waiting.
        self.look_up();
        let (writer, replayed) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                self.report.refused |= matches!(error, JournalError::Refused { .. });
                self.add_problem(Problem::of_journal(error.to_string()));
                return None;
            }
        };

        for (&number, &bytes) in writer.files() {
            let indexed = self.indexed_files.get(&number);
            let report = JournalFileReport {
                bytes,
                live_bytes: indexed.map(|info| info.live_bytes),
                verified_at_ms: indexed.and_then(|info| info.verified_at_ms),
                // `add_corruption` and `check_end` clear this for damaged journal files.
                is_whole: true,
            };
            self.report.journal_files.insert(number, report);
        }
        self.check_end(writer.position());
        Some(replayed)
    }

    /// Counts a record of the journal. If it precedes the index's position, also checks that the index has it.
    fn on_record(&mut self, location: RecordLocation, kind: u8, payload: &[u8]) {
        let is_beyond_index =
            (location.file, location.offset) >= (self.indexed.file, self.indexed.offset);
        self.report.unindexed += u64::from(is_beyond_index);

        match record::decode(kind, payload) {
            Ok((ledger, Record::Entries(batch))) => {
                self.report.entries += batch.count();
                if !is_beyond_index {
                    self.lookups.extend(batch.ids().map(|entry| (ledger, entry, location)));
                }
                if self.lookups.len() >= LOOKUPS_MAX {
                    self.look_up();
                }
            }
            // All other records change a ledger's state: a fence, a writer or a tombstone.
            Ok((ledger, state)) if !is_beyond_index => self.look_up_state(ledger, &state),
            Ok(_) => {}
            Err(why) => {
                let RecordLocation { file, offset, .. } = location;
                let description = format!("{file} at offset {offset}: {why}");
                self.add_problem(Problem::of_journal(description));
            }
        }
    }

    /// Looks up the collected entries in the index. Sums the bytes of those that it locates correctly, and notes those
    /// that it lacks.
    fn look_up(&mut self) {
        let mut lookups = mem::take(&mut self.lookups);
        lookups.sort_unstable();
        for ledger_lookups in
            lookups.chunk_by(|(ledger, ..), (next_ledger, ..)| ledger == next_ledger)
        {
            let Some(index) = self.index.clone() else { return };
            let (ledger, ..) = ledger_lookups[0];
            let ids: Vec<EntryId> = ledger_lookups.iter().map(|(_, entry, _)| *entry).collect();
            let lookup = index.find(ledger, &ids).and_then(|locations| {
                // The index rightly lacks the entries of a ledger that was deleted, or moved to other bookies.
                let is_removed = locations.contains(&None)
                    && match index.ledger(ledger)? {
                        Some(stored) => stored.deleted || stored.moved,
                        None => ledger.get() < self.forgotten_below,
                    };
                Ok((locations, is_removed))
            });
            let (indexed_locations, is_removed) = match lookup {
                Ok(found) => found,
                Err(error) => return self.on_index_failed(&error),
            };

            for ((_, entry, location), indexed) in ledger_lookups.iter().zip(indexed_locations) {
                match indexed {
                    Some(found) if found.record == *location => {
                        *self.located_bytes.entry(location.file).or_default() +=
                            u64::from(found.live_bytes(*entry));
                    }
                    // The index has the entry elsewhere in the journal, so this copy is obsolete.
                    Some(_) => {}
                    None if is_removed => {}
                    None => self.unindexed.add(ledger, *entry),
                }
            }
        }
    }

    /// Checks that the index knows a fence, a writer or a deletion.
    fn look_up_state(&mut self, ledger: LedgerId, state: &Record) {
        let Some(index) = &self.index else { return };
        let stored = match index.ledger(ledger) {
            Ok(None) if ledger.get() < self.forgotten_below => return,
            Ok(stored) => stored.unwrap_or_default(),
            Err(error) => return self.on_index_failed(&error),
        };

        let (fact, is_indexed) = match state {
            Record::Fence => ("is fenced", stored.fenced),
            Record::Tombstone => ("was deleted", stored.deleted),
            // The caller never passes entries.
            Record::Writer { .. } | Record::Entries(_) => ("has a writer", stored.writer.is_some()),
        };
        // A tombstone replaces the rest of a ledger's state.
        if !is_indexed && !stored.deleted {
            let description = format!("the index does not record that ledger {ledger} {fact}");
            self.add_problem(Problem::new(description));
        }
    }

    /// Reports the end of the journal as lost if the index knows records after it.
    fn check_end(&mut self, journal_end: JournalPosition) {
        // Whole journal files are lost if the index knows some after the journal's last one.
        let last_file = self.report.journal_files.last_key_value().map(|(number, _)| *number);
        let is_after_last =
            |number: JournalFileNumber| last_file.is_none_or(|last_file| number > last_file);
        let missing = self.indexed_files.iter().filter(|(number, _)| is_after_last(**number));
        let missing: Vec<_> = missing.map(|(number, info)| (*number, *info)).collect();
        for (number, info) in missing {
            let report = JournalFileReport {
                bytes: info.bytes,
                live_bytes: Some(info.live_bytes),
                verified_at_ms: info.verified_at_ms,
                is_whole: false,
            };
            self.report.journal_files.insert(number, report);
            let description = format!("{number} is missing, but the index refers to records in it");
            self.add_problem(Problem::of_journal(description));
        }

        // The last journal file was truncated if the index covers more of it than exists.
        if self.indexed.file == journal_end.file && self.indexed.offset > journal_end.offset {
            let JournalPosition { file, offset, .. } = journal_end;
            let description = format!(
                "{file} ends at offset {offset}, but the index refers to records up to offset \
                 {}: the rest is lost",
                self.indexed.offset
            );
            self.mark_corrupt(file);
            self.add_problem(Problem::of_journal(description));
        }
    }

    /// Compares the index with the journal, and reports entries that are not at their locations.
    fn compare(&mut self, directory: &OfflineDirectory) {
        if !self.unindexed.entries.is_empty() {
            self.add_problem(self.unindexed.clone());
        }
        // A journal or index that was refused has not been read in full, so there are no sums to compare.
        if self.report.refused {
            return;
        }
        let Some(index) = self.index.clone() else { return };

        let mut indexed_bytes = BTreeMap::<JournalFileNumber, u64>::new();
        let summed = for_each_location(&index, &mut |_, entry, location| {
            *indexed_bytes.entry(location.record.file).or_default() +=
                u64::from(location.live_bytes(entry));
        });
        if let Err(error) = summed {
            return self.on_index_failed(&error);
        }

        // `located_bytes` counts only the indexed entries that the replay has found. If the two sums of a journal file
        // differ, the index locates entries there that the journal does not have.
        indexed_bytes.retain(|number, bytes| self.located_bytes.get(number) != Some(bytes));
        let incomplete: Vec<_> = indexed_bytes.into_keys().collect();
        for journal_files in incomplete.chunks(JOURNAL_FILES_AT_ONCE) {
            match find_lost_entries(directory, &index, journal_files) {
                Ok(problems) => {
                    for problem in problems {
                        self.add_problem(problem);
                    }
                }
                Err(error) => return self.on_index_failed(&error),
            }
        }
    }

    /// Reports an error of the index, and continues without the index. Corruption is listed as a problem only once.
    fn on_index_failed(&mut self, error: &IndexError) {
        let why = error.to_string();
        if matches!(error, IndexError::Refused(_)) {
            // A refused index is one that the bookie must not use, so we do not suggest a rebuild.
            self.report.refused = true;
            self.add_problem(Problem::new(&why));
        } else if !matches!(self.report.index, IndexReport::Corrupt(_)) {
            self.add_problem(Problem::new(format!("{why}; it can be rebuilt from the journal")));
        }
        self.report.index = IndexReport::Corrupt(why);
        self.index = None;
    }

    /// Reports a corruption that the replay has found, and flags the journal files that it affects.
    fn add_corruption(&mut self, corruption: JournalCorruption) {
        let mut description = corruption.to_string();
        match corruption {
            JournalCorruption::Range { file, offset, .. } => {
                self.mark_corrupt(file);
                if (file, offset) >= (self.indexed.file, self.indexed.offset) {
                    description.push_str("; these records are not indexed yet");
                }
            }
            JournalCorruption::Missing { first, last } => {
                for (_, file) in self.report.journal_files.range_mut(first..=last) {
                    file.is_whole = false;
                }
            }
        }
        self.add_problem(Problem::of_journal(description));
    }

    fn mark_corrupt(&mut self, file: JournalFileNumber) {
        self.report.journal_files.entry(file).or_default().is_whole = false;
    }

    /// Adds a problem to the report, up to the limit.
    fn add_problem(&mut self, problem: Problem) {
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(problem);
        }
    }
}

/// Finds the entries that the index locates in these journal files and that the journal does not have there.
/// Returns a problem for each file that has lost entries.
fn find_lost_entries(
    directory: &OfflineDirectory,
    index: &Index,
    journal_files: &[JournalFileNumber],
) -> Result<Vec<Problem>, IndexError> {
    let reader = Reader::new(directory.disk(), directory.label.journal, Executor::Inline, 0);
    let indexed_files = index.journal_files()?;

    // We first collect the entry ids of each readable record, and then check the index's locations against them.
    let mut in_journal = BTreeMap::new();
    for number in journal_files {
        let full_file_bytes = indexed_files.get(number).map_or(0, |info| info.bytes);
        let mut visit = |item: ScanItem<'_>| {
            if let ScanItem::Record(location, kind, payload) = item
                && let Ok((ledger, Record::Entries(batch))) = record::decode(kind, payload)
            {
                in_journal.insert((location, ledger), batch.first()..=batch.last());
            }
        };
        let mut next_offset = if full_file_bytes > 0 { Some(0) } else { None };
        while let Some(offset) = next_offset {
            // A read error ends the scan, so the remaining entries of the journal file are reported as lost.
            next_offset = reader
                .scan(*number, offset..full_file_bytes, SCAN_BYTES, &mut visit)
                .unwrap_or(None);
        }
    }

    let mut problems = BTreeMap::new();
    for_each_location(index, &mut |ledger, entry, location| {
        let file = location.record.file;
        let ids = in_journal.get(&(location.record, ledger));
        let is_stored = ids.is_some_and(|ids| ids.contains(&entry));
        if journal_files.contains(&file) && !is_stored {
            let problem = || Problem::of_journal(format!("entries in {file} are lost"));
            problems.entry(file).or_insert_with(problem).add(ledger, entry);
        }
    })?;
    Ok(problems.into_values().collect())
}

/// Calls `visit` for every entry of the index, with its location in the journal.
fn for_each_location(
    index: &Index,
    visit: &mut dyn FnMut(LedgerId, EntryId, EntryLocation),
) -> Result<(), IndexError> {
    let mut last_ledger = None;
    loop {
        // Each call visits a page of ledgers, and returns the last of them, or `None` if no ledger is left.
        last_ledger = index.for_each_location(last_ledger, LEDGERS_AT_ONCE, visit)?;
        if last_ledger.is_none() {
            return Ok(());
        }
    }
}
