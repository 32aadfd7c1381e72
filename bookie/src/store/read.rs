//! Reads located entries, without the store's task.
//!
//! A *run* is one or more consecutive entries of a ledger that have one checksum and are stored as one record.

use std::iter;

use bytes::BytesMut;
use futures::stream::{self, Stream, StreamExt};
use inkfast_protocol::gate::Stored;
use inkfast_protocol::messages::RUN_COUNT_BYTES;
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::FRAME_HEADER_BYTES;

use super::Store;
use super::located::{LocatedEntry, LocatedRun, into_runs};
use super::unpack::{StoredEntry, shares_record, unpack};
use crate::index::EntryLocation;
use crate::journal::{ReadError, Reader, RecordLocation, SHORT_READS_MAX};
use crate::metrics::Timer;

/// How entries are read.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReadOptions {
    /// Whether a recovery reads them, which the next writer waits for.
    pub(crate) is_urgent: bool,
    /// Whether runs are returned as they are stored. Each part then also has free space for its count.
    pub(crate) keeps_runs: bool,
    /// Whether the entries of some stripes are read. The rest of a run then comes from another bookie, so a run is kept
    /// only if all of its entries are wanted.
    pub(crate) is_filtered: bool,
}

impl ReadOptions {
    /// Returns the free space before each part.
    pub(crate) const fn headroom(self) -> usize {
        FRAME_HEADER_BYTES + if self.keeps_runs { RUN_COUNT_BYTES } else { 0 }
    }
}

/// An entry or a run, or why an entry cannot be returned.
pub(crate) struct ReadPart {
    /// How many of the requested entries it stands for.
    pub(crate) count: u16,
    pub(crate) bytes: Result<BytesMut, Refusal>,
}

impl ReadPart {
    const fn one(bytes: Result<BytesMut, Refusal>) -> Self {
        Self { count: 1, bytes }
    }
}

impl Store {
    /// Reads located entries of a ledger, and returns the bytes of each, or why they cannot be
    /// returned, in their order. Each entry follows free space for a frame header, so that it is
    /// sent without a copy.
    ///
    /// The caller limits how much it asks for: all entries are in memory at once.
    pub(crate) async fn read(
        &self,
        ledger: LedgerId,
        entries: Vec<LocatedEntry>,
    ) -> Vec<Result<BytesMut, Refusal>> {
        let runs = into_runs(entries);
        let parts = self.read_runs(ledger, &runs, ReadOptions::default()).concat().await;
        parts.into_iter().map(|part| part.bytes).collect()
    }

