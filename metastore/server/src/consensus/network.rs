//! openraft's network interface: sends requests to other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::Frame;
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message;
use uuid::Uuid;

use super::rollback::Acknowledged;
use super::state_machine::Snapshot;
use super::transport::{
    KIND_APPEND, KIND_DONE, KIND_PRE_VOTE, KIND_SNAPSHOT_CHUNK, KIND_SNAPSHOT_END, KIND_TRANSFER,
    KIND_VOTE, PeerTransport,
};
use crate::proto::{self, SnapshotChunk};
use crate::raft::codec::Coded;
use crate::raft::timing::Timing;
use crate::raft::types::{Address, Entry, NodeId, Types, Vote, entry_bytes};
use crate::storage::log::Log;
use crate::storage::snapshot::{SnapshotData, SnapshotView};

/// The most bytes of entries in one request. A larger entry is sent alone.
const APPEND_BYTES_MAX: usize = 1 << 20;
/// How long a chunk of a snapshot may take.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);
/// How long the installation of a complete snapshot may take.
const INSTALL_DEADLINE: Duration = Duration::from_secs(60);

/// Makes a [`PeerClient`] for each member. Clones share the addresses.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) transport: Arc<dyn PeerTransport>,
    pub(super) timing: Timing,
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
        Self {
            transport,
            timing,
            addresses: Arc::default(),
            interrupted: Arc::default(),
            acknowledged: Acknowledged::default(),
            log,
        }
    }

    /// Sets the address of a member for all its clients.
    pub(crate) fn set_address(&self, member: NodeId, address: &Address) {
        self.addresses.lock().insert(member, address.clone());
    }

    /// Returns the address of a member. It is empty if the member was never known.
    pub(crate) fn address(&self, member: NodeId) -> String {
        self.addresses
            .lock()
            .get(&member)
            .map(|Address(address)| address.clone())
            .unwrap_or_default()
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
pub(crate) struct PeerClient {
    network: Network,
    target: NodeId,
}

impl PeerClient {
    async fn send(&self, kind: u8, body: Vec<u8>, deadline: Duration) -> Result<Bytes, PeerError> {
        let frame = Frame { kind, body: body.into() };
        let Self { network, target } = self;
        let address = network.address(*target);
        match network.transport.request(target.0, &address, frame, deadline).await {
            Ok(Frame { kind: KIND_DONE, body }) => Ok(body),
            Ok(Frame { body, .. }) => Err(PeerError(String::from_utf8_lossy(&body).into_owned())),
            Err(why) => Err(PeerError(why)),
        }
    }

    async fn request<A: Coded>(
        &self,
        kind: u8,
        request: &impl Coded,
        deadline: Duration,
    ) -> Result<A, PeerError> {
        let body = self.send(kind, request.encode(), deadline).await?;
        A::decode(body).map_err(|error| PeerError(error.to_string()))
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: proto::SnapshotMeta,
        mut view: SnapshotView,
    ) -> Result<SnapshotResponse<Types>, PeerError> {
        let mut chunk = SnapshotChunk {
            vote: Some(vote.to_message()),
            snapshot: Bytes::copy_from_slice(Uuid::new_v4().as_bytes()),
            ..SnapshotChunk::default()
        };
        while let Some(data) = view.next().await.map_err(|error| PeerError(error.to_string()))? {
            chunk.data = data;
            self.send(KIND_SNAPSHOT_CHUNK, chunk.encode_to_vec(), CHUNK_DEADLINE).await?;
            // Only after the first answer: a member that is unreachable must not keep the log from
            // being purged.
            view.keep_log();
            chunk.number += 1;
        }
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

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let requested = rpc.entries.len();
        let fitting = count_fitting(&rpc.entries);
        rpc.entries.truncate(fitting);
        let is_heartbeat = rpc.entries.is_empty();
        if !is_heartbeat && self.network.interrupted.lock().remove(&self.target) {
            return Err(
                PeerError("the follower is too far behind, and needs a snapshot".into()).into()
            );
        }
        let deadline = match is_heartbeat {
            true => option.hard_ttl(),
            false => self.network.timing.append_deadline(),
        };
        let term = rpc.vote.leader_id.term;
        let Network { acknowledged, log, .. } = &self.network;
        let mut request = rpc.to_message();
        request.acknowledged = acknowledged.index(self.target, term);
        request.landmarks = log.landmarks_after(request.acknowledged);
        let body = self.send(KIND_APPEND, request.encode_to_vec(), deadline).await?;
        let answer =
            AppendEntriesResponse::decode(body).map_err(|error| PeerError(error.to_string()))?;
        let last = rpc.entries.last().map(RaftEntry::log_id);
        match &answer {
            AppendEntriesResponse::Success => {
                acknowledged.note(self.target, term, last.or(rpc.prev_log_id));
            }
            AppendEntriesResponse::PartialSuccess(last) => {
                acknowledged.note(self.target, term, *last);
            }
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => {}
        }
        Ok(match answer {
            AppendEntriesResponse::Success if fitting < requested => {
                AppendEntriesResponse::PartialSuccess(last)
            }
            other => other,
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.request(KIND_VOTE, &rpc, option.hard_ttl()).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.request(KIND_PRE_VOTE, &rpc, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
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
        self.send(KIND_TRANSFER, rpc.encode(), option.hard_ttl()).await?;
        Ok(Ok(()))
    }
}

/// Counts the first entries that fit one request: at least one, if there is any.
fn count_fitting(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|entry| {
        bytes += entry_bytes(entry);
        bytes <= APPEND_BYTES_MAX
    });
    fitting.count().max(entries.len().min(1))
}
