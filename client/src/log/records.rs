//! Reading a log across its segments.

use std::ops::{Bound, RangeBounds};
use std::time::SystemTime;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::stream::{self, TryStreamExt};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_protocol::log::{Segment, VersionedLog, check_name};
use inkfast_protocol::{Entry, EntryId, LedgerId, MetadataVersion};

use super::Log;
use crate::clock::system_time;
use crate::{Error, Items, LedgerReader};

/// A record of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The record's position in the log, counted from 0.
    pub position: u64,
    /// The epoch of its writer.
    pub epoch: u64,
    /// When the record was written, by the writer's clock. Times never decrease within a log: if the clock is
    /// behind, the previous record's time is used.
    pub time: SystemTime,
    /// The payload.
    pub bytes: Bytes,
}

/// A stream of a log's records.
pub type Records = Items<Record>;

/// Returns the records of a range.
pub(super) fn read(log: Log, positions: impl RangeBounds<u64>) -> Records {
    let from = match positions.start_bound() {
        Bound::Included(first) => Some(*first),
        Bound::Excluded(before) => Some(before.saturating_add(1)),
        Bound::Unbounded => None,
    };
    let end = match positions.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    records(LogReader { end: Some(end), ..LogReader::new(log, from) })
}

/// Returns the records from a position on, indefinitely.
pub(super) fn tail(log: Log, from: u64) -> Records {
    records(LogReader::new(log, Some(from)))
}

/// Returns the records that are written from now on, indefinitely.
pub(super) fn tail_new(log: Log) -> Records {
    let begun = async move {
        let from = log.client.runtime().run(end_or_create(&log)).await?;
        Ok::<_, Error>(tail(log, from))
    };
    Items::new(stream::once(begun).try_flatten())
}

/// Returns the position of the next record. If there is no log yet, waits for it, and returns its first.
async fn end_or_create(log: &Log) -> Result<u64, Error> {
    let mut backoff = METASTORE_BACKOFF;
    loop {
        match log.end().await {
            Err(Error::LogNotFound(_)) => return created(log).await.map(|()| 0),
            Err(error) if error.is_metastore_unavailable() => backoff.wait().await,
            end => return end,
        }
    }
}

/// Waits until there is a log.
pub(super) async fn created(log: &Log) -> Result<(), Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    let mut versions = log.client.catalog().subscribe_to_log(&log.name);
    while versions.next().await?.is_none_or(|log| log.value.deleting) {}
    Ok(())
}

fn records(reader: LogReader) -> Records {
    Items::new(stream::unfold(Some(reader), async |reader| {
        let mut reader = reader?;
        match reader.next().await {
            Ok(record) => record.map(|record| (Ok(record), Some(reader))),
            Err(error) => Some((Err(error), None)),
        }
    }))
}

struct LogReader {
    log: Log,
    /// The position of the next record; none for the first one that is left.
    position: Option<u64>,
    /// The position to stop at; none to wait for further records.
    end: Option<u64>,
    /// The id of the log that was found first.
    id: Option<LedgerId>,
    /// The log as it was last read.
    chain: Option<VersionedLog>,
    /// The ledger that was found deleted before the log was last read. If the log still has it, it was
    /// deleted without its segment.
    deleted: Option<LedgerId>,
    segment: Option<OpenedSegment>,
}

/// A segment that is being read.
struct OpenedSegment {
    segment: Segment,
    entries: Items<Entry>,
}

/// How far a segment can be read.
enum Readable {
    /// There are entries.
    Entries(Items<Entry>),
    /// All records were read that the segment will ever have, up to this position.
    Ended(u64),
    /// There is nothing more to read at the moment.
    Nothing,
}

/// The outcome of a try to open a segment.
enum Opened {
    Segment,
    /// There is nothing more to read.
    End,
    /// The log may have changed, and is to be read again.
    Nothing,
}

impl LogReader {
    const fn new(log: Log, position: Option<u64>) -> Self {
        Self { log, position, end: None, id: None, chain: None, deleted: None, segment: None }
    }

