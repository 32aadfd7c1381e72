//! A directory of the operating system. All system calls that only Linux has are in `os/linux.rs`.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::fstatvfs;
use rustix::process::geteuid;

use super::{Disk, DiskFile, Space};
use file::{DirectIo, OsFile};

mod file;
mod huge_buffer;
#[cfg_attr(target_os = "linux", path = "os/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "os/portable.rs")]
mod system;

pub use huge_buffer::{HUGE_PAGE_BYTES, HugeBuffer};

/// The assumed size of a file system that reports none.
const UNKNOWN_BYTES: u64 = 1 << 40;

/// A directory of the operating system, locked by this process.
///
/// New files and a new directory are accessible only to their owner, because some files contain keys. A file that
/// root creates gets the directory's owner, so that a service still starts after root has run a command once.
///
/// On Linux, [`DiskFile::write_blocks`] and [`DiskFile::read_blocks`] use direct I/O. On other systems, and from
/// the moment that the file system refuses direct I/O, they use buffered I/O: each write is followed by an fsync
/// (`F_FULLFSYNC` on macOS).
#[derive(Debug)]
pub struct OsDisk {
    path: PathBuf,
    /// Holds the lock, and syncs the names.
    directory: File,
    /// The files locked by [`Disk::lock_file`].
    locked: Mutex<Vec<File>>,
    writable: bool,
    direct_io: Arc<DirectIo>,
}

impl OsDisk {
    /// Opens a directory, and creates it durably if it is missing. Fails with `ResourceBusy` while
    /// another `OsDisk` has it open, in any process.
    pub fn open(path: &Path) -> io::Result<Self> {
        create_directory(path, 0o700)?;
        Self::lock(path, true)
    }

    /// Opens an existing directory read-only, and locks it as [`open`](Self::open) does.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        Self::lock(path, false)
    }

    /// Selects buffered I/O even where direct I/O is available. Writes are equally durable.
    #[must_use]
    pub fn with_buffered_io(self) -> Self {
        self.direct_io.disable();
        self
    }

    fn lock(path: &Path, writable: bool) -> io::Result<Self> {
        let directory = open_file(OpenOptions::new().read(true), path, "")?;
        try_lock(&directory, path)?;
        let direct_io = Arc::new(DirectIo::new(path));
        Ok(Self { path: path.to_owned(), directory, locked: Mutex::default(), writable, direct_io })
    }

    fn file(&self, file: File) -> Arc<dyn DiskFile> {
        Arc::new(OsFile::new(file, Arc::clone(&self.direct_io)))
    }

    fn create_file(&self, name: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = open_file(&options, &self.path, name)?;
        if geteuid().is_root() {
            let directory = self.directory.metadata()?;
            // In a container, root may lack this capability. The owner then gets the advice of `open_file`.
            let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
        }
        Ok(file)
    }

    fn check_writable(&self) -> io::Result<()> {
        if !self.writable {
            return Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "opened read-only"));
        }
        Ok(())
    }
}

impl Drop for OsDisk {
    fn drop(&mut self) {
        // Closing the files is not enough: a child process that another thread is starting has them open, too.
        let locked = self.locked.get_mut();
        for file in locked.iter().chain([&self.directory]) {
            let _ = file.unlock();
        }
    }
}

impl Disk for OsDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = open_file(OpenOptions::new().read(true).write(self.writable), &self.path, name)?;
        Ok(self.file(file))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.check_writable()?;
        Ok(self.file(self.create_file(name)?))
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
        let stats = fstatvfs(&self.directory)?;
        let device = self.directory.metadata()?.dev();
        if stats.f_blocks == 0 {
            // Some in-memory file systems report no size.
            return Ok(Space { device, capacity_bytes: UNKNOWN_BYTES, free_bytes: UNKNOWN_BYTES });
        }
        Ok(Space {
            device,
            // `f_frsize` is the block size. `f_bavail` counts the free blocks that an unprivileged process may use.
            capacity_bytes: stats.f_blocks * stats.f_frsize,
            free_bytes: stats.f_bavail * stats.f_frsize,
        })
    }

    fn lock_file(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        let file = match open_file(OpenOptions::new().read(true).write(true), &self.path, name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_file(name)?,
            opened => opened?,
        };
        try_lock(&file, &self.path)?;
        self.locked.lock().push(file);
        Ok(())
    }
}

/// Returns a UUID that changes at every boot of the machine, or `None` if it is unavailable. Only Linux
/// provides it.
pub fn boot_id() -> Option<String> {
    system::boot_id()
}

/// Evicts a file from the page cache, except for its dirty pages. Fails with `Unsupported` on systems other
/// than Linux.
pub fn evict_from_cache(file: &File) -> io::Result<()> {
    system::evict(file, 0, None)
}

/// Opens a file of a directory. If that is denied, the error names the file and the remedy.
fn open_file(options: &OpenOptions, directory: &Path, name: &str) -> io::Result<File> {
    let path = directory.join(name);
    options.open(&path).map_err(|error| {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error;
        }
        let quoted = directory.display().to_string().replace('\'', r"'\''");
        let advice = format!(
            "{}: {error}; run this as the user of the service, or if that is this user, run `chown -R {} '{quoted}'` \
             as root",
            path.display(),
            geteuid().as_raw()
        );
        io::Error::new(error.kind(), advice)
    })
}

/// Locks a directory or a file in it.
///
/// Does not wait for the lock. `directory` is only for the error message.
fn try_lock(file: &File, directory: &Path) -> io::Result<()> {
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!(
                "{} is in use by another process; stop that process first",
                directory.display()
            ),
        ),
        TryLockError::Error(error) => error,
    })
}

/// Creates a directory with this mode and its missing parents, and syncs each in its parent.
fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => return Ok(()),
        // The directory may exist, as on a file system that has shut down. Creating it would hide the real error.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    // A relative path such as `data` has an empty parent, which means the working directory.
    let parent = match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };
    // Parents get the default mode, which the umask restricts.
    create_directory(parent, 0o777)?;

    if let Err(error) = DirBuilder::new().mode(mode).create(path) {
        let was_created_meanwhile = error.kind() == io::ErrorKind::AlreadyExists && path.is_dir();
        if !was_created_meanwhile {
            return Err(error);
        }
    }

    // The new name is durable only after an fsync of the parent.
    File::open(parent)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn root_creates_files_for_the_owner_and_other_users_get_advice() {
        let directory = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(directory.path()).unwrap();
        let path = directory.path().join("index");
        if std::os::unix::fs::chown(directory.path(), Some(61_001), None).is_ok() {
            disk.create("index").unwrap();
            assert_eq!(fs::metadata(path).unwrap().uid(), 61_001);
        } else if !geteuid().is_root() {
            disk.create("index").unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o000)).unwrap();
            let error = disk.open("index").err().unwrap().to_string();
            assert!(error.contains("index: ") && error.contains("chown -R"), "{error}");
        }
    }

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
    fn a_path_that_cannot_be_examined_is_not_reported_as_existing() {
        let parent = tempfile::tempdir().unwrap();
        let endless_link = parent.path().join("volume");
        std::os::unix::fs::symlink(&endless_link, &endless_link).unwrap();
        let error = OsDisk::open(&endless_link.join("data")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::LOOP.raw_os_error()), "{error}");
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
