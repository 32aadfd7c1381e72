//! A file of the operating system, with direct I/O and a fallback to buffered I/O.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::system;
use crate::{BLOCK_BYTES, DiskFile, Residency, read_uncached};

/// Whether the files of a directory use direct I/O. Once disabled, it stays disabled.
#[derive(Debug)]
pub(super) struct DirectIo {
    dir: PathBuf,
    is_enabled: AtomicBool,
}

impl DirectIo {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), is_enabled: system::HAS_DIRECT_IO.into() }
    }

    /// Returns whether direct I/O was enabled until now.
    pub(super) fn disable(&self) -> bool {
        self.is_enabled.swap(false, Ordering::Relaxed)
    }

    /// Runs a direct operation. Returns `None` if the caller must use buffered I/O instead.
    ///
    /// Only `EINVAL` leads to the fallback: the file system has no direct I/O, or needs a larger alignment.
    /// Any other error may be a failed sync, and must reach the caller.
    fn attempt<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return Ok(None);
        }
        match operation() {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                // Several operations may be refused at the same time. Only the first of them logs the warning.
                let was_enabled = self.disable();
                if was_enabled {
                    let dir = self.dir.display();
                    tracing::warn!(%dir, %error, "direct I/O refused, using buffered I/O with fsync");
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

pub(super) struct OsFile {
    file: File,
    direct_io: Arc<DirectIo>,
    /// A second descriptor for direct, durable writes. It is opened on first use.
    direct_writer: OnceLock<File>,
}

impl OsFile {
    pub(super) const fn new(file: File, direct_io: Arc<DirectIo>) -> Self {
        Self { file, direct_io, direct_writer: OnceLock::new() }
    }

    fn direct_writer(&self) -> io::Result<&File> {
        if let Some(file) = self.direct_writer.get() {
            return Ok(file);
        }
        let file = system::open_direct_writer(&self.file)?;
        Ok(self.direct_writer.get_or_init(|| file))
    }
}

impl DiskFile for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> Residency {
        system::try_read_at(&self.file, offset, buffer)
    }

    /// Reads with direct I/O if possible, and otherwise with buffered I/O. Returns the number of bytes read.
    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        // Each direct read opens its own descriptor: reads are large, so keeping one open gains little. An error of
        // that open is ignored, because the buffered descriptor can still serve the read.
        if let Ok(Some(file)) = self.direct_io.attempt(|| system::open_direct_reader(&self.file))
            && let Some(bytes_read) =
                self.direct_io.attempt(|| read_direct(&file, offset, buffer))?
        {
            return Ok(bytes_read);
        }
        read_uncached(self, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.direct_io.attempt(|| self.direct_writer()?.write_all_at(bytes, offset))?.is_some() {
            return Ok(());
        }
        // All bytes are written again, so nothing depends on how far a refused write got.
        self.write_at(offset, bytes)?;
        self.sync_data()
    }

    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.direct_io.attempt(|| self.direct_writer())?;
        system::preallocate(&self.file, offset, bytes)
    }

    fn forget(&self, offset: u64, bytes: u64) {
        let _ = system::evict(&self.file, offset, Some(bytes));
    }

    fn disable_read_ahead(&self) {
        system::disable_read_ahead(&self.file);
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        // The unit is 512 bytes, regardless of the file system's block size (stat(2)).
        Ok(self.file.metadata()?.blocks() * 512)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        // On macOS, the standard library calls `fcntl(F_FULLFSYNC)` for this and for `sync_all`, and never falls
        // back to `fsync`, which would leave the data in the drive's cache.
        self.file.sync_data()
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
fn read_direct(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled_bytes = 0;
    // A partial block means the end of the file.
    while filled_bytes < buffer.len() && filled_bytes.is_multiple_of(BLOCK_BYTES) {
        match file.read_at(&mut buffer[filled_bytes..], offset + filled_bytes as u64) {
            Ok(0) => break,
            Ok(bytes) => filled_bytes += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled_bytes)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::HugeBuffer;

    fn os_file(file: File) -> OsFile {
        OsFile::new(file, Arc::new(DirectIo::new(Path::new("test"))))
    }

    fn is_direct(file: &OsFile) -> bool {
        file.direct_io.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns whether the file system of temporary files refuses a direct write. Some, such as tmpfs, accept
    /// any alignment.
    fn is_refused(offset: u64, bytes: &[u8]) -> bool {
        let file = system::open_direct_writer(&tempfile::tempfile().unwrap());
        file.and_then(|file| file.write_all_at(bytes, offset)).is_err()
    }

    #[test]
    fn direct_writes_sync_the_data_but_not_the_modification_time() {
        let writer = match system::open_direct_writer(&tempfile::tempfile().unwrap()) {
            // Before Linux 6.6, tmpfs has no direct I/O.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
            opened => opened.unwrap(),
        };
        let flags = i32::try_from(rustix::fs::fcntl_getfl(&writer).unwrap().bits()).unwrap();
        // `O_SYNC` consists of `O_DSYNC` and one more bit.
        assert_eq!(flags & libc::O_SYNC, libc::O_DSYNC);
        assert_ne!(flags & libc::O_DIRECT, 0);
    }

    /// The kernel refuses an unaligned write just as it refuses 4 KiB on a device with larger sectors.
    #[test]
    fn refused_write_falls_back_and_keeps_earlier_writes() {
        let mut buffer = HugeBuffer::new(2 * BLOCK_BYTES).unwrap();
        let block = &mut buffer.bytes_mut()[..BLOCK_BYTES];
        block.fill(7);
        let file = os_file(tempfile::tempfile().unwrap());
        file.write_blocks(0, block).unwrap();
        assert_eq!(is_direct(&file), !is_refused(0, block));

        file.write_blocks(BLOCK_BYTES as u64, b"end").unwrap();
        assert_eq!(is_direct(&file), !is_refused(BLOCK_BYTES as u64, b"end"));
        let expected = [&*block, b"end"].concat();
        let blocks = &mut buffer.bytes_mut()[..2 * BLOCK_BYTES];
        blocks.fill(0);
        let read = file.read_blocks(0, blocks).unwrap();
        assert_eq!(blocks[..read], expected);
    }

    #[test]
    fn refused_read_falls_back() {
        let file = os_file(tempfile::tempfile().unwrap());
        file.write_at(0, b"abcdef").unwrap();
        let mut buffer = [0; 3];
        let direct = system::open_direct_reader(&file.file);
        let is_refused = direct.and_then(|direct| direct.read_at(&mut [0; 3], 1)).is_err();
        assert_eq!(file.read_blocks(1, &mut buffer).unwrap(), 3);
        assert_eq!(&buffer, b"bcd");
        assert_eq!(is_direct(&file), !is_refused);
    }

    #[test]
    fn without_read_ahead_sequential_reads_fetch_only_their_pages() {
        let fetched_bytes = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
            counters
                .lines()
                .find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<usize>().ok())
        };
        let file = os_file(tempfile::tempfile().unwrap());
        file.write_at(0, &vec![7; 4 << 20]).unwrap();
        file.drop_lost_pages().unwrap();
        file.disable_read_ahead();

        // Some kernels are built without these counters.
        let Some(before) = fetched_bytes() else { return };
        let mut buffer = vec![0; 64 << 10];
        for number in 0..4 {
            file.read_at(number * buffer.len() as u64, &mut buffer).unwrap();
        }
        let fetched = fetched_bytes().unwrap() - before;
        assert!(fetched < 5 * buffer.len(), "{fetched} bytes");
    }

    /// `/dev/null` has no direct I/O, accepts every write, and fails every sync.
    #[test]
    fn fallback_syncs_and_reports_a_failed_sync() {
        let file = os_file(File::options().write(true).open("/dev/null").unwrap());
        file.write_at(0, &[0; BLOCK_BYTES]).unwrap();
        for _ in 0..2 {
            let error = file.write_blocks(0, &[0; BLOCK_BYTES]).unwrap_err();
            assert_eq!(error.raw_os_error(), file.sync_data().unwrap_err().raw_os_error());
            assert!(!is_direct(&file));
        }
    }

    #[test]
    fn failed_direct_write_is_not_repeated() {
        let file = os_file(tempfile::tempfile().unwrap());
        // Every write to this descriptor fails, while the fallback would succeed.
        file.direct_writer.set(File::open("/dev/null").unwrap()).unwrap();
        let error = file.write_blocks(0, &[1; BLOCK_BYTES]).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::BADF));
        assert_eq!(file.len_bytes().unwrap(), 0);

        for errno in [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::ROFS, Errno::MFILE] {
            let error = file.direct_io.attempt::<()>(|| Err(errno.into())).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(errno));
        }
        assert!(is_direct(&file));
    }
}
