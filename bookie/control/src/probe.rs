//! The health probe of a bookie.

use inkfast::internal::{Connections, refusal, unreachable};
use inkfast_catalog::Registration;
use inkfast_protocol::messages::{DISK_PROBE_TIMEOUT, Probe, ProbeResult, kind};
use inkfast_protocol::{BookieId, Refusal};
use inkfast_wire::Frame;

/// Has a bookie test its disks, and returns why its replicas may be unavailable.
///
/// Makes a new connection, as a new client would: an existing one proves nothing about the bookie's present
/// address and certificate.
pub(crate) async fn run(
    connections: &Connections,
    bookie: BookieId,
    registration: &Registration,
) -> Result<ProbeResult, Refusal> {
    let connection = connections.connect_anew(bookie, registration).await?;
    let deadline = DISK_PROBE_TIMEOUT + connections.deadlines().add;
    let response = connection.request(Frame::message(kind::PROBE, &Probe {}), deadline).await;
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
    run(connections, bookie, &connections.registration(bookie).await?).await
}
