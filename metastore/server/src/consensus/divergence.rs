//! Detects that the leader is missing entries that this member has applied.
//!
//! Raft rules that out as long as no member forgets. But a member whose directory was restored from a disk
//! snapshot can form a majority with one that was behind, and elect a leader without committed entries. The
//! member that still has these entries stops, and keeps them for the operator.
//!
//! A crash reverts the state to its last sync, so the log records how far it was applied. The leader sends the
//! [landmarks](crate::raft::landmarks) of its log, and a member compares them before openraft sees the request.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::state_machine::Raft;
use crate::raft::landmarks::Landmark;
use crate::raft::types::Vote;
use crate::storage::log::Log;

/// The shortest interval between two records of the applied entries. Each costs a sync.
const RECORD_INTERVAL: Duration = Duration::from_millis(100);

/// What a request of a leader shows of its log.
pub(super) struct LeaderHistory {
    pub(super) vote: Vote,
    pub(super) landmarks: Vec<Landmark>,
    /// The index of the last entry that the leader knows to be committed.
    pub(super) committed: Option<u64>,
}

/// What this member knows to be committed.
pub(super) struct OwnHistory {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Vec<Landmark>,
    /// Whether this member has neither led nor followed since its start.
    pub(super) is_returning: bool,
}

/// Returns whether a leader provably lacks an entry that this member knows to be committed.
pub(super) fn has_diverged(own: &OwnHistory, leader: &LeaderHistory) -> bool {
    // A member without a vote or a committed entry has no history that a leader could contradict.
    let Some(vote) = own.vote else { return false };
    let Some(last) = own.committed.last() else { return false };
    let ours = vote.leader_id;
    let theirs = leader.vote.leader_id;

    // The leader is a rival if this member has applied entries of another leader of the same term.
    let is_rival = theirs.term == ours.term && last.term == ours.term && theirs != ours;
    let is_current = theirs.term >= ours.term && !is_rival;
    // If the leader is not current, only a returning member judges it: one that has neither led nor followed since its
    // start. Otherwise one deposed leader with the other history could stop a working majority.
    if !is_current && !own.is_returning {
        return false;
    }
    if is_rival {
        return true;
    }

    for landmark in &leader.landmarks {
        // A deposed leader may have uncommitted entries that were rightly replaced, so only its committed ones count.
        let is_committed = leader.committed.is_some_and(|index| landmark.index <= index);
        let is_binding = is_current || is_committed;
        if is_binding && own.committed.iter().any(|committed| committed.contradicts(landmark)) {
            return true;
        }
    }
    false
}

/// Records in the log how far it is applied, until the consensus ends.
pub(super) async fn record_applied(raft: Raft, log: Log) {
    let mut metrics = raft.metrics();
    let mut recorded = None;
    loop {
        let applied = metrics.borrow_watched().last_applied;
        if applied != recorded
            && let Some(applied) = applied
        {
            // The failure of the log ends the consensus, which reports it.
            if log.note_committed(applied).await.is_err() {
                return;
            }
            recorded = Some(applied);
            // Each record costs an fsync, so we limit their rate.
            sleep(RECORD_INTERVAL).await;
        } else if metrics.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::NodeId;

    /// Judges a leader for a member that has applied entry 10 of term 5, whose leader was member 1.
    fn judge(term: u64, leader: u64, entry: (u64, u64), committed: u64) -> [bool; 2] {
        let mark = |(term, index)| Landmark { term, index, checksum: None };
        let vote = Vote::new_committed(term, NodeId::from(leader));
        let leader =
            LeaderHistory { vote, landmarks: vec![mark(entry)], committed: Some(committed) };
        let vote = Some(Vote::new_committed(5, NodeId::from(1)));
        [true, false].map(|is_returning| {
            let own = OwnHistory { vote, committed: vec![mark((5, 10))], is_returning };
            has_diverged(&own, &leader)
        })
    }

    #[test]
    fn a_current_leader_must_have_all_committed_entries() {
        assert_eq!(judge(5, 1, (5, 8), 8), [false, false], "a late request");
        assert_eq!(judge(6, 2, (6, 11), 9), [false, false]);
        assert_eq!(judge(6, 2, (6, 10), 9), [true, true]);
    }

    #[test]
    fn other_leaders_stop_only_a_returning_member() {
        assert_eq!(judge(4, 2, (4, 12), 7), [false, false], "a deposed leader");
        assert_eq!(judge(4, 2, (4, 12), 12), [true, false]);
        assert_eq!(judge(5, 2, (5, 12), 7), [true, false], "two leaders of one term");
    }
}
