//! File I/O, free-space watermarks and blocking work for Inkfast's servers.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! A [`Disk`] is one flat directory of files. Written bytes are durable only after
//! [`DiskFile::sync_data`], and the creation, removal or renaming of a file only after
//! [`Disk::sync_names`].
//!
//! | implementation | purpose |
//! |---|---|
//! | [`OsDisk`] | a directory in the file system |
//! | `MemoryDisk` | with the feature `test-disk`: drops unsynced changes in a simulated power loss, and injects errors |
//! | [`Overlay`] | a copy-on-write view of another disk, which keeps all changes in memory |
//!
//! All calls block. An [`Executor`] decides which thread makes them. [`Disks`] selects the disks and the
//! executor of a server.
//!
//! The crate requires Unix. It contains the servers' Linux-only system calls, each with a portable fallback.

use std::io;
use std::sync::Arc;

use rustix::io::Errno;

mod disks;
mod executor;
mod free_space;
mod os;
mod overlay;
#[cfg(any(test, feature = "test-disk"))]
mod test_disk;

pub use disks::{DiskFactory, Disks};
pub use executor::Executor;
pub use free_space::{MinFree, SpaceLevel, Watermarks, parse_bytes};
pub use os::{HUGE_PAGE_BYTES, HugeBuffer, OsDisk, boot_id, evict_from_cache};
pub use overlay::Overlay;
#[cfg(any(test, feature = "test-disk"))]
pub use test_disk::{HangingSyncs, MemoryDisk, Unsynced};

/// The alignment of [`DiskFile::write_blocks`]: a multiple of the common sector sizes.
pub const BLOCK_BYTES: usize = 4096;

/// The file that [`test_write`] writes.
pub const PROBE_FILE: &str = ".probe";

/// Writes and syncs a byte. Without a write, an idle server would not notice that its disk fails or hangs. A full
/// disk is no error.
pub fn test_write(disk: &dyn Disk) -> io::Result<()> {
    let file = match disk.open(PROBE_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(PROBE_FILE),
        opened => opened,
    };
    let written = file.and_then(|file| file.write_at(0, b"\n").and_then(|()| file.sync_data()));
    written.or_else(|error| if is_shortage(&error) { Ok(()) } else { Err(error) })
}

/// A flat directory of files.
///
/// All calls block. A directory change (create, remove, rename) is durable once `sync_names` has
/// returned. Until then, a power loss may undo any number of the most recent changes.
pub trait Disk: Send + Sync {
    /// Opens a file for reading and writing. Fails with `NotFound` if it does not exist.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates an empty file and opens it. Fails with `AlreadyExists` if the file exists.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Lists the names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Removes a file. Open handles of the file stay readable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Renames a file atomically, replacing any file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Returns a number that identifies the file for as long as it exists, such as its inode.
    ///
    /// Fails with `NotFound` if there is no such file, or if the directory itself was removed or
    /// replaced.
    fn file_id(&self, name: &str) -> io::Result<u64>;
    /// Makes all directory changes durable. After an error, any of them may be lost.
    fn sync_names(&self) -> io::Result<()>;
    /// Returns the capacity and the free space of the file system.
    fn space(&self) -> io::Result<Space>;

