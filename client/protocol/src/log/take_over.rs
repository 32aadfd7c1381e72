//! Log takeover: fences the previous writer and installs a new one.

use std::mem;

use super::{
    Deletion, LedgerChange, LogError, LogMetadata, LogOperation, LogRequest, LogResponse, LogStep,
    LogTransaction, OpenSegment, SEGMENTS_MAX, VersionedLog, commit, unexpected,
};
use crate::writer::CasOutcome;
use crate::{LedgerId, LedgerMetadata, LedgerState, Versioned, VersionedLedger};

/// Recovers the last ledger of a log, and appends a ledger for a new writer. Creates the log if it does not
/// exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TakeOver {
    /// For a conditional takeover, the expected epoch; `Some(None)` if the log must not exist.
    after: Option<Option<LedgerId>>,
    /// Whether the new writer continues a restore from an archive.
    is_restore: bool,
    /// The epoch when the takeover began, or `None` if there was no log.
    epoch: Option<LedgerId>,
    /// The last ledger, if it was found deleted.
    deleted: Option<LedgerId>,
    phase: Phase,
}

/// The log and the closed ledger of its last segment, which is `None` if it was deleted directly.
type ClosedLog = (VersionedLog, Option<VersionedLedger>);

type Step = LogStep<Result<OpenSegment, LogError>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    /// Reads the log for the first time.
    #[default]
    Beginning,
    Deleting(Deletion),
    Recovering(VersionedLog),
    /// Makes sure that no bookie accepts writers from before a restore.
    Checking(ClosedLog),
    /// Waits for the next ledger to be prepared. Holds `None` if the takeover creates the log.
    Preparing(Option<ClosedLog>),
    Committing(Box<LogTransaction>, LedgerMetadata),
    /// Rereads the log after a conflict. Holds the ledger that the transaction tried to add, if there was one.
    Rereading(Option<LedgerId>),
    /// The transaction succeeded but its response was lost. Reads the new ledger's version.
    Confirming(VersionedLog),
}

impl TakeOver {
    /// Creates an unconditional takeover.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a takeover that succeeds only if the current writer has this epoch or, with `None`, if the log
    /// does not exist.
    pub fn after(epoch: Option<LedgerId>) -> Self {
        Self { after: Some(epoch), ..Self::new() }
    }

    /// Creates the takeover of a restore. It succeeds only if the log is [locked](LogMetadata::is_locked) and has this
    /// epoch, and leaves no gap.
    pub fn for_restore(epoch: LedgerId) -> Self {
        Self { is_restore: true, ..Self::after(Some(epoch)) }
    }

    /// Chooses the next step from the log's metadata: creates a missing log, finishes a deletion, or recovers the last
    /// ledger. Only a restore may take over a locked log, and a restore is fenced if the log is not locked.
    fn on_log(&mut self, found: Option<VersionedLog>) -> Step {
        let is_locked = found.as_ref().is_some_and(|it| it.value.is_locked() && !it.value.deleting);
        if is_locked != self.is_restore {
            let error = if is_locked { LogError::Restoring } else { LogError::Fenced };
            return LogStep::Done(Err(error));
        }

        let Some(log) = found else { return self.prepare(None) };
        if log.value.deleting {
            let mut deletion = Deletion::rest_of(log.value.id);
            let step = deletion.begin();
            return self.continue_deletion(deletion, step);
        }
        if log.value.sealed {
            return LogStep::Done(Err(LogError::Sealed));
        }
        if log.value.segments.len() >= SEGMENTS_MAX {
            return LogStep::Done(Err(LogError::Full));
        }

        let last = log.value.last().ledger;
        if self.deleted == Some(last) {
            // The ledger was deleted directly, and cannot be recovered.
            return self.on_closed((log, None));
        }
        self.phase = Phase::Recovering(log);
        LogStep::Request(LogRequest::Recover(last))
    }

    /// Continues once the last ledger is closed or deleted. For a restored log, it first makes sure that no bookie
    /// accepts writers from before the restore.
    fn on_closed(&mut self, closed_log: ClosedLog) -> Step {
        let (log, _) = &closed_log;
        if log.value.restored.is_some() {
            self.phase = Phase::Checking(closed_log);
            return LogStep::Request(LogRequest::CheckBookies);
        }

        // The ledger's id must have been allocated after the log was read. It becomes the new epoch, and must be higher
        // than the id of every ledger in the log.
        self.prepare(Some(closed_log))
    }

    /// Finishes the deletion that another client has begun. Then the takeover begins again.
    ///
    /// `step` is the latest step of `deletion`, whose requests the takeover passes on as its own.
    fn continue_deletion(
        &mut self,
        deletion: Deletion,
        step: LogStep<<Deletion as LogOperation>::Output>,
    ) -> Step {
        match step {
            LogStep::Request(request) => {
                self.phase = Phase::Deleting(deletion);
                LogStep::Request(request)
            }
            // The result is not needed, because the takeover rereads the log.
            LogStep::Done(_) => self.begin(),
        }
    }

