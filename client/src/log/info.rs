//! Summary information about a log.

use std::ops::Range;
use std::time::SystemTime;

use bytes::Bytes;
use inkfast_catalog::AnnouncedLeader;
use inkfast_protocol::log::{LogMetadata, Positions, Restoring, Segment, VersionedLog};
use inkfast_protocol::{EntryId, LedgerId, LedgerMetadata, LedgerState, VersionedLedger};

use super::operations::read_ledgers;
use super::records::LogEnd;
use super::{Log, records, repeat_if_trimmed};
use crate::Error;
use crate::clock::system_time;
use crate::ledger::read::EndSearch;

/// The size and the writer of a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogInfo {
    /// The first position that has not been trimmed.
    pub first: u64,
    /// The position after the last record that is known to be confirmed.
    pub end: u64,
    /// The epoch of the last writer.
    pub epoch: u64,
    /// The name in the certificate of the last writer.
    pub writer: String,
    /// The last writer's [announcement](super::TakeOver::announce), until it is withdrawn or expires.
    pub announcement: Option<Bytes>,
    /// When the last segment was created, by the writer's clock.
    pub segment_created_at: SystemTime,
    /// Whether the last ledger is open: neither closed nor in recovery.
    pub is_open: bool,
    /// The number of segments.
    pub segments: usize,
    /// The number of segments whose records are lost because their ledgers were deleted.
    pub deleted_segments: usize,
    /// The total size of the records in all segments, in bytes.
    pub bytes: u64,
    /// Whether the log is [sealed](Log::seal).
    pub is_sealed: bool,
    /// Whether records from `end` on may be confirmed, as after a crash of the writer. A takeover recovers them.
    pub may_be_incomplete: bool,
    /// The state of an unfinished restore from an archive, and the number of records that it has copied.
    #[doc(hidden)]
    pub restoring: Option<(Restoring, u64)>,
    /// Whether the log or the metastore was restored, and the next takeover leaves a gap.
    #[doc(hidden)]
    pub is_restored: bool,
    /// The positions that have records.
    #[doc(hidden)]
    pub positions: Positions,
}

/// One segment of a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SegmentInfo {
    /// The id of its ledger.
    pub ledger: LedgerId,
    /// The position of its first record.
    pub first: u64,
    /// The position after its last record, once its ledger is closed.
    pub end: Option<u64>,
    /// The epoch of its writer.
    pub epoch: u64,
    /// When it was created, by the writer's clock.
    pub created_at: SystemTime,
    /// The metadata of its ledger, with its size and its bookies. It is `None` if the ledger was deleted although
    /// the log still lists this segment.
    pub metadata: Option<LedgerMetadata>,
}

/// What a [`LogInfo`] needs to know about a ledger.
pub struct LedgerSummary {
    owner: String,
    state: LedgerState,
    /// The number of confirmed entries.
    pub count: u64,
    bytes: u64,
}

impl LedgerSummary {
    /// Returns `None` if the ledger is not closed, and its number of confirmed entries and their bytes are not given.
    pub fn new(ledger: &LedgerMetadata, open_size: Option<(u64, u64)>) -> Option<Self> {
        let (count, bytes) = match ledger.state {
            LedgerState::Closed { length, .. } => (ledger.entry_count()?, length),
            LedgerState::Open | LedgerState::InRecovery => open_size?,
        };
        Some(Self { owner: ledger.owner.clone(), state: ledger.state, count, bytes })
    }

    /// Returns whether the ledger is closed.
    pub const fn is_closed(&self) -> bool {
        matches!(self.state, LedgerState::Closed { .. })
    }
}

impl LogInfo {
    /// Returns the number of records. Unlike the distance from `first` to `end`, it includes no gap.
    pub fn records(&self) -> u64 {
        self.positions.records()
    }

    /// Returns the ranges of positions without records, in ascending order. A read of one fails with [`Error::Lost`].
    pub fn gaps(&self) -> &[Range<u64>] {
        &self.positions.gaps
    }

    /// Sums up a log. `ledgers` has those of its segments. A deleted ledger is `None`. `end` is the position after the
    /// last confirmed record.
    #[doc(hidden)]
    pub fn new(
        log: &LogMetadata,
        ledgers: &[Option<&LedgerSummary>],
        announced: Option<&AnnouncedLeader>,
        end: u64,
    ) -> Self {
        // The announcement of an earlier writer may stay until its lease expires, and does not count.
        let announced = announced.filter(|leader| leader.epoch == log.epoch.get());
        let last_ledger = ledgers.last().copied().flatten();
        Self {
            first: log.first(),
            end,
            epoch: log.epoch.get(),
            writer: last_ledger.map(|ledger| ledger.owner.clone()).unwrap_or_default(),
            announcement: announced.map(|leader| leader.announcement.clone()),
            segment_created_at: system_time(log.last().created_at_ms),
            is_open: last_ledger.is_some_and(|ledger| ledger.state == LedgerState::Open),
            segments: ledgers.len(),
            deleted_segments: ledgers.iter().filter(|ledger| ledger.is_none()).count(),
            bytes: ledgers.iter().flatten().map(|ledger| ledger.bytes).sum(),
            is_sealed: log.sealed,
            may_be_incomplete: false,
            restoring: log.restoring.map(|state| (state, log.copied(end))),
            is_restored: log.restored.is_some() && !log.sealed,
            positions: log.positions(end, |index| ledgers[index].map(|ledger| ledger.count)),
        }
    }
}

