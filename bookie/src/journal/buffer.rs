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
    /// Creates an empty buffer that holds up to `capacity` bytes.
    pub(super) fn new(capacity: usize) -> Self {
        let mut memory: Vec<u8> = Vec::with_capacity(capacity + BLOCK_BYTES);
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory.resize(start, 0);
        Self { memory, start }
    }

    /// Creates a buffer of zeros.
    pub(super) fn zeros(bytes: usize) -> Self {
        let mut memory = vec![0; bytes + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory.truncate(start + bytes);
        Self { memory, start }
    }

    /// Appends bytes. Panics beyond the capacity.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.check_capacity(bytes.len());
        self.memory.extend_from_slice(bytes);
    }

    /// Appends zeros up to a multiple of `alignment`.
    pub(super) fn pad(&mut self, alignment: usize) {
        let len = self.bytes().len();
        let zeros = len.next_multiple_of(alignment) - len;
        self.check_capacity(zeros);
        self.memory.resize(self.memory.len() + zeros, 0);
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

    /// Growing the vector would move the bytes to an address that is not aligned.
    fn check_capacity(&self, more_bytes: usize) {
        let fits = self.memory.len() + more_bytes <= self.memory.capacity();
        assert!(fits, "the buffer is too small");
    }
}
