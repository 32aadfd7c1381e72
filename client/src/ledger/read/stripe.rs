//! A tail's flow-control credit and timeout for one stripe.

use tokio::sync::watch;
use tokio::time::Duration;

/// The longest time that a late bookie gets before another one is tried. The time begins with the
/// read deadline and doubles: under load, or over a slow link, another bookie would be late too.
pub(super) const LATENESS_MAX: Duration = Duration::from_secs(8);

/// How much the bookie that serves a stripe may push, and how long its next entry may take.
pub(super) struct StripeFlow {
    /// The bytes that were granted to the stream in all. The stream ends when this is dropped.
    granted: watch::Sender<u64>,
    /// The bytes that the bookie may still push. Below 0 after an entry that was larger than the
    /// rest.
    credit: i64,
    /// The bytes that came, on this stream or an earlier one, and that the user has not taken.
    untaken: i64,
    /// How long the next entry may take before another bookie is tried.
    lateness: Duration,
    /// Whether a silent bookie may be left before that. Doing so once in a while repairs the fault of one bookie. Doing it
    /// again and again would only add to an overload.
    may_change_quickly: bool,
}

impl StripeFlow {
    pub(super) fn new(lateness: Duration) -> Self {
        Self {
            granted: watch::Sender::new(0),
            credit: 0,
            untaken: 0,
            lateness,
            may_change_quickly: true,
        }
    }

    /// Begins another stream, and ends the previous one. `limit` is how many bytes of the stripe
    /// may wait for the user.
    pub(super) fn begin_stream(&mut self, limit: i64) -> watch::Receiver<u64> {
        self.credit = (limit - self.untaken).max(0);
        self.granted = watch::Sender::new(u64::try_from(self.credit).unwrap_or(0));
        self.granted.subscribe()
    }

    pub(super) const fn has_credit(&self) -> bool {
        self.credit > 0
    }

    pub(super) const fn lateness(&self) -> Duration {
        self.lateness
    }

    /// Returns whether the next bookie would get no more time than this one.
    pub(super) fn has_longest_lateness(&self) -> bool {
        self.lateness >= LATENESS_MAX
    }

    /// Notes that the bookie has pushed an entry.
    pub(super) const fn on_pushed(&mut self, bytes: i64) {
        self.credit -= bytes;
        self.untaken += bytes;
    }

    /// Notes that the user has taken an entry.
    pub(super) const fn on_taken(&mut self, bytes: i64) {
        self.untaken -= bytes;
    }

    /// Grants as many bytes as the user has taken, once they are worth a message.
    pub(super) fn grant(&mut self, limit: i64) {
        let free = limit - self.untaken - self.credit;
        if free >= limit / 4 {
            self.credit += free;
            let free = u64::try_from(free).unwrap_or(0);
            self.granted.send_modify(|granted| *granted += free);
        }
    }

    pub(super) const fn may_change_quickly(&self) -> bool {
        self.may_change_quickly
    }

    pub(super) const fn allow_quick_change(&mut self) {
        self.may_change_quickly = true;
    }

    pub(super) const fn on_quick_change(&mut self) {
        self.may_change_quickly = false;
    }

    /// Notes that the next entry is late: the next bookie gets more time.
    pub(super) fn on_late(&mut self) {
        self.lateness = (self.lateness * 2).min(LATENESS_MAX);
    }

    /// Notes how long an entry took that was waited for. The next one gets twice that, and at least
    /// `least`.
    pub(super) fn on_arrival(&mut self, took: Duration, least: Duration) {
        self.lateness = (took * 2).min(LATENESS_MAX).max(least);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: i64 = 1000;
    const LARGEST: i64 = 300;

    #[test]
    fn credit_bounds_what_waits_for_the_user_and_never_runs_out_for_good() {
        let mut stripe = StripeFlow::new(Duration::ZERO);
        let mut granted = stripe.begin_stream(LIMIT);
        let mut pushed = 0;
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..10_000 {
            if random.u8(..) == 0 {
                // Another bookie serves the stripe from here on.
                granted = stripe.begin_stream(LIMIT);
                pushed = 0;
            }
            let mut untaken_max = stripe.untaken;
            while pushed < *granted.borrow_and_update() {
                let bytes = random.i64(1..=LARGEST);
                pushed += u64::try_from(bytes).unwrap();
                stripe.on_pushed(bytes);
                untaken_max = stripe.untaken;
            }
            assert!(untaken_max < LIMIT + LARGEST, "{untaken_max} bytes wait for the user");
            let some = random.i64(0..=stripe.untaken);
            stripe.on_taken(if random.bool() { some } else { stripe.untaken });
            stripe.grant(LIMIT);
            assert!(stripe.untaken > 0 || pushed < *granted.borrow(), "nothing more can come");
        }
    }

    #[test]
    fn a_slow_link_gets_the_time_that_it_needs() {
        let least = Duration::from_secs(1);
        let needed = Duration::from_secs(6);
        let mut stripe = StripeFlow::new(least);
        let mut times_late = 0;
        for _ in 0..10 {
            let mut took = Duration::ZERO;
            while stripe.lateness < needed {
                // The part of the entry that has come is thrown away.
                took += stripe.lateness;
                stripe.on_late();
                times_late += 1;
                assert!(times_late <= 3, "another bookie is tried too often");
            }
            stripe.on_arrival(took + needed, least);
        }
        stripe.on_arrival(Duration::ZERO, least);
        assert_eq!(stripe.lateness, least);
    }
}
