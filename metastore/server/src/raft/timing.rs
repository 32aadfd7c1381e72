//! Heartbeat intervals and election timeouts, derived from the round-trip time between members.
//!
//! If all responses take longer than an election timeout, the leader cannot confirm any read, and no other member can
//! be elected either. These are the times of the [Raft clock](super::clock), which then slows down.

use std::time::Duration;

/// The longest round trip between members for which the shortest times are enough.
const ROUND_TRIP_DEFAULT: Duration = Duration::from_millis(80);
/// How often a leader sends heartbeats, at least.
const HEARTBEAT: Duration = Duration::from_millis(100);
/// The shortest and the longest election timeout, by default. A follower that misses its leader's
/// heartbeats stands for election within a second.
const ELECTION_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(250), Duration::from_millis(500));
/// How long a request with entries may take, at least. That includes a sync, even on a busy disk.
const APPEND_DEADLINE: Duration = Duration::from_secs(2);

/// The times of heartbeats and elections for members that are up to `round_trip` apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    round_trip: Duration,
}

impl Timing {
    /// The longest round trip that can be set. Beyond it, the heartbeats would be too rare for members
    /// that still have the default: settings may differ while they are changed.
    pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(300);

    /// Returns the times for this longest round trip. A value below the default counts as the default,
    /// and one above the maximum as the maximum.
    pub(crate) fn new(round_trip: Duration) -> Self {
        Self { round_trip: round_trip.clamp(ROUND_TRIP_DEFAULT, Self::ROUND_TRIP_MAX) }
    }

    /// Returns the longest round trip between members.
    pub(crate) const fn round_trip(self) -> Duration {
        self.round_trip
    }

    /// Returns the interval between two heartbeats.
    pub(crate) fn heartbeat(self) -> Duration {
        self.at_least(HEARTBEAT, 2)
    }

    /// Returns the shortest and the longest election timeout. The longest is also the time for the
    /// confirmation of a read.
    pub(crate) fn election_timeout(self) -> (Duration, Duration) {
        let (shortest, longest) = ELECTION_TIMEOUT;
        (self.at_least(shortest, 5), self.at_least(longest, 10))
    }

    /// Returns for how long a leader accepts writes after it has sent a request that a majority has acknowledged.
    /// openraft uses the longest election timeout for this.
    pub(crate) fn leader_lease(self) -> Duration {
        self.election_timeout().1
    }

    /// Returns for how long a leader sends nothing once its lease has expired. In that time, the followers' leases
    /// expire too, and an election timeout passes.
    pub(crate) fn quiet_period(self) -> Duration {
        self.leader_lease() + self.election_timeout().1
    }

    /// Returns for how long an acknowledgement or a heartbeat is evidence of a leader. A follower stands for
    /// election after half of this at most.
    pub(crate) fn contact_timeout(self) -> Duration {
        self.election_timeout().1 * 4
    }

    /// Returns how long a request with entries may take, apart from its transfer. That includes the round trips of a
    /// new connection.
    pub(crate) fn append_deadline(self) -> Duration {
        self.at_least(APPEND_DEADLINE, 20)
    }

    /// Returns a number of round trips, but the default time where that is enough.
    fn at_least(self, default: Duration, round_trips: u32) -> Duration {
        if self.round_trip <= ROUND_TRIP_DEFAULT {
            return default;
        }
        default.max(self.round_trip * round_trips)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(ROUND_TRIP_DEFAULT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_with_the_distance() {
        let ms = Duration::from_millis;
        let times = |round_trip| {
            let timing = Timing::new(ms(round_trip));
            (timing.round_trip(), timing.heartbeat(), timing.election_timeout())
        };
        let default = (ms(80), ms(100), (ms(250), ms(500)));
        assert_eq!(times(0), default);
        assert_eq!(times(80), default);
        assert_eq!(times(200), (ms(200), ms(400), (ms(1000), ms(2000))));
        assert_eq!(times(1000), times(300));
    }
}
