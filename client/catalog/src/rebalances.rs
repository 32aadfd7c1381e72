//! The progress of running rebalances, for display only.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::TryStreamExt;
use inkfast_metastore::{KeyValue, LeaseId, Transaction};
use prost::Message;
use uuid::Uuid;

pub use crate::proto::RebalanceProgress;
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

/// How long a report outlives a rebalance that was interrupted.
const LEASE_TTL: Duration = Duration::from_secs(10);

/// Publishes the progress of one rebalance.
pub struct RebalanceReporter {
    catalog: Catalog,
    run: Uuid,
    lease: Option<LeaseId>,
}

impl RebalanceReporter {
    /// Returns a reporter that has published nothing yet.
    pub fn new(catalog: &Catalog) -> Self {
        Self { catalog: catalog.clone(), run: Uuid::new_v4(), lease: None }
    }

    /// Publishes the progress, which stays visible for 10 s.
    pub async fn report(&mut self, progress: RebalanceProgress) -> Result<(), CatalogError> {
        let store = &self.catalog.store;
        // The lease of the previous report may have expired. If it cannot be renewed, a new one replaces it.
        let lease = if let Some(lease) = self.lease
            && store.keep_alive(lease).await.is_ok()
        {
            lease
        } else {
            store.grant_lease(LEASE_TTL).await?
        };
        self.lease = Some(lease);

        let put = Transaction::new().put_leased(
            Key::Rebalance(self.run),
            progress.encode_to_vec(),
            lease,
        );
        self.catalog.commit(put).await.map(drop)
    }

    /// Withdraws the report.
    pub async fn finish(self) -> Result<(), CatalogError> {
        let Some(lease) = self.lease else { return Ok(()) };
        Ok(self.catalog.store.end_lease(lease).await?)
    }
}

impl Catalog {
    /// Returns the progress of each running rebalance.
    pub async fn rebalances(&self) -> Result<Vec<RebalanceProgress>, CatalogError> {
        // Skip reports without a lease, which a restore from the mirror of an earlier release brings back.
        let decode_if_leased = async |report: KeyValue| {
            report.lease.map(|_| RebalanceProgress::of(&report)).transpose()
        };
        let reported = self.entries(Kind::Rebalance.prefix()).try_filter_map(decode_if_leased);
        let mut rebalances: Vec<_> = reported.try_collect().await?;

        // Moves continue after their command has exited, and then only their intents show the progress. Each intent of
        // a rebalance has the size of the whole plan, so intents with the same size count as one rebalance.
        let mut remaining_by_plan = BTreeMap::<u64, u64>::new();
        for intent in self.intents().await?.all.into_values().map(|stored| stored.value) {
            let Some(planned_bytes) = intent.rebalance_bytes else { continue };
            // A size of 0 means that the command reports the progress, as long as it runs.
            let is_reported = planned_bytes == 0 && !rebalances.is_empty();
            if !is_reported {
                let bytes_to_all_targets = intent.bytes(|_| true);
                *remaining_by_plan.entry(planned_bytes).or_default() += bytes_to_all_targets;
            }
        }

        // A plan whose size is stored as 0 is shown with the size of its remaining moves.
        rebalances.extend(remaining_by_plan.into_iter().map(|(planned_bytes, remaining_bytes)| {
            RebalanceProgress {
                planned_bytes: planned_bytes.max(remaining_bytes),
                finished_bytes: planned_bytes.saturating_sub(remaining_bytes),
            }
        }));
        Ok(rebalances)
    }

    /// Cancels the moves of all rebalances.
    pub async fn cancel_rebalances(&self) -> Result<(), CatalogError> {
        let transaction = self.cancellation(|intent| intent.rebalance_bytes.is_some()).await?;
        if !transaction.writes.is_empty() {
            self.commit(transaction).await?;
        }
        Ok(())
    }
}
