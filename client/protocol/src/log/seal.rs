//! Log sealing: ends a log permanently.

use std::mem;

use super::{
    LogError, LogOperation, LogRequest, LogResponse, LogStep, LogTransaction, VersionedLog, commit,
    unexpected,
};
use crate::writer::CasOutcome;
use crate::{LedgerId, LedgerMetadata};

/// Recovers the last ledger of a log, which fences its writer, and marks the log as sealed.
///
/// The mark is conditional on the version of the log in which that ledger was the last. A concurrent roll or
/// takeover therefore either comes first, and the seal begins again, or fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Seal {
    /// For a conditional seal, the expected epoch.
    after: Option<LedgerId>,
    /// The id of the log. A later log with the same name is left alone.
    log: Option<LedgerId>,
    /// The last ledger, if it was found deleted.
    deleted: Option<LedgerId>,
    phase: Phase,
}

type Step = LogStep<Result<u64, LogError>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Reading,
    Recovering(VersionedLog),
    /// Commits the seal of a log with this end.
    Committing(Box<LogTransaction>, u64),
}

impl Seal {
    /// Creates a seal that succeeds only if the log's writer has this epoch or, with `None`, any epoch.
    pub fn after(epoch: Option<LedgerId>) -> Self {
        Self { after: epoch, ..Self::default() }
    }

    /// Checks that the log may be sealed, and recovers its last ledger, unless that was found deleted.
    fn on_log(&mut self, log: VersionedLog) -> Step {
        if self.after.is_some_and(|expected_epoch| expected_epoch != log.value.epoch) {
            return LogStep::Done(Err(LogError::Fenced));
        }
        if log.value.deleting {
            return LogStep::Done(Err(LogError::NotFound));
        }

        // The seal applies to the first log that it sees, and not to a later one with the same name.
        let target_id = *self.log.get_or_insert(log.value.id);
        if log.value.id != target_id {
            return LogStep::Done(Err(LogError::NotFound));
        }
        if log.value.is_locked() {
            return LogStep::Done(Err(LogError::Restoring));
        }

        let last = log.value.last().ledger;
        if self.deleted == Some(last) {
            // The ledger was deleted directly, so there is no closed ledger to pass on.
            return self.on_closed(&log, None);
        }
        self.phase = Phase::Recovering(log);
        LogStep::Request(LogRequest::Recover(last))
    }

    /// Commits the seal, unless the log has one or its end is uncertain. `closed` is the log's last ledger, or `None`
    /// if that was deleted directly.
    fn on_closed(
        &mut self,
        VersionedLog { version, value: log }: &VersionedLog,
        closed: Option<&LedgerMetadata>,
    ) -> Step {
        let end =
            log.last().first + closed.and_then(LedgerMetadata::entry_count).unwrap_or_default();
        if log.sealed {
            return LogStep::Done(Ok(end));
        }
        if log.has_uncertain_end(closed) {
            return LogStep::Done(Err(LogError::UncertainEnd));
        }
        let log = Some(log.with_seal());
        let transaction = LogTransaction { version: Some(*version), log, ledgers: Vec::new() };
        self.commit(Box::new(transaction), end)
    }

    fn commit(&mut self, transaction: Box<LogTransaction>, end: u64) -> Step {
        let step = commit(&transaction);
        self.phase = Phase::Committing(transaction, end);
        step
    }
}

impl LogOperation for Seal {
    /// The position after the last record.
    type Output = Result<u64, LogError>;

    fn begin(&mut self) -> Step {
        self.phase = Phase::Reading;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::take(&mut self.phase), response) {
            (Phase::Reading, LogResponse::Log(Some(log))) => self.on_log(log),
            (Phase::Reading, LogResponse::Log(None)) => LogStep::Done(Err(LogError::NotFound)),
            (Phase::Recovering(log), LogResponse::Ledgers(mut closed)) => match closed.pop() {
                Some(closed) => self.on_closed(&log, Some(&closed.value)),
                // Another client replaced the ledger or deleted it directly. Reread the log to find out which.
                None => {
                    self.deleted = Some(log.value.last().ledger);
                    self.begin()
                }
            },
            (Phase::Committing(transaction, end), LogResponse::Committed(outcome)) => match outcome
            {
                CasOutcome::Won(_) => LogStep::Done(Ok(end)),
                CasOutcome::Unknown => self.commit(transaction, end),
                // The log has changed, perhaps by an earlier attempt of this seal. Rereading it shows that.
                CasOutcome::Lost => self.begin(),
            },
            (_, response) => unexpected(&response),
        }
    }
}
