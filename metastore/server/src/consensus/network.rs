//! openraft's network interface: sends requests to other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::Frame;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use uuid::Uuid;

use super::contact::Contact;
use super::rollback::Acknowledged;
use super::slowdown::{SLOWDOWN_MAX, Slowdown};
use super::state_machine::{Raft, Snapshot};
use super::transport::{
    KIND_APPEND, KIND_DONE, KIND_PRE_VOTE, KIND_SNAPSHOT_CHUNK, KIND_SNAPSHOT_END, KIND_TRANSFER,
    KIND_VOTE, PeerTransport,
};
use crate::proto::{self, SnapshotChunk};
use crate::raft::clock::Clock;
use crate::raft::codec::{Coded, decode_appended};
use crate::raft::timing::Timing;
use crate::raft::types::{Address, Entry, NodeId, Types, Vote, entry_bytes};
use crate::storage::log::Log;
use crate::storage::snapshot::{SnapshotData, SnapshotView};

/// The most bytes of entries in one request. A larger entry is sent alone.
const APPEND_BYTES_MAX: usize = 1 << 20;
/// How long a chunk of a snapshot may take, apart from its transfer.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);
/// How long the installation of a complete snapshot may take.
const INSTALL_DEADLINE: Duration = Duration::from_secs(60);

/// Makes a [`PeerClient`] for each member. Clones share the addresses.
#[derive(Clone)]
pub(crate) struct Network {
    transport: Arc<dyn PeerTransport>,
    pub(super) timing: Timing,
    pub(super) clock: Clock,
    pub(super) contact: Arc<Contact>,
    slowdown: Arc<Slowdown>,
    /// The state of this member, once Raft has started.
    metrics: Arc<OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>>,
    /// The present addresses. openraft keeps a client as long as a member leads, and the address of
    /// its target may change meanwhile.
    addresses: Arc<Mutex<BTreeMap<NodeId, Address>>>,
    /// The members to which the next request with entries fails.
    interrupted: Arc<Mutex<BTreeSet<NodeId>>>,
    acknowledged: Acknowledged,
    log: Log,
}

impl Network {
    pub(crate) fn new(transport: Arc<dyn PeerTransport>, timing: Timing, log: Log) -> Self {
        let clock = Clock::new();
        Self {
            transport,
            timing,
            contact: Arc::new(Contact::new(clock.clone(), timing)),
            slowdown: Arc::new(Slowdown::new(clock.clone())),
            clock,
            metrics: Arc::default(),
            addresses: Arc::default(),
            interrupted: Arc::default(),
            acknowledged: Acknowledged::default(),
            log,
        }
    }

    /// Connects the network to the Raft that uses it.
    pub(super) fn attach(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// Sends a request to a member, and returns the body of its response. A refusal is an error.
    pub(super) async fn request(
        &self,
        id: Uuid,
        address: &str,
        frame: Frame,
        deadline: Duration,
    ) -> Result<Bytes, String> {
        match self.transport.request(id, address, frame, deadline).await? {
            Frame { kind: KIND_DONE, body } => Ok(body),
            // The body of a refusal is the text of its error.
            Frame { body, .. } => Err(String::from_utf8_lossy(&body).into_owned()),
        }
    }

    /// Notes that a leader is in contact with this member, and adopts its slowdown, the factor by which Raft's timeouts
    /// are extended. Ignores a deposed leader, whose term is lower than ours.
    pub(super) fn note_leader(&self, request: &proto::AppendRequest) {
        let term = request.vote.as_ref().map_or(0, |vote| vote.term);
        let committed = request.commit.as_ref().map(|id| id.index);
        self.with_metrics(|metrics| {
            if term >= metrics.current_term {
                self.slowdown.follow(request.slowdown);
                self.contact.note_leader(metrics, term, committed, request.lacks_majority);
            }
        });
    }

    fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> Option<T> {
        Some(read(&self.metrics.get()?.borrow_watched()))
    }

    /// Sets the address of a member for all its clients.
    pub(crate) fn set_address(&self, member: NodeId, address: &Address) {
        self.addresses.lock().insert(member, address.clone());
    }

    /// Returns the address of a member. It is empty if the member was never known.
    pub(crate) fn address(&self, member: NodeId) -> String {
        self.addresses.lock().get(&member).cloned().unwrap_or_default().0
    }

    /// Fails the next request with entries to a member, once.
    pub(crate) fn interrupt(&self, member: NodeId) {
        self.interrupted.lock().insert(member);
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, address: &Address) -> PeerClient {
        self.set_address(target, address);
        PeerClient { network: self.clone(), target }
    }
}

/// Sends requests to one member.
#[derive(Clone)]
pub(crate) struct PeerClient {
    network: Network,
    target: NodeId,
}

impl PeerClient {
    async fn send(&self, kind: u8, body: Vec<u8>, deadline: Duration) -> Result<Bytes, PeerError> {
        let frame = Frame { kind, body: body.into() };
        let Self { network, target } = self;
        network
            .request(target.0, &network.address(*target), frame, deadline)
            .await
            .map_err(PeerError)
    }

