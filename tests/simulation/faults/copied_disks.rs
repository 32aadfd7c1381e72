//! The disks of a running bookie are copied, as by the snapshot of a volume, and a second process starts with
//! the copies on another machine. At the end, one of the two ends for good. If the other one was refused, the operator
//! declares a rollback.

use fastrand::Rng;
use inkfast_disk::Unsynced;

use super::Fault;
use crate::cluster::{Cluster, Shape};

#[derive(Debug)]
pub(super) struct CopiedDisks {
    /// The one that may lose data: the copy lacks what the original has confirmed since.
    bookie: usize,
    /// The machine of the copy.
    spare: usize,
    /// Decides what the copies have of the unsynced writes; `None` if they have all.
    unsynced: Option<u64>,
    end: End,
    is_copied: bool,
}

/// Which process ends, and how.
#[derive(Clone, Copy, Debug)]
enum End {
    CopyKilled,
    OriginalKilled,
    OriginalStopped,
}

impl CopiedDisks {
    pub(super) fn new(random: &mut Rng, shape: &Shape) -> Self {
        Self {
            bookie: shape.unlucky_bookie(),
            spare: shape.spare(),
            unsynced: random.bool().then(|| random.u64(..)),
            end: [End::CopyKilled, End::OriginalKilled, End::OriginalStopped][random.usize(..3)],
            is_copied: false,
        }
    }
}

impl Fault for CopiedDisks {
    fn begin(&mut self, cluster: &mut Cluster) {
        self.is_copied = cluster.is_running(self.bookie) && cluster.is_serving(self.bookie);
        if self.is_copied {
            let disks = cluster.shape.dirs(self.bookie).map(|dir| {
                let disk = cluster.disk(self.bookie, dir);
                self.unsynced.map_or_else(
                    || disk.copy(),
                    // Again, because the first copy has the faults of the disk.
                    |seed| disk.copy_after_crash(Unsynced::Sectors { seed }).copy(),
                )
            });
            let disks = disks.collect();
            cluster.start_copy(self.bookie, disks);
        }
    }

    fn end(&mut self, cluster: &mut Cluster) {
        if !self.is_copied {
            return;
        }
        if !matches!(self.end, End::CopyKilled) {
            cluster.move_to_copy(self.bookie);
            cluster.count_operation("bookies moved by a copy");
        }
        match self.end {
            End::CopyKilled | End::OriginalKilled => cluster.kill(self.spare, None),
            End::OriginalStopped => cluster.stop(self.spare),
        }
        if !(cluster.is_running(self.bookie) && cluster.is_serving(self.bookie)) {
            cluster.declare_rollback(self.bookie);
        }
    }

    fn servers_that_may_end(&self) -> Vec<usize> {
        vec![self.bookie, self.spare]
    }

    fn fences_writers(&self) -> bool {
        true
    }

    fn loses_data(&self) -> bool {
        true
    }
}
