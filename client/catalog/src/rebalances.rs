//! The progress of running rebalances, for display only.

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
        let lease = match self.lease {
            Some(lease) if store.keep_alive(lease).await.is_ok() => lease,
            _ => *self.lease.insert(store.grant_lease(LEASE_TTL).await?),
        };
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
        // A restore from the mirror of an earlier release brings a report back without its lease.
        let running =
            async |found: KeyValue| found.lease.map(|_| RebalanceProgress::of(&found)).transpose();
        self.entries(Kind::Rebalance.prefix()).try_filter_map(running).try_collect().await
    }
}
