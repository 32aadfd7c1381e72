//! Record timestamps. They never decrease within a log, so a log can be searched by time.
//!
//! The [protocol's writer](inkfast_protocol::writer::Writer) never gives an entry an earlier time than the
//! previous entry's or the ledger's creation time. It is therefore enough that a ledger's creation time is not
//! before the log's last record.

use std::time::{Duration, SystemTime};

use inkfast_protocol::log::{LogMetadata, VersionedLog};
use inkfast_protocol::{EntryId, LedgerState, VersionedLedger};

use super::Log;
use super::records::open_segment;
use crate::Error;
use crate::bookies::warn_of_future_time;
use crate::clock::{system_time, to_unix_ms};
use crate::ledger::LedgerReader;
use crate::warnings::{Cause, warn_once};

/// For how many read deadlines a takeover waits for the time of the last record.
const READ_DEADLINES_MAX: u32 = 4;

/// The last segment of a log that is taken over.
pub(super) struct LastSegment {
    created_at_ms: u64,
    /// Its ledger, once that is closed.
    ledger: Option<VersionedLedger>,
    /// How long its recovery took.
    recovery: Duration,
}

impl LastSegment {
    pub(super) fn new(log: &LogMetadata) -> Self {
        Self { created_at_ms: log.last().created_at_ms, ledger: None, recovery: Duration::ZERO }
    }

    /// Notes the closed ledger of the segment; none if it was deleted.
    pub(super) fn on_closed(&mut self, ledger: Option<&VersionedLedger>, recovery: Duration) {
        self.ledger = ledger.cloned();
        self.recovery = recovery;
    }

    /// Returns the time of the last record, in milliseconds of Unix time. If the record is unreadable, the current
    /// time takes its place.
    pub(super) async fn written_at_ms(&self, log: &Log) -> u64 {
        // If the segment's ledger is deleted or empty, its creation time serves: no earlier record is newer.
        let Some(ledger) = &self.ledger else { return self.created_at_ms };
        let LedgerState::Closed { last: Some(last), .. } = ledger.value.state else {
            return self.created_at_ms;
        };

        // The read is not retried, because a timestamp is not worth delaying the takeover.
        let reader = log.client.reader(ledger.clone()).without_patience();
        // If the recovery was slow, all bookies are slow, and asking another one early only adds load.
        let reader = reader.hedging_after(self.recovery);

        // A read waits for a busy bookie much longer than for a silent one.
        let connections = log.client.connections();
        let limit = connections.deadlines().read.saturating_mul(READ_DEADLINES_MAX);
        let read = connections.clock().timeout(limit, read_time_ms(&reader, last)).await;
        let timed_out =
            || Error::NotEnoughBookies(format!("no bookie has returned it within {limit:?}"));

        // Timestamps must never decrease, so the result is at least the segment's creation time.
        match read.unwrap_or_else(|| Err(timed_out())) {
            Ok(time_ms) => time_ms.unwrap_or_default().max(self.created_at_ms),
            Err(error) => {
                warn_once!(
                    log.client.connections(), Cause::Error(error.code()),
                    log = %log.name, %error, "failed to read the time of the last record"
                );
                let ensemble = &ledger.value.last_fragment().ensemble;
                self.created_at_ms.max(log.client.bookies().checked_time_ms(ensemble).await)
            }
        }
    }
}

/// Returns the position of the first record with this time or a later one, or that of the next record.
pub(super) async fn position_at(
    log: &Log,
    metadata: &VersionedLog,
    time: SystemTime,
) -> Result<u64, Error> {
    let index = segment_at(metadata, time);
    let time_ms = to_unix_ms(time);
    let segment = metadata.value.segments[index];
    let Some(reader) = open_segment(log, metadata, &segment).await? else {
        // The segment's ledger was deleted, so all its positions are a gap.
        return Ok(metadata.value.end_of_deleted(index));
    };

    // Binary search for the first entry that was not written before the time.
    let mut low = 0;
    let mut latest_ms = metadata.value.last().created_at_ms;
    let mut high = EntryId::after(reader.last_to_read().await?.last).get();
    while low < high {
        let middle = low + (high - low) / 2;
        let middle_time_ms = match read_time_ms(&reader, EntryId::new(middle)).await {
            // Lost records count as written with the next readable one, which is `to`.
            Err(Error::EntriesLost { to, .. }) if to.get() < high => {
                read_time_ms(&reader, to).await?
            }
            // The loss reaches `high`, so the search continues in the lower half.
            Err(Error::EntriesLost { .. }) => None,
            read => read?,
        };
        latest_ms = latest_ms.max(middle_time_ms.unwrap_or(0));
        match middle_time_ms {
            Some(written_at_ms) if written_at_ms < time_ms => low = middle + 1,
            _ => high = middle,
        }
    }
    warn_of_future_time(&log.name, system_time(latest_ms));
    Ok(segment.first + low)
}

/// Returns the index of the last segment that was created before a time, or of the first segment.
pub(super) fn segment_at(log: &VersionedLog, time: SystemTime) -> usize {
    let segments = &log.value.segments;
    // In a log of an earlier release the times of the segments may decrease. The first one that fits skips
    // the fewest records.
    let later = segments.iter().position(|segment| segment.created_at_ms >= to_unix_ms(time));
    later.unwrap_or(segments.len()).saturating_sub(1)
}

async fn read_time_ms(reader: &LedgerReader, entry: EntryId) -> Result<Option<u64>, Error> {
    let found = reader.read(entry..=entry).next().await.transpose()?;
    Ok(found.map(|found| found.header().written_at_ms))
}
