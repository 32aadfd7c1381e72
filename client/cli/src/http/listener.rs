//! Accepts connections. A new connection is always served: at the limit, it replaces the one that has gone longest
//! without a request. So idle and slow clients cannot starve the probes.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::routes::Routes;

/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 128;
/// How long a connection may last.
const CONNECTION_DEADLINE: Duration = Duration::from_secs(300);

struct Connection {
    task: AbortHandle,
    /// When the connection was accepted, or its last request arrived.
    used_at: Arc<Mutex<Instant>>,
}

/// Serves each connection in a task of its own. Dropping the future closes them all.
pub(super) async fn serve(listener: TcpListener, routes: Arc<Routes>) {
    let mut tasks = JoinSet::new();
    let mut connections = Vec::<Connection>::new();
    let mut backoff = Backoff::from_millis(100, 2000);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                backoff.wait().await;
                continue;
            }
        };
        backoff.reset();

        // Forget the connections that have ended.
        while tasks.try_join_next().is_some() {}
        connections.retain(|connection| !connection.task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            // Close the connection that has gone longest without a request.
            connections.sort_by_cached_key(|connection| *connection.used_at.lock());
            connections.remove(0).task.abort();
            // An abort takes effect later. Wait until a task has ended, so that open sockets cannot pile up.
            tasks.join_next().await;
        }

        let used_at = Arc::new(Mutex::new(Instant::now()));
        let served = serve_connection(stream, peer, Arc::clone(&routes), Arc::clone(&used_at));
        connections.push(Connection { task: tasks.spawn(served), used_at });
    }
}

/// Responds to the requests of one connection, until it closes or reaches its deadline. Sets `used_at` at each request,
/// so that the listener can tell which connection has been idle longest.
async fn serve_connection(
    stream: TcpStream,
    peer: SocketAddr,
    routes: Arc<Routes>,
    used_at: Arc<Mutex<Instant>>,
) {
    let respond = |request| {
        *used_at.lock() = Instant::now();
        let routes = Arc::clone(&routes);
        async move { Ok::<_, Infallible>(routes.respond(&request, peer).await) }
    };

    let mut http = http1::Builder::new();
    // Hyper needs a timer to enforce its timeout for reading the headers.
    http.timer(TokioTimer::new());
    let served = http.serve_connection(TokioIo::new(stream), service_fn(respond));
    // The result is ignored: a disconnect, invalid HTTP and the deadline all just end this connection.
    let _ = timeout(CONNECTION_DEADLINE, served).await;
}