    /// Sends a request whose response is due after `limit` on the Raft clock. Its response time shows which
    /// [slowdown](super::slowdown) is needed.
    async fn send_timed(
        &self,
        kind: u8,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, PeerError> {
        let Self { network, target } = self;
        let started_at = Instant::now();
        // We wait as long as the largest slowdown would allow, so that late responses are measured too.
        let response = self.send(kind, body, limit * SLOWDOWN_MAX).await;

        // The voters are `None` until Raft has started.
        let voters =
            network.with_metrics(|metrics| metrics.membership_config.voter_ids().collect());
        if response.is_ok()
            && let Some(voters) = voters
        {
            network.slowdown.note_response(*target, started_at.elapsed(), limit, &voters);
        } else {
            network.slowdown.note_failure(*target);
        }
        response
    }

    async fn request_vote(
        &self,
        kind: u8,
        request: &VoteRequest<Types>,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, PeerError> {
        let body = self.send_timed(kind, request.encode(), option.hard_ttl()).await?;
        VoteResponse::decode(body).map_err(|error| PeerError(error.to_string()))
    }

    /// Sends a snapshot in numbered chunks. A final request, with the metadata and all landmarks of the log, makes the
    /// member install it.
    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: proto::SnapshotMeta,
        mut view: SnapshotView,
    ) -> Result<SnapshotResponse<Types>, PeerError> {
        let mut chunk = SnapshotChunk {
            vote: Some(vote.to_message()),
            // A random id lets the receiver tell this transfer's chunks from those of another attempt.
            snapshot: Bytes::copy_from_slice(Uuid::new_v4().as_bytes()),
            ..SnapshotChunk::default()
        };
        while let Some(data) = view.next().await.map_err(|error| PeerError(error.to_string()))? {
            chunk.data = data;
            self.send(KIND_SNAPSHOT_CHUNK, chunk.encode_to_vec(), CHUNK_DEADLINE).await?;
            // We hold back the purging of the log only once the member has responded. An unreachable member must not
            // make the log grow.
            view.keep_log();
            chunk.number += 1;
        }

        // Landmarks summarize our log. From them, the member can tell whether its history has diverged from ours.
        let landmarks = self.network.log.landmarks_after(None);
        let end = SnapshotChunk { data: Bytes::new(), meta: Some(meta), landmarks, ..chunk };
        let body = self.send(KIND_SNAPSHOT_END, end.encode_to_vec(), INSTALL_DEADLINE).await?;
        SnapshotResponse::decode(body).map_err(|error| PeerError(error.to_string()))
    }
}

/// A request that failed, was rejected, or got an invalid answer.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PeerError(String);

impl From<PeerError> for RPCError<Types> {
    /// Makes openraft back off before the next request, which is right for every cause.
    fn from(error: PeerError) -> Self {
        Self::Unreachable(Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for PeerClient {
    type SnapshotData = SnapshotData;

    /// Sends as many of the entries as fit one request, with what the follower needs to detect a rollback or a diverged
    /// history. Only heartbeats are timed for the slowdown.
    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        rpc.entries.truncate(count_fitting(&rpc.entries));
        let is_heartbeat = rpc.entries.is_empty();
        if !is_heartbeat {
            // `purge_log` interrupts a follower that delays a purge, so that openraft sends it a snapshot instead. An
            // interruption fails only one request.
            let was_interrupted = self.network.interrupted.lock().remove(&self.target);
            if was_interrupted {
                let why = "the follower is too far behind, and needs a snapshot";
                return Err(PeerError(why.into()).into());
            }
        }

        let term = rpc.vote.leader_id.term;
        let Network { acknowledged, log, clock, contact, timing, .. } = &self.network;
        let mut request = rpc.to_message();
        request.acknowledged = acknowledged.index(self.target, term);
        request.landmarks = log.landmarks_after(request.acknowledged);
        // Right after an election, the metrics may not show this member as the leader yet. That must not count as a
        // lost majority.
        let has_no_majority = |metrics: &RaftMetrics<Types>| {
            metrics.state.is_leader() && contact.leader(metrics).is_err()
        };
        request.lacks_majority = self.network.with_metrics(has_no_majority).unwrap_or_default();
        request.slowdown = clock.slowdown();

        let body = request.encode_to_vec();
        let response = if is_heartbeat {
            self.send_timed(KIND_APPEND, body, option.hard_ttl()).await?
        } else {
            let deadline = timing.append_deadline() * request.slowdown;
            self.send(KIND_APPEND, body, deadline).await?
        };

        let result =
            decode_appended(response, &rpc).map_err(|error| PeerError(error.to_string()))?;
        if let Ok(last_matching) = &result {
            acknowledged.note(self.target, term, *last_matching);
        }
        Ok(result)
    }

    /// Asks the member to vote for this one.
    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.request_vote(KIND_VOTE, &rpc, &option).await?;
        if response.vote_granted {
            // If this member wins, the votes are its first evidence of contact with a majority.
            self.network.contact.note_vote(rpc.vote.leader_id.term);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.request_vote(KIND_PRE_VOTE, &rpc, &option).await?)
    }

    /// Sends a snapshot to the member, unless openraft cancels the transfer first.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // A snapshot is either a view of this member's state, or a received file that is yet to be installed.
        let SnapshotData::View(view) = snapshot.snapshot else {
            let why = PeerError("a received snapshot cannot be sent".into());
            return Err(StreamingError::Network(NetworkError::new(&why)));
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot.meta.to_message(), view) => {
                sent.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.send(KIND_TRANSFER, rpc.encode(), option.hard_ttl() * SLOWDOWN_MAX).await?;
        Ok(Ok(()))
    }
}

/// Counts the first entries that fit one request: at least one, if there is any.
fn count_fitting(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    for (index, entry) in entries.iter().enumerate() {
        bytes += entry_bytes(entry);
        if bytes > APPEND_BYTES_MAX {
            // If even the first entry is too large, it is sent alone.
            return index.max(1);
        }
    }
    entries.len()
}
