//! Opens a journal: replays its records, distinguishes a torn tail from corruption, and truncates
//! the torn tail.
//!
//! A *torn tail* is what remains of a batch whose write a crash has interrupted. It was never acknowledged. A file
//! is *dropped* by a record that names it, and is removed or reused afterwards.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use inkfast_disk::{BLOCK_BYTES, Disk};
use uuid::Uuid;

use super::buffer::AlignedBuffer;
use super::corruption::{JournalCorruption, ReplayReport, TornTail};
use super::error::JournalError;
use super::file::{self, JournalFile, JournalFileWithList};
use super::file_header::JournalFileEnds;
use super::limits::APPEND_BYTES_MAX;
use super::position::{JournalFileNumber, JournalPosition, RecordLocation};
use super::record::{FLAG_LAST, KIND_DROPPED, RecordHeader};
use super::scan::{JournalFileScan, ScannedRecord};
use super::spares;
use super::writer::{JournalSettings, JournalWriter};

/// The starting point of a replay. Earlier records are already in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayStart {
    /// The position up to which all records are indexed.
    pub position: JournalPosition,
    /// The files that existed at that position, each with the offset at which its records end.
    pub files: JournalFileEnds,
}

/// A callback that receives the location, kind and payload of each replayed record. Returning an
/// error aborts the replay.
pub type VisitRecord<'a> = dyn FnMut(RecordLocation, u8, &[u8]) -> Result<(), String> + 'a;

/// Returns the latest replay start that requires no index: the beginning of the newest file
/// whose header and first record are valid. Returns `None` if there is no such file. Blocks.
pub fn newest_readable_file(
    disk: &dyn Disk,
    journal: Uuid,
) -> Result<Option<ReplayStart>, JournalError> {
    for &number in file::list(disk)?.iter().rev() {
        let Some(opened) = JournalFile::open_with_list(disk, journal, number)? else { continue };
        let JournalFileWithList { file, earlier } = opened;
        let mut scan = JournalFileScan::new(&file, None)?;
        if file.start < scan.len
            && let Some(first_record) = scan.record_at(file.start)?
        {
            // A position has the sequence number of the batch before it.
            let sequence = first_record.header.batch.sequence.saturating_sub(1);
            let position = JournalPosition { file: number, offset: file.start, sequence };
            return Ok(Some(ReplayStart { position, files: earlier }));
        }
    }
    Ok(None)
}

/// Opens a journal, and passes its records to `visit` in write order: all of them, or only those
/// after `start`. Blocks.
///
/// The visited records are durable when this returns. Corruption is reported, and is not an error.
/// Fails on an I/O error, or if a file belongs to another journal or has a newer format. Nothing
/// is modified before the replay reaches the end of the journal.
pub fn open(
    disk: Arc<dyn Disk>,
    settings: JournalSettings,
    start: Option<&ReplayStart>,
    visit: &mut VisitRecord<'_>,
) -> Result<(JournalWriter, ReplayReport), JournalError> {
    let present = file::list(&*disk)?;
    let &last = present.last().ok_or(JournalError::NoFile)?;
    let first_replayed = start.map_or(JournalFileNumber::FIRST, |start| start.position.file);

    // The newest valid header has the ends of all earlier files.
    let mut newest = None;
    for number in present.range(first_replayed..).rev() {
        newest = JournalFile::open_with_list(&*disk, settings.journal, *number)?;
        if newest.is_some() {
            break;
        }
    }

    let mut replay = Replay {
        visit,
        report: ReplayReport::default(),
        files: expected_files(start, newest.as_ref(), last),
        position: start.map_or(JournalPosition::BEGINNING, |start| start.position),
    };

    // A missing file may have been dropped after the newest header was written.
    if let Some(newest) = &newest
        && replay.files.keys().any(|number| !present.contains(number))
    {
        replay.exclude_dropped(&newest.file)?;
    }

    // The number of a missing file is not used again: the file may come back.
    let next_number = replay.files.last_key_value().map_or(last, |(highest, _)| *highest).next();
    // This becomes the last file, to which the writer may append, unless its header is corrupt. `settle` first cuts
    // off its torn tail.
    let mut growing = None;
    for &number in present.range(first_replayed..) {
        if !replay.files.contains_key(&number) {
            // The file was dropped, but has not been removed yet.
            continue;
        }
        // The newest header says where this file ends, if it was written after this file.
        let later_file = newest.as_ref().filter(|newest| number < newest.file.number);
        let known_end = later_file.and_then(|later| later.earlier.get(&number).copied());
        let Some(file) = JournalFile::open(&*disk, settings.journal, number)? else {
            replay.skip_headless(&*disk, number, known_end)?;
            continue;
        };
        let resume_at =
            start.map(|start| start.position).filter(|position| position.file == number);
        let resume_offset = resume_at.map(|position| position.offset);
        let end = replay.replay_file(&file, resume_offset, known_end)?;
        if number == last {
            end.settle(&*disk, &file)?;
            growing = Some(file);
        }
    }

    replay.note_missing(&present);
    replay.report.corruptions.sort_unstable_by_key(|corruption| corruption.files().next());
    remove_dropped(&*disk, &present, &replay.files)?;

    let Replay { report, files, position, .. } = replay;
    let mut writer = JournalWriter::new(disk, settings, files, position, next_number);
    // If files are missing after the last one, the next batch starts a new file.
    if let Some(file) = growing.filter(|file| file.number.next() == next_number) {
        writer.append_to(file);
    }
    Ok((writer, report))
}

