//! Reads a file record by record, and finds the corrupt ranges between valid records.
//!
//! The *window* is the part of the file that a scan currently holds in memory.

use std::io;
use std::ops::Range;

use inkfast_disk::BLOCK_BYTES;

use super::buffer::AlignedBuffer;
use super::error::JournalError;
use super::file::{self, JournalFile};
use super::position::{JournalFileNumber, RecordLocation};
use super::reader::{ReadError, Reader};
use super::record::{self, ALIGNMENT, RecordHeader};

/// The bytes that are read with one access.
const WINDOW_BYTES: usize = 1 << 20;

/// A part of a scanned file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanItem<'a> {
    /// A valid record: its location, kind and payload.
    Record(RecordLocation, u8, &'a [u8]),
    /// Bytes without a valid record.
    Corruption {
        /// The offset of the corrupt range.
        offset: u32,
        /// The length of the corrupt range.
        bytes: u32,
    },
}

impl Reader {
    /// Scans about `step_bytes` of a durable file, and at least one item. Returns the offset of
    /// the next step, or `None` at the end. Blocks.
    ///
    /// `range` extends from the offset of this step, initially 0, to the end of the file's
    /// records. The scan bypasses the page cache, so that it verifies what is on disk.
    pub fn scan(
        &self,
        number: JournalFileNumber,
        range: Range<u32>,
        step_bytes: u32,
        visit: &mut dyn FnMut(ScanItem<'_>),
    ) -> Result<Option<u32>, ReadError> {
        let Range { start: step_start, end } = range;
        if step_start == 0 {
            // We reopen the file, so that its header is verified too.
            self.close_file(number);
        }
        let file = match self.file(number) {
            Err(ReadError::Corrupt { .. }) => {
                // Without the header no record can be checked.
                visit(ScanItem::Corruption { offset: step_start, bytes: end - step_start });
                return Ok(None);
            }
            opened => opened?,
        };
        let mut scan = JournalFileScan::new(&file, Some(end))?;
        // The first step begins at 0, but the records begin only after the file's header.
        let mut offset = step_start.max(file.start);
        let step_end = offset.saturating_add(step_bytes);
        scan.read_ahead_until = step_end;
        while offset < scan.len && offset < step_end {
            offset = if let Some(record) = scan.record_at(offset)? {
                let RecordHeader { payload_bytes, kind, .. } = record.header;
                let location = RecordLocation { file: number, offset, payload_bytes };
                visit(ScanItem::Record(location, kind, record.payload));
                record.end
            } else {
                let next_valid = scan.next_record(offset)?.unwrap_or(end);
                visit(ScanItem::Corruption { offset, bytes: next_valid - offset });
                next_valid
            };
        }

        if scan.len <= offset && offset < end {
            // The file was truncated.
            visit(ScanItem::Corruption { offset, bytes: end - offset });
            return Ok(None);
        }
        Ok(Some(offset).filter(|offset| *offset < end))
    }
}

/// A valid record of a scanned file.
pub(super) struct ScannedRecord<'a> {
    pub(super) header: RecordHeader,
    pub(super) payload: &'a [u8],
    /// The offset of the next record.
    pub(super) end: u32,
}

/// Finds records in one file, reading it in windows.
pub(super) struct JournalFileScan<'a> {
    file: &'a JournalFile,
    /// The offset at which the scan ends.
    pub(super) len: u32,
    /// Windows end here, unless a record that begins before is longer.
    read_ahead_until: u32,
    window: AlignedBuffer,
    /// The offsets of the file that the window holds.
    window_range: Range<usize>,
}

impl<'a> JournalFileScan<'a> {
    /// Creates a scan up to the known end of the records, or else to the end of the file.
    pub(super) fn new(file: &'a JournalFile, known_end: Option<u32>) -> Result<Self, JournalError> {
        let len = file::file_bytes(&*file.handle, file.number)?;
        let len = known_end.map_or(len, |end| end.min(len));
        let window = AlignedBuffer::zeros(0);
        Ok(Self { file, len, read_ahead_until: len, window, window_range: 0..0 })
    }

