//! Journal files: creating, opening and listing them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast_disk::{BLOCK_BYTES, Disk, DiskFile, is_full};
use uuid::Uuid;

use super::buffer::AlignedBuffer;
use super::error::JournalError;
use super::file_header::{FORMATS, JournalFileEnds, JournalFileHeader, ParsedHeader};
use super::limits::JOURNAL_FILE_BYTES_MAX;
use super::position::JournalFileNumber;
use super::record::{self, ChecksumSeed};
use super::spares;

/// An open journal file with a valid header.
pub(super) struct JournalFile {
    pub(super) number: JournalFileNumber,
    pub(super) handle: Arc<dyn DiskFile>,
    /// Begins the checksums of its records.
    pub(super) seed: ChecksumSeed,
    /// The offset of its first record.
    pub(super) start: u32,
}

/// A journal file with the list in its header. The list grows with the journal, to 0.7 MB of memory at 8 TB, so it is
/// no part of a [`JournalFile`], of which readers keep hundreds.
pub(super) struct JournalFileWithList {
    pub(super) file: JournalFile,
    /// The earlier files that its header lists.
    pub(super) earlier: JournalFileEnds,
}

/// Why the journal could not prepare a write.
pub(super) enum PrepareError {
    /// No record was written, and a retry starts over.
    Retry(JournalError),
    /// A write or a sync failed, so the state of the disk is unknown.
    Final(JournalError),
}

/// Durably creates a journal with an empty first file. Blocks.
///
/// Fails if the directory already contains records. Replaces the files of an interrupted attempt.
pub fn create(disk: &dyn Disk, journal: Uuid) -> Result<(), JournalError> {
    for number in list(disk)? {
        let handle = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        // An interrupted attempt has written at most the header, which is one block.
        if file_bytes(&*handle, number)? as usize > BLOCK_BYTES {
            let why =
                "the journal file holds records, so no new journal can be created in its directory";
            return Err(JournalError::refused(number, why));
        }
        disk.remove(&number.to_string()).map_err(JournalError::io("remove", number))?;
    }
    match JournalFile::create(disk, journal, JournalFileNumber::FIRST, &JournalFileEnds::new()) {
        Ok(_) => Ok(()),
        Err(PrepareError::Retry(error) | PrepareError::Final(error)) => Err(error),
    }
}

impl JournalFile {
    /// Creates a journal file, from a spare if there is one. The file and its name are durable
    /// when this returns.
    ///
    /// A spare is a dropped file. The header lists the `earlier` files and where their records end.
    pub(super) fn create(
        disk: &dyn Disk,
        journal: Uuid,
        number: JournalFileNumber,
        earlier: &JournalFileEnds,
    ) -> Result<Self, PrepareError> {
        let header = JournalFileHeader { journal, number, earlier: earlier.clone() };
        let encoded = header.encode().ok_or_else(|| {
            let why = "the journal has too many files, and accepts no more writes";
            PrepareError::Final(JournalError::refused(number, why))
        })?;
        let retry = |error| PrepareError::Retry(JournalError::io("create", number)(error));
        let failed = |error| PrepareError::Final(JournalError::io("create", number)(error));

        let handle = spares::take(disk).map_err(retry)?;
        // Sync the new name of the spare before its contents change. Otherwise a power loss could
        // bring back the name under which the file was dropped, with the new header in it.
        disk.sync_names().map_err(failed)?;
        handle.reserve(0, encoded.bytes().len() as u64).map_err(retry)?;
        if let Err(error) = handle.write_blocks(0, encoded.bytes()) {
            // Some file systems cannot reserve space. A retry writes the whole header again.
            if is_full(&error) {
                return Err(retry(error));
            }
            return Err(failed(error));
        }

        // The header is durable before the file gets its name, so a journal file always has a header.
        disk.rename(spares::FRESH, &number.to_string()).map_err(retry)?;
        // No retry: a second sync may succeed although the rename is lost.
        disk.sync_names().map_err(failed)?;
        Ok(Self::new(&header, handle, record::length(encoded.bytes())))
    }

