//! Runs the timers that the protocol's [policy](inkfast_protocol::policy) sets for reads, on the client's clock.

use inkfast_protocol::BookieId;
use inkfast_protocol::policy::{Limits, NetworkPath, Timer, Wait};
use inkfast_wire::StallTimer;
use tokio::time::{Duration, Instant};

use super::HEDGING_DELAY;
use super::connections::Connections;

/// When a timer expires if nothing more arrives, and its timeout. The earlier expiry is the lesser one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    pub(crate) at: Instant,
    pub(crate) timeout: Duration,
}

impl Connections {
    /// Returns how long a bookie may usually take before it is late.
    pub(crate) fn read_limits(&self) -> Limits {
        let entry = self.deadlines().read;
        Limits { silence: HEDGING_DELAY.min(entry), entry }
    }

    /// Returns when a bookie is late. Link progress is no excuse here, because the slow link may be that of the bookie.
    pub(crate) fn lateness(&self, bookie: BookieId, wait: Wait, limits: Limits) -> Expiry {
        let link = NetworkPath {
            transit_time: self.read_transit_time(bookie),
            is_congested: self.read_load().is_own_link_full(),
        };
        self.first_expiry(wait.lateness(limits, link), None)
    }

    /// Returns when a request fails. `link_progressed_at` is the last time at which it has waited for the link.
    pub(super) fn failure(
        &self,
        bookie: BookieId,
        wait: Wait,
        link_progressed_at: Option<Instant>,
    ) -> Expiry {
        let limits = Limits { silence: self.deadlines().read, entry: self.deadlines().quorum };
        let link = NetworkPath {
            transit_time: self.read_transit_time(bookie),
            is_congested: link_progressed_at.is_some(),
        };
        self.first_expiry(wait.failure(limits, link), link_progressed_at)
    }

    fn first_expiry(
        &self,
        timers: impl Iterator<Item = Timer>,
        link_progressed_at: Option<Instant>,
    ) -> Expiry {
        let expiries = timers.map(|Timer { since, timeout, transit_time }| {
            let timer = StallTimer::start(timeout.saturating_add(transit_time), since.into());
            Expiry { at: self.clock().expires_at(timer, link_progressed_at), timeout }
        });
        expiries.min().expect("silence always has a timer")
    }
}
