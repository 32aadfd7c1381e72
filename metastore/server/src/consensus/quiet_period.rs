//! Ends a leader's quiet period early if Raft's clock is slow and a majority responds.
//!
//! Once its lease has expired, a leader sends nothing for a [quiet period](Timing::quiet_period), so that the others
//! can elect a new one. It then gets no responses, which alone could renew the lease or lower the
//! [slowdown](super::slowdown). At a slowdown of 16, it would serve nothing for 16 s, even if the overload is over.
//!
//! So the leader pings the voters, which does not keep them from voting. If a majority responds, it advances its clock
//! to the end of the period. That only resumes the heartbeats: reads and writes still need the acknowledgement of a
//! majority, and the leases of clients run in real time.

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::majority::{Members, without_majority};
use super::network::Network;
use super::state_machine::Raft;
use crate::raft::clock::RaftInstant;
use crate::raft::timing::Timing;

/// Runs until it is dropped or Raft has exited.
pub(super) async fn end_early(raft: Raft, network: Network) {
    let Network { clock, timing, .. } = &network;
    loop {
        clock.slowed().await;
        sleep(timing.heartbeat()).await;
        if quiet_until(&raft, &network).is_none() || !majority_responds(&raft, &network).await {
            continue;
        }
        // During the pings, the lease may have been renewed, or another member elected.
        let Some(end) = quiet_until(&raft, &network) else { continue };

        let factor = clock.slowdown();
        tracing::info!(factor, "leader lease expired but a majority responds, heartbeats resumed");
        clock.advance_to(end);
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        // A lease counts from when its heartbeat was sent, so advancing the clock makes the heartbeats in flight too
        // old to renew it. The new ones get their full time, or this could repeat forever.
        clock.clone().sleep_until(end + timing.leader_lease()).await;
    }
}

/// Returns the end of the quiet period, if this member leads and is in the first one after an acknowledgement.
fn quiet_until(raft: &Raft, network: &Network) -> Option<RaftInstant> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    // The only voter needs no acknowledgements, and is never quiet.
    let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
    if !metrics.state.is_leader() || is_alone {
        return None;
    }
    let acknowledged_at = metrics.last_quorum_acked?.into_inner();
    end_of_first_period(acknowledged_at, network.clock.now(), network.timing)
}

/// Returns the end of the first quiet period after an acknowledgement, if `now` is within that period.
///
/// After an acknowledgement at 0 s, the leader is by default quiet from 0.5 to 1.5 s, from 2.5 to 3.5 s, and so on. The
/// later periods keep their length: a leader whose pings succeed while its heartbeats fail must allow an election.
fn end_of_first_period(
    acknowledged_at: RaftInstant,
    now: RaftInstant,
    timing: Timing,
) -> Option<RaftInstant> {
    let start = acknowledged_at + timing.leader_lease();
    let end = start + timing.quiet_period();
    if (start..end).contains(&now) { Some(end) } else { None }
}

async fn majority_responds(raft: &Raft, network: &Network) -> bool {
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters = membership.voter_ids().collect();
    let configs = membership.get_joint_config();
    let is_majority = |responding: &Members| without_majority(configs, responding).is_none();
    let responding = network.responding(metrics.id, &voters, is_majority).await;
    is_majority(&responding)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::raft::clock::Clock;

    #[test]
    fn only_the_first_quiet_period_can_end_early() {
        let acknowledged_at = Clock::new().now();
        let at = |ms| acknowledged_at + Duration::from_millis(ms);
        let end = |now_ms| end_of_first_period(acknowledged_at, at(now_ms), Timing::default());
        assert_eq!(end(499), None);
        assert_eq!(end(500), Some(at(1500)));
        assert_eq!(end(1499), Some(at(1500)));
        assert_eq!(end(1500), None);
        assert_eq!(end(3000), None);
    }
}
