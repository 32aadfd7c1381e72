//! The budget of repairs, in bytes a second. Only a part of it is used while bookies take longer to write
//! copies than they could: they are busy with the appends of writers.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep_until};

/// Waits that are shorter are added up: a timer is not exact to a millisecond.
const DELAY_MIN: Duration = Duration::from_millis(10);

/// The rate changes in steps of this part, and never falls below one step.
const PARTS: u64 = 16;
/// A write that takes this much longer than the fastest ones is slow.
const SLOWNESS: u32 = 4;
/// No write that is faster than this is slow.
const SLOW_MIN: Duration = Duration::from_millis(10);
/// How often the budget is adapted.
const ADAPT_INTERVAL: Duration = Duration::from_millis(100);

/// Limits how fast entries are copied. Clones share the budget.
#[derive(Clone)]
pub(super) struct Pace(Arc<Mutex<State>>);

struct State {
    bytes_per_second: u64,
    /// When the budget has room again.
    free_at: Instant,
    /// How many parts of the budget are used.
    parts: u64,
    /// The time of the fastest writes so far. It rises slowly, since it may never be reached again.
    fastest: Duration,
    /// The time of the fastest write since the budget was adapted. A single slow one says nothing: any
    /// process may have to wait for the processor.
    fastest_lately: Duration,
    adapted_at: Instant,
}

impl Pace {
    /// Starts with all parts of the budget in use. The fastest times begin at the maximum, so that the first write
    /// replaces them.
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            bytes_per_second,
            free_at: Instant::now(),
            parts: PARTS,
            fastest: Duration::MAX,
            fastest_lately: Duration::MAX,
            adapted_at: Instant::now(),
        })))
    }

    pub(super) fn set(&self, bytes_per_second: u64) {
        self.0.lock().bytes_per_second = bytes_per_second.max(1);
    }

    /// Notes how long a bookie has taken to write a copy. Once per interval, halves the rate if even the fastest write
    /// of the interval was slow, and otherwise raises it by one step.
    pub(super) fn on_written(&self, write_time: Duration) {
        let mut state = self.0.lock();
        state.fastest = state.fastest.min(write_time);
        state.fastest_lately = state.fastest_lately.min(write_time);

        if state.adapted_at.elapsed() >= ADAPT_INTERVAL {
            let is_slow = state.fastest_lately > (state.fastest * SLOWNESS).max(SLOW_MIN);
            let parts = if is_slow { state.parts / 2 } else { state.parts + 1 };
            state.parts = parts.clamp(1, PARTS);

            // The best time rises slowly, or one unusually fast write would make all later ones look slow forever.
            state.fastest = state.fastest + state.fastest / 64;
            state.fastest_lately = Duration::MAX;
            state.adapted_at = Instant::now();
        }
    }

    /// Takes this many bytes of the budget, and waits until it has room again.
    pub(super) async fn take(&self, bytes: usize) {
        let now = Instant::now();
        let free_at = {
            let mut state = self.0.lock();

            // At 1 MB/s, 1,000 bytes take 1 ms. With 4 of the 16 parts of the budget in use, they take 4 ms.
            let full_rate_ns =
                (bytes as u64).saturating_mul(1_000_000_000) / state.bytes_per_second;
            let current_rate_ns = full_rate_ns.saturating_mul(PARTS) / state.parts;

            // Budget that was not used in the past is not saved up for a burst.
            state.free_at = state.free_at.max(now) + Duration::from_nanos(current_rate_ns);
            state.free_at
        };

        // A timer is too coarse for shorter waits, so they add up in `free_at`.
        if free_at >= now + DELAY_MIN {
            sleep_until(free_at).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_copies_together_keep_to_the_budget() {
        let pace = Pace::new(1);
        pace.set(1 << 20);
        let began = Instant::now();
        let copies = (0..4).map(|_| async {
            for _ in 0..1024 {
                pace.take(1 << 10).await;
            }
        });
        futures::future::join_all(copies).await;
        let took = began.elapsed();
        assert!((3950..4050).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_slow_writes_do_not_slow_the_copies() {
        let pace = Pace::new(1 << 20);
        let began = Instant::now();
        for number in 0..128 {
            pace.take(16 << 10).await;
            pace.on_written(Duration::from_millis(if number % 4 == 0 { 2 } else { 200 }));
        }
        let took = began.elapsed();
        assert!((1900..2100).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn copies_give_way_while_bookies_are_busy() {
        let pace = Pace::new(1 << 20);
        let copy = async |took_ms| {
            let began = Instant::now();
            for _ in 0..64 {
                pace.take(32 << 10).await;
                pace.on_written(Duration::from_millis(took_ms));
            }
            began.elapsed()
        };
        // 2 MiB.
        let full = Duration::from_millis(1900)..Duration::from_millis(2100);
        assert!(full.contains(&copy(2).await));
        assert!(copy(50).await > 5 * full.end);
        // The budget grows back step by step.
        copy(2).await;
        copy(2).await;
        assert!(full.contains(&copy(2).await));
    }
}
