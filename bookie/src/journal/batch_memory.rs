//! Reusable buffers in which batches are encoded and written.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::buffer::{HUGE_PAGE_BYTES, HugeBuffer};
use super::limits::BATCH_BYTES_MAX;

/// How many buffers are used again: one batch is written while the store takes the one before.
const KEPT_MAX: usize = 2;
/// A longer buffer, for an entry of several megabytes, is used only once.
const KEPT_BYTES_MAX: usize = BATCH_BYTES_MAX + HUGE_PAGE_BYTES;

/// A batch up to this size is copied if all other buffers are in use. That is cheaper than zeroing a new huge page.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// The buffers of the latest batches.
#[derive(Default)]
pub(super) struct BatchMemory(Vec<Arc<BatchBuffer>>);

/// The memory of one batch.
pub(super) struct BatchBuffer {
    memory: HugeBuffer,
    len: usize,
}

/// A batch that is written. Its buffer is free again when this is dropped.
struct WrittenBatch(Arc<BatchBuffer>);

impl BatchMemory {
    /// Returns a buffer of this length. It may have the contents of an earlier batch.
    pub(super) fn take(&mut self, len: usize) -> io::Result<BatchBuffer> {
        if len <= KEPT_BYTES_MAX
            && let Some(index) = self.0.iter().rposition(is_free)
            && let Some(buffer) = Arc::into_inner(self.0.remove(index))
        {
            return Ok(BatchBuffer { len, ..buffer });
        }
        Ok(BatchBuffer { memory: HugeBuffer::new(len.max(KEPT_BYTES_MAX))?, len })
    }

    /// Returns the bytes of a buffer and uses it again once they are dropped.
    pub(super) fn lend(&mut self, buffer: BatchBuffer) -> Bytes {
        let buffer = Arc::new(buffer);
        let should_keep = self.0.len() < KEPT_MAX && buffer.len <= KEPT_BYTES_MAX;
        if should_keep {
            // The buffer is the last free one if it fills the pool, and all others in the pool are still lent.
            let is_last_free = self.0.len() == KEPT_MAX - 1 && !self.0.iter().any(is_free);
            self.0.push(Arc::clone(&buffer));
            // If we lent the last free buffer, the next batch might need a new one. Copying a small batch is cheaper.
            if is_last_free && buffer.len <= COPIED_BYTES_MAX {
                return Bytes::copy_from_slice(buffer.bytes());
            }
        }
        Bytes::from_owner(WrittenBatch(buffer))
    }
}

fn is_free(buffer: &Arc<BatchBuffer>) -> bool {
    Arc::strong_count(buffer) == 1
}

impl BatchBuffer {
    /// Returns the batch, followed by this many zeros. With any zeros, the total must be at most [`KEPT_BYTES_MAX`].
    pub(super) fn followed_by_zeros(&mut self, zero_bytes: usize) -> &[u8] {
        let bytes = &mut self.memory.bytes_mut()[..self.len + zero_bytes];
        bytes[self.len..].fill(0);
        bytes
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory.bytes_mut()[..self.len]
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }
}

impl AsRef<[u8]> for WrittenBatch {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_used_again_only_after_its_batch_was_dropped() {
        let mut memory = BatchMemory::default();
        let (mut batches, large) = (Vec::new(), COPIED_BYTES_MAX + 1);
        for (byte, len) in [(1, 10), (2, KEPT_BYTES_MAX + 1), (3, large), (4, large)] {
            let mut buffer = memory.take(len).unwrap();
            buffer.bytes_mut().fill(byte);
            batches.push(memory.lend(buffer));
        }
        assert!(batches.iter().map(|batch| batch[0]).eq(1..=4));
        drop(batches);
        let earlier = [(); 3].map(|()| memory.take(KEPT_BYTES_MAX).unwrap().bytes()[0]);
        assert_eq!(earlier, [3, 1, 0]);
    }

    #[test]
    fn small_batches_need_no_new_buffer_while_the_store_lags() {
        let mut memory = BatchMemory::default();
        let write = |byte| {
            let mut buffer = memory.take(10).unwrap();
            let earlier = std::mem::replace(&mut buffer.bytes_mut()[0], byte);
            (earlier, memory.lend(buffer))
        };
        let batches = [1, 2, 3, 4].map(write);
        assert_eq!(
            batches.map(|(earlier, batch)| (earlier, batch[0])),
            [(0, 1), (0, 2), (2, 3), (3, 4)]
        );
    }
}
