//! Reads the state of the cluster, with the daemon's certificate.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use inkfast::{Budgets, Client, Deadlines};
use inkfast_catalog::Catalog;
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_wire::{Endpoint, Identity, Net};
use metrics::gauge;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::console::{Parameters, Query};
use crate::commands::status;
use crate::error::CommandError;

/// The timeout for reading the status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the metrics of the whole cluster are updated.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(15);
/// The timeout of a query of the console. A list waits less for each log, so one log cannot fail it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How many queries of the console run at once. The others wait, each on its own connection.
const QUERIES_MAX: usize = 4;

/// The cluster of a daemon that has started.
pub(super) struct Cluster {
    metastore: Arc<RemoteMetastore>,
    client: Client,
    /// The certificate of the daemon.
    pub(super) identity: Identity,
    /// Held by the request that reads the status.
    reading_status: Mutex<()>,
    queries: Semaphore,
}

impl Cluster {
    /// `metastore` lists some of the members. The others are discovered through them.
    pub(super) fn new(metastore: Vec<String>, identity: &Identity) -> Result<Self, CommandError> {
        let endpoint = Endpoint::client(&Net::Os, identity, Uuid::new_v4(), None)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
        let metastore = Arc::new(RemoteMetastore::new(&endpoint, metastore, DEFAULT_TIMEOUT));
        let catalog = Catalog::new(Arc::clone(&metastore) as _);
        let name = identity.name().name.clone();
        let client = Client::new(endpoint, catalog, name, Deadlines::default(), Budgets::default());
        Ok(Self {
            metastore,
            client,
            identity: identity.clone(),
            reading_status: Mutex::default(),
            queries: Semaphore::new(QUERIES_MAX),
        })
    }

    /// Returns the body of `/status`.
    pub(super) async fn status(&self) -> Result<String, String> {
        within(STATUS_TIMEOUT, async {
            let _reading = self.reading_status.lock().await;
            status::json(&self.metastore).await
        })
        .await
    }

    /// Updates the metrics of the whole cluster, until it is dropped.
    pub(super) async fn measure_cluster(self: Arc<Self>) {
        loop {
            if let Err(error) = within(STATUS_TIMEOUT, status::json(&self.metastore)).await {
                tracing::debug!(%error, "cannot update the cluster metrics");
                // The other gauges expire.
                gauge!("inkfast_cluster_problems").set(1.0);
            }
            sleep(CLUSTER_INTERVAL).await;
        }
    }

    /// Returns the JSON that the console asks for.
    pub(super) async fn query(
        &self,
        query: Query,
        parameters: &Parameters,
    ) -> Result<String, String> {
        within(QUERY_TIMEOUT, async {
            // The semaphore is never closed.
            let _permit = self.queries.acquire().await;
            query.run(&self.client, parameters).await
        })
        .await
    }
}

async fn within(
    limit: Duration,
    read: impl Future<Output = Result<String, impl Display>>,
) -> Result<String, String> {
    let timed_out = |_| format!("the cluster did not respond within {limit:?}");
    timeout(limit, read).await.map_err(timed_out)?.map_err(|error| error.to_string())
}