    /// Locks a file for as long as the disk is open, and creates it if it is missing. Fails with
    /// `ResourceBusy` while another process holds the lock.
    ///
    /// On a network file system, this excludes other machines, which the lock of the directory does not. The default
    /// implementation does nothing, which suits disks that no other process can open.
    fn lock_file(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether a file of this name exists.
    fn exists(&self, name: &str) -> io::Result<bool> {
        match self.open(name) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// The capacity and the free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Identifies the file system while this process runs.
    pub device: u64,
    /// The size of the file system.
    pub capacity_bytes: u64,
    /// The bytes that can still be written.
    pub free_bytes: u64,
}

/// The outcome of [`DiskFile::try_read_at`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residency {
    /// The page cache had all bytes.
    Read,
    /// It lacked some, and the system has begun to fetch them.
    Fetching,
    /// Nothing has happened. An ordinary read returns the bytes, or the error.
    Unknown,
}

/// One open file. All calls block, except for [`try_read_at`](Self::try_read_at).
pub trait DiskFile: Send + Sync {
    /// Fills the buffer, starting at `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Fills the buffer if that needs no wait for the disk.
    fn try_read_at(&self, _offset: u64, _buffer: &mut [u8]) -> Residency {
        Residency::Unknown
    }
    /// Reads at `offset`, and returns the number of bytes read. The read is short only at the end of
    /// the file, and the rest of the buffer is then unspecified.
    ///
    /// The read bypasses the page cache. Without direct I/O, the range is [evicted](Self::forget)
    /// before and after the read instead. The offset, and the length and address of the buffer,
    /// must be multiples of [`BLOCK_BYTES`].
    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        read_uncached(self, offset, buffer)
    }
    /// Writes all bytes at `offset`, and extends the file if needed. After an error, some of them
    /// may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes all bytes at `offset` and makes them and the file's new length durable. Uses direct
    /// I/O where possible. The offset, and the length and address of the bytes, must be multiples
    /// of [`BLOCK_BYTES`].
    ///
    /// An error means the same as for [`sync_data`](Self::sync_data).
    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Preallocates disk space for this range, without changing the length of the file.
    ///
    /// Fails with `StorageFull` or `QuotaExceeded` if there is no space. Where preallocation is
    /// unsupported, the call succeeds, and the write fails instead. The call also opens the file
    /// descriptor that [`write_blocks`](Self::write_blocks) needs, so that a shortage of descriptors
    /// is detected before anything is written.
    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()>;
    /// Evicts this range from the page cache, so that the next read comes from the disk. This is
    /// only a hint, and has no effect on systems other than Linux.
    fn forget(&self, offset: u64, bytes: u64);
    /// Makes reads through this handle fetch only the pages that they ask for. This is only a hint, and has no effect
    /// on systems other than Linux.
    fn disable_read_ahead(&self) {}
    /// Syncs the file and [evicts](Self::forget) it from the page cache, so that reads return what is on
    /// the disk. Call it when reopening a file that is read through the cache.
    ///
    /// After a failed fsync, the cache may hold pages that never reached the disk. A restarted process
    /// would mistake them for durable data.
    fn drop_lost_pages(&self) -> io::Result<()> {
        // Dirty pages cannot be evicted.
        self.sync_data()?;
        self.forget(0, self.len_bytes()?.max(1));
        Ok(())
    }
    /// Returns the length of the file.
    fn len_bytes(&self) -> io::Result<u64>;
    /// Returns the disk space that the file occupies, which is less than its length if it is sparse.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len_bytes()
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// Makes the contents and the length durable (fsync).
    ///
    /// After an error, everything written since the last successful sync may be permanently lost,
    /// even if a later sync succeeds: the kernel may have dropped the dirty pages. Do not retry.
    fn sync_data(&self) -> io::Result<()>;
}

/// Reads as [`DiskFile::read_blocks`] does where the page cache cannot be bypassed.
fn read_uncached<F: DiskFile + ?Sized>(
    file: &F,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<usize> {
    let bytes_to_end = file.len_bytes()?.saturating_sub(offset);
    let bytes_to_read = usize::try_from(bytes_to_end)
        .map_or(buffer.len(), |bytes_to_end| bytes_to_end.min(buffer.len()));
    if bytes_to_read == 0 {
        return Ok(0);
    }

    // `forget` evicts the range from the page cache: first so that the read reaches the disk, and then so that the read
    // leaves nothing cached.
    file.forget(offset, bytes_to_read as u64);
    let read = file.read_at(offset, &mut buffer[..bytes_to_read]);
    file.forget(offset, bytes_to_read as u64);
    read.map(|()| bytes_to_read)
}

/// Returns whether a call failed only because the disk or a quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether a call failed with the general I/O error, `EIO`.
pub fn is_io_failure(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Formats a disk error, and adds the next step if the file system may need a new mount.
pub fn describe(error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            "; the kernel may have remounted the disk after an error: check it, and mount it again"
        }
        _ if is_io_failure(error) => {
            "; the disk has failed, or its file system has shut down after an error: check it, and mount it again"
        }
        _ => "",
    };
    format!("{error}{advice}")
}

