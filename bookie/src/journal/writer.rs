//! Writes batches to the newest segment, and starts the next segment when it is full.
//!
//! A *spare* is the file of a dropped segment, which is reused for a new one. The *surplus* is the spares beyond the
//! number that the journal keeps.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_disk::{BLOCK_BYTES, Disk, DiskFile, is_full};
use metrics::Histogram;
use smallvec::SmallVec;
use uuid::Uuid;

use super::append::{Append, DurableAppend, DurableBatch};
use super::batch_memory::{BatchBuffer, BatchMemory};
use super::error::JournalError;
use super::file::{PrepareError, Segment};
use super::file_header::SegmentEnds;
use super::limits::SEGMENT_BYTES_MAX;
use super::position::{JournalPosition, RecordLocation, SegmentNumber};
use super::record::{self, BatchId, FLAG_LAST, KIND_DROPPED, RecordHeader};
use super::spares;
use super::zero_fill::ZeroFill;

/// Disk space is reserved in steps of this length.
const RESERVED_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 16 << 20 };

/// The settings with which a journal is opened.
#[derive(Clone, Copy, Debug)]
pub struct JournalSettings {
    /// The UUID that the journal was created with.
    pub journal: Uuid,
    /// The length of a full segment, at most [`SEGMENT_BYTES_MAX`]. A batch that would make a
    /// segment longer starts the next one.
    pub segment_bytes_max: u32,
}

/// The writing end of an opened journal. [`start`](Self::start) spawns the task that uses it.
pub struct SegmentWriter {
    disk: Arc<dyn Disk>,
    journal: Uuid,
    segment_bytes_max: u32,
    /// The segment that takes the next batch; none if the next batch starts a new one.
    segment: Option<Segment>,
    /// The number of the next new segment.
    next: SegmentNumber,
    /// The segments that were not dropped.
    segments: SegmentEnds,
    /// The end of the last batch.
    position: JournalPosition,
    /// The offset in the segment up to which disk space is reserved.
    pub(super) reserved_end: u64,
    zero_fill: ZeroFill,
    memory: BatchMemory,
    may_have_surplus: bool,
    /// How long each batch takes.
    pub(crate) write_seconds: Histogram,
}

/// The outcome of [`SegmentWriter::commit`].
pub(super) enum CommitOutcome<T> {
    Durable(DurableBatch<T>),
    /// Nothing was written, and the appends can be committed again.
    Unwritten(JournalError, Vec<Append<T>>),
    /// The state of the disk is unknown. The writer must not be used again.
    Failed(JournalError),
}

