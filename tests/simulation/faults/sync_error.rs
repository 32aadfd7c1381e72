//! A disk fails to sync once, and forgets what was not synced. Or a single file cannot be synced for a
//! while. A bookie must then resume without a restart, unless its machine loses power at the end.

use fastrand::Rng;
use inkfast_disk::Disk;

use super::Fault;
use crate::cluster::{Cluster, Shape};

#[derive(Debug)]
pub(super) struct SyncError {
    server: usize,
    dir: usize,
    /// The number of the file that cannot be synced.
    file: Option<usize>,
    is_restarted: bool,
}

impl SyncError {
    pub(super) fn new(random: &mut Rng, shape: &Shape) -> Self {
        let server = random.usize(shape.servers());
        let file = random.bool().then(|| random.usize(..));
        // A member exits after a failed sync, and relies on its supervisor.
        let is_restarted = !shape.bookies().contains(&server) || random.clone().u8(..4) == 0;
        let dir = random.usize(shape.dirs(server));
        Self { server, dir, file, is_restarted }
    }
}

impl Fault for SyncError {
    fn begin(&mut self, cluster: &mut Cluster) {
        let disk = cluster.disk(self.server, self.dir);
        match self.file {
            None => disk.fail_next_sync(),
            Some(file) => {
                let names = disk.list().unwrap_or_default();
                if let Some(name) = names.get(file % names.len().max(1)) {
                    disk.fail_syncs(name, true);
                }
            }
        }
    }

    fn end(&mut self, cluster: &mut Cluster) {
        // On all disks: they may have been swapped meanwhile.
        for disk in cluster.disks() {
            let names = disk.list().unwrap_or_default();
            names.iter().for_each(|name| disk.fail_syncs(name, false));
        }
        if self.is_restarted {
            cluster.kill(self.server, Some(self.dir as u64));
        }
        // A disk that was not used meanwhile must not fail later.
        cluster.disk(self.server, self.dir).cancel_sync_failure();
        // A bookie with one directory is down if the error has met its start.
        cluster.start(self.server);
    }

    fn servers_that_may_end(&self) -> Vec<usize> {
        vec![self.server]
    }
}
