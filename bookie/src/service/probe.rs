//! Responds to health probes.

use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{Probe, ProbeResult};
use inkfast_wire::Frame;

use super::{BookieService, decode};
use crate::cluster::history::HistoryCheck;

impl BookieService {
    pub(super) async fn probe(&self, request: &Frame) -> Result<ProbeResult, Refusal> {
        let Probe { verifies_history } = decode(request)?;
        let history = self.history.as_ref();
        let verifying =
            async { history.filter(|_| verifies_history)?.verify_in_time().await.err() };
        let (mut faults, unverified) = tokio::join!(self.directories.probe(), verifying);
        faults.extend(unverified);
        Ok(ProbeResult {
            is_only_corrupt: self.directories.corruption().is_some_and(|it| faults == [it]),
            faults,
            has_mirror: self.directories.has_mirror(),
            has_set_aside: self.directories.has_set_aside(),
            metastore: history.map(HistoryCheck::describe).unwrap_or_default(),
        })
    }
}
