//! The file with the bookie's [mirror](inkfast_catalog::mirror) of the catalog. All functions block.
//!
//! The file begins with the 8 bytes `inkf-mir` and the version, 1, in 4 bytes. Release 0.1.3 wrote neither.
//!
//! | bytes | record, little-endian |
//! |---|---|
//! | 4 | the length of the batch |
//! | 8 | its revision |
//! | 4 | the CRC32C of length, revision and batch |
//! | ... | the encoded batch |
//!
//! The file ends before its first invalid record. A new mirror replaces it once that is consistent. A mirror that was
//! set aside has its revision in its name.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use inkfast_catalog::history::{History, HistoryPoint};
use inkfast_catalog::mirror::MirrorBatch;
use inkfast_disk::{Disk, DiskFile};
use prost::Message;

const FILE: &str = ".mirror";
const NEW_FILE: &str = ".mirror.new";
const SET_ASIDE: &str = ".mirror.at-";
const HEADER_BYTES: usize = 16;
/// Marks a file with a preamble. A file of 0.1.3 begins with a batch length instead, and these bytes would mean 1.7 GB.
const MAGIC: &[u8; 8] = b"inkf-mir";
const VERSION: u32 = 1;
const PREAMBLE_BYTES: usize = MAGIC.len() + size_of::<u32>();
/// A new mirror is synced in steps of this size. One sync of a large file would stall the journal on the same disk.
const SYNC_STEP_BYTES: u64 = 1 << 20;

/// Writes a new mirror, or continues one.
pub(crate) struct MirrorWriter {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    synced_bytes: u64,
    /// The size at which the file became consistent, and replaced the one before.
    first_bytes: Option<u64>,
}

/// Reads the batches of a mirror.
pub(crate) struct MirrorReader {
    file: Arc<dyn DiskFile>,
    offset: u64,
}

impl MirrorWriter {
    pub(crate) fn create(disk: Arc<dyn Disk>) -> io::Result<Self> {
        if disk.exists(NEW_FILE)? {
            disk.remove(NEW_FILE)?;
        }
        let file = disk.create(NEW_FILE)?;
        file.write_at(0, &[&MAGIC[..], &VERSION.to_le_bytes()].concat())?;
        Ok(Self { file, disk, bytes: PREAMBLE_BYTES as u64, synced_bytes: 0, first_bytes: None })
    }

    /// Continues the mirror of a directory after its last valid batch, and also returns its history. Returns none unless
    /// it is consistent, and was written by a release that mirrors the same keys.
    pub(crate) fn resume(disk: Arc<dyn Disk>) -> io::Result<Option<(Self, History)>> {
        let Ok(Some(mut reader)) = MirrorReader::at_start(&*disk, FILE) else { return Ok(None) };
        reader.file.drop_lost_pages()?;
        let mut history = History::default();
        let mut first_bytes = None;
        loop {
            // An error is not the end of the file, so the rest must stay until a new mirror replaces it.
            let Ok(record) = reader.try_next() else { return Ok(None) };
            let Some((_, encoded)) = record else { break };
            let Ok(batch) = MirrorBatch::decode(encoded) else { return Ok(None) };
            batch.advance(&mut history);
            if batch.has_all_kinds() {
                first_bytes = Some(reader.offset);
            }
        }
        if first_bytes.is_none() {
            return Ok(None);
        }

        // Valid records may follow a corrupt one. They must not reappear behind the new batches.
        let MirrorReader { file, offset: bytes } = reader;
        file.set_len(bytes)?;
        file.sync_data()?;
        // The previous process may have ended during a rewrite, or before the name of its file was durable.
        if disk.exists(NEW_FILE)? {
            disk.remove(NEW_FILE)?;
        }
        disk.sync_names()?;
        Ok(Some((Self { disk, file, bytes, synced_bytes: bytes, first_bytes }, history)))
    }

    /// Appends a batch, durably if it has a revision. After an error, a new mirror must begin.
    pub(crate) fn append(&mut self, batch: &MirrorBatch) -> io::Result<()> {
        let body = batch.encode_to_vec();
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let mut record = [&length.to_le_bytes()[..], &batch.revision.to_le_bytes()].concat();
        record.extend(checksum(&record, &body).to_le_bytes());
        record.extend(body);
        self.file.write_at(self.bytes, &record)?;
        self.bytes += record.len() as u64;

        // The revision 0 means that the mirror is not consistent yet.
        let is_consistent = batch.revision > 0;
        if is_consistent || self.bytes - self.synced_bytes >= SYNC_STEP_BYTES {
            self.file.sync_data()?;
            self.synced_bytes = self.bytes;
        }
        // The first batch with a revision makes the new mirror consistent, so it replaces the old one.
        let has_replaced_old = self.first_bytes.is_some();
        if is_consistent && !has_replaced_old {
            self.disk.rename(NEW_FILE, FILE)?;
            self.disk.sync_names()?;
            self.first_bytes = Some(self.bytes);
        }
        Ok(())
    }

