//! Detects peers that have stopped acknowledging packets, long before QUIC's idle timeout.

use std::time::Duration;

use tokio::time::Instant;

use crate::Connection;

/// A peer is silent if it has acknowledged nothing for this long and three round trips more.
const SILENCE_MIN: Duration = Duration::from_millis(300);

/// A link counts as full if a round trip takes twice as long as on the idle link, and this much more.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(20);

/// Returns whether a connection may be silent only because the queue of a full link has dropped its packets.
///
/// For example, the idle link has a round trip of 1 ms. If a new connection needs 200 ms, the queue is full now. If the
/// silent one last measured 200 ms, the queue was full when the silence began. After an outage, both are near 1 ms.
pub(crate) fn is_link_full(silent: &Connection, new: &Connection) -> bool {
    let round_trip = silent.round_trip().max(new.idle_round_trip());
    round_trip > 2 * silent.idle_round_trip() + QUEUE_DELAY_MIN
}

/// Detects whether a peer has stopped acknowledging packets.
///
/// Received packets do not count. After an outage the peer may already retransmit its own packets
/// while ours still wait for QUIC's timer, so the connection is of no use for requests yet.
#[derive(Default)]
pub(crate) struct SilenceDetector {
    /// The acknowledged packets at the last change.
    acknowledged: u64,
    /// The frames that had been sent by then.
    sent: u64,
    /// When a frame was first seen to be sent after that.
    unacknowledged_since: Option<Instant>,
}

impl SilenceDetector {
    /// Returns whether the peer is silent. Call it regularly: only changes between calls count.
    pub(crate) fn is_silent(&mut self, connection: &Connection) -> bool {
        let (acknowledged, sent) = connection.acknowledged_and_sent();
        if acknowledged != self.acknowledged {
            // The peer has acknowledged something since the last call, so the measurement starts again.
            *self = Self { acknowledged, sent, unacknowledged_since: None };
            return false;
        }
        if sent == self.sent {
            // Nothing was sent since the last acknowledgement.
            return false;
        }

        // The silence counts from the first call that saw unacknowledged data. A distant peer gets more time.
        let silent_since = *self.unacknowledged_since.get_or_insert_with(Instant::now);
        silent_since.elapsed() > SILENCE_MIN + 3 * connection.round_trip()
    }
}
