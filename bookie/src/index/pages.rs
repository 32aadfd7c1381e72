//! The file of the index: redb's pages, each with a checksum.
//!
//! redb does not check the pages that it reads, and one flipped bit in a key would hide a row. So
//! this layer checks every page.
//!
//! | block | content |
//! |---|---|
//! | 0, 1 | the file's header, twice: see [`FileHeader`] |
//! | 2 | the checksums of pages 0 to 1023, each a CRC32C of the page's number (u64) and bytes |
//! | 3 to 1026 | these pages |
//! | 1027 | the checksums of the next 1024 pages, and so on |
//!
//! A block is 4096 bytes, like a page of redb. redb's page 0 is in the file's header. A *group* is the 1024 pages
//! whose checksums share a block.
//!
//! A power loss at any moment leaves the last commit readable. redb overwrites no page of the last
//! commit except page 0, and a checksum changes only together with its page. So a torn write of
//! pages or checksums hits nothing that the last commit needs. A sync first makes the pages
//! durable, then one copy of the header, then the other. One of the two copies is therefore always
//! sound, and has the state before or after the sync.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Formatter};
use std::io;
use std::mem;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut};
use inkfast_disk::{BLOCK_BYTES, DiskFile};
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use uuid::Uuid;

use super::error::IndexError;

const MAGIC: &[u8; 8] = b"inkf-idx";
/// The format version of a new file and of all tables in it.
const FORMAT: u32 = 1;
/// The format version once the file has located a run of entries.
const RUNS_FORMAT: u32 = 2;
/// The format versions that this program reads. Those of released programs stay.
const FORMATS: RangeInclusive<u32> = FORMAT..=RUNS_FORMAT;
/// The part of redb's first page that is kept: more than redb uses.
const FIRST_PAGE_BYTES: usize = 512;
/// The copies of the header.
const HEADERS: usize = 2;
/// The pages whose checksums fill one block.
const GROUP_PAGES: usize = BLOCK_BYTES / 4;

/// A file with a checksum for each page.
pub(super) struct Pages {
    file: Arc<dyn DiskFile>,
    checksums: Mutex<Checksums>,
    /// Locked during a sync, for which readers of pages do not wait.
    header: Mutex<FileHeader>,
    /// The first damage that was found.
    corruption: OnceLock<String>,
}

#[derive(Default)]
struct Checksums {
    /// By page. 0 is for a page that was never written; no checksum is 0.
    by_page: Vec<u32>,
    /// The groups whose block has to be written.
    changed: BTreeSet<usize>,
}

/// The header of the file, which fills a block.
///
/// | offset | bytes | content, little-endian |
/// |---|---|---|
/// | 0 | 8 | `inkf-idx` |
/// | 8 | 4 | CRC32C of the rest of the block |
/// | 12 | 4 | format version; the fields up to here are the same in every version |
/// | 16 | 16 | UUID of the journal that the index belongs to |
/// | 32 | 8 | number of writes of the header: the higher one of two valid copies counts |
/// | 40 | 8 | length of redb's file |
/// | 48 | 512 | the beginning of redb's first page, then zeros |
#[derive(Clone, PartialEq, Eq)]
struct FileHeader {
    format: u32,
    journal: Uuid,
    sequence: u64,
    len: u64,
    first_page: [u8; FIRST_PAGE_BYTES],
    /// Whether it has to be written.
    changed: bool,
}

impl Pages {
    /// Creates the pages of an empty file.
    pub(super) fn create(file: Arc<dyn DiskFile>, journal: Uuid) -> Self {
        let first_page = [0; FIRST_PAGE_BYTES];
        let header =
            FileHeader { format: FORMAT, journal, sequence: 0, len: 0, first_page, changed: false };
        Self::new(file, header, Checksums::default())
    }

