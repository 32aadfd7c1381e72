//! The free space of the ledger directories, and the adds that it admits.
//!
//! On a full disk all writes wait, so adds are refused before. Writers, which can use other
//! bookies, are refused below one watermark, and recoveries below a lower one. The rest is for
//! fences, tombstones and compaction. Writers are admitted again only above a third, higher
//! watermark, so that the first of them does not fill the disk again at once.

use std::collections::BTreeMap;
use std::io;

use inkfast_disk::{Disk, Executor, MinFree, Space, SpaceLevel, Watermarks};
use inkfast_protocol::Refusal;
use inkfast_protocol::gate::AddSource;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::ownership::Directory;
use crate::journal;
use crate::store::maintenance::compaction::FreeSpace;

/// Writers are refused below this part of the capacity, unless it is configured.
const DEFAULT_MIN_FREE: MinFree = MinFree::Percent(5);
/// The default is at most this.
const DEFAULT_MIN_FREE_BYTES_MAX: u64 = 16 << 30;
/// The free space is measured every second. A measurement of this age means that a disk hangs, and
/// admitted bytes are no longer subtracted from it.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(10);

/// Returns the watermarks of a file system with this capacity.
fn watermarks(min_free: Option<MinFree>, capacity_bytes: u64) -> Watermarks {
    let default = DEFAULT_MIN_FREE.bytes(capacity_bytes).min(DEFAULT_MIN_FREE_BYTES_MAX);
    Watermarks::new(min_free.map_or(default, |min_free| min_free.bytes(capacity_bytes)))
}

/// Gauges the free space of one directory, and admits adds accordingly.
pub(super) struct SpaceGauge {
    directory: Directory,
    min_free: Option<MinFree>,
    last: Mutex<Measurement>,
    free_space: watch::Sender<FreeSpace>,
}

#[derive(Clone, Copy, Default)]
struct Measurement {
    space: Space,
    level: SpaceLevel,
    /// None before the first measurement.
    at: Option<Instant>,
    /// How many bytes were admitted since.
    admitted_bytes: u64,
    /// Whether a writer was refused since.
    has_refused_writer: bool,
}

impl SpaceGauge {
    /// Creates a gauge that takes the space as plenty until it is measured.
    pub(super) fn new(directory: Directory, min_free: Option<MinFree>) -> Self {
        Self { directory, min_free, last: Mutex::default(), free_space: watch::Sender::default() }
    }

    /// Watches the free space.
    pub(super) fn free_space(&self) -> watch::Receiver<FreeSpace> {
        self.free_space.subscribe()
    }

    /// Returns the space of the last measurement, zeros before the first.
    pub(super) fn space(&self) -> Space {
        self.last.lock().space
    }

    /// Returns the space of the last measurement, unless that is too old to be trusted.
    pub(super) fn recent_space(&self) -> Option<Space> {
        let Measurement { space, at, .. } = *self.last.lock();
        at.is_some_and(|at| at.elapsed() <= MEASUREMENT_AGE_MAX).then_some(space)
    }

    /// Returns how many bytes moves may add. They leave the space at which writers are admitted again.
    pub(super) fn room_bytes(&self) -> u64 {
        let Measurement { space, admitted_bytes, .. } = *self.last.lock();
        let reserved_bytes = watermarks(self.min_free, space.capacity_bytes).plenty_above;
        space.free_bytes.saturating_sub(admitted_bytes).saturating_sub(reserved_bytes)
    }

    pub(super) fn level(&self) -> SpaceLevel {
        self.last.lock().level
    }

    /// Refuses to add this many bytes if too little space is free.
    ///
    /// Bytes that were admitted since the last measurement count as written: a fast writer could
    /// fill a small disk before the next one, and leave no space for a tombstone.
    pub(super) fn admit(&self, source: &AddSource, bytes: usize) -> Result<(), Refusal> {
        let mut measurement = self.last.lock();
        let watermarks = watermarks(self.min_free, measurement.space.capacity_bytes);
        let mut free = measurement.space.free_bytes.saturating_sub(measurement.admitted_bytes);
        let seems_short = measurement.level.next(free, watermarks) != SpaceLevel::Plenty;
        if seems_short && measurement.at.is_none_or(|at| at.elapsed() > MEASUREMENT_AGE_MAX) {
            // The measurement is old, and space may have been freed since. So we stop subtracting the admitted bytes.
            measurement.admitted_bytes = 0;
            free = measurement.space.free_bytes;
        }

        let is_admitted = match measurement.level.next(free, watermarks) {
            SpaceLevel::Plenty => true,
            // Writers can use other bookies, so the remaining space is kept for recoveries and repairs.
            SpaceLevel::Low => !source.is_writer(),
            SpaceLevel::Full => !source.is_writer() && bytes == 0,
        };
        if !is_admitted {
            measurement.has_refused_writer |= source.is_writer();
            let dir = self.directory.path.display();
            let why = format!(
                "the disk of {dir} is nearly full ({free} bytes free): delete ledgers, or trim logs"
            );
            return Err(Refusal::ReadOnly(why));
        }
        measurement.admitted_bytes += bytes as u64;
        Ok(())
    }

