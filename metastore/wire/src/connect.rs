//! Connects to a process that may have several addresses.

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{Connection, Endpoint, Error, Target, dialer::Dialer};

/// How long a caller waits for a connection, over all addresses. The handshakes continue after that.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// How long an address is tried alone before the next one is tried as well.
const ADDRESS_HEAD_START: Duration = Duration::from_millis(200);

/// The most addresses that are tried: of the target, and of each host name.
const ADDRESSES_MAX: usize = 8;

/// Tries the target's addresses one after the other, a little apart, and returns the first
/// connection. If all fail, returns the error that explains most.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    target: &Target,
    dialer: &Dialer,
) -> Result<Connection, Error> {
    let deadline = Instant::now() + CONNECT_DEADLINE;
    let Target { role, instance, .. } = *target;
    let attempts = target.addresses.iter().cloned().map(|host_port| {
        let endpoint = endpoint.clone();
        let dialer = dialer.clone();
        async move {
            // The IP addresses of one host name race each other, as the host names do.
            let addresses = endpoint.resolver().resolve_until(deadline, &host_port).await?;
            first_connection(addresses.into_iter().map(|address| {
                let connecting = dialer.clone().connect(endpoint.clone(), address, role, instance);
                let host_port = host_port.clone();
                async move { with_deadline(deadline, &host_port, connecting).await }
            }))
            .await
        }
    });

    let connection = first_connection(attempts).await?;
    // The handshakes with the other addresses would otherwise continue in the background.
    dialer.clear();
    Ok(connection)
}

/// Starts the attempts a little apart, and returns the first connection.
///
/// If all fail, returns the error that explains most.
async fn first_connection<F>(attempts: impl Iterator<Item = F>) -> Result<Connection, Error>
where
    F: Future<Output = Result<Connection, Error>> + Send + 'static,
{
    let mut running = JoinSet::new();
    let mut start_at = Instant::now();
    for attempt in attempts.take(ADDRESSES_MAX) {
        running.spawn(async move {
            sleep_until(start_at).await;
            attempt.await
        });
        start_at += ADDRESS_HEAD_START;
    }

    // This error has the lowest rank, so the error of any attempt replaces it.
    let mut best_error = Error::Unreachable {
        address: "the peer".into(),
        why: "no address is configured; specify at least one".into(),
    };
    while let Some(outcome) = running.join_next().await {
        match outcome {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => {
                if explanation_rank(&error) >= explanation_rank(&best_error) {
                    best_error = error;
                }
            }
            Err(_panicked_or_cancelled) => {}
        }
    }
    Err(best_error)
}

/// Ranks errors by how much they explain: a peer's response most, a timeout least.
fn explanation_rank(error: &Error) -> u8 {
    match error {
        Error::Refused { .. } | Error::WrongPeer { .. } => 2,
        Error::TimedOut { .. } | Error::Unreachable { .. } => 0,
        _ => 1,
    }
}

async fn with_deadline<T>(
    deadline: Instant,
    host_port: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout_at(deadline, work).await.map_err(|_| Error::TimedOut {
        what: format!("connecting to {host_port} (limit {CONNECT_DEADLINE:?})"),
    })?
}