    /// Returns whether most of the file is obsolete, so that a new mirror would be much smaller.
    pub(crate) fn is_bloated(&self) -> bool {
        self.first_bytes.is_some_and(|first| self.bytes > 3 * first + (1 << 20))
    }
}

impl MirrorReader {
    /// Opens the mirror of a directory, or one that was set aside. Returns its revision too; none if there is no
    /// consistent one.
    pub(crate) fn open(disk: &dyn Disk, set_aside_revision: Option<u64>) -> Option<(u64, Self)> {
        let name = match set_aside_revision {
            Some(revision) => format!("{SET_ASIDE}{revision}"),
            None => FILE.to_owned(),
        };
        let mut reader = Self::at_start(disk, &name).ok()??;
        let first_offset = reader.offset;

        // The mirror's revision is that of its last valid batch, so we read all batches and then rewind. The revision 0
        // means that the mirror is not consistent.
        let mut last_revision = 0;
        while let Some((revision, _)) = reader.next() {
            last_revision = revision;
        }
        if last_revision == 0 {
            return None;
        }

        reader.offset = first_offset;
        Some((last_revision, reader))
    }

    /// Opens a file at its first record. Returns none if it is missing, or has an unknown version.
    fn at_start(disk: &dyn Disk, name: &str) -> io::Result<Option<Self>> {
        if !disk.exists(name)? {
            return Ok(None);
        }
        let file = disk.open(name)?;
        if file.len_bytes()? < PREAMBLE_BYTES as u64 {
            return Ok(None);
        }
        let mut preamble = [0; PREAMBLE_BYTES];
        file.read_at(0, &mut preamble)?;
        let offset = match preamble.strip_prefix(MAGIC) {
            // Release 0.1.3 wrote no preamble.
            None => 0,
            Some(version) if version == VERSION.to_le_bytes() => PREAMBLE_BYTES as u64,
            Some(_) => {
                tracing::warn!(name, "ignoring a mirror that is corrupt, or of a later release");
                return Ok(None);
            }
        };
        Ok(Some(Self { file, offset }))
    }

    /// Returns the next encoded batch with its revision, or `None` if there is no valid one, or it cannot be read.
    pub(crate) fn next(&mut self) -> Option<(u64, Bytes)> {
        self.try_next().ok().flatten()
    }

    fn try_next(&mut self) -> io::Result<Option<(u64, Bytes)>> {
        let file_bytes = self.file.len_bytes()?;
        let body_start = self.offset + HEADER_BYTES as u64;
        if body_start > file_bytes {
            return Ok(None);
        }
        let mut header = [0; HEADER_BYTES];
        self.file.read_at(self.offset, &mut header)?;
        let mut fields = &header[..];
        let length = fields.get_u32_le();
        let revision = fields.get_u64_le();
        let stored_checksum = fields.get_u32_le();
        let body_end = body_start + u64::from(length);
        // The record is truncated, or its length is corrupt. We check that before we allocate the body.
        if body_end > file_bytes {
            return Ok(None);
        }

        let mut body = vec![0; length as usize];
        self.file.read_at(body_start, &mut body)?;
        let length_and_revision = &header[..HEADER_BYTES - 4];
        if checksum(length_and_revision, &body) != stored_checksum {
            return Ok(None);
        }
        self.offset = body_end;
        Ok(Some((revision, body.into())))
    }
}

/// Returns the state that the mirror of a directory has; none if there is no consistent one.
pub(crate) fn point(disk: &dyn Disk) -> Option<HistoryPoint> {
    let mut reader = MirrorReader::at_start(disk, FILE).ok()??;
    let mut history = History::default();
    while let Some((_, batch)) = reader.next() {
        MirrorBatch::decode(batch).ok()?.advance(&mut history);
    }
    Some(history.point()).filter(|point| point.revision > 0)
}

/// Returns the revisions of the mirrors that were set aside.
pub(crate) fn list_set_aside(disk: &dyn Disk) -> io::Result<Vec<u64>> {
    Ok(disk.list()?.iter().filter_map(|name| name.strip_prefix(SET_ASIDE)?.parse().ok()).collect())
}

