//! Reads the state of the cluster, with the daemon's certificate.

use std::sync::Arc;
use std::time::Duration;

use inkfast::{Budgets, Client, Deadlines};
use inkfast_catalog::Catalog;
use inkfast_control::health::{Health, Readiness};
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_wire::{Backoff, Identity, Net};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::console::{Parameters, Query, QueryError};
use crate::config::endpoint_of;
use crate::deadline::{timed_out, within};
use crate::error::CommandError;
use crate::monitor::{Monitor, Sampling};
use crate::views::cluster::ClusterView;

/// How often a daemon that is ready is checked again.
const READY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a query of the console. A list waits less for each log, so one log cannot fail it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of `/status`, which may have to read all ledgers. It is just below that of the HTTP connection. An
/// unavailable metastore fails the request much sooner.
const STATUS_TIMEOUT: Duration = Duration::from_secs(280);
/// How many queries of the console run at once. The others wait, each on its own connection.
const QUERIES_MAX: usize = 4;

/// The body of `/status`, or why there is none.
type Evaluation = Result<String, String>;

/// The cluster of a daemon that has started.
pub(super) struct Cluster {
    metastore: Arc<RemoteMetastore>,
    client: Client,
    /// The certificate of the daemon.
    pub(super) identity: Identity,
    /// The latest evaluation, and when it began. Locked during the next one.
    health: Mutex<Option<(Instant, Evaluation)>>,
    /// Why the daemon is not ready.
    readiness: watch::Sender<Result<(), String>>,
    queries: Semaphore,
    /// For the queries that read samples, so that they never wait for the cluster.
    sample_queries: Semaphore,
    monitor: Monitor,
}

impl Cluster {
    /// Creates the clients. `member_addresses` lists some of the metastore's members.
    /// The others are discovered through them.
    pub(super) fn new(
        member_addresses: Vec<String>,
        identity: &Identity,
        sampling: Sampling,
    ) -> Result<Self, CommandError> {
        let endpoint = endpoint_of(&Net::Os, identity)?;
        // A background client has few requests in flight, so that monitoring takes little of a busy metastore.
        let metastore = Arc::new(
            RemoteMetastore::new(&endpoint, member_addresses, DEFAULT_TIMEOUT).for_background(),
        );
        let catalog = Catalog::new(Arc::clone(&metastore) as _);
        let name = identity.name().name.clone();
        let client = Client::new(endpoint, catalog, name, Deadlines::default(), Budgets::default());
        Ok(Self {
            metastore,
            client,
            identity: identity.clone(),
            health: Mutex::default(),
            readiness: watch::Sender::new(Err("the first check is running".to_owned())),
            queries: Semaphore::new(QUERIES_MAX),
            sample_queries: Semaphore::new(1),
            monitor: Monitor::new(sampling),
        })
    }

    /// Sets the metrics of the whole cluster, if the daemon exports them.
    pub(super) fn publish_gauges(&self) {
        self.monitor.publish_gauges();
    }

    /// Returns why the daemon was not ready at the last check.
    pub(super) fn readiness(&self) -> Result<(), String> {
        self.readiness.borrow().clone()
    }

    /// Checks the daemon's readiness repeatedly, and stores each result for the probes, until the future is dropped.
    pub(super) async fn check_readiness(self: Arc<Self>, mut checker: Readiness) {
        let mut backoff = Backoff::from_millis(100, 2000);
        let mut was_ready = false;
        loop {
            let checked = checker.check(&self.client, &self.metastore).await;
            // Log only changes of the readiness.
            match (&checked, was_ready) {
                (Ok(()), false) => tracing::info!("readiness check passed"),
                (Err(why), true) => tracing::warn!(why, "readiness check failed"),
                (Ok(()), true) | (Err(_), false) => {}
            }
            was_ready = checked.is_ok();
            drop(self.readiness.send_replace(checked));

            if was_ready {
                backoff.reset();
                sleep(READY_INTERVAL).await;
            } else {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Samples the cluster for the console and for the cluster metrics, until it is dropped.
    pub(super) async fn monitor(self: Arc<Self>) {
        self.monitor.run(&self.client, &self.metastore).await;
    }

    /// Returns the body of `/status`, from a health check that began after this call, and so is never stale.
    ///
    /// The lock is held during a check. If B and C call during A's check, both wait. Then B runs a new check, and C
    /// reuses its result.
    pub(super) async fn status(&self) -> Evaluation {
        let called_at = Instant::now();
        let mut latest = self.health.lock().await;
        if let Some((began_at, evaluation)) = &*latest
            && *began_at >= called_at
        {
            return evaluation.clone();
        }

        let began_at = Instant::now();
        let health = within(STATUS_TIMEOUT, Health::read(&self.client, &self.metastore)).await;
        let evaluation = health.and_then(|health| {
            serde_json::to_string_pretty(&ClusterView::new(&health))
                .map_err(|error| error.to_string())
        });
        *latest = Some((began_at, evaluation.clone()));
        evaluation
    }

    /// Returns the JSON that the console asks for.
    pub(super) async fn query(
        &self,
        query: Query,
        parameters: &Parameters,
    ) -> Result<String, QueryError> {
        let run = async {
            let mut permits = &self.queries;
            if query.reads_samples() {
                // The visit tells the monitor that a page is open, and waits briefly if it has no sample yet.
                self.monitor.visit().await;
                // Samples are in memory, so these queries must not queue behind those that wait for the cluster.
                permits = &self.sample_queries;
            }
            // The semaphore is never closed, so the result always holds a permit.
            let _permit = permits.acquire().await;
            query.run(&self.client, &self.monitor, parameters).await
        };

        let unavailable = |_| QueryError::Unavailable(timed_out(QUERY_TIMEOUT));
        timeout(QUERY_TIMEOUT, run).await.map_err(unavailable)?
    }
}
