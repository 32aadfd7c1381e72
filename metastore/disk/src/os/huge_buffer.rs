//! Memory for large reads and writes.

use std::io;

use memmap2::MmapMut;

use super::system;

/// The size of a huge page, and the alignment of a [`HugeBuffer`].
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A buffer for large reads and writes, backed by huge pages where the system has them.
///
/// Ordinary pages reach the device as a scatter list, which can halve its throughput. The buffer is slow to
/// create, so reuse it. Only the pages that were touched occupy memory.
#[derive(Debug)]
pub struct HugeBuffer {
    memory: MmapMut,
    start: usize,
}

impl HugeBuffer {
    /// Creates a zeroed buffer of at least this size.
    pub fn new(bytes: usize) -> io::Result<Self> {
        let memory = MmapMut::map_anon(bytes.next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES)?;
        system::request_huge_pages(&memory);
        Ok(Self { start: memory.as_ptr().align_offset(HUGE_PAGE_BYTES), memory })
    }

    /// Returns the contents.
    pub fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    /// Returns the contents for writing.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}
