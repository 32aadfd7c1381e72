//! Where a reader of new records begins if it has to wait for its log.
//!
//! Every record of an ordinary new log is new. A restore from an archive also creates a log, but the records that it
//! copies are old, and so are those that its gap stands for.

use futures::future::TryFutureExt;
use inkfast_protocol::log::{GAP, LogMetadata, RestoreCause};

use super::chain::Chain;
use crate::Error;

/// Waits until the log exists and the position of its first new record is known, and returns that position.
pub(super) async fn wait(chain: &Chain) -> Result<u64, Error> {
    let log = &chain.log;
    let mut versions = log.client.catalog().subscribe_to_log(&log.name);
    loop {
        let update = log.client.while_permitted(&log.name, versions.next().err_into()).await?;
        let Some(current) = update else { continue };
        // A log is marked as restored during the copy, and then until the next writer has left its gap.
        if current.value.deleting || current.value.restored == Some(RestoreCause::Archive) {
            continue;
        }

        let position = match log.origin(current.value.id).await? {
            Some(origin) => after_restore(&current.value, origin.end),
            None => 0,
        };
        // The position applies only to this log, and not to a later one with its name.
        chain.note_log(Some(current))?;
        return Ok(position);
    }
}

/// Returns the position of the first record that is written after a restore. The log has its origin's records before
/// `origin_end`.
///
/// Suppose that `GAP` were 100, the restore had copied 0..10, and the segments began at 0, 110, 210 and 315. The one at
/// 110 is empty, so the result is 210. The gap at 215..315 follows new records, and the reader must report it.
fn after_restore(log: &LogMetadata, origin_end: u64) -> u64 {
    let mut position = origin_end;
    // A log that was restored without records can begin after the end of its origin. After a trim, however, a later
    // beginning can mean that new records are gone, which the reader must report.
    let has_first_segment = log.segments[0].ledger == log.id;
    if has_first_segment {
        position = position.max(log.first());
    }

    for segment in &log.segments {
        if segment.first > position && (segment.first - position).is_multiple_of(GAP) {
            position = segment.first;
        }
    }
    position
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::log::Segment;
    use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Replication, WriterId};
    use uuid::Uuid;

    use super::*;

    /// Returns the log with the id 1. Each segment is its ledger and its first position.
    fn log(segments: &[(u64, u64)]) -> LogMetadata {
        let id = |id| LedgerId::new(id).unwrap();
        let replication = Replication::new(1, 1, 1).unwrap();
        let bookies = vec![BookieId(Uuid::nil())];
        let ledger = LedgerMetadata::new(id(1), WriterId(Uuid::nil()), replication, bookies);
        let log = LogMetadata::new(&ledger);
        let template = log.segments[0];
        let segment = |&(ledger, first)| Segment { ledger: id(ledger), first, ..template };
        LogMetadata { segments: segments.iter().map(segment).collect(), ..log }
    }

    #[test]
    fn only_the_records_and_the_gap_of_the_restore_are_skipped() {
        for (case, segments, expected) in [
            ("no gap", vec![(2, 0)], 10),
            ("two gaps", vec![(2, 0), (3, GAP + 10), (4, 2 * GAP + 10)], 2 * GAP + 10),
            ("a later loss", vec![(2, 0), (3, GAP + 10), (4, 2 * GAP + 15)], GAP + 10),
            ("no records", vec![(1, 30), (2, GAP + 30)], GAP + 30),
            ("old records trimmed", vec![(3, GAP + 10)], GAP + 10),
            ("new records trimmed", vec![(4, GAP + 15)], 10),
        ] {
            assert_eq!(after_restore(&log(&segments), 10), expected, "{case}");
        }
    }
}
