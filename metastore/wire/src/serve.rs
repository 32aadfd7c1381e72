//! Accepts connections and serves their streams.

use std::{
    future::{pending, ready},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, interval, timeout_at},
};

use crate::{
    ClientLimits, DEFAULT_MAX_CLIENTS, Endpoint, Error, Peer, Stream,
    admission::{ConnectionLimits, Handshake, Handshakes, Slot},
    certificate_state::now_ms,
    error::{CLOSE_BUSY, CLOSE_REFUSED},
    handshake::{self, HANDSHAKE_DEADLINE},
    quic_config::{FIRST_STREAMS_MAX, STREAMS_MAX},
    refusals::{RefusalLog, certificate_refusal},
};

/// How long a client may take for its hello after TLS, in addition to four round trips.
const HELLO_DEADLINE: Duration = Duration::from_secs(2);

/// How often a server checks its certificate. Some CAs issue certificates for a few hours.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How often a warning about the certificate is repeated in the log.
const CERTIFICATE_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Handles the streams that clients open.
pub trait Service: Clone + Send + Sync + 'static {
    /// Returns the service for a new connection. Each of its streams gets a clone, so the result
    /// can hold per-connection state. The default is a clone of `self`.
    fn for_connection(&self) -> Self {
        self.clone()
    }

    /// Handles one stream, until either side closes it.
    ///
    /// Each stream has a task of its own. The future is dropped at any await point when the
    /// connection is lost or the endpoint is closed. Work that must complete belongs in another
    /// task.
    fn serve(&self, peer: Arc<Peer>, stream: Stream) -> impl Future<Output = ()> + Send;

    /// Decides whether to serve a peer, before its first stream is accepted. An error closes the
    /// connection with that reason. A [denial](crate::denied) is recorded in the audit log. The default
    /// admits every peer.
    fn admit(&self, _peer: &Peer) -> impl Future<Output = Result<(), String>> + Send {
        ready(Ok(()))
    }

    /// Runs for the lifetime of a connection. When the future resolves, no further stream is
    /// accepted, and the connection is closed with the returned reason. The default never resolves.
    fn accompany(&self, _peer: Arc<Peer>) -> impl Future<Output = String> + Send {
        pending()
    }
}

/// Accepts connections and passes their streams to `service`, until the endpoint is closed or the
/// future is dropped.
///
/// A client that sends garbage or stalls loses its stream or connection, without affecting other
/// clients. At most [`DEFAULT_MAX_CLIENTS`] client connections are served at a time; further ones
/// are refused. Other roles and health checks do not count towards this limit. Concurrent handshakes are limited too,
/// in total and per address.
///
/// Logs a daily warning while this process's certificate [needs attention](crate::CertificateState).
pub async fn serve<S: Service>(endpoint: Endpoint, service: S) {
    serve_with(endpoint, service, DEFAULT_MAX_CLIENTS).await;
}

/// Like [`serve`], with other limits on client connections. Refusals name the option
/// `--max-clients` or `--max-clients-per-name`.
pub async fn serve_with<S: Service>(
    endpoint: Endpoint,
    service: S,
    clients: impl Into<ClientLimits>,
) {
    let limits = Arc::new(ConnectionLimits::new(clients.into()));
    let handshakes = Handshakes::default();
    let refusals = Arc::new(RefusalLog::default());
    let mut connections = JoinSet::new();
    let mut certificate_check = interval(CERTIFICATE_CHECK_INTERVAL);
    let mut certificate_warnings = LoggedWarnings { warnings: Vec::new(), at: Instant::now() };

    loop {
        let incoming = tokio::select! {
            incoming = endpoint.accept() => incoming,
            // Joining frees the task of a connection that has closed.
            Some(_) = connections.join_next() => continue,
            _ = certificate_check.tick() => {
                warn_of_certificate(&endpoint, &mut certificate_warnings);
                continue;
            }
        };
        // `None` means that the endpoint is closed.
        let Some(incoming) = incoming else { return };

        let address = incoming.remote_address();
        // An address is validated once the client has proved that it receives packets there. The others may be forged,
        // so they share a few handshake slots.
        let validated_ip = incoming.remote_address_validated().then(|| address.ip());
        match handshakes.begin(validated_ip) {
            Some(handshake_slot) => {
                let endpoint = endpoint.clone();
                let service = service.for_connection();
                let limits = limits.clone();
                let refusals = refusals.clone();
                let serving =
                    serve_connection(endpoint, incoming, service, handshake_slot, limits, refusals);
                connections.spawn(serving);
            }
            None if validated_ip.is_none() => {
                // Ask the client to prove its address. This fails only for an address that is validated already.
                let _ = incoming.retry();
            }
            None => {
                tracing::info!(%address, "connection refused: too many handshakes");
                incoming.refuse();
            }
        }
    }
}

