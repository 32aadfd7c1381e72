//! The limits of a tail, which adapt to its link.
//!
//! A range read keeps a late bookie while it asks another one. A tail leaves it, and loses the part of the entry that has
//! arrived. An entry of 16 MiB takes 27 s at 5 Mbit/s, and the slow link may be the bookie's. So the tail changes bookies
//! after 1 s, 2 s and 4 s. From then on, it leaves only one that sends nothing for 8 s.

use std::time::Duration;

use super::Limits;

/// The longest time that a bookie gets for an entry.
const ENTRY_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// How long a tail waits for the next entry of one stripe.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// The limits of a range read.
    least: Limits,
    entry: Duration,
    /// Whether a silent bookie may be left before its time for the entry is over. Doing so once in a while repairs the
    /// fault of one bookie. Doing it again and again would only add to an overload.
    may_leave_early: bool,
}

impl Patience {
    /// Begins with the limits of a range read.
    pub const fn new(least: Limits) -> Self {
        Self { least, entry: least.entry, may_leave_early: true }
    }

    /// Returns the present limits. Silence has a limit of its own only if another bookie is likely to be faster.
    pub const fn limits(&self, has_faster_source: bool) -> Limits {
        let leaves_early = has_faster_source && self.may_leave_early;
        let silence = if leaves_early { self.least.silence } else { self.entry };
        Limits { silence, entry: self.entry }
    }

    /// Returns whether the next bookie would get no more time than this one. A part of an entry is progress then.
    pub fn is_longest(&self) -> bool {
        self.entry >= ENTRY_TIMEOUT_MAX
    }

    /// Notes that a bookie was left after a timeout.
    pub fn on_late(&mut self, timeout: Duration) {
        if timeout < self.entry {
            self.may_leave_early = false;
        } else {
            self.entry = self.entry.saturating_mul(2).min(ENTRY_TIMEOUT_MAX);
        }
    }

    /// Notes how long an awaited entry has taken. The next one gets twice that.
    pub fn on_arrival(&mut self, took: Duration) {
        self.entry = (took * 2).min(ENTRY_TIMEOUT_MAX).max(self.least.entry);
    }

    /// Lets the tail leave one more silent bookie early.
    pub const fn renew(&mut self) {
        self.may_leave_early = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Limits =
        Limits { silence: Duration::from_millis(100), entry: Duration::from_secs(1) };

    #[test]
    fn a_slow_link_gets_the_time_that_it_needs() {
        let needed = Duration::from_secs(6);
        let mut patience = Patience::new(LEAST);
        let mut times_late = 0;
        for _ in 0..10 {
            let mut took = Duration::ZERO;
            while patience.entry < needed {
                // The part of the entry that has come is thrown away.
                took += patience.entry;
                patience.on_late(patience.entry);
                times_late += 1;
                assert!(times_late <= 3, "another bookie is tried too often");
            }
            patience.on_arrival(took + needed);
        }
        patience.on_arrival(Duration::ZERO);
        assert_eq!(patience.entry, LEAST.entry);
    }
}
