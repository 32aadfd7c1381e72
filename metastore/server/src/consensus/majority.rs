//! Rejects membership changes after which the responding voters would not form a majority.
//!
//! Such a change takes effect as soon as it is in the leader's log, can never be committed, and blocks all
//! later changes. The members are asked for each change: a heartbeat may be from before a crash.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_wire::Backoff;
use tokio::time::{Instant, timeout_at};

use super::Consensus;
use super::network::Network;
use crate::proto::ReportRequest;
use crate::raft::types::NodeId;

/// How long a member may take to respond, with a new connection. Overload extends it like Raft's timeouts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after a failed request: the connection may be from before a restart of the member.
const PROBE_BACKOFF: Backoff = Backoff::from_millis(50, 100);

pub(super) type Members = BTreeSet<NodeId>;

impl Consensus {
    /// Fails unless the responding members are a majority of the present voters and of those `after` a change.
    /// The error names the others, and says what to do.
    ///
    /// A config is a set of voters. There are two present configs while an earlier change is between its two steps.
    pub(super) async fn check_majority(&self, after: &Members) -> Result<(), String> {
        let mut configs = self.membership().get_joint_config().clone();
        configs.push(after.clone());
        let all_voters = configs.iter().flatten().copied().collect();
        let is_enough = |responding: &Members| without_majority(&configs, responding).is_none();
        let responding = self.0.network.responding(NodeId(self.0.id), &all_voters, is_enough).await;
        let Some(voters) = without_majority(&configs, &responding) else { return Ok(()) };

        let describe = |id: &NodeId| format!("{id} at {}", self.0.network.address(*id));
        let silent: Vec<_> = voters.difference(&responding).map(describe).collect();
        let responding_count = voters.len() - silent.len();
        let silent = silent.join(", ");
        // The last config is `after`. If the present voters have no majority either, no member can be removed.
        let present_configs = &configs[..configs.len() - 1];
        let advice = if without_majority(present_configs, &responding).is_some() {
            "start them again; if their directories are lost, restore the metastore"
        } else {
            "wait for them, or start them again; only if their machines are lost, remove them first"
        };
        Err(format!(
            "the change needs a majority of {} voters, and only {responding_count} of them responded. No response from \
             {silent}: {advice}",
            voters.len()
        ))
    }
}

impl Network {
    /// Probes members concurrently, and returns those that have responded. Stops at the timeout, or as soon as
    /// `is_enough` accepts the members that have responded so far. This member, `own_id`, needs no probe.
    pub(super) async fn responding(
        &self,
        own_id: NodeId,
        members: &Members,
        is_enough: impl Fn(&Members) -> bool,
    ) -> Members {
        let deadline = Instant::now() + PROBE_TIMEOUT * self.clock.slowdown();
        let mut probes: FuturesUnordered<_> =
            members.iter().map(|id| self.probe(own_id, *id)).collect();
        let mut responding = Members::new();
        while !is_enough(&responding)
            && let Ok(Some(id)) = timeout_at(deadline, probes.next()).await
        {
            responding.insert(id);
        }
        responding
    }

    /// Waits until a member responds, and returns it.
    ///
    /// Retries forever, so the caller must set a timeout.
    async fn probe(&self, own_id: NodeId, id: NodeId) -> NodeId {
        if id == own_id {
            return id;
        }

        // An empty request for a report serves as a ping.
        let request = ReportRequest::default();
        let request_timeout = PROBE_TIMEOUT * self.clock.slowdown();
        let mut backoff = PROBE_BACKOFF;
        while self.report(id.0, &self.address(id), &request, request_timeout).await.is_err() {
            backoff.wait().await;
        }
        id
    }
}

/// Returns a set of voters in which the responding members are no majority.
pub(super) fn without_majority<'a>(
    configs: &'a [Members],
    responding: &Members,
) -> Option<&'a Members> {
    configs.iter().find(|voters| voters.intersection(responding).count() * 2 <= voters.len())
}
