//! Handles requests from other members.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::Frame;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::Consensus;
use super::divergence::LeaderHistory;
use super::state_machine::Snapshot;
use super::transport::{
    KIND_APPEND, KIND_DONE, KIND_PRE_VOTE, KIND_REFUSED, KIND_REPORT, KIND_SNAPSHOT_CHUNK,
    KIND_SNAPSHOT_END, KIND_TRANSFER, KIND_VOTE,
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

/// Why a request is refused. The other member receives only its text.
type Refusal = Box<dyn std::error::Error + Send + Sync>;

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

    /// Runs forever, and drops a partly received snapshot, with its file, once its sender has stopped sending chunks.
    pub(super) async fn drop_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_INTERVAL).await;
            let is_idle =
                |transfer: &mut Transfer| transfer.last_chunk_at.elapsed() >= IDLE_DEADLINE;
            let was_dropped = self.current.lock().take_if(is_idle).is_some();
            if was_dropped {
                tracing::warn!("incomplete snapshot dropped: the sender timed out");
            }
        }
    }

    /// Takes the next chunk. A repeated chunk, or one after a missing one, ends the snapshot, and its
    /// leader begins another. Chunks of a deposed leader are rejected.
    async fn add(&self, chunk: SnapshotChunk) -> Result<(), Refusal> {
        let vote = self.check_vote(&chunk)?;
        let mut transfer = if chunk.number == 0 {
            // Remove the file of an unfinished snapshot before the new one is created.
            drop(self.take());
            let incoming = self.store.receive().await?;
            let last_chunk_at = Instant::now();
            Transfer { snapshot: chunk.snapshot, vote, next_chunk: 0, last_chunk_at, incoming }
        } else {
            self.take_expected(&chunk)?
        };

        // The transfer is outside `current` during the write, so a failed write drops the snapshot.
        transfer.incoming.add(chunk.data).await?;
        transfer.next_chunk += 1;
        transfer.last_chunk_at = Instant::now();
        *self.current.lock() = Some(transfer);
        Ok(())
    }

    /// Returns the vote of the leader that sent a chunk. Fails if a newer leader is sending a snapshot.
    fn check_vote(&self, chunk: &SnapshotChunk) -> Result<Vote, Refusal> {
        let vote = Vote::from_message(chunk.vote.clone().unwrap_or_default())?;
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

impl Consensus {
    /// Answers a request of another member.
    pub(crate) async fn answer(&self, request: Frame) -> Frame {
        if request.kind == KIND_REPORT {
            return self.report(request).await;
        }
        match self.on_request(request).await {
            Ok(body) => Frame { kind: KIND_DONE, body: body.into() },
            Err(why) => Frame { kind: KIND_REFUSED, body: why.to_string().into() },
        }
    }

    async fn on_request(&self, Frame { kind, body }: Frame) -> Result<Vec<u8>, Refusal> {
        let raft = &self.0.raft;
        match kind {
            KIND_VOTE => self.on_vote(body).await,
            KIND_PRE_VOTE => {
                let request = VoteRequest::decode(body)?;
                let response = raft.pre_vote(request).await?;
                Ok(response.encode())
            }
            KIND_APPEND => self.on_append(body).await,
            KIND_TRANSFER => {
                let request = TransferLeaderRequest::decode(body)?;
                let accepted = raft.handle_transfer_leader(request).await?;
                accepted?;
                Ok(Vec::new())
            }
            KIND_SNAPSHOT_CHUNK => {
                self.0.snapshots.add(SnapshotChunk::decode(body)?).await?;
                Ok(Vec::new())
            }
            KIND_SNAPSHOT_END => self.on_snapshot_end(body).await,
            _ => Err(format!("unknown frame kind {kind}").into()),
        }
    }

    /// Passes a candidate's request for a vote to openraft, and returns the encoded response.
    async fn on_vote(&self, body: Bytes) -> Result<Vec<u8>, Refusal> {
        let message = proto::VoteRequest::decode(body)?;
        let is_leadership_transfer = message.leadership_transfer;
        let own_vote = self.0.raft.metrics().borrow_watched().vote;
        let mut request = VoteRequest::from_message(message)?;

        // The message does not say which leader has asked for the transfer. It can only be the leader of the term
        // before the candidate's, so if that is our current term, our own vote names it.
        let is_next_term =
            own_vote.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
        request.leadership_transfer_from =
            (is_leadership_transfer && is_next_term).then_some(own_vote);

        let response = self.0.raft.vote(request).await?;
        Ok(response.encode())
    }

    /// Passes a leader's entries or heartbeat to openraft. Checks before that the leader's history has not diverged
    /// from ours, and afterwards that this member has lost no entry which it had acknowledged.
    async fn on_append(&self, body: Bytes) -> Result<Vec<u8>, Refusal> {
        let mut message = proto::AppendRequest::decode(body)?;
        self.0.network.note_leader(&message);
        let acknowledged = message.acknowledged;
        let mut landmarks = mem::take(&mut message.landmarks);
        let request = AppendEntriesRequest::from_message(message)?;
        let previous = request.prev_log_id;

        // Landmarks are entries of the leader's log that we compare with ours. The request's log ids serve as such too.
        let first = request.entries.first().map(|entry| entry.log_id);
        let last = request.entries.last().map(|entry| entry.log_id);
        let ids = [previous, request.leader_commit, first, last].into_iter().flatten();
        landmarks.extend(ids.map(Landmark::of));
        let committed = request.leader_commit.map(|id| id.index);
        let leader = LeaderHistory { vote: request.vote, landmarks, committed };
        self.0.rollback.check_leader(&leader, self.leading_term().is_some()).await?;

        let answer = self.0.raft.append_entries(request).await?;
        self.0.rollback.check(previous, acknowledged, &answer).await?;
        Ok(encode_appended(&answer))
    }

    /// Installs the snapshot whose chunks were received, unless the leader's history has diverged from ours.
    async fn on_snapshot_end(&self, body: Bytes) -> Result<Vec<u8>, Refusal> {
        let end = SnapshotChunk::decode(body)?;
        let vote = self.0.snapshots.check_vote(&end)?;
        let transfer = self.0.snapshots.take_expected(&end)?;
        let meta = SnapshotMeta::from_message(end.meta.unwrap_or_default())?;

        // Landmarks are entries of the leader's log that we compare with ours. The snapshot's last entry is one more,
        // and is committed, like everything in a snapshot.
        let mut landmarks = end.landmarks;
        if let Some(last) = meta.last_log_id {
            landmarks.push(Landmark::of(last));
        }
        let committed = meta.last_log_id.map(|id| id.index);
        let leader = LeaderHistory { vote, landmarks, committed };
        self.0.rollback.check_leader(&leader, self.leading_term().is_some()).await?;

        let snapshot = SnapshotData::Received(transfer.incoming.finish().await?);
        Ok(self.0.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?.encode())
    }
}

#[cfg(test)]
mod tests;
