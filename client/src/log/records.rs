//! Reading a log across its segments.

use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use futures::future::{FutureExt, TryFutureExt, ok};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_protocol::log::{LogMetadata, Segment, VersionedLog, check_name};
use inkfast_protocol::{EntryId, LedgerId, MetadataVersion, RunSlice};
use inkfast_text::shell::CommandLine;
use tokio::time::sleep;

use super::Log;
use super::archived::{ArchivedRecords, GivenUp};
use super::chain::{Chain, read_segment};
use super::first_new;
use super::read_ahead::ReadAhead;
use super::record::Record;
use super::segment_end::{Continuation, Reached, decide};
use crate::items::{RESUME_DELAY, bounds};
use crate::ledger::LedgerReader;
use crate::ledger::read::{EndSearch, ReadEnd, advice_on_doubt};
use crate::{Error, Items};

/// A stream of a log's records.
pub type Records = Items<Record>;

/// The next record of a read.
#[derive(Clone, Copy)]
pub(super) enum Next {
    /// The first record that has not been trimmed.
    First,
    /// The next record that is written.
    End,
    /// The first new record of a log that was missing, or being restored, when the read began.
    FirstNew,
    At(u64),
}

/// Returns the records of a range, as far as they are before `limit`.
pub(super) fn read(chain: Chain, positions: &impl RangeBounds<u64>, limit: u64) -> Records {
    match bounds(positions.start_bound().cloned(), positions.end_bound().cloned()) {
        Ok((from, end)) => Scan::start(chain, from.map_or(Next::First, Next::At), Some(end), limit),
        Err(error) => Items::failed(error),
    }
}

/// Returns the records from a position on, until the log is sealed.
pub(super) fn tail(chain: Chain, from: Next) -> Records {
    Scan::start(chain, from, None, u64::MAX)
}

/// Waits until there is a log.
pub(super) async fn created(log: &Log) -> Result<(), Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    let mut versions = log.client.catalog().subscribe_to_log(&log.name);
    while versions.next().await?.is_none_or(|log| log.value.deleting) {}
    Ok(())
}

/// A read in progress.
struct Scan {
    chain: Chain,
    next: Next,
    /// The end of the range; none to wait for further records.
    end: Option<u64>,
    /// A position at which the read stops even if its range ends later.
    limit: u64,
    /// The log as it was last read; none if it has to be read again.
    log: Option<Arc<VersionedLog>>,
    /// The ledger that was found deleted before the log was last read. If the log still lists its segment, the ledger
    /// was deleted directly, and not by a trim.
    deleted: Option<LedgerId>,
    segment: Option<OpenedSegment>,
    ahead: ReadAhead,
    /// The records that are read from the archive in place of a segment, or of a part of one.
    archived: Option<ArchivedRecords>,
}

/// A segment that is being read.
struct OpenedSegment {
    segment: Segment,
    entries: Items<Vec<RunSlice>>,
}

/// How far a segment can be read.
enum Readable {
    /// There are entries.
    Entries(Items<Vec<RunSlice>>),
    /// All records were read that the segment will ever have, up to this position.
    Ended(u64),
    /// There is nothing more to read at the moment, although a crashed writer may have left confirmed records.
    Nothing { may_be_incomplete: bool },
}

/// The outcome of a try to open a segment.
enum Opened {
    Segment,
    /// There is nothing more to read.
    End,
    /// The log may have changed, and is to be read again.
    Retry,
}

impl Scan {
    /// Returns the stream of the records from `next` up to the position `end`, or up to `limit` if that is lower.
    /// Without an `end`, the stream is a tail.
    fn start(chain: Chain, next: Next, end: Option<u64>, limit: u64) -> Records {
        let scan = Self {
            log: chain.cached(),
            chain,
            next,
            end,
            limit,
            deleted: None,
            segment: None,
            ahead: ReadAhead::default(),
            archived: None,
        };

        let batches = Items::resuming(scan, |mut scan, has_failed| async move {
            let batch = scan.next(has_failed).await;
            if batch.is_err() {
                // Discard the segments that were read ahead. Their reads may have failed for the same cause, and would
                // report a stale error after the scan has resumed.
                scan.ahead = ReadAhead::default();
            }
            if let Ok(Some(records)) = &batch
                && let Some(last) = records.last()
            {
                scan.next = Next::At(last.position + 1);
            }
            (scan, batch)
        });
        // The scan reads batches, but the caller gets single records.
        batches.split(Vec::into_iter)
    }

