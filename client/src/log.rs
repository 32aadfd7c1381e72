//! Named logs, which are built on ledgers.
//!
//! A log is a chain of ledgers, its segments. [`inkfast_protocol::log`] defines the operations on a log, and
//! [`operations`] executes them, with a [`new_writer`] for a takeover. A [`writer`] appends to the last ledger, and its [`task`] adds the next one.
//! [`records`] reads across ledgers, and takes trimmed ones from an [archive](archived).

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::future::try_join;
use inkfast_catalog::access::{Right, Subject};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{
    Deletion, Found, LogError, Lookup, Outcome, Seal, VersionedLog, check_name,
};
use inkfast_wire::Role;

use crate::ledger::read::EndSearch;
use crate::{Client, Error, Items};

use operations::run;

pub use archived::{ArchiveSource, Batches, Branch, LogIdentity, Origin};
pub use batches::{BatchWriter, CommandAppend, CommandPosition};
pub use campaign::Campaign;
pub use consumer::{Consumer, Start};
pub use cursor::{Cursor, CursorVersion};
pub use info::{LedgerSummary, LogInfo, SegmentInfo};
pub use leader::Leader;
pub use options::LogOptions;
pub use properties::Properties;
pub use reader::LogReader;
pub use record::Record;
pub use records::Records;
pub use reserved::Reserved;
pub use retention::{Retention, RetentionStatus, Segments};
pub use take_over::TakeOver;
pub use trim::Holders;
pub use writer::{Append, LogWriter};

mod announcer;
mod archived;
mod batches;
mod campaign;
mod chain;
mod consumer;
mod cursor;
mod first_new;
mod info;
mod last;
mod leader;
mod new_writer;
mod next_ledger;
mod operations;
mod options;
mod properties;
mod reachability;
mod read_ahead;
mod reader;
mod record;
mod records;
mod reserved;
mod restore;
mod retention;
mod roll;
mod segment_end;
mod succession;
mod take_over;
mod task;
mod times;
mod trim;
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
    /// What takeovers change in the options that are stored with the log.
    options: LogOptions,
}

impl Log {
    pub(crate) fn new(client: Client, name: &str) -> Self {
        Self { client, name: name.into(), options: LogOptions::default() }
    }

    /// Returns the log's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Takes over the log, creating it if it does not exist. Await the result to get the log's only writer.
    ///
    /// The previous writer is fenced: every record confirmed to it is in the log, and it cannot add more. If
    /// several clients race, one wins and the others fail with [`Error::Fenced`]; if they call again, they take
    /// the log from the winner. The call is also safe to retry after any other error. A takeover
    /// that finds too few registered bookies for its [options](LogOptions) fails before it fences the previous writer.
    ///
    /// Use the methods of [`TakeOver`] to make the takeover conditional or to announce the writer's address.
    pub fn take_over(&self) -> TakeOver {
        TakeOver::new(self.clone())
    }

    /// Waits until the log has no leader, takes it over, and publishes up to 4 KiB about this process, such as its
    /// address. Await the result to get the log's only writer.
    pub fn campaign(&self, announcement: impl Into<Bytes>) -> Campaign {
        Campaign::new(self.clone(), announcement.into())
    }

