//! Online membership changes and leadership transfers.
//!
//! A change of voters is made by joint consensus, in two steps. Between them, every commit needs a
//! majority of the old voters and one of the new voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::Error;
use inkfast_wire::Backoff;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, RaftMetrics, ServerState, async_runtime::watch::WatchReceiver};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use uuid::Uuid;

use super::majority::Members;
use super::state_machine::Raft;
use super::{Consensus, not_leader, stopping, unknown_outcome};
use crate::MEMBERS_MAX;
use crate::error::address_taken;
use crate::raft::types::{Address, LogId, Membership, NodeId, Types};

/// How long a change may take, the new member's catching up included.
const CHANGE_DEADLINE: Duration = Duration::from_secs(50);
/// How long the caller of a change has for its second step before the leader makes that step itself.
const JOINT_DELAY: Duration = Duration::from_millis(500);
/// How long the leader tries the second step before it allows other changes again.
const JOINT_DEADLINE: Duration = Duration::from_secs(5);
/// How long a transfer of leadership may take.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(5);
/// How long a leader that stops waits for its successor.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(1);
/// The backoff while another change is in progress.
const BACKOFF: Backoff = Backoff::from_millis(50, 100);
/// How many entries a member may lack and count as caught up: about as many as are written during one
/// request.
const LAG_MAX: u64 = 1000;
/// Whether openraft keeps the voters that a change removes, as learners.
const RETAIN_AS_LEARNERS: bool = false;

pub(super) type MembershipChange = ChangeMembers<NodeId, Address>;

impl Consensus {
    /// Adds a member as a learner, and makes it a voter once it has caught up. It must wait while another member has
    /// the address, because that one's silence does not show that its directory is lost.
    ///
    /// After an [`Error::Unavailable`] the member is still a learner and keeps catching up. The
    /// same call continues there.
    pub(crate) async fn add_member(&self, id: Uuid, address: &str) -> Result<(), Error> {
        let deadline = Instant::now() + CHANGE_DEADLINE;
        let node = NodeId(id);
        let address = Address(address.to_owned());

        let guard = self.begin_change(deadline).await?;
        let membership = self.membership();
        let holder = membership.nodes().find(|(_, at)| **at == address).map(|(id, _)| id.0);
        if membership.get_node(&node).is_some() {
            // The member was added before, for example by an earlier attempt of this request.
            self.set_address(node, address.clone(), deadline).await?;
        } else if let Some(holder) = holder {
            return Err(Error::unavailable(address_taken(holder, &address.0)));
        } else if membership.nodes().count() >= MEMBERS_MAX {
            let why = format!("the metastore already has {MEMBERS_MAX} members: remove one first");
            return Err(Error::bad_request(why));
        } else {
            // We use the address at once, because committing the change may need this member's vote.
            self.0.network.set_address(node, &address);
            let learner = BTreeMap::from([(node, address.clone())]);
            self.change(MembershipChange::AddNodes(learner), deadline).await?;
        }

        // A joint membership is between the two steps of a change, which the promotion must still complete.
        if voters(&membership).contains(&node) && !is_joint(&membership) {
            return Ok(());
        }

        // Catching up may take long. Others may change the membership meanwhile.
        drop(guard);
        if !self.catch_up(node, deadline).await? {
            let address = self.0.network.address(node);
            let why =
                "has joined as a learner and is still catching up: repeat the request to continue";
            return Err(Error::unavailable(format!("{node} at {address} {why}")));
        }

        let _guard = self.begin_change(deadline).await?;
        let mut new_voters = voters(&self.membership());
        new_voters.insert(node);
        // We return `Unavailable`, because the joining member retries after that error.
        self.check_majority(&new_voters).await.map_err(Error::unavailable)?;
        self.change(MembershipChange::ReplaceAllVoters(new_voters), deadline).await
    }

