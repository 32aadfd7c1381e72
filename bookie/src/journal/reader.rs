//! Reads records at their locations: the latest from memory, the others from disk.
//!
//! A payload that is returned has memory of its own, or shares it only with payloads of the same
//! call. So a caller that keeps a payload does not keep a whole batch in memory.
//!
//! An *access* is one read from a file, which may cover several records that are close together. A *long* access has at
//! least `DIRECT_BYTES_MIN` bytes, and bypasses the page cache. *Headroom* is a number of zero bytes before each
//! returned payload, which the caller may overwrite.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use bytes::{BufMut, BytesMut};
use inkfast_disk::{BLOCK_BYTES, Disk, Executor};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;
use tokio::task::coop::consume_budget;
use uuid::Uuid;

use self::shared_blocks::SharedBlocks;
use super::buffer::{AlignedBuffer, HugeBuffer};
use super::error::JournalError;
use super::file::JournalFile;
use super::position::{JournalFileNumber, JournalPosition, RecordLocation};
use super::read_throttle::{LONG_READS_MAX, ReadKind, ReadThrottle};
use super::record::{self, HEADER_BYTES, RecordHeader};
use super::tail_cache::TailCache;

pub(crate) use resident::Attempt;

mod resident;
mod shared_blocks;
mod urgent;

#[expect(clippy::cast_possible_truncation, reason = "the constant is small")]
const BLOCK: u32 = BLOCK_BYTES as u32;
/// Files that are kept open for reading.
const OPEN_FILES_MAX: usize = 256;
/// The most bytes that one access reads for several records.
const ACCESS_BYTES_MAX: u32 = 1 << 20;
/// The buffer for such an access, which begins and ends at a block.
const BUFFER_BYTES: usize = ACCESS_BYTES_MAX as usize + 2 * BLOCK_BYTES;
/// Accesses from this length on bypass the page cache. A reader that asks for this much at once is
/// catching up and reads it once; filling the cache would cost more than the rest of the read.
const DIRECT_BYTES_MIN: u32 = 64 << 10;
/// Records with at most this much between them are read with one access: it is cheaper to read the
/// gap than to access the disk again.
const SKIPPED_BYTES_MAX: u32 = 4 << 10;
/// An access that returns fewer bytes is wasteful.
const EFFICIENT_BYTES_MIN: u32 = 32 << 10;
/// Records are scattered if they need at least this many wasteful accesses.
const SCATTERED_ACCESSES_MIN: usize = 4;

/// Reads records at their locations. Clones share the open files and the cache.
#[derive(Clone)]
pub struct Reader {
    files: Arc<OpenFiles>,
    tail_cache: Arc<RwLock<TailCache>>,
    executor: Executor,
    urgent_reads: Arc<Semaphore>,
    throttle: Arc<ReadThrottle>,
    shared_blocks: Arc<Mutex<SharedBlocks>>,
}

/// An error while reading a record. None of these errors means that the record never existed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The record fails verification, even when read with the page cache bypassed.
    #[error("{file} is corrupt at offset {offset}")]
    Corrupt {
        /// The file's name.
        file: String,
        /// The offset of the record, or 0 if the file's header is corrupt.
        offset: u32,
    },
    /// The file does not exist.
    #[error("{file} does not exist")]
    Missing {
        /// The file's name.
        file: String,
    },
    /// The file could not be read.
    #[error(transparent)]
    Log(#[from] JournalError),
}

impl Reader {
    /// Creates a reader for the journal with this UUID. The latest batches are cached in up to
    /// `cache_bytes` of memory.
    pub fn new(disk: Arc<dyn Disk>, journal: Uuid, executor: Executor, cache_bytes: usize) -> Self {
        let files =
            OpenFiles { disk, journal, open: Mutex::default(), free_buffers: Mutex::default() };
        Self {
            files: Arc::new(files),
            tail_cache: Arc::new(RwLock::new(TailCache::new(cache_bytes))),
            executor,
            urgent_reads: Arc::new(Semaphore::new(urgent::URGENT_READS_MAX)),
            throttle: ReadThrottle::new(),
            shared_blocks: Arc::default(),
        }
    }

