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
        let is_free = |buffer: &Arc<BatchBuffer>| Arc::strong_count(buffer) == 1;
        if len <= KEPT_BYTES_MAX
            && let Some(index) = self.0.iter().rposition(is_free)
            && let Some(buffer) = Arc::into_inner(self.0.remove(index))
        {
            return Ok(BatchBuffer { len, ..buffer });
        }
        Ok(BatchBuffer { memory: HugeBuffer::new(len.max(KEPT_BYTES_MAX))?, len })
    }

    /// Returns the bytes of a buffer without a copy, and uses it again once they are dropped.
    pub(super) fn lend(&mut self, buffer: BatchBuffer) -> Bytes {
        let buffer = Arc::new(buffer);
        if self.0.len() < KEPT_MAX && buffer.len <= KEPT_BYTES_MAX {
            self.0.push(Arc::clone(&buffer));
        }
        Bytes::from_owner(WrittenBatch(buffer))
    }
}

impl BatchBuffer {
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
        let mut batches = Vec::new();
        for (byte, len) in [(1, 10), (2, KEPT_BYTES_MAX + 1), (3, 10), (4, 10)] {
            let mut buffer = memory.take(len).unwrap();
            buffer.bytes_mut().fill(byte);
            batches.push(memory.lend(buffer));
        }
        assert!(batches.iter().map(|batch| batch[0]).eq(1..=4));
        drop(batches);
        let earlier = [(); 3].map(|()| memory.take(KEPT_BYTES_MAX).unwrap().bytes()[0]);
        assert_eq!(earlier, [3, 1, 0]);
    }
}