/// Returns the files that have to exist, unless a record says that they were dropped. They are those that the newest
/// valid header lists, and all numbers from there to the last file that is present. Without a valid header, the list of
/// `start` counts, which may be much older.
fn expected_files(
    start: Option<&ReplayStart>,
    newest: Option<&JournalFileWithList>,
    last_file: JournalFileNumber,
) -> JournalFileEnds {
    let (listed_at, mut files) = match (newest, start) {
        (Some(newest), _) => (newest.file.number, newest.earlier.clone()),
        (None, Some(start)) => (start.position.file, start.files.clone()),
        (None, None) => (JournalFileNumber::FIRST, JournalFileEnds::new()),
    };

    // The file of `start` is expected even if it comes after `last_file`. An end of 0 means that it is not known yet.
    for number in (listed_at.0..=last_file.0.max(listed_at.0)).map(JournalFileNumber) {
        files.entry(number).or_insert(0);
    }
    files
}

/// Removes the dropped files that are left because the process ended early.
fn remove_dropped(
    disk: &dyn Disk,
    present: &BTreeSet<JournalFileNumber>,
    kept_files: &JournalFileEnds,
) -> Result<(), JournalError> {
    for number in present.iter().filter(|number| !kept_files.contains_key(number)) {
        // This keeps the file as a spare, or deletes it.
        spares::put(disk, &number.to_string()).map_err(JournalError::io("remove", number))?;
    }
    // Without this sync, a crash could give a spare file its old name back after it was reused under another number.
    disk.sync_names().map_err(JournalError::io("sync", "the directory"))
}

/// Returns `indexed_end`, where the file's records end according to the index, or an earlier offset if it has
/// only zeros in place of the last records.
///
/// For example, a file is copied while it has records up to 200 KiB, and zeros ahead of them up to 700 KiB. The copy
/// is put back when the index has reached 300 KiB. The file is long enough, but has lost records, and perhaps a fence
/// after 300 KiB, which the index lacks too. The result is 200 KiB.
fn written_end(file: &JournalFile, indexed_end: u32) -> Result<u32, JournalError> {
    if indexed_end <= file.start {
        return Ok(indexed_end);
    }
    let last_block_start = (indexed_end as usize - 1) / BLOCK_BYTES * BLOCK_BYTES;
    let mut last_block = AlignedBuffer::zeros(BLOCK_BYTES);
    let read_bytes = file
        .handle
        .read_blocks(last_block_start as u64, last_block.bytes_mut())
        .map_err(JournalError::io("read", file.number))?;
    if last_block.bytes()[..read_bytes].iter().any(|byte| *byte != 0) {
        return Ok(indexed_end);
    }

    // The zeros may also be the end of a payload. So we search as far back as the longest record could begin.
    let earliest = last_block_start.saturating_sub(APPEND_BYTES_MAX.next_multiple_of(BLOCK_BYTES));
    let mut offset = u32::try_from(earliest).expect("journal files are limited").max(file.start);
    let mut scan = JournalFileScan::new(file, Some(indexed_end))?;
    while offset < scan.len {
        if let Some(record) = scan.record_at(offset)? {
            offset = record.end;
        } else if let Some(next_valid) = scan.next_record(offset)? {
            offset = next_valid;
        } else {
            return Ok(offset);
        }
    }
    Ok(indexed_end)
}

