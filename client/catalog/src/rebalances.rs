//! The progress of running rebalances, and their cancellation.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::TryStreamExt;
use inkfast_metastore::{Error as StoreError, KeyValue, LeaseId, Transaction};
use inkfast_protocol::{LedgerId, MetadataVersion, Versioned};
use prost::Message;
use uuid::Uuid;

use crate::moves::Intent;
pub use crate::proto::RebalanceProgress;
use crate::store::{at, provided, store_version};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

/// How long a report outlives a rebalance that was interrupted.
const LEASE_TTL: Duration = Duration::from_secs(10);

/// Publishes the progress of one rebalance.
pub struct RebalanceReporter {
    catalog: Catalog,
    run: Uuid,
    lease: Option<LeaseId>,
    /// Whether the report is known to have been stored under the current lease.
    is_published: bool,
}

impl RebalanceReporter {
    /// Returns a reporter that has published nothing yet.
    pub fn new(catalog: &Catalog) -> Self {
        Self { catalog: catalog.clone(), run: Uuid::new_v4(), lease: None, is_published: false }
    }

    /// Publishes the progress, which stays visible for 10 s. Returns false instead if the rebalance was cancelled.
    ///
    /// A report also disappears when its lease expires. So it was cancelled only if the lease has outlived it.
    pub async fn report(&mut self, progress: RebalanceProgress) -> Result<bool, CatalogError> {
        let store = &self.catalog.store;
        let key = Key::Rebalance(self.run);
        let mut version = store.get(&key.to_string()).await?.map(|report| report.version);
        self.is_published |= version.is_some();

        if let Some(lease) = self.lease {
            match store.keep_alive(lease).await {
                Err(StoreError::LeaseNotFound) => {
                    self.lease = None;
                    self.is_published = false;
                    version = None;
                }
                renewed => renewed?,
            }
        }
        if self.is_published && version.is_none() {
            return Ok(false);
        }

        let lease = match self.lease {
            Some(lease) => lease,
            None => store.grant_lease(LEASE_TTL).await?,
        };
        self.lease = Some(lease);
        // The condition keeps this write from undoing a cancellation.
        let unchanged = provided([at(key.clone(), version)]);
        self.catalog.commit(unchanged.put_leased(key, progress.encode_to_vec(), lease)).await?;
        self.is_published = true;
        Ok(true)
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

    /// Returns the intent of a ledger, if it has one, and the revision at which it was read.
    pub async fn intent_with_revision(
        &self,
        ledger: LedgerId,
    ) -> Result<(Option<Versioned<Intent>>, u64), CatalogError> {
        let (found, revision) = self.get_at(Key::Intent(ledger)).await?;
        Ok((found.as_ref().map(Intent::versioned).transpose()?, revision.get()))
    }

    /// Replays the changes of an intent after a recent revision. Returns the first value that `is_wanted`, or none if
    /// the intent was deleted first. Waits until one of the two has happened.
    pub async fn find_later_intent(
        &self,
        ledger: LedgerId,
        after: u64,
        is_wanted: impl Fn(&Intent) -> bool,
    ) -> Result<Option<Intent>, CatalogError> {
        let key = Key::Intent(ledger).to_string();
        let mut watch = self.store.watch(&key, store_version(MetadataVersion(after))).await?;
        loop {
            for change in watch.next().await? {
                let Some(stored) = change.now else { return Ok(None) };
                let intent = Intent::of(&stored)?;
                if is_wanted(&intent) {
                    return Ok(Some(intent));
                }
            }
        }
    }

    /// Cancels the moves of all rebalances. Also deletes their reports, which stops a command between two plans.
    pub async fn cancel_rebalances(&self) -> Result<(), CatalogError> {
        let reports: Vec<KeyValue> = self.entries(Kind::Rebalance.prefix()).try_collect().await?;
        for report in reports {
            self.commit(Transaction::new().delete(report.key)).await?;
        }

        let transaction = self.cancellation(|intent| intent.rebalance_bytes.is_some()).await?;
        if !transaction.writes.is_empty() {
            self.commit(transaction).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;

    use super::*;

    #[tokio::test]
    async fn a_reporter_tells_a_cancellation_from_the_end_of_its_lease() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let progress = RebalanceProgress { planned_bytes: 2, finished_bytes: 1 };
        let mut reporter = RebalanceReporter::new(&catalog);
        assert_eq!(reporter.report(progress).await, Ok(true));

        catalog.store.end_lease(reporter.lease.unwrap()).await.unwrap();
        assert_eq!(reporter.report(progress).await, Ok(true));
        assert_eq!(catalog.rebalances().await.unwrap(), [progress]);

        catalog.cancel_rebalances().await.unwrap();
        assert_eq!(reporter.report(progress).await, Ok(false));
        assert_eq!(catalog.rebalances().await.unwrap(), []);
    }
}
