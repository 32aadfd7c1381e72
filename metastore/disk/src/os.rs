//! A directory of the operating system.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fstatvfs};
use rustix::io::Errno;

use super::{BLOCK_BYTES, Disk, DiskFile, Space, read_uncached};

/// The size that a file system counts as having if it does not tell its own.
const UNKNOWN_BYTES: u64 = 1 << 40;

/// A directory of the operating system, locked by this process.
///
/// Only the user of the process may read the files that it creates, and enter the directory if it creates that:
/// some files hold keys.
#[derive(Debug)]
pub struct OsDisk {
    path: PathBuf,
    /// Holds the lock, and syncs the names.
    directory: File,
    /// The files that are locked too.
    locked: Mutex<Vec<File>>,
    writable: bool,
}

impl OsDisk {
    /// Opens a directory. Creates it durably if it is missing. Fails with `ResourceBusy` while
    /// another `OsDisk` has it, in this process or another.
    pub fn open(path: &Path) -> io::Result<Self> {
        create_directory(path, 0o700)?;
        Self::lock(path, true)
    }

    /// Opens an existing directory in which nothing can be changed. Locks it as
    /// [`open`](Self::open) does.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        Self::lock(path, false)
    }

    fn lock(path: &Path, writable: bool) -> io::Result<Self> {
        let directory = File::open(path)?;
        try_lock(&directory, path)?;
        Ok(Self { path: path.to_owned(), directory, locked: Mutex::default(), writable })
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.writable {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "opened to read")),
        }
    }
}

impl Drop for OsDisk {
    fn drop(&mut self) {
        // To close the files is not enough: a child process that another thread is starting has them open, too.
        let locked = self.locked.get_mut();
        for file in locked.iter().chain([&self.directory]) {
            let _ = file.unlock();
        }
    }
}

impl Disk for OsDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(self.writable).open(self.path.join(name))?;
        Ok(Arc::new(OsFile::new(file)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.check_writable()?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Arc::new(OsFile::new(options.open(self.path.join(name))?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // Inkfast creates no file whose name is not UTF-8.
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        fs::remove_file(self.path.join(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_writable()?;
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn file_id(&self, name: &str) -> io::Result<u64> {
        let at_path = fs::metadata(&self.path)?;
        let opened = self.directory.metadata()?;
        if (at_path.dev(), at_path.ino()) != (opened.dev(), opened.ino()) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the directory was replaced"));
        }
        Ok(fs::metadata(self.path.join(name))?.ino())
    }

    fn sync_names(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn space(&self) -> io::Result<Space> {
        let found = fstatvfs(&self.directory)?;
        let device = self.directory.metadata()?.dev();
        if found.f_blocks == 0 {
            // Some file systems in memory do not tell their size.
            return Ok(Space { device, capacity_bytes: UNKNOWN_BYTES, free_bytes: UNKNOWN_BYTES });
        }
        Ok(Space {
            device,
            capacity_bytes: found.f_blocks * found.f_frsize,
            free_bytes: found.f_bavail * found.f_frsize,
        })
    }

    fn lock_file(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(self.path.join(name))?;
        try_lock(&file, &self.path)?;
        self.locked.lock().push(file);
        Ok(())
    }
}

/// Locks a directory or a file in it.
fn try_lock(file: &File, directory: &Path) -> io::Result<()> {
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("{} is in use by another process; stop that first", directory.display()),
        ),
        TryLockError::Error(error) => error,
    })
}

struct OsFile {
    file: File,
    /// The same file, opened for direct and durable writes when the first one comes.
    direct: OnceLock<File>,
}

impl OsFile {
    const fn new(file: File) -> Self {
        Self { file, direct: OnceLock::new() }
    }

    /// Returns a descriptor whose writes are durable when they return, and bypass the page cache if
    /// the file system supports that.
    fn direct(&self) -> io::Result<&File> {
        if let Some(file) = self.direct.get() {
            return Ok(file);
        }
        let open = |flags: OFlags| self.reopen(OpenOptions::new().write(true), flags);
        let file = match open(OFlags::DIRECT | OFlags::DSYNC) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => open(OFlags::DSYNC)?,
            file => file?,
        };
        Ok(self.direct.get_or_init(|| file))
    }

    /// Opens the file a second time, by its descriptor: it may have another name by now.
    fn reopen(&self, options: &mut OpenOptions, flags: OFlags) -> io::Result<File> {
        let flags = i32::try_from(flags.bits()).map_err(io::Error::other)?;
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        options.custom_flags(flags).open(path)
    }
}

impl DiskFile for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        // Each call reads much, so it is not worth keeping a second descriptor open.
        let Ok(file) = self.reopen(OpenOptions::new().read(true), OFlags::DIRECT) else {
            return read_uncached(self, offset, buffer);
        };
        let mut read = 0;
        // Only the end of the file gives a part of a block.
        while read < buffer.len() && read.is_multiple_of(BLOCK_BYTES) {
            match file.read_at(&mut buffer[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.direct()?.write_all_at(bytes, offset)
    }

    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.direct()?;
        match fallocate(&self.file, FallocateFlags::KEEP_SIZE, offset, bytes) {
            Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
            // A file system that cannot allocate ahead can still write.
            _ => Ok(()),
        }
    }

    fn forget(&self, offset: u64, bytes: u64) {
        // The system keeps pages that are only partly in the range.
        let page = BLOCK_BYTES as u64;
        let start = offset / page * page;
        let end = (offset + bytes).next_multiple_of(page);
        let _ = fadvise(&self.file, start, NonZeroU64::new(end - start), Advice::DontNeed);
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        // The system counts in units of 512 bytes, whatever the blocks of the file system are (stat(2)).
        Ok(self.file.metadata()?.blocks() * 512)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Creates a directory with this mode and its missing parents, and syncs each in its parent.
fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };
    create_directory(parent, 0o777)?;
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn directory_is_locked_while_it_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let first = OsDisk::open(dir.path()).unwrap();
        let error = OsDisk::open(dir.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        drop(first);
        OsDisk::open(dir.path()).unwrap();
    }

    #[test]
    fn directory_is_free_although_a_child_process_has_its_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let first = OsDisk::open(dir.path()).unwrap();
        first.lock_file("lock").unwrap();
        let copy = |file: &File| file.try_clone().unwrap();
        let _inherited = (copy(&first.directory), copy(&first.locked.lock()[0]));
        drop(first);
        OsDisk::open(dir.path()).unwrap().lock_file("lock").unwrap();
    }

    #[test]
    fn replaced_directory_has_no_files() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let disk = OsDisk::open(&path).unwrap();
        disk.create("a").unwrap();
        disk.file_id("a").unwrap();
        fs::remove_dir_all(&path).unwrap();
        assert_eq!(disk.file_id("a").unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::create_dir(&path).unwrap();
        fs::write(path.join("a"), "").unwrap();
        assert_eq!(disk.file_id("a").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn only_the_user_may_read_new_files() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        OsDisk::open(&dir).unwrap().create("a").unwrap();
        for (path, expected) in [(dir.join("a"), 0o600), (dir, 0o700)] {
            let mode = fs::metadata(path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, expected);
        }
    }
}
