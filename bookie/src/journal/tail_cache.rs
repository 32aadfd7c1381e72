//! Caches the latest batches, which bypassed the page cache and which tailing readers request next.

use std::collections::VecDeque;
use std::ops::Range;

use super::position::{JournalFileNumber, JournalPosition, RecordLocation};
use super::record::{self, HEADER_BYTES};

/// A cache of the latest durable batches, as they were written.
///
/// They are copied into a ring. An allocation for each batch would cost page faults, and fragment the heap.
pub(super) struct TailCache {
    ring: Box<[u8]>,
    /// In the order of the journal.
    batches: VecDeque<CachedBatch>,
}

struct CachedBatch {
    file: JournalFileNumber,
    offset: u32,
    in_ring: Range<usize>,
}

impl TailCache {
    /// Creates a cache that takes at most `bytes_max` of memory.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { ring: vec![0; bytes_max].into(), batches: VecDeque::new() }
    }

    /// Adds the batch that ends at `position`, in the place of the oldest batches.
    pub(super) fn push(&mut self, position: JournalPosition, bytes: &[u8]) {
        if bytes.is_empty() || bytes.len() > self.ring.len() {
            return;
        }
        let mut ring_start = self.batches.back().map_or(0, |newest| newest.in_ring.end);
        if ring_start + bytes.len() > self.ring.len() {
            // The batch does not fit before the end of the ring, so we wrap around. The batches in the skipped
            // part are the oldest, and eviction goes in order, so they must go first.
            self.evict(&(ring_start..self.ring.len()));
            ring_start = 0;
        }

        let in_ring = ring_start..ring_start + bytes.len();
        self.evict(&in_ring);
        self.ring[in_ring.clone()].copy_from_slice(bytes);
        let offset = position.offset - record::length(bytes);
        self.batches.push_back(CachedBatch { file: position.file, offset, in_ring });
    }

    /// Returns the payload of a record if it is cached.
    pub(super) fn find(&self, location: RecordLocation) -> Option<&[u8]> {
        let RecordLocation { file, offset, payload_bytes } = location;
        // Only the last batch that begins at or before the record can contain it.
        let begins_before = |batch: &CachedBatch| (batch.file, batch.offset) <= (file, offset);
        // Most records are older than all batches, and need no search.
        self.batches.front().filter(|oldest| begins_before(oldest))?;
        let index = self.batches.partition_point(begins_before).checked_sub(1)?;
        let batch = &self.batches[index];
        if batch.file != file {
            return None;
        }

        // If the record is in a later batch that is not cached, the range is out of bounds, and `get` returns `None`.
        let payload_start = (offset - batch.offset) as usize + HEADER_BYTES;
        self.ring[batch.in_ring.clone()].get(payload_start..payload_start + payload_bytes as usize)
    }

    /// Removes the batches that begin in the part of the ring behind the newest one.
    fn evict(&mut self, part: &Range<usize>) {
        while self.batches.pop_front_if(|oldest| part.contains(&oldest.in_ring.start)).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const RING_BYTES: usize = 500;

    proptest! {
        #[test]
        fn the_newest_batch_is_found_and_no_overwritten_one(
            lengths in vec(prop_oneof![4 => 1..80_u32, 1 => 1..600_u32], 0..100),
        ) {
            let mut cache = TailCache::new(RING_BYTES);
            let file = JournalFileNumber::FIRST;
            let mut position = JournalPosition { file, offset: 0, sequence: 0 };
            let mut written = Vec::new();
            for (byte, payload_bytes) in (1..).zip(lengths) {
                let location = RecordLocation { file, offset: position.offset, payload_bytes };
                let batch = vec![byte; HEADER_BYTES + payload_bytes as usize];
                position.offset += record::length(&batch);
                cache.push(position, &batch);
                prop_assert_eq!(cache.find(location).is_some(), batch.len() <= RING_BYTES);
                written.push((location, batch));
                for (location, batch) in &written {
                    let found = cache.find(*location);
                    prop_assert!(found.is_none_or(|found| *found == batch[HEADER_BYTES..]));
                }
            }
        }
    }
}