    /// Returns the record at an offset; none if there is no valid one.
    pub(super) fn record_at(
        &mut self,
        offset: u32,
    ) -> Result<Option<ScannedRecord<'_>>, JournalError> {
        let seed = self.file.seed;
        let Some(header) = self.header_at(offset)? else { return Ok(None) };
        let stored_bytes = record::stored_bytes(header.payload_bytes as usize);
        let stored = self.bytes(offset, stored_bytes)?;
        let valid = stored.filter(|stored| record::is_valid(seed, offset, stored));
        Ok(valid.map(|stored| ScannedRecord {
            header,
            payload: &stored[record::HEADER_BYTES..][..header.payload_bytes as usize],
            end: header.next_offset(offset),
        }))
    }

    /// Returns the offset of the first valid record after an invalid one.
    pub(super) fn next_record(&mut self, invalid_offset: u32) -> Result<Option<u32>, JournalError> {
        // Many bytes look like the header of a long record. Nearly all of those name an impossible start of their
        // batch, which saves reading the record for its checksum.
        let first_batch_start = self.file.start;
        let is_possible_batch_start =
            |start: u32| start >= first_batch_start && (start as usize).is_multiple_of(BLOCK_BYTES);
        for offset in (invalid_offset..self.len).step_by(ALIGNMENT).skip(1) {
            if self
                .header_at(offset)?
                .is_some_and(|header| is_possible_batch_start(header.batch.start))
                && self.record_at(offset)?.is_some()
            {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// Returns whether a batch was written after the batch of an invalid record.
    pub(super) fn later_batch_follows(
        &mut self,
        invalid_offset: u32,
    ) -> Result<bool, JournalError> {
        // Only the first record of a batch counts. Other valid records may belong to the invalid
        // record's own batch: a power loss can lose any part of it. Every batch begins at a block boundary.
        for start in (0..self.len).step_by(BLOCK_BYTES).skip_while(|start| *start <= invalid_offset)
        {
            if self.header_at(start)?.is_some_and(|header| header.batch.start == start)
                && self.record_at(start)?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the invalid record at an offset looks like part of the batch `sequence` or
    /// of the previous batch. Otherwise it is a remainder of the file's former contents.
    pub(super) fn is_torn(&mut self, offset: u32, sequence: u64) -> Result<bool, JournalError> {
        let header = self.header_at(offset)?;
        Ok(header.is_some_and(|header| (sequence - 1..=sequence).contains(&header.batch.sequence)))
    }

    fn header_at(&mut self, offset: u32) -> Result<Option<RecordHeader>, JournalError> {
        let bytes = self.bytes(offset, record::HEADER_BYTES)?;
        Ok(bytes.and_then(|bytes| RecordHeader::parse(bytes, offset)))
    }

    /// Returns bytes of the file; none if the scan ends before them.
    fn bytes(&mut self, offset: u32, count: usize) -> Result<Option<&[u8]>, JournalError> {
        if count > (self.len - offset) as usize {
            return Ok(None);
        }
        let start = offset as usize;
        let end = start + count;
        if start < self.window_range.start || end > self.window_range.end {
            self.read_window(start, end).map_err(JournalError::io("read", self.file.number))?;
        }
        let start_in_window = start - self.window_range.start;
        Ok(Some(&self.window.bytes()[start_in_window..start_in_window + count]))
    }

    /// Moves the window, so that it holds at least the bytes from `start` to `end`.
    fn read_window(&mut self, start: usize, end: usize) -> io::Result<()> {
        // We read ahead only to the end of the current step. A search for the next valid record can pass that end, and
        // then reads ahead up to the end of the scan.
        let is_before_limit = start < self.read_ahead_until as usize;
        let limit = if is_before_limit { self.read_ahead_until.min(self.len) } else { self.len };
        let read_ahead_end = (start + WINDOW_BYTES).min(limit as usize);
        let window_end = end.max(read_ahead_end);
        // A read that bypasses the page cache must cover whole blocks.
        let window_start = start / BLOCK_BYTES * BLOCK_BYTES;
        let window_bytes = (window_end - window_start).next_multiple_of(BLOCK_BYTES);
        if self.window.bytes().len() < window_bytes {
            self.window = AlignedBuffer::zeros(window_bytes);
        }

        // If the read fails, the window must count as empty.
        self.window_range = 0..0;
        let window = &mut self.window.bytes_mut()[..window_bytes];
        let read_bytes = self.file.handle.read_blocks(window_start as u64, window)?;
        self.window_range = window_start..window_start + read_bytes;
        if self.window_range.end < window_end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}
