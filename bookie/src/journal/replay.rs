//! Opens a journal: replays its records, distinguishes a torn tail from corruption, and truncates
//! the torn tail.

use std::collections::BTreeSet;
use std::sync::Arc;

use inkfast_disk::Disk;
use uuid::Uuid;

use super::buffer::AlignedBuffer;
use super::corruption::{JournalCorruption, ReplayReport, TornTail};
use super::error::JournalError;
use super::position::{JournalPosition, RecordLocation, SegmentNumber};
use super::record::{FLAG_LAST, KIND_DROPPED, RecordHeader};
use super::scan::{ScannedRecord, SegmentScan};
use super::segment::{self, Segment};
use super::segment_header::SegmentEnds;
use super::segment_writer::{JournalSettings, SegmentWriter};
use super::spares;

/// The starting point of a replay. Earlier records are already in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayStart {
    /// The position up to which all records are indexed.
    pub position: JournalPosition,
    /// The segments that existed at that position, each with the offset at which its records end.
    pub segments: SegmentEnds,
}

/// A callback that receives the location, kind and payload of each replayed record. Returning an
/// error aborts the replay.
pub type VisitRecord<'a> = dyn FnMut(RecordLocation, u8, &[u8]) -> Result<(), String> + 'a;

/// Returns the latest replay start that requires no index: the beginning of the newest segment
/// whose header and first record are valid. Returns `None` if there is no such segment. Blocks.
pub fn newest_readable_segment(
    disk: &dyn Disk,
    journal: Uuid,
) -> Result<Option<ReplayStart>, JournalError> {
    for &number in segment::list(disk)?.iter().rev() {
        let Some(segment) = Segment::open(disk, journal, number)? else { continue };
        let mut scan = SegmentScan::new(&segment, None)?;
        if segment.start < scan.len
            && let Some(first) = scan.record_at(segment.start)?
        {
            // A position has the sequence number of the batch before it.
            let sequence = first.header.batch.sequence.saturating_sub(1);
            let position = JournalPosition { segment: number, offset: segment.start, sequence };
            return Ok(Some(ReplayStart { position, segments: segment.earlier.clone() }));
        }
    }
    Ok(None)
}

/// Opens a journal, and passes its records to `visit` in write order: all of them, or only those
/// after `start`. Blocks.
///
/// The visited records are durable when this returns. Corruption is reported, and is not an error.
/// Fails on an I/O error, or if a segment belongs to another journal or has a newer format. Nothing
/// is modified before the replay reaches the end of the journal.
pub fn open(
    disk: Arc<dyn Disk>,
    settings: JournalSettings,
    start: Option<&ReplayStart>,
    visit: &mut VisitRecord<'_>,
) -> Result<(SegmentWriter, ReplayReport), JournalError> {
    let present = segment::list(&*disk)?;
    let &last = present.last().ok_or(JournalError::NoSegment)?;
    let first = start.map_or(SegmentNumber::FIRST, |start| start.position.segment);
    // The newest valid header has the ends of all earlier segments.
    let mut newest = None;
    for number in present.range(first..).rev() {
        newest = Segment::open(&*disk, settings.journal, *number)?;
        if newest.is_some() {
            break;
        }
    }
    let mut replay = Replay {
        visit,
        report: ReplayReport::default(),
        segments: expected_segments(start, newest.as_ref(), last),
        position: start.map_or(JournalPosition::BEGINNING, |start| start.position),
    };
    if let Some(newest) = &newest
        && replay.segments.keys().any(|number| !present.contains(number))
    {
        replay.exclude_dropped(newest)?;
    }
    // The number of a missing segment is not used again: its file may come back.
    let next = replay.segments.last_key_value().map_or(last, |(highest, _)| *highest).next();
    let mut growing = None;
    for &number in present.range(first..) {
        if !replay.segments.contains_key(&number) {
            // The segment was dropped, but its file has not been removed yet.
            continue;
        }
        let later_segment = newest.as_ref().filter(|newest| number < newest.number);
        let known_end = later_segment.and_then(|later| later.earlier.get(&number).copied());
        let Some(segment) = Segment::open(&*disk, settings.journal, number)? else {
            replay.skip_headless(&*disk, number, known_end)?;
            continue;
        };
        let from = start.map(|start| start.position).filter(|from| from.segment == number);
        let end = replay.segment(&segment, from.map(|from| from.offset), known_end)?;
        if number == last {
            end.settle(&*disk, &segment)?;
            growing = Some(segment);
        }
    }
    replay.note_missing(&present);
    replay.report.corruptions.sort_unstable_by_key(|corruption| corruption.segments().next());
    remove_dropped(&*disk, &present, &replay.segments)?;
    let Replay { report, segments, position, .. } = replay;
    let mut writer = SegmentWriter::new(disk, settings, segments, position, next);
    // If segments are missing after the last one, the next batch starts a new segment.
    if let Some(segment) = growing.filter(|segment| segment.number.next() == next) {
        writer.append_to(segment);
    }
    Ok((writer, report))
}

