//! Loads memory into the processor's cache shortly before it is used. For the client and the bookie; no part of the
//! API.
//!
//! Among thousands of ledgers, the state of each has left the cache when its entry reaches the next stage. A miss
//! takes longer than the stage's work. So a loop over many ledgers prefetches the state of a later one while it works
//! on the present one. A prefetch has no other effect, whatever is at the address.

use std::ptr;
use std::sync::{Arc, Weak};

/// How many ledgers a loop prefetches ahead.
pub const LOOKAHEAD: usize = 4;

const CACHE_LINE_BYTES: usize = 64;
/// The reference counts in front of the value of an `Arc`.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// The processor follows a longer range by itself.
const BYTES_MAX: usize = 2 << 10;

/// The addresses of a value. The default is empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    start: usize,
    bytes: usize,
}

impl Footprint {
    /// Returns the footprint of a value, without the memory that it points to.
    #[inline]
    pub fn of<T: ?Sized>(value: &T) -> Self {
        Self { start: ptr::from_ref(value).addr(), bytes: size_of_val(value).min(BYTES_MAX) }
    }

    /// Returns the footprint of a shared value and its reference counts.
    #[inline]
    pub fn of_arc<T: ?Sized>(value: &Arc<T>) -> Self {
        Self::of::<T>(value).with_counts()
    }

    /// Returns the footprint of a shared value that may have been dropped.
    #[inline]
    pub fn of_weak<T>(value: &Weak<T>) -> Self {
        Self { start: value.as_ptr().addr(), bytes: size_of::<T>() }.with_counts()
    }

    /// Begins to load the memory, and does not wait for it.
    #[inline]
    pub fn prefetch(self) {
        let end = self.start.wrapping_add(self.bytes);
        let mut line = self.start - self.start % CACHE_LINE_BYTES;
        while line < end {
            branches::prefetch_read_data::<u8, 0>(ptr::without_provenance(line));
            line += CACHE_LINE_BYTES;
        }
    }

    const fn with_counts(self) -> Self {
        Self { start: self.start - COUNTS_BYTES, bytes: self.bytes + COUNTS_BYTES }
    }
}
