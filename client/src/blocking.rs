//! A synchronous API for ledgers and logs. Each call blocks until it completes.
//!
//! ```
//! # let runtime = tokio::runtime::Runtime::new()?;
//! # let cluster = runtime.block_on(inkfast_testing::Cluster::start(3))?;
//! use inkfast::blocking::Client;
//! use inkfast::ledger::CreateOptions;
//!
//! let client = Client::connect(cluster.config())?; // or `Client::from_env()?`
//!
//! let writer = client.create_ledger(CreateOptions::default())?;
//! writer.append("first")?;
//! writer.close()?;
//! for entry in client.open_ledger(writer.id())?.read(..) {
//!     println!("{:?}", entry?.payload());
//! }
//!
//! let log = client.log("orders");
//! let writer = log.take_over()?;
//! writer.append("first")?;
//! writer.append_all(["second", "third"])?; // faster than one by one
//! for record in log.read(1..) {
//!     println!("{:?}", record?.bytes);
//! }
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! For other operations, use the async types at the crate root with [`Client::block_on`].

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use tokio::runtime::Runtime;

use crate::{Config, Error, Items, LogInfo, LogOptions, Outcome, Record};

pub use ledger::{LedgerReader, LedgerWriter};

mod ledger;

/// A blocking client of one cluster, with its own runtime. Its blocking calls panic in an async context, but it
/// is safe to drop there.
#[derive(Clone)]
pub struct Client {
    client: crate::Client,
    runtime: Arc<Threads>,
}

/// The runtime of a client. Dropping it does not wait for the threads.
struct Threads(Option<Runtime>);

impl Threads {
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        let runtime = self.0.as_ref().expect("the runtime is there until it is dropped");
        runtime.block_on(future)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A runtime that is dropped waits for its threads, and panics in an `async` function.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A named log.
#[derive(Clone)]
pub struct Log {
    log: crate::Log,
    runtime: Arc<Threads>,
}

/// The only writer of a log. Several threads can use it concurrently.
pub struct LogWriter {
    writer: crate::LogWriter,
    runtime: Arc<Threads>,
}

/// An iterator over the records of a log. It resumes after a retryable error, and ends after any other.
pub struct RecordIter(ItemIter<Record>);

/// An iterator over the entries of a ledger, or over ledgers. It resumes after a retryable error, and ends after any
/// other.
pub struct ItemIter<T> {
    items: Items<T>,
    runtime: Arc<Threads>,
}

impl Client {
    /// Connects to a cluster. Returns once the metastore has responded.
    pub fn connect(config: Config) -> Result<Self, Error> {
        let runtime = crate::runtime::start_runtime(1).map_err(Error::Invalid)?;
        let client = runtime.block_on(crate::Client::connect(config))?;
        Ok(Self { client, runtime: Arc::new(Threads(Some(runtime))) })
    }

    /// Returns a client that reads trimmed records from an archive, like [`crate::Client::with_archive`].
    #[must_use]
    pub fn with_archive(self, archive: impl crate::ArchiveSource) -> Self {
        Self { client: self.client.with_archive(archive), ..self }
    }

    /// Connects using the `client.toml` named by the `INKFAST_CONFIG` environment variable.
    pub fn from_env() -> Result<Self, Error> {
        Self::connect(Config::from_env()?)
    }

    /// Returns a handle to the named log, which need not exist yet.
    pub fn log(&self, name: &str) -> Log {
        Log { log: self.client.log(name), runtime: Arc::clone(&self.runtime) }
    }

    /// Returns the async client, for use with [`block_on`](Self::block_on).
    pub const fn client(&self) -> &crate::Client {
        &self.client
    }

    /// Runs a future to completion on the client's runtime.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }
}

impl Log {
    /// Sets the [options](crate::Log::with_options) for takeovers from this handle.
    #[must_use]
    pub fn with_options(self, options: LogOptions) -> Self {
        Self { log: self.log.with_options(options), ..self }
    }

    /// [Takes over](crate::Log::take_over) the log, creating it if it does not exist.
    pub fn take_over(&self) -> Result<LogWriter, Error> {
        let writer = self.runtime.block_on(self.log.take_over())?;
        Ok(LogWriter { writer, runtime: Arc::clone(&self.runtime) })
    }

    /// [Waits](crate::Log::campaign) until the log has no leader, and takes it over.
    pub fn campaign(&self, announcement: impl Into<Bytes>) -> Result<LogWriter, Error> {
        let writer = self.runtime.block_on(self.log.campaign(announcement))?;
        Ok(LogWriter { writer, runtime: Arc::clone(&self.runtime) })
    }

    /// Returns [whether a writer's record is in the log](crate::Log::outcome).
    pub fn outcome(&self, epoch: u64, position: u64) -> Result<Outcome, Error> {
        self.runtime.block_on(self.log.outcome(epoch, position))
    }

