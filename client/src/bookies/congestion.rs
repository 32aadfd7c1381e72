//! Detects that a bookie's responses are waiting for the link. That is the link progress for the stall timers of reads.
//!
//! A bookie sends a frame only when it has all of it. So a stream that keeps ending in the middle of a frame is limited
//! by the link, and not by a disk. The bookie's other responses to this client queue behind the same link.

use std::sync::Arc;

use inkfast_protocol::BookieId;
use inkfast_wire::FrameReceiver;
use tokio::time::{Duration, Instant};

use super::connections::Connections;
use super::read_load::ReadWindow;

/// For how long all parts of a stream must end in the middle of a frame.
const CONGESTED_AFTER: Duration = Duration::from_millis(250);

/// Watches how one stream arrives.
pub(super) struct CongestionDetector {
    window: Arc<ReadWindow>,
    mid_frame_since: Option<Instant>,
}

impl CongestionDetector {
    pub(super) fn new(connections: &Connections, bookie: BookieId) -> Self {
        Self { window: connections.read_load().window(bookie), mid_frame_since: None }
    }

    /// Notes that data has arrived. Call it once `next_buffered` has returned `None`.
    pub(super) fn on_received(&mut self, receiver: &FrameReceiver) {
        if receiver.is_between_frames() {
            self.mid_frame_since = None;
        } else if self.mid_frame_since.get_or_insert_with(Instant::now).elapsed() >= CONGESTED_AFTER
        {
            self.window.on_congested();
        }
    }
}

impl Connections {
    /// Returns when the responses of a bookie last waited for the link.
    pub(crate) fn link_progressed_at(&self, bookie: BookieId) -> Option<Instant> {
        self.read_load().window(bookie).congested_at()
    }

    /// Returns when the responses of any bookie last waited for the link.
    pub fn any_link_progressed_at(&self) -> Option<Instant> {
        self.read_load().congested_at()
    }
}
