//! Rebuilds an index from the journal while the store takes adds and reads.
//!
//! The journal files that the index lacks are read one after the other, the newest first, and their
//! records are applied to the ledgers in memory. Records may be applied in any order: a fence, a
//! tombstone and the first writer are only ever set, and all copies of an entry are the same. A
//! checkpoint writes these changes to the index together with the progress of the rebuild, so that
//! the next start continues there.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use inkfast_disk::Executor;
use inkfast_protocol::LedgerId;
use inkfast_protocol::gate::Record;
use inkfast_wire::Backoff;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checkpoint::StoreIndex;
use super::scrub;
use crate::index::IndexOmission;
use crate::journal::{
    JournalError, JournalFileNumber, KIND_DROPPED, Reader, RecordLocation, ScanItem,
};
use crate::record;
use crate::store::ledgers::SharedLedgers;

/// How much of a journal file is read at once. Adds wait while the records of one part are applied.
const PART_BYTES: u32 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// The backoff after a journal file or the index could not be read.
const BACKOFF: Backoff = Backoff::from_millis(250, 1000);
/// How long a journal file is retried before it counts as lost. There is no limit while file descriptors
/// or other resources are short.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the journal files that an index lacks, one part at a time.
pub(crate) struct Rebuild {
    reader: Reader,
    executor: Executor,
    /// The part that is being read, if there is one. Dropping the rebuild ends it.
    running: JoinSet<JournalFilePart>,
    index_backoff: Backoff,
}

#[derive(Clone, Copy)]
struct PartRange {
    file: JournalFileNumber,
    from: u32,
    /// Where the journal file ends, not the part.
    file_end: u32,
    /// Whether the previous part was corrupt. A failed read is then not retried, so a bad region costs one timeout.
    follows_corruption: bool,
}

/// The records of a part of a journal file.
pub(crate) struct JournalFilePart {
    range: PartRange,
    records: Vec<(LedgerId, Record, RecordLocation)>,
    /// Whether some records cannot be read.
    corrupt: bool,
    /// Where the next part begins; none at the end of the journal file.
    next: Option<u32>,
}

impl Rebuild {
    pub(crate) fn new(reader: Reader, executor: Executor) -> Self {
        Self { reader, executor, running: JoinSet::new(), index_backoff: BACKOFF }
    }

    /// Begins to read the next journal file that the index lacks. After the last one the index is
    /// complete, unless the journal has lost records.
    pub(crate) fn begin_next_file(&mut self, index: &mut StoreIndex) {
        // There is nothing to rebuild unless the index has an omission with unread journal files.
        let Some(omission) = index.omission() else { return };
        let Some(oldest_read) = omission.unread_before else { return };
        if let Some((file, file_end)) = index.file_before(oldest_read) {
            let range = PartRange { file, from: 0, file_end, follows_corruption: false };
            return self.begin(range, Duration::ZERO);
        }

        tracing::info!(journal_is_corrupt = omission.corrupt, "index rebuilt");
        if omission.corrupt {
            // The corrupt records are lost, so the omission stays, although nothing is left to read.
            index.set_omission(Some(IndexOmission { unread_before: None, ..omission }));
        } else {
            index.set_omission(None);
        }
        index.request_checkpoint();
    }

    /// Waits for the part that is being read, forever if there is none. Safe to cancel.
    pub(crate) async fn next_part(&mut self) -> JournalFilePart {
        match self.running.join_next().await {
            Some(Ok(part)) => part,
            // The reading task has panicked or was cancelled, so no further part will come.
            Some(Err(error)) => {
                tracing::error!(%error, "index rebuild stopped; restart the bookie");
                pending().await
            }
            None => pending().await,
        }
    }

