//! Named logs: what most programs hold.
//!
//! A log is a chain of ledgers, its segments. The rules are the operations of
//! [`inkfast_protocol::log`], which [`operations`] carries out. A [`writer`] appends to the last ledger;
//! its [`task`] adds the next one. [`records`] reads from ledger to ledger.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast_protocol::Replication;
use inkfast_protocol::log::{Deletion, LogError, Trim, VersionedLog, check_name};

use crate::{Client, Error, Items};

use operations::run;

pub use batches::{BatchWriter, CommandAppend, CommandPosition};
pub use cursor::{Cursor, CursorVersion};
pub use info::LogInfo;
pub use leader::Leader;
pub use records::{Record, Records};
pub use retention::Retention;
pub use take_over::TakeOver;
pub use writer::{Append, LogWriter, Reserved};

mod batches;
mod cursor;
mod info;
pub(crate) mod leader;
mod operations;
mod records;
mod retention;
mod take_over;
mod task;
mod times;
mod writer;

/// How often a read begins again because the log was trimmed under it.
const READ_TRIES_MAX: usize = 10;

/// A named log: a sequence of records with one writer at a time.
///
/// A record has a *position*, counted from 0, that never changes. Each [writer](Self::take_over) has an
/// *epoch*, which is higher than that of every writer before.
///
/// ```
/// use inkfast_testing::Cluster;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let log = client.log("orders");
/// let writer = log.take_over().await?; // the writer before is fenced
/// let position = writer.append("first").await?.await?; // on the disks of an ack quorum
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

/// How a writer stores its records. Each writer of a log may have other options.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// How many bookies and copies a record has. By default an ensemble and a write quorum of three, and
    /// an ack quorum of two.
    pub replication: Replication,
    /// Whether it is an error if the copies of some record would stand in one rack. By default copies in
    /// two racks are only preferred.
    pub strict_racks: bool,
    /// How many bytes a segment gets. Trimming removes whole segments. 1 GiB by default.
    pub segment_bytes: u64,
    /// After which time a segment is ended that has records. 1 hour by default.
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
    /// Sets how many bookies and copies a record has.
    #[must_use]
    pub const fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets whether it is an error if the copies of some record would stand in one rack.
    #[must_use]
    pub const fn with_strict_racks(self, strict_racks: bool) -> Self {
        Self { strict_racks, ..self }
    }

    /// Sets how many bytes a segment gets.
    #[must_use]
    pub const fn with_segment_bytes(self, segment_bytes: u64) -> Self {
        Self { segment_bytes, ..self }
    }

    /// Sets after which time a segment is ended.
    #[must_use]
    pub const fn with_segment_age(self, segment_age: Duration) -> Self {
        Self { segment_age, ..self }
    }
}

impl Log {
    pub(crate) fn new(client: Client, name: &str) -> Self {
        Self { client, name: name.into(), options: LogOptions::default() }
    }

    /// Sets the options of the writers that this handle returns.
    #[must_use]
    pub fn with_options(self, options: LogOptions) -> Self {
        Self { options, ..self }
    }

    /// Returns the log's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Takes the log over, and creates it if there is none. Await it to get the only writer.
    ///
    /// The writer before is fenced: whatever was confirmed to it is in the log, and nothing more will be.
    /// Of several clients that call this at once, one gets the log; the others fail with
    /// [`Error::Fenced`], and take it from that one if they call again. After any other error the call may
    /// be repeated, too.
    ///
    /// A [`TakeOver`] can have a condition, and can tell others where the writer is.
    pub fn take_over(&self) -> TakeOver {
        TakeOver::new(self.clone())
    }

    /// The former name of [`take_over`](Self::take_over).
    #[deprecated = "use `take_over`"]
    pub async fn writer(&self) -> Result<LogWriter, Error> {
        self.take_over().await
    }

