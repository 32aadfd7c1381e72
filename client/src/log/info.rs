//! Summary information about a log.

use std::time::SystemTime;

use bytes::Bytes;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_protocol::log::Segment;
use inkfast_protocol::{EntryId, LedgerState};

use super::operations::existing;
use super::{Log, records};
use crate::Error;
use crate::clock::system_time;

/// How many ledgers are read at once.
const READS_MAX: usize = 16;

/// The size and the writer of a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogInfo {
    /// The first position that has not been trimmed.
    pub first: u64,
    /// The position after the last record that is known to be confirmed.
    pub end: u64,
    /// The former name of `end`.
    #[deprecated = "use `end`"]
    pub next: u64,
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
}

pub(super) async fn read(log: &Log) -> Result<LogInfo, Error> {
    let known = log.metadata().await?;
    let metadata = &known.value;
    let catalog = log.client.catalog();
    let read = |segment: &Segment| existing(catalog.ledger(segment.ledger)).boxed();
    let reads = metadata.segments.iter().map(read);
    let reads: Vec<_> = reads.collect();
    let ledgers: Vec<_> = stream::iter(reads).buffered(READS_MAX).try_collect().await?;
    let length = |state| match state {
        LedgerState::Closed { length, .. } => length,
        LedgerState::Open | LedgerState::InRecovery => 0,
    };
    let deleted_segments = ledgers.iter().filter(|ledger| ledger.is_none()).count();
    if deleted_segments > 0 && log.metadata().await?.version != known.version {
        // They may have been trimmed, and the caller looks again.
        return Err(Error::LedgerDeleted(metadata.segments[0].ledger));
    }
    let announced = catalog.announced_leader(log.name()).await?.0;
    let announced = announced.filter(|leader| leader.epoch == metadata.epoch.get());
    let last = ledgers.last().and_then(Option::as_ref).map(|last| &last.value);
    let end = records::end(log, &known).await?;
    let open_bytes = match last.map(|last| last.state) {
        Some(LedgerState::Open | LedgerState::InRecovery) => {
            open_bytes(log, metadata.last(), end).await?
        }
        Some(LedgerState::Closed { .. }) | None => 0,
    };
    let closed_bytes: u64 = ledgers.iter().flatten().map(|ledger| length(ledger.value.state)).sum();
    #[expect(deprecated, reason = "older programs read `next`")]
    Ok(LogInfo {
        first: metadata.first(),
        end,
        next: end,
        epoch: metadata.epoch.get(),
        writer: last.map(|last| last.owner.clone()).unwrap_or_default(),
        announcement: announced.map(|leader| leader.announcement),
        segment_created_at: system_time(metadata.last().created_at_ms),
        is_open: last.is_some_and(|last| last.state == LedgerState::Open),
        segments: ledgers.len(),
        deleted_segments,
        bytes: closed_bytes + open_bytes,
    })
}

/// Returns how many bytes the records of a segment have that is not closed. Its last record tells.
async fn open_bytes(log: &Log, segment: &Segment, end: u64) -> Result<u64, Error> {
    let Some(last) = EntryId::new(end.saturating_sub(segment.first)).previous() else {
        return Ok(0);
    };
    let reader = log.client.open_ledger(segment.ledger).await?;
    let last = reader.read(last..=last).next().await.transpose()?;
    Ok(last.map_or(0, |last| last.header().length))
}
