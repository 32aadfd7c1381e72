//! Decides which bookies are too slow to be read first, from the responses to all short requests of a client.
//!
//! A bookie's latency is the highest recent one, which fades with time. A mean would hide a slow disk behind the entries
//! that the bookie has in memory. One that takes 80 ms while the others take none is thus avoided for 17 s, and is then
//! tried again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::BookieId;

/// A latency counts half after this time.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// A bookie is slow if it takes [`SLOW_FACTOR`] times as long as the fastest one, and this much more.
const SLOW_MARGIN: Duration = Duration::from_millis(25);
const SLOW_FACTOR: u32 = 4;

/// The latencies of the bookies. Times are measured from any fixed moment.
#[derive(Clone, Debug, Default)]
pub struct Latencies(BTreeMap<BookieId, Peak>);

#[derive(Clone, Copy, Debug)]
struct Peak {
    latency: Duration,
    at: Duration,
}

impl Latencies {
    /// A lower latency changes nothing, and need not be reported.
    pub const NOTABLE: Duration = Duration::from_millis(2);

    /// Notes that a bookie has taken at least this long for a short request, without the network's round trips.
    pub fn note(&mut self, bookie: BookieId, latency: Duration, now: Duration) {
        self.0.retain(|_, peak| peak.faded(now) >= Self::NOTABLE);
        if latency >= Self::NOTABLE.max(self.of(bookie, now)) {
            self.0.insert(bookie, Peak { latency, at: now });
        }
    }

    /// Returns those of some bookies that are much slower than the fastest one. The slowest comes last.
    pub fn slow(&self, bookies: &[BookieId], now: Duration) -> Vec<BookieId> {
        // Each short read asks, and usually no latency is high enough to need its fading calculated.
        if self.0.values().all(|peak| peak.latency <= SLOW_MARGIN) {
            return Vec::new();
        }
        let latency = |bookie: &BookieId| self.of(*bookie, now);
        let Some(fastest) = bookies.iter().map(latency).min() else { return Vec::new() };
        let limit = fastest * SLOW_FACTOR + SLOW_MARGIN;
        let mut slow = Vec::from_iter(bookies.iter().copied().filter(|it| latency(it) > limit));
        slow.sort_by_key(latency);
        slow
    }

    fn of(&self, bookie: BookieId, now: Duration) -> Duration {
        self.0.get(&bookie).map_or(Duration::ZERO, |peak| peak.faded(now))
    }
}

impl Peak {
    fn faded(self, now: Duration) -> Duration {
        self.latency.mul_f64((-now.saturating_sub(self.at).div_duration_f64(HALF_LIFE)).exp2())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_bookie_is_slow_only_beside_a_faster_one_and_only_for_a_while() {
        let bookies @ [a, b, c] = [1, 2, 3].map(|id| BookieId(Uuid::from_u128(id)));
        let (millis, seconds) = (Duration::from_millis, Duration::from_secs);
        let mut latencies = Latencies::default();
        latencies.note(a, millis(80), seconds(0));
        // This response comes from the bookie's memory.
        latencies.note(a, millis(3), seconds(1));
        latencies.note(b, millis(40), seconds(1));
        assert_eq!(latencies.slow(&bookies, seconds(1)), [b, a]);
        assert_eq!(latencies.slow(&[a, b], seconds(1)), []);
        assert_eq!(latencies.slow(&[a, c], seconds(16)), [a]);
        assert_eq!(latencies.slow(&[a, c], seconds(17)), []);
    }
}
