//! Landmarks: a short summary of a log, from which two members can tell that their histories differ.
//!
//! The landmarks of a term are its first entry, its last entry, and its first command with a checksum. They
//! outlive the purge of their entries. The checksum matters when a rolled-back member has forgotten its
//! vote, so that a term is used twice and equal log ids name different entries.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use openraft::EntryPayload;

use super::codec::Coded;
use super::types::{Data, Entry, LogId};
use crate::proto;
pub(crate) use crate::proto::Landmark;

/// The most landmarks of committed entries: those of the last 100 terms or more.
const COMMITTED_MAX: usize = 300;

/// The landmarks of one member's log, by their indexes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Landmarks {
    committed: BTreeMap<u64, Landmark>,
    /// The last entry that is known to be committed.
    last_committed: Option<Landmark>,
    /// Those of later entries, which a leader may still replace.
    pending: BTreeMap<u64, Landmark>,
}

impl Landmark {
    pub(crate) fn of(id: LogId) -> Self {
        Self::from(id.to_message())
    }

    /// Returns whether no log can contain both entries. Terms never decrease along a log.
    ///
    /// For example, entry 5 of term 3 contradicts entry 8 of term 2.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        match self.index.cmp(&other.index) {
            Ordering::Less => self.term > other.term,
            Ordering::Greater => self.term < other.term,
            Ordering::Equal => {
                // Only the first command of a term has a checksum. A missing checksum proves nothing.
                let checksums_differ =
                    self.checksum.zip(other.checksum).is_some_and(|(ours, theirs)| ours != theirs);
                self.term != other.term || checksums_differ
            }
        }
    }
}

impl From<proto::LogId> for Landmark {
    fn from(proto::LogId { term, index }: proto::LogId) -> Self {
        Self { term, index, checksum: None }
    }
}

impl Landmarks {
    /// Continues from what [`committed`](Self::committed) has returned.
    pub(crate) fn from_committed(mut committed: Vec<Landmark>) -> Self {
        let last_committed = committed.pop();
        let committed = committed.into_iter().map(|mark| (mark.index, mark)).collect();
        Self { committed, last_committed, pending: BTreeMap::new() }
    }

    /// Returns the landmarks of committed entries, and then the last committed entry.
    pub(crate) fn committed(&self) -> Vec<Landmark> {
        self.committed.values().chain(&self.last_committed).copied().collect()
    }

    /// Returns the landmarks from an index on, committed or not.
    pub(crate) fn since(&self, index: u64) -> Vec<Landmark> {
        let all = self.committed.range(index..).chain(self.pending.range(index..));
        all.map(|(_, mark)| *mark).collect()
    }

    /// Notes an entry that follows the `previous` one in the log. If it begins a new term, both entries become
    /// landmarks. So does the first command of each term, with its checksum.
    pub(crate) fn on_append(&mut self, previous: Option<LogId>, entry: &Entry) {
        let mut mark = Landmark::of(entry.log_id);
        // An entry that is already committed must not become pending again.
        if self.is_committed(mark.index) {
            return;
        }

        let end_of_term = previous.map(Landmark::of).filter(|previous| previous.term != mark.term);
        if let Some(end_of_term) = end_of_term {
            let is_committed = self.is_committed(end_of_term.index);
            let marks = if is_committed { &mut self.committed } else { &mut self.pending };
            // If the entry is a landmark already, we keep that one, because it may have a checksum.
            marks.entry(end_of_term.index).or_insert(end_of_term);
        }

        if let EntryPayload::Normal(Data(data)) = &entry.payload
            && !self.has_checksum(mark.term)
        {
            mark.checksum = Some(crc32c::crc32c(data));
        }
        if end_of_term.is_some() || mark.checksum.is_some() {
            self.pending.insert(mark.index, mark);
        }
    }

    /// Notes that the entries from this index on were removed.
    pub(crate) fn on_truncate(&mut self, from: u64) {
        self.pending.split_off(&from);
    }

    /// Notes that an entry is committed. `log_end` is the last entry of the log, if there is one.
    pub(crate) fn on_commit(&mut self, id: LogId, log_end: Option<LogId>) {
        if self.is_committed(id.index) {
            return;
        }

        let mark = Landmark::of(id);
        // An entry that is not in this log comes from a snapshot, which may have replaced the earlier entries. Their
        // landmarks are then dropped, and do not become committed.
        let is_in_log = log_end.map(Landmark::of).is_some_and(|log_end| {
            let is_contradicted = log_end.contradicts(&mark)
                || self.pending.values().any(|pending| pending.contradicts(&mark));
            mark.index <= log_end.index && !is_contradicted
        });

        let still_pending = self.pending.split_off(&id.index.saturating_add(1));
        let up_to_commit = std::mem::replace(&mut self.pending, still_pending);
        if is_in_log {
            self.committed.extend(up_to_commit);
        }

        while self.committed.len() > COMMITTED_MAX {
            self.committed.pop_first();
        }
        self.last_committed = Some(mark);
    }

    fn is_committed(&self, index: u64) -> bool {
        self.last_committed.is_some_and(|last| index <= last.index)
    }

    fn has_checksum(&self, term: u64) -> bool {
        let newest_first = self.committed.values().chain(self.pending.values()).rev();
        newest_first.take_while(|mark| mark.term == term).any(|mark| mark.checksum.is_some())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::test_support::{entry, log_id, put};

    /// Returns the landmarks of a log with these terms and requests.
    fn log(entries: &[(u64, u128)]) -> (Landmarks, Option<LogId>) {
        let (mut landmarks, mut last) = (Landmarks::default(), None);
        for (index, (term, request)) in (0..).zip(entries) {
            let id = log_id(*term, index);
            landmarks.on_append(last, &entry(id, put(Uuid::from_u128(*request), "key")));
            last = Some(id);
        }
        (landmarks, last)
    }

    fn contradicts(committed: &[(u64, u128)], leader: &[(u64, u128)]) -> bool {
        let (mut own, last) = log(committed);
        own.on_commit(last.unwrap(), last);
        let own = Landmarks::from_committed(own.committed()).committed();
        let theirs = log(leader).0.since(0);
        own.iter().any(|own| theirs.iter().any(|theirs| own.contradicts(theirs)))
    }

    #[test]
    fn only_different_histories_contradict_each_other() {
        let own = [(1, 1), (1, 2), (2, 3), (2, 4), (2, 5)];
        assert!(!contradicts(&own, &[(1, 1), (1, 2), (2, 3), (2, 4), (2, 5), (2, 6), (4, 7)]));
        assert!(!contradicts(&own, &[(1, 1), (1, 2), (2, 3), (2, 4), (2, 5), (3, 6)]));
        assert!(contradicts(&own, &[(1, 1), (1, 2), (2, 3), (2, 4), (3, 6), (3, 7)]));
        assert!(contradicts(&own, &[(1, 1), (1, 2), (1, 6), (2, 7), (2, 8)]));
        assert!(contradicts(&own, &[(1, 1), (1, 2), (2, 6), (2, 7), (2, 8)]), "a reused term");
    }

    #[test]
    fn entries_that_were_replaced_leave_no_landmark() {
        for snapshot in [log_id(3, 2), log_id(3, 9)] {
            let (mut own, last) = log(&[(1, 1), (2, 2), (2, 3), (2, 4)]);
            own.on_commit(snapshot, last);
            assert_eq!(own.committed(), [Landmark::of(snapshot)]);
        }
        let (mut own, _) = log(&[(1, 1), (2, 2)]);
        own.on_truncate(1);
        assert!(own.since(0).iter().all(|mark| mark.term == 1));
    }
}