    /// Reads the payloads of many durable records, and returns one result per location, in order.
    ///
    /// Each payload is preceded by `headroom` zero bytes, which the caller may overwrite. The
    /// caller must limit the total size of the payloads. One thread makes the accesses one after the other, so
    /// divide scattered records into jobs (see `job_len`), and run these concurrently. Poll each until it ends or is
    /// dropped, because other reads queue behind it.
    pub async fn read_many(
        &self,
        locations: Vec<RecordLocation>,
        headroom: usize,
    ) -> Vec<Result<BytesMut, ReadError>> {
        let read_from_disk = move |on_disk: Vec<RecordLocation>| async move {
            let mut payloads = Vec::with_capacity(on_disk.len());
            while payloads.len() < on_disk.len() {
                let unread = &on_disk[payloads.len()..];
                // Reads from memory never wait, and must still let the appends pass.
                consume_budget().await;
                let mut attempt = self.try_read(unread, headroom, DIRECT_BYTES_MIN);
                if attempt.begun_count() > 0 {
                    self.await_begun(&mut [&mut attempt]).await;
                } else if attempt.payloads.is_empty() {
                    attempt.payloads = self.read_admitted(unread, headroom).await;
                } else {
                    self.throttle.on_accesses(Duration::ZERO);
                }
                payloads.extend(attempt.payloads);
            }
            payloads
        };
        self.read_cached_or(&locations, headroom, read_from_disk).await
    }

    /// Reads as many records from disk as the throttle admits, from the first on, and at least one.
    async fn read_admitted(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
    ) -> Vec<Result<BytesMut, ReadError>> {
        // The accesses follow each other, so the disk never has more than the longest one.
        let longest = accesses(locations, SKIPPED_BYTES_MAX).map(access_bytes).max().unwrap_or(0);
        let kind = if longest >= DIRECT_BYTES_MIN { ReadKind::Long } else { ReadKind::Short };
        let admission = self.throttle.admit(kind, longest).await;
        let admitted = locations[..count_admitted(locations, admission.bytes())].to_vec();
        let access_count = accesses(&admitted, SKIPPED_BYTES_MAX).count();

        // The job owns the admission, so that a read still counts if its caller gives up while the disk works.
        let files = Arc::clone(&self.files);
        let job = move || {
            (files.read_many(&admitted, headroom, SKIPPED_BYTES_MAX, DIRECT_BYTES_MIN), admission)
        };
        let (output, elapsed) = self.executor.run_timed(job).await;
        let (payloads, _admission) = output;
        // The throttle estimates the disk's latency from short accesses only.
        if kind == ReadKind::Short {
            self.throttle.on_accesses(elapsed / u32::try_from(access_count).unwrap_or(u32::MAX));
        }
        payloads
    }

    /// Returns how many locations, from the first on, one call of [`read_many`](Self::read_many) should get.
    pub(crate) fn job_len(&self, locations: &[RecordLocation]) -> usize {
        let first_accesses = |count| accesses(locations, SKIPPED_BYTES_MAX).take(count);
        let count_if_short = self.throttle.accesses_per_read(false);
        let has_long = first_accesses(count_if_short).any(is_long);
        let count = self.throttle.accesses_per_read(has_long);
        first_accesses(count).map(<[_]>::len).sum()
    }

    /// Returns the throttle that admits the reads of [`read_many`](Self::read_many) to the disk.
    pub(crate) fn throttle(&self) -> &Arc<ReadThrottle> {
        &self.throttle
    }

    /// Keeps a durable batch, which ends at `position`, in memory.
    pub(crate) fn cache_batch(&self, position: JournalPosition, bytes: &[u8]) {
        self.tail_cache.write().push(position, bytes);
    }

    /// Closes a file. Call it once the file was dropped, to free its disk space.
    pub fn close_file(&self, number: JournalFileNumber) {
        self.files.open.lock().remove(&number);
    }

    /// Closes all files. A read opens them again.
    pub(crate) fn close_files(&self) {
        self.files.open.lock().clear();
    }

    /// Drops the first `bytes` of a file from the page cache, if the system does so. Blocks.
    pub(crate) fn drop_from_page_cache(&self, number: JournalFileNumber, bytes: u32) {
        if let Ok(file) = self.file(number) {
            file.handle.forget(0, bytes.into());
        }
    }

    /// Returns a file, which stays open.
    pub(super) fn file(&self, number: JournalFileNumber) -> Result<Arc<JournalFile>, ReadError> {
        self.files.get(number)
    }