    /// Records and publishes a new measurement, and logs a change of the level.
    fn set(&self, space: Space) {
        let mut last = self.last.lock();
        let watermarks = watermarks(self.min_free, space.capacity_bytes);
        // The level depends on the previous one, because writers are admitted again only above a higher watermark.
        // That also holds after a refusal just above the watermark, where the disk could otherwise stay forever: it
        // would refuse large entries, but neither report that nor compact.
        let previous = match last.level {
            SpaceLevel::Plenty if last.has_refused_writer => SpaceLevel::Low,
            level => level,
        };
        let level = previous.next(space.free_bytes, watermarks);
        if level != last.level {
            let dir = self.directory.path.display();
            let free_bytes = space.free_bytes;
            let event = match level {
                SpaceLevel::Plenty => "free disk space sufficient: accepting writers",
                SpaceLevel::Low => "free disk space low: refusing writers",
                SpaceLevel::Full => "disk nearly full: refusing writers and recoveries",
            };
            tracing::warn!(%dir, free_bytes, min_free_bytes = watermarks.low_below, "{event}");
        }

        *last = Measurement { space, level, at: Some(Instant::now()), ..Measurement::default() };
        self.free_space.send_replace(FreeSpace {
            bytes: space.free_bytes,
            room_bytes: space.free_bytes.saturating_sub(watermarks.plenty_above),
            is_low: space.free_bytes <= watermarks.plenty_above,
            refuses_writers: level != SpaceLevel::Plenty,
        });
    }
}

/// Measures the free space of some directories. Where it is low, spare journal files are removed first.
pub(super) async fn measure(gauges: &[&SpaceGauge], executor: Executor) {
    let disks = gauges.iter().map(|gauge| (gauge.directory.disk.clone(), gauge.min_free));
    let disks: Vec<_> = disks.collect();
    let measure_disks = move || {
        let spaces = disks.iter().map(|(disk, min_free)| free_spares(&**disk, *min_free));
        spaces.collect::<Vec<_>>()
    };

    let mut by_device = BTreeMap::new();
    for (gauge, space) in gauges.iter().zip(executor.run(measure_disks).await) {
        match space {
            Ok(space) => {
                // All directories of a file system get its first measurement, so that they compare as equal.
                let first_of_device = *by_device.entry(space.device).or_insert(space);
                gauge.set(first_of_device);
            }
            Err(error) => {
                let dir = gauge.directory.path.display();
                tracing::warn!(%dir, %error, "cannot measure free disk space");
            }
        }
    }
}

/// Returns the space of a disk, after removing spare journal files if it is low.
fn free_spares(disk: &dyn Disk, min_free: Option<MinFree>) -> io::Result<Space> {
    let space = disk.space()?;
    if space.free_bytes > watermarks(min_free, space.capacity_bytes).plenty_above {
        return Ok(space);
    }

    match journal::discard_spares(disk) {
        // No file was removed, so the measurement still holds.
        Ok(0) => return Ok(space),
        Ok(removed) => tracing::info!(removed, "free disk space low: removed spare journal files"),
        Err(error) => {
            tracing::warn!(%error, "free disk space low: cannot remove spare journal files")
        }
    }
    // We measure again even after an error, because some files may have been removed before it.
    disk.space()
}