    /// Changes the address of a member. Fails for a member that was removed.
    pub(crate) async fn move_member(&self, id: Uuid, address: &str) -> Result<(), Error> {
        let deadline = Instant::now() + CHANGE_DEADLINE;
        let node = NodeId(id);
        let address = Address(address.to_owned());
        if self.membership().get_node(&node).is_some() {
            // We use the new address before we wait for other changes, because they may need this member's vote to
            // commit.
            self.0.network.set_address(node, &address);
        }

        let _guard = self.begin_change(deadline).await?;
        // We check again, because the change that we have waited for may have removed the member.
        if self.membership().get_node(&node).is_none() {
            let why = format!("{id} was removed: join again with an empty directory");
            return Err(Error::bad_request(why));
        }
        self.set_address(node, address, deadline).await
    }

    /// Waits until no other change is in progress here.
    async fn begin_change(&self, deadline: Instant) -> Result<MutexGuard<'_, ()>, Error> {
        let guard = timeout_at(deadline, self.0.reconfiguring.lock()).await;
        guard.map_err(|_| Error::unavailable("another membership change is in progress"))
    }

    /// Sends a member's requests to `address` from now on, and commits the address unless the membership has it
    /// already.
    async fn set_address(
        &self,
        id: NodeId,
        address: Address,
        deadline: Instant,
    ) -> Result<(), Error> {
        // We use the address at once, because committing the change may need this member's vote.
        self.0.network.set_address(id, &address);
        if self.membership().get_node(&id) == Some(&address) {
            return Ok(());
        }
        self.change(MembershipChange::SetNodes(BTreeMap::from([(id, address)])), deadline).await
    }

    /// Removes a member, running or not. If it is this one, which leads, makes another member lead
    /// first and returns an [`Error::NotLeader`] with its address.
    ///
    /// Fails if the responding voters would be no majority afterwards.
    pub(crate) async fn remove_member(&self, id: Uuid) -> Result<(), Error> {
        let deadline = Instant::now() + CHANGE_DEADLINE;
        let guard = self.begin_change(deadline).await?;
        let node = NodeId(id);
        let membership = self.membership();
        if membership.get_node(&node).is_none() {
            return Err(unknown_member(id));
        }

        let mut remaining_voters = voters(&membership);
        remaining_voters.remove(&node);
        if remaining_voters.is_empty() {
            return Err(only_voter());
        }
        let refused = |why| Error::bad_request(format!("cannot remove member {id}: {why}"));
        self.check_majority(&remaining_voters).await.map_err(refused)?;

        if id == self.0.id {
            // The client repeats its request at the new leader, which then removes this member.
            drop(guard);
            return Err(not_leader(self.hand_over().await));
        }

        let change = if membership.voter_ids().any(|voter| voter == node) {
            MembershipChange::RemoveVoters(BTreeSet::from([node]))
        } else {
            // The member is a learner.
            MembershipChange::RemoveNodes(BTreeSet::from([node]))
        };
        self.change(change, deadline).await
    }

    /// Transfers leadership to another voter, and returns when it leads.
    pub(crate) async fn transfer_leader(&self, id: Uuid) -> Result<(), Error> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        if membership.get_node(&NodeId(id)).is_none() {
            return Err(unknown_member(id));
        }
        if !membership.voter_ids().any(|voter| voter == NodeId(id)) {
            return Err(Error::bad_request(format!(
                "{id} is not a voter, and cannot be the leader"
            )));
        }

        if metrics.current_leader == Some(NodeId(id)) {
            return Ok(());
        }
        if metrics.current_leader != Some(NodeId(self.0.id)) {
            return Err(not_leader(self.leader_address()));
        }

        // A member that has just stopped still counts as caught up, and a transfer to it would cause an election.
        let target = Members::from([NodeId(id)]);
        if self.0.network.responding(NodeId(self.0.id), &target, |_| false).await.is_empty() {
            return Err(self.too_late(id, "responded"));
        }

        let deadline = Instant::now() + TRANSFER_DEADLINE;
        if !self.catch_up(NodeId(id), deadline).await? {
            return Err(self.too_late(id, "caught up"));
        }
        self.transfer_to(id, deadline).await
    }

    /// Transfers leadership to the voter with the most of the log. Returns the address of the new
    /// leader, or none if there is none.
    pub(super) async fn hand_over(&self) -> Option<Address> {
        let metrics = self.metrics();
        // Only a leader has replication metrics. Any other member has nothing to hand over.
        let replication = metrics.replication.as_ref()?;
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let other_voters =
            replication.iter().filter(|(id, _)| voters.contains(id) && **id != NodeId(self.0.id));
        let (NodeId(successor), _) =
            other_voters.max_by_key(|(_, last_replicated)| **last_replicated)?;

        let deadline = Instant::now() + HAND_OVER_DEADLINE;
        if let Err(error) = self.transfer_to(*successor, deadline).await {
            tracing::info!(%successor, %error, "leadership transfer failed");
        }
        self.leader_address()
    }

    /// Asks openraft to transfer leadership to a voter, and waits until this member sees that voter lead.
    async fn transfer_to(&self, id: Uuid, deadline: Instant) -> Result<(), Error> {
        self.0.raft.trigger().transfer_leader(NodeId(id)).await.map_err(|_| stopping())?;

        let mut metrics = self.0.raft.metrics();
        let elected = async {
            while metrics.borrow_watched().current_leader != Some(NodeId(id)) {
                if metrics.changed().await.is_err() {
                    return Err(stopping());
                }
            }
            Ok(())
        };
        match timeout_at(deadline, elected).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.too_late(id, "become the leader")),
        }
    }

    /// Returns the address of the leader, or none if it is this member or unknown.
    pub(super) fn leader_address(&self) -> Option<Address> {
        let metrics = self.metrics();
        let leader = metrics.current_leader.filter(|leader| *leader != NodeId(self.0.id))?;
        metrics.membership_config.membership().get_node(&leader).cloned()
    }

    /// Waits until a member lacks at most [`LAG_MAX`] entries. Returns false if it does not get there
    /// before the deadline.
    async fn catch_up(&self, node: NodeId, deadline: Instant) -> Result<bool, Error> {
        let mut metrics = self.0.raft.metrics();
        let caught_up = async {
            loop {
                let lag = {
                    let metrics = metrics.borrow_watched();
                    // Only a leader has replication metrics.
                    let Some(replication) = &metrics.replication else {
                        return Err(not_leader(None));
                    };
                    if metrics.membership_config.membership().get_node(&node).is_none() {
                        return Err(removed_meanwhile(node));
                    }
                    // This is `None`, and the lag is unknown, until the member has acknowledged an entry.
                    let last_replicated = replication.get(&node).copied().flatten();
                    last_replicated
                        .map(|id| metrics.last_log_index.unwrap_or(0).saturating_sub(id.index))
                };
                if lag.is_some_and(|lag| lag <= LAG_MAX) {
                    return Ok(true);
                }
                if metrics.changed().await.is_err() {
                    return Err(stopping());
                }
            }
        };
        timeout_at(deadline, caught_up).await.unwrap_or(Ok(false))
    }

    /// The error of a member that did not do its part in time. A client does not retry it, because
    /// the member is probably unreachable.
    fn too_late(&self, id: Uuid, done: &str) -> Error {
        let address = self.0.network.address(NodeId(id));
        Error::bad_request(format!("{id} at {address} has not {done}: check that it is reachable"))
    }

    /// Commits a change after those in progress, and returns when [`Consensus::membership`] shows it.
    /// If an earlier change stopped between its two steps, this one completes it.
    async fn change(&self, change: MembershipChange, deadline: Instant) -> Result<(), Error> {
        let mut backoff = BACKOFF;
        loop {
            // A new leader first confirms that it has a majority. If it has none, we fail here, and the caller knows
            // that nothing has changed. The loop would otherwise keep asking openraft until the deadline.
            if !self.has_applied_earlier_terms() {
                self.confirm().await?;
            }

            let time_left = deadline.saturating_duration_since(Instant::now());
            let raft = self.0.raft.clone();
            let changed =
                timeout(time_left, raft.change_membership(change.clone(), RETAIN_AS_LEARNERS))
                    .await;
            let Ok(changed) = changed else {
                return Err(unknown_outcome(
                    "no majority has acknowledged the membership change".into(),
                ));
            };

            match changed {
                Ok(written) => return self.wait_for_metrics(written.log_id, deadline).await,
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                    return Err(not_leader(forward.leader_node));
                }
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(refusal))) => {
                    match refusal {
                        // An earlier change, or this leader's first entry, is not committed yet, so we retry.
                        ChangeMembershipError::InProgress(_)
                        | ChangeMembershipError::UncommittedLeaderLog(_) => backoff.wait().await,
                        ChangeMembershipError::EmptyMembership(_) => return Err(only_voter()),
                        ChangeMembershipError::LearnerNotFound(missing) => {
                            return Err(removed_meanwhile(missing.node_id));
                        }
                        other => return Err(Error::bad_request(other.to_string())),
                    }
                }
                Err(error) => return Err(unknown_outcome(error.to_string())),
            }
        }
    }

    /// Waits until the metrics show a committed change of the membership: openraft may answer first.
    async fn wait_for_metrics(&self, change: LogId, deadline: Instant) -> Result<(), Error> {
        let left = deadline.saturating_duration_since(Instant::now());
        let shown =
            |metrics: &RaftMetrics<Types>| *metrics.membership_config.log_id() >= Some(change);
        let waited = self.0.raft.wait(Some(left)).metrics(shown, "a change of members").await;
        waited.map(|_| ()).map_err(|error| unknown_outcome(error.to_string()))
    }
}