    fn prepare(&mut self, last: Option<ClosedLog>) -> Step {
        self.phase = Phase::Preparing(last);
        LogStep::Request(LogRequest::PrepareLedger)
    }

    fn commit(&mut self, transaction: Box<LogTransaction>, next: LedgerMetadata) -> Step {
        let step = commit(&transaction);
        self.phase = Phase::Committing(transaction, next);
        step
    }

    fn reread(&mut self, tried: Option<LedgerId>) -> Step {
        self.phase = Phase::Rereading(tried);
        LogStep::Request(LogRequest::ReadLog)
    }
}

impl LogOperation for TakeOver {
    type Output = Result<OpenSegment, LogError>;

    fn begin(&mut self) -> Step {
        self.phase = Phase::Beginning;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::replace(&mut self.phase, Phase::Beginning), response) {
            (Phase::Beginning, LogResponse::Log(stored_log)) => {
                self.epoch = stored_log.as_ref().map(|log| log.value.epoch);
                let exists = stored_log.as_ref().is_some_and(|log| !log.value.deleting);
                let live_epoch = if exists { self.epoch } else { None };
                // A conditional takeover expects an epoch or, with `None`, that the log does not exist.
                if let Some(expected_epoch) = self.after
                    && expected_epoch != live_epoch
                {
                    return LogStep::Done(Err(LogError::Fenced));
                }
                self.on_log(stored_log)
            }
            (Phase::Deleting(mut deletion), response) => {
                let step = deletion.on_response(response);
                self.continue_deletion(deletion, step)
            }
            (Phase::Recovering(log), LogResponse::Ledgers(mut closed)) => match closed.pop() {
                Some(closed) => self.on_closed((log, Some(closed))),
                // Another client replaced the ledger or deleted it directly. Reread the log to find out which.
                None => {
                    self.deleted = Some(log.value.last().ledger);
                    self.reread(None)
                }
            },
            (Phase::Checking(closed_log), LogResponse::BookiesRegistered) => {
                self.prepare(Some(closed_log))
            }
            (Phase::Preparing(closed_log), LogResponse::Prepared(next)) => {
                self.commit(Box::new(transaction(closed_log, &next)), next)
            }
            (Phase::Committing(transaction, next), LogResponse::Committed(outcome)) => {
                match (outcome, &transaction.log) {
                    (CasOutcome::Won(version), Some(log)) => LogStep::Done(Ok(OpenSegment {
                        log: Versioned { version, value: log.clone() },
                        ledger: Versioned { version, value: next },
                    })),
                    (CasOutcome::Unknown, _) => self.commit(transaction, next),
                    // The conflict may be with another client, or with an earlier attempt whose response was lost.
                    _ => self.reread(Some(next.ledger)),
                }
            }
            (Phase::Rereading(attempted_ledger), LogResponse::Log(stored_log)) => {
                match stored_log {
                    // An earlier attempt has succeeded, but its response was lost.
                    Some(log) if Some(log.value.last().ledger) == attempted_ledger => {
                        let ledger = log.value.last().ledger;
                        self.phase = Phase::Confirming(log);
                        LogStep::Request(LogRequest::ReadLedgers(vec![ledger]))
                    }
                    // The epoch is unchanged, so a roll or a trim caused the conflict, and not another takeover.
                    // Try again.
                    stored_log if stored_log.as_ref().map(|log| log.value.epoch) == self.epoch => {
                        self.on_log(stored_log)
                    }
                    _ => LogStep::Done(Err(LogError::Fenced)),
                }
            }
            // The new ledger is usable unless another client has begun to recover it, or has deleted it.
            (Phase::Confirming(log), LogResponse::Ledgers(mut ledgers)) => match ledgers.pop() {
                Some(ledger) if ledger.value.state == LedgerState::Open => {
                    LogStep::Done(Ok(OpenSegment { log, ledger }))
                }
                _ => LogStep::Done(Err(LogError::Fenced)),
            },
            (_, response) => unexpected(&response),
        }
    }
}

/// Returns the transaction that adds the next ledger behind the last one, which is closed.
///
/// Without `closed_log`, the transaction creates the log.
fn transaction(closed_log: Option<ClosedLog>, next: &LedgerMetadata) -> LogTransaction {
    let mut ledgers = vec![LedgerChange::Create(next.clone())];
    let Some((Versioned { version, value: log }, closed)) = closed_log else {
        return LogTransaction { version: None, log: Some(LogMetadata::new(next)), ledgers };
    };

    let last_ledger = closed.as_ref().map(|closed| &closed.value);
    let new_epoch = next.ledger;
    let next_log = log.with_next(last_ledger, next, new_epoch);
    if log.replaces_last(last_ledger)
        && let Some(replaced) = closed
    {
        ledgers.push(LedgerChange::Delete(replaced.version, replaced.value));
    }
    LogTransaction { version: Some(version), log: Some(next_log), ledgers }
}
