//! Reads the log for `DbReader`, and for the replay when a database is opened.

use std::ops::Bound;

use async_trait::async_trait;
use inkfast::{Error, Log, Records};
use slatedb::wal::{WalError, WalFileRange, WalIterator, WalReader, WalRows};

use crate::{file_id, position, record, wal_error};

pub(crate) struct LogReader {
    pub(crate) log: Log,
}

/// Returns the rows of one write batch after another.
pub(crate) struct RowIterator {
    records: Records,
    batches: record::Decoder,
    /// The error that has ended the iterator. It is repeated, because the end would look like that of the log.
    failure: Option<Error>,
}

impl RowIterator {
    pub(crate) fn new(records: Records) -> Self {
        Self { records, batches: record::Decoder::default(), failure: None }
    }

    async fn next_rows(&mut self) -> Result<Option<WalRows>, Error> {
        while let Some(found) = self.records.next().await.transpose()? {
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
        let records = match end {
            Bound::Included(last) => self.log.read(start..last.max(start)),
            Bound::Excluded(end) => self.log.read(start..position(end).max(start)),
            Bound::Unbounded => self.log.tail(start),
        };
        Ok(Box::new(RowIterator::new(records)))
    }

    async fn last_wal_file_id(&self, replay_after_wal_id: u64) -> Result<u64, WalError> {
        match self.log.end().await {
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
