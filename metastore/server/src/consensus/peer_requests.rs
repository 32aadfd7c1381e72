//! Handles requests from other members.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::Frame;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::divergence::LeaderHistory;
use super::network::Network;
use super::rollback::RollbackCheck;
use super::state_machine::{Raft, Snapshot};
use super::transport::{
    KIND_APPEND, KIND_DONE, KIND_PRE_VOTE, KIND_REFUSED, KIND_SNAPSHOT_CHUNK, KIND_SNAPSHOT_END,
    KIND_TRANSFER, KIND_VOTE,
};
use crate::proto::{self, SnapshotChunk};
use crate::raft::codec::{Coded, encode_appended};
use crate::raft::landmarks::Landmark;
use crate::raft::types::{SnapshotMeta, Vote};
use crate::storage::snapshot::{IncomingSnapshot, SnapshotData};
use crate::storage::state_store::StateStore;

/// How long the next chunk of a snapshot may take.
const IDLE_DEADLINE: Duration = Duration::from_secs(60);
/// How often a transfer is checked against [`IDLE_DEADLINE`].
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Receives snapshots, one at a time. A new one replaces an unfinished one.
pub(crate) struct SnapshotReceiver {
    store: StateStore,
    current: Mutex<Option<Transfer>>,
}

/// The snapshot that is being received.
struct Transfer {
    /// The id of the sender's attempt.
    snapshot: Bytes,
    /// The vote of the leader that sends it.
    vote: Vote,
    next_chunk: u64,
    last_chunk_at: Instant,
    incoming: IncomingSnapshot,
}

impl SnapshotReceiver {
    pub(crate) fn new(store: StateStore) -> Self {
        Self { store, current: Mutex::default() }
    }

    /// Drops a snapshot, with its file, when its sender has stopped.
    pub(super) async fn drop_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_INTERVAL).await;
            let is_idle =
                |transfer: &mut Transfer| transfer.last_chunk_at.elapsed() >= IDLE_DEADLINE;
            if self.current.lock().take_if(is_idle).is_some() {
                tracing::warn!("incomplete snapshot dropped: the sender timed out");
            }
        }
    }

    /// Takes the next chunk. A repeated chunk, or one after a missing one, ends the snapshot, and its
    /// leader begins another. Chunks of a deposed leader are rejected.
    async fn add(&self, chunk: SnapshotChunk) -> Result<(), String> {
        let vote = self.check_vote(&chunk)?;
        let mut transfer = if chunk.number == 0 {
            // Remove the file of an unfinished snapshot before the new one is created.
            drop(self.take());
            let incoming = self.store.receive().await.map_err(|error| error.to_string())?;
            let last_chunk_at = Instant::now();
            Transfer { snapshot: chunk.snapshot, vote, next_chunk: 0, last_chunk_at, incoming }
        } else {
            self.take_expected(&chunk)?
        };
        transfer.incoming.add(chunk.data).await.map_err(|error| error.to_string())?;
        transfer.next_chunk += 1;
        transfer.last_chunk_at = Instant::now();
        *self.current.lock() = Some(transfer);
        Ok(())
    }

    /// Returns the vote of the leader that sent a chunk. Fails if a newer leader is sending a snapshot.
    fn check_vote(&self, chunk: &SnapshotChunk) -> Result<Vote, String> {
        let vote = Vote::from_message(chunk.vote.clone().unwrap_or_default());
        let vote = vote.map_err(|error| error.to_string())?;
        match &*self.current.lock() {
            Some(transfer) if vote < transfer.vote => {
                Err("a newer leader is sending a snapshot".into())
            }
            _ => Ok(vote),
        }
    }

    /// Takes the present snapshot out, and drops it if the chunk is not its next one.
    fn take_expected(&self, chunk: &SnapshotChunk) -> Result<Transfer, String> {
        let is_next = |transfer: &Transfer| {
            transfer.snapshot == chunk.snapshot && transfer.next_chunk == chunk.number
        };
        let transfer = self.take().filter(is_next);
        transfer.ok_or_else(|| "unexpected snapshot chunk".to_owned())
    }

    fn take(&self) -> Option<Transfer> {
        self.current.lock().take()
    }
}

