//! Settlement: determines which records of a fenced writer are in the log.

use std::mem;

use super::{LogMetadata, LogOperation, LogRequest, LogResponse, LogStep, Segment, unexpected};
use crate::{LedgerId, WriterId};

/// Determines which unconfirmed records of a fenced writer are in the log.
///
/// If the writer's ledger is still the last segment, it is recovered first, because the outcome is
/// undecided until then.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Settlement {
    log: LedgerId,
    epoch: LedgerId,
    /// The ledger that the writer has appended to.
    ledger: LedgerId,
    /// The writer's last ledger, if it was found deleted.
    deleted: Option<LedgerId>,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Reading,
    /// Recovers or reads the ledger of the writer's last segment. The position becomes `Fates::unknown_below`.
    Recovering(Segment, u64),
}

/// The outcomes of a fenced writer's unconfirmed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fates {
    /// Nothing is known of the records at lower positions.
    unknown_below: u64,
    /// The records from `unknown_below` up to this position are in the log. Later records are not.
    end: u64,
}

/// The outcome of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// The record is in the log.
    InLog,
    /// The record is not in the log, and never will be.
    NotInLog,
    /// The outcome can no longer be determined, because the position was trimmed, the log or ledger was
    /// deleted, or the metastore has lost changes.
    Unknown,
}

impl Settlement {
    /// Creates a settlement for a writer. `log` is the metadata that its last takeover or roll has stored.
    pub fn new(log: &LogMetadata) -> Self {
        Self {
            log: log.id,
            epoch: log.epoch,
            ledger: log.last().ledger,
            deleted: None,
            phase: Phase::Reading,
        }
    }

    /// Finds the end of the writer's last segment. If another segment follows without a gap, its start is that end.
    /// Otherwise the segment's ledger is recovered.
    ///
    /// Nothing is known if the writer's log is being deleted, or another log has its name.
    fn on_log(&mut self, log: &LogMetadata) -> LogStep<Fates> {
        if log.id != self.log || log.deleting {
            return LogStep::Done(Fates::UNKNOWN);
        }
        // The metastore was restored or rolled back, and its recovery may still bring the records back.
        if log.restored.is_some() || log.last().ledger < self.ledger {
            return LogStep::Done(Fates::UNKNOWN);
        }

        let writers_last_index =
            log.segments.iter().rposition(|segment| segment.epoch == self.epoch);
        let Some(writers_last_index) = writers_last_index else {
            // All of the writer's segments were trimmed, or had no records and were replaced.
            return LogStep::Done(Fates { unknown_below: log.first(), end: log.first() });
        };

        match log.segments.get(writers_last_index + 1) {
            Some(next) if !next.gap => {
                LogStep::Done(Fates { unknown_below: log.first(), end: next.first })
            }
            _ => {
                let segment = log.segments[writers_last_index];
                if self.deleted == Some(segment.ledger) {
                    // The ledger was deleted directly.
                    return LogStep::Done(Fates::UNKNOWN);
                }
                // This segment may have been appended without the writer, whose last records are then in earlier
                // segments. If a gap precedes it, those records may be lost, so their outcome is unknown.
                let known_from = if segment.gap { segment.first } else { log.first() };
                self.phase = Phase::Recovering(segment, known_from);
                LogStep::Request(LogRequest::Recover(segment.ledger))
            }
        }
    }
}

impl LogOperation for Settlement {
    type Output = Fates;

    fn begin(&mut self) -> LogStep<Fates> {
        self.phase = Phase::Reading;
        LogStep::Request(LogRequest::ReadLog)
    }

    fn on_response(&mut self, response: LogResponse) -> LogStep<Fates> {
        match (mem::replace(&mut self.phase, Phase::Reading), response) {
            (Phase::Reading, LogResponse::Log(Some(log))) => self.on_log(&log.value),
            (Phase::Reading, LogResponse::Log(None)) => LogStep::Done(Fates::UNKNOWN),
            (Phase::Recovering(segment, unknown_below), LogResponse::Ledgers(mut closed)) => {
                match closed.pop().and_then(|closed| closed.value.entry_count()) {
                    Some(count) => {
                        // The ledger is closed, so the writer's records in the log end with its last entry.
                        LogStep::Done(Fates { unknown_below, end: segment.first + count })
                    }
                    // The ledger was trimmed, replaced or deleted directly. Reread the log to find out which.
                    None => {
                        self.deleted = Some(segment.ledger);
                        self.begin()
                    }
                }
            }
            (_, response) => unexpected(&response),
        }
    }
}

impl Fates {
    /// The outcome of every record is unknown.
    pub const UNKNOWN: Self = Self { unknown_below: u64::MAX, end: u64::MAX };

    /// Keeps only the outcomes that are certain to be about `writer`'s records. `stored` is the writer in the metadata
    /// of its last ledger, if that exists.
    ///
    /// A rolled-back metastore issues ids again, so the records of an epoch may be those of another writer.
    #[must_use]
    pub fn checked(self, writer: WriterId, stored: Option<WriterId>) -> Self {
        match stored {
            Some(stored) if stored == writer => self,
            Some(_) => Self::UNKNOWN,
            None => Self { unknown_below: self.unknown_below.max(self.end), ..self },
        }
    }

    /// Returns the outcome of the record that was appended at this position.
    pub const fn of(&self, position: u64) -> Fate {
        if position < self.unknown_below {
            Fate::Unknown
        } else if position < self.end {
            Fate::InLog
        } else {
            Fate::NotInLog
        }
    }
}