    /// Opens a file, and repairs a copy of the header that is damaged or older. Refuses a file of
    /// another journal or format version.
    pub(super) fn open(file: Arc<dyn DiskFile>, journal: Uuid) -> Result<Self, IndexError> {
        let file_bytes = file.len_bytes()?;
        if file_bytes < block_offset(HEADERS) {
            return Err(IndexError::Corrupt("the file is truncated".to_owned()));
        }

        // A corrupt copy of the header stays `None`.
        let mut copies = [None, None];
        for (index, copy) in copies.iter_mut().enumerate() {
            let mut block = [0; BLOCK_BYTES];
            file.read_at(block_offset(index), &mut block)?;
            *copy = FileHeader::decode(&block, journal)?;
        }
        let newest = copies.iter().flatten().max_by_key(|copy| copy.sequence).cloned();
        let header = newest.ok_or_else(|| {
            IndexError::Corrupt("both copies of the file header are corrupt".to_owned())
        })?;
        // `header.len` is the length that redb sees, without our headers and checksums.
        if file_bytes < file_bytes_for(header.len) {
            return Err(IndexError::Corrupt("the file is truncated".to_owned()));
        }

        for (index, copy) in copies.iter().enumerate() {
            if copy.as_ref() != Some(&header) {
                file.write_at(block_offset(index), &header.encode())?;
                file.sync_data()?;
            }
        }

        let mut checksums = Checksums::default();
        for group in 0..count_pages(header.len).div_ceil(GROUP_PAGES) {
            let mut block = [0; BLOCK_BYTES];
            file.read_at(block_offset(checksums_block(group)), &mut block)?;
            let (encoded, _) = block.as_chunks();
            checksums.by_page.extend(encoded.iter().map(|checksum| u32::from_le_bytes(*checksum)));
        }

        // The last group may have fewer pages than its block has checksums.
        checksums.by_page.truncate(count_pages(header.len));
        Ok(Self::new(file, header, checksums))
    }

    fn new(file: Arc<dyn DiskFile>, header: FileHeader, checksums: Checksums) -> Self {
        Self {
            file,
            checksums: Mutex::new(checksums),
            header: Mutex::new(header),
            corruption: OnceLock::new(),
        }
    }

    /// Raises the format version. The next commit writes it, in the same block as redb's new root.
    pub(super) fn allow_runs(&self) {
        self.header.lock().format = RUNS_FORMAT;
    }

    /// Returns the damage if any was found so far, or else the error. redb reports damage as an
    /// error of the disk, and for all later calls only that an earlier one has failed.
    pub(super) fn corrupt_or(&self, error: IndexError) -> IndexError {
        self.corruption.get().map_or(error, |corruption| IndexError::Corrupt(corruption.clone()))
    }

    /// Makes everything durable: first the pages with their checksums, then the header if it has
    /// changed.
    fn sync(&self, header: &mut FileHeader) -> io::Result<()> {
        for (group, block) in self.checksums.lock().take_changed() {
            self.file.write_at(block_offset(checksums_block(group)), &block)?;
        }
        self.file.sync_data()?;

        if header.changed {
            // If the two copies differ after a crash, `open` takes the one with the higher sequence number.
            header.sequence += 1;
            for copy in 0..HEADERS {
                // A sync for each copy, so that a power loss tears only one of them.
                self.file.write_at(block_offset(copy), &header.encode())?;
                self.file.sync_data()?;
            }
            header.changed = false;
        }
        Ok(())
    }

