//! A log whose restore from an archive has not ended.
//!
//! The transaction that creates the log gives it a restore state, and *locks* it: only the restore may take it over. An operator's
//! Ctrl-C lifts the lock alone. The next takeover then removes the restore state, and leaves a gap.
//!
//! An unfinished log is also [`restored`](LogMetadata::restored), so a read fails at its end.

use super::{GAP, LedgerChange, LogMetadata, RestoreCause, Segment};
use crate::{LedgerId, LedgerMetadata, LedgerState, VersionedLedger};

/// The state of an unfinished restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Restoring {
    /// The position after the last record that the restore is to copy.
    pub end: u64,
    /// The number of records that it is to copy.
    pub records: u64,
    /// Whether other writers are refused.
    pub is_locked: bool,
}

/// Returns the name under which a log is deleted once the log with this id has replaced it. A deletion takes many
/// transactions, and under the log's own name it would let a writer create an empty log.
pub fn replaced_name(replacement: LedgerId) -> String {
    format!("inkfast-replaced-by-{replacement}")
}

/// Says why a locked log refuses a call.
pub fn being_restored(name: &str) -> String {
    format!(
        "log {name} is being restored from an archive: retry when that has finished, or repeat `inkfast archive \
         restore` if it has stopped"
    )
}

impl LogMetadata {
    /// Returns an unfinished log whose first record is at a position.
    pub fn to_restore(ledger: &LedgerMetadata, first: u64, state: Restoring) -> Self {
        let mut log = Self {
            restored: Some(RestoreCause::Archive),
            restoring: Some(state),
            ..Self::new(ledger)
        };
        log.segments[0].first = first;
        log
    }

    /// Returns whether a restore may replace this log, provided that an archive has all records of `archived`. That is an
    /// earlier state of the log, whose last ledger was closed.
    ///
    /// Any later record is in a later segment, because a closed ledger gets no entries. So only a trim may have happened.
    pub fn is_replaceable_after(&self, archived: &Self) -> bool {
        assert!(!archived.deleting, "a deleted log is not replaced");
        let without_segments = |log: &Self| Self { segments: Vec::new(), ..log.clone() };
        archived.segments.ends_with(&self.segments)
            && without_segments(self) == without_segments(archived)
    }

    /// Returns whether only a restore may write the log.
    pub fn is_locked(&self) -> bool {
        self.restoring.is_some_and(|state| state.is_locked)
    }

    /// Returns the number of records of an unfinished log that ends at a position. Each of its gaps is a multiple of [`GAP`].
    pub fn copied(&self, end: u64) -> u64 {
        let gaps = self.segments.windows(2).filter(|pair| pair[1].gap);
        let skipped: u64 = gaps.map(|pair| (pair[1].first - pair[0].first) / GAP * GAP).sum();
        end.saturating_sub(self.first() + skipped)
    }

    /// Returns the position after the last record of an unfinished log, whose last segment has this many records.
    pub fn copied_end(&self, last_count: u64) -> u64 {
        match self.segments[..] {
            // The last record is in the segment before the gap, whose length is the distance without whole gaps.
            [.., before, last] if last.gap && last_count == 0 => {
                before.first + (last.first - before.first) % GAP
            }
            _ => self.last().first + last_count,
        }
    }

    /// Returns an unfinished log that continues at a position, and the changes of its ledgers. It ends with an empty, closed
    /// segment, whose ledger has the id `next` and needs no writable bookie. The epoch stays.
    ///
    /// # Panics
    /// Unless `last` is the log's last ledger and is closed, and the position is whole gaps after the last record.
    pub fn continued_at(
        &self,
        position: u64,
        last: &VersionedLedger,
        next: LedgerId,
        time_ms: u64,
    ) -> (Self, Vec<LedgerChange>) {
        assert!(self.restoring.is_some(), "only a restore chooses the positions of a log");
        assert_eq!(self.last().ledger, last.value.ledger, "the ledger is not the last one");
        let last_count = last.value.entry_count().expect("the last ledger is closed");
        let records_end = self.copied_end(last_count);

        // Only multiples of `GAP` may be skipped, because a recovery of the metastore computes the length of a segment
        // as the distance to the next segment, modulo `GAP`.
        let skipped =
            position.checked_sub(records_end).filter(|skipped| skipped.is_multiple_of(GAP));
        let gap = skipped.expect("a restore skips only whole gaps") > 0;

        // The times in a log must not decrease, even if this client's clock is behind.
        let created_at_ms = time_ms.max(self.last().created_at_ms);
        let mut changes =
            vec![LedgerChange::Create(last.value.empty_successor(next, created_at_ms))];

        let mut log = self.clone();
        // An empty last segment is replaced, unless it is the log's first: readers report a gap only after a segment.
        if last_count == 0 && log.segments.len() > 1 {
            log.segments.pop();
            changes.push(LedgerChange::Delete(last.version, last.value.clone()));
        }
        let epoch = self.epoch;
        log.segments.push(Segment { ledger: next, first: position, epoch, gap, created_at_ms });
        (log, changes)
    }
}

impl LedgerMetadata {
    /// Returns an empty, closed ledger of the same log, on the same bookies.
    pub(super) fn empty_successor(&self, id: LedgerId, created_at_ms: u64) -> Self {
        let ensemble = self.last_fragment().ensemble.clone();
        Self {
            state: LedgerState::Closed { last: None, length: 0 },
            namespace: self.namespace.clone(),
            owner: self.owner.clone(),
            log: self.log.clone(),
            created_at_ms,
            // Of the custom metadata, only the placement rule is inherited.
            custom: self.placement().to_custom(),
            ..Self::new(id, self.writer, self.replication, ensemble)
        }
    }
}