    /// Returns the writer of the log, and then each change: a takeover, the beginning or end of an
    /// announcement, and the deletion of the log. Of changes in quick succession, only the last may be returned.
    ///
    /// The stream continues while there is no log, and across outages, restarts and restores of the metastore.
    /// After a restore, the epoch is that in the backup until the next takeover.
    ///
    /// This is how clients of a service find its leader, and how a standby learns that it is needed:
    /// [`TakeOver`] has an example.
    pub fn leaders(&self) -> Items<Leader> {
        leader::follow(self.clone())
    }

    /// Reads records in order: of a range, or with `..` all that are left.
    ///
    /// The stream ends with the range, or with the last record that was confirmed when the stream got
    /// there. It never skips a record silently: [`Error::Trimmed`], [`Error::Lost`] and
    /// [`Error::LogDeleted`] end it.
    ///
    /// Of a writer that has died, the last records may be missing until the next writer has taken over.
    pub fn read(&self, positions: impl RangeBounds<u64>) -> Records {
        records::read(self.clone(), positions)
    }

    /// Reads records from a position on, which need not exist yet, and waits for further ones, from writer
    /// to writer.
    ///
    /// The stream ends only with an error, as that of [`read`](Self::read) does.
    pub fn tail(&self, from: u64) -> Records {
        records::tail(self.clone(), from)
    }

    /// Reads only the records that are written from the first call on, as [`tail`](Self::tail) does. Waits for
    /// a log that is not there yet.
    pub fn tail_new(&self) -> Records {
        records::tail_new(self.clone())
    }

    /// Waits until the log is there, for example before a [`tail`](Self::tail) that begins with its first
    /// record.
    pub async fn created(&self) -> Result<(), Error> {
        self.client.runtime().run(records::created(self)).await
    }

    /// Returns the position of the next record: every confirmed record is before it.
    ///
    /// Of a writer that has died, the last records may be left out until the next writer has taken over.
    pub async fn end(&self) -> Result<u64, Error> {
        let end = async || records::end(self, &self.metadata().await?).await;
        self.client.runtime().run(repeat_if_trimmed(end)).await
    }

    /// Returns the position of the first record whose [time](Record::time) is at or after this one; that of the
    /// next record if there is none.
    pub async fn position_at(&self, time: SystemTime) -> Result<u64, Error> {
        let time_ms = time.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis());
        let time_ms = u64::try_from(time_ms).unwrap_or(u64::MAX);
        let position = repeat_if_trimmed(|| times::position_at(self, time_ms));
        self.client.runtime().run(position).await
    }

    /// Deletes the records before a position, in whole segments. Returns the first position that is
    /// left, which may be lower.
    pub async fn trim(&self, before: u64) -> Result<u64, Error> {
        run(self, Trim::new(before)).await?.map_err(|error| self.error(error))
    }

    /// Deletes the log with all records and cursors, and fences its writer. A log that is made later under
    /// this name is another one.
    ///
    /// The writer's unconfirmed appends end with [`Error::Unknown`]: readers may have seen the records before.
    /// Its later appends fail with [`Error::Fenced`].
    pub async fn delete(&self) -> Result<(), Error> {
        run(self, Deletion::new()).await?.map_err(|error| self.error(error))
    }

    /// Returns the size and the writer of the log.
    pub async fn info(&self) -> Result<LogInfo, Error> {
        self.client.runtime().run(repeat_if_trimmed(|| info::read(self))).await
    }

    /// Returns the cursor of a consumer, which need not exist yet. Makes no request.
    pub fn cursor(&self, name: &str) -> Cursor {
        Cursor::new(self.clone(), name)
    }

    /// Returns the positions of all cursors that were ever set, by their names. No consumer needs the records
    /// before the lowest one.
    pub async fn cursors(&self) -> Result<BTreeMap<String, u64>, Error> {
        let cursors =
            async { self.client.catalog().cursors(self.metadata().await?.value.id).await };
        self.client.runtime().run(cursors).await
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

/// Repeats a read that has met a ledger which was trimmed or replaced meanwhile.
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
