//! Named logs, the main API.
//!
//! A log is a chain of ledgers, its segments. [`inkfast_protocol::log`] defines the operations on a log, and
//! [`operations`] executes them. A [`writer`] appends to the last ledger, and its [`task`] adds the next one.
//! [`records`] reads across ledgers. The [`enforcer`] applies [`retention`] policies in a bookie.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use inkfast_catalog::access::{Right, Subject};
use inkfast_protocol::Replication;
use inkfast_protocol::log::{Deletion, LogError, Trim, VersionedLog, check_name};

use crate::{Client, Error, Items};

use operations::run;

pub use batches::{BatchWriter, CommandAppend, CommandPosition};
pub use cursor::{Cursor, CursorVersion};
pub use enforcer::Enforcer;
pub use info::LogInfo;
pub use leader::Leader;
pub use records::{Record, Records};
pub use retention::{Retention, RetentionStatus};
pub use take_over::TakeOver;
pub use writer::{Append, LogWriter, Reserved};

mod batches;
mod cursor;
mod enforcer;
mod info;
pub(crate) mod leader;
mod operations;
mod records;
mod retention;
mod roll;
mod take_over;
mod task;
mod times;
mod writer;

/// The maximum number of attempts of a read that races with trimming.
const READ_TRIES_MAX: usize = 10;

/// A named log: a sequence of records with one writer at a time.
///
/// Each record has a *position*, counted from 0, that never changes. Each [writer](Self::take_over) has an
/// *epoch*, which is higher than that of every earlier writer.
///
/// ```
/// use inkfast_testing::Cluster;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let log = client.log("orders");
/// let writer = log.take_over().await?; // fences the previous writer
/// let position = writer.append("first").await?.await?; // durable on an ack quorum
///
/// let mut records = log.read(position..);
/// while let Some(record) = records.next().await {
///     assert_eq!(record?.bytes, "first");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Log {
    client: Client,
    name: Arc<str>,
    options: LogOptions,
}

/// Options for how a writer stores records. Successive writers of a log can use different options.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// The ensemble size, write quorum and ack quorum. Default: 3, 3 and 2.
    pub replication: Replication,
    /// Whether it is an error if all replicas of some record would be in one rack. By default, spreading them
    /// over two racks is best effort.
    pub strict_racks: bool,
    /// The size at which the writer starts a new segment. Trimming deletes whole segments. Default: 1 GiB.
    /// A [retention policy](Retention) can lower this limit and the next.
    pub segment_bytes: u64,
    /// The age at which the writer starts a new segment, unless the current one is empty. Default: 1 hour.
    pub segment_age: Duration,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            replication: Replication::DEFAULT,
            strict_racks: false,
            segment_bytes: 1 << 30,
            segment_age: Duration::from_secs(60 * 60),
        }
    }
}

impl LogOptions {
    /// Sets the ensemble size, write quorum and ack quorum.
    #[must_use]
    pub const fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets whether it is an error if all replicas of some record would be in one rack.
    #[must_use]
    pub const fn with_strict_racks(self, strict_racks: bool) -> Self {
        Self { strict_racks, ..self }
    }

    /// Sets the size at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_bytes(self, segment_bytes: u64) -> Self {
        Self { segment_bytes, ..self }
    }

    /// Sets the age at which the writer starts a new segment.
    #[must_use]
    pub const fn with_segment_age(self, segment_age: Duration) -> Self {
        Self { segment_age, ..self }
    }
}

impl Log {
    pub(crate) fn new(client: Client, name: &str) -> Self {
        Self { client, name: name.into(), options: LogOptions::default() }
    }

    /// Sets the options for writers created from this handle.
    #[must_use]
    pub fn with_options(self, options: LogOptions) -> Self {
        Self { options, ..self }
    }

    /// Returns the log's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Takes over the log, creating it if it does not exist. Await the result to get the log's only writer.
    ///
    /// The previous writer is fenced: every record confirmed to it is in the log, and it cannot add more. If
    /// several clients race, one wins and the others fail with [`Error::Fenced`]; if they call again, they take
    /// the log from the winner. The call is also safe to retry after any other error.
    ///
    /// Use the methods of [`TakeOver`] to make the takeover conditional or to announce the writer's address.
    pub fn take_over(&self) -> TakeOver {
        TakeOver::new(self.clone())
    }

    /// The former name of [`take_over`](Self::take_over).
    #[deprecated = "use `take_over`"]
    pub async fn writer(&self) -> Result<LogWriter, Error> {
        self.take_over().await
    }

    /// Watches the log's writer. The stream yields the current state and then each change: a takeover, the
    /// start or end of an announcement, or the deletion of the log. Rapid changes may be coalesced into the
    /// last one.
    ///
    /// The stream continues while the log does not exist, and across metastore outages, restarts and restores.
    /// After a restore, it reports the epoch from the backup until the next takeover.
    ///
    /// Clients of a service use this for leader discovery, and standbys to detect that the leader has failed.
    /// See [`TakeOver`] for an example.
    pub fn leaders(&self) -> Items<Leader> {
        leader::follow(self.clone())
    }

    /// Reads a range of records in order. `..` reads all records that have not been trimmed.
    ///
    /// The stream stops at the end of the range, or after the last record that is confirmed when the stream
    /// reaches it. It never skips records silently: it fails with [`Error::Trimmed`], [`Error::Lost`] or
    /// [`Error::LogDeleted`] instead.
    ///
    /// The last records of a crashed writer may not be visible until the next takeover.
    pub fn read(&self, positions: impl RangeBounds<u64>) -> Records {
        records::read(self.clone(), positions)
    }