/// Reads the summary of a log. If its last ledger is not closed, the bookies are asked for that ledger's size.
pub(super) async fn read(log: &Log) -> Result<LogInfo, Error> {
    let (metadata, ledgers) = with_ledgers(log).await?;
    let LogEnd { position: end, may_be_incomplete, .. } =
        records::end(log, &metadata, EndSearch::Thorough).await?;

    let last_segment = metadata.value.last();
    let open_size = match ledgers.last() {
        // The last ledger exists, and has no entry count because it is not closed.
        Some(Some(ledger)) if ledger.value.entry_count().is_none() => {
            let records = end.saturating_sub(last_segment.first);
            let bytes = open_bytes(log, last_segment, end).await?;
            (records, bytes)
        }
        // The last ledger is closed or deleted.
        _ => (0, 0),
    };
    let info = summarize(log, &metadata, &ledgers, end, open_size).await?;
    Ok(LogInfo { may_be_incomplete, ..info })
}

impl Log {
    /// Returns the positions of [`info`](Self::info). It reads no record, so it needs only the permissions of `end`.
    #[doc(hidden)]
    pub async fn positions(&self) -> Result<Positions, Error> {
        let (end, _) = self.end_and_unconfirmed().await?;
        let known = self.info_of_metadata().await?.positions;
        Ok(Positions { end: end.max(known.end), ..known })
    }

    /// Like [`info`](Self::info), but asks no bookie. A segment that is not closed counts as empty.
    #[doc(hidden)]
    pub async fn info_of_metadata(&self) -> Result<LogInfo, Error> {
        let read = async || {
            let (known, ledgers) = with_ledgers(self).await?;
            summarize(self, &known, &ledgers, known.value.last().first, (0, 0)).await
        };
        self.client.runtime().run(repeat_if_trimmed(read)).await
    }
}

/// Reads the log's announcement, and builds the summary. `open_size` is the number of records and of bytes in a ledger
/// that is not closed.
async fn summarize(
    log: &Log,
    metadata: &VersionedLog,
    ledgers: &[Option<VersionedLedger>],
    end: u64,
    open_size: (u64, u64),
) -> Result<LogInfo, Error> {
    let (announced, _) = log.client.catalog().announced_leader(log.name()).await?;

    let summary_of = |ledger: &VersionedLedger| LedgerSummary::new(&ledger.value, Some(open_size));
    let summaries: Vec<_> =
        ledgers.iter().map(|ledger| ledger.as_ref().and_then(summary_of)).collect();
    let summary_refs: Vec<_> = summaries.iter().map(Option::as_ref).collect();
    Ok(LogInfo::new(&metadata.value, &summary_refs, announced.as_ref(), end))
}

/// Reads the segments of a log, oldest first, each with the metadata of its ledger.
pub(super) async fn segments(log: &Log) -> Result<Vec<SegmentInfo>, Error> {
    let (log_metadata, ledgers) = with_ledgers(log).await?;
    let segments = log_metadata.value.segments.into_iter().zip(ledgers).map(|(segment, ledger)| {
        let Segment { ledger: id, first, epoch, created_at_ms, .. } = segment;
        let metadata = ledger.map(|ledger| ledger.value);
        // The end is unknown if the ledger is deleted or not closed.
        let end =
            metadata.as_ref().and_then(LedgerMetadata::entry_count).map(|count| first + count);
        SegmentInfo {
            ledger: id,
            first,
            end,
            epoch: epoch.get(),
            created_at: system_time(created_at_ms),
            metadata,
        }
    });
    Ok(segments.collect())
}

/// Reads a log, and the ledger of each segment. A ledger is `None` if it was deleted although the log still lists its
/// segment.
async fn with_ledgers(log: &Log) -> Result<(VersionedLog, Vec<Option<VersionedLedger>>), Error> {
    let metadata = log.metadata().await?;
    let ids: Vec<_> = metadata.value.segments.iter().map(|segment| segment.ledger).collect();
    let ledgers = read_ledgers(log, &ids).await?;
    if ledgers.contains(&None) && log.metadata().await?.version != metadata.version {
        // A ledger is missing and the log has changed, probably by a trim. This error makes the caller retry.
        return Err(Error::LedgerDeleted(metadata.value.segments[0].ledger));
    }
    Ok((metadata, ledgers))
}

/// Returns the payload bytes of a segment that is not closed. The header of its last record has that total. `end` is
/// the position after the last confirmed record.
async fn open_bytes(log: &Log, segment: &Segment, end: u64) -> Result<u64, Error> {
    let record_count = end.saturating_sub(segment.first);
    let Some(last) = EntryId::new(record_count).previous() else {
        return Ok(0);
    };

    let reader = log.client.open_ledger(segment.ledger).await?;
    // The caller knows that the entry is confirmed. Tell the reader, which might ask other bookies that do not know it
    // yet.
    reader.note_confirmed(Some(last));
    let last_entry = reader.read(last..=last).next().await.transpose()?;
    Ok(last_entry.map_or(0, |entry| entry.header().length))
}
