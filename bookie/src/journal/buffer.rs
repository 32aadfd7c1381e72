//! Memory aligned for direct I/O.

use bytes::Bytes;
use inkfast_disk::BLOCK_BYTES;
pub(super) use inkfast_disk::{HUGE_PAGE_BYTES, HugeBuffer};

/// A buffer whose address is a multiple of [`BLOCK_BYTES`]. Its bytes never move.
pub(super) struct AlignedBuffer {
    memory: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    /// Creates a buffer of zeros.
    pub(super) fn zeros(bytes: usize) -> Self {
        let mut memory = vec![0; bytes + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory.truncate(start + bytes);
        Self { memory, start }
    }

    /// Copies bytes, and appends zeros up to the end of a block.
    pub(super) fn padded(bytes: &[u8]) -> Self {
        let mut buffer = Self::zeros(bytes.len().next_multiple_of(BLOCK_BYTES));
        buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        buffer
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }

    /// Converts the buffer without a copy. The result occupies [`BLOCK_BYTES`] more than its
    /// length.
    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from(self.memory).slice(self.start..)
    }
}