    /// Copies the payloads that are in memory, and calls `read_from_disk` for the others if there are any.
    async fn read_cached_or<F: Future<Output = Vec<Result<BytesMut, ReadError>>>>(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
        read_from_disk: impl FnOnce(Vec<RecordLocation>) -> F,
    ) -> Vec<Result<BytesMut, ReadError>> {
        let mut results = self.read_cached(locations, headroom);
        let on_disk = locations.iter().zip(&results).filter(|(_, cached)| cached.is_none());
        let on_disk: Vec<_> = on_disk.map(|(location, _)| *location).collect();
        if !on_disk.is_empty() {
            let payloads = read_from_disk(on_disk).await;
            let missing = results.iter_mut().filter(|result| result.is_none());
            for (result, payload) in missing.zip(payloads) {
                *result = Some(payload);
            }
        }

        // Every location has a result by now, so `flatten` drops nothing.
        results.into_iter().flatten().collect()
    }

    /// Copies the payloads that are in memory. Returns one element per location, which is `None` if it is not cached.
    fn read_cached(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
    ) -> Vec<Option<Result<BytesMut, ReadError>>> {
        let cache = self.tail_cache.read();
        let cached: Vec<_> = locations.iter().map(|location| cache.find(*location)).collect();
        let lengths = cached.iter().flatten().map(|payload| payload.len());
        let mut buffer = PayloadBuffer::new(lengths, headroom);

        let mut results = Vec::with_capacity(cached.len());
        for payload in cached {
            results.push(payload.map(|bytes| Ok(buffer.copy(bytes))));
        }
        results
    }
}

/// The files that are open for reading.
struct OpenFiles {
    disk: Arc<dyn Disk>,
    journal: Uuid,
    open: Mutex<BTreeMap<JournalFileNumber, Arc<JournalFile>>>,
    /// Buffers of [`BUFFER_BYTES`] that are kept for reuse, because a new buffer has to be filled with zeros. There are
    /// at most [`LONG_READS_MAX`].
    free_buffers: Mutex<Vec<HugeBuffer>>,
}

/// Bytes that were read from a file, from `start` on.
struct StoredBytes {
    start: u32,
    buffer: ReadBuffer,
}

enum ReadBuffer {
    /// A buffer of [`BUFFER_BYTES`], which is reused afterwards.
    Reused(HugeBuffer),
    Own(AlignedBuffer),
}

impl ReadBuffer {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Reused(buffer) => buffer.bytes(),
            Self::Own(buffer) => buffer.bytes(),
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Reused(buffer) => buffer.bytes_mut(),
            Self::Own(buffer) => buffer.bytes_mut(),
        }
    }
}

impl OpenFiles {
    /// Reads records from disk, and returns one result per location, in order. Records with at most `skipped_bytes_max`
    /// between them share an access, which bypasses the page cache from `direct_bytes_min` on. Blocks.
    fn read_many(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
        skipped_bytes_max: u32,
        direct_bytes_min: u32,
    ) -> Vec<Result<BytesMut, ReadError>> {
        let payload_lengths = locations.iter().map(|location| location.payload_bytes as usize);
        let mut buffer = PayloadBuffer::new(payload_lengths, headroom);
        let mut results = Vec::with_capacity(locations.len());
        for adjacent in accesses(locations, skipped_bytes_max) {
            let is_direct = access_bytes(adjacent) >= direct_bytes_min;
            self.read_adjacent(adjacent, is_direct, &mut buffer, &mut results);
        }
        results
    }

    /// Reads adjacent records with one access. Records that fail are read again one by one, so that
    /// a corrupt record or an error costs no other record.
    fn read_adjacent(
        &self,
        locations: &[RecordLocation],
        is_direct: bool,
        buffer: &mut PayloadBuffer,
        results: &mut Vec<Result<BytesMut, ReadError>>,
    ) {
        let first = locations[0];
        let end = locations[locations.len() - 1].end();
        // We ignore errors here, because `read_again` reports those that persist for each record.
        let shared_read = self.get(first.file).ok().and_then(|file| {
            let stored = if is_direct {
                self.read_direct(&file, first.offset, end)
            } else {
                read_buffered(&file, first.offset, end)
            };
            Some((file, stored.ok()?))
        });

        for location in locations {
            let payload = shared_read.as_ref().and_then(|(file, stored)| {
                stored.payload(file, *location).map(|payload| buffer.copy(payload))
            });
            let result = match payload {
                Some(payload) => Ok(payload),
                None => self.read_again(*location, buffer),
            };
            results.push(result);
        }

        if let Some((_, stored)) = shared_read {
            self.recycle(stored.buffer);
        }
    }

