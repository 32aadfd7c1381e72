//! What clients were told about logs, and the promises that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use inkfast::{Error, Record};
use parking_lot::{Mutex, MutexGuard};

use super::content;
use crate::oracle::Oracle;

/// The answers about all logs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Responses(Arc<Mutex<BTreeMap<String, History>>>);

/// What clients were told of a log.
#[derive(Default)]
struct History {
    /// The epoch of the record at each position, as it was confirmed or read.
    records: BTreeMap<u64, u64>,
    /// The positions and epochs of records that are not in the log, as their writers were told.
    rejected: BTreeSet<(u64, u64)>,
    /// The highest position that a trim was asked to keep.
    trimmed_before: u64,
    /// How many takeovers have begun.
    takeovers: u64,
    /// How many of them have not succeeded: they may still do.
    unfinished_takeovers: u64,
    /// The number of the last one that has succeeded.
    last_finished: u64,
    /// All records before this position are in closed ledgers.
    certain_end: u64,
    /// How often consumers have moved the cursor that they share, and how often they have tried.
    cursor_moves: u64,
    cursor_moves_begun: u64,
}

/// A takeover of a log, as its client knows it.
pub(super) struct Takeover {
    number: u64,
    /// Whether an earlier takeover may still succeed.
    has_rivals: bool,
    /// How many takeovers had begun when it succeeded.
    begun_before_its_end: u64,
    /// The end of the log as it was known when it began.
    end: u64,
}

impl Responses {
    /// Notes that a client begins to take a log over.
    pub(super) fn begin_takeover(&self, log: &str) -> Takeover {
        let mut logs = self.lock();
        let history = logs.entry(log.to_owned()).or_default();
        history.takeovers += 1;
        history.unfinished_takeovers += 1;
        let has_rivals = history.unfinished_takeovers > 1;
        let number = history.takeovers;
        Takeover { number, has_rivals, begun_before_its_end: 0, end: history.end() }
    }

    /// Notes that a client has taken a log over.
    pub(super) fn end_takeover(&self, log: &str, takeover: &mut Takeover) {
        let mut logs = self.lock();
        let history = logs.entry(log.to_owned()).or_default();
        history.unfinished_takeovers -= 1;
        history.last_finished = history.last_finished.max(takeover.number);
        history.certain_end = history.certain_end.max(takeover.end);
        takeover.begun_before_its_end = history.takeovers;
    }

    /// Returns whether another client has surely taken the log over since.
    pub(super) fn is_taken_over(&self, log: &str, takeover: &Takeover) -> bool {
        let known = |history: &History| history.last_finished > takeover.begun_before_its_end;
        self.lock().get(log).is_some_and(known)
    }

    /// Checks that a writer was fenced by another one.
    pub(super) fn on_fenced(&self, oracle: &Oracle, log: &str, takeover: &Takeover) {
        let is_last = self.lock().get(log).is_some_and(|known| known.takeovers == takeover.number);
        if is_last && !takeover.has_rivals {
            oracle.violation(format!("the only writer of log {log} was fenced"));
        }
    }

    /// Notes that a record is at a position, as its writer or a reader was told.
    pub(super) fn on_record(&self, oracle: &Oracle, log: &str, position: u64, epoch: u64) {
        let mut logs = self.lock();
        let history = logs.entry(log.to_owned()).or_default();
        let known = *history.records.entry(position).or_insert(epoch);
        if known != epoch {
            oracle.violation(format!("record {position} of log {log}: epochs {known} and {epoch}"));
        }
        if history.rejected.contains(&(position, epoch)) {
            oracle.violation(format!("record {position} of log {log} was called absent"));
        }
    }

    /// Notes that a record is not in the log, as its writer was told.
    pub(super) fn on_rejected(&self, oracle: &Oracle, log: &str, position: u64, epoch: u64) {
        let mut logs = self.lock();
        let history = logs.entry(log.to_owned()).or_default();
        history.rejected.insert((position, epoch));
        if history.records.get(&position) == Some(&epoch) {
            oracle.violation(format!("record {position} of log {log} is called absent"));
        }
    }

    pub(super) fn on_read(&self, oracle: &Oracle, log: &str, previous: Option<u64>, read: &Record) {
        let Record { position, epoch, bytes, .. } = read;
        if previous.is_some_and(|previous| previous + 1 != *position) {
            oracle.violation(format!("log {log}: {position} was read after {previous:?}"));
        }
        if *bytes != content(log, *epoch, *position) {
            oracle.violation(format!("record {position} of log {log} has other bytes"));
        }
        self.on_record(oracle, log, *position, *epoch);
        oracle.count("records read");
    }

    pub(super) fn on_trim(&self, log: &str, before: u64) {
        let mut logs = self.lock();
        let history = logs.entry(log.to_owned()).or_default();
        history.trimmed_before = history.trimmed_before.max(before);
    }

    /// Checks that an error is one that a client may get here.
    pub(super) fn on_error(&self, oracle: &Oracle, log: &str, error: &Error) {
        let is_true = match error {
            Error::Fenced(_)
            | Error::Unknown { .. }
            | Error::NotEnoughBookies(_)
            | Error::NotRecovered { .. }
            | Error::WriterEnded { .. }
            | Error::Unreadable { .. }
            | Error::TimedOut { .. } => true,
            Error::Trimmed { first, .. } => self.may_begin_at(log, *first),
            Error::LogNotFound(_) => self.end(log) == 0,
            Error::Metastore(_) => error.is_metastore_unavailable(),
            _ => false,
        };
        if !is_true {
            oracle.violation(format!("log {log}: a client was told: {error}"));
        }
        oracle.count("failed calls on logs");
    }

    /// Notes that a consumer tries to move the cursor by one position.
    pub(super) fn begin_cursor_move(&self, log: &str) {
        self.lock().entry(log.to_owned()).or_default().cursor_moves_begun += 1;
    }

    /// Notes that a consumer has moved the cursor.
    pub(super) fn end_cursor_move(&self, log: &str) {
        self.lock().entry(log.to_owned()).or_default().cursor_moves += 1;
    }

    /// Returns where the cursor may be.
    pub(super) fn cursor_positions(&self, log: &str) -> RangeInclusive<u64> {
        let logs = self.lock();
        logs.get(log).map_or(0..=0, |history| history.cursor_moves..=history.cursor_moves_begun)
    }

    /// Returns whether a trim has allowed the log to begin there.
    pub(super) fn may_begin_at(&self, log: &str, first: u64) -> bool {
        self.lock().get(log).is_some_and(|history| first <= history.trimmed_before)
    }

    /// Returns the names of the logs.
    pub(crate) fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Returns the position after the last record that a client was told of.
    pub(crate) fn end(&self, log: &str) -> u64 {
        self.lock().get(log).map_or(0, History::end)
    }

    /// Returns the end that every reader reaches from now on.
    pub(super) fn certain_end(&self, log: &str) -> u64 {
        self.lock().get(log).map_or(0, |history| history.certain_end)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, History>> {
        self.0.lock()
    }
}

impl History {
    fn end(&self) -> u64 {
        self.records.keys().next_back().map_or(0, |last| last + 1)
    }
}
