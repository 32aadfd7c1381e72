//! Changes of a log's metadata. The guard recognizes the operation, and checks the permission for it.

use inkfast_metastore::state::StateError;
use inkfast_protocol::log::{GAP, LOG_FORMAT_VERSION, LogMetadata, Segment};
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};

use super::{Change, Objection, written};
use crate::Key;
use crate::access::Right;
use crate::retention::LogRetention;

/// What a transaction does to a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogChange {
    /// Creates the log, or appends a segment. No record is removed.
    Write,
    /// Appends an empty, closed segment after a closed one, for the same writer.
    EndSegment,
    /// Seals the log, whose last ledger is closed.
    Seal,
    /// Removes the segments before this position.
    Trim(u64),
    /// Begins the deletion of the log, or deletes it at once.
    Delete,
    /// Continues a deletion that has begun.
    FinishDeletion,
}

impl Change<'_> {
    /// Returns whether the caller's role may make this kind of change to a log. Fails if the caller lacks the
    /// permission.
    pub(super) fn check_log(&self, name: &str) -> Result<bool, Objection> {
        // A log that exists but cannot be decoded would look absent, and overwriting it would pass as a creation.
        let is_corrupt =
            self.replaced(&Key::Log(name.to_owned()))?.is_some() && self.log(name)?.is_none();
        let Some(change) = self.log_change(name)? else { return Ok(false) };
        if is_corrupt {
            return Ok(false);
        }

        let rights: &[_] = match change {
            LogChange::Write | LogChange::EndSegment | LogChange::Seal => &[Right::Write],
            LogChange::Trim(_) | LogChange::Delete => &[Right::Delete],
            // A takeover finishes the deletion of the earlier log with its name.
            LogChange::FinishDeletion => &[Right::Delete, Right::Write],
        };
        self.check_rights(rights, name)?;
        // Bookies neither roll nor trim a restored log until a writer has taken it over.
        let allows_housekeeping = self.log(name)?.is_some_and(|log| log.restored.is_none());
        if self.is_client() {
            return Ok(true);
        }

        // The caller is a bookie, which does only housekeeping.
        Ok(match change {
            LogChange::Write | LogChange::Seal | LogChange::Delete => false,
            LogChange::EndSegment => allows_housekeeping,
            LogChange::Trim(_) => allows_housekeeping && self.policy(name)?.is_some(),
            LogChange::FinishDeletion => true,
        })
    }

    /// Returns the retention policy of a log.
    pub(super) fn policy(&self, name: &str) -> Result<Option<LogRetention>, StateError> {
        let Some(log) = self.log(name)? else { return Ok(None) };
        Ok(self
            .stored::<LogRetention>(&Key::Retention(log.id))?
            .filter(|policy| policy.log == name))
    }

    /// Returns what the transaction does to a log; none if it is none of the catalog's operations.
    pub(super) fn log_change(&self, name: &str) -> Result<Option<LogChange>, StateError> {
        let Some(write) = self.writes.get(&Key::Log(name.to_owned())) else { return Ok(None) };
        let before = self.log(name)?;
        let after = written::<LogMetadata>(write);
        Ok(match (before.as_deref(), &after) {
            (None, None) => None,
            // Reject a newer format version, because no client or bookie of this release could change the log again.
            (_, Some(after)) if after.modifiable_from > LOG_FORMAT_VERSION => None,
            (None, Some(after)) => self.is_new(name, after)?.then_some(LogChange::Write),
            (Some(before), None) if before.deleting => Some(LogChange::FinishDeletion),
            (Some(_), None) => Some(LogChange::Delete),
            (Some(before), Some(after)) => self.modification(name, before, after)?,
        })
    }

    /// Recognizes the change of a log that exists both before and after the transaction.
    ///
    /// Returns `None` if the change is not one of the catalog's operations.
    fn modification(
        &self,
        name: &str,
        before: &LogMetadata,
        after: &LogMetadata,
    ) -> Result<Option<LogChange>, StateError> {
        if before.sealed != after.sealed {
            return Ok(self.is_seal(before, after)?.then_some(LogChange::Seal));
        }

        // This holds if nothing is removed but the oldest segments, and also if none is.
        let keeps_suffix = before.segments.ends_with(&after.segments)
            && after.id == before.id
            && after.epoch == before.epoch
            && after.restored == before.restored
            // A trim ends an interrupted restore, which could not be continued.
            && (after.restoring == before.restoring || after.restoring.is_none());

        if before.deleting {
            let continues_deletion = after.deleting && keeps_suffix;
            return Ok(continues_deletion.then_some(LogChange::FinishDeletion));
        }
        if after.deleting {
            return Ok(keeps_suffix.then_some(LogChange::Delete));
        }
        // A rewrite of the same value only gives the log a new version.
        if before == after {
            return Ok(Some(LogChange::Write));
        }
        if keeps_suffix {
            return Ok(Some(LogChange::Trim(after.first())));
        }

        let change = self.extension(name, before, after)?;
        // The only segment that a sealed log may get is an empty, closed one.
        if before.sealed && change != Some(LogChange::EndSegment) {
            return Ok(None);
        }
        Ok(change)
    }

    /// Returns whether the transaction removes a ledger from the segments of a log.
    pub(super) fn removes_segment(&self, name: &str, ledger: LedgerId) -> Result<bool, StateError> {
        let has =
            |log: &LogMetadata| log.segments.binary_search_by_key(&ledger, |it| it.ledger).is_ok();
        Ok(self.log(name)?.is_some_and(|log| has(&log))
            && self.writes.contains_key(&Key::Log(name.to_owned()))
            && !self.resulting_log(name)?.is_some_and(|log| has(&log)))
    }

    pub(super) fn resulting_log(&self, name: &str) -> Result<Option<LogMetadata>, StateError> {
        self.resulting(&Key::Log(name.to_owned()))
    }

    /// Returns whether a log is empty, and its id is unused. A log's id is that of its first ledger, and stays in use
    /// after that ledger is trimmed. A new log with the same id would share the other log's policy and cursors.
    fn is_new(&self, name: &str, log: &LogMetadata) -> Result<bool, StateError> {
        let mut is_taken = false;
        for key in [Key::Retention, Key::CloseTimes, Key::Options, Key::Properties, Key::Origin] {
            is_taken |= self.entry(&key(log.id))?.is_some();
        }
        let first = self.created(name, log.id)?;
        Ok(!is_taken && first.is_some_and(|first| *log == LogMetadata::new(&first)))
    }

    /// Returns whether a change only adds a seal, at an end that is certain. No change removes a seal.
    fn is_seal(&self, before: &LogMetadata, after: &LogMetadata) -> Result<bool, StateError> {
        let last = self.stored::<LedgerMetadata>(&Key::Ledger(before.last().ledger))?;
        let closed = last.filter(|last| last.entry_count().is_some());
        Ok(*after == before.with_seal()
            && !before.deleting
            && !before.has_uncertain_end(closed.as_ref()))
    }

    /// Recognizes a change that appends a segment, or replaces an empty last one. Returns `None` if the new segment
    /// could hide records of the others, or if the change is of another kind.
    fn extension(
        &self,
        name: &str,
        before: &LogMetadata,
        after: &LogMetadata,
    ) -> Result<Option<LogChange>, StateError> {
        let last = before.last();
        let next = after.last();
        let kept = &after.segments[..after.segments.len() - 1];
        // A new segment ends the restored state. It keeps the epoch in a roll, and its ledger id becomes the epoch in a
        // takeover.
        let has_valid_fields = before.id == after.id
            && after.restored.is_none()
            && after.restoring.is_none()
            && next.epoch == after.epoch
            && (after.epoch == before.epoch || after.epoch == next.ledger);
        let Some(created) = self.created(name, next.ledger)? else { return Ok(None) };
        if !has_valid_fields {
            return Ok(None);
        }

        // The new segment either replaces the last one, or follows it.
        if kept == &before.segments[..before.segments.len() - 1] {
            let is_replaced = before.restored.is_none() && self.replaces_empty(last, next)?;
            return Ok(is_replaced.then_some(LogChange::Write));
        }

        // If an admin has deleted the last ledger, it counts as empty: the new segment cannot hide any of its records.
        let last_ledger = self.resulting::<LedgerMetadata>(&Key::Ledger(last.ledger))?;
        let last_count = last_ledger.as_ref().map_or(Some(0), LedgerMetadata::entry_count);
        let has_gap = before.restored.is_some()
            || last_ledger.is_none_or(|last_ledger| last_ledger.forced_end.is_some());
        // After a segment with 20 records from position 100, the next must start at 120, or at 120 + `GAP` if records
        // may have been lost. If the last ledger is not closed, `first` is none, and no start is valid.
        let distance =
            last_count.and_then(|last_count| last_count.checked_add(if has_gap { GAP } else { 0 }));
        let first = distance.and_then(|distance| last.first.checked_add(distance));
        if kept != before.segments || first != Some(next.first) || has_gap != next.gap {
            return Ok(None);
        }

        // An empty, closed segment after an untouched one adds no record and changes no writer.
        let only_ends_segment = created.entry_count() == Some(0)
            && after.epoch == before.epoch
            && !self.writes.contains_key(&Key::Ledger(last.ledger));
        Ok(Some(if only_ends_segment { LogChange::EndSegment } else { LogChange::Write }))
    }

    /// Returns whether `next` starts where `last` does, and the transaction deletes the ledger of `last`, which must be
    /// empty. Only the writer knows whether an open ledger is empty, so one without an ensemble change passes.
    fn replaces_empty(&self, last: &Segment, next: &Segment) -> Result<bool, StateError> {
        let ledger = self.stored::<LedgerMetadata>(&Key::Ledger(last.ledger))?;
        let may_be_empty = |metadata: LedgerMetadata| match metadata.state {
            LedgerState::Open => metadata.fragments.len() == 1,
            LedgerState::InRecovery | LedgerState::Closed { .. } => {
                metadata.entry_count() == Some(0) && metadata.forced_end.is_none()
            }
        };
        let is_deleted = self.resulting::<LedgerMetadata>(&Key::Ledger(last.ledger))?.is_none();
        Ok((next.first, next.gap) == (last.first, last.gap)
            && is_deleted
            && ledger.is_some_and(may_be_empty))
    }

    /// Returns a ledger if the transaction creates it for this log. A log must not adopt an existing ledger, because a
    /// trim of the log would then delete that ledger.
    fn created(&self, name: &str, ledger: LedgerId) -> Result<Option<LedgerMetadata>, StateError> {
        let key = Key::Ledger(ledger);
        let is_new = self.entry(&key)?.is_none();
        let created = self.writes.get(&key).and_then(|write| written::<LedgerMetadata>(write));
        Ok(created.filter(|created| is_new && created.log.as_deref() == Some(name)))
    }
}
