//! Raft: all members apply the same proposals in the same order.
//!
//! This module and its children drive openraft. A proposal is opaque bytes. The [log](log) stores
//! proposals on disk, the [network](network) replicates them, and the [state
//! machine](state_machine) applies them and produces their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Error, MemberInfo};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::{RaftMetrics, ServerState, SnapshotPolicy};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use uuid::Uuid;

mod contact;
mod divergence;
pub(crate) mod log_purge;
mod majority;
pub(crate) mod network;
mod other_members;
mod peer_requests;
mod quiet_period;
mod read_index;
mod reconfiguration;
mod rollback;
mod slowdown;
pub(crate) mod state_machine;
mod succession;
pub(crate) mod transport;

use log_purge::purge_log;
use network::Network;
use other_members::{OtherMembers, ask_other_members};
use peer_requests::SnapshotReceiver;
use read_index::{CONFIRMING_MAX, Confirmation, confirm_in_rounds};
use rollback::RollbackCheck;
use state_machine::{Raft, StateMachine};
use transport::PeerTransport;

use crate::raft::timing::Timing;
use crate::raft::types::{Address, Data, Membership, NodeId, Outcome, Types};
use crate::storage::Storage;
use crate::storage::state_store::StateStore;

/// The most entries in one request to a member.
const PAYLOAD_ENTRIES: u64 = 1024;
/// The most bytes of proposals without an answer. Further callers wait.
const PROPOSED_BYTES_MAX: usize = 64 << 20;
/// How long the start of the only voter waits for its election.
const ELECTION_DEADLINE: Duration = Duration::from_secs(5);
/// How long the core of openraft may take to report its error after another task has ended.
const CORE_ERROR_DEADLINE: Duration = Duration::from_secs(1);

/// This member's part in the consensus. Clones share it.
#[derive(Clone)]
pub(crate) struct Consensus(Arc<Inner>);

struct Inner {
    raft: Raft,
    network: Network,
    id: Uuid,
    /// The address of this member, for messages.
    address: String,
    /// The budget of [`PROPOSED_BYTES_MAX`].
    proposals: Arc<Semaphore>,
    confirming: mpsc::Sender<Confirmation>,
    /// Held during each change of the membership, so that there is one at a time.
    reconfiguring: Arc<tokio::sync::Mutex<()>>,
    snapshots: Arc<SnapshotReceiver>,
    rollback: RollbackCheck,
    others: Arc<OtherMembers>,
    /// Whether this member's certificate was not valid by its own clock at the last check.
    has_invalid_certificate: AtomicBool,
    store: StateStore,
    /// Closed when the state machine has ended.
    state_machine: watch::Receiver<()>,
    _tasks: JoinSet<()>,
}

/// The consensus as this member knows it at one moment.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusStatus {
    pub(crate) term: u64,
    /// The leader, if there is recent [evidence](contact) that it has a majority.
    pub(crate) leader: Option<Uuid>,
    /// The index of the last entry in the log.
    pub(crate) log: Option<u64>,
    /// The index of the last applied entry.
    pub(crate) applied: Option<u64>,
    pub(crate) members: Vec<MemberInfo>,
}

impl Consensus {
    /// Starts Raft from the log and the state on disk. A member that bootstraps a cluster registers
    /// `address` as its own.
    pub(crate) async fn start(
        storage: &Storage,
        state_machine: StateMachine,
        transport: Arc<dyn PeerTransport>,
        address: &str,
    ) -> Result<Self, StateError> {
        let id = storage.identity.id;
        let timing = storage.timing;
        let config = Arc::new(config(storage.log_limits.snapshot_entries, timing)?);
        let network = Network::new(transport, timing, storage.log.clone());
        let state_machine_ended = state_machine.ended();
        let log = storage.log.clone();

        // Within `scope`, openraft runs on our clock, which can be slowed down under overload.
        let starting = Raft::new(NodeId(id), config, network.clone(), log, state_machine);
        let raft =
            network.clock.scope(starting).await.map_err(|error| StateError(error.to_string()))?;
        network.attach(&raft);
        // This empty call waits until openraft's core is running. Before that, the metrics list no members.
        raft.with_raft_state(|_| ()).await.map_err(fatal)?;
        start_alone(&raft, storage, address).await?;

        let (confirming, confirmations) = mpsc::channel(CONFIRMING_MAX);
        let reconfiguring = Arc::default();
        let snapshots = Arc::new(SnapshotReceiver::new(storage.store.clone()));
        let mut tasks = JoinSet::new();
        tasks.spawn(confirm_in_rounds(raft.clone(), confirmations));
        tasks.spawn(slowdown::keep_heartbeats(raft.clone(), network.clock.clone(), timing));
        tasks.spawn(quiet_period::end_early(raft.clone(), network.clone()));
        tasks.spawn(purge_log(raft.clone(), storage.clone(), network.clone()));
        tasks.spawn(divergence::record_applied(raft.clone(), storage.log.clone()));
        tasks
            .spawn(reconfiguration::finish_joint_changes(raft.clone(), Arc::clone(&reconfiguring)));
        tasks.spawn(snapshots.clone().drop_idle());
        let others = Arc::<OtherMembers>::default();
        tasks.spawn(ask_other_members(raft.clone(), network.clone(), others.clone()));

        Ok(Self(Arc::new(Inner {
            raft,
            network,
            id,
            address: address.to_owned(),
            proposals: Arc::new(Semaphore::new(PROPOSED_BYTES_MAX)),
            confirming,
            reconfiguring,
            snapshots,
            rollback: RollbackCheck::new(id, storage.log.clone()),
            others,
            has_invalid_certificate: AtomicBool::new(false),
            store: storage.store.clone(),
            state_machine: state_machine_ended,
            _tasks: tasks,
        })))
    }

