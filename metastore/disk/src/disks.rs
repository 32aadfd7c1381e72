//! Selects a server's disk implementation and executor.

use std::fmt::{self, Debug, Formatter};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::{Disk, Executor, OsDisk};

/// Selects the disks of a server, and the executor of its blocking work.
#[derive(Clone)]
pub enum Disks {
    /// Directories in the file system, and tokio's blocking thread pool.
    Os,
    /// Custom disks and a custom executor, for example for a simulation.
    Given(Arc<dyn DiskFactory>, Executor),
}

/// Opens directories by their path.
pub trait DiskFactory: Send + Sync {
    /// Opens a directory, and creates it if it is missing. Fails with `ResourceBusy` while it is
    /// open elsewhere.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn Disk>>;
}

struct BufferedDisks;

impl DiskFactory for BufferedDisks {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(OsDisk::open(path)?.with_buffered_io()))
    }
}

impl Disks {
    /// Like [`Os`](Self::Os), but [with buffered I/O](OsDisk::with_buffered_io) instead of direct I/O.
    pub fn buffered() -> Self {
        Self::Given(Arc::new(BufferedDisks), Executor::Threads)
    }

    /// Opens a directory as [`OsDisk::open`] does. Blocks.
    pub fn open(&self, path: &Path) -> io::Result<Arc<dyn Disk>> {
        match self {
            Self::Os => Ok(Arc::new(OsDisk::open(path)?)),
            Self::Given(disks, _) => disks.open(path),
        }
    }

    /// Returns the executor for all work on these disks.
    pub const fn executor(&self) -> Executor {
        match self {
            Self::Os => Executor::Threads,
            Self::Given(_, executor) => *executor,
        }
    }
}

impl Debug for Disks {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Os => "Os",
            Self::Given(..) => "Given",
        })
    }
}