/// Returns the segments that have to exist, unless a record says that they were dropped. They are
/// the segments that the newest valid header lists, and all numbers from there to the last file.
/// Without a valid header, the list of `start` counts, which may be much older.
fn expected_segments(
    start: Option<&ReplayStart>,
    newest: Option<&Segment>,
    last: SegmentNumber,
) -> SegmentEnds {
    let (since, mut segments) = match (newest, start) {
        (Some(newest), _) => (newest.number, newest.earlier.clone()),
        (None, Some(start)) => (start.position.segment, start.segments.clone()),
        (None, None) => (SegmentNumber::FIRST, SegmentEnds::new()),
    };
    for number in (since.0..=last.0.max(since.0)).map(SegmentNumber) {
        segments.entry(number).or_insert(0);
    }
    segments
}

/// Removes the files of dropped segments that are left because the process ended early.
fn remove_dropped(
    disk: &dyn Disk,
    present: &BTreeSet<SegmentNumber>,
    segments: &SegmentEnds,
) -> Result<(), JournalError> {
    for number in present.iter().filter(|number| !segments.contains_key(number)) {
        spares::put(disk, &number.to_string()).map_err(JournalError::io("remove", number))?;
    }
    // Without this sync, a crash could give a spare file its old name back after it was reused for another segment.
    disk.sync_names().map_err(JournalError::io("sync", "the directory"))
}

struct Replay<'a, 'v> {
    visit: &'a mut VisitRecord<'v>,
    report: ReplayReport,
    /// The segments that were not dropped, as far as is known, and where their records end.
    segments: SegmentEnds,
    /// The position after the last record that was shown.
    position: JournalPosition,
}

