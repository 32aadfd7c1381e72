//! Reports how complete the bookie's replicas are.

use std::time::Duration;

use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{CheckReplicas, ReplicaProgress, ReplicasProgress, kind};
use inkfast_wire::{Frame, Stream};
use tokio::time::Instant;

use super::{BookieService, Served, bad_request, refuse};

/// How long the bookie compares large replicas for one request. The next request continues where it stopped.
const COMPARISON_TIME: Duration = Duration::from_millis(500);

impl BookieService {
    pub(super) async fn serve_replicas(&self, request: &Frame, mut stream: Stream) -> Served {
        match self.check_replicas(request).await {
            Ok(progress) => {
                stream.sender.send(&Frame::message(kind::REPLICAS_PROGRESS, &progress)).await?;
                stream.sender.finish();
                Ok(())
            }
            Err(refusal) => refuse(&mut stream.sender, refusal).await,
        }
    }

    async fn check_replicas(&self, request: &Frame) -> Result<ReplicasProgress, Refusal> {
        let request: CheckReplicas =
            request.decode().map_err(|error| bad_request(error.to_string()))?;
        let deadline = Instant::now() + COMPARISON_TIME;
        let mut replicas = Vec::new();
        for replica in request.replicas {
            let replica = replica.parse()?;
            let is_in_limbo =
                self.directories.stores().any(|it| it.limbo().contains(replica.ledger));
            let compared = async {
                self.directories.find(replica.ledger).await?.progress(&replica, deadline).await
            };
            if let Ok(progress) = compared.await {
                replicas.push(ReplicaProgress::new(replica.ledger, progress, is_in_limbo));
            }
        }
        let is_refilling = self.directories.limbo_end().is_some();
        Ok(ReplicasProgress { replicas, is_refilling })
    }
}
