//! The log as it will be when all queued changes are on disk, with its last entries.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use inkfast_metastore::state::StateError;

use crate::raft::landmarks::Landmarks;
use crate::raft::types::{Entry, LogId, Vote, entry_bytes};
use crate::storage::log_file::{LogChange, RecoveredLog};

/// The most entries that stay in memory once they are on disk, for followers that keep up.
pub(super) const RECENT_MAX: usize = 4096;
/// The most bytes of such entries.
const RECENT_BYTES_MAX: usize = 8 << 20;

pub(super) struct InMemoryLog {
    pub(super) vote: Option<Vote>,
    /// The last purged entry.
    pub(super) purged: Option<LogId>,
    /// The last entry, or the last purged one if there is no other.
    pub(super) last: Option<LogId>,
    /// The indexes of the entries.
    pub(super) entries: Range<u64>,
    pub(super) landmarks: Landmarks,
    /// The last entries: all that are not on disk, and some that are.
    pub(super) recent: VecDeque<RecentEntry>,
    recent_bytes: usize,
    /// The bytes of all entries that were appended since the last purge.
    pub(super) grown_bytes: usize,
    /// How many changes were queued.
    pub(super) queued: u64,
    /// How many of the queued changes are on disk.
    pub(super) synced: u64,
    /// How often entries were truncated or purged. A reader of the file compares it before and after.
    pub(super) removals: u64,
    /// The error after which nothing more is written.
    pub(super) failure: Option<StateError>,
}

pub(super) struct RecentEntry {
    entry: Entry,
    bytes: usize,
    /// The number of the queued change that appends the entry.
    change: u64,
}

/// The parts of a read: first the entries of the file, then those in memory.
pub(super) struct ReadPlan {
    pub(super) from_file: Range<u64>,
    pub(super) recent: Vec<Entry>,
    pub(super) removals: u64,
}

impl InMemoryLog {
    /// Starts from what was read from the file. No entry is in memory yet, and no change is queued.
    pub(super) fn new(recovered: RecoveredLog) -> Self {
        Self {
            vote: recovered.vote,
            purged: recovered.purged,
            last: recovered.last,
            entries: recovered.entries,
            landmarks: recovered.landmarks,
            recent: VecDeque::new(),
            recent_bytes: 0,
            grown_bytes: 0,
            queued: 0,
            synced: 0,
            removals: 0,
            failure: None,
        }
    }

    /// Appends entries in memory, and returns the change for the file. Fails unless their indexes continue the log.
    pub(super) fn append(&mut self, entries: Vec<Entry>) -> io::Result<LogChange> {
        for entry in &entries {
            let index = entry.log_id.index;
            // A new log may begin at any index.
            let is_new_log = self.purged.is_none() && self.entries.is_empty();
            if !is_new_log && index != self.entries.end {
                return Err(io::Error::other(format!(
                    "entry {index} does not follow the entries {:?}",
                    self.entries
                )));
            }

            if self.entries.is_empty() {
                self.entries.start = index;
            }
            self.entries.end = index + 1;
            self.landmarks.on_append(self.last, entry);
            self.last = Some(entry.log_id);

            let bytes = entry_bytes(entry);
            self.recent_bytes += bytes;
            self.grown_bytes += bytes;
            // The caller queues this change next, under this number. The entry stays in memory until that is synced.
            let change = self.queued + 1;
            self.recent.push_back(RecentEntry { entry: entry.clone(), bytes, change });
        }
        Ok(LogChange::Append(entries))
    }

    /// Removes the entries after `last_kept`, or all entries if it is `None`. Returns the change for the file.
    pub(super) fn truncate(&mut self, last_kept: Option<LogId>) -> LogChange {
        let first_removed = last_kept.map_or(0, |last_kept| last_kept.index + 1);
        self.landmarks.on_truncate(first_removed);
        if first_removed < self.entries.end {
            self.removals += 1;
            // The truncation may begin among the purged entries, but the range must not end before its start.
            self.entries.end = first_removed.max(self.entries.start);
            self.last = if self.entries.is_empty() { self.purged } else { last_kept };
            while let Some(newest) =
                self.recent.pop_back_if(|newest| newest.entry.log_id.index >= first_removed)
            {
                self.recent_bytes -= newest.bytes;
            }
        }
        LogChange::Truncate(first_removed)
    }

    /// Removes the entries up to and including `upto`, which is committed. Returns the change for the file.
    pub(super) fn purge(&mut self, upto: LogId) -> LogChange {
        let first_kept = upto.index + 1;
        self.landmarks.on_commit(upto, self.last);
        self.removals += 1;
        self.grown_bytes = 0;

        // No bound moves back, and `None` is less than any id. With the entries 5..10, a purge up to 3 leaves them all.
        // A purge up to 20, as after the installation of a snapshot, leaves the empty range 21..21.
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
        self.entries.start = self.entries.start.max(first_kept);
        self.entries.end = self.entries.end.max(self.entries.start);

        while let Some(oldest) =
            self.recent.pop_front_if(|oldest| oldest.entry.log_id.index < first_kept)
        {
            self.recent_bytes -= oldest.bytes;
        }
        LogChange::Purge(upto)
    }

    /// Notes that the next `changes` queued changes are on disk, and drops the oldest recent entries
    /// that are on disk while there are too many.
    pub(super) fn on_synced(&mut self, changes: u64) {
        self.synced += changes;
        let synced = self.synced;
        while self.recent.len() > RECENT_MAX || self.recent_bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.recent.pop_front_if(|oldest| oldest.change <= synced) else {
                // The oldest entry is not on disk yet, so readers can find it only here.
                return;
            };
            self.recent_bytes -= oldest.bytes;
        }
    }

    /// Splits a read into the range that the file has to serve and the entries in memory: at most
    /// `bytes_max` of these, but at least one.
    ///
    /// For example, the log has the entries 5..20, of which 15..20 are in memory. A read of 0..18 takes 5..15 from the
    /// file, and 15..18 from memory.
    pub(super) fn plan_read(&self, range: Range<u64>, bytes_max: usize) -> ReadPlan {
        let start = range.start.max(self.entries.start);
        let end = range.end.min(self.entries.end);
        let recent_start = self.entries.end - self.recent.len() as u64;
        let from_file = start..end.min(recent_start);

        let recent_before_start =
            usize::try_from(start.saturating_sub(recent_start)).unwrap_or(usize::MAX);
        let mut recent = Vec::new();
        let mut bytes = 0;
        for RecentEntry { entry, bytes: size, .. } in self.recent.iter().skip(recent_before_start) {
            if entry.log_id.index >= end {
                break;
            }
            bytes += size;
            if bytes > bytes_max && !recent.is_empty() {
                break;
            }
            recent.push(entry.clone());
        }
        ReadPlan { from_file, recent, removals: self.removals }
    }
}
