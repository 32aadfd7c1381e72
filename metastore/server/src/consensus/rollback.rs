//! Detects that a member's directory was replaced by an older copy. The member has then lost
//! entries that it had acknowledged, and that the cluster may have committed on that basis.
//!
//! Nothing in the directory shows this. But a leader remembers what each member has acknowledged in
//! its term, and includes that in every request. A member that is missing such an entry stops
//! permanently. Acknowledgements to earlier leaders cannot be checked: [another
//! member](super::divergence) detects that loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use uuid::Uuid;

use super::divergence::{LeaderHistory, OwnHistory, has_diverged};
use crate::error::{Error, diverged};
use crate::raft::types::{LogId, NodeId, Types};
use crate::storage::log::Log;

/// The last entry that each member has acknowledged to this one, with the term in which this one led.
#[derive(Clone, Default)]
pub(super) struct Acknowledged(Arc<Mutex<BTreeMap<NodeId, (u64, u64)>>>);

impl Acknowledged {
    /// Returns the index of the last entry that a member has acknowledged in this term.
    pub(super) fn index(&self, member: NodeId, term: u64) -> Option<u64> {
        let all = self.0.lock();
        let &(noted_term, index) = all.get(&member)?;
        (noted_term == term).then_some(index)
    }

    /// Notes that a member has all entries up to this one.
    pub(super) fn note(&self, member: NodeId, term: u64, last: Option<LogId>) {
        let Some(last) = last else { return };
        let mut all = self.0.lock();
        let known = all.entry(member).or_default();
        *known = (*known).max((term, last.index));
    }
}

/// Checks the requests of leaders for entries that this member has forgotten, or that the leader lacks.
pub(super) struct RollbackCheck {
    id: Uuid,
    log: Log,
    /// Whether this member has accepted a request of a leader since its start.
    has_followed: AtomicBool,
    /// Why this member stops.
    failure: SetOnce<Failure>,
}

/// Why a member must not run again.
#[derive(Clone, Copy)]
pub(super) enum Failure {
    Diverged,
    RolledBack,
    Removed,
}

impl RollbackCheck {
    pub(super) fn new(id: Uuid, log: Log) -> Self {
        Self { id, log, has_followed: AtomicBool::new(false), failure: SetOnce::new() }
    }

    /// Fails if a leader [is missing entries](super::divergence) that this member has applied.
    pub(super) async fn check_leader(
        &self,
        leader: &LeaderHistory,
        is_leading: bool,
    ) -> Result<(), String> {
        let (vote, committed) = self.log.committed();
        // A member that has just started also judges leaders of earlier terms: see `has_diverged`.
        let is_returning = !is_leading && !self.has_followed.load(Ordering::Relaxed);
        if has_diverged(&OwnHistory { vote, committed, is_returning }, leader) {
            self.fail(Failure::Diverged).await;
        }

        // A failure is permanent, so one that an earlier request has revealed refuses this request too.
        match self.failure.get() {
            Some(failure) => Err(self.error(*failure).to_string()),
            None => Ok(()),
        }
    }

    /// Fails if this member's `answer` shows that it has lost an entry which it had acknowledged. `previous` is the
    /// entry before those of the request, and `acknowledged` the last one that the leader knew this member to have.
    pub(super) async fn check(
        &self,
        previous: Option<LogId>,
        acknowledged: Option<u64>,
        answer: &AppendResult<Types>,
    ) -> Result<(), String> {
        // Every answer but `HigherVote` accepts the sender as the leader. `check_leader` needs to know that.
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.has_followed.store(true, Ordering::Relaxed);
        }

        // For example, this member has acknowledged entry 50, and now rejects entry 41 because it lacks entry 40.
        let lacks_previous = matches!(answer, Err(AppendError::Conflict { .. }));
        let had_previous = match (previous, acknowledged) {
            (Some(previous), Some(acknowledged)) => previous.index <= acknowledged,
            (None, _) | (_, None) => false,
        };
        let has_lost_entry = lacks_previous && had_previous;
        if !has_lost_entry {
            return Ok(());
        }

        self.fail(Failure::RolledBack).await;
        Err(self.error(Failure::RolledBack).to_string())
    }

    /// Waits until this member has to stop, and returns why.
    pub(super) async fn failed(&self) -> Error {
        self.error(*self.failure.wait().await)
    }

    /// Stops this member by waking `failed`. The process may then exit at once, so the reason is first written to the
    /// directory. The member stops even if that write has failed.
    pub(super) async fn fail(&self, failure: Failure) {
        let written = match failure {
            Failure::Diverged => self.log.note_diverged().await,
            Failure::RolledBack => self.log.note_rolled_back().await,
            // The leader can tell that again.
            Failure::Removed => Ok(()),
        };
        if let Err(error) = written {
            tracing::error!(%error, "recording the failure in the directory failed");
        }
        // `set` fails if another request has already recorded a reason. The first reason stays.
        if self.failure.set(failure).is_ok() {
            tracing::error!("member stopped permanently: {}", self.error(failure));
        }
    }

    fn error(&self, failure: Failure) -> Error {
        match failure {
            Failure::Diverged => Error::Ended(diverged(self.id)),
            Failure::RolledBack => Error::RolledBack { member: self.id },
            Failure::Removed => Error::Removed { member: self.id },
        }
    }
}