    /// Like [`read`](Self::read), but returns the entries as they are read, and a part may have several of them.
    /// Scattered records are read concurrently.
    ///
    /// Other reads queue behind these. So poll the stream until it ends, or drop it, which cancels them.
    pub(crate) fn read_runs<'a>(
        &'a self,
        ledger: LedgerId,
        mut runs: &'a [LocatedRun],
        options: ReadOptions,
    ) -> impl Stream<Item = Vec<ReadPart>> + Send + 'a {
        let records = records_of(runs);
        if !options.is_urgent {
            self.reader.note_dense_blocks(ledger, &records);
        }

        // A job is a group of records that one call of the reader reads. Several jobs run at once, and return in order.
        let mut next_record = 0;
        let jobs = iter::from_fn(move || {
            if runs.is_empty() {
                return None;
            }
            let unread = &records[next_record..];
            // An urgent read needs only one job, because the reader makes its accesses concurrently.
            let record_count =
                if options.is_urgent { unread.len() } else { self.reader.job_len(unread) };
            next_record += record_count;

            // The job may have more runs than records, because a run without a location has no record. So
            // it takes all runs until the next run with a location would exceed `record_count`.
            let mut located_runs = runs.iter().enumerate().filter(|(_, run)| run.location.is_ok());
            let job_end = located_runs.nth(record_count).map_or(runs.len(), |(index, _)| index);
            let job_runs = runs.split_off(..job_end)?;
            Some(self.read_job(ledger, job_runs, unread[..record_count].to_vec(), options))
        });
        stream::iter(jobs).buffered(SHORT_READS_MAX as usize)
    }

    /// Returns a number that grows while the disk completes reads.
    pub(crate) fn completed_reads(&self) -> u64 {
        self.reader.throttle().completed_reads()
    }

    /// Returns whether the disk has reads that it cannot be expected to have completed yet.
    pub(crate) fn is_transferring(&self) -> bool {
        self.reader.throttle().is_transferring()
    }

    /// Reads some runs. `records` has the record of each run that has a location, in the same order.
    async fn read_job(
        &self,
        ledger: LedgerId,
        runs: &[LocatedRun],
        records: Vec<RecordLocation>,
        options: ReadOptions,
    ) -> Vec<ReadPart> {
        let _timer = Timer::start(&self.metrics.read_seconds);
        // Each part begins with this much free space for its frame header, so that it is sent without a copy.
        let headroom = options.headroom();
        let reads = if options.is_urgent {
            self.reader.read_urgently(&records, headroom, |_, read| read).await
        } else {
            self.reader.load_shared_blocks(ledger, &records).await;
            self.reader.read_many(records, headroom).await
        };
        self.to_parts(ledger, runs, reads, options).await
    }

    /// Turns the records of some runs into the entries that are wanted of them.
    pub(super) async fn to_parts(
        &self,
        ledger: LedgerId,
        runs: &[LocatedRun],
        reads: Vec<Result<BytesMut, ReadError>>,
        options: ReadOptions,
    ) -> Vec<ReadPart> {
        let headroom = options.headroom();
        let mut reads = reads.into_iter();
        let mut parts = Vec::with_capacity(runs.len());
        for run in runs {
            let (count, location) = match &run.location {
                Ok(location) => (run.count, *location),
                Err(refusal) => {
                    parts.push(ReadPart::one(Err(refusal.clone())));
                    continue;
                }
            };
            let record = reads.next().expect("each location has a result");

            // We return a record as it is stored only if the reader wants more than a quarter of its entries.
            let count_min =
                if options.is_filtered { location.entries } else { location.entries / 4 + 1 };
            let returns_whole_record = options.keeps_runs && count >= count_min;
            if returns_whole_record && let Ok(bytes) = record {
                parts.push(ReadPart { count, bytes: Ok(bytes) });
                continue;
            }

            let wanted: Vec<_> = run.ids().map(|entry| (entry, location)).collect();
            let emit = |entry| parts.push(ReadPart::one(Ok(entry)));
            if let Err(error) = record.and_then(|bytes| unpack(bytes, &wanted, headroom, emit)) {
                // Compaction may have moved the entries since they were located.
                parts.extend(Box::pin(self.read_again(ledger, &wanted, &error, headroom)).await);
            }
        }

        self.count_read(&parts);
        parts
    }

    /// Adds the entries that a read returns to the metrics.
    pub(super) fn count_read(&self, parts: &[ReadPart]) {
        let sizes = parts.iter().filter_map(|part| {
            let bytes = part.bytes.as_ref().ok()?;
            Some((part.count, bytes.len()))
        });
        self.metrics.count_read(sizes);
    }

    /// Retries the entries of a record whose read has failed with `error`, one by one, in case compaction has moved
    /// them.
    async fn read_again(
        &self,
        ledger: LedgerId,
        wanted: &[StoredEntry],
        error: &ReadError,
        headroom: usize,
    ) -> Vec<ReadPart> {
        let mut parts = Vec::new();
        let mut first_corrupt = None;
        for &entry in wanted {
            let read = self.read_moved(ledger, entry, error, headroom).await;
            if first_corrupt.is_none() && matches!(read, Err(Refusal::Corrupt(_))) {
                first_corrupt = Some(entry);
            }
            parts.push(ReadPart::one(read));
        }

        // One entry suffices, because `note_corruption` finds the others of its record.
        if let Some(entry) = first_corrupt {
            self.note_corruption(ledger, entry).await;
        }
        parts
    }

    /// Notes that an entry is corrupt, and so are the others of its run.
    async fn note_corruption(&self, ledger: LedgerId, (entry, location): StoredEntry) {
        // A record that is not packed has only this entry.
        if !location.is_packed() {
            return self.corruption.add(location.record.file, (ledger, entry));
        }

        // We do not know where in its run the entry is. So we look a run's length to either side, for entries with the
        // same location: for entry 10 in a run of 3, at 8 to 12. If the lookup fails, we leave them to the scrub.
        let reach = u64::from(location.entries) - 1;
        let around = (entry.get().saturating_sub(reach)..=entry.get() + reach).map(EntryId::new);
        for (neighbor, neighbor_location) in
            self.locate(ledger, around.collect()).await.unwrap_or_default()
        {
            if neighbor_location == Ok(location) {
                self.corruption.add(location.record.file, (ledger, neighbor));
            }
        }
    }

    /// Reads an entry again that was not at its location: compaction may have moved it since it was
    /// located.
    async fn read_moved(
        &self,
        ledger: LedgerId,
        (entry, location): StoredEntry,
        error: &ReadError,
        headroom: usize,
    ) -> Result<BytesMut, Refusal> {
        // A move can explain a corrupt record or a missing file, but not an I/O error.
        if matches!(error, ReadError::Log(_)) {
            return Err(unreadable(error));
        }

        let mut entry_bytes = None;
        match self.locate(ledger, vec![entry]).await?.pop() {
            Some((_, Ok(new_location))) if new_location != location => {
                // One location has exactly one result.
                for record in self.reader.read_many(vec![new_location.record], headroom).await {
                    let emit = |bytes| entry_bytes = Some(bytes);
                    let read = record
                        .and_then(|bytes| unpack(bytes, &[(entry, new_location)], headroom, emit));
                    read.map_err(|error| unreadable(&error))?;
                }
            }
            Some((_, Err(refusal))) => return Err(refusal),
            // The entry has not moved, so the first error stands.
            Some((_, Ok(_))) | None => {}
        }
        entry_bytes.ok_or_else(|| unreadable(error))
    }
}

