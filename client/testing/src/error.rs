//! Errors of an in-process cluster.

use std::path::{Path, PathBuf};

use inkfast_wire::IdentityError;

use crate::cluster::BOOKIES_MAX;

/// The reason why a cluster failed to start, or a server failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The number of bookies is out of range.
    #[error("an in-process cluster supports 1 to {BOOKIES_MAX} bookies, not {0}")]
    Bookies(usize),
    /// The number of metastores is not supported.
    #[error("an in-process cluster supports 1, 3 or 5 metastores, not {0}")]
    Metastores(usize),
    /// The directory has more servers than requested. Omitting one could lose data.
    #[error(
        "the cluster in {} has {existing} {servers} and cannot shrink to {wanted}: start it with \
         {existing} or more, or choose another directory",
        dir.display()
    )]
    Fewer {
        /// The directory.
        dir: PathBuf,
        /// "bookies" or "metastores".
        servers: &'static str,
        /// The number of servers in the directory.
        existing: usize,
        /// The requested number.
        wanted: usize,
    },
    /// A file or directory of the cluster is unusable.
    #[error("cannot use {}: {reason}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error of the file system or of the parser.
        reason: String,
    },
    /// The certificates are unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A metastore failed.
    #[error("metastore failed: {0}")]
    Metastore(#[from] inkfast_metastore_server::Error),
    /// A bookie failed.
    #[error("bookie failed: {0}")]
    Bookie(#[from] inkfast_bookie::Error),
}

impl Error {
    pub(crate) fn file(path: &Path, reason: &impl ToString) -> Self {
        Self::File { path: path.into(), reason: reason.to_string() }
    }
}
