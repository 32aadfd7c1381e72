//! Responds to health probes.

use inkfast_protocol::messages::{ProbeResult, kind};
use inkfast_wire::{Frame, Stream};

use super::{BookieService, Served};

impl BookieService {
    pub(super) async fn serve_probe(&self, mut stream: Stream) -> Served {
        let result = ProbeResult {
            faults: self.directories.probe().await,
            has_mirror: self.directories.has_mirror(),
        };
        stream.sender.send(&Frame::message(kind::PROBE_RESULT, &result)).await?;
        stream.sender.finish();
        Ok(())
    }
}
