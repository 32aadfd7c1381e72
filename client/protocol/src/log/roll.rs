//! Log rolling: closes the writer's ledger and appends a new one in a single transaction.

use std::mem;

use super::{
    LedgerChange, LogError, LogMetadata, LogOperation, LogRequest, LogResponse, LogStep,
    LogTransaction, OpenSegment, SEGMENTS_MAX, VersionedLog, commit, unexpected,
};
use crate::writer::CasOutcome;
use crate::{LedgerMetadata, LedgerState, Versioned, VersionedLedger};

/// Closes the ledger of a [detached](crate::writer::Writer::detach) writer, and appends a new one to the
/// log.
///
/// The ledger's last entry is fixed from the first attempt on, because any attempt may still be applied
/// later.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Roll {
    log: VersionedLog,
    /// The writer's ledger as it is to be closed.
    closed: VersionedLedger,
    next: LedgerMetadata,
    phase: Phase,
}

type Step = LogStep<Result<OpenSegment, LogError>>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Committing,
    /// Reads the log after a conflict.
    RereadingLog,
    /// Reads the writer's ledger after a conflict.
    RereadingLedger,
    /// The transaction succeeded but its response was lost. Reads the new ledger's version.
    Confirming,
}

impl Roll {
    /// Creates a roll. `log` is the latest known metadata of the log, `closed` is the writer's ledger in its
    /// final state, and `next` is the ledger to create.
    pub const fn new(log: VersionedLog, closed: VersionedLedger, next: LedgerMetadata) -> Self {
        Self { log, closed, next, phase: Phase::Committing }
    }

    /// Returns the transaction that appends the next ledger, and closes the writer's ledger, or deletes it if the next
    /// one replaces it.
    fn transaction(&self) -> LogTransaction {
        let log = &self.log.value;
        let Versioned { version, value: closed } = self.closed.clone();
        let next_log = log.with_next(Some(&closed), &self.next, log.epoch);
        let closing_change = if log.replaces_last(Some(&closed)) {
            // The writer's ledger is empty.
            LedgerChange::Delete(version, closed)
        } else {
            LedgerChange::Close(version, closed)
        };
        LogTransaction {
            version: Some(self.log.version),
            log: Some(next_log),
            ledgers: vec![closing_change, LedgerChange::Create(self.next.clone())],
        }
    }

    fn request(&mut self, phase: Phase, request: LogRequest) -> Step {
        self.phase = phase;
        LogStep::Request(request)
    }

    /// Handles the log after a conflict. If it ends with the new ledger, an earlier attempt has succeeded. If it still
    /// ends with the writer's ledger, the roll may be retried. Otherwise the writer is fenced.
    fn on_log(&mut self, current_log: VersionedLog) -> Step {
        let last_ledger = current_log.value.last().ledger;
        let is_still_writer =
            current_log.value.epoch == self.log.value.epoch && may_continue(&current_log.value);
        self.log = current_log;

        if last_ledger == self.next.ledger {
            self.request(Phase::Confirming, LogRequest::ReadLedgers(vec![last_ledger]))
        } else if last_ledger == self.closed.value.ledger && is_still_writer {
            self.request(Phase::RereadingLedger, LogRequest::ReadLedgers(vec![last_ledger]))
        } else {
            LogStep::Done(Err(LogError::Fenced))
        }
    }
}

impl LogOperation for Roll {
    type Output = Result<OpenSegment, LogError>;

    fn begin(&mut self) -> Step {
        // A bookie has recovered the writer's ledger and appended a segment, which does not change the log's epoch.
        if self.log.value.last().ledger != self.closed.value.ledger {
            return LogStep::Done(Err(LogError::Fenced));
        }
        if self.log.value.segments.len() >= SEGMENTS_MAX {
            return LogStep::Done(Err(LogError::Full));
        }
        // A restore from an archive must stop once its lock is lifted, or its log is being deleted.
        if self.log.value.restoring.is_some() && !may_continue(&self.log.value) {
            return LogStep::Done(Err(LogError::Fenced));
        }

        self.phase = Phase::Committing;
        commit(&self.transaction())
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::replace(&mut self.phase, Phase::Committing), response) {
            (Phase::Committing, LogResponse::Committed(outcome)) => match outcome {
                CasOutcome::Won(version) => {
                    let closed = Some(&self.closed.value);
                    let log = self.log.value.with_next(closed, &self.next, self.log.value.epoch);
                    let ledger = Versioned { version, value: self.next.clone() };
                    let log = Versioned { version, value: log };
                    LogStep::Done(Ok(OpenSegment { log, ledger }))
                }
                CasOutcome::Unknown => self.begin(),
                // The conflict may be with another client, or with an earlier attempt whose response was lost.
                CasOutcome::Lost => self.request(Phase::RereadingLog, LogRequest::ReadLog),
            },
            (Phase::RereadingLog, LogResponse::Log(Some(found))) => self.on_log(found),
            (Phase::RereadingLog, LogResponse::Log(None)) => LogStep::Done(Err(LogError::Fenced)),
            (Phase::RereadingLedger, LogResponse::Ledgers(mut ledgers)) => match ledgers.pop() {
                // Retry only if the ledger is still open. If it is closed, even at the same last entry, another client
                // has recovered it, and the writer is fenced.
                Some(mut found) if found.value.state == LedgerState::Open => {
                    found.value.state = self.closed.value.state;
                    self.closed = found;
                    self.begin()
                }
                _ => LogStep::Done(Err(LogError::Fenced)),
            },
            // An earlier attempt has created the new ledger. The writer may use it unless another client has begun to
            // recover it, or has deleted it.
            (Phase::Confirming, LogResponse::Ledgers(mut ledgers)) => match ledgers.pop() {
                Some(ledger) if ledger.value.state == LedgerState::Open => {
                    LogStep::Done(Ok(OpenSegment { log: self.log.clone(), ledger }))
                }
                _ => LogStep::Done(Err(LogError::Fenced)),
            },
            (_, response) => unexpected(&response),
        }
    }
}

/// Returns whether the log's writer may add a segment, which would follow its last record without a gap.
fn may_continue(log: &LogMetadata) -> bool {
    !log.deleting && (log.restored.is_none() || log.is_locked())
}
