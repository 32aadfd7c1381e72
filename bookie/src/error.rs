//! Errors that prevent a bookie from starting, or shut it down.

use std::path::{Path, PathBuf};

use inkfast_catalog::CatalogError;
use inkfast_catalog::repair::decommissioned;
use inkfast_protocol::BookieId;
use uuid::Uuid;

/// An error that prevents a bookie from starting, or shuts it down.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A data directory cannot be used.
    #[error("cannot use directory {}: {why}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The reason.
        why: String,
    },
    /// The other directories of the bookie list a journal that none of them has.
    #[error(
        "one of the bookie's data directories, with the journal {journal}, is not in `dir`: add it, or if it is lost, \
         add an empty one, and run `inkfast bookie prepare --empty`"
    )]
    MissingDirectory {
        /// The id of the journal.
        journal: Uuid,
    },
    /// The bookie was running on the original of a directory. A restart does not help.
    #[error(
        "cannot use directory {}: it is a copy, and its bookie has run on the original since: for a new bookie, empty \
         it; to replace the original, stop that, and copy it again or run `inkfast bookie prepare --rolled-back`",
        dir.display()
    )]
    Copy {
        /// The directory.
        dir: PathBuf,
    },
    /// The bookie was decommissioned. A restart does not help.
    #[error("cannot use directory {}: {}", dir.display(), decommissioned(*bookie))]
    Decommissioned {
        /// Its first directory.
        dir: PathBuf,
        /// The bookie.
        bookie: BookieId,
    },
    /// No data directory was specified, or none of several is usable.
    #[error("no usable data directory: {0}")]
    NoDirectory(String),
    /// The lost directories of a bookie cannot be replaced.
    #[error("bookie {bookie} cannot rejoin with an empty directory: {why}")]
    NotRejoined {
        /// The bookie.
        bookie: BookieId,
        /// The reason.
        why: String,
    },
    /// One of the bookie's tasks exited unexpectedly, which is a bug.
    #[error("bookie task '{0}' exited unexpectedly; this is a bug")]
    Ended(&'static str),
    /// The bookie cannot listen on its address, or its certificate is rejected.
    #[error(transparent)]
    Network(#[from] inkfast_wire::Error),
    /// A metastore request failed, or the cluster metadata does not allow the bookie to start.
    #[error(transparent)]
    Catalog(#[from] inkfast::Error),
}

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Self {
        Self::Catalog(error.into())
    }
}

impl Error {
    pub(crate) fn directory(dir: &Path, why: impl Into<String>) -> Self {
        Self::Directory { dir: dir.to_owned(), why: why.into() }
    }

    /// Combines the errors of a bookie's directories if none can be used.
    pub(crate) fn no_directory(mut directory_errors: Vec<Self>) -> Self {
        if directory_errors.len() == 1 {
            return directory_errors.remove(0);
        }
        if directory_errors.is_empty() {
            return Self::NoDirectory("none was specified".to_owned());
        }
        let messages: Vec<_> = directory_errors.iter().map(ToString::to_string).collect();
        Self::NoDirectory(messages.join("; "))
    }
}