struct Replay<'a, 'v> {
    visit: &'a mut VisitRecord<'v>,
    report: ReplayReport,
    /// The files that were not dropped, as far as is known, and where their records end.
    files: JournalFileEnds,
    /// The position after the last record that was replayed.
    position: JournalPosition,
}

impl Replay<'_, '_> {
    /// Excludes the files that were dropped according to the records of the newest file. This
    /// comes before the replay, so that a dropped file does not count as missing.
    fn exclude_dropped(&mut self, newest: &JournalFile) -> Result<(), JournalError> {
        let mut scan = JournalFileScan::new(newest, None)?;
        let mut offset = newest.start;

        // Invalid bytes were once durable if the index covers them, or if a later batch follows. Then they are
        // corruption and not the end of the journal, so we continue after them.
        let indexed_end =
            if self.position.file == newest.number { self.position.offset } else { 0 };
        while offset < scan.len {
            offset = if let Some(record) = scan.record_at(offset)? {
                if record.header.kind == KIND_DROPPED
                    && let Some(dropped) = JournalFileNumber::decode(record.payload)
                {
                    self.files.remove(&dropped);
                }
                record.end
            } else if offset < indexed_end || scan.later_batch_follows(offset)? {
                scan.next_record(offset)?.unwrap_or(scan.len)
            } else {
                // The replay ends here too: the rest is a torn batch, or former contents of the file.
                break;
            };
        }
        Ok(())
    }

    /// Replays a file from an offset on. `known_end` is the end of its records according to a
    /// later file's header.
    ///
    /// Without `resume_offset`, the replay begins at the first record.
    fn replay_file(
        &mut self,
        file: &JournalFile,
        resume_offset: Option<u32>,
        known_end: Option<u32>,
    ) -> Result<ReplayedEnd, JournalError> {
        let number = file.number;
        let mut scan = JournalFileScan::new(file, known_end)?;
        let mut end =
            ReplayedEnd { offset: resume_offset.unwrap_or(file.start), batch_start: None };
        // If the index knows records after the end of the file, the file was truncated.
        self.note_corruption(number, scan.len, end.offset);

        while end.offset < scan.len {
            if let Some(record) = scan.record_at(end.offset)? {
                self.replay_record(number, end.offset, &record)?;
                end.batch_start = Some(record.header.batch.start);
                end.offset = record.end;
                continue;
            }
            // Each batch is written only after the previous batch is durable. So a later batch or a
            // later file proves that the invalid record was durable, and may have been
            // acknowledged. Without such a proof the bytes are a torn batch, or former contents of
            // the file.
            let was_durable = known_end.is_some() || scan.later_batch_follows(end.offset)?;
            if !was_durable {
                let next_sequence = self.position.sequence + 1;
                if scan.is_torn(end.offset, next_sequence)? {
                    let bytes = scan.len - end.offset;
                    let torn_tail = TornTail { file: number, offset: end.offset, bytes };
                    self.report.torn_tail = Some(torn_tail);
                }
                break;
            }
            let next_valid = scan.next_record(end.offset)?.unwrap_or(scan.len);
            self.note_corruption(number, end.offset, next_valid);
            end.offset = next_valid;
        }

        // If nothing follows the records that the index knows, the file may be older than the index.
        if known_end.is_none() && resume_offset == Some(end.offset) && end.offset <= scan.len {
            self.note_corruption(number, written_end(file, end.offset)?, end.offset);
        }

        // If the file ends before the known end, the records in between are lost.
        if let Some(known_end) = known_end {
            self.note_corruption(number, end.offset, known_end);
            end.offset = end.offset.max(known_end);
        }
        self.files.entry(number).and_modify(|recorded_end| *recorded_end = end.offset);
        self.position.file = number;
        self.position.offset = end.offset;
        Ok(end)
    }

