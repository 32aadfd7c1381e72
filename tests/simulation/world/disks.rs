//! The disks of a simulated machine.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use inkfast_disk::{Disk, DiskFactory, MemoryDisk, Unsynced};
use parking_lot::{Mutex, MutexGuard};

use super::cpu;
use super::uncounted_disk::UncountedDisk;

thread_local! {
    /// How slow the disks of the current machine are.
    static SLOWNESS: Cell<Slowness> = Cell::default();
    /// The reads of the current machine that no delay has included yet.
    static READS: Cell<u32> = const { Cell::new(0) };
}

/// How slow the disks of a machine are.
#[derive(Clone, Copy, Default)]
pub(super) struct Slowness {
    /// How many times slower than usual they are, if they are slow.
    factor: Option<u32>,
    /// How long each read takes in addition. There is no page cache.
    read_latency: Duration,
}

impl Slowness {
    pub(super) fn at_least(self, factor: u32) -> Self {
        Self { factor: self.factor.max(Some(factor)), ..self }
    }
}

/// The disks of a machine, one for each directory. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct MachineDisks(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    by_path: BTreeMap<PathBuf, MemoryDisk>,
    slowness: Slowness,
}

impl MachineDisks {
    /// Returns the disk of a directory, which is empty if it was never used.
    pub(crate) fn disk(&self, path: &Path) -> MemoryDisk {
        self.state().by_path.entry(path.to_owned()).or_default().clone()
    }

    /// Puts another disk in the place of a directory, and returns the old one.
    pub(crate) fn replace(&self, path: &Path, disk: MemoryDisk) -> MemoryDisk {
        self.state().by_path.insert(path.to_owned(), disk).unwrap_or_default()
    }

    /// Makes all disks this many times slower, or as fast as before.
    pub(crate) fn set_slowness(&self, slowness: Option<u32>) {
        self.state().slowness.factor = slowness;
    }

    /// Makes each read of all disks take this much longer.
    pub(crate) fn set_read_latency(&self, latency: Duration) {
        self.state().slowness.read_latency = latency;
    }

    pub(super) fn slowness(&self) -> Slowness {
        self.state().slowness
    }

    /// Runs `work` while every call of the disks fails.
    pub(super) fn while_unusable(&self, work: impl FnOnce()) {
        let disks: Vec<_> = self.state().by_path.values().cloned().collect();
        disks.iter().for_each(|disk| disk.lose_power_at(0));
        work();
        disks.iter().for_each(MemoryDisk::restore_power);
    }

    pub(super) fn lose_power(&self, seed: u64) {
        for (disk, number) in self.state().by_path.values_mut().zip(0..) {
            *disk = disk.take_after_crash(Unsynced::Sectors { seed: seed ^ number });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl DiskFactory for MachineDisks {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(UncountedDisk(self.disk(path))))
    }
}

/// Sets how slow the disks are of the machine that runs next.
pub(super) fn set_slowness(slowness: Slowness) {
    SLOWNESS.set(slowness);
    READS.set(0);
}

/// Notes a read of the current machine. The delay after its blocking work includes it.
pub(super) fn count_read() {
    READS.set(READS.get() + 1);
}

/// Returns how long the next access to a disk of the current machine takes: mostly less than the
/// smallest step of the clock.
pub(super) fn next_delay() -> Duration {
    let Slowness { factor, read_latency } = SLOWNESS.get();
    cpu::charge(cpu::DISK_OPERATION);
    let delay_ms = fastrand::u64(..8).saturating_sub(5);
    Duration::from_millis(delay_ms) * factor.unwrap_or(1) + read_latency * READS.take()
}