    /// Opens a file. Returns none if its header is damaged: then no record in it can be checked.
    /// Refuses a file of another journal, number or format version.
    pub(super) fn open(
        disk: &dyn Disk,
        journal: Uuid,
        number: JournalFileNumber,
    ) -> Result<Option<Self>, JournalError> {
        Ok(Self::open_with_list(disk, journal, number)?.map(|opened| opened.file))
    }

    /// Like [`open`](Self::open), but keeps the header's list of earlier files.
    pub(super) fn open_with_list(
        disk: &dyn Disk,
        journal: Uuid,
        number: JournalFileNumber,
    ) -> Result<Option<JournalFileWithList>, JournalError> {
        let handle = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        // This call only refuses a file that is too long.
        file_bytes(&*handle, number)?;
        let read_prefix = |bytes: usize| {
            let mut buffer = AlignedBuffer::zeros(bytes);
            let read_bytes = handle
                .read_blocks(0, buffer.bytes_mut())
                .map_err(JournalError::io("read", number))?;
            Ok::<_, JournalError>(buffer.into_bytes().slice(..read_bytes))
        };

        // The first block tells the header's length. A header that lists many files needs a second, longer read.
        let mut bytes = read_prefix(BLOCK_BYTES)?;
        if let Some(header_bytes) = JournalFileHeader::padded_bytes(&bytes)
            && header_bytes > bytes.len()
        {
            bytes = read_prefix(header_bytes)?;
        }

        let header = match JournalFileHeader::parse(&bytes) {
            None => return Ok(None),
            Some(ParsedHeader::UnknownFormat(format)) => {
                let why = format!(
                    "the file has format version {format}, but this release reads {FORMATS:?}; \
                     start the release that wrote it"
                );
                return Err(JournalError::refused(number, why));
            }
            Some(ParsedHeader::Valid(header)) => header,
        };
        let why = if header.journal != journal {
            format!(
                "the file belongs to the journal {}, but this directory's journal is {journal}",
                header.journal
            )
        } else if header.number != number {
            format!("the file was written as {}; restore that name", header.number)
        } else {
            let records_start = record::length(&bytes);
            let file = Self::new(&header, handle, records_start);
            return Ok(Some(JournalFileWithList { file, earlier: header.earlier }));
        };
        Err(JournalError::refused(number, why))
    }

    fn new(header: &JournalFileHeader, handle: Arc<dyn DiskFile>, start: u32) -> Self {
        let JournalFileHeader { journal, number, .. } = *header;
        Self { number, handle, seed: ChecksumSeed::new(journal, number), start }
    }
}

/// Lists the journal files of a directory in order. Ignores files with other names.
pub(super) fn list(disk: &dyn Disk) -> Result<BTreeSet<JournalFileNumber>, JournalError> {
    let names = disk.list().map_err(JournalError::io("list", "the directory"))?;
    Ok(names.iter().filter_map(|name| JournalFileNumber::parse(name)).collect())
}

/// The length of a journal file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    /// The offset at which its records end, or its length on disk if that is unknown.
    pub(crate) bytes: u32,
    /// Whether `bytes` is the end of the records, from the header of a later file.
    pub(crate) is_known: bool,
}

/// Returns the length of each existing file, from the newest valid header. Blocks.
pub(crate) fn extents(
    disk: &dyn Disk,
    journal: Uuid,
) -> Result<BTreeMap<JournalFileNumber, Extent>, JournalError> {
    let present = list(disk)?;
    let mut known_ends = JournalFileEnds::new();
    for number in present.iter().rev() {
        if let Some(newest) = JournalFile::open_with_list(disk, journal, *number)? {
            known_ends = newest.earlier;
            break;
        }
    }

    // A header lists only earlier files. For a file that it does not list, we take the length on disk.
    let mut extents = BTreeMap::new();
    for number in present {
        let extent = if let Some(end) = known_ends.get(&number) {
            Extent { bytes: *end, is_known: true }
        } else {
            let handle =
                disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
            Extent { bytes: file_bytes(&*handle, number)?, is_known: false }
        };
        extents.insert(number, extent);
    }
    Ok(extents)
}

