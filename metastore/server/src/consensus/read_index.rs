//! Linearizable reads: a leader confirms with a majority that it still leads, and waits until it has
//! applied all entries that were committed before the read.

use std::time::Duration;

use inkfast_metastore::Error;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{RaftMetrics, ReadPolicy, ServerState};
use tokio::sync::{mpsc, oneshot};

use super::state_machine::Raft;
use super::{Consensus, fatal, not_leader, stopping};
use crate::raft::types::Types;

/// The most reads that wait for a round. Further callers wait.
pub(super) const CONFIRMING_MAX: usize = 16_384;
/// How long a leader may take to apply what was committed before a read.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(5);

/// Receives the result of the round that a read takes part in.
pub(super) type Confirmation = oneshot::Sender<Result<(), Error>>;

impl Consensus {
    /// Makes a following read of the state linearizable. Returns once this member has applied all
    /// that was committed before the call, and was the leader at a moment after the call.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        let (confirmation, confirmed) = oneshot::channel();
        self.0.confirming.send(confirmation).await.map_err(|_| stopping())?;
        confirmed.await.map_err(|_| stopping())?
    }
}

/// Confirms leadership in rounds. All reads that arrive during a round share the next one.
pub(super) async fn confirm_in_rounds(raft: Raft, mut queue: mpsc::Receiver<Confirmation>) {
    let mut waiting_reads = Vec::new();
    // `recv_many` waits for at least one read, and returns 0 only once the queue is closed.
    while queue.recv_many(&mut waiting_reads, CONFIRMING_MAX).await > 0 {
        let outcome = confirm(&raft).await;
        for confirmation in waiting_reads.drain(..) {
            // The caller may have stopped waiting.
            let _ = confirmation.send(outcome.clone());
        }
    }
}

/// Runs one round: confirms the leadership with a majority, and waits until the read index is applied.
async fn confirm(raft: &Raft) -> Result<(), Error> {
    let linearizer = match raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => linearizer,
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            return Err(not_leader(forward.leader_node));
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            return Err(not_leader(None));
        }
        Err(RaftError::Fatal(error)) => return Err(fatal(error).into()),
    };

    // Every entry that was committed before this round has at most this index.
    let read_index = linearizer.read_log_id().index();
    if linearizer.applied().is_some_and(|applied| applied.index >= read_index) {
        return Ok(());
    }

    let term = raft.metrics().borrow_watched().current_term;
    let is_applied = |metrics: &RaftMetrics<Types>| {
        metrics.last_applied.is_some_and(|id| id.index >= read_index)
    };
    // A deposed leader may never apply its last entries.
    let is_settled = |metrics: &RaftMetrics<Types>| {
        let leads = metrics.state == ServerState::Leader && metrics.current_term == term;
        is_applied(metrics) || !leads
    };
    match raft.wait(Some(CATCH_UP_DEADLINE)).metrics(is_settled, "the read index").await {
        Ok(metrics) if is_applied(&metrics) => Ok(()),
        Ok(_) => Err(not_leader(None)),
        Err(_) => Err(Error::unavailable("the leader has not yet applied all committed entries")),
    }
}