    /// Reads one record past the page cache. A page that was cached while its batch was written can
    /// have the former contents.
    fn read_again(
        &self,
        location: RecordLocation,
        buffer: &mut PayloadBuffer,
    ) -> Result<BytesMut, ReadError> {
        let file = self.get(location.file)?;
        let stored = match self.read_direct(&file, location.offset, location.end()) {
            // The record was durable, so a file that ends before its end was truncated.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(corrupt(location.file, location.offset));
            }
            result => result.map_err(JournalError::io("read", location.file))?,
        };

        // There is no payload if the record's header or checksum is invalid.
        let payload = stored.payload(&file, location).map(|payload| buffer.copy(payload));
        self.recycle(stored.buffer);
        payload.ok_or_else(|| corrupt(location.file, location.offset))
    }

    /// Returns a file, and opens it if necessary.
    fn get(&self, number: JournalFileNumber) -> Result<Arc<JournalFile>, ReadError> {
        if let Some(file) = self.open.lock().get(&number) {
            return Ok(Arc::clone(file));
        }
        match JournalFile::open(&*self.disk, self.journal, number) {
            Err(JournalError::Io { source, file: name, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Err(ReadError::Missing { file: name })
            }
            // The file was dropped while we were opening it, and was reused under another number.
            Err(JournalError::Refused { file: name, .. }) if self.is_missing(number) => {
                Err(ReadError::Missing { file: name })
            }
            Err(error) => Err(error.into()),
            // The file's header, at offset 0, is corrupt.
            Ok(None) => Err(corrupt(number, 0)),
            Ok(Some(file)) => {
                // The kernel's read-ahead can be as large as 64 MiB, and would pass the throttle.
                file.handle.disable_read_ahead();
                let file = Arc::new(file);
                let mut open = self.open.lock();
                if open.len() >= OPEN_FILES_MAX {
                    // We evict the oldest file, to bound the number of open handles.
                    open.pop_first();
                }
                open.insert(number, Arc::clone(&file));
                Ok(file)
            }
        }
    }

    /// Reads whole blocks past the page cache, which contain the range from `start` to `end`. The
    /// buffer may have other bytes after them.
    fn read_direct(&self, file: &JournalFile, start: u32, end: u32) -> io::Result<StoredBytes> {
        let start = start - start % BLOCK;
        let aligned_bytes = (end - start).next_multiple_of(BLOCK) as usize;
        let mut buffer = if aligned_bytes <= BUFFER_BYTES {
            let free_buffer = self.free_buffers.lock().pop();
            match free_buffer {
                Some(buffer) => ReadBuffer::Reused(buffer),
                None => ReadBuffer::Reused(HugeBuffer::new(BUFFER_BYTES)?),
            }
        } else {
            ReadBuffer::Own(AlignedBuffer::zeros(aligned_bytes))
        };

        let read_bytes =
            file.handle.read_blocks(start.into(), &mut buffer.bytes_mut()[..aligned_bytes])?;
        // The file may end within the last block, as long as it covers the requested range.
        if read_bytes < (end - start) as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(StoredBytes { start, buffer })
    }

    fn recycle(&self, buffer: ReadBuffer) {
        let mut free = self.free_buffers.lock();
        if let ReadBuffer::Reused(buffer) = buffer
            && free.len() < LONG_READS_MAX as usize
        {
            free.push(buffer);
        }
    }

    fn is_missing(&self, number: JournalFileNumber) -> bool {
        let opened = self.disk.open(&number.to_string());
        opened.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }
}

impl StoredBytes {
    fn payload(&self, file: &JournalFile, location: RecordLocation) -> Option<&[u8]> {
        payload_of(file, self.buffer.bytes(), self.start, location)
    }
}

/// Reads from `start` to `end` through the page cache.
fn read_buffered(file: &JournalFile, start: u32, end: u32) -> io::Result<StoredBytes> {
    let mut buffer = ReadBuffer::Own(AlignedBuffer::zeros((end - start) as usize));
    file.handle.read_at(start.into(), buffer.bytes_mut())?;
    Ok(StoredBytes { start, buffer })
}

