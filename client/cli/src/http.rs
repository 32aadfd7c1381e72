//! The HTTP server of a daemon: metrics, health checks, the cluster status and the web console. All endpoints
//! are read-only.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use inkfast::{Budgets, Client, Deadlines};
use inkfast_catalog::Catalog;
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_wire::{Backoff, Endpoint, Identity, Net};
use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::commands::status;
use crate::error::CommandError;

use console::Parameters;

mod console;

/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 64;
/// How long a connection may last.
const CONNECTION_DEADLINE: Duration = Duration::from_secs(300);
/// The timeout for reading the state of the cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the metrics of the whole cluster are updated.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(15);
/// How often the process checks whether it was suspended.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How often recorded latencies are sorted into their buckets, which frees memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The buckets of latencies, in seconds.
const BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

type Answer = Response<Full<Bytes>>;

/// A running server. It stops when it is dropped.
pub(crate) struct HttpServer {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    address: SocketAddr,
    /// The host of `--http`, by which clients may call the server.
    host: String,
    metrics: PrometheusHandle,
    /// The cluster, once the daemon is ready.
    cluster: OnceLock<Cluster>,
}

/// Reads the state of the cluster, for one request after the other.
struct Cluster {
    metastore: Arc<RemoteMetastore>,
    client: Client,
    /// The certificate of the daemon.
    identity: Identity,
    reading: Mutex<()>,
}

impl HttpServer {
    /// Listens at an address, `host:port`. Call it before the daemon starts, because it installs the
    /// metrics recorder.
    pub(crate) async fn start(address: &str) -> Result<Self, CommandError> {
        let failed = |error: String| {
            CommandError::Failed(format!("cannot serve HTTP at {address}: {error}"))
        };
        let listener =
            TcpListener::bind(address).await.map_err(|error| failed(error.to_string()))?;
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)
            .and_then(PrometheusBuilder::install_recorder);
        let shared = Arc::new(Shared {
            address: listener.local_addr().map_err(|error| failed(error.to_string()))?,
            host: address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned(),
            metrics: recorder.map_err(|error| failed(error.to_string()))?,
            cluster: OnceLock::new(),
        });
        describe_metrics();
        gauge!("inkfast_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        let mut tasks = JoinSet::new();
        tasks.spawn(serve(listener, Arc::clone(&shared)));
        tasks.spawn(maintain(Arc::clone(&shared)));
        tracing::info!(address = %shared.address, "serving metrics, health and status over HTTP");
        Ok(Self { shared, tasks })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// Marks the daemon as ready. From now on, the server also serves the state of this metastore's
    /// cluster, and with `watch_cluster` it exports the cluster metrics.
    pub(crate) fn on_ready(
        &mut self,
        metastore: Vec<String>,
        identity: &Identity,
        watch_cluster: bool,
    ) -> Result<(), CommandError> {
        let endpoint = Endpoint::client(&Net::Os, identity, Uuid::new_v4(), None)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
        let metastore = Arc::new(RemoteMetastore::new(&endpoint, metastore, DEFAULT_TIMEOUT));
        let catalog = Catalog::new(Arc::clone(&metastore) as _);
        let name = identity.name().name.clone();
        let client = Client::new(endpoint, catalog, name, Deadlines::default(), Budgets::default());
        let identity = identity.clone();
        let cluster = Cluster { metastore, client, identity, reading: Mutex::default() };
        let _ = self.shared.cluster.set(cluster);
        if watch_cluster {
            self.tasks.spawn(measure_cluster(Arc::clone(&self.shared)));
        }
        Ok(())
    }
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    let mut backoff = Backoff::from_millis(100, 2000);
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        while connections.try_join_next().is_some() {}
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                backoff.wait().await;
                continue;
            }
        };
        backoff.reset();
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            let _slot = slot;
            let answer = |request| {
                let shared = Arc::clone(&shared);
                async move { Ok::<_, Infallible>(shared.answer(&request, peer).await) }
            };
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new());
            let served = http.serve_connection(TokioIo::new(stream), service_fn(answer));
            // A client may disconnect or send invalid HTTP.
            let _ = timeout(CONNECTION_DEADLINE, served).await;
        });
    }
}

/// Measures how long the process gets no CPU time, and runs the upkeep of the recorder.
async fn maintain(shared: Arc<Shared>) {
    let suspended = gauge!("inkfast_suspended_seconds");
    let mut looked_at = Instant::now();
    let mut upkeep_at = looked_at;
    loop {
        sleep(TICK_INTERVAL).await;
        let late = looked_at.elapsed().saturating_sub(TICK_INTERVAL);
        looked_at = Instant::now();
        if late > TICK_INTERVAL {
            suspended.increment(late.as_secs_f64());
        }
        if looked_at >= upkeep_at {
            shared.metrics.run_upkeep();
            upkeep_at = looked_at + UPKEEP_INTERVAL;
        }
    }
}

