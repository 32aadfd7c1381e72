//! Segment files: creating, opening and listing them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use inkfast_disk::{BLOCK_BYTES, Disk, DiskFile, is_full};
use uuid::Uuid;

use super::buffer::AlignedBuffer;
use super::error::JournalError;
use super::file_header::{FORMATS, ParsedHeader, SegmentEnds, SegmentHeader};
use super::limits::SEGMENT_BYTES_MAX;
use super::position::SegmentNumber;
use super::record::{self, ChecksumSeed};
use super::spares;

/// An open segment with a valid header.
pub(super) struct Segment {
    pub(super) number: SegmentNumber,
    pub(super) file: Arc<dyn DiskFile>,
    /// Begins the checksums of its records.
    pub(super) seed: ChecksumSeed,
    /// The offset of its first record.
    pub(super) start: u32,
}

/// A segment with the list in its header. The list grows with the journal, to 0.7 MB of memory at 8 TB, so it is no
/// part of a [`Segment`], of which readers keep hundreds.
pub(super) struct SegmentWithList {
    pub(super) segment: Segment,
    /// The earlier segments that its header lists.
    pub(super) earlier: SegmentEnds,
}

/// Why the journal could not prepare a write.
pub(super) enum PrepareError {
    /// No record was written, and a retry starts over.
    Retry(JournalError),
    /// A write or a sync failed, so the state of the disk is unknown.
    Final(JournalError),
}

/// Durably creates a journal with an empty first segment. Blocks.
///
/// Fails if the directory already contains records. Replaces the files of an interrupted attempt.
pub fn create(disk: &dyn Disk, journal: Uuid) -> Result<(), JournalError> {
    for number in list(disk)? {
        let file = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        // An interrupted attempt has written at most the header, which is one block.
        if file_bytes(&*file, number)? as usize > BLOCK_BYTES {
            let why =
                "the segment holds records, so no new journal can be created in its directory";
            return Err(JournalError::refused(number, why));
        }
        disk.remove(&number.to_string()).map_err(JournalError::io("remove", number))?;
    }
    match Segment::create(disk, journal, SegmentNumber::FIRST, &SegmentEnds::new()) {
        Ok(_) => Ok(()),
        Err(PrepareError::Retry(error) | PrepareError::Final(error)) => Err(error),
    }
}

impl Segment {
    /// Creates a segment, from a spare file if there is one. The segment and its name are durable
    /// when this returns.
    ///
    /// A spare is the file of a dropped segment. The header lists the `earlier` segments and where their records end.
    pub(super) fn create(
        disk: &dyn Disk,
        journal: Uuid,
        number: SegmentNumber,
        earlier: &SegmentEnds,
    ) -> Result<Self, PrepareError> {
        let header = SegmentHeader { journal, number, earlier: earlier.clone() };
        let encoded = header.encode().ok_or_else(|| {
            let why = "the journal has too many segments, and accepts no more writes";
            PrepareError::Final(JournalError::refused(number, why))
        })?;
        let retry = |error| PrepareError::Retry(JournalError::io("create", number)(error));
        let failed = |error| PrepareError::Final(JournalError::io("create", number)(error));

        let file = spares::take(disk).map_err(retry)?;
        // Sync the new name of the spare before its contents change. Otherwise a power loss could
        // bring back the file's former name, a dropped segment's, with the header of this segment
        // in it.
        disk.sync_names().map_err(failed)?;
        file.reserve(0, encoded.bytes().len() as u64).map_err(retry)?;
        if let Err(error) = file.write_blocks(0, encoded.bytes()) {
            // Some file systems cannot reserve space. A retry writes the whole header again.
            if is_full(&error) {
                return Err(retry(error));
            }
            return Err(failed(error));
        }

        // The header is durable before the segment gets its name, so a segment always has a header.
        disk.rename(spares::FRESH, &number.to_string()).map_err(retry)?;
        // No retry: a second sync may succeed although the rename is lost.
        disk.sync_names().map_err(failed)?;
        Ok(Self::new(&header, file, record::length(encoded.bytes())))
    }

    /// Opens a segment. Returns none if its header is damaged: then no record in it can be checked.
    /// Refuses a segment of another journal, number or format version.
    pub(super) fn open(
        disk: &dyn Disk,
        journal: Uuid,
        number: SegmentNumber,
    ) -> Result<Option<Self>, JournalError> {
        Ok(Self::open_with_list(disk, journal, number)?.map(|opened| opened.segment))
    }

    /// Like [`open`](Self::open), but keeps the header's list of earlier segments.
    pub(super) fn open_with_list(
        disk: &dyn Disk,
        journal: Uuid,
        number: SegmentNumber,
    ) -> Result<Option<SegmentWithList>, JournalError> {
        let file = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
        // This call only refuses a file that is too long.
        file_bytes(&*file, number)?;
        let read_prefix = |bytes: usize| {
            let mut buffer = AlignedBuffer::zeros(bytes);
            let read_bytes = file
                .read_blocks(0, buffer.bytes_mut())
                .map_err(JournalError::io("read", number))?;
            Ok::<_, JournalError>(buffer.into_bytes().slice(..read_bytes))
        };

        // The first block tells the header's length. A header that lists many segments needs a second, longer read.
        let mut bytes = read_prefix(BLOCK_BYTES)?;
        if let Some(header_bytes) = SegmentHeader::padded_bytes(&bytes)
            && header_bytes > bytes.len()
        {
            bytes = read_prefix(header_bytes)?;
        }

        let header = match SegmentHeader::parse(&bytes) {
            None => return Ok(None),
            Some(ParsedHeader::UnknownFormat(format)) => {
                let why = format!(
                    "the segment has format version {format}, but this release reads {FORMATS:?}; \
                     start the release that wrote it"
                );
                return Err(JournalError::refused(number, why));
            }
            Some(ParsedHeader::Valid(header)) => header,
        };
        let why = if header.journal != journal {
            format!(
                "the segment belongs to the journal {}, but this directory's journal is {journal}",
                header.journal
            )
        } else if header.number != number {
            format!("the segment was written as {}; restore that file name", header.number)
        } else {
            let records_start = record::length(&bytes);
            let segment = Self::new(&header, file, records_start);
            return Ok(Some(SegmentWithList { segment, earlier: header.earlier }));
        };
        Err(JournalError::refused(number, why))
    }

