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
        let running =
            async |found: KeyValue| found.lease.map(|_| RebalanceProgress::of(&found)).transpose();
        let reported = self.entries(Kind::Rebalance.prefix()).try_filter_map(running);
        let mut all: Vec<_> = reported.try_collect().await?;
        // The moves of a command that has ended count too. Their remaining bytes are summed by the size of their plan.
        let mut unattended = BTreeMap::<u64, u64>::new();
        for intent in self.intents().await?.all.into_values().map(|known| known.value) {
            let Some(planned) = intent.rebalance_bytes else { continue };
            // A size of 0 means that the command reports the progress, as long as it runs.
            let is_reported = planned == 0 && !all.is_empty();
            if !is_reported {
                *unattended.entry(planned).or_default() += intent.bytes(|_| true);
            }
        }
        all.extend(unattended.into_iter().map(|(planned_bytes, left)| RebalanceProgress {
            planned_bytes: planned_bytes.max(left),
            finished_bytes: planned_bytes.saturating_sub(left),
        }));
        Ok(all)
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
