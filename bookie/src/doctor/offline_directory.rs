//! The data directory of a stopped bookie.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use inkfast_disk::{Disk, OsDisk, Overlay};

use crate::Error;
use crate::directories::identity::{self, DirectoryIdentity};
use crate::index::{self, Index, IndexError};

/// The memory that the index takes for its pages.
pub(super) const INDEX_CACHE_BYTES: usize = 64 << 20;

/// A locked directory. All changes to it are made in memory.
pub(super) struct OfflineDirectory {
    pub(super) disk: Arc<Overlay>,
    pub(super) label: DirectoryIdentity,
    /// The damage of one of the two identity files, if there is any.
    pub(super) label_corruption: Option<String>,
}

impl OfflineDirectory {
    pub(super) fn open(dir: &Path) -> Result<Self, Error> {
        let refused = |why: String| Error::directory(dir, why);
        if !fs::metadata(dir).is_ok_and(|it| it.is_dir()) {
            return Err(refused("no such directory".to_owned()));
        }
        let disk = OsDisk::open_to_read(dir).map_err(|error| refused(error.to_string()))?;
        Self::new(Arc::new(disk), dir)
    }

    /// Reads the identity files, and wraps the disk in an overlay that keeps all writes in memory. `dir` is for error
    /// messages.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, Error> {
        let disk = Arc::new(Overlay::new(disk));
        let identity_files = identity::read(&*disk, dir)?.ok_or_else(|| {
            let why = format!(
                "the file '{}' is missing, so this is not a bookie's data directory",
                identity::FILE
            );
            Error::directory(dir, why)
        })?;
        Ok(Self {
            disk,
            label: identity_files.identity,
            label_corruption: identity_files.corruption,
        })
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk) as Arc<dyn Disk>
    }

    /// Opens the index; none if its file does not exist.
    pub(super) fn index(&self) -> Option<Result<Index, IndexError>> {
        match self.disk.open(index::FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            _ => Some(Index::open(&*self.disk, self.label.journal, INDEX_CACHE_BYTES)),
        }
    }
}
