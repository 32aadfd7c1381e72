//! Finds the last record of a log.

use inkfast_protocol::EntryId;
use inkfast_protocol::log::{LogError, Segment};

use super::records::{incomplete, open_segment};
use super::{Log, Record, repeat_if_trimmed};
use crate::Error;
use crate::ledger::LedgerReader;

impl Log {
    /// Returns the last record that the bookies have, or `None` if they have none, because the log is empty or was
    /// trimmed to its end. It looks past empty segments. It also looks past gaps, such as the one after a restore, but
    /// then logs a warning, because later records may have been lost there. It does not read the archive.
    ///
    /// A new writer uses it to resume exactly once. Call it after the [takeover](Self::take_over): before, it may fail
    /// with [`Error::Incomplete`] if the previous writer has crashed. Fails with [`Error::Restoring`] while the
    /// log is being restored from an archive.
    pub async fn last(&self) -> Result<Option<Record>, Error> {
        self.client.runtime().run(repeat_if_trimmed(|| find(self))).await
    }
}

async fn find(log: &Log) -> Result<Option<Record>, Error> {
    let metadata = log.metadata().await?;
    if metadata.value.is_locked() {
        return Err(log.error(LogError::Restoring));
    }

    log.client.catalog().check_not_rolled_back().await?;

    let mut last = None;
    let mut has_passed_gap = false;
    for segment in metadata.value.segments.iter().rev() {
        // A segment whose ledger was deleted is a gap.
        let Some(reader) = open_segment(log, &metadata, segment).await? else {
            has_passed_gap = true;
            continue;
        };
        let end = reader.last_to_read().await?;
        if end.may_be_incomplete {
            return Err(incomplete(log));
        }
        has_passed_gap |=
            end.last.is_some_and(|entry| reader.metadata().lost_entries().contains(entry));
        last = last_readable(&reader, segment, end.last).await?;
        if last.is_some() {
            break;
        }
        has_passed_gap |= segment.gap;
    }

    if has_passed_gap {
        tracing::warn!(log = %log.name, "the log ends with a gap, in which later records than the last may have been lost");
    }
    Ok(last)
}

/// Returns the last record of a segment up to the entry `last`, except for those whose loss an admin has accepted.
async fn last_readable(
    reader: &LedgerReader,
    segment: &Segment,
    mut last: Option<EntryId>,
) -> Result<Option<Record>, Error> {
    let lost_entries = reader.metadata().lost_entries();
    while let Some(id) = last {
        if !lost_entries.contains(id) {
            let Some(entry) = reader.read(id..=id).next().await.transpose()? else { break };
            let position = segment.first + id.get();
            let time_ms = entry.header().written_at_ms;
            return Ok(Some(Record::new(position, segment.epoch.get(), time_ms, entry.payload())));
        }
        last = id.previous();
    }
    Ok(None)
}
