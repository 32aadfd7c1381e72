//! Decides which records a retention policy deletes. These functions do no I/O and read no clock.
//!
//! No single clock deletes. A segment's age counts from its close time, which is the *latest* of the bookies' clocks
//! after the close, and is measured by the *earliest* of their clocks. As long as one of the clocks that were read is
//! right, no record expires early.
//!
//! A *holder* is a cursor that keeps expired records from being deleted.

use std::collections::BTreeSet;

use inkfast_protocol::LedgerId;
use inkfast_protocol::log::LogMetadata;

use super::limits::Limits;
use crate::cursors::{ANY_ARCHIVE, Cursors};
use crate::proto::CloseTime;

/// The range of the bookies' clocks, as Unix time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The clock that is furthest behind.
    pub earliest_ms: u64,
    /// The clock that is furthest ahead.
    pub latest_ms: u64,
}

/// A bookie's machine, and its clock if the bookie has responded.
#[derive(Clone, Debug)]
pub struct ClockReading {
    /// The host in the bookie's address.
    pub host: String,
    /// Unix time in milliseconds.
    pub time_ms: Option<u64>,
}

/// The closed segments of a log.
#[derive(Clone, Copy, Debug)]
pub struct ClosedSegments<'a> {
    /// The log.
    pub log: &'a LogMetadata,
    /// The number of records in the last segment, if that is closed too.
    pub last_count: Option<u64>,
}

/// What a policy does to a log at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The records before this position exceed a limit of the policy.
    pub expired_before: u64,
    /// Those before this position are to be deleted. It is the start or the end of a segment.
    pub delete_before: u64,
    /// The cursor that keeps the other expired records.
    pub held_by: Option<String>,
    /// Whether the policy's archiver has not copied all expired records.
    pub waits_for_archiver: bool,
}

impl Clocks {
    /// Returns the range of the clocks of a cluster's bookies, or `None` if too few have responded.
    ///
    /// One wrong clock must not decide, and bookies on one host share a clock. So two bookies on two hosts must
    /// respond. A cluster with only one bookie, or only one host, needs only that one.
    pub fn of(bookies: &[ClockReading]) -> Option<Self> {
        let responders: Vec<_> =
            bookies.iter().filter(|bookie| bookie.time_ms.is_some()).cloned().collect();
        let count_hosts = |readings: &[ClockReading]| {
            readings.iter().map(|it| &it.host).collect::<BTreeSet<_>>().len()
        };

        let bookies_needed = bookies.len().min(2);
        let hosts_needed = count_hosts(bookies).min(2);
        if responders.len() < bookies_needed || count_hosts(&responders) < hosts_needed {
            return None;
        }

        let times = || responders.iter().filter_map(|bookie| bookie.time_ms);
        Some(Self { earliest_ms: times().min()?, latest_ms: times().max()? })
    }
}

