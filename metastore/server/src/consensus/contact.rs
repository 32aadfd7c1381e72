//! Whether a member has recent evidence of a leader with a majority.
//!
//! In openraft, a leader stays one until it sees a later term, and a follower names its leader until then. That is
//! safe, but says nothing about whether the metastore works.

use std::time::Duration;

use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;

use crate::raft::clock::{Clock, RaftInstant};
use crate::raft::timing::Timing;
use crate::raft::types::{NodeId, Types};

/// What a member has last heard from the others. All times are those of the Raft clock.
pub(super) struct Contact {
    clock: Clock,
    /// How long evidence counts.
    valid_for: Duration,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// The latest term in which this member has received a vote or a request of the leader, and when.
    last: Option<(u64, RaftInstant)>,
    /// Whether that request said that the leader has no majority.
    leader_has_no_majority: bool,
    /// A commit index of the leader that this member is working towards, and when it was announced.
    target: Option<(Option<u64>, RaftInstant)>,
    /// When the last target was announced that this member has reached.
    caught_up_at: Option<RaftInstant>,
}

impl Contact {
    pub(super) fn new(clock: Clock, timing: Timing) -> Self {
        Self { clock, valid_for: timing.contact_timeout(), heard: Mutex::default() }
    }

    /// Notes a vote for this member. If it wins, the votes are the first acknowledgement by a majority.
    pub(super) fn note_vote(&self, term: u64) {
        let mut heard = self.heard.lock();
        heard.last = heard.last.max(Some((term, self.clock.now())));
    }

    /// Notes a request of the leader of the present or a later term, with its commit index.
    ///
    /// `has_no_majority` is what the leader reports about itself.
    pub(super) fn note_leader(
        &self,
        metrics: &RaftMetrics<Types>,
        term: u64,
        committed: Option<u64>,
        has_no_majority: bool,
    ) {
        let now = self.clock.now();
        let mut heard = self.heard.lock();
        heard.last = heard.last.max(Some((term, now)));
        heard.leader_has_no_majority = has_no_majority;

        // The target is the commit index that this member must apply to count as caught up. It is replaced only once it
        // is reached: under load, a follower might never reach a target that moves with every request.
        heard.check_target(metrics);
        if heard.target.is_none() {
            heard.target = Some((committed, now));
        }
    }

    /// Returns the leader, or why there is no recent evidence of one with a majority.
    pub(super) fn leader(&self, metrics: &RaftMetrics<Types>) -> Result<NodeId, &'static str> {
        let heard = self.heard.lock();
        let heard_at = match heard.last {
            Some((term, at)) if term == metrics.current_term => Some(at),
            _ => None,
        };

        if metrics.state == ServerState::Leader {
            // A new leader may have no acknowledgement yet. The last vote for it, at `heard_at`, counts too. `max`
            // picks the later time, and `None` is earlier than any time.
            let is_alone = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
            let acknowledged = metrics.last_quorum_acked.map(|at| at.into_inner());
            if is_alone || self.is_recent(acknowledged.max(heard_at)) {
                return Ok(metrics.id);
            }
            return Err("no contact with a majority of the voters");
        }

        let leader = match metrics.current_leader {
            Some(leader) if leader != metrics.id && self.is_recent(heard_at) => leader,
            _ => return Err("no contact with a leader"),
        };
        if heard.leader_has_no_majority {
            return Err("the leader has no majority");
        }
        Ok(leader)
    }

    /// Returns why this member is not ready, or none if it is a voter that has a leader and has caught up.
    pub(super) fn not_ready(&self, metrics: &RaftMetrics<Types>) -> Option<&'static str> {
        let membership = metrics.membership_config.membership();
        if membership.get_node(&metrics.id).is_none() {
            return Some("not a member of the metastore");
        }
        if !membership.voter_ids().any(|id| id == metrics.id) {
            return Some("not a voter");
        }
        let leader = match self.leader(metrics) {
            Ok(leader) => leader,
            Err(why) => return Some(why),
        };

        let mut heard = self.heard.lock();
        // This updates `caught_up_at`: the member may have applied more entries since the leader's last request.
        heard.check_target(metrics);
        // Under load, a follower is always a little behind, so it need only have reached a recent commit index.
        let keeps_up = leader == metrics.id || self.is_recent(heard.caught_up_at);
        // A new leader knows what is committed only once an entry of its own term is.
        let has_applied_this_term =
            metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        if !keeps_up || !has_applied_this_term {
            return Some("catching up with the committed log");
        }
        None
    }

    fn is_recent(&self, time: Option<RaftInstant>) -> bool {
        time.is_some_and(|time| self.clock.now() - time < self.valid_for)
    }
}

impl Heard {
    /// If this member has applied the log up to the target, notes that it has caught up, and clears the target.
    fn check_target(&mut self, metrics: &RaftMetrics<Types>) {
        let applied = metrics.last_applied.map(|id| id.index);
        if let Some((_, announced_at)) = self.target.take_if(|(index, _)| *index <= applied) {
            self.caught_up_at = Some(announced_at);
        }
    }
}