    /// Returns whether the record that the writer with this epoch has appended at a position is in the log. Use it
    /// after [`Error::Unknown`], or after you have dropped an [`Append`]. It fences no writer.
    ///
    /// The outcome is never [undecided](Outcome::Undecided) after a later takeover. Fails with
    /// [`Error::LogDeleted`] if the writer's log no longer exists: there is no log with this name, or it is newer than
    /// the epoch, as after a restore from an archive. In a restored log, read the position instead, and compare the
    /// record.
    pub async fn outcome(&self, epoch: u64, position: u64) -> Result<Outcome, Error> {
        let epoch = parse_epoch(epoch)?;
        let look_up = async || match run(self, Lookup::new(epoch, position)).await? {
            Ok(Found::Outcome(outcome)) => Ok(outcome),
            // The metadata alone does not decide it: the record is in the log if this entry is confirmed.
            Ok(Found::IfConfirmed(ledger, entry)) => {
                let reader = self.client.open_ledger(ledger).await?;
                let last_confirmed = reader.read_end_by(EndSearch::Brief).await?.last;
                let is_confirmed = last_confirmed.is_some_and(|last| entry <= last);
                Ok(if is_confirmed { Outcome::InLog } else { Outcome::Undecided })
            }
            // The lookup has run, but has not found the writer's log. Failed requests return at the `?` above.
            Err(_) => Err(Error::LogDeleted(self.name.to_string())),
        };
        self.client.runtime().run(repeat_if_trimmed(look_up)).await
    }

