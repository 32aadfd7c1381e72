//! A tail's flow-control credit for one stripe.

use tokio::sync::watch;

/// How much the bookie that serves a stripe may push.
#[derive(Default)]
pub(super) struct StripeFlow {
    /// The bytes that were granted to the stream in all. The stream ends when this is dropped.
    granted: watch::Sender<u64>,
    /// The bytes that the bookie may still push. Below 0 after an entry that was larger than the
    /// rest.
    credit: i64,
    /// The bytes that came, on this stream or an earlier one, and that the user has not taken.
    untaken: i64,
}

impl StripeFlow {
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
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: i64 = 1000;
    const LARGEST: i64 = 300;

    #[test]
    fn credit_bounds_what_waits_for_the_user_and_never_runs_out_for_good() {
        let mut stripe = StripeFlow::default();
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
}