    async fn next(&mut self) -> Result<Option<Record>, Error> {
        loop {
            let Some(OpenedSegment { segment, entries }) = &mut self.segment else {
                let runtime = self.log.client.runtime().clone();
                if !runtime.run(self.open_segment()).await? {
                    return Ok(None);
                }
                continue;
            };
            match entries.next().await {
                Some(Ok(entry)) => {
                    let position = segment.first + entry.id().get();
                    self.position = Some(position + 1);
                    return Ok(Some(Record {
                        position,
                        epoch: segment.epoch.get(),
                        time: system_time(entry.header().written_at_ms),
                        bytes: entry.payload(),
                    }));
                }
                // It was trimmed, or the log was deleted.
                Some(Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_))) => self.chain = None,
                Some(Err(error)) => return Err(error),
                None => {}
            }
            self.segment = None;
        }
    }

    /// Opens the segment of the next record. Waits for the record if the reader has no end. Returns false
    /// at the end.
    async fn open_segment(&mut self) -> Result<bool, Error> {
        let mut backoff = METASTORE_BACKOFF;
        loop {
            match self.try_open_segment().await {
                Ok(Opened::Segment) => return Ok(true),
                Ok(Opened::End) => return Ok(false),
                Ok(Opened::Nothing) => {}
                Err(error) if self.end.is_none() && error.is_metastore_unavailable() => {
                    tracing::debug!(log = %self.log.name, %error, "failed to read log, retrying");
                    backoff.wait().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn try_open_segment(&mut self) -> Result<Opened, Error> {
        let is_new = self.chain.is_none();
        if is_new {
            self.read_chain().await?;
        }
        let Some(VersionedLog { version, value: chain }) = &self.chain else {
            return Ok(Opened::Nothing);
        };
        let version = *version;
        let first = chain.first();
        // Nothing is left of a range without a beginning.
        if self.position.is_none() && self.end.is_some_and(|end| 0 < end && end <= first) {
            return Err(Error::Trimmed { log: self.log.name.to_string(), first });
        }
        let position = self.position.unwrap_or(first);
        if self.end.is_some_and(|end| end <= position) {
            return Ok(Opened::End);
        }
        let Some(index) = chain.segment_of(position) else {
            return Err(Error::Trimmed { log: self.log.name.to_string(), first: chain.first() });
        };
        let segment = chain.segments[index];
        let next = chain.segments.get(index + 1).map(|next| next.first);
        self.position = Some(position);
        let readable = if self.deleted == Some(segment.ledger) {
            let end = chain.end_of_deleted(index);
            if position < end {
                let log = self.log.name.to_string();
                return Err(Error::Lost { log, from: position, to: end });
            }
            Ok(Readable::Ended(end))
        } else {
            entries(&self.log, self.end, &segment, position).await
        };
        match readable {
            Ok(Readable::Entries(entries)) => {
                self.segment = Some(OpenedSegment { segment, entries });
                Ok(Opened::Segment)
            }
            Ok(Readable::Nothing) => Ok(Opened::End),
            Ok(Readable::Ended(from)) => match next {
                Some(to) => Err(Error::Lost { log: self.log.name.to_string(), from, to }),
                None if self.end.is_none() => {
                    // The next writer adds another segment.
                    self.wait_for_change(version).await?;
                    Ok(Opened::Nothing)
                }
                None if is_new => Ok(Opened::End),
                None => {
                    // There may be another segment by now.
                    self.chain = None;
                    Ok(Opened::Nothing)
                }
            },
            Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {
                // It was trimmed, or deleted alone. The log tells.
                self.deleted = Some(segment.ledger);
                self.chain = None;
                Ok(Opened::Nothing)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_chain(&mut self) -> Result<(), Error> {
        check_name(&self.log.name).map_err(Error::Invalid)?;
        let (found, _) = self.log.client.catalog().log_at(&self.log.name).await?;
        self.set_chain(found)
    }

    /// Waits until the log has another version, and reads it.
    async fn wait_for_change(&mut self, known: MetadataVersion) -> Result<(), Error> {
        let Log { client, name, .. } = &self.log;
        let mut versions = client.catalog().subscribe_to_log(name);
        loop {
            let found = client.while_permitted(name, versions.next().err_into()).await?;
            if found.as_ref().is_none_or(|found| found.version != known) {
                return self.set_chain(found);
            }
        }
    }

    /// Continues with the log that was just read, which must be the same one as before.
    fn set_chain(&mut self, found: Option<VersionedLog>) -> Result<(), Error> {
        let name = &self.log.name;
        match (found.filter(|log| !log.value.deleting), self.id) {
            (Some(log), id) if id.is_none_or(|id| id == log.value.id) => {
                self.id = Some(log.value.id);
                self.chain = Some(log);
                Ok(())
            }
            (_, Some(_)) => Err(Error::LogDeleted(name.to_string())),
            _ => Err(Error::LogNotFound(name.to_string())),
        }
    }
}

/// Returns the entries of a segment from a position on.
async fn entries(
    log: &Log,
    end: Option<u64>,
    segment: &Segment,
    position: u64,
) -> Result<Readable, Error> {
    let reader = log.client.open_ledger(segment.ledger).await?;
    let from = EntryId::new(position - segment.first);
    let readable = match reader.metadata().entry_count() {
        Some(count) if count <= from.get() => {
            return Ok(Readable::Ended(segment.first + count));
        }
        Some(count) => count,
        None if end.is_none() => return Ok(Readable::Entries(reader.tail(from))),
        None => EntryId::after(reader.last_add_confirmed().await?).get(),
    };
    let end = end.map_or(readable, |end| readable.min(end - segment.first));
    let last = EntryId::new(end).previous().filter(|last| *last >= from);
    Ok(last.map_or(Readable::Nothing, |last| Readable::Entries(reader.read(from..=last))))
}

/// Returns the position after the last record of the log's last segment.
pub(super) async fn end(log: &Log, known: &VersionedLog) -> Result<u64, Error> {
    let last = known.value.last();
    let Some(reader) = open_segment(log, known, last).await? else {
        return Ok(known.value.end_of_deleted(known.value.segments.len() - 1));
    };
    Ok(last.first + EntryId::after(reader.last_add_confirmed().await?).get())
}

/// Opens the ledger of a segment. Returns none if the ledger was deleted without the segment. Fails if both
/// were trimmed.
pub(super) async fn open_segment(
    log: &Log,
    known: &VersionedLog,
    segment: &Segment,
) -> Result<Option<LedgerReader>, Error> {
    match log.client.open_ledger(segment.ledger).await {
        Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_))
            if log.metadata().await?.version == known.version =>
        {
            Ok(None)
        }
        opened => opened.map(Some),
    }
}
