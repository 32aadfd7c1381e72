//! The redb database of the index, which is reopened after an I/O error.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use inkfast_disk::DiskFile;
use parking_lot::RwLock;
use prost::Message;
use redb::{Builder, Database, ReadTransaction, ReadableDatabase, WriteTransaction};
use tokio::sync::Notify;
use uuid::Uuid;

use super::error::{IndexError, failed_before};
use super::pages::{Pages, RedbBackend};

/// A database that survives errors of the disk.
pub(super) struct IndexDatabase {
    file: Arc<dyn DiskFile>,
    journal: Uuid,
    cache_bytes: usize,
    /// None after an error of the disk: redb refuses every call then, until it is opened again.
    open: RwLock<Option<OpenDatabase>>,
    /// Notified when the file is found to be damaged.
    corruption: Notify,
    /// Above the ids of all ledgers that have a row; 0 if that is not known.
    pub(super) ledgers_end: AtomicU64,
}

struct OpenDatabase {
    redb: Database,
    pages: Arc<Pages>,
}

impl IndexDatabase {
    /// Opens the database in the pages of `file`.
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        journal: Uuid,
        cache_bytes: usize,
        pages: Pages,
    ) -> Result<Self, IndexError> {
        let open = RwLock::new(Some(OpenDatabase::new(pages, cache_bytes)?));
        Ok(Self {
            file,
            journal,
            cache_bytes,
            open,
            corruption: Notify::new(),
            ledgers_end: AtomicU64::new(0),
        })
    }

    /// Runs a read transaction.
    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        self.run(|open| work(&open.redb.begin_read()?))
    }

    /// Runs a write transaction, and commits it durably if `work` succeeds. `has_runs` says that the transaction stores
    /// locations of runs. That raises the format version, so that releases without runs refuse the file.
    pub(super) fn write<T>(
        &self,
        has_runs: bool,
        work: impl FnOnce(&WriteTransaction) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        self.run(|OpenDatabase { redb, pages }| {
            if has_runs {
                pages.allow_runs();
            }
            let mut transaction = redb.begin_write()?;
            // Otherwise redb reads the whole file when it is opened after a crash.
            transaction.set_quick_repair(true);
            let result = work(&transaction)?;
            transaction.commit()?;
            Ok(result)
        })
    }

    /// Waits until the file is found to be damaged.
    pub(super) async fn corrupt(&self) {
        self.corruption.notified().await;
    }

    /// Runs `work` on the database. Every corruption is reported to [`corrupt`](Self::corrupt), whichever step finds
    /// it, because the store relies on that to replace the index.
    fn run<T>(
        &self,
        work: impl FnOnce(&OpenDatabase) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        let result = self.open_and_run(work);
        if matches!(result, Err(IndexError::Corrupt(_))) {
            self.corruption.notify_one();
        }
        result
    }

    /// Runs `work` on the database. An I/O error closes the database, and the next call reopens it.
    fn open_and_run<T>(
        &self,
        work: impl FnOnce(&OpenDatabase) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        let mut open = self.open.read();
        if open.is_none() {
            drop(open);
            self.open_again()?;
            open = self.open.read();
        }

        // Another call may have failed and closed the database again since we reopened it.
        let Some(database) = &*open else { return Err(failed_before()) };
        // redb reports a checksum mismatch as an I/O error, so we ask the pages whether they have found one.
        let result = work(database).map_err(|error| database.pages.corrupt_or(error));
        if matches!(result, Err(IndexError::Io(_))) {
            drop(open);
            // The write lock waits for all other calls: two databases must not write to one file.
            *self.open.write() = None;
        }
        result
    }

    fn open_again(&self) -> Result<(), IndexError> {
        let mut open = self.open.write();
        if open.is_none() {
            // After a failed fsync, the page cache may hold pages that never reached the disk.
            self.file.drop_lost_pages()?;
            // The same open file, not the file that has its name now, which may be another index.
            let pages = Pages::open(Arc::clone(&self.file), self.journal)?;
            *open = Some(OpenDatabase::new(pages, self.cache_bytes)?);
        }
        Ok(())
    }
}

impl OpenDatabase {
    fn new(pages: Pages, cache_bytes: usize) -> Result<Self, IndexError> {
        let pages = Arc::new(pages);
        let redb = Builder::new()
            .set_cache_size(cache_bytes)
            .create_with_backend(RedbBackend(Arc::clone(&pages)))
            .map_err(|error| pages.corrupt_or(error.into()))?;
        Ok(Self { redb, pages })
    }
}

/// Puts a checksum of a row's key and value before the value.
pub(super) fn add_checksum(key: &[u8], value: &[u8]) -> Vec<u8> {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(key), value);
    [checksum.to_le_bytes().as_slice(), value].concat()
}

/// Removes the checksum from a row's value; none if it is wrong, also because the row belongs to
/// another key.
pub(super) fn strip_checksum<'v>(key: &[u8], row: &'v [u8]) -> Option<&'v [u8]> {
    let (checksum, value) = row.split_first_chunk()?;
    let expected = crc32c::crc32c_append(crc32c::crc32c(key), value);
    (u32::from_le_bytes(*checksum) == expected).then_some(value)
}

pub(super) fn encode_row(key: &[u8], row: &impl Message) -> Vec<u8> {
    add_checksum(key, &row.encode_to_vec())
}

/// Decodes a row. `name` is for the error.
pub(super) fn decode_row<M: Message + Default>(
    key: &[u8],
    row: &[u8],
    name: impl Display,
) -> Result<M, IndexError> {
    let row = strip_checksum(key, row).and_then(|row| M::decode(row).ok());
    row.ok_or_else(|| IndexError::Corrupt(format!("checksum mismatch in the row of {name}")))
}
