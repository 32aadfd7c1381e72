//! The rule by which a server ends a transfer with a client that has stalled, and frees its memory.

use std::time::Duration;

use tokio::time::Instant;

use crate::StallTimer;

/// This many bytes count as progress. A trickle does not reach them in time, whereas each of 300 frames that share
/// 5 Mbit/s does.
const STEP_BYTES: usize = 16 << 10;

/// A [`StallTimer`] for which every 16 KiB are progress. The scripts in `testscripts/minimum_rate` show its behaviour.
#[derive(Clone, Copy, Debug)]
pub struct MinimumRate {
    timeout: Duration,
    /// The timer of the current step. It starts when the server first waits for that step.
    timer: Option<StallTimer>,
    step_bytes: usize,
}

impl MinimumRate {
    /// The rate of one frame, which its sender has passed to QUIC as a whole.
    pub const FRAME: Self = Self::with_timeout(Duration::from_secs(10));
    /// The rate of a message in several frames, or of a response. Either may have to wait for its turns among
    /// hundreds of others.
    pub const MESSAGE: Self = Self::with_timeout(Duration::from_secs(30));

    const fn with_timeout(timeout: Duration) -> Self {
        Self { timeout, timer: None, step_bytes: 0 }
    }

    /// Returns when the wait for the client ends. Call it whenever the server begins to wait.
    pub fn wait_until(&mut self, now: Instant) -> Instant {
        self.timer.get_or_insert_with(|| StallTimer::start(self.timeout, now)).expires_at(None)
    }

    /// Counts bytes that the client has sent or accepted.
    pub const fn on_bytes(&mut self, bytes: usize) {
        self.step_bytes += bytes;
        if self.step_bytes >= STEP_BYTES {
            *self = Self::with_timeout(self.timeout);
        }
    }

    /// Returns how long one step may take.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }
}