    /// Replays the records of one part of a journal file into the ledgers in memory, and starts the next read. Returns
    /// the ledgers that have changed.
    ///
    /// If the index cannot be read, nothing is replayed, and the same part is read again after a backoff.
    pub(crate) async fn apply(
        &mut self,
        part: JournalFilePart,
        ledgers: &SharedLedgers,
        index: &mut StoreIndex,
    ) -> BTreeSet<LedgerId> {
        // An index that lacks no records needs no rebuild.
        let Some(unindexed) = index.omission() else { return BTreeSet::new() };

        // A record can only be replayed into a ledger that is in memory.
        let changed_ledgers: BTreeSet<LedgerId> =
            part.records.iter().map(|(ledger, ..)| *ledger).collect();
        if index.load(ledgers, changed_ledgers.iter().copied()).await.is_err() {
            let delay = self.index_backoff.next_delay();
            self.begin(part.range, delay);
            return BTreeSet::new();
        }
        self.index_backoff.reset();

        for (ledger, record, location) in &part.records {
            ledgers.lock().on_found(*ledger, record, *location);
        }
        self.advance_past(&part, unindexed, index);
        changed_ledgers
    }

    /// Saves the progress after a part has been replayed, and starts the next read. `unindexed` describes the records
    /// that the index lacked before this part.
    ///
    /// Progress is saved in whole files, and the files are read from the newest to the oldest. After the last part of
    /// file 7, `unread_before` becomes 7, and the rebuild continues with file 6. A restart in the middle of file 6
    /// reads that file again from its beginning.
    fn advance_past(
        &mut self,
        part: &JournalFilePart,
        mut unindexed: IndexOmission,
        index: &mut StoreIndex,
    ) {
        if part.corrupt {
            index.on_corrupt(part.range.file);
            unindexed.corrupt = true;
        }

        if let Some(next_offset) = part.next {
            index.set_omission(Some(unindexed));
            let next_range =
                PartRange { from: next_offset, follows_corruption: part.corrupt, ..part.range };
            self.begin(next_range, Duration::ZERO);
        } else {
            // This journal file is complete, so only older ones remain unread.
            unindexed.unread_before = Some(part.range.file);
            index.set_omission(Some(unindexed));
            self.begin_next_file(index);
        }
    }

    /// Begins to read a part, after a delay. It counts as corrupt if it cannot be read despite retries, and so does
    /// the rest of a journal file that cannot be opened.
    fn begin(&mut self, range: PartRange, delay: Duration) {
        let reader = self.reader.clone();
        let executor = self.executor;
        self.running.spawn(async move {
            sleep(delay).await;
            let mut backoff = BACKOFF;
            let began = Instant::now();
            loop {
                let reader = reader.clone();
                let has_expired = began.elapsed() >= RETRY_TIMEOUT;
                let will_retry = !has_expired && !range.follows_corruption;
                match executor.run(move || JournalFilePart::read(&reader, range, will_retry)).await {
                    Ok(part) => return part,
                    // A shortage, such as of file descriptors, says nothing about the journal file, so it has no
                    // timeout.
                    Err(error) if has_expired && !error.is_shortage() => {
                        tracing::error!(file = %range.file, %error, "journal file lost");
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "index rebuild cannot read a journal file, retrying");
                        backoff.wait().await;
                    }
                }
            }
            JournalFilePart { range, records: Vec::new(), corrupt: true, next: None }
        });
    }
}

impl JournalFilePart {
    /// Reads and decodes the records of a part. An invalid record is logged, and marks the part as corrupt. Blocks.
    fn read(reader: &Reader, range: PartRange, will_retry: bool) -> Result<Self, JournalError> {
        let PartRange { file, from, file_end, .. } = range;
        let mut part = Self { range, records: Vec::new(), corrupt: false, next: None };
        let offsets = from..file_end;
        part.next = scrub::scan(reader, file, offsets, PART_BYTES, will_retry, &mut |item| {
            // A valid record returns early. Only lost records get past the match.
            let (offset, why) = match item {
                ScanItem::Record(location, kind, payload) => match record::decode(kind, payload) {
                    Ok((ledger, record)) => return part.records.push((ledger, record, location)),
                    // The journal's own record of a dropped file belongs to no ledger.
                    Err(_) if kind == KIND_DROPPED => return,
                    Err(why) => (location.offset, why),
                },
                ScanItem::Corruption { offset, bytes } => {
                    (offset, format!("{bytes} bytes are corrupt"))
                }
            };
            tracing::error!(%file, offset, why, "journal records lost");
            part.corrupt = true;
        })?;
        Ok(part)
    }
}