    /// Proposes data, and returns the state machine's answer once the data is applied. A majority has
    /// it on disk then.
    ///
    /// [`Error::NotLeader`] means that nothing was proposed, [`Error::TimedOut`] that the outcome is
    /// unknown. Dropping the future does not withdraw the proposal.
    pub(crate) async fn propose(&self, data: Bytes) -> Outcome {
        // Each byte takes one permit. Without the cap, a proposal larger than the whole budget would wait forever.
        let budget_bytes = u32::try_from(data.len().min(PROPOSED_BYTES_MAX)).unwrap_or(u32::MAX);
        let permit = self.0.proposals.clone().acquire_many_owned(budget_bytes).await;
        let permit = permit.map_err(|_| stopping())?;

        let raft = self.0.raft.clone();
        // The proposal runs in its own task, so that it keeps its budget until the outcome is known, even if the caller
        // stops waiting.
        let proposal = tokio::spawn(async move {
            let written = raft.client_write(Data(data)).await;
            drop(permit);
            written
        });

        match proposal.await.map_err(|_| stopping())? {
            Ok(written) => written.data,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(not_leader(forward.leader_node))
            }
            Err(RaftError::APIError(error)) => Err(unknown_outcome(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(unknown_outcome(error.to_string())),
        }
    }

    /// Returns the term in which this member leads, or none if it does not, as far as it knows.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.current_term)
    }

    /// Like [`leading_term`](Self::leading_term), but only while a majority acknowledges this member.
    pub(crate) fn acknowledged_term(&self) -> Option<u64> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        (self.0.network.contact.leader(&metrics) == Ok(metrics.id)).then_some(metrics.current_term)
    }

    /// Returns why this member is not ready, as a clause. It is ready if it is a voter, is in contact with a
    /// leader that has a majority, and has caught up with the committed log.
    pub(crate) fn not_ready(&self) -> Option<String> {
        self.0.network.contact.not_ready(&self.metrics()).map(str::to_owned)
    }

    /// Returns the factor by which Raft's timeouts are [extended](slowdown): 1 unless the members are overloaded.
    pub(crate) fn slowdown(&self) -> u32 {
        self.0.network.clock.slowdown()
    }

    /// Returns whether this member has applied an entry of the present term, and so all earlier ones.
    pub(crate) fn has_applied_earlier_terms(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
    }

    /// Returns an [`Error::NotLeader`] with the address of the leader, if this member knows it.
    pub(crate) fn not_leader(&self) -> Error {
        not_leader(self.leader_address())
    }

    /// Returns whether a process is a member as far as this one knows. A new member knows none.
    pub(crate) fn may_be_member(&self, id: Uuid) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut nodes = metrics.membership_config.membership().nodes().peekable();
        nodes.peek().is_none() || nodes.any(|(node, _)| node.0 == id)
    }

    /// Returns this member's own view of the consensus, without asking any other member.
    pub(crate) fn status(&self) -> ConsensusStatus {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let member_info = |(id, Address(address)): (&NodeId, &Address)| MemberInfo {
            id: id.0,
            address: address.clone(),
            voter: voters.contains(id),
        };
        ConsensusStatus {
            term: metrics.current_term,
            leader: self.0.network.contact.leader(&metrics).ok().map(|NodeId(id)| id),
            log: metrics.last_log_index,
            applied: metrics.last_applied.map(|id| id.index),
            members: membership.nodes().map(member_info).collect(),
        }
    }

    /// Waits until this member can no longer take part, and returns why and what to do: openraft's
    /// core, the state machine or the task that confirms reads has exited, or the directory was rolled
    /// back or has diverged.
    pub(crate) async fn failed(&self) -> crate::Error {
        let with_restart_advice = |why: String| {
            crate::Error::Ended(format!("{why}; fix the cause and restart the member"))
        };
        let mut core_ended = pin!(self.core_ended());
        let mut state_machine = self.0.state_machine.clone();
        tokio::select! {
            biased;
            why = &mut core_ended => return with_restart_advice(why),
            why = self.0.rollback.failed() => return why,
            // Nothing is sent on this channel: it closes when the state machine exits.
            _ = state_machine.changed() => {}
            () = self.0.confirming.closed() => {}
        }

        // The core exits too, and may know the cause.
        match timeout(CORE_ERROR_DEADLINE, core_ended).await {
            Ok(why) => with_restart_advice(why),
            Err(_) => with_restart_advice("a Raft task panicked".to_owned()),
        }
    }

    /// Stops this member for good, because its directory is a copy.
    pub(crate) async fn stop_as_copy(&self) {
        self.0.rollback.fail(rollback::Failure::RolledBack).await;
    }

    /// Stops this member, because the leader no longer lists it.
    pub(crate) async fn stop_as_removed(&self) {
        self.0.rollback.fail(rollback::Failure::Removed).await;
    }

    /// Waits until openraft's main task, its core, has exited. Returns the reason.
    async fn core_ended(&self) -> String {
        let mut metrics = self.0.raft.metrics();
        loop {
            if let Err(error) = &metrics.borrow_watched().running_state {
                return format!("Raft exited: {error}");
            }
            // If the channel closes without an error in the metrics, the core had no chance to report one.
            if metrics.changed().await.is_err() {
                return "Raft panicked".to_owned();
            }
        }
    }

    /// Transfers leadership if this member leads, and stops taking part.
    pub(crate) async fn stop(&self) {
        self.hand_over().await;
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(%error, "Raft shutdown failed");
        }
    }

    fn membership(&self) -> Membership {
        self.metrics().membership_config.membership().clone()
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.0.raft.metrics().borrow_watched().clone()
    }
}