    /// Reads records starting at a position, which need not exist yet, and waits for new ones, across takeovers.
    ///
    /// The stream stops only after an error, such as those of [`read`](Self::read).
    pub fn tail(&self, from: u64) -> Records {
        records::tail(self.clone(), from)
    }

    /// Like [`tail`](Self::tail), but starts at the end of the log as of the stream's first poll. If the log
    /// does not exist, waits for it to be created.
    pub fn tail_new(&self) -> Records {
        records::tail_new(self.clone())
    }

    /// Waits until the log exists, for example before a [`tail`](Self::tail) from its first record.
    pub async fn created(&self) -> Result<(), Error> {
        self.client.runtime().run(records::created(self)).await
    }

    /// Returns the position of the next record: every confirmed record is before it.
    ///
    /// The last records of a crashed writer may not be counted until the next takeover.
    pub async fn end(&self) -> Result<u64, Error> {
        let end = async || records::end(self, &self.metadata().await?).await;
        self.client.runtime().run(repeat_if_trimmed(end)).await
    }

    /// Returns the position of the first record whose [time](Record::time) is at or after `time`, or the
    /// position of the next record if there is none.
    pub async fn position_at(&self, time: SystemTime) -> Result<u64, Error> {
        let position = async || times::position_at(self, &self.metadata().await?, time).await;
        self.client.runtime().run(repeat_if_trimmed(position)).await
    }

    /// Deletes the records before a position, in whole segments. Returns the first remaining position, which
    /// may be lower than `before`. Cursors do not hold a trim back. To delete the current segment too,
    /// [roll](Self::roll) the log first.
    pub async fn trim(&self, before: u64) -> Result<u64, Error> {
        self.needing(&[Right::Delete], run(self, Trim::new(before)))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Deletes the segments whose records all have a [time](Record::time) before `time`, like [`trim`](Self::trim).
    ///
    /// A client that may not read the log keeps a segment unless the next one was created before `time`.
    pub async fn trim_older(&self, time: SystemTime) -> Result<u64, Error> {
        let trim = async || {
            let known = self.metadata().await?;
            let before = match times::position_at(self, &known, time).await {
                Err(Error::PermissionDenied(_)) => {
                    known.value.segments[times::segment_at(&known, time)].first
                }
                position => position?,
            };
            Ok(Trim::of(known.value.id, before))
        };
        let trim =
            async { run(self, self.client.runtime().run(repeat_if_trimmed(trim)).await?).await };
        self.needing(&[Right::Delete], trim).await?.map_err(|error| self.error(error))
    }

    /// Deletes the log with all its records and cursors, and fences its writer. A log created later with the
    /// same name is a different log. If the call is interrupted, repeat it; otherwise a bookie finishes a
    /// deletion that has begun.
    ///
    /// The writer's unconfirmed appends fail with [`Error::Unknown`], because readers may already have seen
    /// those records. Later appends fail with [`Error::Fenced`].
    pub async fn delete(&self) -> Result<(), Error> {
        self.needing(&[Right::Delete], run(self, Deletion::new()))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Returns the size and the writer of the log.
    pub async fn info(&self) -> Result<LogInfo, Error> {
        self.client.runtime().run(repeat_if_trimmed(|| info::read(self))).await
    }

    /// Returns a handle to the named cursor, which need not exist yet. Sends no request.
    pub fn cursor(&self, name: &str) -> Cursor {
        Cursor::new(self.clone(), name)
    }

    /// Returns the positions of the log's cursors, by name. These consumers no longer need the records before
    /// the lowest position.
    pub async fn cursors(&self) -> Result<BTreeMap<String, u64>, Error> {
        let cursors =
            async { Ok(self.client.catalog().cursors(self.metadata().await?.value.id).await?) };
        self.client.runtime().run(cursors).await
    }

    /// Runs a call that needs one of these permissions. If it is denied, the error advises the first of them, even
    /// if the call has failed at an earlier read.
    #[doc(hidden)]
    pub async fn needing<T>(
        &self,
        rights: &[Right],
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let outcome = Box::pin(call).await;
        if outcome.as_ref().is_err_and(Error::is_permission_denied) {
            let subject = Subject::Log(self.name.to_string());
            self.client
                .runtime()
                .run(self.client.bookies().connections().confirm_denial(rights, &subject))
                .await?;
        }
        outcome
    }

    /// Reads the log's metadata.
    async fn metadata(&self) -> Result<VersionedLog, Error> {
        check_name(&self.name).map_err(Error::Invalid)?;
        let found = self.client.catalog().log(&self.name).await?;
        found
            .filter(|log| !log.value.deleting)
            .ok_or_else(|| Error::LogNotFound(self.name.to_string()))
    }

    fn error(&self, error: LogError) -> Error {
        match error {
            LogError::Fenced => Error::Fenced(format!("log {}", self.name)),
            LogError::Full => Error::LogFull(self.name.to_string()),
            LogError::NotFound => Error::LogNotFound(self.name.to_string()),
        }
    }
}

/// Retries a read whose ledger was concurrently trimmed or replaced.
async fn repeat_if_trimmed<T, F: Future<Output = Result<T, Error>>>(
    read: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..READ_TRIES_MAX {
        match read().await {
            Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {}
            read => return read,
        }
    }
    read().await
}
