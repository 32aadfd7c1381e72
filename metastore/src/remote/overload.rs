//! The backoff that all requests of a client share while the leader refuses some of them as busy.

use std::time::Duration;

use inkfast_wire::Backoff;
use inkfast_wire::sync::Mutex;
use tokio::time::{Instant, sleep_until};

const BACKOFF: Backoff = Backoff::from_millis(100, 2000);
/// The backoff starts anew after this long without a refusal.
const CALM: Duration = Duration::from_secs(5);

/// The next backoff, and the end of the last one.
#[derive(Default)]
pub(super) struct Overload(Mutex<Option<(Backoff, Instant)>>);

impl Overload {
    /// Begins a backoff, unless one is in progress. The delay keeps growing if the last backoff ended less than `CALM`
    /// ago, and starts anew otherwise.
    pub(super) fn on_refusal(&self) {
        let mut state = self.0.lock();
        let now = Instant::now();
        let mut backoff = match *state {
            Some((_, ends_at)) if now < ends_at => return,
            Some((backoff, ends_at)) if now < ends_at + CALM => backoff,
            _ => BACKOFF,
        };
        let ends_at = now + backoff.next_delay();
        *state = Some((backoff, ends_at));
    }

    /// Returns whether a request was refused in the last seconds.
    pub(super) fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|(_, end)| Instant::now() < end + CALM)
    }

    /// Waits until the backoff is over.
    pub(super) async fn wait(&self) {
        let end = self.0.lock().map(|(_, end)| end);
        if let Some(end) = end.filter(|end| Instant::now() < *end) {
            sleep_until(end).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simultaneous_refusals_count_once_and_repeated_ones_double_the_backoff() {
        let overload = Overload::default();
        for _ in 0..2 {
            for bound_ms in [100, 200, 400, 800, 1600, 2000, 2000] {
                (0..100).for_each(|_| overload.on_refusal());
                let since = Instant::now();
                overload.wait().await;
                assert!((bound_ms / 2..=bound_ms).contains(&since.elapsed().as_millis()));
            }
            sleep(CALM).await;
        }
    }
}
