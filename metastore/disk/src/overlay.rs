//! A copy-on-write view of a disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{BLOCK_BYTES, Disk, DiskFile, Space};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The most errors that are remembered.
const READ_ERRORS_MAX: usize = 100;

/// A copy-on-write view of another disk. All changes stay in memory, so that code that opens files
/// for writing can inspect a disk without modifying it.
///
/// Unreadable blocks are returned as zeros, so that one bad sector does not hide the rest of
/// its file. [`unreadable`](Self::unreadable) lists them.
pub struct Overlay {
    below: Arc<dyn Disk>,
    /// The files that were opened, created or removed (`None`), by their present name.
    files: Mutex<BTreeMap<String, Option<Arc<Layer>>>>,
    read_errors: Arc<Mutex<Vec<String>>>,
}

/// One file, with the changes over the file below.
#[derive(Default)]
struct Layer {
    /// The name of the file below; `None` for a new file.
    name_below: Option<String>,
    changes: Mutex<Changes>,
}

#[derive(Default)]
struct Changes {
    len: u64,
    /// How many bytes of the file below are still part of this one: truncation lowers it permanently.
    len_below: u64,
    /// The blocks that were written, by number.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    /// Creates a view of `below`.
    pub fn new(below: Arc<dyn Disk>) -> Self {
        Self { below, files: Mutex::default(), read_errors: Arc::default() }
    }

    /// Returns the errors of the first 100 failed block reads.
    pub fn unreadable(&self) -> Vec<String> {
        self.read_errors.lock().clone()
    }

    /// Returns the changes of a file, which are empty at its first use. Fails with `NotFound` if it was removed.
    fn layer(&self, name: &str) -> io::Result<Arc<Layer>> {
        if let Some(layer_unless_removed) = self.files.lock().get(name) {
            return layer_unless_removed.clone().ok_or_else(|| io::ErrorKind::NotFound.into());
        }

        let len = self.below.open(name)?.len_bytes()?;
        let changes = Mutex::new(Changes { len, len_below: len, ..Changes::default() });
        let layer = Arc::new(Layer { name_below: Some(name.to_owned()), changes });
        self.files.lock().insert(name.to_owned(), Some(Arc::clone(&layer)));
        Ok(layer)
    }

    fn file(&self, layer: Arc<Layer>) -> io::Result<Arc<dyn DiskFile>> {
        let below = layer.name_below.as_ref().map(|name| self.below.open(name)).transpose()?;
        Ok(Arc::new(OverlayFile { below, layer, read_errors: Arc::clone(&self.read_errors) }))
    }
}

impl Disk for Overlay {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.file(self.layer(name)?)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        if self.layer(name).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let layer = Arc::<Layer>::default();
        self.files.lock().insert(name.to_owned(), Some(Arc::clone(&layer)));
        self.file(layer)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let files = self.files.lock();
        let mut names = self.below.list()?;
        names.retain(|name| !files.contains_key(name));
        names.extend(files.iter().filter(|(_, file)| file.is_some()).map(|(name, _)| name.clone()));
        names.sort();
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.layer(name)?;
        self.files.lock().insert(name.to_owned(), None);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let layer = self.layer(from)?;
        let mut files = self.files.lock();
        files.insert(from.to_owned(), None);
        files.insert(to.to_owned(), Some(layer));
        Ok(())
    }

    fn file_id(&self, name: &str) -> io::Result<u64> {
        Ok(Arc::as_ptr(&self.layer(name)?).addr() as u64)
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        self.below.space()
    }
}

struct OverlayFile {
    below: Option<Arc<dyn DiskFile>>,
    layer: Arc<Layer>,
    read_errors: Arc<Mutex<Vec<String>>>,
}

impl OverlayFile {
    /// Reads from the file below as far as `len_below`, and fills the rest with zeros.
    ///
    /// An unreadable block also reads as zeros, and is noted in `read_errors`.
    fn read_below(&self, offset: u64, buffer: &mut [u8], len_below: u64) {
        buffer.fill(0);
        let bytes_below = len_below.saturating_sub(offset).min(buffer.len() as u64);
        let bytes_below = usize::try_from(bytes_below).unwrap_or(buffer.len());
        if bytes_below == 0 {
            return;
        }
        // A file that was created in the overlay has no file below.
        let Some(below) = &self.below else { return };
        if below.read_at(offset, &mut buffer[..bytes_below]).is_ok() {
            return;
        }

        // Read block by block, to lose only the bad ones.
        for (number, part) in buffer[..bytes_below].chunks_mut(BLOCK_BYTES).enumerate() {
            let part_offset = offset + (number * BLOCK_BYTES) as u64;
            let Err(error) = below.read_at(part_offset, part) else { continue };
            part.fill(0);
            let mut read_errors = self.read_errors.lock();
            if read_errors.len() < READ_ERRORS_MAX {
                let name = self.layer.name_below.as_deref().unwrap_or_default();
                read_errors.push(format!("{name} cannot be read at offset {part_offset}: {error}"));
            }
        }
    }
}

impl DiskFile for OverlayFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let changes = self.layer.changes.lock();
        let end = offset + buffer.len() as u64;
        if end > changes.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        self.read_below(offset, buffer, changes.len_below);
        // Each written block replaces the part of the buffer that it overlaps. The bounds are file offsets.
        for (number, block) in changes.blocks.range(offset / BLOCK..end.div_ceil(BLOCK)) {
            let block_start = number * BLOCK;
            let overlap_start = block_start.max(offset);
            let overlap_end = (block_start + BLOCK).min(end);
            let target = &mut buffer[index(overlap_start - offset)..index(overlap_end - offset)];
            target.copy_from_slice(
                &block[index(overlap_start - block_start)..index(overlap_end - block_start)],
            );
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut changes = self.layer.changes.lock();
        let end = offset + bytes.len() as u64;
        for number in offset / BLOCK..end.div_ceil(BLOCK) {
            let block_start = number * BLOCK;
            let len_below = changes.len_below;
            // The first write to a block copies it from the file below.
            let block = changes.blocks.entry(number).or_insert_with(|| {
                let mut block = vec![0; BLOCK_BYTES];
                self.read_below(block_start, &mut block, len_below);
                block
            });

            // These file offsets bound the part of the write that falls into this block.
            let overlap_start = block_start.max(offset);
            let overlap_end = (block_start + BLOCK).min(end);
            let source = &bytes[index(overlap_start - offset)..index(overlap_end - offset)];
            block[index(overlap_start - block_start)..index(overlap_end - block_start)]
                .copy_from_slice(source);
        }

        changes.len = changes.len.max(end);
        Ok(())
    }

    fn write_blocks(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    fn reserve(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn forget(&self, offset: u64, bytes: u64) {
        if let Some(below) = &self.below {
            below.forget(offset, bytes);
        }
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.layer.changes.lock().len)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut changes = self.layer.changes.lock();
        changes.len = len_bytes;
        // Truncated bytes of the file below must not reappear, so `len_below` never grows.
        changes.len_below = changes.len_below.min(len_bytes);

        // We discard the written bytes after the new end, so that they read as zeros if the file grows again.
        changes.blocks.split_off(&len_bytes.div_ceil(BLOCK));
        if let Some(partial_block) = changes.blocks.get_mut(&(len_bytes / BLOCK)) {
            partial_block[index(len_bytes % BLOCK)..].fill(0);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("an offset in a buffer fits in memory")
}
