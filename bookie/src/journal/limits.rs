//! The limits of the journal, and the relations between them.

use inkfast_disk::{BLOCK_BYTES, Space};

use super::record::{self, PAYLOAD_BYTES_MAX};

/// The maximum size of one append in the journal, including record headers.
pub const APPEND_BYTES_MAX: usize = record::HEADER_BYTES + PAYLOAD_BYTES_MAX;
/// Appends are added to a batch until it reaches this size.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// The queue is full once its appends reach this size.
pub const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The size of a full journal file. Small disks use smaller files.
pub const JOURNAL_FILE_BYTES_MAX: u32 = 256 << 20;
/// The length of a full file on the smallest disk.
const FILE_BYTES_LEAST: u32 = 8 << 20;
/// Files are made so small that a disk has space for at least this many.
const FILES_LEAST: u64 = 64;
/// The longest header of a file. It bounds how many earlier files a header lists.
pub(super) const FILE_HEADER_BYTES_MAX: usize = 1 << 20;

// An empty file takes any batch, though that may make it longer than a full one. No offset
// overflows then.
const _: () = assert!(
    BATCH_BYTES_MAX + PAYLOAD_BYTES_MAX + FILE_HEADER_BYTES_MAX + 2 * BLOCK_BYTES
        <= JOURNAL_FILE_BYTES_MAX as usize
);

/// Returns the length of a full file on this disk. Space is reclaimed by whole files, so a
/// small disk needs small ones.
pub(crate) fn full_file_bytes(space: Space) -> u32 {
    let share = u32::try_from(space.capacity_bytes / FILES_LEAST).unwrap_or(u32::MAX);
    share.clamp(FILE_BYTES_LEAST, JOURNAL_FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_has_small_files() {
        let bytes = |capacity_bytes| full_file_bytes(Space { capacity_bytes, ..Space::default() });
        assert_eq!([0, 1 << 30, 4 << 30].map(bytes), [8 << 20, 16 << 20, 64 << 20]);
        assert_eq!([16 << 30, 1 << 44, u64::MAX].map(bytes), [JOURNAL_FILE_BYTES_MAX; 3]);
    }
}
