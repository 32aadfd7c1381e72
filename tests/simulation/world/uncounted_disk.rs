//! A disk in memory whose contents do not count as memory of the process that writes them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use inkfast_disk::{Disk, DiskFile, MemoryDisk, Space};
use parking_lot::Mutex;

use super::disks::{count_read, queue_access};
use super::memory::Owner;
use super::volume::Volume;

pub(super) struct UncountedDisk {
    pub(super) disk: MemoryDisk,
    pub(super) volume: Arc<Mutex<Volume>>,
}

struct UncountedFile {
    file: Arc<dyn DiskFile>,
    volume: Arc<Mutex<Volume>>,
    /// Buffered writes reach the volume with the next sync, as one access.
    unsynced_bytes: AtomicUsize,
}

impl UncountedDisk {
    fn wrap(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let volume = Arc::clone(&self.volume);
        Arc::new(UncountedFile { file, volume, unsynced_bytes: AtomicUsize::new(0) })
    }
}

impl Disk for UncountedDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let _owner = Owner::none();
        Ok(self.wrap(self.disk.open(name)?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let _owner = Owner::none();
        Ok(self.wrap(self.disk.create(name)?))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let _owner = Owner::none();
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let _owner = Owner::none();
        self.disk.rename(from, to)
    }

    fn file_id(&self, name: &str) -> io::Result<u64> {
        self.disk.file_id(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.disk.sync_names()
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}

impl DiskFile for UncountedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        count_read();
        queue_access(&self.volume, buffer.len());
        self.file.read_at(offset, buffer)
    }

    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        count_read();
        queue_access(&self.volume, buffer.len());
        self.file.read_blocks(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _owner = Owner::none();
        self.unsynced_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.file.write_at(offset, bytes)
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _owner = Owner::none();
        queue_access(&self.volume, bytes.len());
        self.file.write_blocks(offset, bytes)
    }

    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.file.reserve(offset, bytes)
    }

    fn forget(&self, offset: u64, bytes: u64) {
        self.file.forget(offset, bytes);
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let _owner = Owner::none();
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        let _owner = Owner::none();
        queue_access(&self.volume, self.unsynced_bytes.swap(0, Ordering::Relaxed));
        self.file.sync_data()
    }
}
