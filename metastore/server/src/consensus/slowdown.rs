//! Extends Raft's timeouts while the members respond too slowly for them, by slowing down its [`Clock`].
//!
//! A leader or candidate measures how long votes and heartbeats take, also the late ones.
//! Followers adopt the slowdown of their leader. Only responses count: a member that is down extends no timeout,
//! so a failover after an outage is as fast as any other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::state_machine::Raft;
use crate::raft::clock::Clock;
use crate::raft::timing::Timing;
use crate::raft::types::NodeId;

/// The largest factor by which timeouts are extended.
pub(super) const SLOWDOWN_MAX: u32 = 64;
/// The largest factor by which one step increases the slowdown. A pause of some seconds is no overload.
const STEP_MAX: u32 = 4;
/// How many responses of each member count.
const RESPONSES: usize = 16;

/// Sets the slowdown of a clock from the response times of the other members.
pub(super) struct Slowdown {
    clock: Clock,
    /// For each member that responds, the slowdown that its last responses needed, the latest first.
    needed: Mutex<BTreeMap<NodeId, [u32; RESPONSES]>>,
}

impl Slowdown {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, needed: Mutex::default() }
    }

    /// Notes that a member has responded after `elapsed`, to a request whose normal timeout is `limit`.
    ///
    /// Then sets the slowdown to what a majority of the voters needs.
    pub(super) fn note_response(
        &self,
        member: NodeId,
        elapsed: Duration,
        limit: Duration,
        voters: &BTreeSet<NodeId>,
    ) {
        let current_factor = self.clock.slowdown();
        let factor_max = SLOWDOWN_MAX.min(current_factor * STEP_MAX);
        // Find the smallest power of two by which `limit` must be extended to cover this response.
        let mut factor = 1;
        while factor < factor_max && limit * factor < elapsed {
            factor *= 2;
        }

        // The new factor replaces the member's oldest. A member without a history starts at the current factor.
        let mut needed = self.needed.lock();
        let recent_factors = needed.entry(member).or_insert([current_factor; RESPONSES]);
        recent_factors.rotate_right(1);
        recent_factors[0] = factor;

        let mut voter_factors = Vec::new();
        for (id, recent_factors) in needed.iter() {
            if voters.contains(id) {
                // The highest factor is ignored, because a single late response is no overload.
                voter_factors.push(second_highest(*recent_factors));
            }
        }
        // Only the fastest majority has to respond in time. Of 5 voters, that is this member and the 2 fastest others,
        // and the slower of those two sets the slowdown.
        voter_factors.sort_unstable();
        voter_factors.truncate(voters.len() / 2);
        if let Some(&slowdown) = voter_factors.last() {
            self.set(slowdown);
        }
    }

    /// Notes that a member has not responded at all. Its earlier responses no longer count.
    pub(super) fn note_failure(&self, member: NodeId) {
        self.needed.lock().remove(&member);
    }

    /// Adopts the slowdown of the leader.
    pub(super) fn follow(&self, slowdown: u32) {
        self.needed.lock().clear();
        self.set(slowdown.clamp(1, SLOWDOWN_MAX));
    }

    fn set(&self, factor: u32) {
        match (self.clock.set_slowdown(factor), factor) {
            (1, 2..) => tracing::info!(factor, "members respond slowly, Raft timeouts extended"),
            (2.., 1) => tracing::info!("Raft timeouts back to normal"),
            (before, _) if before != factor => {
                tracing::info!(before, factor, "Raft timeouts extended by a different factor");
            }
            _ => {}
        }
    }
}

/// Returns the second highest value. A single late response is ignored, because the member may just have been starting.
fn second_highest(mut values: [u32; RESPONSES]) -> u32 {
    values.sort_unstable();
    values[RESPONSES - 2]
}

/// Sends heartbeats at the normal interval while the clock is slow: they tell the followers of the slowdown, and
/// their responses show when the overload is over. A member never has more than one to respond to.
pub(super) async fn keep_heartbeats(raft: Raft, clock: Clock, timing: Timing) {
    loop {
        clock.slowed().await;
        // The trigger does nothing unless this member is the leader. It fails once Raft has exited.
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        sleep(timing.heartbeat()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes responses of a member, for member 1 of three, and returns the slowdown.
    fn respond(slowdown: &Slowdown, member: u64, count: usize, elapsed_ms: u64) -> u32 {
        let (ms, voters) = (Duration::from_millis, (1..=3).map(NodeId::from).collect());
        for _ in 0..count {
            slowdown.note_response(member.into(), ms(elapsed_ms), ms(100), &voters);
        }
        slowdown.clock.slowdown()
    }

    #[test]
    fn timeouts_grow_until_responses_fit_and_return_to_normal() {
        let slowdown = Slowdown::new(Clock::new());
        assert_eq!(respond(&slowdown, 2, 1, 700), 1, "one late response is an accident");
        assert_eq!(respond(&slowdown, 2, 1, 700), 4);
        assert_eq!(respond(&slowdown, 2, RESPONSES, 700), 8);
        assert_eq!(respond(&slowdown, 2, RESPONSES, 60_000), SLOWDOWN_MAX);
        assert_eq!(respond(&slowdown, 2, RESPONSES, 100), 1);
    }

    #[test]
    fn only_the_fastest_majority_of_responding_voters_counts() {
        let slowdown = Slowdown::new(Clock::new());
        assert_eq!(respond(&slowdown, 2, 1, 1), 1);
        assert_eq!(respond(&slowdown, 4, 1, 1), 1);
        assert_eq!(respond(&slowdown, 3, RESPONSES, 400), 1);
        slowdown.note_failure(2.into());
        assert_eq!(respond(&slowdown, 3, 1, 400), 4);
    }
}
