//! A deadline that does not count the time in which a message crosses the link.

use std::{pin::Pin, time::Duration};

use tokio::time::{Instant, timeout};

use crate::sync::Mutex;

/// The most time that transfers add to a deadline, so that a trickle of bytes ends too.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(600);

/// Limits the time that a request waits for its peer.
///
/// Take a request of 1 MiB with a limit of 2 s, on a link that needs 3 s for it. If those 3 s counted, the request
/// would fail, and so would each retry. Instead, they [extend](Self::extend) the deadline to 5 s. A peer that is down
/// receives nothing, so a request to it still fails after 2 s.
#[derive(Debug)]
pub struct Deadline {
    started_at: Instant,
    limit: Duration,
    transfer_time: Mutex<Duration>,
}

impl Deadline {
    /// Creates a deadline that expires after `limit`, unless it is extended.
    pub fn after(limit: Duration) -> Self {
        Self { started_at: Instant::now(), limit, transfer_time: Mutex::default() }
    }

    /// Extends the deadline by the time that a part of a message has needed to cross the link.
    pub fn extend(&self, transfer_time: Duration) {
        let mut total = self.transfer_time.lock();
        *total = TRANSFER_TIME_MAX.min(*total + transfer_time);
    }

    /// Waits for `work`. Returns `None` if the deadline expires first.
    ///
    /// The caller pins the future, because it would otherwise take its memory twice.
    pub async fn run<T>(&self, mut work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        loop {
            if let Ok(output) = timeout(self.time_left(), &mut work).await {
                return Some(output);
            }
            // The deadline may have been extended meanwhile.
            if self.time_left().is_zero() {
                return None;
            }
        }
    }

    fn time_left(&self) -> Duration {
        let extended_limit = self.limit.saturating_add(*self.transfer_time.lock());
        extended_limit.saturating_sub(self.started_at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_extend_a_deadline_by_their_time_up_to_a_limit() {
        const SECOND: Duration = Duration::from_secs(1);
        for (transfer_seconds, expected_seconds) in [(0, 2), (3, 5), (1000, 602)] {
            let started_at = Instant::now();
            let deadline = Deadline::after(2 * SECOND);
            let without_response = async {
                for _ in 0..transfer_seconds {
                    sleep(SECOND).await;
                    deadline.extend(SECOND);
                }
                pending::<()>().await;
            };
            assert_eq!(deadline.run(pin!(without_response)).await, None);
            assert_eq!(started_at.elapsed().as_secs(), expected_seconds);
        }
    }
}
