//! Reports how complete the bookie's replicas are.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_protocol::messages::{CheckReplicas, ReplicaProgress, ReplicasProgress};
use inkfast_protocol::{EntryId, Refusal};
use inkfast_wire::Frame;
use tokio::time::Instant;

use super::{BookieService, decode};

/// How long the bookie compares large replicas for one request. The next request continues where it stopped.
const COMPARISON_TIME: Duration = Duration::from_millis(500);

impl BookieService {
    /// Compares the requested replicas with the index, and returns their progress. Leaves out those that cannot be
    /// compared.
    pub(super) async fn check_replicas(
        &self,
        request: &Frame,
    ) -> Result<ReplicasProgress, Refusal> {
        let request: CheckReplicas = decode(request)?;
        let deadline = Instant::now() + COMPARISON_TIME;
        let mut to_compare = Vec::new();
        // A limbo may end during the comparison, so we look at it before.
        let mut in_limbo = BTreeSet::new();
        for requested in request.replicas {
            let (ledger, replica) = requested.parse()?;
            if self.directories.stores().any(|store| store.limbo().contains(ledger.id)) {
                in_limbo.insert(ledger.id);
            }
            to_compare.push((ledger, replica));
        }

        let compared = self.directories.compare(&to_compare, deadline).await;
        let mut replicas = Vec::new();
        for ((ledger, _), progress) in to_compare.iter().zip(compared) {
            if let Some(progress) = progress {
                let is_in_limbo = in_limbo.contains(&ledger.id);
                let has_writer = self.writers.is_connected(ledger.id);
                replicas.push(ReplicaProgress {
                    confirmed_end: self.writers.resumes_at(ledger.id).map(EntryId::get),
                    ..ReplicaProgress::new(ledger.id, progress, is_in_limbo, has_writer)
                });
            }
        }

        // A limbo end exists only while a directory is in limbo, and so still has to be refilled.
        let is_refilling = self.directories.limbo_end().is_some();
        Ok(ReplicasProgress { replicas, is_refilling })
    }
}
