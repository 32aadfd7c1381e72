//! The health probe of a bookie.
//!
//! A *refusal* is any error of a request to a bookie, including a timeout.

use inkfast::internal::{Connections, refusal, unreachable};
use inkfast_catalog::Registration;
use inkfast_protocol::messages::{DISK_PROBE_TIMEOUT, Probe, ProbeResult, kind};
use inkfast_protocol::{BookieId, Refusal};
use inkfast_wire::{Connection, Frame};
use tokio::time::{Duration, timeout};

/// How long a bookie that is not registered has to accept a connection. It is usually down.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// What a bookie is asked about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    Faults,
    FaultsAndExceptions,
}

/// Has a bookie test its disks and verify the metastore's history, and returns why its replicas may be unavailable.
///
/// Makes a new connection, as a new client would: an existing one proves nothing about the bookie's present
/// address and certificate.
pub(crate) async fn run(
    connections: &Connections,
    bookie: BookieId,
    registration: &Registration,
    question: Question,
) -> Result<ProbeResult, Refusal> {
    let connection = connections.connect_anew(bookie, registration).await?;
    let lists_exceptions = question == Question::FaultsAndExceptions;
    ask(connections, connection, Probe { verifies_history: true, lists_exceptions }).await
}

/// Sends a probe on a connection, and closes the connection afterwards.
async fn ask(
    connections: &Connections,
    connection: Connection,
    probe: Probe,
) -> Result<ProbeResult, Refusal> {
    // The bookie gets the time for its disk test, plus that of an ordinary write request.
    let deadline = DISK_PROBE_TIMEOUT + connections.deadlines().add;
    let response = connection.request(Frame::message(kind::PROBE, &probe), deadline).await;
    connection.close("the probe has ended");

    let response = response.map_err(unreachable)?;
    match response.kind {
        kind::PROBE_RESULT => response.decode().map_err(unreachable),
        _ => Err(refusal(&response)),
    }
}

/// Probes a bookie at its last known registration, also while the metastore is unavailable.
pub(crate) async fn registered(
    connections: &Connections,
    bookie: BookieId,
) -> Result<ProbeResult, Refusal> {
    let registration = connections.registration(bookie).await?;
    ask(connections, connections.connect_anew(bookie, &registration).await?, Probe::default()).await
}

/// Asks a bookie that is not registered why. Returns none unless it responds at its last address.
pub(crate) async fn unregistered(
    connections: &Connections,
    bookie: BookieId,
    last_registration: &Registration,
) -> Option<String> {
    let connecting = timeout(CONNECT_TIMEOUT, connections.connect_anew(bookie, last_registration));
    let Ok(Ok(connection)) = connecting.await else { return None };

    // The field `metastore` has the outcomes of the bookie's last requests to the metastore.
    Some(match ask(connections, connection, Probe::default()).await {
        Ok(result) => result.metastore,
        Err(refusal) => refusal.to_string(),
    })
}