/// Plans the next read: takes runs until they need `bytes_max` of memory. Returns their number and their memory.
///
/// The run that reaches the limit is included, so the memory can exceed it.
pub(crate) fn next_read(runs: &[LocatedRun], bytes_max: usize) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    for run in runs {
        count += 1;
        bytes += run.read_bytes();
        if bytes >= bytes_max {
            break;
        }
    }
    (count, bytes)
}

/// Returns the record of each run that has a location.
pub(super) fn records_of(runs: &[LocatedRun]) -> Vec<RecordLocation> {
    runs.iter().filter_map(|run| Some(run.location.as_ref().ok()?.record)).collect()
}

fn records(stored: &[StoredEntry]) -> Vec<RecordLocation> {
    stored.chunk_by(shares_record).map(|wanted| wanted[0].1.record).collect()
}

/// Compares entries with their copies on disk, and returns a result for each, in order.
pub(super) async fn compare(reader: &Reader, copies: &[(&Entry, EntryLocation)]) -> Vec<Stored> {
    let stored: Vec<_> = copies.iter().map(|(entry, location)| (entry.id(), *location)).collect();

    // Each record is read once, for all the entries that it holds.
    let mut by_record = Vec::new();
    let mut start = 0;
    for wanted in stored.chunk_by(shares_record) {
        let end = start + wanted.len();
        by_record.push((wanted, &copies[start..end]));
        start = end;
    }

    // The reader calls this with each record and its index. No frame is sent, so the headroom is 0 throughout.
    let compare = |index: usize, record: Result<BytesMut, ReadError>| {
        let (wanted, record_copies) = by_record[index];
        let mut results = Vec::new();
        let emit = |bytes| {
            // Entries are emitted in order, so this is the first one without a result.
            let (entry, _) = record_copies[results.len()];
            let is_same = bytes == entry.encoded();
            results.push(if is_same { Stored::Same } else { Stored::Other });
        };
        match record.and_then(|record| unpack(record, wanted, 0, emit)) {
            Ok(()) => results,
            Err(error) => vec![Stored::Unreadable(unreadable(&error)); wanted.len()],
        }
    };
    reader.read_urgently(&records(&stored), 0, compare).await.into_iter().flatten().collect()
}

/// Returns the refusal for a copy that cannot be read. It is never "absent": the entry was stored.
/// After an I/O error the copy may still be sound, so it is not called corrupt either.
fn unreadable(error: &ReadError) -> Refusal {
    match error {
        ReadError::Corrupt { .. } | ReadError::Missing { .. } => {
            Refusal::Corrupt(error.to_string())
        }
        ReadError::Log(_) => Refusal::Unknown(error.to_string()),
    }
}
