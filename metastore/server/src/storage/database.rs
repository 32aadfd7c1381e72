//! The redb files of a member: how they are opened and created, and the metadata that each has.

use std::fmt::{self, Debug, Formatter};
use std::ops::RangeInclusive;
use std::sync::Arc;

use inkfast_disk::{Disk, DiskFile};
use redb::{
    BackendError, Builder, Database, ReadableDatabase, ReadableTable, StorageBackend,
    TableDefinition, TableError, WriteTransaction,
};

use super::directory::remove_if_exists;
use crate::error::Error;

/// The format of the files that this program writes.
pub(crate) const FORMAT: u32 = 3;
/// The formats that it reads. Those of released programs stay.
const FORMATS: RangeInclusive<u32> = 3..=FORMAT;

/// The metadata of a file. Every value but the format is [sealed](seal).
pub(crate) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const META_FORMAT: &str = "format";

/// Opens an existing file. With `check_pages`, verifies the checksums of all its pages.
pub(crate) fn open(
    disk: &dyn Disk,
    name: &str,
    cache_bytes: usize,
    check_pages: bool,
) -> Result<Database, Error> {
    let file = disk.open(name).map_err(|error| Error::file(name, error))?;
    // After a failed fsync, the page cache may hold pages that never reached the disk. They must not be read.
    file.drop_lost_pages().map_err(|error| Error::file(name, error))?;
    let database = open_file(file, name, cache_bytes, check_pages)?;
    check_format(&database, name)?;
    Ok(database)
}

/// Fails unless the file has a format version that this release can read. `name` is the file's name, for errors.
fn check_format(database: &Database, name: &str) -> Result<(), Error> {
    let corrupt = |why: String| Error::not_a_metastore(format!("{name}: {why}"));
    let transaction = database.begin_read().map_err(|error| Error::file(name, error))?;
    let meta = match transaction.open_table(META) {
        Ok(meta) => meta,
        Err(TableError::TableDoesNotExist(_)) => {
            return Err(corrupt("the redb file belongs to another program".into()));
        }
        Err(error) => return Err(corrupt(error.to_string())),
    };

    let row = meta.get(META_FORMAT).map_err(|error| Error::file(name, error))?;
    let bytes: Option<[u8; 4]> = row.and_then(|row| row.value().try_into().ok());
    match bytes.map(u32::from_le_bytes) {
        Some(found) if FORMATS.contains(&found) => Ok(()),
        Some(found) if found > FORMAT => Err(Error::NewerFormat { found }),
        Some(found) => Err(corrupt(format!("format {found} is too old for this release"))),
        None => Err(corrupt("the format version is missing".into())),
    }
}

/// Creates a file durably, and replaces an existing one. `fill` writes the first contents, in the
/// same transaction as the format.
pub(crate) fn create(
    disk: &dyn Disk,
    name: &str,
    cache_bytes: usize,
    fill: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<Database, Error> {
    let file = remove_if_exists(disk, name).and_then(|()| disk.create(name));
    let file = file.map_err(|error| Error::file(name, error))?;
    let check_pages = false;
    let database = open_file(file, name, cache_bytes, check_pages)?;

    let write = || {
        let mut transaction = database.begin_write()?;
        // Without quick repair, an open after a crash would walk the whole file.
        transaction.set_quick_repair(true);
        transaction.open_table(META)?.insert(META_FORMAT, FORMAT.to_le_bytes().as_slice())?;
        fill(&transaction)?;
        Ok(transaction.commit()?)
    };
    write().map_err(|error: redb::Error| Error::file(name, error))?;
    Ok(database)
}

/// Opens a file as a redb database, and initializes it if it is empty. With `check_pages`, verifies the checksums of
/// all its pages.
fn open_file(
    file: Arc<dyn DiskFile>,
    name: &str,
    cache_bytes: usize,
    check_pages: bool,
) -> Result<Database, Error> {
    Builder::new()
        .set_cache_size(cache_bytes)
        .set_check_integrity_on_open(check_pages)
        .create_with_backend(Backend(file))
        .map_err(|error| Error::file(name, error))
}

/// Prepends a CRC32C of key and value to a value, so that a damaged value is detected, and also a
/// sound one under a wrong key.
pub(crate) fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(key), value);
    [checksum.to_le_bytes().as_slice(), value].concat()
}

/// Returns the value that [`seal`] was given, or none if the checksum does not match.
pub(crate) fn unseal<'v>(key: &[u8], sealed: &'v [u8]) -> Option<&'v [u8]> {
    let (checksum, value) = sealed.split_first_chunk()?;
    let expected = crc32c::crc32c_append(crc32c::crc32c(key), value);
    (u32::from_le_bytes(*checksum) == expected).then_some(value)
}

/// Adapts a file to redb. It takes no locks: the directory is locked.
struct Backend(Arc<dyn DiskFile>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len_bytes()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_at(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }
}

impl Debug for Backend {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}
