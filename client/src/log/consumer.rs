//! A consumer: a tail that stores its position in a cursor.

use std::collections::BTreeSet;
use std::mem;

use inkfast_protocol::LedgerId;

use super::{Cursor, CursorVersion, Log, LogReader, Record, Records};
use crate::Error;
use crate::warnings::{Cause, warn_once};

/// Where a consumer starts if its cursor does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// At the first record that has not been trimmed.
    Beginning,
    /// At the next record that is written.
    End,
}

/// Reads a log from a [cursor](Cursor) on, across takeovers and outages. Returned by [`Log::consumer`].
///
/// Delivery is at least once: after a crash, the next consumer with this cursor gets the records since the last
/// [commit](Self::commit) again. If two consumers use one cursor, both get the records, and the one that commits
/// later fails with [`Error::CursorMoved`].
///
/// ```
/// # use inkfast::Start;
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let log = cluster.client().await?.log("orders");
/// # log.take_over().await?.append("first").await?.await?;
/// # log.seal().await?;
/// let mut consumer = log.consumer("billing", Start::Beginning).await?;
/// while let Some(record) = consumer.next().await {
///     println!("{:?}", record?.bytes);
///     consumer.commit().await?; // a write to the metastore: under load, commit less often
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    log: Log,
    id: LedgerId,
    cursor: Cursor,
    reader: LogReader,
    /// The records from `position` on; none until they are needed.
    records: Option<Records>,
    position: u64,
    /// The cursor as it was last read or written.
    committed: Committed,
    /// The positions of commits with an unknown outcome. At most one of them can take effect.
    unsettled: BTreeSet<u64>,
}

/// A state of the cursor in the metastore.
#[derive(Debug)]
struct Committed {
    position: u64,
    version: CursorVersion,
}

impl Consumer {
    /// Opens a consumer at the position of its cursor. A cursor that does not exist is created at `start`.
    pub(super) async fn open(log: Log, name: &str, start: Start) -> Result<Self, Error> {
        // The reader and the cursor are tied to the log that has the name now. They fail if it is deleted and created
        // again, so a start position of this log is never stored for a later one.
        let reader = log.reader();
        let known = reader.pin().await?;
        let cursor = log.cursor(name).of_log(known.value.id);
        let committed = loop {
            let (position, version) = cursor.get().await?;
            if version != CursorVersion::UNSET {
                break Committed { position, version };
            }

            let position = match start {
                Start::Beginning => known.value.first(),
                Start::End => log.known_end().await?,
            };
            // Create the cursor at once, so that retention keeps the consumer's records, and so that a consumer that
            // restarts before its first commit begins at the same position.
            match cursor.set(position, CursorVersion::UNSET).await {
                Ok(version) => break Committed { position, version },
                // The cursor was created concurrently. Read it again.
                Err(Error::CursorMoved(_)) => {}
                Err(error) => return Err(error),
            }
        };

        // A commit to a later log with the same name is to fail with `CursorMoved`, and not with `LogDeleted`. It is
        // conditional on the version of this log's cursor.
        let cursor = cursor.of_any_log();
        Ok(Self {
            log,
            id: known.value.id,
            cursor,
            reader,
            records: None,
            position: committed.position,
            committed,
            unsettled: BTreeSet::new(),
        })
    }

    /// Waits for the next record. Returns `None` only at the end of a [sealed](Log::seal) log. Cancel-safe.
    ///
    /// While servers are unreachable, it logs the errors and keeps trying. Any other error is returned, and skips no
    /// record: the next call tries the same position again. To continue after [`Error::Trimmed`] or
    /// [`Error::Lost`], [seek](Self::seek) to the position in the error.
    pub async fn next(&mut self) -> Option<Result<Record, Error>> {
        loop {
            let records = self.records.get_or_insert_with(|| self.reader.tail(self.position));
            match records.next().await? {
                Ok(record) => {
                    self.position = record.position + 1;
                    return Some(Ok(record));
                }
                Err(error) if error.is_temporary() => {
                    warn_once!(
                        self.log.client.connections(), Cause::Error(error.code()),
                        log = %self.log.name, %error, "failed to read the next record, retrying"
                    );
                }
                Err(error) => {
                    // Such an error ends the stream, so the next call has to open a new one.
                    if !error.is_retryable() {
                        self.records = None;
                    }
                    return Some(Err(error));
                }
            }
        }
    }