    /// Reports a file with a damaged header as damaged: none of its records can be checked.
    ///
    /// The replay continues after `known_end`, which comes from a later file's header, or else at the end of this file.
    fn skip_headless(
        &mut self,
        disk: &dyn Disk,
        number: JournalFileNumber,
        known_end: Option<u32>,
    ) -> Result<(), JournalError> {
        let handle = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        let end = match known_end {
            Some(end) => end,
            None => file::file_bytes(&*handle, number)?,
        };
        // We report the file even if it is empty, which `note_corruption` would skip.
        self.report.corruptions.push(JournalCorruption::Range {
            file: number,
            offset: 0,
            bytes: end,
        });
        self.files.insert(number, end);
        self.position.file = number;
        self.position.offset = end;
        Ok(())
    }

    /// Passes a valid record to the visitor, or applies it here if it drops a file. Refuses unknown flags.
    fn replay_record(
        &mut self,
        file: JournalFileNumber,
        offset: u32,
        record: &ScannedRecord<'_>,
    ) -> Result<(), JournalError> {
        let RecordHeader { payload_bytes, kind, flags, batch } = record.header;
        let location = RecordLocation { file, offset, payload_bytes };
        let has_unknown_flags = flags & !FLAG_LAST != 0;
        let applied = if has_unknown_flags {
            Err(format!("unknown flags {flags:#04x} of a newer format; start a newer release"))
        } else if kind == KIND_DROPPED
            && let Some(dropped) = JournalFileNumber::decode(record.payload)
        {
            self.files.remove(&dropped);
            Ok(())
        } else {
            (self.visit)(location, kind, record.payload)
        };
        applied.map_err(|why| {
            JournalError::refused(file, format!("the record at offset {offset}: {why}"))
        })?;

        // A batch counts as present only once we have seen its last record, because the rest of it may be corrupt.
        let ends_batch = flags & FLAG_LAST != 0;
        let complete = if ends_batch { batch.sequence } else { batch.sequence - 1 };
        self.position.sequence = self.position.sequence.max(complete);
        Ok(())
    }

    /// Reports the bytes from `offset` to `end` as corrupt, unless that range is empty.
    fn note_corruption(&mut self, file: JournalFileNumber, offset: u32, end: u32) {
        if offset < end {
            let corruption = JournalCorruption::Range { file, offset, bytes: end - offset };
            self.report.corruptions.push(corruption);
        }
    }

    /// Reports the expected files that are missing, adjacent ones together.
    fn note_missing(&mut self, present: &BTreeSet<JournalFileNumber>) {
        for &missing in self.files.keys().filter(|number| !present.contains(number)) {
            match self.report.corruptions.last_mut() {
                Some(JournalCorruption::Missing { last, .. }) if last.next() == missing => {
                    *last = missing
                }
                _ => {
                    let corruption = JournalCorruption::Missing { first: missing, last: missing };
                    self.report.corruptions.push(corruption);
                }
            }
        }
    }
}

/// The end of a file's records after its replay.
struct ReplayedEnd {
    offset: u32,
    /// The start of the last batch that was replayed.
    batch_start: Option<u32>,
}

impl ReplayedEnd {
    /// Makes the replayed records of the journal's last file durable, and cuts it after them. The
    /// remains of a torn batch could otherwise pass for records that follow the next batch.
    fn settle(&self, disk: &dyn Disk, file: &JournalFile) -> Result<(), JournalError> {
        let rewrite_and_truncate = || {
            // The last batch is written again. If its sync failed in an earlier process, its pages
            // can look clean without being on disk, and a sync alone would skip them.
            if let Some(start) = self.batch_start {
                // The file may end before the zero padding of the batch's last block, so we read only what it has.
                let readable_end = file.handle.len_bytes()?.min(u64::from(self.offset));
                let batch_bytes = readable_end.saturating_sub(u64::from(start));
                let batch_bytes = usize::try_from(batch_bytes).expect("journal files are limited");
                // Like the scan that verified the batch, we bypass the page cache, which may have older contents.
                let mut blocks = AlignedBuffer::zeros(batch_bytes.next_multiple_of(BLOCK_BYTES));
                if file.handle.read_blocks(u64::from(start), blocks.bytes_mut())? < batch_bytes {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let buffer = AlignedBuffer::padded(&blocks.bytes()[..batch_bytes]);
                file.handle.write_blocks(u64::from(start), buffer.bytes())?;
            }

            file.handle.set_len(u64::from(self.offset))?;
            file.handle.sync_data()?;
            disk.sync_names()
        };
        rewrite_and_truncate().map_err(JournalError::io("truncate and sync", file.number))
    }
}
