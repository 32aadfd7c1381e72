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
use super::system::elapsed;
use super::uncounted_disk::UncountedDisk;
use super::volume::{Volume, VolumeLimits};

thread_local! {
    /// How slow the disks of the current machine are.
    static SLOWNESS: Cell<Slowness> = Cell::default();
    /// The reads of the current machine that no delay has included yet.
    static READS: Cell<u32> = const { Cell::new(0) };
    /// How long the accesses to limited volumes take that no delay has included yet.
    static VOLUME_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// How slow the disks of a machine are.
#[derive(Clone, Copy, Default)]
pub(super) struct Slowness {
    /// How many times slower than usual they are, if they are slow.
    factor: Option<u32>,
    /// How long each read takes in addition. There is no page cache.
    read_latency: Duration,
    /// The limits of each disk. They replace the random latency.
    limits: Option<VolumeLimits>,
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
    volumes: BTreeMap<PathBuf, Arc<Mutex<Volume>>>,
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

    /// Makes each disk a volume with these limits.
    pub(crate) fn set_limits(&self, limits: VolumeLimits) {
        self.state().slowness.limits = Some(limits);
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
        let volume = Arc::clone(self.state().volumes.entry(path.to_owned()).or_default());
        Ok(Arc::new(UncountedDisk { disk: self.disk(path), volume }))
    }
}

/// Sets how slow the disks are of the machine that runs next.
pub(super) fn set_slowness(slowness: Slowness) {
    SLOWNESS.set(slowness);
    READS.set(0);
    VOLUME_TIME.set(Duration::ZERO);
}

/// Notes a read of the current machine. The delay after its blocking work includes it.
pub(super) fn count_read() {
    READS.set(READS.get() + 1);
}

/// Queues an access if the current machine's disks have limits. The delay after its blocking work includes it.
pub(super) fn queue_access(volume: &Mutex<Volume>, bytes: usize) {
    let Some(limits) = SLOWNESS.get().limits else { return };
    let now = elapsed();
    let arrives_at = now + VOLUME_TIME.get();
    let served_at = volume.lock().push(now, arrives_at, limits.service_time(bytes));
    VOLUME_TIME.set(served_at + limits.latency - now);
}

/// Returns how long the next access to a disk of the current machine takes: mostly less than the
/// smallest step of the clock.
pub(super) fn next_delay() -> Duration {
    let Slowness { factor, read_latency, limits } = SLOWNESS.get();
    cpu::charge(cpu::DISK_OPERATION);
    let delay = if limits.is_some() {
        // A timer rounds up to a whole millisecond, which would add half of one to the average latency.
        VOLUME_TIME.take().saturating_sub(Duration::from_micros(500))
    } else {
        Duration::from_millis(fastrand::u64(..8).saturating_sub(5))
    };
    delay * factor.unwrap_or(1) + read_latency * READS.take()
}
