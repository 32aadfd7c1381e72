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

type Step = LogStep<Result<Found, LogError>>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    ReadingLog,
    /// Reads the segment's ledger. The `Outcome` applies if the record is beyond the end of that ledger.
    ReadingLedger(MetadataVersion, Segment, Outcome),
    /// The ledger does not have the record. The `Outcome` applies only if the log still has this version, because a
    /// roll closes or deletes the ledger and resends the record in the next ledger.
    Verifying(MetadataVersion, Outcome),
}

impl Lookup {
    /// Creates a lookup.
    pub const fn new(epoch: LedgerId, position: u64) -> Self {
        Self { epoch, position, phase: Phase::ReadingLog }
    }

    /// Decides from the log's metadata if possible. A segment whose successor follows without a gap has a record at
    /// each of its positions. For any other segment, the ledger is read to find its end.
    ///
    /// A position in a segment of another epoch belongs to another writer, so the record is not in the log.
    fn on_log(&mut self, stored_log: Option<VersionedLog>) -> Step {
        // An epoch below the log's id is that of an earlier log with the same name.
        let stored_log = stored_log.filter(|log| !log.value.deleting && log.value.id <= self.epoch);
        let Some(VersionedLog { version, value: log }) = stored_log else {
            return LogStep::Done(Err(LogError::NotFound));
        };

        let Some(index) = log.segment_of(self.position) else { return done(Outcome::Trimmed) };
        let segment = log.segments[index];
        if self.epoch > log.epoch {
            // A metastore that was restored or rolled back may not know the writer.
            return done(Outcome::Undecided);
        }
        if segment.epoch != self.epoch {
            return done(Outcome::NotInLog);
        }
        if log.segments.get(index + 1).is_some_and(|next| !next.gap) {
            return done(Outcome::InLog);
        }

        // A recovery of the metastore may find more records in the last segment of a restored log.
        let is_provisional = log.restored.is_some() && index + 1 == log.segments.len();
        let absent = if is_provisional { Outcome::Undecided } else { Outcome::NotInLog };
        self.phase = Phase::ReadingLedger(version, segment, absent);
        LogStep::Request(LogRequest::ReadLedgers(vec![segment.ledger]))
    }
}

impl LogOperation for Lookup {
    type Output = Result<Found, LogError>;

    fn begin(&mut self) -> Step {
        self.phase = Phase::ReadingLog;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> Step {
        match (mem::replace(&mut self.phase, Phase::ReadingLog), response) {
            (Phase::Verifying(version, outcome), LogResponse::Log(Some(log)))
                if log.version == version =>
            {
                done(outcome)
            }
            (Phase::ReadingLog | Phase::Verifying(..), LogResponse::Log(log)) => self.on_log(log),
            (
                Phase::ReadingLedger(version, segment, outcome_if_absent),
                LogResponse::Ledgers(mut ledgers),
            ) => {
                let entry = self.position - segment.first;
                let outcome = if let Some(ledger) = ledgers.pop() {
                    match ledger.value.entry_count() {
                        // The ledger is not closed, so only its bookies can tell.
                        None => {
                            let undecided = Found::IfConfirmed(segment.ledger, EntryId::new(entry));
                            return LogStep::Done(Ok(undecided));
                        }
                        Some(count) if entry < count => return done(Outcome::InLog),
                        Some(_) => outcome_if_absent,
                    }
                } else {
                    // The ledger has been deleted.
                    Outcome::Trimmed
                };

                // A roll may have moved the record to the next ledger meanwhile. So the outcome holds only if the log
                // still has the same version.
                self.phase = Phase::Verifying(version, outcome);
                LogStep::Request(LogRequest::ReadLog)
            }
            (_, response) => unexpected(&response),
        }
    }
}

const fn done(outcome: Outcome) -> Step {
    LogStep::Done(Ok(Found::Outcome(outcome)))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::log::LogMetadata;
    use crate::{BookieId, LedgerMetadata, LedgerState, Replication, VersionedLedger, WriterId};

    #[test]
    fn no_record_is_ruled_out_that_a_recovery_of_the_metastore_can_bring_back() {
        let (id, single) = (|id| LedgerId::new(id).unwrap(), Replication::new(1, 1, 1).unwrap());
        let ledger = LedgerMetadata {
            state: LedgerState::Closed { last: None, length: 0 },
            ..LedgerMetadata::new(id(1), WriterId(Uuid::nil()), single, vec![BookieId(Uuid::nil())])
        };
        let version = MetadataVersion(1);
        for (restored, epoch, expected) in [
            (false, 1, Outcome::NotInLog),
            (true, 1, Outcome::Undecided),
            (false, 2, Outcome::Undecided),
        ] {
            let restored = restored.then_some(crate::log::RestoreCause::BackupAlone);
            let log = LogMetadata { restored, ..LogMetadata::new(&ledger) };
            let mut lookup = Lookup::new(id(epoch), 0);
            let mut step = lookup.begin();
            while let LogStep::Request(request) = step {
                step = lookup.on_response(match request {
                    LogRequest::ReadLog => {
                        LogResponse::Log(Some(VersionedLog { version, value: log.clone() }))
                    }
                    _ => LogResponse::Ledgers(vec![VersionedLedger {
                        version,
                        value: ledger.clone(),
                    }]),
                });
            }
            assert!(
                matches!(step, LogStep::Done(Ok(Found::Outcome(it))) if it == expected),
                "{step:?}"
            );
        }
    }
}
