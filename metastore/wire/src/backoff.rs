//! Delays between retries.

use std::time::Duration;

/// Exponential backoff with jitter, for one retry loop.
///
/// The upper bound of the delay starts at `first` and doubles after each failure, up to `max`.
/// Each delay is random between half of the bound and the bound, so that the clients of a
/// restarted server do not retry at the same moment. The caller enforces its own deadline.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    bound: Duration,
}

impl Backoff {
    /// Creates a backoff whose bound grows from `first` to `max` milliseconds.
    pub const fn from_millis(first: u64, max: u64) -> Self {
        assert!(0 < first && first <= max, "a backoff needs 0 < first <= max");
        let first = Duration::from_millis(first);
        let max = Duration::from_millis(max);
        Self { first, max, bound: first }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.bound.mul_f64(0.5 + 0.5 * fastrand::f64());
        self.bound = self.max.min(self.bound.saturating_mul(2));
        delay
    }

    /// Counts a failure, and sleeps until the next attempt.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Returns to the shortest delay, after a success.
    pub const fn reset(&mut self) {
        self.bound = self.first;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_restart_after_a_reset() {
        let mut backoff = Backoff::from_millis(100, 500);
        for _ in 0..2 {
            for bound in [100, 200, 400, 500, 500].map(Duration::from_millis) {
                let delay = backoff.next_delay();
                assert!((bound / 2..=bound).contains(&delay), "{delay:?} of {bound:?}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn equal_backoffs_give_different_delays() {
        let delays = (0..100).map(|_| Backoff::from_millis(100, 100).next_delay());
        assert!(delays.collect::<BTreeSet<_>>().len() > 50);
    }
}