    /// Ends the log permanently, and returns the position after its last record. Requires the permission to write
    /// the log. It is safe to repeat.
    ///
    /// The writer is fenced, tails end after the last record, and takeovers fail with [`Error::Sealed`]. A sealed
    /// log can still be read, trimmed and deleted. A writer seals its own log with [`LogWriter::seal`].
    /// If the log's last records may be missing, for example after a restore, take the log over first.
    pub async fn seal(&self) -> Result<u64, Error> {
        self.with_permission_hint(&[Right::Write], run(self, Seal::after(None)))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Watches the log's writer. The stream yields the current state and then each change: a takeover, the
    /// start or end of an announcement, or the deletion of the log. Rapid changes may be coalesced into the
    /// last one.
    ///
    /// The stream continues while the log does not exist, and across metastore outages, restarts and restores.
    /// After a restore, it reports the epoch from the backup until the next takeover.
    ///
    /// Clients of a service use this for leader discovery. Standbys use [`campaign`](Self::campaign).
    pub fn leaders(&self) -> Items<Leader> {
        leader::follow(self.clone())
    }

    /// Reads a range of records in order. `..` reads all records that have not been trimmed.
    ///
    /// The stream stops at the end of the range, or after the last record that is confirmed when the stream
    /// reaches it. It never skips records silently: it fails with [`Error::Trimmed`], [`Error::Lost`] or
    /// [`Error::LogDeleted`] instead. It [resumes](Items) after a retryable error. A range that starts after its
    /// end is [invalid](Error::Invalid).
    ///
    /// A client [with an archive](Client::with_archive) also reads trimmed records, if the range has a start. It
    /// takes records whose replicas were given up from the archive too.
    ///
    /// The last records of a crashed writer may not be visible until the next takeover. The read then fails with
    /// [`Error::Incomplete`], after the records that are known. Each call asks the metastore: for many short reads, keep a
    /// [`reader`](Self::reader).
    pub fn read(&self, positions: impl RangeBounds<u64>) -> Records {
        self.reader().read(positions)
    }

    /// Returns a reader that remembers which records are confirmed, and where they are. Sends no request.
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.clone())
    }

    /// Reads records starting at a position, which need not exist yet, and waits for new ones, across takeovers.
    ///
    /// The stream stops only at the end of a [sealed](Self::seal) log, or after an error that is not retryable, such
    /// as those of [`read`](Self::read).
    pub fn tail(&self, from: u64) -> Records {
        self.reader().tail(from)
    }

    /// Like [`tail`](Self::tail), but starts at the end of the log as of the stream's first poll or,
    /// during an outage, as of the moment when the servers respond again. To skip no record after some moment, get
    /// the [`end`](Self::end) then, and tail from it. If the log does not exist, waits for it to be created.
    /// It also waits for a restore from an archive, and then skips the restored records and the gap after them.
    pub fn tail_new(&self) -> Records {
        self.reader().tail_new()
    }

    /// Waits until the log exists, for example before a [`tail`](Self::tail) from its first record.
    pub async fn created(&self) -> Result<(), Error> {
        self.client.runtime().run(records::created(self)).await
    }

    /// Returns the first position that has not been trimmed. It asks only the metastore.
    ///
    /// Begin a replay there: with an [archive](Client::with_archive), a read from 0 returns the log's whole history.
    pub async fn first(&self) -> Result<u64, Error> {
        Ok(self.client.runtime().run(self.metadata()).await?.value.first())
    }

    /// Returns the position of the next record: every confirmed record is before it.
    ///
    /// After a crash of the writer, it may fail with [`Error::Incomplete`] until the next takeover. Then
    /// [`info`](Self::info) has a lower bound. Fails with [`Error::Restoring`] while the log is being restored from an
    /// archive.
    pub async fn end(&self) -> Result<u64, Error> {
        let end = self.find_end(EndSearch::Patient).await?;
        if end.may_be_incomplete {
            return Err(records::incomplete(self));
        }
        Ok(end.position)
    }

    /// Returns the position after the records that are known to be confirmed. A reader that starts there skips no later
    /// record.
    #[doc(hidden)]
    pub async fn known_end(&self) -> Result<u64, Error> {
        Ok(self.find_end(EndSearch::Thorough).await?.position)
    }

    async fn find_end(&self, search: EndSearch) -> Result<records::LogEnd, Error> {
        let read_end = async || {
            let metadata = self.metadata().await?;
            if metadata.value.is_locked() {
                return Err(self.error(LogError::Restoring));
            }
            let is_current = self.client.catalog().check_not_rolled_back().err_into();
            Ok(try_join(records::end(self, &metadata, search), is_current).await?.0)
        };
        self.client.runtime().run(repeat_if_trimmed(read_end)).await
    }

    /// Returns the [end](Self::end), and whether the bookies have later records that only a recovery can confirm.
    #[doc(hidden)]
    pub async fn end_and_unconfirmed(&self) -> Result<(u64, bool), Error> {
        let end = async || records::end(self, &self.metadata().await?, EndSearch::Brief).await;
        let end = self.client.runtime().run(repeat_if_trimmed(end)).await?;
        Ok((end.position, end.has_unconfirmed))
    }

    /// Returns the position of the first record whose [time](Record::time) is at or after `time`, or the
    /// position of the next record if there is none.
    pub async fn position_at(&self, time: SystemTime) -> Result<u64, Error> {
        let position = async || times::position_at(self, &self.metadata().await?, time).await;
        self.client.runtime().run(repeat_if_trimmed(position)).await
    }

    /// Deletes the log with all its records and cursors, and fences its writer. A log created later with the
    /// same name is a different log. If the call is interrupted, repeat it; otherwise a bookie finishes a
    /// deletion that has begun.
    ///
    /// The writer's unconfirmed appends fail with [`Error::Unknown`], because readers may already have seen
    /// those records. Later appends fail with [`Error::Fenced`].
    pub async fn delete(&self) -> Result<(), Error> {
        // Check the permission first. A deletion begins by fencing the writer, which needs only the permission to
        // write. A client that may not delete would thus stop the writer before the metastore denies the deletion.
        let caller = self.client.certificate_name();
        if caller.role == Role::Client {
            let rules = self.client.runtime().run(self.client.catalog().access_rules().err_into());
            let subject = Subject::Log(self.name.to_string());
            let permitted = rules.await?.check(&caller.name, Right::Delete, &subject);
            permitted.map_err(Error::PermissionDenied)?;
        }

        // The outer error is a failed request, and the inner one is the deletion's own result.
        self.with_permission_hint(&[Right::Delete], run(self, Deletion::new()))
            .await?
            .map_err(|error| self.error(error))
    }

    /// Returns the size and the writer of the log.
    pub async fn info(&self) -> Result<LogInfo, Error> {
        self.client.runtime().run(repeat_if_trimmed(|| info::read(self))).await
    }

    /// Returns the log's segments, oldest first.
    pub async fn segments(&self) -> Result<Vec<SegmentInfo>, Error> {
        self.client.runtime().run(repeat_if_trimmed(|| info::segments(self))).await
    }

    /// Opens a consumer at the position of the named cursor. If the cursor does not exist, it is created at `start`.
    /// Fails with [`Error::LogNotFound`] until the log is [created](Self::created).
    pub async fn consumer(&self, cursor: &str, start: Start) -> Result<Consumer, Error> {
        Consumer::open(self.clone(), cursor, start).await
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

    /// Runs one step of an operation that requires any one of `rights`. If the step is denied, the error names the
    /// permission that the whole operation requires. The ACLs are read only after a denial.
    ///
    /// For example, a trim requires the delete permission, but first reads the log's metadata. For a client without any
    /// permission, that read is what fails. Its error would advise granting the read permission, which is not enough
    /// for a trim. This function returns an error that advises the first of `rights` instead.
    #[doc(hidden)]
    pub async fn with_permission_hint<T>(
        &self,
        rights: &[Right],
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // The box keeps a large future out of the futures of all callers.
        let result = Box::pin(step).await;
        let is_denied = result.as_ref().is_err_and(Error::is_permission_denied);
        if is_denied {
            // If the ACLs grant none of `rights`, this check fails with the error that advises the first of them.
            // If they grant one, or are unavailable, the step's own error is returned below.
            self.confirm_denial(rights).await?;
        }
        result
    }

    /// Fails if the ACLs deny this client a permission. A dry run uses it to predict the real run.
    #[doc(hidden)]
    pub async fn check_permission(&self, right: Right) -> Result<(), Error> {
        if self.client.certificate_name().role != Role::Client {
            return Ok(());
        }
        self.confirm_denial(&[right]).await
    }

    /// Fails if the ACLs give this client none of these permissions for the log.
    async fn confirm_denial(&self, rights: &[Right]) -> Result<(), Error> {
        let subject = Subject::Log(self.name.to_string());
        self.client.runtime().run(self.client.connections().confirm_denial(rights, &subject)).await
    }

    /// Reads the log's metadata.
    async fn metadata(&self) -> Result<VersionedLog, Error> {
        check_name(&self.name).map_err(Error::Invalid)?;
        let found = self.client.catalog().log(&self.name).await?;
        if let Some(log) = found.filter(|log| !log.value.deleting) {
            return Ok(log);
        }
        self.client.catalog().check_absence_of_log().await?;
        Err(Error::LogNotFound(self.name.to_string()))
    }

    /// Reads the metadata of the log with this id.
    async fn metadata_of(&self, id: LedgerId) -> Result<VersionedLog, Error> {
        let found = self.metadata().await?;
        if found.value.id == id { Ok(found) } else { Err(Error::LogDeleted(self.name.to_string())) }
    }

    /// Converts the error of an operation on this log into one that names the log.
    fn error(&self, error: LogError) -> Error {
        match error {
            LogError::Fenced => Error::Fenced(format!("log {}", self.name)),
            LogError::Full => Error::LogFull(self.name.to_string()),
            LogError::NotFound => Error::LogNotFound(self.name.to_string()),
            LogError::Sealed => Error::Sealed(self.name.to_string()),
            LogError::Restoring => Error::Restoring(self.name.to_string()),
            LogError::UncertainEnd => Error::Invalid(format!(
                "cannot seal log {}: {error}, or run `inkfast log seal --accept-gap`",
                self.name
            )),
        }
    }
}

fn parse_epoch(epoch: u64) -> Result<LedgerId, Error> {
    LedgerId::new(epoch).ok_or_else(|| Error::Invalid(format!("{epoch} is not a valid epoch")))
}

/// Retries a read whose ledger was concurrently trimmed or replaced.
async fn repeat_if_trimmed<T, F: Future<Output = Result<T, Error>>>(
    read: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..READ_TRIES_MAX {
        match read().await {
            Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {}
            outcome => return outcome,
        }
    }
    // The last try returns any error.
    read().await
}