/// Returns openraft's settings. It takes a snapshot after every `snapshot_entries` entries.
fn config(snapshot_entries: u64, timing: Timing) -> Result<openraft::Config, StateError> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let (election_timeout_min, election_timeout_max) = timing.election_timeout();
    let config = openraft::Config {
        cluster_name: "inkfast".into(),
        heartbeat_interval: ms(timing.heartbeat()),
        election_timeout_min: ms(election_timeout_min),
        election_timeout_max: ms(election_timeout_max),
        enable_pre_vote: Some(true),
        // A follower refuses votes while it gets heartbeats. So a leader without a majority pauses them, or it would keep
        // the connected members from electing another one (openraft#2080).
        quorum_loss_probe_interval: Some(ms(timing.quiet_period())),
        max_payload_entries: PAYLOAD_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
        // This turns openraft's own purging off, and leaves it to `purge_log`. With both, openraft could move the purge
        // point back behind a delayed purge of ours, which fails one of its assertions.
        max_in_snapshot_log_to_keep: u64::MAX,
        backoff: Some("20ms 50ms 100ms ..300ms".into()),
        // A restarted leader must be elected again. Its state may be older than its earlier responses, and followers
        // may have entries that it sent but did not write to its own disk. In its old term, it would reuse the log ids
        // of those entries for different ones (openraft#2167).
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| StateError(error.to_string()))
}

/// Initialises a new cluster, or elects the only voter of an existing one, and waits until it leads.
/// Does nothing if there are other voters.
async fn start_alone(raft: &Raft, storage: &Storage, address: &str) -> Result<(), StateError> {
    let id = NodeId(storage.identity.id);
    if storage.must_found_cluster() {
        let only_member = BTreeMap::from([(id, Address(address.to_owned()))]);
        raft.initialize(only_member).await.map_err(|error| StateError(error.to_string()))?;
    } else if raft.voter_ids().eq([id]) {
        // A pre-vote asks the other voters, and there are none.
        let pre_vote = false;
        raft.trigger().elect(pre_vote).await.map_err(fatal)?;
    } else {
        return Ok(());
    }

    // Requests that arrive before the election would be answered as if there were no leader, or no
    // members.
    let wait = raft.wait(Some(ELECTION_DEADLINE));
    if let Err(error) = wait.state(ServerState::Leader, "the only voter leads").await {
        tracing::warn!(%error, "the only voter is not the leader yet");
    }
    Ok(())
}

fn not_leader(leader: Option<Address>) -> Error {
    Error::NotLeader { leader: leader.map(|Address(address)| address) }
}

/// The error of a proposal that may have been committed, or may still be.
fn unknown_outcome(why: String) -> Error {
    Error::TimedOut { timeout: Duration::ZERO, why }
}

fn stopping() -> Error {
    Error::unavailable("the member is shutting down")
}

fn fatal(error: Fatal<Types>) -> StateError {
    StateError(error.to_string())
}

#[cfg(test)]
mod tests;
