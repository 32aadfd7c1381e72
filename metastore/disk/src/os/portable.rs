//! The functions of `linux.rs` for other Unix systems, such as macOS. Durability depends on none of them.

use std::fs::File;
use std::io::{self, ErrorKind::Unsupported};

use memmap2::MmapMut;

pub(super) const HAS_DIRECT_IO: bool = false;

pub(super) fn open_direct_reader(_file: &File) -> io::Result<File> {
    Err(Unsupported.into())
}

pub(super) fn open_direct_writer(_file: &File) -> io::Result<File> {
    Err(Unsupported.into())
}

/// Does nothing: on a full disk, the write itself fails.
pub(super) fn preallocate(_file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

pub(super) fn evict(_file: &File, _offset: u64, _bytes: Option<u64>) -> io::Result<()> {
    Err(io::Error::new(Unsupported, "eviction from the page cache requires Linux"))
}

pub(super) const fn try_read_at(
    _file: &File,
    _offset: u64,
    _buffer: &mut [u8],
) -> crate::Residency {
    crate::Residency::Unknown
}

pub(super) fn disable_read_ahead(_file: &File) {}

pub(super) fn request_huge_pages(_memory: &MmapMut) {}

pub(super) fn boot_id() -> Option<String> {
    None
}
