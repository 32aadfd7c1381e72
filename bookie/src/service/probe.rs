//! Responds to health probes.

use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{Probe, ProbeResult};
use inkfast_wire::Frame;

use super::{BookieService, decode};
use crate::cluster::history::HistoryCheck;

impl BookieService {
    /// Checks the directories and, if the request asks for it, the metastore's history, and returns their faults.
    pub(super) async fn probe(&self, request: &Frame) -> Result<ProbeResult, Refusal> {
        let Probe { verifies_history } = decode(request)?;
        let history = self.history.as_ref();
        let find_history_fault = async {
            if verifies_history && let Some(history) = history {
                history.verify_in_time().await.err()
            } else {
                None
            }
        };

        let (mut faults, history_fault) =
            tokio::join!(self.directories.probe(), find_history_fault);
        if let Some(fault) = history_fault {
            faults.push(fault);
        }

        Ok(ProbeResult {
            // A bookie whose only fault is corrupt entries still accepts writes.
            is_only_corrupt: self
                .directories
                .corruption()
                .is_some_and(|corruption| faults == [corruption]),
            faults,
            has_mirror: self.directories.has_mirror(),
            has_set_aside: self.directories.has_set_aside(),
            metastore: history.map(HistoryCheck::describe).unwrap_or_default(),
        })
    }
}