    /// [Reads](crate::Log::read) the confirmed records in a range.
    pub fn read(&self, positions: impl RangeBounds<u64>) -> RecordIter {
        RecordIter(ItemIter::new(self.log.read(positions), &self.runtime))
    }

    /// [Tails](crate::Log::tail) the log. The iterator blocks until the next record is confirmed.
    pub fn tail(&self, from: u64) -> RecordIter {
        RecordIter(ItemIter::new(self.log.tail(from), &self.runtime))
    }

    /// Returns the [last record](crate::Log::last) that the bookies have, if there is one.
    pub fn last(&self) -> Result<Option<Record>, Error> {
        self.runtime.block_on(self.log.last())
    }

    /// Returns the [first position](crate::Log::first) that has not been trimmed.
    pub fn first(&self) -> Result<u64, Error> {
        self.runtime.block_on(self.log.first())
    }

    /// [Trims](crate::Log::trim) the whole segments before a position that all cursors have passed. Returns the first
    /// remaining position.
    pub fn trim(&self, before: u64) -> Result<u64, Error> {
        self.runtime.block_on(self.log.trim(before))
    }

    /// The same as [`trim`](Self::trim).
    pub fn trim_consumed(&self, before: u64) -> Result<u64, Error> {
        self.trim(before)
    }

    /// [Trims](crate::Log::trim_forced) the whole segments before a position, whatever cursors need.
    pub fn trim_forced(&self, before: u64) -> Result<u64, Error> {
        self.runtime.block_on(self.log.trim_forced(before))
    }

    /// [Deletes](crate::Log::delete) the log.
    pub fn delete(&self) -> Result<(), Error> {
        self.runtime.block_on(self.log.delete())
    }

    /// Returns the [size and the writer](crate::Log::info) of the log.
    pub fn info(&self) -> Result<LogInfo, Error> {
        self.runtime.block_on(self.log.info())
    }
}

impl LogWriter {
    /// Returns the writer's [epoch](crate::LogWriter::epoch).
    pub const fn epoch(&self) -> u64 {
        self.writer.epoch()
    }

    /// Appends a record, and returns its position once it is confirmed.
    pub fn append(&self, record: impl Into<Bytes>) -> Result<u64, Error> {
        self.runtime.block_on(async { self.writer.append(record).await?.await })
    }

    /// Appends several records, and returns the position after the last one once all are confirmed.
    pub fn append_all<R: Into<Bytes>>(
        &self,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, Error> {
        self.runtime.block_on(async {
            match self.writer.append_all(records).await?.pop() {
                // Records are confirmed in order, so it is enough to await the last one.
                Some(last_append) => last_append.await.map(|position| position + 1),
                // There were no records. This call also returns the position of the next record.
                None => self.writer.ensure_linearizable().await,
            }
        })
    }

    /// [Verifies](crate::LogWriter::ensure_linearizable) that all appended records are confirmed and that this
    /// is still the log's writer.
    pub fn ensure_linearizable(&self) -> Result<u64, Error> {
        self.runtime.block_on(self.writer.ensure_linearizable())
    }

    /// Returns whether the writer [has terminated](crate::LogWriter::is_closed), for any reason.
    pub fn is_closed(&self) -> bool {
        self.writer.is_closed()
    }

    /// [Closes](crate::LogWriter::close) the writer and its ledger. Idempotent.
    pub fn close(&self) -> Result<u64, Error> {
        self.runtime.block_on(self.writer.close())
    }
}

impl RecordIter {
    /// Lets the read [end early](Items::allow_incomplete), instead of failing with [`Error::Incomplete`].
    #[must_use]
    pub fn allow_incomplete(self) -> Self {
        Self(self.0.allow_incomplete())
    }

    /// Returns whether the read [may have omitted](Items::may_be_incomplete) confirmed records. Ask at its end.
    pub fn may_be_incomplete(&self) -> bool {
        self.0.may_be_incomplete()
    }
}

impl Iterator for RecordIter {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next()
    }
}

impl<T> ItemIter<T> {
    fn new(items: Items<T>, runtime: &Arc<Threads>) -> Self {
        Self { items, runtime: Arc::clone(runtime) }
    }

    /// Lets the read [end early](Items::allow_incomplete), instead of failing with [`Error::Incomplete`].
    #[must_use]
    pub fn allow_incomplete(self) -> Self {
        Self { items: self.items.allow_incomplete(), ..self }
    }

    /// Returns whether the read [may have omitted](Items::may_be_incomplete) confirmed entries. Ask at its end.
    pub fn may_be_incomplete(&self) -> bool {
        self.items.may_be_incomplete()
    }
}

impl<T> Iterator for ItemIter<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.items.next())
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.fmt(f)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.log.fmt(f)
    }
}

impl fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.writer.fmt(f)
    }
}

impl fmt::Debug for RecordIter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T> fmt::Debug for ItemIter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items.fmt(f)
    }
}