    /// Returns the next batch of records, from the archive or from a segment; none at the end of the read. `has_failed`
    /// means that the previous call has returned an error.
    async fn next(&mut self, has_failed: bool) -> Result<Option<Vec<Record>>, Error> {
        loop {
            // If the archive fails, `archived` is not put back, so the next call lists the archive again.
            if let Some(mut archived) = self.archived.take()
                && let Some(batch) = archived.next(self.chain.log.client.runtime()).await?
            {
                self.archived = Some(archived);
                return Ok(Some(batch));
            }

            let Some(OpenedSegment { segment, entries }) = &mut self.segment else {
                let runtime = self.chain.log.client.runtime().clone();
                let has_more = runtime.run(self.open_segment(has_failed)).await?;
                if !has_more {
                    return Ok(None);
                }
                continue;
            };

            match entries.next().await {
                Some(Ok(runs)) => {
                    let mut records = Vec::with_capacity(runs.iter().map(RunSlice::count).sum());
                    for run in &runs {
                        Record::cut(segment, run, &mut records);
                    }
                    return Ok(Some(records));
                }
                // The ledger is gone, because its segment was trimmed or the log was deleted.
                Some(Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_))) => {
                    let ledger = segment.ledger;
                    self.forget(ledger);
                }
                // An admin has accepted the loss of these entries, but the archive may have them.
                Some(Err(Error::EntriesLost { from, to, .. })) => {
                    let from = segment.first + from.get();
                    let to = segment.first + to.get();
                    let segment = *segment;
                    // Drop the segment first. If the archive cannot be opened, the next call then reopens the segment,
                    // runs into the same loss, and tries the archive again.
                    self.segment = None;
                    let runtime = self.chain.log.client.runtime().clone();
                    runtime.run(self.open_given_up(&segment, from..to)).await?;
                }
                // Keep the segment open, because its stream of entries resumes after a retryable error.
                Some(Err(error)) => return Err(error),
                // The opened entries are exhausted. The next iteration opens what follows them.
                None => {}
            }
            self.segment = None;
        }
    }

    /// Opens the segment of the next record. Waits for the record if the read has no end. Returns false
    /// at the end.
    async fn open_segment(&mut self, has_failed: bool) -> Result<bool, Error> {
        if has_failed {
            // The previous call has failed. The delay keeps a caller's retry loop from spinning.
            sleep(RESUME_DELAY).await;
        }
        let mut backoff = METASTORE_BACKOFF;
        loop {
            match self.try_open_segment().await {
                Ok(Opened::Segment) => return Ok(true),
                Ok(Opened::End) => return Ok(false),
                Ok(Opened::Retry) => {}
                // A read without an end is a tail, which waits until the metastore is back.
                Err(error) if self.end.is_none() && error.is_metastore_unavailable() => {
                    tracing::debug!(log = %self.chain.log.name, %error, "failed to read log, retrying");
                    backoff.wait().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Tries once to open the source of the next record: its segment, or the archive if the bookies no longer have it.
    /// If the segment has no such record, `decide` says whether the read ends, fails, waits or tries again.
    async fn try_open_segment(&mut self) -> Result<Opened, Error> {
        if let Next::End = self.next {
            self.next = match self.chain.log.known_end().await {
                Ok(end) => Next::At(end),
                Err(Error::LogNotFound(_) | Error::Restoring(_)) => Next::FirstNew,
                Err(error) => return Err(error),
            };
        }
        if let Next::FirstNew = self.next {
            self.next = Next::At(first_new::wait(&self.chain).await?);
        }

        // The metadata is current if it was read just now, and not taken from an earlier try or the cache.
        let (versioned, is_current) = match &self.log {
            Some(log) => (Arc::clone(log), false),
            None => (self.read_log().await?, true),
        };
        let VersionedLog { version, value: log } = &*versioned;
        let name = Arc::clone(&self.chain.log.name);
        let trimmed = || Error::Trimmed { log: name.to_string(), first: log.first() };

        let position = match self.next {
            Next::At(position) => position,
            // A range such as `..10` is an error, and not empty, if all its records were trimmed.
            _ if self.end.is_some_and(|end| 0 < end && end <= log.first()) => return Err(trimmed()),
            Next::First | Next::End | Next::FirstNew => log.first(),
        };
        let end = self.end.map(|end| end.min(self.limit));
        if end.is_some_and(|end| end <= position) {
            return Ok(Opened::End);
        }

        let Some(index) = log.segment_of(position) else {
            return self.open_trimmed(log, position);
        };
        let segment = log.segments[index];
        let mut is_end_in_doubt = false;
        // If the segment has no record at `position`, this is where the segment ends, or `None` if it is not closed.
        let closed_at = if self.deleted == Some(segment.ledger) {
            // The log still lists the segment, so its ledger was deleted directly, and all its positions are lost.
            let to = log.end_of_deleted(index);
            if position < to {
                return self.open_deleted(log, index, position..to).await;
            }
            Some(to)
        } else {
            match self.entries(end, &log.segments[index..], position).await {
                Ok(Readable::Entries(entries)) => {
                    self.segment = Some(OpenedSegment { segment, entries });
                    return Ok(Opened::Segment);
                }
                Ok(Readable::Ended(segment_end)) => Some(segment_end),
                Ok(Readable::Nothing { may_be_incomplete }) => {
                    is_end_in_doubt = may_be_incomplete;
                    None
                }
                // Reread the log to find out whether the segment was trimmed, or its ledger was deleted directly.
                Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {
                    self.deleted = Some(segment.ledger);
                    self.log = None;
                    return Ok(Opened::Retry);
                }
                Err(error) => return Err(error),
            }
        };

        let is_tail = end.is_none();
        match decide(Reached { log, is_current, index, closed_at, position, is_tail }) {
            Continuation::End if is_end_in_doubt => return Err(incomplete(&self.chain.log)),
            Continuation::End => {
                // A metastore that was rolled back may lack later segments.
                self.chain.log.client.catalog().check_not_rolled_back().await?;
                return Ok(Opened::End);
            }
            Continuation::Gap(Range { start: from, end: to }) => {
                return Err(Error::Lost { log: name.to_string(), from, to });
            }
            Continuation::Restoring => return Err(Error::Restoring(name.to_string())),
            Continuation::Wait => self.wait_for_change(*version).await?,
            Continuation::Reread => self.log = None,
            Continuation::RereadLedger => self.forget(segment.ledger),
        }
        Ok(Opened::Retry)
    }

    /// Continues in the archive with the positions of a segment whose ledger was deleted. `index` is that of the
    /// segment in the log. Fails with `Error::Lost` if the segment's end is unknown.
    async fn open_deleted(
        &mut self,
        log: &LogMetadata,
        index: usize,
        positions: Range<u64>,
    ) -> Result<Opened, Error> {
        // The ledger is gone, so only the start of the next segment tells how many records this segment had. That does
        // not work if there is no next segment, or a gap precedes it.
        if log.segments.get(index + 1).is_none_or(|next| next.gap) {
            let Range { start: from, end: to } = positions;
            return Err(Error::Lost { log: self.chain.log.name.to_string(), from, to });
        }
        self.open_given_up(&log.segments[index], positions).await?;
        Ok(Opened::Segment)
    }

    /// Continues in the archive with the records before a log's first one. Fails with `Error::Trimmed` if the client
    /// has no archive.
    fn open_trimmed(&mut self, metadata: &LogMetadata, position: u64) -> Result<Opened, Error> {
        let log = &self.chain.log;
        let first = metadata.first();
        let trimmed = || Error::Trimmed { log: log.name.to_string(), first };

        // The archive is listed only after the log's metadata was read. The listing therefore includes every record
        // that was archived and then trimmed before `first`.
        let archive = log.client.archive().ok_or_else(trimmed)?;
        let origin = log.origin(metadata.id).boxed();
        let positions = position..self.end_before(first);
        let batches = archive.read(log.identity(metadata.id)?, origin, positions);
        self.archived = Some(ArchivedRecords::new(batches, first, None));
        Ok(Opened::Segment)
    }

    /// Continues in the archive with records of a segment that no bookie has. Without an archive, they are lost.
    async fn open_given_up(
        &mut self,
        segment: &Segment,
        positions: Range<u64>,
    ) -> Result<(), Error> {
        let log = &self.chain.log;
        let Range { start: from, end: to } = positions;
        let (Some(archive), Some(metadata)) = (log.client.archive(), self.chain.cached()) else {
            return Err(Error::Lost { log: log.name.to_string(), from, to });
        };

        let identity = log.identity(metadata.value.id)?;
        let origin = log.origin(metadata.value.id).await?;
        let epoch = segment.epoch.get();
        // In a restored log, the records before this position come from the origin, which has them with other epochs.
        let copied_end = origin.as_ref().map_or(0, |origin| origin.end);

        let batches = archive.read(identity, ok(origin).boxed(), from..self.end_before(to));
        let given_up = GivenUp { log: log.name.to_string(), next: from, epoch, copied_end };
        self.archived = Some(ArchivedRecords::new(batches, to, Some(given_up)));
        Ok(())
    }

    /// Returns the end of the read, or this position if that is lower.
    fn end_before(&self, position: u64) -> u64 {
        position.min(self.end.unwrap_or(u64::MAX)).min(self.limit)
    }

    /// Makes the next attempt read the log and this ledger again.
    fn forget(&mut self, ledger: LedgerId) {
        self.chain.forget_ledger(ledger);
        self.log = None;
        self.ahead = ReadAhead::default();
    }

    /// Returns the entries of `segments[0]` from a position on. The later segments may be read ahead. `end` is the
    /// position at which the read stops, or `None` for a tail.
    async fn entries(
        &mut self,
        end: Option<u64>,
        segments: &[Segment],
        position: u64,
    ) -> Result<Readable, Error> {
        // Segments are read ahead as a whole, which helps only a read from a segment's first record.
        if position == segments[0].first
            && let Some(entries) =
                self.ahead.advance(&self.chain, segments, end.unwrap_or(u64::MAX))
        {
            return Ok(Readable::Entries(entries));
        }
        entries(&self.chain, end, &segments[0], position).await
    }

    /// Reads the log's metadata from the metastore, and caches it. Fails if it is older than the cached version.
    async fn read_log(&mut self) -> Result<Arc<VersionedLog>, Error> {
        let Log { client, name, .. } = &self.chain.log;
        check_name(name).map_err(Error::Invalid)?;
        // `known` is the cached version. Without one it is `None`, which compares lower than any version.
        let known = self.chain.cached().map(|log| log.version);
        let missing_ledger = self.deleted.take();
        let (stored, revision) = client.catalog().log_at(name).await?;
        let version = match &stored {
            Some(log) => log.version,
            // A missing log has no version. The metastore's revision tells a deletion from a rollback.
            None => MetadataVersion(revision.get()),
        };

        // The log's version has gone backwards, so the metastore was rolled back. Fail instead of reporting the missing
        // ledgers as lost records: a recovery of the metastore brings them back.
        if Some(version) < known {
            let why = format!(
                "it has an older state of log {name} than before: if it was rolled back, run `inkfast metastore recover`"
            );
            return Err(inkfast_metastore::Error::Unavailable { why }.into());
        }

        if stored.is_none() {
            client.catalog().check_absence_of_log().await?;
        }

        // If the log has changed, a trim may explain the missing ledger, so it no longer counts as deleted directly.
        if Some(version) == known {
            self.deleted = missing_ledger;
        }
        let log = self.chain.note_log(stored)?;
        self.log = Some(Arc::clone(&log));
        Ok(log)
    }

    /// Waits until the log has another version, and reads it.
    async fn wait_for_change(&mut self, known_version: MetadataVersion) -> Result<(), Error> {
        let Log { client, name, .. } = &self.chain.log;
        let mut versions = client.catalog().subscribe_to_log(name);
        loop {
            let update = client.while_permitted(name, versions.next().err_into()).await?;
            self.log = match update {
                Some(log) if log.version == known_version => continue,
                Some(log) if log.version > known_version => Some(self.chain.note_log(Some(log))?),
                // A missing or older log means either a deletion or a rollback of the metastore. In that case, leave
                // `self.log` empty, so that `read_log` finds out which.
                _ => None,
            };
            return Ok(());
        }
    }
}

/// Returns the entries of a segment from a position on. Asks no server which entries are confirmed if the first one is
/// known to be. Without an `end`, the read is a tail, and follows a ledger that is not closed.
async fn entries(
    chain: &Chain,
    end: Option<u64>,
    segment: &Segment,
    position: u64,
) -> Result<Readable, Error> {
    // `from` and `to` are entry ids: in a segment that starts at position 100, position 103 is entry 3. What a reader
    // knows suffices if the ledger's end is final, or if entry `from` is confirmed.
    let from = position - segment.first;
    let suffices = |reader: &LedgerReader| {
        let (count, is_closed) = reader.known_count();
        is_closed || from < count
    };
    let reader = chain.ledger(segment, suffices).await?;
    let mut may_be_incomplete = false;
    if end.is_some() && !suffices(&reader) {
        may_be_incomplete = reader.search_end(EntryId::new(from)).await?.may_be_incomplete;
    }
    let (count, is_closed) = reader.known_count();
    if end.is_none() && !is_closed {
        return Ok(Readable::Entries(reader.tail_runs(EntryId::new(from))));
    }

    let to = match end {
        Some(end) => count.min(end - segment.first),
        None => count,
    };
    if from < to {
        let last = EntryId::new(to - 1);
        Ok(Readable::Entries(reader.read_runs(EntryId::new(from)..=last)))
    } else if is_closed {
        Ok(Readable::Ended(segment.first + count))
    } else {
        Ok(Readable::Nothing { may_be_incomplete })
    }
}

/// Returns the error of a call that has reached an end which confirmed records may follow.
pub(super) fn incomplete(log: &Log) -> Error {
    let command = CommandLine::new("log roll").arg(log.name());
    let advice = advice_on_doubt(log.client.connections(), "take_over", &command);
    Error::Incomplete(format!("log {} may have further confirmed records: {advice}", log.name))
}

/// Where a read of a log ends.
pub(super) struct LogEnd {
    /// The position after the last record that is known to be confirmed.
    pub(super) position: u64,
    /// Whether a bookie has later records that have stayed unconfirmed.
    pub(super) has_unconfirmed: bool,
    /// Whether later records may have been confirmed to the writer.
    pub(super) may_be_incomplete: bool,
}

/// Returns the end of the log's last segment.
pub(super) async fn end(
    log: &Log,
    metadata: &VersionedLog,
    search: EndSearch,
) -> Result<LogEnd, Error> {
    let last_segment = metadata.value.last();
    let Some(reader) = open_segment(log, metadata, last_segment).await? else {
        // The ledger was deleted directly, so the whole segment counts as a gap.
        let position = metadata.value.end_of_deleted(metadata.value.segments.len() - 1);
        return Ok(LogEnd { position, has_unconfirmed: false, may_be_incomplete: false });
    };
    let ReadEnd { last, has_unconfirmed, may_be_incomplete } = reader.read_end_by(search).await?;
    let position = last_segment.first + EntryId::after(last).get();
    Ok(LogEnd { position, has_unconfirmed, may_be_incomplete })
}

/// Opens the ledger of a segment. Returns `None` if the ledger was deleted directly. Fails if the ledger is missing and
/// the log has changed too, as after a trim.
pub(super) async fn open_segment(
    log: &Log,
    metadata: &VersionedLog,
    segment: &Segment,
) -> Result<Option<LedgerReader>, Error> {
    match read_segment(log, segment).await {
        // The log is unchanged and still lists the segment, so no trim has deleted the ledger.
        Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_))
            if log.metadata().await?.version == metadata.version =>
        {
            Ok(None)
        }
        outcome => Ok(Some(log.client.reader(outcome?))),
    }
}
