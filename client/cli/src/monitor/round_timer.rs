//! Decides when samples are taken.
//!
//! A *round* takes one sample, and lasts until the next one begins. A *visit* is a request from an open page of the console.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The interval while no page is open.
pub(super) const BACKGROUND_INTERVAL: Duration = Duration::from_secs(15);
/// The pause after a round that has overrun its interval. Rates over a shorter time would be noise.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long a page counts as open after its last request.
const VISIT: Duration = Duration::from_secs(30);

/// When a daemon samples the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sampling {
    /// Only while a page is open. For bookies, which may be hundreds.
    WhileVisited,
    /// Always, and more often while a page is open. The daemon also exports the cluster metrics.
    Continuous,
    /// Always as often as for an open page.
    Frequent,
}

pub(super) struct RoundTimer {
    sampling: Sampling,
    visited_at: watch::Sender<Option<Instant>>,
}

impl RoundTimer {
    pub(super) fn new(sampling: Sampling) -> Self {
        Self { sampling, visited_at: watch::Sender::new(None) }
    }

    pub(super) fn on_visit(&self) {
        self.visited_at.send_replace(Some(Instant::now()));
    }

    pub(super) fn is_continuous(&self) -> bool {
        self.sampling != Sampling::WhileVisited
    }

    /// Returns whether sampling rests until the next visit.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_continuous() && !self.is_visited()
    }

    /// Limits the interval for an open page, which must not be longer than the one without a page.
    pub(super) fn limit(&self, interval: Duration) -> Duration {
        if self.is_continuous() { interval.min(BACKGROUND_INTERVAL) } else { interval }
    }

    /// Waits while sampling rests. Returns the beginning of the round.
    pub(super) async fn next_round(&self) -> Instant {
        if !self.is_continuous() {
            self.until_visited().await;
        }
        Instant::now()
    }

    /// Waits for the end of a round, which lasts `interval` if a page is open.
    pub(super) async fn pause(&self, began: Instant, interval: Duration) {
        sleep_until((began + interval).max(Instant::now() + PAUSE_MIN)).await;
        if self.sampling == Sampling::Continuous {
            tokio::select! {
                () = self.until_visited() => {}
                () = sleep_until(began + BACKGROUND_INTERVAL) => {}
            }
        }
    }

    fn is_visited(&self) -> bool {
        is_recent(&self.visited_at.borrow())
    }

    async fn until_visited(&self) {
        // The sender is in `self`.
        let _ = self.visited_at.subscribe().wait_for(is_recent).await;
    }
}

fn is_recent(visited_at: &Option<Instant>) -> bool {
    visited_at.is_some_and(|at| at.elapsed() < VISIT)
}

#[cfg(test)]
mod tests {
    use inkfast_control::pacer;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Counts the rounds in ten minutes, while some pages send a request every second.
    async fn rounds(sampling: Sampling, ledgers: usize, pages: usize) -> usize {
        let (timer, mut rounds) = (RoundTimer::new(sampling), 0);
        let sample = async {
            loop {
                let began = timer.next_round().await;
                rounds += 1;
                timer.pause(began, timer.limit(pacer::CONSOLE.interval(ledgers))).await;
            }
        };
        let visit = async {
            loop {
                (0..pages).for_each(|_| timer.on_visit());
                sleep(Duration::from_secs(1)).await;
            }
        };
        let both = async { tokio::join!(visit, sample) };
        timeout(Duration::from_millis(599_500), both).await.unwrap_err();
        rounds
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_pages_does_not_change_the_load() {
        for (pages, of_bookie, of_member) in [(0, 0, 40), (1, 300, 300), (50, 300, 300)] {
            assert_eq!(rounds(Sampling::WhileVisited, 10, pages).await, of_bookie);
            assert_eq!(rounds(Sampling::Continuous, 10, pages).await, of_member);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_adds_nothing_to_a_member_of_a_large_cluster() {
        assert_eq!(rounds(Sampling::Continuous, 100_000, 1).await, 40);
        assert_eq!(rounds(Sampling::WhileVisited, 100_000, 1).await, 10);
    }
}
