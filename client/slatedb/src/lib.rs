//! Stores the write-ahead log (WAL) of [SlateDB](slatedb) on Inkfast.
//!
//! SlateDB stores a database in an object store. By default its WAL is there too, so a durable write has the
//! latency of an object store request: tens of milliseconds. On an Inkfast log it takes a few milliseconds.
//!
//! ```
//! use std::sync::Arc;
//!
//! use inkfast_slatedb::InkfastWal;
//! use slatedb::Db;
//! use slatedb::object_store::memory::InMemory;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = inkfast_testing::Cluster::start(3).await?;
//! # let client = cluster.client().await?;
//! let wal = InkfastWal::new(client); // from `inkfast::Client::from_env()`
//! let store = Arc::new(InMemory::new());
//! let db = Db::builder("accounts", store).with_wal_writer(wal.writer("accounts")).build().await?;
//! db.put(b"alice", b"10").await?;
//! db.flush().await?; // durable
//! db.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//! - A flushed write survives any crash, including crashes of bookies.
//! - When a second instance opens the database, the first is fenced: its next flush fails with
//!   `Closed(Fenced)`. If several instances open it concurrently, the newest wins.
//! - A write batch is atomic: either all of its rows are in the database, or none.
//!
//! # How it works
//! The log is named after the database's path. Each write batch is one record, which is sent immediately rather
//! than at the next flush. A batch over 16 MiB is split into several records. SlateDB numbers WAL files from 1,
//! so file n + 1 is the record at position n.
//!
//! SlateDB replays the log when it opens a database. To have the log trimmed, pass
//! [`garbage_collector`](InkfastWal::garbage_collector) to SlateDB's garbage collector. The trims keep what a cursor
//! or the archiver still needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast::{Client, Error, Log};
use slatedb::VersionedManifest;
use slatedb::object_store::path::Path;
use slatedb::wal::{WalAdmin, WalError, WalGc, WalReader, WriterInit};

use garbage_collector::Trimmer;
use reader::LogReader;
use writer::Opener;

mod garbage_collector;
mod reader;
mod record;
mod writer;

/// The write-ahead logs of the databases on one Inkfast cluster.
#[derive(Clone, Debug)]
pub struct InkfastWal {
    client: Client,
    /// For each database, the position up to which an operator has accepted gaps.
    accepted_gaps: BTreeMap<Path, u64>,
}

impl InkfastWal {
    /// Stores write-ahead logs on the client's cluster.
    pub const fn new(client: Client) -> Self {
        Self { client, accepted_gaps: BTreeMap::new() }
    }

    /// Lets the database at `path` continue without the writes that a disaster may have lost. Its writers and readers
    /// skip the gaps of its log that end at the position `end` or before.
    ///
    /// By default, a gap fails the replay with [`Error::Lost`], which has that position. Keep the option until the
    /// database has flushed a memtable with a new write.
    #[must_use]
    pub fn with_accepted_gap(mut self, path: impl Into<Path>, end: u64) -> Self {
        self.accepted_gaps.insert(path.into(), end);
        self
    }

    /// Returns the argument for `DbBuilder::with_wal_writer`. `path` is the database's path.
    pub fn writer(&self, path: impl Into<Path>) -> Box<dyn WriterInit> {
        let path = path.into();
        Box::new(Opener { log: self.log(&path), accepted_gap: self.accepted_gap(&path) })
    }

    /// Returns the argument for `DbReaderBuilder::with_wal_reader`.
    pub fn reader(&self, path: impl Into<Path>) -> Arc<dyn WalReader> {
        let path = path.into();
        Arc::new(LogReader { log: self.log(&path), accepted_gap: self.accepted_gap(&path) })
    }

    /// Returns the argument for `GarbageCollectorBuilder::with_wal_gc`.
    pub fn garbage_collector(&self, path: impl Into<Path>) -> Arc<dyn WalGc> {
        Arc::new(Trimmer { log: self.log(&path.into()) })
    }

    fn accepted_gap(&self, path: &Path) -> u64 {
        self.accepted_gaps.get(path).copied().unwrap_or(0)
    }

    fn log(&self, path: &Path) -> Log {
        self.client.log(path.as_ref())
    }
}

#[async_trait::async_trait]
impl WalAdmin for InkfastWal {
    fn garbage_collector(&self, path: &Path) -> Arc<dyn WalGc> {
        Self::garbage_collector(self, path.clone())
    }

    async fn delete_wal(&self, path: &Path, dry_run: bool) -> Result<Vec<String>, WalError> {
        let log = self.log(path);
        let deleted = if dry_run { log.info().await.map(|_| ()) } else { log.delete().await };
        match deleted {
            Ok(()) => Ok(vec![format!("log {path}")]),
            Err(Error::LogNotFound(_)) => Ok(Vec::new()),
            Err(error) => Err(wal_error(error)),
        }
    }

    async fn is_empty(&self, path: &Path, after: u64, last: u64) -> Result<bool, WalError> {
        match self.log(path).info().await {
            Ok(info) => Ok(info.first.max(after) >= info.end.min(last)),
            Err(Error::LogNotFound(_)) => Ok(true),
            Err(error) => Err(wal_error(error)),
        }
    }

    /// Copies the records that the manifest needs. Resumes an interrupted copy.
    async fn clone_wal(
        &self,
        from_path: &Path,
        from_manifest: VersionedManifest,
        to_path: &Path,
    ) -> Result<(u64, u64), WalError> {
        let first = from_manifest.replay_after_wal_id();
        // Later records are not part of the database that the manifest describes.
        let end = position(from_manifest.next_wal_sst_id());
        let copy = async {
            let from = self.log(from_path);
            let to = self.log(to_path).take_over().await?;
            let copied = to.ensure_linearizable().await?;
            let mut records = from.read(first + copied..end.max(first + copied));
            while let Some(record) = records.next().await {
                to.append(record?.bytes).await?.await?;
            }
            to.close().await
        };
        Ok((0, copy.await.map_err(wal_error)?))
    }
}

/// Returns the number of the file that a record is for SlateDB.
const fn file_id(position: u64) -> u64 {
    position + 1
}

/// Returns the position of a file's record.
const fn position(file_id: u64) -> u64 {
    file_id.saturating_sub(1)
}

fn wal_error(error: Error) -> WalError {
    match error {
        Error::Fenced(_) => WalError::Fenced,
        Error::Closed(_) => WalError::Closed,
        Error::Trimmed { first, .. } => WalError::WalTruncated(first),
        Error::EntryTooLarge(_) | Error::Invalid(_) => WalError::InternalError(Arc::new(error)),
        Error::Lost { .. } | Error::LogDeleted(_) => WalError::DataError(Arc::new(error)),
        error => WalError::Unavailable(Arc::new(error)),
    }
}
