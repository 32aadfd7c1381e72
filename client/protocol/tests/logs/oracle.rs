//! What clients were told, and the promises that follow from it.

use std::collections::BTreeMap;

use inkfast_protocol::log::{Fate, Fates, LogMetadata};
use inkfast_protocol::{LedgerId, Versioned};

use crate::store::Store;

/// A record is a number, which is used once.
type Record = usize;

#[derive(Default)]
pub(crate) struct Oracle {
    appends: Vec<Append>,
    /// The records that could be read, by log and position.
    readable: BTreeMap<(LedgerId, u64), Record>,
    /// Records may have been lost, because an end was forced or the metastore restored.
    pub(crate) may_lose: bool,
    /// For each log, the highest position that a trim has asked to keep.
    trimmed_before: BTreeMap<LedgerId, u64>,
    pub(crate) may_be_deleted: bool,
}

struct Append {
    log: LedgerId,
    epoch: LedgerId,
    position: u64,
    /// The log was deleted before.
    is_late: bool,
    fate: Option<Fate>,
}

impl Oracle {
    /// Returns the number of the next record.
    pub(crate) const fn next(&self) -> Record {
        self.appends.len()
    }

    pub(crate) fn on_append(
        &mut self,
        (log, epoch): (LedgerId, LedgerId),
        position: u64,
        store: &Store,
    ) {
        let is_next = |before: &Append| before.epoch != epoch || before.position + 1 == position;
        let before = self.appends.iter().rev().find(|before| before.epoch == epoch);
        assert!(before.is_none_or(is_next), "a position was skipped");
        let is_late =
            !store.log.as_ref().is_some_and(|now| now.value.id == log && !now.value.deleting);
        self.appends.push(Append { log, epoch, position, is_late, fate: None });
    }

    /// Notes what the writer of an epoch was told about the appends that were open.
    pub(crate) fn on_fates(&mut self, epoch: LedgerId, fate: impl Fn(u64) -> Option<Fate>) {
        for append in self.appends.iter_mut().filter(|append| append.epoch == epoch) {
            if append.fate.is_none() {
                append.fate = fate(append.position);
                let is_confirmed = append.fate == Some(Fate::InLog);
                assert!(!is_confirmed || !append.is_late, "confirmed in a deleted log");
            }
        }
    }

    /// Notes the outcome of a settlement. Unlike a confirmation, it follows the close of the ledger, so no record
    /// that it reports in the log can be lost by a forced end.
    pub(crate) fn on_settled(&mut self, epoch: LedgerId, fates: Fates) {
        for (record, append) in self.appends.iter().enumerate() {
            let is_open = append.epoch == epoch && append.fate.is_none();
            if is_open && fates.of(append.position) == Fate::InLog {
                let found = self.readable.get(&(append.log, append.position));
                assert_eq!(found, Some(&record), "the record has never been in the log");
            }
        }
        self.on_fates(epoch, |position| Some(fates.of(position)));
    }

    pub(crate) fn on_trim(&mut self, log: LedgerId, before: u64) {
        let highest = self.trimmed_before.entry(log).or_default();
        *highest = before.max(*highest);
    }

    pub(crate) fn has_open_appends(&self, epoch: LedgerId) -> bool {
        self.appends.iter().any(|append| append.epoch == epoch && append.fate.is_none())
    }

    pub(crate) fn check(&mut self, store: &Store) {
        for (record, append) in self.appends.iter().enumerate() {
            let readable = self.readable.get(&(append.log, append.position));
            let is_wrong = append.fate == Some(Fate::NotInLog) && readable == Some(&record);
            assert!(!is_wrong, "record {record} is in the log");
        }
        let Some(Versioned { value: log, .. }) = &store.log else {
            assert!(store.ledgers.is_empty(), "ledgers are left of a deleted log");
            assert!(self.may_be_deleted || self.appends.is_empty(), "the log is gone");
            return;
        };
        let trimmed_before = self.trimmed_before.get(&log.id).copied().unwrap_or_default();
        assert!(log.deleting || log.first() <= trimmed_before, "too much was trimmed");
        check_chain(log, store);
        let stored = records(log, store);
        for (position, record, is_readable) in &stored {
            if *is_readable {
                let before = *self.readable.entry((log.id, *position)).or_insert(*record);
                assert_eq!(before, *record, "position {position} has got another record");
            }
        }
        let stored: BTreeMap<_, _> =
            stored.into_iter().map(|(at, record, _)| (at, record)).collect();
        for (record, append) in self.appends.iter().enumerate() {
            if append.log != log.id || log.deleting {
                continue;
            }
            let found = stored.get(&append.position);
            if append.fate == Some(Fate::InLog) && append.position >= log.first() {
                let is_lost = self.may_lose && found.is_none();
                assert!(found == Some(&record) || is_lost, "record {record}: {found:?}");
            }
        }
    }
}

/// Checks that the log and its ledgers agree.
fn check_chain(log: &LogMetadata, store: &Store) {
    let chain: Vec<_> = log.segments.iter().map(|segment| segment.ledger).collect();
    assert!(store.ledgers.keys().eq(&chain), "{:?} and {chain:?}", store.ledgers.keys());
    for pair in log.segments.windows(2) {
        let closed = store.ledgers[&pair[0].ledger].metadata.entry_count();
        let end = pair[0].first + closed.expect("only the last ledger is open");
        assert!(end == pair[1].first || pair[1].gap && end < pair[1].first, "{pair:?}");
        let is_forced = store.ledgers[&pair[0].ledger].metadata.forced_end.is_some();
        assert!(pair[1].gap || !is_forced, "no gap after a forced end: {pair:?}");
        assert!(pair[0].epoch <= pair[1].epoch, "{pair:?}");
    }
}

/// Returns the records on the bookies: the position, the record, and whether readers may see it. In the
/// last ledger that is not certain while it is open.
fn records(log: &LogMetadata, store: &Store) -> Vec<(u64, Record, bool)> {
    let mut records = Vec::new();
    for segment in &log.segments {
        let ledger = &store.ledgers[&segment.ledger];
        let count = ledger.metadata.entry_count();
        let end = count.unwrap_or(ledger.entries.len() as u64);
        for entry in ledger.entries.iter().filter(|entry| entry.id().get() < end) {
            let record = std::str::from_utf8(&entry.payload()).unwrap().parse().unwrap();
            records.push((segment.first + entry.id().get(), record, count.is_some()));
        }
    }
    records
}