    fn new(header: &SegmentHeader, file: Arc<dyn DiskFile>, start: u32) -> Self {
        let SegmentHeader { journal, number, .. } = *header;
        Self { number, file, seed: ChecksumSeed::new(journal, number), start }
    }
}

/// Lists the segments of a directory in order. Ignores files with other names.
pub(super) fn list(disk: &dyn Disk) -> Result<BTreeSet<SegmentNumber>, JournalError> {
    let names = disk.list().map_err(JournalError::io("list", "the directory"))?;
    Ok(names.iter().filter_map(|name| SegmentNumber::parse(name)).collect())
}

/// The length of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    /// The offset at which its records end, or the length of its file if that is unknown.
    pub(crate) bytes: u32,
    /// Whether `bytes` is the end of the records, from the header of a later segment.
    pub(crate) is_known: bool,
}

/// Returns the length of each existing segment, from the newest valid header. Blocks.
pub(crate) fn extents(
    disk: &dyn Disk,
    journal: Uuid,
) -> Result<BTreeMap<SegmentNumber, Extent>, JournalError> {
    let present = list(disk)?;
    let mut known_ends = SegmentEnds::new();
    for number in present.iter().rev() {
        if let Some(newest) = Segment::open_with_list(disk, journal, *number)? {
            known_ends = newest.earlier;
            break;
        }
    }

    // A header lists only earlier segments. For a segment that it does not list, we take the length of the file.
    let mut extents = BTreeMap::new();
    for number in present {
        let extent = if let Some(end) = known_ends.get(&number) {
            Extent { bytes: *end, is_known: true }
        } else {
            let file = disk.open(&number.to_string()).map_err(JournalError::io("open", number))?;
            Extent { bytes: file_bytes(&*file, number)?, is_known: false }
        };
        extents.insert(number, extent);
    }
    Ok(extents)
}

/// Returns the length of a segment's file. Refuses a file that is too long for a segment.
pub(super) fn file_bytes(file: &dyn DiskFile, number: SegmentNumber) -> Result<u32, JournalError> {
    // A full segment may end with a batch that goes beyond its limit. Twice the limit leaves space
    // for it, and no sum of offsets overflows.
    const FILE_BYTES_MAX: u32 = 2 * SEGMENT_BYTES_MAX;
    let bytes = file.len_bytes().map_err(JournalError::io("read", number))?;
    u32::try_from(bytes).ok().filter(|bytes| *bytes <= FILE_BYTES_MAX).ok_or_else(|| {
        JournalError::refused(
            number,
            format!("the file has {bytes} bytes, which is too large for a segment"),
        )
    })
}

#[cfg(test)]
mod tests {
    use inkfast_disk::MemoryDisk;

    use super::*;

    const JOURNAL: Uuid = Uuid::from_u128(0x1234);
    const NUMBER: SegmentNumber = SegmentNumber(5);

    fn header() -> SegmentHeader {
        SegmentHeader { journal: JOURNAL, number: NUMBER, earlier: SegmentEnds::new() }
    }

    #[test]
    fn a_header_lists_thousands_of_segments() {
        let disk = MemoryDisk::new();
        let earlier = (1..100_000).step_by(7).map(|number| (SegmentNumber(number), number * 8));
        let earlier: SegmentEnds = earlier.collect();
        let number = SegmentNumber(100_000);
        let created = Segment::create(&disk, JOURNAL, number, &earlier).ok().unwrap();
        let opened = Segment::open_with_list(&disk, JOURNAL, number).unwrap().unwrap();
        assert_eq!(opened.earlier, earlier);
        assert_eq!(opened.segment.start, created.start);
        assert!(opened.segment.start > 3 * record::length(&[0; BLOCK_BYTES]));
    }

    #[test]
    fn foreign_segments_are_refused_with_a_reason() {
        let encoded = |header: SegmentHeader| header.encode().unwrap().bytes().to_vec();
        let mut newer = encoded(header());
        newer[12] = 9;
        let end = 20 + u32::from_le_bytes(newer[16..20].try_into().unwrap()) as usize;
        let checksum = crc32c::crc32c(&newer[12..end]);
        newer[8..12].copy_from_slice(&checksum.to_le_bytes());
        let other_journal = SegmentHeader { journal: Uuid::nil(), ..header() };
        let other_number = SegmentHeader { number: SegmentNumber(6), ..header() };
        for (bytes, reason) in [
            (newer, "has format version 9"),
            (encoded(other_journal), "belongs to the journal 00000000-"),
            (encoded(other_number), "as log-0000000000000006"),
        ] {
            let disk = MemoryDisk::new();
            disk.create(&NUMBER.to_string()).unwrap().write_at(0, &bytes).unwrap();
            let error = Segment::open(&disk, JOURNAL, NUMBER).err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn files_with_other_names_are_not_segments() {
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
