//! The bytes of one file in memory: those that reads return, and those that survive a power loss.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::Unsynced;

/// The bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct Contents {
    /// The bytes as reads see them.
    cached: Vec<u8>,
    /// The bytes of the last sync.
    durable: Vec<u8>,
    /// The sectors that were changed since the last sync, each with its contents before every later
    /// change: the disk may have written any of them.
    dirty: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The length to which the file was extended since the last sync, other than by a write.
    extended_len: usize,
    /// The length up to which the file has disk space, even if it is shorter.
    pub(super) reserved_len: usize,
    /// Whether the cache may have bytes that a failed sync has lost.
    has_lost: bool,
    /// A range that reads return with all bits flipped, until the cache is dropped.
    pub(super) stale: Option<Range<usize>>,
    pub(super) reads_fail: bool,
    pub(super) syncs_fail: bool,
    pub(super) syncs_hang: bool,
}

impl Contents {
    /// Returns a copy without faults, all of it durable.
    pub(super) fn copy(&self) -> Self {
        Self { cached: self.cached.clone(), durable: self.cached.clone(), ..Self::default() }
    }

    pub(super) const fn len(&self) -> usize {
        self.cached.len()
    }

    /// Returns how many bytes the file takes on the disk.
    pub(super) fn used_bytes(&self) -> usize {
        self.len().max(self.reserved_len)
    }

    pub(super) fn read(&self, start: usize, buffer: &mut [u8]) -> io::Result<()> {
        if self.reads_fail {
            return Err(io::Error::other("the disk failed to read"));
        }
        let bytes = self.cached.get(start..start + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        for stale in self.stale.iter().flat_map(Range::clone) {
            if let Some(byte) = stale.checked_sub(start).and_then(|index| buffer.get_mut(index)) {
                *byte = !*byte;
            }
        }
        Ok(())
    }

    pub(super) fn write(&mut self, start: usize, bytes: &[u8]) {
        let end = start + bytes.len();
        for sector in start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            self.make_dirty(sector);
        }
        if end > self.cached.len() {
            self.resize(end);
        }
        self.cached[start..end].copy_from_slice(bytes);
    }

    pub(super) fn set_len(&mut self, len: usize) {
        if len > self.cached.len() {
            self.extended_len = len;
        } else {
            self.extended_len = 0;
            self.reserved_len = len;
        }
        self.resize(len);
    }

    fn resize(&mut self, len: usize) {
        let from = len.min(self.cached.len());
        self.cached.resize(len, 0);
        // A file system never brings truncated bytes back.
        for earlier in self.dirty.range_mut(len / SECTOR_BYTES..).map(|(_, earlier)| earlier) {
            earlier.clear();
        }
        for sector in from / SECTOR_BYTES..len.div_ceil(SECTOR_BYTES) {
            self.dirty.entry(sector).or_default();
        }
    }

    /// Flips a bit of the disk, and of the cache.
    pub(super) fn flip_bit(&mut self, offset: usize, bit: u8) {
        self.cached[offset] ^= 1 << bit;
        if let Some(byte) = self.durable.get_mut(offset) {
            *byte ^= 1 << bit;
        }
    }

    pub(super) fn sync(&mut self) {
        self.extended_len = 0;
        self.durable.resize(self.cached.len(), 0);
        for sector in std::mem::take(&mut self.dirty).into_keys() {
            self.keep(sector, usize::MAX);
        }
    }

    /// Loses the changes since the last sync in the next crash, whatever is synced before it.
    pub(super) fn lose_unsynced(&mut self) {
        self.extended_len = 0;
        self.dirty.clear();
        self.has_lost = true;
    }

    /// Drops a range from the cache, but for changes that still have to be written.
    pub(super) fn forget(&mut self, range: &Range<usize>) {
        self.stale.take_if(|stale| stale.start < range.end && range.start < stale.end);
        if !self.has_lost {
            return;
        }
        for sector in range.start / SECTOR_BYTES..range.end.div_ceil(SECTOR_BYTES) {
            if !self.dirty.contains_key(&sector) {
                for index in self.range_of(sector, usize::MAX) {
                    self.cached[index] = self.durable.get(index).copied().unwrap_or(0);
                }
            }
        }
    }

    pub(super) fn crash(&mut self, unsynced: Unsynced, random: &mut fastrand::Rng) {
        let dirty = std::mem::take(&mut self.dirty);
        let extended_len = std::mem::take(&mut self.extended_len);
        let synced_len = self.durable.len();
        match unsynced {
            Unsynced::Lost => {}
            Unsynced::Prefix { bytes } => {
                let first = dirty.keys().next().map_or(0, |sector| sector * SECTOR_BYTES);
                dirty.keys().for_each(|&sector| self.keep(sector, first.saturating_add(bytes)));
            }
            Unsynced::Sectors { .. } => {
                for (sector, earlier) in dirty {
                    if random.bool() {
                        self.keep(sector, usize::MAX);
                        self.keep_earlier(sector, &earlier, random);
                    }
                }
                // The length is metadata, which the file system writes at its own time.
                if random.bool() {
                    self.durable.resize(self.cached.len(), 0);
                } else if self.durable.len() > synced_len {
                    // It writes no data behind an end that is not extended on disk yet.
                    self.durable.resize(self.durable.len().max(extended_len), 0);
                }
            }
        }
        self.cached.clone_from(&self.durable);
        self.has_lost = false;
        self.reads_fail = false;
        self.syncs_fail = false;
        self.syncs_hang = false;
    }

    /// Marks a sector for the next sync before it is changed.
    fn make_dirty(&mut self, sector: usize) {
        let range = self.range_of(sector, usize::MAX);
        match self.dirty.get_mut(&sector) {
            Some(earlier) => earlier.push(self.cached[range].to_vec()),
            None => drop(self.dirty.insert(sector, Vec::new())),
        }
    }

    /// Makes the newest contents of a sector durable, as far as they lie before `limit`.
    fn keep(&mut self, sector: usize, limit: usize) {
        let range = self.range_of(sector, limit);
        if !range.is_empty() {
            self.durable.resize(self.durable.len().max(range.end), 0);
            self.durable[range.clone()].copy_from_slice(&self.cached[range]);
        }
    }

    /// Replaces a sector that was kept by one of its earlier contents, or leaves the newest.
    fn keep_earlier(&mut self, sector: usize, earlier: &[Vec<u8>], random: &mut fastrand::Rng) {
        if earlier.is_empty() {
            return;
        }
        let Some(chosen) = earlier.get(random.usize(..=earlier.len())) else { return };
        let start = sector * SECTOR_BYTES;
        let end = self.durable.len().min(start + chosen.len());
        if start < end {
            self.durable[start..end].copy_from_slice(&chosen[..end - start]);
        }
    }

    /// Returns the bytes of a sector that the file has, as far as they lie before `limit`.
    fn range_of(&self, sector: usize, limit: usize) -> Range<usize> {
        let end = ((sector + 1) * SECTOR_BYTES).min(limit).min(self.cached.len());
        (sector * SECTOR_BYTES).min(end)..end
    }
}

/// Returns an offset as an index of the bytes in memory.
pub(super) fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a file in memory fits in memory")
}