impl SegmentWriter {
    /// Creates a writer that continues after `position`, with the new segment `next`.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        settings: JournalSettings,
        segments: SegmentEnds,
        position: JournalPosition,
        next: SegmentNumber,
    ) -> Self {
        Self {
            may_have_surplus: spares::may_have_surplus(&*disk),
            disk,
            journal: settings.journal,
            segment_bytes_max: settings.segment_bytes_max.min(SEGMENT_BYTES_MAX),
            segment: None,
            next,
            segments,
            position,
            reserved_end: 0,
            zero_fill: ZeroFill::default(),
            memory: BatchMemory::default(),
            write_seconds: Histogram::noop(),
        }
    }

    /// Lets the writer append to the last segment, whose file ends at the writer's position.
    ///
    /// Every batch has to begin at a block. If a batch was torn within a block, its first records
    /// stay and the segment ends there; the next batch starts a new one.
    pub(super) fn append_to(&mut self, segment: Segment) {
        self.reserved_end = u64::from(self.position.offset);
        self.zero_fill.on_file(self.reserved_end);
        let is_aligned = (self.position.offset as usize).is_multiple_of(BLOCK_BYTES);
        self.segment = is_aligned.then_some(segment);
    }

    /// Returns the position after the last batch.
    pub const fn position(&self) -> JournalPosition {
        self.position
    }

    /// Returns every segment that was not dropped, with the offset at which its records end.
    /// Includes segments whose files are missing.
    pub const fn segments(&self) -> &SegmentEnds {
        &self.segments
    }

    /// Writes appends as one batch, which is durable when this returns [`CommitOutcome::Durable`].
    pub(super) fn commit<T>(&mut self, appends: Vec<Append<T>>) -> CommitOutcome<T> {
        let mut batch_bytes = 0;
        let mut ends_segment = false;
        for append in &appends {
            batch_bytes += append.stored_bytes();
            ends_segment |= append.ends_segment();
        }
        let batch_bytes = batch_bytes.next_multiple_of(BLOCK_BYTES);

        if ends_segment {
            // We let go of the segment, so that `prepare_segment` starts a new one. But we keep an empty segment,
            // because a failed attempt may have created it for this very append.
            let end = self.position.offset;
            self.segment.take_if(|segment| end > segment.start);
        }

        // Appends without records only wait for the earlier batches, which are durable already.
        if batch_bytes == 0 && !ends_segment {
            return CommitOutcome::Durable(self.empty_batch(appends));
        }

        let buffer = match self.memory.take(batch_bytes) {
            Ok(buffer) => buffer,
            Err(error) => {
                let error = JournalError::io("allocate memory for", self.position.segment)(error);
                return CommitOutcome::Unwritten(error, appends);
            }
        };
        match self.prepare_segment(batch_bytes) {
            // The appends only end a segment, so there is nothing to write.
            Ok(segment) if batch_bytes == 0 => {
                self.segment = Some(segment);
                CommitOutcome::Durable(self.empty_batch(appends))
            }
            Ok(segment) => match self.write(segment, buffer, appends) {
                Ok(batch) => CommitOutcome::Durable(batch),
                Err(error) => CommitOutcome::Failed(error),
            },
            Err(PrepareError::Retry(error)) => CommitOutcome::Unwritten(error, appends),
            Err(PrepareError::Final(error)) => CommitOutcome::Failed(error),
        }
    }

    /// Returns whether there may be more spares than are kept.
    pub(super) const fn may_have_surplus(&self) -> bool {
        self.may_have_surplus
    }

    /// Frees a part of the spares that are not kept.
    pub(super) fn free_surplus(&mut self) {
        self.may_have_surplus = spares::free_surplus(&*self.disk).unwrap_or_else(|error| {
            // The next dropped segment, or the next start, tries again.
            tracing::warn!(%error, "cannot remove a dropped segment");
            false
        });
    }

    /// Completes appends without records. All batches before them are durable.
    fn empty_batch<T>(&self, appends: Vec<Append<T>>) -> DurableBatch<T> {
        let complete = |Append { token, .. }| DurableAppend { token, locations: SmallVec::new() };
        let appends = appends.into_iter().map(complete).collect();
        DurableBatch { appends, position: self.position, bytes: Bytes::new(), took: Duration::ZERO }
    }

    /// Returns the length of a full segment.
    pub(crate) const fn segment_bytes_max(&self) -> u32 {
        self.segment_bytes_max
    }

    /// Returns the segment for a batch of this length, with disk space reserved for the batch.
    /// Every step that can fail without harm is done here, before the batch is written.
    fn prepare_segment(&mut self, bytes: usize) -> Result<Segment, PrepareError> {
        let free_bytes = self.segment_bytes_max.saturating_sub(self.position.offset) as usize;
        let offset = self.position.offset;
        // An empty segment takes any batch, or a very long one would never be written.
        let fits = |segment: &Segment| bytes <= free_bytes || offset == segment.start;
        let segment = match self.segment.take() {
            Some(segment) if fits(&segment) => segment,
            _ => self.start_segment()?,
        };

        // If the reservation fails, we put the segment back, so that a retry does not start another one.
        if let Err(error) = self.reserve(&*segment.file, bytes) {
            let error = JournalError::io("reserve space for", segment.number)(error);
            self.segment = Some(segment);
            return Err(PrepareError::Retry(error));
        }
        Ok(segment)
    }

    /// Creates the next segment, and moves the position to its beginning.
    fn start_segment(&mut self) -> Result<Segment, PrepareError> {
        let segment = Segment::create(&*self.disk, self.journal, self.next, &self.segments)?;
        self.segments.insert(segment.number, segment.start);
        self.next = segment.number.next();
        self.position.segment = segment.number;
        self.position.offset = segment.start;
        // A reused spare already has disk space for its whole length. If we cannot read the length, we count only the
        // header, which at worst reserves some space again.
        self.reserved_end = segment.file.len_bytes().unwrap_or_else(|_| segment.start.into());
        self.zero_fill.on_file(self.reserved_end);
        Ok(segment)
    }

    /// Reserves disk space for a batch of this length, unless enough is reserved already.
    fn reserve(&mut self, file: &dyn DiskFile, bytes: usize) -> io::Result<()> {
        let batch_end = u64::from(self.position.offset) + bytes as u64;
        if batch_end <= self.reserved_end {
            return Ok(());
        }
        // The sync after a reservation is slower, so space is reserved in large steps, but never
        // more than a full segment needs. On a disk that is nearly full, the batch alone has to do.
        let needed = batch_end - self.reserved_end;
        let left_in_segment = u64::from(self.segment_bytes_max).saturating_sub(self.reserved_end);
        let step = needed.next_multiple_of(RESERVED_BYTES).min(left_in_segment).max(needed);
        let reserved = match self.reserve_or_discard_spares(file, step) {
            Ok(()) => step,
            Err(_) => {
                self.reserve_or_discard_spares(file, needed)?;
                needed
            }
        };
        self.reserved_end += reserved;
        Ok(())
    }

    /// Extends the reserved disk space. Removes spares if the disk is full.
    fn reserve_or_discard_spares(&self, file: &dyn DiskFile, bytes: u64) -> io::Result<()> {
        loop {
            match file.reserve(self.reserved_end, bytes) {
                Err(error) if is_full(&error) => {
                    let had_spare = spares::discard(&*self.disk)?;
                    if !had_spare {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// Encodes appends as one batch, writes it durably, and then removes the segments that it drops.
    fn write<T>(
        &mut self,
        segment: Segment,
        mut buffer: BatchBuffer,
        appends: Vec<Append<T>>,
    ) -> Result<DurableBatch<T>, JournalError> {
        let batch = BatchId { sequence: self.position.sequence + 1, start: self.position.offset };
        let mut filled_bytes = 0;
        let mut durable_appends = Vec::with_capacity(appends.len());
        let mut dropped_segments = Vec::new();
        let mut records_left: usize = appends.iter().map(|append| append.payloads.len()).sum();
        for Append { kind, payloads, token } in appends {
            let mut locations = SmallVec::with_capacity(payloads.len());
            for payload in payloads {
                records_left -= 1;
                let payload_bytes = record::length(&payload);
                let offset = batch.start + record::length(&buffer.bytes()[..filled_bytes]);
                let flags = if records_left == 0 { FLAG_LAST } else { 0 };
                let header = RecordHeader { payload_bytes, kind, flags, batch };
                filled_bytes = record::encode(
                    buffer.bytes_mut(),
                    filled_bytes,
                    segment.seed,
                    header,
                    &payload,
                );
                if kind == KIND_DROPPED {
                    dropped_segments.extend(SegmentNumber::decode(&payload));
                }
                locations.push(RecordLocation { segment: segment.number, offset, payload_bytes });
            }
            durable_appends.push(DurableAppend { token, locations });
        }

        // The rest pads the batch to whole blocks. We clear it, because the buffer may still hold an earlier batch.
        buffer.bytes_mut()[filled_bytes..].fill(0);
        let end = batch.start + record::length(buffer.bytes());
        let zero_bytes = self.zero_fill.on_batch(batch.start.into()..end.into(), self.reserved_end);

        // One write for the whole batch, durable when it returns. After an error, any part of it may
        // be on disk. A retry proves nothing: it can succeed although the first write is lost.
        segment
            .file
            .write_blocks(u64::from(batch.start), buffer.followed_by_zeros(zero_bytes))
            .map_err(JournalError::io("write to", segment.number))?;

        self.position =
            JournalPosition { segment: segment.number, offset: end, sequence: batch.sequence };
        self.segments.insert(segment.number, end);
        self.segment = Some(segment);
        // Only now: the record that drops a segment has to be durable before its file is reused.
        for number in dropped_segments {
            self.remove_segment(number);
        }

        // The buffer can serve another batch once the receiver has dropped these bytes.
        let bytes = self.memory.lend(buffer);
        Ok(DurableBatch {
            appends: durable_appends,
            position: self.position,
            bytes,
            took: Duration::ZERO,
        })
    }

    fn remove_segment(&mut self, number: SegmentNumber) {
        self.segments.remove(&number);
        self.may_have_surplus = true;
        if let Err(error) = spares::put(&*self.disk, &number.to_string()) {
            // The next start tries again.
            tracing::warn!(segment = %number, %error, "cannot remove a dropped segment");
        }
    }
}
