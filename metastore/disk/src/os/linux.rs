//! The system calls that only Linux has. `portable.rs` has the same functions for other systems.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use memmap2::MmapMut;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use crate::Residency;

pub(super) const HAS_DIRECT_IO: bool = true;

/// Opens a second descriptor whose reads bypass the page cache.
pub(super) fn open_direct_reader(file: &File) -> io::Result<File> {
    reopen(file, OpenOptions::new().read(true), libc::O_DIRECT)
}

/// Opens a second descriptor whose writes bypass the page cache and are durable when they return.
pub(super) fn open_direct_writer(file: &File) -> io::Result<File> {
    // `OFlags::DSYNC` of rustix 1.1 is really `O_SYNC`. That also syncs the modification time, and so commits the file
    // system's journal with each write.
    reopen(file, OpenOptions::new().write(true), libc::O_DIRECT | libc::O_DSYNC)
}

/// Opens the file through its descriptor, because it may have been renamed.
fn reopen(file: &File, options: &mut OpenOptions, flags: i32) -> io::Result<File> {
    options.custom_flags(flags).open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

pub(super) fn preallocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // A file system that cannot preallocate is still writable.
        _ => Ok(()),
    }
}

/// Evicts a range from the page cache. Without a length, the range extends to the end of the file.
pub(super) fn evict(file: &File, offset: u64, bytes: Option<u64>) -> io::Result<()> {
    // The kernel keeps pages that are only partly in the range.
    let page = rustix::param::page_size() as u64;
    let start = offset / page * page;
    let length = bytes.map(|bytes| (offset + bytes).next_multiple_of(page) - start);
    Ok(fadvise(file, start, length.and_then(NonZeroU64::new), Advice::DontNeed)?)
}

pub(super) fn try_read_at(file: &File, offset: u64, buffer: &mut [u8]) -> Residency {
    let wanted_bytes = buffer.len();
    match preadv2(file, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
        Ok(bytes) if bytes == wanted_bytes => Residency::Read,
        Ok(1..) | Err(Errno::AGAIN) => Residency::Fetching,
        Ok(0) | Err(_) => Residency::Unknown,
    }
}

pub(super) fn disable_read_ahead(file: &File) {
    // Reads work with read-ahead, too.
    let _ = fadvise(file, 0, None, Advice::Random);
}

pub(super) fn request_huge_pages(memory: &MmapMut) {
    // Ordinary pages work, too.
    let _ = memory.advise(memmap2::Advice::HugePage);
}

pub(super) fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}
