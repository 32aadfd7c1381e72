//! The one bookie that may lose data is started with copies of its disks that were made before its last
//! start, as a backup would be.

use std::{fmt, mem};

use inkfast_disk::{Disk, MemoryDisk};

use super::Fault;
use crate::cluster::{Cluster, DISK_BYTES, Shape};

pub(crate) struct Rollback {
    bookie: usize,
    copies: Vec<MemoryDisk>,
    /// Whether a rollback was declared when the copies were made. The mark of `bookie prepare` is a file, so a
    /// backup has it too.
    is_declared: bool,
}

impl Rollback {
    pub(crate) fn new(shape: &Shape) -> Self {
        Self { bookie: shape.unlucky_bookie(), copies: Vec::new(), is_declared: false }
    }

    /// Copies the disks as they are, also while the bookie runs.
    pub(crate) fn copy_disks(&mut self, cluster: &Cluster) {
        let dirs = cluster.shape.dirs(self.bookie);
        self.copies = dirs.map(|dir| cluster.disk(self.bookie, dir).copy()).collect();
    }
}

impl fmt::Debug for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rollback").field("bookie", &self.bookie).finish_non_exhaustive()
    }
}

impl Fault for Rollback {
    fn begin(&mut self, cluster: &mut Cluster) {
        cluster.kill(self.bookie, None);
        self.copy_disks(cluster);
        cluster.start(self.bookie);
        self.is_declared = cluster.is_rollback_declared(self.bookie);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        cluster.kill(self.bookie, None);
        let copies = mem::take(&mut self.copies);
        // With the copy of a disk that was lost, the bookie would take no new ledgers for good. So all are
        // lost then.
        let is_lost = copies.iter().any(|copy| copy.list().is_ok_and(|files| files.is_empty()));
        for (dir, copy) in copies.into_iter().enumerate() {
            let copy = if is_lost { MemoryDisk::new() } else { copy };
            copy.set_capacity_bytes(Some(DISK_BYTES));
            cluster.replace_disk(self.bookie, dir, copy);
        }
        if self.is_declared && !is_lost {
            cluster.declare_rollback(self.bookie);
        }
        cluster.start(self.bookie);
    }

    fn servers_that_may_end(&self) -> Vec<usize> {
        vec![self.bookie]
    }

    fn fences_writers(&self) -> bool {
        true
    }

    fn loses_data(&self) -> bool {
        true
    }
}
