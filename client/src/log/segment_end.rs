//! Decides how a read continues when its segment has no further record.

use std::ops::Range;

use inkfast_protocol::log::{GAP, LogMetadata};

/// A read that has reached the last record of a segment.
#[derive(Clone, Copy)]
pub(super) struct Reached<'a> {
    pub(super) log: &'a LogMetadata,
    /// Whether the log's metadata was read just now, and not taken from a cache.
    pub(super) is_current: bool,
    /// The index of the segment.
    pub(super) index: usize,
    /// The position after the segment's last record, if its ledger is closed.
    pub(super) closed_at: Option<u64>,
    /// The position that the read wants next.
    pub(super) position: u64,
    /// Whether the read waits for new records.
    pub(super) is_tail: bool,
}

/// What the read does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Continuation {
    /// It ends without an error.
    End,
    /// It fails, because these positions have no records.
    Gap(Range<u64>),
    /// It fails, because a restore from an archive is still copying the later records.
    Restoring,
    /// It waits until the log changes.
    Wait,
    /// It reads the log's metadata again.
    Reread,
    /// It reads the metadata of the log and of the segment's ledger again.
    RereadLedger,
}

/// Decides what a read does that has found no record at its position. `closed_at` is the end of its segment, if that is
/// closed. `is_current` means that the metadata was read just now. A log is *locked* while only a restore from an
/// archive may write it, and `GAP` is the number of positions that are skipped where records may have been lost.
pub(super) fn decide(reached: Reached<'_>) -> Continuation {
    let Reached { log, is_current, index, closed_at, position, is_tail } = reached;
    let next = log.segments.get(index + 1);

    // A restored log may have had more records than it has kept. The next takeover marks them with a gap, and a tail
    // waits for that takeover. Any other read reports the gap at once, unless its position is already past the gap.
    let is_before_gap = log.is_locked() || position < log.last().first + GAP;
    let has_uncertain_end = next.is_none() && log.restored.is_some() && !is_tail && is_before_gap;
    if has_uncertain_end {
        return match closed_at {
            // The log may have been taken over since it was cached.
            _ if !is_current => Continuation::Reread,
            _ if log.is_locked() => Continuation::Restoring,
            Some(end) => Continuation::Gap(end..end + GAP),
            None => Continuation::Gap(position..log.last().first + GAP),
        };
    }

    // The ledger is open, and all its confirmed records were read.
    let Some(end) = closed_at else { return Continuation::End };
    match next {
        // The next segment begins after `end`, or the read would already be in it. The positions between are a gap.
        Some(next) if is_current => Continuation::Gap(end..next.first),
        // Do not report a gap from cached metadata: after a rollback of the metastore, the cached ledger may be a
        // different ledger with the same id.
        Some(_) => Continuation::RereadLedger,
        None if log.sealed => Continuation::End,
        // The next writer adds another segment.
        None if is_tail => Continuation::Wait,
        None if is_current => Continuation::End,
        // A segment may have been added since the log was cached.
        None => Continuation::Reread,
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::log::{RestoreCause, Segment};
    use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Replication, WriterId};
    use uuid::Uuid;

    use super::Continuation::{End, Gap, Reread, RereadLedger, Wait};
    use super::*;

    #[test]
    fn a_read_ends_or_reports_a_gap_only_by_current_metadata() {
        let (id, replication) = (LedgerId::new(1).unwrap(), Replication::new(1, 1, 1).unwrap());
        let ledger = LedgerMetadata::new(
            id,
            WriterId(Uuid::nil()),
            replication,
            vec![BookieId(Uuid::nil())],
        );
        let plain = LogMetadata::new(&ledger);
        let restored = LogMetadata { restored: Some(RestoreCause::Archive), ..plain.clone() };
        let mut continued = plain.clone();
        continued.segments.push(Segment { first: GAP + 5, gap: true, ..plain.segments[0] });
        // Each row has what a current read, a cached read and a tail do after five records.
        for (log, expected) in [
            (&plain, [End, Reread, Wait]),
            (&plain.with_seal(), [End, End, End]),
            (&restored, [Gap(5..GAP + 5), Reread, Wait]),
            (&continued, [Gap(5..GAP + 5), RereadLedger, Gap(5..GAP + 5)]),
        ] {
            let read = Reached {
                log,
                is_current: true,
                index: 0,
                closed_at: Some(5),
                position: 5,
                is_tail: false,
            };
            let reads =
                [read, Reached { is_current: false, ..read }, Reached { is_tail: true, ..read }];
            assert_eq!(reads.map(decide), expected, "{log:?}");
        }
    }
}
