//! The queue in front of a link with a limited rate.

use std::time::Duration;

/// The longest time that a datagram waits for a link. Beyond it, datagrams are lost.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// The queue of one direction of a link.
#[derive(Default)]
pub(super) struct LinkQueue {
    /// When the link has sent all that was given to it.
    busy_until: Duration,
    /// Replaces [`WAIT_MAX`].
    pub(super) wait_max: Option<Duration>,
}

impl LinkQueue {
    /// Queues a datagram, and returns when it has crossed the link. Returns `None` if the queue is full.
    pub(super) fn push(
        &mut self,
        now: Duration,
        bytes: usize,
        bytes_per_second: Option<u64>,
    ) -> Option<Duration> {
        let Some(rate) = bytes_per_second else { return Some(now) };
        let waiting = self.busy_until.saturating_sub(now);
        if waiting > self.wait_max.unwrap_or(WAIT_MAX) {
            return None;
        }
        self.busy_until = now + waiting + Duration::from_micros(bytes as u64 * 1_000_000 / rate);
        Some(self.busy_until)
    }
}