pub(super) async fn answer(
    raft: &Raft,
    network: &Network,
    snapshots: &SnapshotReceiver,
    rollback: &RollbackCheck,
    request: Frame,
) -> Frame {
    let Frame { kind, body } = request;
    let responded = match kind {
        KIND_VOTE => vote(raft, body).await,
        KIND_PRE_VOTE => match VoteRequest::decode(body) {
            Ok(request) => encoded(raft.pre_vote(request).await),
            Err(error) => Err(error.to_string()),
        },
        KIND_APPEND => append(raft, network, rollback, body).await,
        KIND_TRANSFER => transfer_leader(raft, body).await,
        KIND_SNAPSHOT_CHUNK => match SnapshotChunk::decode(body) {
            Ok(chunk) => snapshots.add(chunk).await.map(|()| Vec::new()),
            Err(error) => Err(error.to_string()),
        },
        KIND_SNAPSHOT_END => install_snapshot(raft, snapshots, rollback, body).await,
        _ => Err(format!("unknown frame kind {kind}")),
    };
    match responded {
        Ok(body) => Frame { kind: KIND_DONE, body: body.into() },
        Err(why) => Frame { kind: KIND_REFUSED, body: why.into() },
    }
}

async fn vote(raft: &Raft, body: Bytes) -> Result<Vec<u8>, String> {
    let message = proto::VoteRequest::decode(body).map_err(|error| error.to_string())?;
    let (is_transfer, own) = (message.leadership_transfer, raft.metrics().borrow_watched().vote);
    let mut request = VoteRequest::from_message(message).map_err(|error| error.to_string())?;
    // The message does not say which leader has asked for the transfer. It can only be the leader of the term before
    // the candidate's, so if that is our current term, our own vote names it.
    let is_next_term = own.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
    request.leadership_transfer_from = (is_transfer && is_next_term).then_some(own);
    encoded(raft.vote(request).await)
}

async fn append(
    raft: &Raft,
    network: &Network,
    rollback: &RollbackCheck,
    body: Bytes,
) -> Result<Vec<u8>, String> {
    let mut message = proto::AppendRequest::decode(body).map_err(|error| error.to_string())?;
    network.note_leader(&message);
    let acknowledged = message.acknowledged;
    let mut landmarks = mem::take(&mut message.landmarks);
    let request = AppendEntriesRequest::from_message(message).map_err(|error| error.to_string())?;
    let previous = request.prev_log_id;
    // Leaders of earlier releases send no landmarks, so we also use the log ids in the request as landmarks.
    let ends = [request.entries.first(), request.entries.last()].map(|it| it.map(|it| it.log_id));
    let ids = [previous, request.leader_commit].into_iter().chain(ends).flatten();
    landmarks.extend(ids.map(Landmark::of));
    let committed = request.leader_commit.map(|id| id.index);
    let leader = LeaderHistory { vote: request.vote, landmarks, committed };
    rollback.check_leader(&leader, is_leading(raft)).await?;
    let answer = raft.append_entries(request).await.map_err(|error| error.to_string())?;
    rollback.check(previous, acknowledged, &answer).await?;
    Ok(encode_appended(&answer))
}

async fn transfer_leader(raft: &Raft, body: Bytes) -> Result<Vec<u8>, String> {
    let request = TransferLeaderRequest::decode(body).map_err(|error| error.to_string())?;
    match raft.handle_transfer_leader(request).await {
        Ok(Ok(())) => Ok(Vec::new()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

async fn install_snapshot(
    raft: &Raft,
    snapshots: &SnapshotReceiver,
    rollback: &RollbackCheck,
    body: Bytes,
) -> Result<Vec<u8>, String> {
    let end = SnapshotChunk::decode(body).map_err(|error| error.to_string())?;
    let vote = snapshots.check_vote(&end)?;
    let transfer = snapshots.take_expected(&end)?;
    let meta = SnapshotMeta::from_message(end.meta.unwrap_or_default());
    let meta = meta.map_err(|error| error.to_string())?;
    let landmarks = end.landmarks.into_iter().chain(meta.last_log_id.map(Landmark::of)).collect();
    let committed = meta.last_log_id.map(|id| id.index);
    rollback.check_leader(&LeaderHistory { vote, landmarks, committed }, is_leading(raft)).await?;
    let received = transfer.incoming.finish().await.map_err(|error| error.to_string())?;
    let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(received) };
    encoded(raft.install_full_snapshot(vote, snapshot).await)
}

fn is_leading(raft: &Raft) -> bool {
    raft.metrics().borrow_watched().state == ServerState::Leader
}

fn encoded(answer: Result<impl Coded, impl ToString>) -> Result<Vec<u8>, String> {
    answer.map(|answer| answer.encode()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
