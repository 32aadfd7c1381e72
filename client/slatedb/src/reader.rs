//! Reads the log for `DbReader`, and for the replay when a database is opened.

use std::ops::Bound;

use async_trait::async_trait;
use inkfast::{Error, Log, Record, Records};
use slatedb::wal::{WalError, WalFileRange, WalIterator, WalReader, WalRows};

use crate::{file_id, position, record, wal_error};

pub(crate) struct LogReader {
    pub(crate) log: Log,
    pub(crate) accepted_gap: u64,
}

/// Returns the rows of one write batch after another.
pub(crate) struct RowIterator {
    log: Log,
    /// The position at which the iterator ends; none if it waits for new records.
    end: Option<u64>,
    /// The gaps that end at this position or before are skipped.
    accepted_gap: u64,
    records: Records,
    batches: record::Decoder,
    /// The error that has ended the iterator. It is repeated, because the end would look like that of the log.
    failure: Option<Error>,
}

impl RowIterator {
    pub(crate) fn new(log: Log, start: u64, end: Option<u64>, accepted_gap: u64) -> Self {
        let records = read(&log, start, end);
        Self { log, end, accepted_gap, records, batches: record::Decoder::default(), failure: None }
    }

    async fn next_rows(&mut self) -> Result<Option<WalRows>, Error> {
        while let Some(found) = self.next_record().await? {
            let rows = self.batches.decode(found.bytes).map_err(|why| {
                Error::Invalid(format!("record {} of the log: {why}", found.position))
            })?;
            if let Some(rows) = rows {
                // Only complete batches count as consumed, so that a replay never begins within one.
                let last_consumed_wal_file_id = file_id(found.position);
                return Ok(Some(WalRows { rows, last_consumed_wal_file_id }));
            }
        }
        Ok(None)
    }

    async fn next_record(&mut self) -> Result<Option<Record>, Error> {
        loop {
            match self.records.next().await.transpose() {
                Err(Error::Lost { to, .. }) if to <= self.accepted_gap => {
                    self.records = read(&self.log, to, self.end);
                    self.batches = record::Decoder::after_gap();
                }
                next => return next,
            }
        }
    }
}

fn read(log: &Log, start: u64, end: Option<u64>) -> Records {
    match end {
        Some(end) => log.read(start..end.max(start)),
        None => log.tail(start),
    }
}

#[async_trait]
impl WalReader for LogReader {
    async fn iterator(
        &self,
        WalFileRange(start, end): WalFileRange,
    ) -> Result<Box<dyn WalIterator>, WalError> {
        let start = match start {
            Bound::Included(first) => position(first),
            Bound::Excluded(before) => before,
            Bound::Unbounded => 0,
        };
        let end = match end {
            Bound::Included(last) => Some(last),
            Bound::Excluded(end) => Some(position(end)),
            Bound::Unbounded => None,
        };
        Ok(Box::new(RowIterator::new(self.log.clone(), start, end, self.accepted_gap)))
    }

    async fn last_wal_file_id(&self, replay_after_wal_id: u64) -> Result<u64, WalError> {
        // A follower goes on while the writer is down, and a new writer has taken the log over before.
        match self.log.known_end().await {
            // The file before the next one has the number of the next position.
            Ok(end) => Ok(end.max(replay_after_wal_id)),
            Err(Error::LogNotFound(_)) => Ok(replay_after_wal_id),
            Err(error) => Err(wal_error(error)),
        }
    }
}

#[async_trait]
impl WalIterator for RowIterator {
    async fn next(&mut self) -> Result<Option<WalRows>, WalError> {
        let next = match self.failure.clone() {
            Some(failure) => Err(failure),
            None => self.next_rows().await,
        };
        self.failure = next.as_ref().err().filter(|error| !error.is_retryable()).cloned();
        next.map_err(wal_error)
    }
}
