//! Decides when a bookie is late, and when a request to it has failed.
//!
//! Take the default limits and an idle link. A bookie that sends nothing is late after 100 ms, and the request fails after
//! 1 s. One that keeps sending other things is late after 1 s, and the request fails after 30 s. One that keeps sending
//! parts of the awaited entry is late after 1 s too, because its own link may be the slow one, but does not fail.

use std::iter;
use std::time::{Duration, Instant};

/// How many times longer a bookie may be silent once a request has met congestion. A full link drops packets, and a
/// stream stalls until they are repeated. A failure would discard the part of an entry that has arrived.
const CONGESTED_SILENCE_FACTOR: u32 = 4;

/// What a read has seen of a bookie while it waits for an entry.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// When the bookie last sent anything, or else when the wait began.
    pub heard_at: Instant,
    /// When the request was sent, or last received a whole entry. It is `None` while the request is queued in the client.
    pub progressed_at: Option<Instant>,
    /// When the request last received a part of an entry.
    pub partial_at: Option<Instant>,
}

/// How long a bookie may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long it may send nothing at all.
    pub silence: Duration,
    /// How long it may take for the next entry.
    pub entry: Duration,
}

/// What the client knows about the path from a bookie.
#[derive(Clone, Copy, Debug)]
pub struct NetworkPath {
    /// How long the network may delay a response.
    pub transit_time: Duration,
    /// Whether responses queue for the link.
    pub is_congested: bool,
}

/// One reason to end a wait. The first timer that expires counts.
#[derive(Clone, Copy, Debug)]
pub struct Timer {
    /// When the timer was last restarted.
    pub since: Instant,
    /// The bookie's time.
    pub timeout: Duration,
    /// The network's time, which is added.
    pub transit_time: Duration,
}

impl Wait {
    /// Begins the wait for a request that is sent now.
    pub const fn sent(now: Instant) -> Self {
        Self { heard_at: now, progressed_at: Some(now), partial_at: None }
    }

    /// Returns the timers after which another bookie is asked. `link` counts as congested only if the congestion is on
    /// the client's side, where a second request would take bandwidth from the first one.
    pub fn lateness(
        &self,
        limits: Limits,
        link: NetworkPath,
    ) -> impl Iterator<Item = Timer> + use<> {
        let NetworkPath { transit_time, is_congested } = link;
        let silence = Timer {
            since: self.heard_at,
            timeout: if is_congested { limits.entry } else { limits.silence.min(limits.entry) },
            transit_time,
        };
        // A long queue before one bookie is no excuse, because another bookie may have none.
        let transit_time = if is_congested { transit_time } else { Duration::ZERO };
        let entry =
            self.progressed_at.map(|since| Timer { since, timeout: limits.entry, transit_time });
        iter::once(silence).chain(entry)
    }

    /// Returns the timers after which the request is given up. `link` counts as congested if it has been so at any time
    /// of the request.
    pub fn failure(
        &self,
        limits: Limits,
        link: NetworkPath,
    ) -> impl Iterator<Item = Timer> + use<> {
        let NetworkPath { transit_time, is_congested } = link;
        let factor = if is_congested { CONGESTED_SILENCE_FACTOR } else { 1 };
        let timeout = limits.silence.saturating_mul(factor);
        let silence = Timer { since: self.heard_at, timeout, transit_time };

        // A queued request waits for the requests that were sent, and their waits are limited.
        let received_at = self.progressed_at.max(self.partial_at);
        let timeout = limits.entry.max(limits.silence);
        let entry = received_at.map(|since| Timer { since, timeout, transit_time });
        iter::once(silence).chain(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Limits = Limits { silence: millis(100), entry: millis(1000) };
    const FAILED: Limits = Limits { silence: millis(1000), entry: millis(30_000) };

    const fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn each_kind_of_evidence_restarts_only_its_own_timer() {
        #[expect(clippy::disallowed_methods, reason = "only differences from this time matter")]
        let start = Instant::now();
        let at = |count| start + millis(count);
        // Returns the milliseconds after which the bookie is late, and after which the request fails.
        let expiries = |wait: Wait, is_congested| {
            let link = NetworkPath { transit_time: millis(30), is_congested };
            let end = |timer: Timer| {
                (timer.since + timer.timeout + timer.transit_time - start).as_millis()
            };
            let late = wait.lateness(LATE, link).map(end).min().unwrap();
            (late, wait.failure(FAILED, link).map(end).min().unwrap())
        };

        let silent = Wait::sent(start);
        assert_eq!(expiries(silent, false), (130, 1030));
        assert_eq!(expiries(silent, true), (1030, 4030));
        let busy = Wait { heard_at: at(40_000), ..silent };
        assert_eq!(expiries(busy, false), (1000, 30_030));
        let sending = Wait { partial_at: Some(at(40_000)), ..busy };
        assert_eq!(expiries(sending, false), (1000, 41_030));
        let queued = Wait { progressed_at: None, ..busy };
        assert_eq!(expiries(queued, false), (40_130, 41_030));
    }
}
