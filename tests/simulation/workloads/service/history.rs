//! What the instances of a service were told about one log, and the promises that this must not break.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use inkfast::Record;

/// The epoch of a writer, and a position at which it has appended.
pub(crate) type Slot = (u64, u64);

#[derive(Default)]
pub(crate) struct History {
    /// The number of jobs that were ever submitted.
    jobs: u64,
    /// The jobs to submit again, because they were reported not to be in the log.
    refused: Vec<Bytes>,
    /// The job of every append.
    appended: BTreeMap<Slot, Bytes>,
    /// The appends whose outcome has not been reported.
    pub(super) unsettled: BTreeSet<Slot>,
    /// Whether each of the others was reported to be in the log.
    settled: BTreeMap<Slot, bool>,
    pub(crate) confirmed_at: Duration,
    /// The end that a seal has returned.
    pub(crate) sealed_at: Option<u64>,
    /// The position of each consumer's last successful commit, and whether a later one may have taken effect.
    pub(super) commits: BTreeMap<usize, (u64, bool)>,
}

impl History {
    pub(super) fn next_job(&mut self) -> Bytes {
        self.refused.pop().unwrap_or_else(|| {
            self.jobs += 1;
            format!("job {}", self.jobs).into()
        })
    }

    pub(super) fn on_appended(&mut self, slot: Slot, job: Bytes) {
        self.appended.insert(slot, job);
        self.unsettled.insert(slot);
    }

    /// Notes the outcome of an append, which never changes.
    pub(super) fn on_outcome(&mut self, slot: Slot, is_in_log: bool) -> Result<(), String> {
        if self.unsettled.remove(&slot) && !is_in_log {
            self.refused.push(self.appended[&slot].clone());
        }
        match self.settled.insert(slot, is_in_log) {
            Some(before) if before != is_in_log => {
                Err(format!("{slot:?} in the log: first {before}, then {is_in_log}"))
            }
            _ => Ok(()),
        }
    }

    /// Notes a record that a stream has returned where it had to return `position`.
    pub(super) fn on_read(&mut self, position: u64, record: &Record) -> Result<(), String> {
        let slot = (record.epoch, position);
        if record.position != position || self.appended.get(&slot) != Some(&record.bytes) {
            return Err(format!("read {record:?} at position {position}"));
        }
        self.on_outcome(slot, true)
    }

    pub(super) fn on_sealed(&mut self, end: u64) -> Result<(), String> {
        match self.sealed_at.replace(end) {
            Some(before) if before != end => Err(format!("sealed at {before}, and then at {end}")),
            _ => Ok(()),
        }
    }

    /// Checks all reports against the sealed log.
    pub(super) fn check(&mut self, records: &[Record]) -> Result<(), String> {
        let mut jobs = BTreeSet::new();
        for (position, record) in (0..).zip(records) {
            self.on_read(position, record)?;
            if !jobs.insert(&record.bytes) {
                return Err(format!("{record:?} is a duplicate"));
            }
        }
        let reported = self.settled.values().filter(|is_in_log| **is_in_log).count();
        if (reported, self.sealed_at) != (records.len(), Some(records.len() as u64)) {
            return Err(format!(
                "has {} records, but {reported} were reported, and it was sealed at {:?}",
                records.len(),
                self.sealed_at
            ));
        }
        Ok(())
    }
}
