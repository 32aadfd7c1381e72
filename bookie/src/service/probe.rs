//! Responds to health probes.

use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{Probe, ProbeResult};
use inkfast_wire::Frame;

use super::{BookieService, decode};
use crate::cluster::history::HistoryCheck;

impl BookieService {
    /// Checks the directories and returns their faults. The request may also ask for a check of the metastore's history,
    /// and for the bookie's exceptions.
    pub(super) async fn probe(&self, request: &Frame) -> Result<ProbeResult, Refusal> {
        let Probe { verifies_history, lists_exceptions } = decode(request)?;
        let history = self.history.as_ref();
        let compare_with_metastore = async {
            let Some(history) = history.filter(|_| verifies_history) else { return Ok(None) };
            // This read follows the request, so its state has all ledgers that the client's check must cover.
            let now = history.verify_in_time().await?.point();
            if lists_exceptions { Ok(self.inventory.exceptions(now).await) } else { Ok(None) }
        };

        let (mut faults, compared) = tokio::join!(self.directories.probe(), compare_with_metastore);
        let exceptions = compared.unwrap_or_else(|history_fault| {
            faults.push(history_fault);
            None
        });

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
            exceptions,
        })
    }
}