/// The warnings about the certificate that were logged last.
struct LoggedWarnings {
    warnings: Vec<String>,
    at: Instant,
}

/// Logs the warnings about this process's certificate if they are new, or due to be repeated.
fn warn_of_certificate(endpoint: &Endpoint, last_logged: &mut LoggedWarnings) {
    let warnings = endpoint.identity().certificate_state().warnings(now_ms());
    if warnings == last_logged.warnings && last_logged.at.elapsed() < CERTIFICATE_WARNING_INTERVAL {
        return;
    }
    for warning in &warnings {
        tracing::warn!(name = %endpoint.name(), "the certificate of this process {warning}");
    }
    *last_logged = LoggedWarnings { warnings, at: Instant::now() };
}

/// Completes the handshake, asks the service to admit the peer, and serves each stream in a task until the connection
/// closes.
async fn serve_connection<S: Service>(
    endpoint: Endpoint,
    incoming: quinn::Incoming,
    service: S,
    handshake_slot: Handshake,
    limits: Arc<ConnectionLimits>,
    refusals: Arc<RefusalLog>,
) {
    let address = incoming.remote_address();
    let (quinn, peer, _connection_slot) = match accept(&endpoint, incoming, &limits).await {
        Ok(accepted) => accepted,
        Err(Error::Refused { why, .. }) => return refusals.log(address, &why),
        // Clients begin several handshakes at a time, and continue with the first that succeeds.
        Err(error) => {
            tracing::debug!(%address, %error, "client disconnected during the handshake");
            return;
        }
    };
    drop(handshake_slot);

    let refuse = |why: String| {
        quinn.close(CLOSE_REFUSED, why.as_bytes());
        refusals.log_peer(&peer.name, address, &why);
    };
    tokio::select! {
        biased;
        admitted = service.admit(&peer) => if let Err(why) = admitted {
            return refuse(why);
        },
        _ = quinn.closed() => return,
    }
    tracing::debug!(%address, peer = %peer.name, "connection accepted");

    let frame_budget = limits.frame_budget(&peer.name);
    let mut streams = JoinSet::new();
    let mut streams_max = FIRST_STREAMS_MAX;
    // This future resolves, with a reason, when the service wants the connection closed.
    let mut closed_by_service = pin!(service.accompany(peer.clone()));
    let error = loop {
        tokio::select! {
            biased;
            why = &mut closed_by_service => return refuse(why),
            Some(_) = streams.join_next() => {}
            stream = quinn.accept_bi() => match stream {
                Ok(stream) => {
                    let service = service.clone();
                    let peer = peer.clone();
                    let stream = Stream::accepted(stream, quinn.remote_address()).with_budget(frame_budget.clone());
                    streams.spawn(async move { service.serve(peer, stream).await });
                    // Each permitted stream takes memory and time, so the limit doubles only once over half is used.
                    if streams.len() * 2 > streams_max as usize && streams_max < STREAMS_MAX {
                        streams_max *= 2;
                        quinn.set_max_concurrent_bi_streams(streams_max.into());
                    }
                }
                Err(error) => break error,
            },
        }
    };
    tracing::debug!(%address, peer = %peer.name, %error, "connection closed");
}

/// Completes TLS and the handshake. [`Error::Refused`] means that one side does not accept
/// the other one, and any other error that the client has given up.
async fn accept(
    endpoint: &Endpoint,
    incoming: quinn::Incoming,
    limits: &ConnectionLimits,
) -> Result<(quinn::Connection, Arc<Peer>, Slot), Error> {
    let timed_out = || Error::TimedOut { what: "the handshake".into() };
    let deadline = Instant::now() + HANDSHAKE_DEADLINE;
    let explain_failure = |error| match certificate_refusal(&error) {
        Some(why) => Error::refused_here(why),
        None => Error::connection_lost(error),
    };

    let connecting = incoming.accept_with(endpoint.server_config()).map_err(explain_failure)?;
    let connected = timeout_at(deadline, connecting).await.map_err(|_| timed_out())?;
    let quinn = connected.map_err(explain_failure)?;

    // After TLS, the client has only a short time for its `Hello`, because it occupies a handshake slot.
    // The round trip includes the time for which an overloaded machine leaves packets unread.
    let deadline = deadline.min(Instant::now() + HELLO_DEADLINE + 4 * quinn.rtt());
    match timeout_at(deadline, handshake::accept(endpoint, &quinn, limits)).await {
        Ok(accepted) => accepted.map(|(peer, slot)| (quinn, peer, slot)),
        Err(_) => {
            // Close as busy, so that the client retries. It would give up if all members refused it.
            quinn.close(CLOSE_BUSY, timed_out().to_string().as_bytes());
            Err(timed_out())
        }
    }
}