impl ClosedSegments<'_> {
    /// Returns the position after each closed segment, oldest first.
    fn ends(&self) -> impl DoubleEndedIterator<Item = u64> {
        let last = self.last_count.map(|count| self.log.last().first.saturating_add(count));
        self.log.segments[1..].iter().map(|next| next.first).chain(last)
    }

    /// Returns the position after the last closed segment.
    pub fn end(&self) -> u64 {
        self.ends().next_back().unwrap_or_else(|| self.log.first())
    }

    /// Returns whether a cursor that moves back from one position to another needs a closed segment that it had passed.
    /// Otherwise the move cannot change what a policy deletes.
    pub fn is_reentered(&self, from: u64, to: u64) -> bool {
        self.ends().any(|end| to < end && end <= from)
    }

    /// Returns whether some records in closed segments have no close time yet.
    pub fn needs_times(&self, times: &[CloseTime]) -> bool {
        self.end() > times.last().map_or(0, |last| last.end).max(self.log.first())
    }

    /// Returns `stored_times` with the missing close times added, and without those of deleted records. `clocks` must
    /// have been read after the log. A close time covers the records before its `end`, so one is added only if it
    /// reaches further than the previous one.
    ///
    /// `from` is the first ledger id since bookies have recorded close times. A segment whose successor has a lower id
    /// was closed earlier, and gets the time of its successor's creation by the writer's clock. All other closed
    /// segments without a time share one: that of the latest clock.
    pub fn with_times(
        &self,
        stored_times: &[CloseTime],
        from: LedgerId,
        clocks: Clocks,
    ) -> Vec<CloseTime> {
        let first = self.log.first();
        let mut times: Vec<_> =
            stored_times.iter().filter(|time| time.end > first).copied().collect();

        let earlier = self.log.segments[1..].iter().filter(|next| next.ledger < from);
        let earlier =
            earlier.map(|next| CloseTime { end: next.first, time_ms: next.created_at_ms });
        for time in earlier.chain([CloseTime { end: self.end(), time_ms: clocks.latest_ms }]) {
            if time.end > times.last().map_or(first, |last| last.end) {
                times.push(time);
            }
        }
        times
    }

    /// Decides what a policy deletes. For example, segments end at 10, 20 and 30, and all have expired. With a cursor
    /// at 25, the records before 20 are deleted.
    ///
    /// `times` has the close times, oldest first. `lengths` has the sizes of the newest closed segments, newest first.
    /// It may end once they add up to the policy's limit. Without `clocks`, nothing expires by age.
    pub fn expiry(
        &self,
        policy: Limits<'_>,
        (times, clocks): (&[CloseTime], Option<Clocks>),
        lengths: &[u64],
        cursors: &Cursors,
    ) -> Expiry {
        // Each limit yields the position before which records have expired, or `None` if none have.
        let expired_by_age = policy.age_ms.zip(clocks).and_then(|(age_ms, clocks)| {
            let is_old =
                |time: &&CloseTime| clocks.earliest_ms.saturating_sub(time.time_ms) > age_ms;
            times.iter().rev().find(is_old).map(|time| time.end)
        });
        let expired_by_size = policy.bytes.and_then(|limit| self.first_to_keep(limit, lengths));
        // Exceeding either limit is enough, so the higher position counts. `None` is lower than any position.
        let expired_before = self.boundary(expired_by_age.max(expired_by_size).unwrap_or_default());

        // An archiver without a cursor has copied nothing.
        let archived =
            policy.archiver.map(|it| cursors.archived_by(it).unwrap_or((ANY_ARCHIVE, 0)));
        let consumed = if policy.ignores_cursors { None } else { cursors.slowest() };

        // If one of these two cursors still needs expired records, the slower one limits the deletion.
        // A cursor before the log's first position counts as being at that position.
        let needs_expired =
            |(_, position): &(&str, u64)| self.log.first().max(*position) < expired_before;
        let holders = archived.into_iter().chain(consumed).filter(needs_expired);
        let holder = holders.min_by_key(|(_, position)| *position);
        let delete_before = match holder {
            Some((_, position)) => self.boundary(position),
            None => expired_before,
        };

        let keeps_records_from = |position: &u64| delete_before <= self.log.first().max(*position);
        assert!(
            policy.ignores_cursors || cursors.positions.values().all(keeps_records_from),
            "a cursor needs expired records"
        );
        if let Some((_, position)) = &archived {
            assert!(keeps_records_from(position), "the archiver needs expired records");
        }
        Expiry {
            expired_before,
            delete_before,
            held_by: holder.map(|(name, _)| name.to_owned()),
            waits_for_archiver: archived.as_ref().is_some_and(needs_expired),
        }
    }

    /// Returns the start of the newest segment from which the closed segments hold at least `limit` bytes, or `None` if
    /// they hold less. Even a limit of 0 keeps the newest closed segment that has any bytes.
    ///
    /// `lengths` has their sizes, newest first. With the sizes 30, 50 and 40, a limit of 60 keeps the newest two.
    fn first_to_keep(&self, limit: u64, lengths: &[u64]) -> Option<u64> {
        let closed_count = self.ends().count();
        let closed = &self.log.segments[..closed_count];
        let mut kept = 0_u64;
        for (segment, length) in closed.iter().rev().zip(lengths) {
            kept = kept.saturating_add(*length);
            if kept >= limit && kept > 0 {
                return Some(segment.first);
            }
        }
        None
    }

    /// Returns the last boundary of closed segments at or before a position, or the log's first position.
    fn boundary(&self, position: u64) -> u64 {
        self.ends().rev().find(|end| *end <= position).unwrap_or_else(|| self.log.first())
    }
}

#[cfg(test)]
mod tests;