/// Returns whether a call failed because of a shortage that may be temporary: of disk space, file
/// descriptors or memory.
pub fn is_shortage(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    is_full(error) || matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_disks_conform() {
        check_conformance(&MemoryDisk::new());
        check_conformance(&Overlay::new(Arc::new(MemoryDisk::new())));
        let dir = tempfile::tempdir().unwrap();
        check_conformance(&OsDisk::open(&dir.path().join("not/yet/there")).unwrap());
        check_conformance(&OsDisk::open(&dir.path().join("buffered")).unwrap().with_buffered_io());
    }

    fn check_conformance(disk: &dyn Disk) {
        assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        assert!(!disk.exists("a").unwrap());
        assert_eq!(disk.open("a").err().unwrap().kind(), io::ErrorKind::NotFound);
        assert_eq!(disk.remove("a").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(disk.rename("a", "b").unwrap_err().kind(), io::ErrorKind::NotFound);

        let file = disk.create("b").unwrap();
        assert_eq!(disk.create("b").err().unwrap().kind(), io::ErrorKind::AlreadyExists);
        check_blocks(&*file);
        check_reads_and_writes(&*file);

        disk.create("a").unwrap().write_at(0, b"old").unwrap();
        assert_eq!(disk.list().unwrap(), ["a", "b"]);
        assert!(disk.exists("a").unwrap());
        let id = disk.file_id("b").unwrap();
        assert_ne!(disk.file_id("a").unwrap(), id);
        disk.rename("b", "a").unwrap();
        assert_eq!(disk.file_id("a").unwrap(), id);
        assert_eq!(disk.file_id("b").unwrap_err().kind(), io::ErrorKind::NotFound);
        disk.sync_names().unwrap();
        assert_eq!(disk.list().unwrap(), ["a"]);
        assert_eq!(disk.open("a").unwrap().len_bytes().unwrap(), 5);
        disk.remove("a").unwrap();
        assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        let mut byte = [9];
        file.read_at(3, &mut byte).unwrap();
        assert_eq!(&byte, b"a", "an open handle survives the removal");

        let space = disk.space().unwrap();
        assert!(space.free_bytes <= space.capacity_bytes && space.capacity_bytes > 0, "{space:?}");
        assert_eq!(disk.space().unwrap().device, space.device);
    }

    /// Mixes block I/O with ordinary reads and writes. Leaves the file empty.
    fn check_blocks(file: &dyn DiskFile) {
        let mut buffer = HugeBuffer::new(3 * BLOCK_BYTES).unwrap();
        let blocks = &mut buffer.bytes_mut()[..3 * BLOCK_BYTES];
        file.reserve(0, blocks.len() as u64).unwrap();
        assert_eq!(file.len_bytes().unwrap(), 0);
        for (offset, byte) in [(0, 1), (BLOCK_BYTES, 2), (0, 3)] {
            blocks.fill(byte);
            file.write_blocks(offset as u64, &blocks[..BLOCK_BYTES]).unwrap();
            let mut last = [0];
            file.read_at((offset + BLOCK_BYTES - 1) as u64, &mut last).unwrap();
            assert_eq!(last, [byte]);
        }
        blocks.fill(0);
        let read = file.read_blocks(0, blocks).unwrap();
        assert_eq!(blocks[..read], [[3; BLOCK_BYTES], [2; BLOCK_BYTES]].concat());
        file.set_len(0).unwrap();
    }

    /// Leaves 5 bytes in an empty file: three zeros, `a` and a zero.
    fn check_reads_and_writes(file: &dyn DiskFile) {
        assert_eq!(file.len_bytes().unwrap(), 0);
        file.write_at(3, b"abc").unwrap();
        file.write_at(4, b"x").unwrap();
        file.sync_data().unwrap();
        let mut buffer = [9; 6];
        file.forget(1, 3);
        file.read_at(0, &mut buffer).unwrap();
        assert_eq!(&buffer, b"\0\0\0axc");

        let mut blocks = vec![9; 3 * BLOCK_BYTES];
        let start = blocks.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut blocks[start..start + 2 * BLOCK_BYTES];
        assert_eq!(file.read_blocks(0, blocks).unwrap(), 6);
        assert_eq!(blocks[..6], *b"\0\0\0axc");
        assert_eq!(file.read_blocks(BLOCK_BYTES as u64, blocks).unwrap(), 0);
        file.write_at(BLOCK_BYTES as u64, b"end").unwrap();
        assert_eq!(file.read_blocks(0, blocks).unwrap(), BLOCK_BYTES + 3);
        assert_eq!(blocks[BLOCK_BYTES..][..3], *b"end");

        file.set_len(6).unwrap();
        let past_end = file.read_at(1, &mut buffer).unwrap_err();
        assert_eq!(past_end.kind(), io::ErrorKind::UnexpectedEof);
        file.set_len(4).unwrap();
        file.set_len(5).unwrap();
        assert_eq!(file.len_bytes().unwrap(), 5);
        file.read_at(3, &mut buffer[..2]).unwrap();
        assert_eq!(&buffer[..2], b"a\0");
    }
}