    /// Returns the position of the next record. Sends no request.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Continues at another position. The cursor moves with the next commit.
    pub fn seek(&mut self, position: u64) {
        self.position = position;
        self.records = None;
    }

    /// Stores the [position](Self::position) in the cursor: all records returned so far count as processed. Sends no
    /// request if the position is unchanged.
    ///
    /// It is safe to retry after a retryable error, and to cancel. After [`Error::CursorMoved`], another consumer
    /// uses the cursor or an operator has moved it: open a new consumer, or stop.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.commit_at(self.position).await
    }

    /// Like [`commit`](Self::commit), but stores the position after the last record that you have processed. Use it if
    /// you read ahead.
    pub async fn commit_at(&mut self, position: u64) -> Result<(), Error> {
        // A commit is *unsettled* while its outcome is unknown. It could still move the cursor, so a write is needed
        // even if the cursor seems to be at `position` already.
        while position != self.committed.position || !self.unsettled.is_empty() {
            // The position stays unsettled if this call is cancelled, or fails with an unknown outcome.
            let is_first_try = self.unsettled.insert(position);
            match self.cursor.set(position, self.committed.version).await {
                Ok(version) => self.committed = Committed { position, version },
                Err(moved @ Error::CursorMoved(_)) => {
                    // This try was rejected. The position stays unsettled only if an earlier try may have stored it.
                    if is_first_try {
                        self.unsettled.remove(&position);
                    }

                    // If an earlier commit of this consumer has moved the cursor after all, continue from there.
                    let own_cursor = self.cursor.clone().of_log(self.id);
                    let (stored_position, version) = match own_cursor.get().await {
                        // The cursor of a later log with the same name may be at such a position by chance.
                        Err(Error::LogDeleted(_)) => return Err(moved),
                        stored => stored?,
                    };
                    if version == CursorVersion::UNSET {
                        // The cursor was deleted.
                        return Err(moved);
                    }
                    let unsettled = mem::take(&mut self.unsettled);
                    if !unsettled.contains(&stored_position) {
                        return Err(moved);
                    }
                    self.committed = Committed { position: stored_position, version };
                }
                Err(error) => return Err(error),
            }
            // The cursor has a new version, so no earlier commit can take effect any more.
            self.unsettled.clear();
        }
        Ok(())
    }

    /// Returns the number of records between the consumer and the [end](Log::end) of the log. It leaves out gaps and
    /// trimmed records, and reads the metadata of every segment for that.
    pub fn records_behind(&self) -> impl Future<Output = Result<u64, Error>> + Send + use<> {
        self.records_behind_at(self.position)
    }

    /// Like [`records_behind`](Self::records_behind), from the position after the last record that you have processed.
    #[doc(hidden)]
    pub fn records_behind_at(
        &self,
        position: u64,
    ) -> impl Future<Output = Result<u64, Error>> + Send + use<> {
        let log = self.log.clone();
        let log_id = self.id;
        async move {
            let positions = log.positions().await?;
            // Fail if the log was deleted, even if another log has its name now.
            log.client.runtime().run(log.metadata_of(log_id)).await?;
            Ok(positions.records_from(position))
        }
    }

    /// Returns the number of positions between the consumer and the [end](Log::end) of the log. That includes the 2^32
    /// positions of a gap, which [`records_behind`](Self::records_behind) leaves out.
    pub fn lag(&self) -> impl Future<Output = Result<u64, Error>> + Send + use<> {
        self.lag_at(self.position)
    }

    /// Like [`lag`](Self::lag), from the position after the last record that you have processed.
    pub fn lag_at(&self, position: u64) -> impl Future<Output = Result<u64, Error>> + Send + use<> {
        let log = self.log.clone();
        let id = self.id;
        async move {
            // Fail if the log was deleted, even if another log has its name now.
            log.client.runtime().run(log.metadata_of(id)).await?;
            Ok(log.known_end().await?.saturating_sub(position))
        }
    }
}