async fn measure_cluster(shared: Arc<Shared>) {
    loop {
        if let Err(error) = shared.read("/status", &Parameters::new(), false).await {
            tracing::debug!(%error, "cannot update the cluster metrics");
            // Stale values must not look healthy.
            gauge!("inkfast_cluster_problems").set(1.0);
        }
        sleep(CLUSTER_INTERVAL).await;
    }
}

impl Shared {
    async fn answer(&self, request: &Request<Incoming>, peer: SocketAddr) -> Answer {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut answer =
                text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n");
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return answer;
        }
        let path = request.uri().path();
        match path {
            "/metrics" => return text(StatusCode::OK, self.metrics()),
            "/healthz" => return text(StatusCode::OK, "ok\n"),
            "/readyz" if self.cluster.get().is_some() => return text(StatusCode::OK, "ready\n"),
            "/readyz" => return text(StatusCode::SERVICE_UNAVAILABLE, "the server is starting\n"),
            _ => {}
        }
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        if host.is_some_and(|host| !self.is_own_host(host)) {
            let why = "unknown Host header: use the server's IP address\n";
            return text(StatusCode::MISDIRECTED_REQUEST, why);
        }
        if let Some((_, kind, file)) = console::FILES.iter().find(|(name, ..)| *name == path) {
            return with_type(text(StatusCode::OK, *file), kind);
        }
        let query = request.uri().query().unwrap_or_default();
        let parameters = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        // Records may be secret, and the certificates do not protect them here.
        let shows_records = peer.ip().to_canonical().is_loopback();
        match self.read(path, &parameters, shows_records).await {
            Ok(Some(json)) => with_type(text(StatusCode::OK, json), "application/json"),
            Ok(None) if path == "/records" => {
                let why = "records are served to loopback clients only\n";
                text(StatusCode::FORBIDDEN, why)
            }
            Ok(None) => text(StatusCode::NOT_FOUND, "not found; the console is at /\n"),
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        }
    }

    fn metrics(&self) -> String {
        if let Some(Cluster { identity, .. }) = self.cluster.get() {
            gauge!("inkfast_certificate_end_timestamp_seconds")
                .set(identity.ends_at_ms() as f64 / 1000.0);
        }
        self.metrics.render()
    }

    /// Reads the state of the cluster as JSON; none if there is no such path.
    async fn read(
        &self,
        path: &str,
        parameters: &Parameters,
        shows_records: bool,
    ) -> Result<Option<String>, String> {
        let Cluster { metastore, client, reading, .. } =
            self.cluster.get().ok_or("the server is starting")?;
        let read = async {
            let _reading = reading.lock().await;
            if path == "/status" {
                return status::json(metastore).await.map(Some).map_err(|error| error.to_string());
            }
            let answer = console::answer(client, path, parameters, shows_records).await;
            answer.transpose().map_err(|error| error.to_string())
        };
        let timed_out = |_| format!("the cluster did not respond within {READ_TIMEOUT:?}");
        timeout(READ_TIMEOUT, read).await.map_err(timed_out)?
    }

    /// Returns whether a request was sent to this server by its address or by a name of its own. This prevents
    /// DNS rebinding, by which a foreign page could read the responses through a visitor's browser.
    fn is_own_host(&self, host: &str) -> bool {
        let host = host.rsplit_once(':').map_or(host, |(name, port)| {
            if port.bytes().all(|byte| byte.is_ascii_digit()) { name } else { host }
        });
        let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let machine = rustix::system::uname();
        let machine = machine.nodename().to_string_lossy();
        is_address
            || ["localhost", &self.host, &machine].iter().any(|own| host.eq_ignore_ascii_case(own))
    }
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    // The page needs only its own files, and no other page may embed it.
    let policy = "default-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'";
    answer.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    with_type(answer, "text/plain; charset=utf-8")
}

fn with_type(mut answer: Answer, kind: &'static str) -> Answer {
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

fn describe_metrics() {
    describe_gauge!(
        "inkfast_cluster_problems",
        "Problems listed in /status; 1 if the status cannot be read"
    );
    describe_gauge!("inkfast_cluster_bookies", "Bookies that are running or still have ledgers");
    describe_gauge!("inkfast_cluster_writable_bookies", "Bookies that accept writes");
    describe_gauge!("inkfast_cluster_ledgers_lacking_copies", "Under-replicated ledgers");
    describe_gauge!(
        "inkfast_cluster_missing_bytes",
        "Upper bound on the bytes that bookies must fetch to catch up, excluding open ledgers"
    );
    describe_gauge!("inkfast_build_info", "Always 1, with the label version");
    describe_gauge!(
        "inkfast_certificate_end_timestamp_seconds",
        "Expiry of the daemon's certificate, in Unix time"
    );
    describe_gauge!(
        "inkfast_suspended_seconds",
        "Total time for which the process was suspended or starved of CPU"
    );
}
