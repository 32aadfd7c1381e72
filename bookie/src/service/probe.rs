//! Responds to health probes.

use inkfast_protocol::messages::{Probe, ProbeResult, kind};
use inkfast_wire::{Frame, Stream};

use super::{BookieService, Served};
use crate::cluster::history::HistoryCheck;

impl BookieService {
    pub(super) async fn serve_probe(&self, request: &Frame, mut stream: Stream) -> Served {
        let Probe { verifies_history } = request.decode()?;
        let history = self.history.as_ref();
        let verifying =
            async { history.filter(|_| verifies_history)?.verify_in_time().await.err() };
        let (mut faults, unverified) = tokio::join!(self.directories.probe(), verifying);
        faults.extend(unverified);
        let result = ProbeResult {
            faults,
            has_mirror: self.directories.has_mirror(),
            has_set_aside: self.directories.has_set_aside(),
            metastore: history.map(HistoryCheck::describe).unwrap_or_default(),
        };
        stream.sender.send(&Frame::message(kind::PROBE_RESULT, &result)).await?;
        stream.sender.finish();
        Ok(())
    }
}
