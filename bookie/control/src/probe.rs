//! The health probe of a bookie.

use inkfast::internal::{Connections, refusal, unreachable};
use inkfast_catalog::Registration;
use inkfast_protocol::messages::{DISK_PROBE_TIMEOUT, Probe, ProbeResult, kind};
use inkfast_protocol::{BookieId, Refusal};
use inkfast_wire::{Frame, Role};

/// Has a bookie test its disks, and returns why its replicas may be unavailable.
///
/// Makes a new connection, as a new client would: an existing one proves nothing about the bookie's present
/// address and certificate.
pub(crate) async fn run(
    connections: &Connections,
    bookie: BookieId,
    registration: &Registration,
) -> Result<ProbeResult, Refusal> {
    let registered = || ProbeResult { faults: registration.warnings.clone(), has_mirror: false };
    if is_refused_by(connections, registration) {
        return Ok(registered());
    }
    let connection = connections.connect_anew(bookie, registration).await?;
    let deadline = DISK_PROBE_TIMEOUT + connections.deadlines().add;
    let response = connection.request(Frame::message(kind::PROBE, &Probe {}), deadline).await;
    connection.close("the probe has ended");
    let response = response.map_err(unreachable)?;
    if response.kind == kind::PROBE_RESULT {
        return response.decode().map_err(unreachable);
    }
    match refusal(&response) {
        // A bookie of an earlier release has registered what it knows.
        Refusal::BadRequest(_) => Ok(registered()),
        refusal => Err(refusal),
    }
}

/// Probes a bookie at its last known registration, also while the metastore is unavailable.
pub(crate) async fn registered(
    connections: &Connections,
    bookie: BookieId,
) -> Result<ProbeResult, Refusal> {
    run(connections, bookie, &connections.registration(bookie).await?).await
}

/// Returns whether this process is a metastore member, and the bookie is of a release that admits none.
pub(crate) fn is_refused_by(connections: &Connections, registration: &Registration) -> bool {
    connections.role() == Role::Metastore && registration.release.is_none()
}
