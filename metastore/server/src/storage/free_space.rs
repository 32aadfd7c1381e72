//! The free disk space of a member.
//!
//! A member stops when its disk is full, and members with equal disks stop together. So a part of the disk is
//! a reserve for the log, for copies of changed pages, and for deletions, which write before they free
//! anything.

use inkfast_disk::{MinFree, Space, SpaceLevel, Watermarks};
use parking_lot::Mutex;

/// The reserve, unless it is configured.
const DEFAULT_MIN_FREE: MinFree = MinFree::Percent(5);
/// The default is at most this.
const DEFAULT_MIN_FREE_BYTES_MAX: u64 = 256 << 20;
/// How much a change takes on disk for each of its bytes, in the log and in the pages of the state.
const COPIES: u64 = 4;

/// Gauges the free space of the member's file system.
#[derive(Default)]
pub(crate) struct SpaceGauge(Mutex<Measurement>);

#[derive(Clone, Copy, Default)]
struct Measurement {
    min_free: Option<MinFree>,
    /// Zeros before the first measurement.
    space: Space,
    level: SpaceLevel,
    /// How many bytes were admitted since.
    admitted_bytes: usize,
    /// How many bytes were admitted between the last two measurements. They may still be on their way to
    /// the disk.
    admitted_before_bytes: usize,
}

impl SpaceGauge {
    /// Sets the size of the reserve.
    pub(crate) fn set_min_free(&self, min_free: Option<MinFree>) {
        self.0.lock().min_free = min_free;
    }

    /// Counts a change until the next measurement, so that fast writers cannot use up the reserve before.
    pub(crate) fn count(&self, bytes: usize) {
        self.0.lock().admitted_bytes += bytes;
    }

    /// Returns the level, and the free bytes. Plenty is free before the first measurement.
    pub(crate) fn level(&self) -> (SpaceLevel, u64) {
        let last = *self.0.lock();
        if last.space == Space::default() {
            return (SpaceLevel::Plenty, u64::MAX);
        }
        let free_bytes = last.free_bytes();
        (last.level.next(free_bytes, last.watermarks()), free_bytes)
    }

    /// Returns the last measurement, if there is one.
    pub(crate) fn last(&self) -> Option<Space> {
        Some(self.0.lock().space).filter(|space| *space != Space::default())
    }

    /// Returns whether the log should be purged early, and the state be synced early, to free their pages.
    pub(crate) fn is_low(&self) -> bool {
        self.level().0 > SpaceLevel::Plenty
    }

    /// Returns whether this would not be plenty.
    pub(crate) fn is_low_at(&self, space: Space) -> bool {
        let watermarks = Measurement { space, ..*self.0.lock() }.watermarks();
        space.free_bytes <= watermarks.plenty_above
    }

    /// Returns whether free pages in the file of the state count as free space: if the rest is low. If it is
    /// nearly gone, they do not, because the log cannot use them.
    pub(crate) fn counts_free_pages(&self, space: Space) -> bool {
        let watermarks = Measurement { space, ..*self.0.lock() }.watermarks();
        (watermarks.full_below..=watermarks.plenty_above).contains(&space.free_bytes)
    }

    /// Stores a new measurement, starts a new count of the admitted bytes, and logs a change of the level.
    pub(crate) fn set(&self, space: Space) {
        let mut measurement = self.0.lock();
        let old_level = measurement.level;
        measurement.space = space;
        // Recently admitted changes may not be on disk yet, so their bytes count as used for one more measurement.
        measurement.admitted_before_bytes = std::mem::take(&mut measurement.admitted_bytes);

        let watermarks = measurement.watermarks();
        let free_bytes = measurement.free_bytes();
        measurement.level = old_level.next(free_bytes, watermarks);
        if measurement.level != old_level {
            let event = match measurement.level {
                SpaceLevel::Plenty => "free disk space sufficient",
                SpaceLevel::Low => "free disk space low: new ledgers and logs may be refused",
                SpaceLevel::Full => "disk nearly full: writes that need more space may be refused",
            };
            tracing::warn!(free_bytes, min_free_bytes = watermarks.low_below, "{event}");
        }
    }
}

impl Measurement {
    fn free_bytes(&self) -> u64 {
        without(self.space, self.admitted_bytes + self.admitted_before_bytes).free_bytes
    }

    fn watermarks(&self) -> Watermarks {
        let capacity_bytes = self.space.capacity_bytes;
        let default = DEFAULT_MIN_FREE.bytes(capacity_bytes).min(DEFAULT_MIN_FREE_BYTES_MAX);
        Watermarks::new(self.min_free.map_or(default, |min_free| min_free.bytes(capacity_bytes)))
    }
}

/// Returns the space that is left once a number of bytes is written.
pub(super) fn without(space: Space, bytes: usize) -> Space {
    let free_bytes = space.free_bytes.saturating_sub(COPIES * bytes as u64);
    Space { free_bytes, ..space }
}
