//! The HTTP server of a daemon: metrics, health checks, the cluster status and the web console. All endpoints
//! are read-only.
//!
//! [`listener`] handles connections, [`routes`] maps requests to responses, [`cluster`] reads the state of the
//! cluster, [`console`] shows the samples of the [monitor](crate::monitor), and [`metrics`] holds the process's recorder.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use self::metrics::Metrics;
use inkfast_control::health::Readiness;
use inkfast_wire::Identity;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::error::CommandError;
use crate::monitor::Sampling;

use cluster::Cluster;
pub(crate) use hosts::Hosts;
use routes::Routes;
pub(crate) use routes::{Audience, Exposure};

mod cluster;
mod console;
mod gauges;
mod hosts;
mod listener;
mod metrics;
mod routes;

/// Where a server listens, and what it serves.
pub(crate) struct HttpConfig {
    /// The listen address, `host:port`.
    pub(crate) address: String,
    pub(crate) hosts: Hosts,
    pub(crate) exposure: Exposure,
}

/// A running server. It stops when it is dropped.
pub(crate) struct HttpServer {
    address: SocketAddr,
    routes: Arc<Routes>,
    tasks: JoinSet<()>,
}

impl HttpServer {
    /// Starts to listen. Call it before the daemon starts, because it installs the metrics recorder.
    pub(crate) async fn start(config: HttpConfig) -> Result<Self, CommandError> {
        let HttpConfig { address, hosts, exposure } = config;
        let failed = |error: &dyn Display| {
            CommandError::Failed(format!("cannot serve HTTP at {address}: {error}"))
        };
        let listener = TcpListener::bind(&address).await.map_err(|error| failed(&error))?;
        let metrics = Metrics::install().map_err(|error| failed(&error))?;

        // Requests may name the configured host. The bound address has the actual port, if port 0 was configured.
        let hosts = hosts.with_addresses([&address]);
        let address = listener.local_addr().map_err(|error| failed(&error))?;
        let routes = Arc::new(Routes::new(metrics.clone(), hosts, exposure));

        let mut tasks = JoinSet::new();
        tasks.spawn(listener::serve(listener, Arc::clone(&routes)));
        tasks.spawn(metrics.maintain());
        tracing::info!(%address, "serving metrics, health and status over HTTP");
        Ok(Self { address, routes, tasks })
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Notes that a daemon has started which is only a client of the cluster.
    pub(crate) fn on_client_ready(&self, identity: Identity) {
        self.routes.set_client(identity);
    }

    /// Notes that the daemon has started. From now on, the server checks its readiness, serves the state of this
    /// metastore's cluster, and samples it.
    pub(crate) fn on_ready(
        &mut self,
        metastore_addresses: Vec<String>,
        identity: &Identity,
        readiness: Readiness,
        sampling: Sampling,
    ) -> Result<(), CommandError> {
        let cluster = Arc::new(Cluster::new(metastore_addresses, identity, sampling)?);
        self.routes.set_cluster(Arc::clone(&cluster));
        self.tasks.spawn(Arc::clone(&cluster).check_readiness(readiness));
        self.tasks.spawn(cluster.monitor());
        Ok(())
    }
}