impl Replay<'_, '_> {
    /// Excludes the segments that were dropped according to the records of the newest segment. This
    /// comes before the replay, so that a dropped segment does not count as missing.
    fn exclude_dropped(&mut self, newest: &Segment) -> Result<(), JournalError> {
        let mut scan = SegmentScan::new(newest, None)?;
        let mut offset = newest.start;
        let indexed_end =
            if self.position.segment == newest.number { self.position.offset } else { 0 };
        while offset < scan.len {
            offset = if let Some(record) = scan.record_at(offset)? {
                if record.header.kind == KIND_DROPPED
                    && let Some(dropped) = SegmentNumber::decode(record.payload)
                {
                    self.segments.remove(&dropped);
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

    /// Replays a segment from an offset on. `known_end` is the end of its records according to a
    /// later segment's header.
    fn segment(
        &mut self,
        segment: &Segment,
        from: Option<u32>,
        known_end: Option<u32>,
    ) -> Result<ReplayedEnd, JournalError> {
        let number = segment.number;
        let mut scan = SegmentScan::new(segment, known_end)?;
        let mut end = ReplayedEnd { offset: from.unwrap_or(segment.start), batch_start: None };
        // If the index knows records after the end of the file, the file was truncated.
        self.note_corruption(number, scan.len, end.offset);
        while end.offset < scan.len {
            if let Some(record) = scan.record_at(end.offset)? {
                self.show(number, end.offset, &record)?;
                end.batch_start = Some(record.header.batch.start);
                end.offset = record.end;
                continue;
            }
            // Each batch is written only after the previous batch is durable. So a later batch or a
            // later segment proves that the invalid record was durable, and may have been
            // acknowledged. Without such a proof the bytes are a torn batch, or former contents of
            // the file.
            let was_durable = known_end.is_some() || scan.later_batch_follows(end.offset)?;
            if !was_durable {
                if scan.is_torn(end.offset, self.position.sequence + 1)? {
                    let bytes = scan.len - end.offset;
                    let torn_tail = TornTail { segment: number, offset: end.offset, bytes };
                    self.report.torn_tail = Some(torn_tail);
                }
                break;
            }
            let next = scan.next_record(end.offset)?.unwrap_or(scan.len);
            self.note_corruption(number, end.offset, next);
            end.offset = next;
        }
        if let Some(known_end) = known_end {
            self.note_corruption(number, end.offset, known_end);
            end.offset = end.offset.max(known_end);
        }
        self.segments.entry(number).and_modify(|known| *known = end.offset);
        self.position.segment = number;
        self.position.offset = end.offset;
        Ok(end)
    }

    /// Reports a segment with a damaged header as damaged: none of its records can be checked.
    fn skip_headless(
        &mut self,
        disk: &dyn Disk,
        number: SegmentNumber,
        known_end: Option<u32>,
    ) -> Result<(), JournalError> {
        let file = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        let end = match known_end {
            Some(end) => end,
            None => segment::file_bytes(&*file, number)?,
        };
        // We report the segment even if it is empty, which `note_corruption` would skip.
        self.report.corruptions.push(JournalCorruption::Range {
            segment: number,
            offset: 0,
            bytes: end,
        });
        self.segments.insert(number, end);
        self.position.segment = number;
        self.position.offset = end;
        Ok(())
    }

    /// Passes a valid record to the visitor, or applies it here if it drops a segment. Refuses unknown flags.
    fn show(
        &mut self,
        segment: SegmentNumber,
        offset: u32,
        record: &ScannedRecord<'_>,
    ) -> Result<(), JournalError> {
        let RecordHeader { payload_bytes, kind, flags, batch } = record.header;
        let location = RecordLocation { segment, offset, payload_bytes };
        let has_unknown_flags = flags & !FLAG_LAST != 0;
        let shown = if has_unknown_flags {
            Err(format!("unknown flags {flags:#04x} of a newer format; start a newer release"))
        } else if kind == KIND_DROPPED
            && let Some(dropped) = SegmentNumber::decode(record.payload)
        {
            self.segments.remove(&dropped);
            Ok(())
        } else {
            (self.visit)(location, kind, record.payload)
        };
        shown.map_err(|why| {
            JournalError::refused(segment, format!("the record at offset {offset}: {why}"))
        })?;
        // A batch counts as present only once we have seen its last record, because the rest of it may be corrupt.
        let ends_batch = flags & FLAG_LAST != 0;
        let complete = if ends_batch { batch.sequence } else { batch.sequence - 1 };
        self.position.sequence = self.position.sequence.max(complete);
        Ok(())
    }

    /// Reports the bytes from `offset` to `end` as corrupt, unless that range is empty.
    fn note_corruption(&mut self, segment: SegmentNumber, offset: u32, end: u32) {
        if offset < end {
            let corruption = JournalCorruption::Range { segment, offset, bytes: end - offset };
            self.report.corruptions.push(corruption);
        }
    }

    /// Reports the expected segments without a file, adjacent ones together.
    fn note_missing(&mut self, present: &BTreeSet<SegmentNumber>) {
        for &missing in self.segments.keys().filter(|number| !present.contains(number)) {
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

/// The end of a segment's records after its replay.
struct ReplayedEnd {
    offset: u32,
    /// The start of the last batch that was shown.
    batch_start: Option<u32>,
}

impl ReplayedEnd {
    /// Makes the shown records of the journal's last segment durable, and cuts the file after them. The
    /// remains of a torn batch could otherwise pass for records that follow the next batch.
    fn settle(&self, disk: &dyn Disk, segment: &Segment) -> Result<(), JournalError> {
        let settle = || {
            // The last batch is written again. If its sync failed in an earlier process, its pages
            // can look clean without being on disk, and a sync alone would skip them.
            if let Some(start) = self.batch_start {
                // The file may end before the zero padding of the batch's last block, so we read only what it has.
                let len = segment.file.len_bytes()?.min(u64::from(self.offset));
                let bytes = len.saturating_sub(u64::from(start));
                let mut batch = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
                segment.file.read_at(u64::from(start), &mut batch)?;
                let buffer = AlignedBuffer::padded(&batch);
                segment.file.write_blocks(u64::from(start), buffer.bytes())?;
            }
            segment.file.set_len(u64::from(self.offset))?;
            segment.file.sync_data()?;
            disk.sync_names()
        };
        settle().map_err(JournalError::io("truncate and sync", segment.number))
    }
}
