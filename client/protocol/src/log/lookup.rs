//! Lookup: determines whether a writer's record is in the log, without fencing.

use std::mem;

use super::{
    LogError, LogOperation, LogRequest, LogResponse, LogStep, Segment, VersionedLog, unexpected,
};
use crate::{EntryId, LedgerId, MetadataVersion};

/// Whether the record that a writer has appended at a position is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// The record is in the log. This is final, until it is trimmed.
    InLog,
    /// The record is not in the log, and never will be.
    NotInLog,
    /// The record is not known to be confirmed, but may still become part of the log. The next takeover decides.
    Undecided,
    /// The position was trimmed, so the outcome can no longer be determined.
    Trimmed,
}

/// The result of a [`Lookup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Found {
    /// The metadata determines the outcome.
    Outcome(Outcome),
    /// The record is in the log if this entry of a ledger that is not closed is confirmed, and otherwise undecided.
    IfConfirmed(LedgerId, EntryId),
}

/// Looks up the record that the writer with an epoch has appended at a position.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lookup {
    epoch: LedgerId,
    position: u64,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    ReadingLog,
    ReadingLedger(MetadataVersion, Segment),
    /// The ledger does not have the record. That is the outcome only if the log still has this version: a roll
    /// closes or deletes the ledger, and resends the record in the next one.
    Verifying(MetadataVersion, Outcome),
}

impl Lookup {
    /// Creates a lookup.
    pub const fn new(epoch: LedgerId, position: u64) -> Self {
        Self { epoch, position, phase: Phase::ReadingLog }
    }

    fn on_log(&mut self, found: Option<VersionedLog>) -> LogStep<<Self as LogOperation>::Output> {
        // An epoch below the log's id is that of an earlier log with the same name.
        let found = found.filter(|log| !log.value.deleting && log.value.id <= self.epoch);
        let Some(VersionedLog { version, value: log }) = found else {
            return LogStep::Done(Err(LogError::NotFound));
        };
        let Some(index) = log.segment_of(self.position) else { return done(Outcome::Trimmed) };
        let segment = log.segments[index];
        if self.epoch > log.epoch {
            // A restored metastore may not know the writer.
            return done(if log.restored { Outcome::Undecided } else { Outcome::NotInLog });
        }
        if segment.epoch != self.epoch {
            return done(Outcome::NotInLog);
        }
        if log.segments.get(index + 1).is_some_and(|next| !next.gap) {
            return done(Outcome::InLog);
        }
        self.phase = Phase::ReadingLedger(version, segment);
        LogStep::Request(LogRequest::ReadLedgers(vec![segment.ledger]))
    }
}

impl LogOperation for Lookup {
    type Output = Result<Found, LogError>;

    fn begin(&mut self) -> LogStep<Self::Output> {
        self.phase = Phase::ReadingLog;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> LogStep<Self::Output> {
        match (mem::replace(&mut self.phase, Phase::ReadingLog), response) {
            (Phase::Verifying(version, outcome), LogResponse::Log(Some(log)))
                if log.version == version =>
            {
                done(outcome)
            }
            (Phase::ReadingLog | Phase::Verifying(..), LogResponse::Log(found)) => {
                self.on_log(found)
            }
            (Phase::ReadingLedger(version, segment), LogResponse::Ledgers(mut found)) => {
                let entry = self.position - segment.first;
                let outcome = match found.pop().map(|ledger| ledger.value.entry_count()) {
                    Some(None) => {
                        return LogStep::Done(Ok(Found::IfConfirmed(
                            segment.ledger,
                            EntryId::new(entry),
                        )));
                    }
                    Some(Some(count)) if entry < count => return done(Outcome::InLog),
                    Some(Some(_)) => Outcome::NotInLog,
                    None => Outcome::Trimmed,
                };
                self.phase = Phase::Verifying(version, outcome);
                LogStep::Request(LogRequest::ReadLog)
            }
            (_, response) => unexpected(&response),
        }
    }
}

const fn done(outcome: Outcome) -> LogStep<Result<Found, LogError>> {
    LogStep::Done(Ok(Found::Outcome(outcome)))
}