/// Sets the mirror aside if it has changes that a restore from a backup alone has lost. Removes such mirrors after a
/// restore that has asked the bookies.
///
/// For example, a backup of revision 100 is restored. A mirror of revision 150 from before that restore is set aside,
/// so that a later recovery can undo the restore. A mirror of revision 90 has nothing that the backup lacks.
pub(crate) fn follow_restore(disk: &dyn Disk, history: &History) -> io::Result<()> {
    // The history has a backup revision only if the last restore has used a backup alone.
    let Some(backup_revision) = history.backup_revision else {
        for revision in list_set_aside(disk)? {
            disk.remove(&format!("{SET_ASIDE}{revision}"))?;
        }
        return Ok(());
    };

    let Some(HistoryPoint { revision, first_ledger, .. }) = point(disk) else { return Ok(()) };
    // `first_ledger` is the first ledger id since the last restore, so each restore raises it.
    let is_from_before_restore = first_ledger < history.point().first_ledger;
    let has_lost_changes = is_from_before_restore && revision > backup_revision;
    if !has_lost_changes {
        return Ok(());
    }

    tracing::warn!(
        revision,
        backup_revision,
        "setting aside a mirror that is newer than the restored backup"
    );
    disk.rename(FILE, &format!("{SET_ASIDE}{revision}"))?;
    disk.sync_names()
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), body)
}

#[cfg(test)]
mod tests {
    use inkfast_disk::{MemoryDisk, Unsynced};

    use super::*;

    fn write(disk: &MemoryDisk, revisions: &[u64]) {
        let mut writer = MirrorWriter::create(Arc::new(disk.clone())).unwrap();
        for &revision in revisions {
            writer.append(&MirrorBatch { revision, ..MirrorBatch::default() }).unwrap();
        }
    }

    #[test]
    fn only_a_consistent_mirror_replaces_the_one_before() {
        let disk = MemoryDisk::new();
        let revision = || MirrorReader::open(&disk, None).map(|(revision, _)| revision);
        write(&disk, &[0, 5, 7]);
        write(&disk, &[0, 0]);
        disk.crash(Unsynced::Lost);
        assert_eq!(revision(), Some(7));
        write(&disk, &[0, 8, 9]);
        assert_eq!(revision(), Some(9));

        let last = usize::try_from(disk.open(FILE).unwrap().len_bytes().unwrap()).unwrap() - 1;
        disk.flip_bit(FILE, last, 0);
        assert_eq!(revision(), Some(8));
        disk.flip_bit(FILE, PREAMBLE_BYTES + HEADER_BYTES, 7);
        assert_eq!(revision(), None);
    }

    #[test]
    fn a_mirror_is_continued_after_its_last_valid_batch_if_it_has_all_kinds_of_keys() {
        let disk = MemoryDisk::new();
        let resume = || MirrorWriter::resume(Arc::new(disk.clone())).unwrap();
        let batch = |revision| MirrorBatch { revision, ..MirrorBatch::default() };
        assert!(resume().is_none());
        // Release 0.1.8 lists no prefixes.
        write(&disk, &[0, 5, 7]);
        assert!(resume().is_none());

        let mut writer = MirrorWriter::create(Arc::new(disk.clone())).unwrap();
        writer.append(&MirrorBatch::end_of_scan(10)).unwrap();
        let second_batch_at = usize::try_from(writer.bytes).unwrap();
        writer.append(&batch(11)).unwrap();
        writer.append(&batch(12)).unwrap();
        assert_eq!(resume().unwrap().1.revision, 12);

        // The new batch is as long as the corrupt one, so that revision 12 would follow it.
        disk.flip_bit(FILE, second_batch_at + HEADER_BYTES, 0);
        let (mut writer, history) = resume().unwrap();
        assert_eq!(history.revision, 10);
        writer.append(&batch(20)).unwrap();
        disk.crash(Unsynced::Lost);
        assert_eq!(point(&disk).unwrap().revision, 20);
    }

    #[test]
    fn a_mirror_without_a_version_is_read_and_one_with_an_unknown_version_is_not() {
        let disk = MemoryDisk::new();
        write(&disk, &[0, 5, 7]);
        let file = disk.open(FILE).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
        file.read_at(0, &mut bytes).unwrap();
        let records = bytes.strip_prefix(b"inkf-mir\x01\0\0\0").unwrap();
        disk.create(&format!("{SET_ASIDE}7")).unwrap().write_at(0, records).unwrap();
        let (revision, mut reader) = MirrorReader::open(&disk, Some(7)).unwrap();
        let revisions = std::iter::from_fn(|| reader.next()).map(|(revision, _)| revision);
        assert_eq!((revision, revisions.collect()), (7, vec![0, 5, 7]));

        disk.flip_bit(FILE, MAGIC.len(), 1);
        assert!(MirrorReader::open(&disk, None).is_none());
    }
}
