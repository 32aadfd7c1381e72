//! Numbers that a data directory keeps because a restored metastore may have forgotten them.
//!
//! Each has a hidden file: 8 bytes, little-endian, and their CRC32C. A missing or
//! corrupt file counts as 0.

use std::io;

use inkfast_disk::Disk;

use super::identity::replace_file;

/// The length of a number with its checksum.
pub(super) const BYTES: usize = 12;

/// The file of a number.
#[derive(Clone, Copy)]
pub(crate) struct NumberFile(&'static str);

/// The newest generation of the metastore that the bookie knows. Each restore raises it, and a bookie that
/// restarts must not go back to members from before.
pub(super) const GENERATION: NumberFile = NumberFile(".metastore-generation");
/// While the directory is in limbo, the first ledger that cannot have lost entries.
pub(super) const LIMBO_END: NumberFile = NumberFile(".incomplete-below");
/// The revision that the bookie had seen when it found that the metastore lacked it.
pub(crate) const REFUSED_ROLLBACK: NumberFile = NumberFile(".refused-rollback");
/// The revision that the bookie had seen when another one found that about the metastore that it followed.
pub(crate) const FOLLOWED_ROLLBACK: NumberFile = NumberFile(".followed-rollback");
/// An id above all ledgers whose tombstones the directory has forgotten.
pub(crate) const FORGOTTEN_BELOW: NumberFile = NumberFile(".forgotten-below");
/// A revision from which on the catalog records the deletions of all these ledgers.
pub(crate) const FORGOTTEN_AT: NumberFile = NumberFile(".forgotten-at");

impl NumberFile {
    /// Reads the number. Blocks.
    pub(crate) fn read(self, disk: &dyn Disk) -> u64 {
        let mut contents = [0; BYTES];
        let read = disk.open(self.0).and_then(|file| file.read_at(0, &mut contents));
        read.map_or(0, |()| decode(contents))
    }

    /// Returns whether the file exists and has no valid number. Blocks.
    pub(crate) fn is_unreadable(self, disk: &dyn Disk) -> bool {
        self.read(disk) == 0 && disk.list().is_ok_and(|names| names.iter().any(|it| it == self.0))
    }

    /// Reads a number that is an upper bound. If its file is corrupt, no bound is known. Blocks.
    pub(crate) fn read_bound(self, disk: &dyn Disk) -> u64 {
        if self.is_unreadable(disk) { u64::MAX } else { self.read(disk) }
    }

    /// Writes a number durably, unless the file has one that is at least as high. Blocks.
    pub(crate) fn raise(self, disk: &dyn Disk, number: u64) -> io::Result<()> {
        if number <= self.read(disk) {
            return Ok(());
        }
        let number = number.to_le_bytes();
        replace_file(disk, self.0, || {
            [&number[..], &crc32c::crc32c(&number).to_le_bytes()].concat()
        })
    }

    /// Removes the file durably. Blocks.
    pub(super) fn remove(self, disk: &dyn Disk) -> io::Result<()> {
        match disk.remove(self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_names(),
        }
    }
}

/// Decodes a number with its checksum. A corrupt one counts as 0.
pub(super) fn decode(contents: [u8; BYTES]) -> u64 {
    match contents.split_first_chunk() {
        Some((number, checksum)) if crc32c::crc32c(number).to_le_bytes() == *checksum => {
            u64::from_le_bytes(*number)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use inkfast_disk::MemoryDisk;

    use super::*;

    #[test]
    fn a_directory_never_goes_back_to_an_earlier_generation() {
        let disk = MemoryDisk::new();
        assert_eq!(GENERATION.read(&disk), 0);
        GENERATION.raise(&disk, 0).unwrap();
        assert!(disk.list().unwrap().is_empty(), "nothing is written before the first restore");
        for (generation, expected) in [(7, 7), (6, 7), (9, 9)] {
            GENERATION.raise(&disk, generation).unwrap();
            assert_eq!(GENERATION.read(&disk), expected);
        }
        disk.flip_bit(GENERATION.0, 3, 1);
        assert_eq!(GENERATION.read(&disk), 0);
        GENERATION.raise(&disk, 9).unwrap();
        assert_eq!(GENERATION.read(&disk), 9);
    }

    #[test]
    fn a_corrupt_file_differs_from_a_missing_one() {
        let disk = MemoryDisk::new();
        assert!(!LIMBO_END.is_unreadable(&disk));
        LIMBO_END.raise(&disk, 7).unwrap();
        assert!(!LIMBO_END.is_unreadable(&disk));
        disk.flip_bit(LIMBO_END.0, 3, 1);
        assert!(LIMBO_END.is_unreadable(&disk));
    }
}