    /// Reads whole pages, and verifies their checksums. The first mismatch is remembered for `corrupt_or`.
    fn read_pages(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        for (first_page, byte_range) in split_by_group(offset, out.len())? {
            let out = &mut out[byte_range];
            self.file.read_at(block_offset(block_of(first_page)), out)?;
            // For pages beyond the known length this list is empty, so reading them counts as a mismatch.
            let expected = {
                let checksums = self.checksums.lock();
                let stored =
                    checksums.by_page.get(first_page..first_page + out.len() / BLOCK_BYTES);
                stored.map(<[u32]>::to_vec).unwrap_or_default()
            };
            let computed = compute_checksums(first_page, out);
            if computed != expected {
                let intact_pages =
                    computed.iter().zip(&expected).take_while(|(a, b)| a == b).count();
                let corruption =
                    format!("page {} has a checksum mismatch", first_page + intact_pages);
                self.corruption.get_or_init(|| corruption.clone());
                return Err(io::Error::new(io::ErrorKind::InvalidData, corruption));
            }
        }
        Ok(())
    }

    fn write_pages(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        for (page, bytes) in split_by_group(offset, data.len())? {
            let data = &data[bytes];
            self.file.write_at(block_offset(block_of(page)), data)?;
            self.checksums.lock().set(page, &compute_checksums(page, data));
        }
        Ok(())
    }
}

impl Checksums {
    /// Sets the checksums of pages from `page` on.
    fn set(&mut self, page: usize, checksums: &[u32]) {
        let end = page + checksums.len();
        self.by_page.resize(self.by_page.len().max(end), 0);
        self.by_page[page..end].copy_from_slice(checksums);
        self.changed.extend(page / GROUP_PAGES..=(end - 1) / GROUP_PAGES);
    }

    /// Returns the changed groups, each with its block.
    fn take_changed(&mut self) -> Vec<(usize, [u8; BLOCK_BYTES])> {
        let changed = mem::take(&mut self.changed);
        let encode = |group: usize| {
            let mut block = [0; BLOCK_BYTES];
            let checksums = self.by_page.chunks(GROUP_PAGES).nth(group)?;
            for (bytes, checksum) in block.as_chunks_mut().0.iter_mut().zip(checksums) {
                *bytes = checksum.to_le_bytes();
            }
            Some((group, block))
        };
        changed.into_iter().filter_map(encode).collect()
    }
}

impl FileHeader {
    fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        let mut rest = &mut block[..];
        rest.put_slice(MAGIC);
        // The checksum is filled in below.
        rest.put_u32_le(0);
        rest.put_u32_le(self.format);
        rest.put_slice(self.journal.as_bytes());
        rest.put_u64_le(self.sequence);
        rest.put_u64_le(self.len);
        rest.put_slice(&self.first_page);
        let checksum = crc32c::crc32c(&block[12..]);
        block[8..12].copy_from_slice(&checksum.to_le_bytes());
        block
    }

    /// Decodes a copy of the header; none if it is damaged.
    fn decode(block: &[u8; BLOCK_BYTES], journal: Uuid) -> Result<Option<Self>, IndexError> {
        let mut rest = &block[..];
        let mut magic = [0; MAGIC.len()];
        rest.copy_to_slice(&mut magic);
        let checksum = rest.get_u32_le();
        if magic != *MAGIC || checksum != crc32c::crc32c(rest) {
            return Ok(None);
        }
        let format = rest.get_u32_le();
        if !FORMATS.contains(&format) {
            return Err(IndexError::Refused(format!(
                "the file has format version {format}, but this release reads {FORMATS:?}; start \
                 a newer release"
            )));
        }
        let owner = Uuid::from_u128(rest.get_u128());
        if owner != journal {
            return Err(IndexError::Refused(format!(
                "the file belongs to journal {owner}, not to {journal}: it was copied from \
                 another directory"
            )));
        }
        let sequence = rest.get_u64_le();
        let len = rest.get_u64_le();
        let mut first_page = [0; FIRST_PAGE_BYTES];
        rest.copy_to_slice(&mut first_page);
        Ok(Some(Self { format, journal, sequence, len, first_page, changed: false }))
    }
}

/// The pages as the file that redb sees. The file is not locked: the bookie locks its directory.
#[derive(Debug)]
pub(super) struct RedbBackend(pub(super) Arc<Pages>);

