//! A disk in memory whose contents do not count as memory of the process that writes them.

use std::io;
use std::sync::Arc;

use inkfast_disk::{Disk, DiskFile, MemoryDisk, Space};

use super::disks::count_read;
use super::memory::Owner;

pub(super) struct UncountedDisk(pub(super) MemoryDisk);

struct UncountedFile(Arc<dyn DiskFile>);

impl Disk for UncountedDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let _owner = Owner::none();
        Ok(Arc::new(UncountedFile(self.0.open(name)?)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let _owner = Owner::none();
        Ok(Arc::new(UncountedFile(self.0.create(name)?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.rename(from, to)
    }

    fn file_id(&self, name: &str) -> io::Result<u64> {
        self.0.file_id(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_names()
    }

    fn space(&self) -> io::Result<Space> {
        self.0.space()
    }
}

impl DiskFile for UncountedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        count_read();
        self.0.read_at(offset, buffer)
    }

    fn read_blocks(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        count_read();
        self.0.read_blocks(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.write_at(offset, bytes)
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.write_blocks(offset, bytes)
    }

    fn reserve(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.0.reserve(offset, bytes)
    }

    fn forget(&self, offset: u64, bytes: u64) {
        self.0.forget(offset, bytes);
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        let _owner = Owner::none();
        self.0.sync_data()
    }
}