/// Returns the length of a file on disk. Refuses one that is too long for a journal file.
pub(super) fn file_bytes(
    handle: &dyn DiskFile,
    number: JournalFileNumber,
) -> Result<u32, JournalError> {
    // A full file may end with a batch that goes beyond its limit. Twice the limit leaves space
    // for it, and no sum of offsets overflows.
    const LEN_BYTES_MAX: u32 = 2 * JOURNAL_FILE_BYTES_MAX;
    let bytes = handle.len_bytes().map_err(JournalError::io("read", number))?;
    u32::try_from(bytes).ok().filter(|bytes| *bytes <= LEN_BYTES_MAX).ok_or_else(|| {
        JournalError::refused(
            number,
            format!("the file has {bytes} bytes, which is too large for a journal file"),
        )
    })
}

#[cfg(test)]
mod tests {
    use inkfast_disk::MemoryDisk;

    use super::*;

    const JOURNAL: Uuid = Uuid::from_u128(0x1234);
    const NUMBER: JournalFileNumber = JournalFileNumber(5);

    fn header() -> JournalFileHeader {
        JournalFileHeader { journal: JOURNAL, number: NUMBER, earlier: JournalFileEnds::new() }
    }

    #[test]
    fn a_header_lists_thousands_of_files() {
        let disk = MemoryDisk::new();
        let earlier = (1..100_000).step_by(7).map(|number| (JournalFileNumber(number), number * 8));
        let earlier: JournalFileEnds = earlier.collect();
        let number = JournalFileNumber(100_000);
        let created = JournalFile::create(&disk, JOURNAL, number, &earlier).ok().unwrap();
        let opened = JournalFile::open_with_list(&disk, JOURNAL, number).unwrap().unwrap();
        assert_eq!(opened.earlier, earlier);
        assert_eq!(opened.file.start, created.start);
        assert!(opened.file.start > 3 * record::length(&[0; BLOCK_BYTES]));
    }

    #[test]
    fn foreign_files_are_refused_with_a_reason() {
        let encoded = |header: JournalFileHeader| header.encode().unwrap().bytes().to_vec();
        let mut newer = encoded(header());
        newer[12] = 9;
        let end = 20 + u32::from_le_bytes(newer[16..20].try_into().unwrap()) as usize;
        let checksum = crc32c::crc32c(&newer[12..end]);
        newer[8..12].copy_from_slice(&checksum.to_le_bytes());
        let other_journal = JournalFileHeader { journal: Uuid::nil(), ..header() };
        let other_number = JournalFileHeader { number: JournalFileNumber(6), ..header() };
        for (bytes, reason) in [
            (newer, "has format version 9"),
            (encoded(other_journal), "belongs to the journal 00000000-"),
            (encoded(other_number), "as log-0000000000000006"),
        ] {
            let disk = MemoryDisk::new();
            disk.create(&NUMBER.to_string()).unwrap().write_at(0, &bytes).unwrap();
            let error = JournalFile::open(&disk, JOURNAL, NUMBER).err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn files_with_other_names_are_not_journal_files() {
        let disk = MemoryDisk::new();
        let others = ["log-", "log-1", "log-0000000000000000", "log-0000009999999999", "log-old"];
        for name in ["identity", "log-0000000000000001.bak"].iter().chain(&others) {
            disk.create(name).unwrap();
        }
        assert_eq!(list(&disk).unwrap(), BTreeSet::new());
        disk.create(&NUMBER.to_string()).unwrap();
        assert_eq!(list(&disk).unwrap(), BTreeSet::from([NUMBER]));
    }
}
