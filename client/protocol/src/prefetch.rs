//! CPU cache prefetching for the client and the bookie. Not part of the public API.
//!
//! With thousands of ledgers, a ledger's state has been evicted from the cache by the time its entry
//! reaches the next stage, and the miss costs more than the stage's work. A loop over many ledgers
//! therefore prefetches the state of a later ledger while it processes the current one. Prefetching is
//! harmless for any address.

use std::ptr;
use std::sync::{Arc, Weak};

/// How many ledgers a loop prefetches ahead.
pub const LOOKAHEAD: usize = 4;

const CACHE_LINE_BYTES: usize = 64;
/// The reference counts in front of the value of an `Arc`.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// The hardware prefetcher handles longer ranges.
const BYTES_MAX: usize = 2 << 10;

/// The address range of a value. The default is empty.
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

    /// Starts loading the memory without waiting for it.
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
