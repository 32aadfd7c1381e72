//! Limits the takeovers that a client has in progress. When a process fails, its standby would otherwise overload the
//! servers with thousands, until all of them time out. The recovery of a plain ledger counts as a takeover.

use std::sync::Arc;
use std::time::Duration;

use inkfast_wire::Window;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

/// How many takeovers a client has in progress.
pub(crate) const TAKEOVERS_MAX: usize = 128;
/// The longest delay that shuffles the campaigns which have to wait anyway.
const SHUFFLE_MAX: Duration = Duration::from_millis(100);

/// The permission of a takeover to send requests. It is kept to the end, except while the takeover waits for bookies
/// that are down.
pub(crate) struct Turn {
    window: Arc<Window>,
    slot: Option<OwnedSemaphorePermit>,
    /// How long the takeover has waited while no other one succeeded. That counts towards its deadline.
    pub(crate) waited: Duration,
}

impl Turn {
    /// Waits for a turn. Returns none if no takeover has succeeded for the whole timeout.
    pub(crate) async fn within(window: &Arc<Window>, timeout: Duration) -> Option<Self> {
        let (slot, waited) = window.enter_within(timeout).await?;
        Some(Self { window: Arc::clone(window), slot: Some(slot), waited })
    }

    /// Waits for the turn of a campaign, without a timeout. The order is random, so that several standbys do not
    /// recover the same logs at the same time.
    pub(crate) async fn of_campaign(window: &Arc<Window>) -> Self {
        // If all turns are taken, the campaign has to wait anyway. A random delay shuffles its place in the queue.
        if window.is_full() {
            sleep(SHUFFLE_MAX.mul_f64(fastrand::f64())).await;
        }
        Self {
            window: Arc::clone(window),
            slot: Some(window.enter().await),
            waited: Duration::ZERO,
        }
    }

    /// Lets another takeover have the turn.
    pub(crate) fn leave(&mut self) {
        self.slot = None;
    }

    /// Waits for a turn again if it was [left](Self::leave), like [`within`](Self::within). Returns the part of the
    /// wait that does not count towards the deadline.
    pub(crate) async fn resume(&mut self, timeout: Duration) -> Duration {
        if self.slot.is_some() {
            return Duration::ZERO;
        }

        // Only the part of the wait after the last success of another takeover counts towards the deadline.
        let wait_began_at = Instant::now();
        let counted_wait = match self.window.enter_within(timeout).await {
            Some((slot, counted_wait)) => {
                self.slot = Some(slot);
                counted_wait
            }
            // The whole timeout is used up, and the takeover still has no turn.
            None => timeout,
        };
        wait_began_at.elapsed().saturating_sub(counted_wait)
    }

    /// Notes that the takeover's recovery is advancing, so that the takeovers behind it do not time out.
    pub(crate) fn note_progress(&self) {
        self.window.note_progress();
    }

    /// Ends the turn of a takeover that has reached a decision.
    pub(crate) fn finish(self) {
        self.window.note_progress();
    }
}