impl StorageBackend for RedbBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.header.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset > 0 {
            return Ok(self.0.read_pages(offset, out)?);
        }
        let header = self.0.header.lock();
        out.copy_from_slice(header.first_page.get(..out.len()).ok_or_else(not_whole_pages)?);
        Ok(())
    }

    /// Writes pages. Page 0 is part of the file's header, so it stays in memory until the next sync.
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset > 0 {
            return Ok(self.0.write_pages(offset, data)?);
        }
        let mut header = self.0.header.lock();
        let first_page = header.first_page.get_mut(..data.len()).ok_or_else(not_whole_pages)?;
        first_page.copy_from_slice(data);
        header.changed = true;
        Ok(())
    }

    /// A longer length becomes durable with the next sync that writes the header. A shorter one is
    /// synced at once: if redb found the file longer than it expects, it would read all of it at
    /// the next start.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut header = self.0.header.lock();
        let is_shorter = len < header.len;
        header.len = len;
        // A checksum of 0 marks a page that was never written.
        self.0.checksums.lock().by_page.resize(count_pages(len), 0);
        // The header must be durable before the file shrinks, or `open` could find the file truncated after a crash.
        if is_shorter {
            header.changed = true;
            self.0.sync(&mut header)?;
        }
        Ok(self.0.file.set_len(file_bytes_for(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync(&mut self.0.header.lock())?)
    }
}

impl Debug for Pages {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("damage", &self.corruption).finish_non_exhaustive()
    }
}

/// Splits an access to whole pages at the groups, between which checksums lie in the file. Returns
/// the first page of each part, and its range of the bytes.
///
/// For example, three pages from page 1023 on give `(1023, 0..4096)` and `(1024, 4096..12288)`.
fn split_by_group(offset: u64, bytes: usize) -> io::Result<Vec<(usize, Range<usize>)>> {
    if !offset.is_multiple_of(BLOCK_BYTES as u64) || !bytes.is_multiple_of(BLOCK_BYTES) {
        return Err(not_whole_pages());
    }
    let first_page = count_pages(offset);
    let mut parts = Vec::with_capacity(1);
    let mut start = 0;
    while start < bytes {
        let page = first_page + start / BLOCK_BYTES;
        let bytes_left_in_group = (GROUP_PAGES - page % GROUP_PAGES) * BLOCK_BYTES;
        let end = bytes.min(start + bytes_left_in_group);
        parts.push((page, start..end));
        start = end;
    }
    Ok(parts)
}

fn not_whole_pages() -> io::Error {
    io::Error::other("redb accessed a partial page; this is a bug in the bookie")
}

fn compute_checksums(first: usize, pages: &[u8]) -> Vec<u32> {
    let checksum = |(page, bytes)| {
        let seed = crc32c::crc32c(&u64::to_le_bytes(page));
        // 0 is for a page that was never written.
        crc32c::crc32c_append(seed, bytes).max(1)
    };
    (first as u64..).zip(pages.chunks(BLOCK_BYTES)).map(checksum).collect()
}

/// Returns the number of pages in this many bytes of redb's file. A length beyond any memory counts
/// as the highest number.
fn count_pages(len: u64) -> usize {
    usize::try_from(len.div_ceil(BLOCK_BYTES as u64)).unwrap_or(usize::MAX)
}

/// Returns the block with the checksums of a group.
const fn checksums_block(group: usize) -> usize {
    HEADERS + group * (1 + GROUP_PAGES)
}

const fn block_of(page: usize) -> usize {
    checksums_block(page / GROUP_PAGES) + 1 + page % GROUP_PAGES
}

const fn block_offset(block: usize) -> u64 {
    block as u64 * BLOCK_BYTES as u64
}

/// Returns the length of the file for a length of redb's file.
fn file_bytes_for(len: u64) -> u64 {
    block_offset(count_pages(len).checked_sub(1).map_or(HEADERS, |last| block_of(last) + 1))
}