/// Returns the payload of a record among the bytes of a file from `start` on; none if the bytes are not that record.
fn payload_of<'a>(
    file: &JournalFile,
    bytes: &'a [u8],
    start: u32,
    location: RecordLocation,
) -> Option<&'a [u8]> {
    let stored = &bytes[(location.offset - start) as usize..];
    let stored = stored.get(..location.stored_bytes() as usize)?;
    let header = RecordHeader::parse(stored, location.offset)?;
    let is_sound = header.payload_bytes == location.payload_bytes
        && record::is_valid(file.seed, location.offset, stored);
    is_sound.then(|| &stored[HEADER_BYTES..HEADER_BYTES + location.payload_bytes as usize])
}

/// Divides locations into groups that can be read with one access each.
///
/// Within a group, at most `skipped_bytes_max` lie between one record and the next.
fn accesses(
    mut locations: &[RecordLocation],
    skipped_bytes_max: u32,
) -> impl Iterator<Item = &[RecordLocation]> {
    iter::from_fn(move || {
        if locations.is_empty() {
            return None;
        }
        locations.split_off(..count_adjacent(locations, skipped_bytes_max))
    })
}

/// Returns the bytes of those of a ledger's records that would need several times fewer accesses if they were adjacent.
pub(crate) fn scattered_bytes(locations: &[RecordLocation]) -> u32 {
    let sizes = accesses(locations, SKIPPED_BYTES_MAX)
        .map(|access| access.iter().map(|location| location.stored_bytes()).sum::<u32>());
    let wasteful = sizes.filter(|bytes| *bytes < EFFICIENT_BYTES_MIN);
    let (count, bytes) = wasteful.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
    if count >= SCATTERED_ACCESSES_MIN { bytes } else { 0 }
}

fn is_long(access: &[RecordLocation]) -> bool {
    access_bytes(access) >= DIRECT_BYTES_MIN
}

fn access_bytes(access: &[RecordLocation]) -> u32 {
    access[access.len() - 1].end() - access[0].offset
}

/// Returns how many locations, from the first on, one admission covers.
///
/// It ends in the first access that exceeds `admitted_bytes`, after the last record that begins within them.
fn count_admitted(locations: &[RecordLocation], admitted_bytes: u32) -> usize {
    assert!(admitted_bytes > 0, "each read must make progress");
    let mut count = 0;
    for access in accesses(locations, SKIPPED_BYTES_MAX) {
        let start = access[0].offset;
        count += access.partition_point(|location| location.offset - start < admitted_bytes);
        if access_bytes(access) > admitted_bytes {
            break;
        }
    }
    count
}

/// Returns how many locations, from the first on, can be read with one access.
fn count_adjacent(locations: &[RecordLocation], skipped_bytes_max: u32) -> usize {
    let start = locations[0].offset;
    let is_near = |pair: &&[RecordLocation]| {
        let [previous, next] = pair else { return false };
        if next.file != previous.file || next.offset < previous.end() {
            return false;
        }
        let skipped_bytes = next.offset - previous.end();
        let access_bytes = next.end() - start;
        skipped_bytes <= skipped_bytes_max && access_bytes <= ACCESS_BYTES_MAX
    };

    // The first location always counts, and each near pair adds its second one.
    1 + locations.windows(2).take_while(is_near).count()
}

/// One allocation for the payloads that are returned together.
struct PayloadBuffer {
    memory: BytesMut,
    headroom: usize,
}

impl PayloadBuffer {
    /// Allocates memory for payloads of these lengths, each with its headroom.
    fn new(payloads: impl Iterator<Item = usize>, headroom: usize) -> Self {
        let bytes = payloads.map(|bytes| headroom + bytes).sum();
        Self { memory: BytesMut::with_capacity(bytes), headroom }
    }

    /// Copies a payload, and returns the copy after its headroom.
    fn copy(&mut self, payload: &[u8]) -> BytesMut {
        self.memory.put_bytes(0, self.headroom);
        self.memory.extend_from_slice(payload);
        self.memory.split()
    }
}

fn corrupt(number: JournalFileNumber, offset: u32) -> ReadError {
    ReadError::Corrupt { file: number.to_string(), offset }
}