/// Completes changes that stopped between their two steps, while this member leads: the caller may
/// have timed out, or may have been a leader that died. Until then, every commit needs two
/// majorities.
pub(super) async fn finish_joint_changes(raft: Raft, reconfiguring: Arc<Mutex<()>>) {
    let leads_joint_change = |metrics: &RaftMetrics<Types>| {
        metrics.state == ServerState::Leader && is_joint(metrics.membership_config.membership())
    };
    let mut metrics = raft.metrics();
    loop {
        if !leads_joint_change(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }

        // The caller of the change normally makes the second step itself, so we give it time, and check again.
        sleep(JOINT_DELAY).await;
        let _guard = reconfiguring.lock().await;
        if !leads_joint_change(&metrics.borrow_watched()) {
            continue;
        }

        // Every change also completes an earlier one, so an empty change is enough.
        let empty_change = MembershipChange::AddVoterIds(BTreeSet::new());
        match timeout(JOINT_DEADLINE, raft.change_membership(empty_change, RETAIN_AS_LEARNERS))
            .await
        {
            Ok(Ok(_)) => tracing::info!("interrupted membership change completed"),
            Ok(Err(error)) => {
                tracing::info!(%error, "completing a membership change failed, retrying");
            }
            Err(_) => tracing::info!("completing a membership change timed out, retrying"),
        }
    }
}

/// Returns the voters, as they will be when the change in progress is complete.
fn voters(membership: &Membership) -> Members {
    membership.get_joint_config().last().cloned().unwrap_or_default()
}

/// Returns whether a change of voters is between its two steps.
fn is_joint(membership: &Membership) -> bool {
    membership.get_joint_config().len() > 1
}

fn only_voter() -> Error {
    Error::bad_request("cannot remove the only voter: add another first")
}

fn removed_meanwhile(node: NodeId) -> Error {
    Error::bad_request(format!("{node} was removed concurrently"))
}

fn unknown_member(id: Uuid) -> Error {
    Error::bad_request(format!(
        "no member has the id {id}: `inkfast metastore status` lists all members"
    ))
}

#[cfg(test)]
mod tests;
