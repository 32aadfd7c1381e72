//! Limits the bytes per second of background work, such as repairs, compaction, the scrub and the archiver.

use tokio::time::{Duration, Instant, sleep_until};

use crate::sync::Mutex;

/// Unused time is saved up to this limit. So the time that a caller spends on its work counts as waiting.
const BURST_MAX: Duration = Duration::from_millis(200);
/// Shorter waits add up until they reach this time, so that small records do not each cause a sleep.
const SLEEP_MIN: Duration = Duration::from_millis(10);

/// A token bucket that starts empty. It has a fixed rate, and does not react to the load of a disk or a link.
#[derive(Debug)]
pub struct RateLimiter(Mutex<State>);

#[derive(Debug)]
struct State {
    bytes_per_second: u64,
    /// The time at which the rate allows all bytes so far.
    allowed_at: Instant,
}

impl RateLimiter {
    /// Creates a limiter. The rate must be positive.
    pub fn new(bytes_per_second: u64) -> Self {
        assert!(bytes_per_second > 0, "a rate must be positive");
        Self(Mutex::new(State { bytes_per_second, allowed_at: Instant::now() }))
    }

    /// Changes the rate for all later bytes. It must be positive.
    pub fn set_rate(&self, bytes_per_second: u64) {
        assert!(bytes_per_second > 0, "a rate must be positive");
        self.0.lock().bytes_per_second = bytes_per_second;
    }

    /// Counts some bytes, and waits until the rate allows them. Concurrent callers share the rate.
    pub async fn acquire(&self, bytes: u64) {
        let now = Instant::now();
        let allowed_at = self.reserve(bytes, now);
        if allowed_at >= now + SLEEP_MIN {
            sleep_until(allowed_at).await;
        }
    }

    /// Counts some bytes, and returns when the rate allows them.
    ///
    /// At 1,000 bytes per second, 500 bytes take 500 ms. After a long pause, 200 ms of that have already passed.
    fn reserve(&self, bytes: u64, now: Instant) -> Instant {
        let mut state = self.0.lock();
        let transfer_time = Duration::from_secs_f64(bytes as f64 / state.bytes_per_second as f64);
        let earliest_start = now.checked_sub(BURST_MAX).unwrap_or(now);
        state.allowed_at = state.allowed_at.max(earliest_start) + transfer_time;
        state.allowed_at
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_the_latest_rate() {
        let limiter = RateLimiter::new(1);
        limiter.set_rate(1 << 20);
        let copy_one_mib = async || {
            for _ in 0..1024 {
                limiter.acquire(1 << 10).await;
            }
        };
        let began = Instant::now();
        tokio::join!(copy_one_mib(), copy_one_mib(), copy_one_mib());
        let took = began.elapsed();
        assert!((2950..3050).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_allows_only_a_short_burst() {
        let limiter = RateLimiter::new(1000);
        advance(Duration::from_secs(60)).await;
        let now = Instant::now();
        assert_eq!(limiter.reserve(500, now), now + Duration::from_millis(300));
        assert_eq!(limiter.reserve(500, now), now + Duration::from_millis(800));
    }
}
