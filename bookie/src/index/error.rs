//! Errors of the index.

use std::io;

use super::FILE;

/// Why the index could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IndexError {
    /// The file has changed since it was written. It has to be removed, and rebuilt from the journal.
    #[error("the index ({FILE}) is corrupt: {0}")]
    Corrupt(String),
    /// The file belongs to another journal or a newer program, or the checkpoint is invalid.
    #[error("cannot use the index ({FILE}): {0}")]
    Refused(String),
    /// The disk returned an error.
    #[error("cannot read or write the index ({FILE}): {0}")]
    Io(#[from] io::Error),
}

/// Returns the error of a call after an error of the disk, and before the database is opened again.
pub(super) fn failed_before() -> IndexError {
    IndexError::Io(io::Error::other("an earlier I/O operation failed"))
}

impl From<redb::Error> for IndexError {
    fn from(error: redb::Error) -> Self {
        match error {
            redb::Error::Io(error) => Self::Io(error),
            redb::Error::PreviousIo => failed_before(),
            error => Self::Corrupt(error.to_string()),
        }
    }
}

/// redb has an error type for each step.
macro_rules! from_redb {
    ($($step:ident)*) => {$(
        impl From<redb::$step> for IndexError {
            fn from(error: redb::$step) -> Self {
                redb::Error::from(error).into()
            }
        }
    )*};
}

from_redb!(StorageError TableError TransactionError CommitError DatabaseError);
