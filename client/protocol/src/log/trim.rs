//! Log trimming: removes the segments before a position.

use std::mem;

use super::{
    LogError, LogOperation, LogRequest, LogResponse, LogStep, LogTransaction, VersionedLog, commit,
    removal, unexpected,
};
use crate::LedgerId;
use crate::writer::CasOutcome;

/// Removes the segments that lie entirely before a position, oldest first. The last segment is never
/// removed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Trim {
    /// The id of the log. A later log with the same name has other records at these positions.
    log: Option<LedgerId>,
    before: u64,
    phase: Phase,
}

type Step = LogStep<Result<u64, LogError>>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    ReadingLog,
    /// Reads the ledgers of this many segments.
    ReadingLedgers(VersionedLog, usize),
    Committing(Box<LogTransaction>),
}

impl Trim {
    /// Creates a trim that keeps all records from position `before` on.
    pub const fn new(before: u64) -> Self {
        Self { log: None, before, phase: Phase::ReadingLog }
    }

    /// Creates a trim of the log with this id, from whose metadata `before` was computed.
    pub const fn of(log: LedgerId, before: u64) -> Self {
        Self { log: Some(log), before, phase: Phase::ReadingLog }
    }

    /// Reads the ledgers of the next segments to remove, or finishes if there are none. Remembers the id of the first
    /// log that it sees, and fails if the name later belongs to another.
    fn on_log(&mut self, log: VersionedLog) -> Step {
        if *self.log.get_or_insert(log.value.id) != log.value.id {
            return LogStep::Done(Err(LogError::NotFound));
        }

        // A segment is no longer needed if the next one begins at or before the position.
        let next = log.value.segments.iter().skip(1);
        let count = next.take_while(|next| next.first <= self.before).count();
        if count == 0 {
            return LogStep::Done(Ok(log.value.first()));
        }
        if log.value.is_locked() {
            return LogStep::Done(Err(LogError::Restoring));
        }

        // One transaction may take fewer than `count` segments. The others follow in later rounds.
        let ledgers = removal::candidates(&log.value, count);
        self.phase = Phase::ReadingLedgers(log, ledgers.len());
        LogStep::Request(LogRequest::ReadLedgers(ledgers))
    }

    fn commit(&mut self, transaction: Box<LogTransaction>) -> Step {
        let step = commit(&transaction);
        self.phase = Phase::Committing(transaction);
        step
    }
}

impl LogOperation for Trim {
    /// The first remaining position.
    type Output = Result<u64, LogError>;

    fn begin(&mut self) -> Step {
        self.phase = Phase::ReadingLog;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::replace(&mut self.phase, Phase::ReadingLog), response) {
            (Phase::ReadingLog, LogResponse::Log(stored_log)) => match stored_log {
                Some(log) if !log.value.deleting => self.on_log(log),
                _ => LogStep::Done(Err(LogError::NotFound)),
            },
            (Phase::ReadingLedgers(log, segment_count), LogResponse::Ledgers(ledgers)) => {
                self.commit(Box::new(removal::transaction(&log, segment_count, ledgers)))
            }
            (Phase::Committing(transaction), LogResponse::Committed(outcome)) => match outcome {
                // A repetition is safe, because the transaction is conditional on the log's version.
                CasOutcome::Unknown => self.commit(transaction),
                // Reread the log even after a success, because one transaction removes only a limited number of
                // segments.
                CasOutcome::Won(_) | CasOutcome::Lost => self.begin(),
            },
            (_, response) => unexpected(&response),
        }
    }
}