/// Returns the sum of the space of all file systems, each counted once.
pub(super) fn total(gauges: &[&SpaceGauge]) -> Space {
    let spaces = gauges.iter().map(|gauge| gauge.space());
    let by_device: BTreeMap<u64, Space> = spaces.map(|space| (space.device, space)).collect();
    by_device.into_values().fold(Space::default(), |sum, space| Space {
        device: 0,
        capacity_bytes: sum.capacity_bytes + space.capacity_bytes,
        free_bytes: sum.free_bytes + space.free_bytes,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_disk::MemoryDisk;
    use inkfast_protocol::WriterId;
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn directory(disk: &MemoryDisk) -> Directory {
        Directory { path: "d".into(), disk: Arc::new(disk.clone()) }
    }

    proptest! {
        #[test]
        fn level_follows_the_free_space_with_hysteresis(
            low_below in 1u64..1000,
            steps in prop::collection::vec(0u64..2000, 1..50),
        ) {
            let watermarks = watermarks(Some(MinFree::Bytes(low_below)), 1 << 20);
            let mut level = SpaceLevel::Plenty;
            for free in steps {
                let before = level;
                level = level.next(free, watermarks);
                prop_assert_eq!(level, level.next(free, watermarks), "the level is not stable");
                match level {
                    SpaceLevel::Plenty => prop_assert!(free >= low_below),
                    SpaceLevel::Low => {
                        prop_assert!(free >= low_below / 4 && free <= watermarks.plenty_above);
                    }
                    SpaceLevel::Full => prop_assert!(free < low_below),
                }
                let is_in_upper_band = (low_below..=watermarks.plenty_above).contains(&free);
                if is_in_upper_band && before != SpaceLevel::Full {
                    prop_assert_eq!(level, before);
                }
                let is_in_lower_band = (low_below / 4..low_below).contains(&free);
                if is_in_lower_band && before != SpaceLevel::Plenty {
                    prop_assert_eq!(level, before);
                }
            }
        }
    }

    #[test]
    fn default_watermark_is_a_part_of_the_capacity_up_to_a_maximum() {
        let small = watermarks(None, 100 * GIB);
        assert_eq!(small.low_below, 100 * GIB / 100 * 5);
        assert_eq!(small.full_below, 100 * GIB / 100 * 5 / 4);
        assert_eq!(watermarks(None, 10_000 * GIB).low_below, 16 * GIB);
        let percent = watermarks(Some(MinFree::Percent(10)), 10_000 * GIB);
        assert_eq!(percent.low_below, 1000 * GIB);
        assert_eq!(watermarks(Some(MinFree::Bytes(1000)), GIB).plenty_above, 1400);
        let none = watermarks(Some(MinFree::Bytes(0)), GIB);
        assert_eq!(SpaceLevel::Plenty.next(0, none), SpaceLevel::Plenty);
    }

    #[tokio::test]
    async fn admitted_bytes_count_until_the_next_measurement() {
        let disk = MemoryDisk::new();
        disk.set_capacity_bytes(Some(1000));
        let gauge = SpaceGauge::new(directory(&disk), Some(MinFree::Bytes(400)));
        measure(&[&gauge], Executor::Inline).await;
        let writer =
            AddSource::Writer { id: WriterId(Uuid::from_u128(1)), fragment: "brief".into() };
        assert!(gauge.admit(&writer, 600).is_ok());
        assert!(gauge.admit(&writer, 1).is_ok());
        assert!(gauge.admit(&writer, 1).is_err());
        let recovery =
            AddSource::Replica { id: WriterId(Uuid::from_u128(1)), fragment: bytes::Bytes::new() };
        assert!(gauge.admit(&recovery, 300).is_ok());
        assert!(gauge.admit(&recovery, 1).is_err());
        assert!(gauge.admit(&recovery, 0).is_ok());
        measure(&[&gauge], Executor::Inline).await;
        assert!(gauge.admit(&writer, 1).is_ok());
    }

    #[tokio::test]
    async fn a_refusal_just_above_the_watermark_is_reported_until_space_is_freed() {
        let disk = MemoryDisk::new();
        disk.set_capacity_bytes(Some(410));
        let gauge = SpaceGauge::new(directory(&disk), Some(MinFree::Bytes(400)));
        measure(&[&gauge], Executor::Inline).await;
        let writer =
            AddSource::Writer { id: WriterId(Uuid::from_u128(1)), fragment: "brief".into() };
        assert!(gauge.admit(&writer, 20).is_ok());
        measure(&[&gauge], Executor::Inline).await;
        assert_eq!(gauge.level(), SpaceLevel::Plenty);

        assert!(gauge.admit(&writer, 20).is_ok());
        assert!(gauge.admit(&writer, 20).is_err());
        for _ in 0..2 {
            measure(&[&gauge], Executor::Inline).await;
            assert_eq!(gauge.level(), SpaceLevel::Low);
            assert!(gauge.free_space().borrow().refuses_writers);
        }

        disk.set_capacity_bytes(Some(600));
        measure(&[&gauge], Executor::Inline).await;
        assert_eq!(gauge.level(), SpaceLevel::Plenty);
    }

    #[tokio::test]
    async fn total_counts_each_file_system_once() {
        let one = MemoryDisk::new();
        let other = MemoryDisk::new();
        let gauges = [&one, &one, &other].map(|disk| SpaceGauge::new(directory(disk), None));
        let gauges: Vec<_> = gauges.iter().collect();
        measure(&gauges, Executor::Inline).await;
        assert_eq!(total(&gauges).capacity_bytes, 2 * gauges[0].space().capacity_bytes);
    }
}
