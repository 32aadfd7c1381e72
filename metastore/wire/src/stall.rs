//! The rule that tells a slow link from a dead peer: a wait times out only if it makes no progress.

use std::{
    future::pending,
    pin::{Pin, pin},
    time::Duration,
};

use tokio::time::{Instant, timeout_at};

/// How long the link may move only the data of others before a timer stops restarting. A disk may hang while other
/// reads fill the link. At 5 Mbit/s, this covers a wait behind 70 MiB.
const LINK_WAIT_MAX: Duration = Duration::from_secs(120);

/// Longer timeouts are cut to a century, so that their end can be represented.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A timeout that restarts with progress. It reads no clock, and the scripts in `testscripts/stall` show its behaviour.
///
/// Its owner supplies two kinds of evidence:
/// - *Progress* brings the wait closer to its end, so there is a finite amount of it: a part of the response has
///   arrived, or the queue ahead has become shorter. It always restarts the timer.
/// - *Link progress* shows only that the link is full of other data, which may never end. It restarts the timer for up
///   to two minutes after the last progress.
///
/// Take a read with a timeout of 1 s. If nothing arrives, it expires at 1 s. If its entry arrives bit by bit until 27 s,
/// it does not expire before 28 s. If other reads fill the link and its own bookie's disk hangs, it expires at 121 s.
///
/// An expired timer proves nothing about the peer's data. It only ends the wait.
#[derive(Clone, Copy, Debug)]
pub struct StallTimer {
    timeout: Duration,
    progressed_at: Instant,
}

impl StallTimer {
    /// Starts a timer.
    pub fn start(timeout: Duration, now: Instant) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), progressed_at: now }
    }

    /// Restarts the timer from the time of some progress. Older evidence than the timer has changes nothing.
    pub fn on_progress(&mut self, at: Instant) {
        self.progressed_at = self.progressed_at.max(at);
    }

    /// Takes time that has passed out of the count, without restarting the timer.
    pub fn exclude(&mut self, time: Duration) {
        self.progressed_at += time;
    }

    /// Returns when the timer was last restarted, given the time of the last link progress.
    pub fn running_since(&self, link_progressed_at: Option<Instant>) -> Instant {
        match link_progressed_at {
            Some(at) => at.clamp(self.progressed_at, self.progressed_at + LINK_WAIT_MAX),
            None => self.progressed_at,
        }
    }

    /// Returns when the timer expires without further evidence, given the time of the last link progress.
    pub fn expires_at(&self, link_progressed_at: Option<Instant>) -> Instant {
        self.running_since(link_progressed_at) + self.timeout
    }
}

/// Waits for `work`. Returns `None` if a timer expires first.
///
/// `expires_at` is called again whenever its last result has passed, so evidence need not wake the task. The caller
/// pins the future, because it would otherwise take its memory twice.
pub async fn unless_stalled<T>(
    mut work: Pin<&mut impl Future<Output = T>>,
    mut expires_at: impl FnMut() -> Instant,
) -> Option<T> {
    let mut end = expires_at();
    loop {
        if let Ok(output) = timeout_at(end, &mut work).await {
            return Some(output);
        }
        end = expires_at();
        if end <= Instant::now() {
            return None;
        }
    }
}

/// Waits until a timer has expired, like [`unless_stalled`].
pub async fn until_stalled(expires_at: impl FnMut() -> Instant) {
    unless_stalled(pin!(pending::<()>()), expires_at).await;
}
