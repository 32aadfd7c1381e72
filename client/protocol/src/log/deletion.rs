//! Log deletion.

use std::mem;

use super::{
    LogError, LogMetadata, LogOperation, LogRequest, LogResponse, LogStep, LogTransaction,
    VersionedLog, commit, removal, unexpected,
};
use crate::LedgerId;
use crate::writer::CasOutcome;

/// Deletes a log with its cursors and ledgers, or completes an interrupted deletion.
///
/// The last ledger is fenced first. Otherwise its writer could keep confirming records for a deleted
/// log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Deletion {
    /// The log that is being deleted. A later one of this name is left alone.
    log: Option<LedgerId>,
    /// The last ledger, if it was found deleted.
    deleted: Option<LedgerId>,
    phase: Phase,
}

type Step = LogStep<Result<(), LogError>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    ReadingLog,
    Recovering(VersionedLog),
    DeletingCursors(VersionedLog),
    /// Reads the ledgers of this many segments.
    ReadingLedgers(VersionedLog, usize),
    Committing(Box<LogTransaction>),
}

impl Deletion {
    /// Creates a deletion.
    pub fn new() -> Self {
        Self::default()
    }

    /// Resumes the deletion of the log with this id. A new log with the same name may already exist.
    pub fn rest_of(log: LedgerId) -> Self {
        Self { log: Some(log), ..Self::default() }
    }

    /// Chooses the next step from the log's metadata. A log that is marked as deleting loses its cursors and then its
    /// segments. Any other log is fenced and marked first.
    fn on_log(&mut self, log: VersionedLog) -> Step {
        let id = log.value.id;
        // Unless the deletion was given an id, it applies to the first log that it sees under the name.
        let target_id = *self.log.get_or_insert(id);
        if id != target_id {
            // The deletion is complete, and a new log has the name.
            return LogStep::Done(Ok(()));
        }
        if log.value.deleting {
            self.phase = Phase::DeletingCursors(log);
            return LogStep::Request(LogRequest::DeleteCursors(id));
        }

        let last = log.value.last().ledger;
        if self.deleted == Some(last) {
            // The ledger was deleted directly, and cannot be recovered.
            return self.mark_deleting(log);
        }
        self.phase = Phase::Recovering(log);
        LogStep::Request(LogRequest::Recover(last))
    }

    fn mark_deleting(&mut self, log: VersionedLog) -> Step {
        self.commit(LogTransaction {
            version: Some(log.version),
            log: Some(LogMetadata { deleting: true, ..log.value }),
            ledgers: Vec::new(),
        })
    }

    fn commit(&mut self, transaction: LogTransaction) -> Step {
        let step = commit(&transaction);
        self.phase = Phase::Committing(Box::new(transaction));
        step
    }
}

impl LogOperation for Deletion {
    type Output = Result<(), LogError>;

    /// So a deletion reads no record, and needs no permission to.
    const NEEDS_END: bool = false;

    fn begin(&mut self) -> Step {
        self.phase = Phase::ReadingLog;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::replace(&mut self.phase, Phase::ReadingLog), response) {
            (Phase::ReadingLog, LogResponse::Log(Some(log))) => self.on_log(log),
            (Phase::ReadingLog, LogResponse::Log(None)) => {
                // If the log is known to have existed, its deletion is complete.
                if self.log.is_some() {
                    LogStep::Done(Ok(()))
                } else {
                    LogStep::Done(Err(LogError::NotFound))
                }
            }
            (Phase::Recovering(log), LogResponse::Ledgers(closed)) => {
                if closed.is_empty() {
                    // Another client replaced the ledger or deleted it directly. Reread the log to find out which.
                    self.deleted = Some(log.value.last().ledger);
                    return self.begin();
                }
                self.mark_deleting(log)
            }
            (Phase::DeletingCursors(log), LogResponse::CursorsDeleted) => {
                // All segments are to be removed, so only the size of a transaction limits their number.
                let ledgers = removal::candidates(&log.value, usize::MAX);
                self.phase = Phase::ReadingLedgers(log, ledgers.len());
                LogStep::Request(LogRequest::ReadLedgers(ledgers))
            }
            (Phase::ReadingLedgers(log, count), LogResponse::Ledgers(ledgers)) => {
                self.commit(removal::transaction(&log, count, ledgers))
            }
            (Phase::Committing(transaction), LogResponse::Committed(outcome)) => match outcome {
                // A repetition is safe, because the transaction is conditional on the log's version.
                CasOutcome::Unknown => self.commit(*transaction),
                // A deletion takes several transactions, so it rereads the log until that is gone.
                CasOutcome::Won(_) | CasOutcome::Lost => self.begin(),
            },
            (_, response) => unexpected(&response),
        }
    }
}
