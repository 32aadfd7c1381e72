//! The file `incarnation` of a data directory: how often the bookie has started with it, and which
//! process used it last.
//!
//! The file has two identical blocks, of which either is sufficient:
//!
//! | bytes | contents |
//! |---|---|
//! | 8 | the incarnation, little-endian |
//! | 4 | the CRC32C of that |
//! | 16 | the id of the process |
//! | 16 | the boot id |
//! | 8, 8 | the device and the inode of this file |
//! | 4 | the CRC32C of all preceding bytes |
//!
//! The metastore knows the incarnation too. If the one in the directory is lower, the directory was rolled
//! back. A corrupt or missing file therefore counts as 0. A file of an early release has only the first 12 bytes.
//!
//! The rest distinguishes a restart from the start of a copy. The directory is locked while in use, so if this
//! is the same file that a process wrote since the last boot, that process has exited. A copy has a different
//! inode or device, and another machine has a different boot id. Without a boot id, as on macOS, the rest is
//! omitted, and a bookie that restarts after a crash waits for its old lease to expire.
//!
//! The boot id, the device and the inode together are the file's *place*.

use std::io;

use inkfast_disk::{BLOCK_BYTES, Disk, boot_id};
use uuid::Uuid;

use super::identity::{INCARNATION_FILE as FILE, NEW_FILE, replace_file};
use super::numbers::{BYTES, decode};

const BYTES_WITH_PROCESS: usize = 64;
const COPIES_AT: [u64; 2] = [0, BLOCK_BYTES as u64];

/// Reads the incarnation of a directory. Blocks.
pub(super) fn read(disk: &dyn Disk) -> io::Result<u64> {
    let mut incarnation = 0;
    for offset in COPIES_AT {
        let mut contents = [0; BYTES];
        match disk.open(FILE).and_then(|file| file.read_at(offset, &mut contents)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            // A truncated copy is not an error. Like a corrupt one, it decodes as 0.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => read?,
        }
        // A damaged copy counts as 0, so the maximum is the value of an intact one.
        incarnation = incarnation.max(decode(contents));
    }
    Ok(incarnation)
}

/// Returns the process that last used the directory, if it has certainly exited. The caller has locked
/// the directory. Blocks.
pub(super) fn ended_process(disk: &dyn Disk) -> Option<Uuid> {
    let file = disk.open(FILE).ok()?;
    // This id consists of the boot id, the device and the inode.
    let current_file_id = place(disk, FILE)?;
    COPIES_AT.iter().find_map(|offset| {
        let mut contents = [0; BYTES_WITH_PROCESS];
        file.read_at(*offset, &mut contents).ok()?;
        let (fields, checksum) = contents.split_last_chunk()?;
        if crc32c::crc32c(fields).to_le_bytes() != *checksum {
            return None;
        }

        // If the process wrote this very file since the last boot, it held the lock that we hold now.
        let after_incarnation = &fields[BYTES..];
        let (process, recorded_file_id) = after_incarnation.split_first_chunk()?;
        if recorded_file_id == current_file_id { Some(Uuid::from_bytes(*process)) } else { None }
    })
}

/// Replaces the incarnation of a directory and the process that uses it, durably. Blocks.
pub(super) fn write(disk: &dyn Disk, incarnation: u64, process: Uuid) -> io::Result<()> {
    replace_file(disk, FILE, || {
        let mut contents = incarnation.to_le_bytes().to_vec();
        contents.extend(crc32c::crc32c(&contents).to_le_bytes());
        // The place is the boot id, the device and the inode. The temporary file keeps them when it is renamed.
        if let Some(place) = place(disk, NEW_FILE) {
            contents.extend(process.as_bytes());
            contents.extend(place);
            contents.extend(crc32c::crc32c(&contents).to_le_bytes());
        }

        // The second copy starts in its own block, so that one bad block cannot destroy both.
        let copy = contents.clone();
        contents.resize(BLOCK_BYTES, 0);
        contents.extend(copy);
        contents
    })
}

/// Returns an id of the file that is unique across machines and valid until the next boot, or `None` if the
/// system provides none.
fn place(disk: &dyn Disk, name: &str) -> Option<Vec<u8>> {
    let boot = Uuid::parse_str(&boot_id()?).ok()?;
    let file_system = disk.space().ok()?.device;
    let file = disk.file_id(name).ok()?;
    Some([&boot.as_bytes()[..], &file_system.to_le_bytes(), &file.to_le_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use inkfast_disk::MemoryDisk;

    use super::*;

    #[test]
    fn an_incarnation_without_a_sound_copy_counts_as_the_lowest() {
        let disk = MemoryDisk::new();
        assert_eq!(read(&disk).unwrap(), 0);
        for incarnation in [7, u64::MAX] {
            write(&disk, incarnation, Uuid::nil()).unwrap();
            assert_eq!(read(&disk).unwrap(), incarnation);
        }
        disk.flip_bit(FILE, 3, 1);
        assert_eq!(read(&disk).unwrap(), u64::MAX);
        disk.flip_bit(FILE, BLOCK_BYTES + 3, 1);
        assert_eq!(read(&disk).unwrap(), 0);
        disk.open(FILE).unwrap().set_len(5).unwrap();
        assert_eq!(read(&disk).unwrap(), 0);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a boot id")]
    fn a_process_has_certainly_ended_only_if_this_is_its_file() {
        let disk = MemoryDisk::new();
        assert_eq!(ended_process(&disk), None);
        for process in [5, 6].map(Uuid::from_u128) {
            write(&disk, 1, process).unwrap();
            assert_eq!(ended_process(&disk), Some(process));
        }
        let copy = disk.copy();
        assert_eq!((read(&copy).unwrap(), ended_process(&copy)), (1, None));
        write(&copy, 2, Uuid::from_u128(7)).unwrap();
        assert_eq!(ended_process(&copy), Some(Uuid::from_u128(7)));

        disk.flip_bit(FILE, 20, 1);
        assert_eq!(ended_process(&disk), Some(Uuid::from_u128(6)));
        disk.flip_bit(FILE, BLOCK_BYTES + 20, 1);
        assert_eq!((read(&disk).unwrap(), ended_process(&disk)), (1, None));
    }

    #[test]
    fn a_file_of_an_older_program_names_no_process() {
        let disk = MemoryDisk::new();
        write(&disk, 7, Uuid::from_u128(5)).unwrap();
        let mut older = [0; BLOCK_BYTES + BYTES];
        let file = disk.open(FILE).unwrap();
        file.read_at(0, &mut older[..BYTES]).unwrap();
        older.copy_within(..BYTES, BLOCK_BYTES);
        file.set_len(0).unwrap();
        file.write_at(0, &older).unwrap();
        assert_eq!((read(&disk).unwrap(), ended_process(&disk)), (7, None));
    }
}
