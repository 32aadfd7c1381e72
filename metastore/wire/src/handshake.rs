//! The first exchange on a connection: both sides check versions, cluster and instance.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use quinn::Connecting;
use rustls::pki_types::CertificateDer;
use uuid::Uuid;

use crate::{
    Connection, Endpoint, Error, Frame, Peer, PeerName, Role, Stream,
    admission::{ConnectionLimits, Slot},
    cluster::Origin,
    error::{CLOSE_BUSY, CLOSE_REFUSED},
    net::canonical,
    proto::{Hello, Welcome},
};

/// The protocol versions that this release supports. A connection uses the highest version that
/// both sides support: [`Peer::version`].
pub const PROTOCOL_VERSIONS: RangeInclusive<u32> = 4..=4;

/// The releases that speak a supported version of the protocol, but whose servers lack features that clients rely on.
const UNSUPPORTED_RELEASES: [&str; 2] = ["0.1.6", "0.1.7"];

/// What to do about a peer from before the previous release.
const UPGRADE_ADVICE: &str = "first upgrade all daemons and programs to 0.1.8, or else stop them all, and start them \
                              with the new release";

/// The cluster id of a metastore member that waits for a cluster. Such a member accepts only clients with this id, and
/// tells all others what it waits for.
pub const NO_CLUSTER: Uuid = Uuid::nil();

const WAITS_FOR_CLUSTER: &str = "the member is empty, and waits to join a cluster, or for `inkfast metastore init` to create one; if its disk is missing, mount that, and if a cluster has lost its members, run `inkfast metastore recover`";

/// How long TLS and the handshake may take together, on either side.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

const KIND_HELLO: u8 = 1;
const KIND_WELCOME: u8 = 2;

/// Completes a connection that this process opens: TLS, then the handshake.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    connecting: Connecting,
    expected_instance: Option<Uuid>,
) -> Result<Connection, Error> {
    let address = canonical(connecting.remote_address()).to_string();
    let explain_failure =
        |error| Error::connecting_failed(&address, error, endpoint.certificate_ends_at_ms());
    let quinn = connecting.await.map_err(explain_failure)?;

    let welcome = match exchange_hello(endpoint, &quinn, expected_instance).await {
        Ok(welcome) => welcome,
        Err(error) => {
            // A server that rejects us closes the connection, and its reason explains more than
            // the broken stream.
            let reason = quinn.close_reason();
            return Err(reason.map_or(error, explain_failure));
        }
    };

    match check_welcome(endpoint, &quinn, &welcome, expected_instance) {
        Ok((peer, origin)) => Ok(Connection::new(quinn, peer, origin, welcome.release())),
        Err(why) => {
            quinn.close(CLOSE_REFUSED, why.as_bytes());
            Err(Error::WrongPeer { address, why })
        }
    }
}

/// Sends our `Hello`, and returns the server's `Welcome` without checking it.
async fn exchange_hello(
    endpoint: &Endpoint,
    quinn: &quinn::Connection,
    expected_instance: Option<Uuid>,
) -> Result<Welcome, Error> {
    let hello = Hello {
        version_min: *PROTOCOL_VERSIONS.start(),
        version_max: *PROTOCOL_VERSIONS.end(),
        cluster: endpoint.cluster().map(encode_uuid),
        instance: encode_uuid(endpoint.instance()),
        expected_instance: expected_instance.map(encode_uuid),
        is_health_check: endpoint.is_health_check(),
    };

    let mut stream = Stream::new(quinn.open_bi().await.map_err(Error::connection_lost)?);
    stream.sender.send(&Frame::message(KIND_HELLO, &hello)).await?;
    stream.sender.finish();
    receive(&mut stream, KIND_WELCOME).await
}

/// Receives one message of the handshake.
async fn receive<M: prost::Message + Default>(
    stream: &mut Stream,
    expected_kind: u8,
) -> Result<M, Error> {
    match stream.receiver.next().await? {
        Some(frame) if frame.kind == expected_kind => frame.decode(),
        Some(frame) => {
            let why =
                format!("frame of kind {} in the handshake, expected {expected_kind}", frame.kind);
            Err(Error::malformed(why))
        }
        None => Err(Error::malformed("handshake without a frame")),
    }
}

/// Checks that the server is the expected one. The error is the reason for closing the connection.
fn check_welcome(
    endpoint: &Endpoint,
    quinn: &quinn::Connection,
    welcome: &Welcome,
    expected_instance: Option<Uuid>,
) -> Result<(Peer, Origin), String> {
    let name = certified_name(quinn)?;
    let version = welcome.version;
    if !PROTOCOL_VERSIONS.contains(&version) {
        return Err(format!("the server chose protocol version {version}, which was not offered"));
    }
    let release = welcome.release();
    if UNSUPPORTED_RELEASES.contains(&release) {
        return Err(format!(
            "the server runs release {release}, which is too old: {UPGRADE_ADVICE}"
        ));
    }

    let instance = decode_uuid(&welcome.instance)?;
    if let Some(expected) = expected_instance
        && expected != instance
    {
        return Err(format!("the server has the instance id {instance}, expected {expected}"));
    }

    // The cluster is checked last, because an endpoint without a cluster id adopts that of a server which has passed
    // all other checks.
    let origin = Origin {
        cluster: decode_uuid(&welcome.cluster)?,
        is_metastore: name.role == Role::Metastore,
        generation: welcome.generation,
        newest: welcome.newest_generation,
    };
    endpoint.check_origin(&origin)?;
    Ok((Peer { name, instance, version }, origin))
}

/// Completes the handshake on a connection that this process has accepted. Closes the connection
/// with a reason if it rejects the client. Returns the client, and its connection slot.
pub(crate) async fn accept(
    endpoint: &Endpoint,
    quinn: &quinn::Connection,
    limits: &ConnectionLimits,
) -> Result<(Arc<Peer>, Slot), Error> {
    let refuse = |code, why: String| {
        quinn.close(code, why.as_bytes());
        Error::refused_here(why)
    };

    let name = certified_name(quinn).map_err(|why| refuse(CLOSE_REFUSED, why))?;
    let stream = quinn.accept_bi().await.map_err(Error::connection_lost)?;
    // Even a partly received `Hello` counts towards the memory limit of the client's certificate.
    let mut stream = Stream::new(stream).with_budget(limits.frame_budget(&name));
    let received = receive::<Hello>(&mut stream, KIND_HELLO).await;
    let hello = received.map_err(|error| refuse(CLOSE_REFUSED, error.to_string()))?;

    if endpoint.cluster() == Some(NO_CLUSTER) && hello.cluster != Some(encode_uuid(NO_CLUSTER)) {
        if matches!(name.role, Role::Bookie | Role::Metastore)
            && let Some(Ok(cluster)) = hello.cluster.as_ref().map(|cluster| decode_uuid(cluster))
        {
            let address = canonical(quinn.remote_address()).ip();
            endpoint.note_seeker(format!(
                "a {} at {address} belongs to the cluster {cluster}",
                name.role
            ));
        }
        // The client retries after this code. The refusal is expected, so it is not reported as one here.
        quinn.close(CLOSE_BUSY, WAITS_FOR_CLUSTER.as_bytes());
        return Err(Error::lost(WAITS_FOR_CLUSTER));
    }
    if endpoint.cluster() != Some(NO_CLUSTER) && hello.cluster == Some(encode_uuid(NO_CLUSTER)) {
        // This is how a client finds out that a member does not wait, so it is not reported either.
        let why = "the member belongs to a cluster";
        quinn.close(CLOSE_REFUSED, why.as_bytes());
        return Err(Error::lost(why));
    }
    let (peer, cluster) =
        check_hello(endpoint, name, &hello).map_err(|why| refuse(CLOSE_REFUSED, why))?;
    let slot = limits
        .take_slot(&peer.name, hello.is_health_check)
        .map_err(|why| refuse(CLOSE_BUSY, why))?;

    let welcome = Welcome {
        version: peer.version,
        cluster: encode_uuid(cluster),
        instance: encode_uuid(endpoint.instance()),
        generation: endpoint.own_generation(),
        newest_generation: endpoint.announced_generation(),
        release: Some(env!("CARGO_PKG_VERSION").to_owned()),
    };
    stream.sender.send(&Frame::message(KIND_WELCOME, &welcome)).await?;
    stream.sender.finish();
    Ok((Arc::new(peer), slot))
}

/// Checks a client, and returns it with our cluster's id. The error is the reason for rejecting it.
fn check_hello(endpoint: &Endpoint, name: PeerName, hello: &Hello) -> Result<(Peer, Uuid), String> {
    let server_name = endpoint.name();
    if name.cluster != server_name.cluster {
        return Err(format!(
            "the certificate of {name} is not for the cluster {}",
            server_name.cluster
        ));
    }
    if !endpoint.roles().contains(&name.role) {
        return Err(format!("the role {} may not connect to a {}", name.role, server_name.role));
    }

    let offered_versions = hello.version_min..=hello.version_max;
    let version = common_version(&offered_versions, &PROTOCOL_VERSIONS)?;

    // A client that does not know its cluster's id yet sends none.
    let client_cluster = hello.cluster.as_deref().map(decode_uuid).transpose()?;
    let cluster = endpoint.cluster().ok_or("the server does not know its cluster id yet")?;
    if let Some(client_cluster) = client_cluster
        && client_cluster != cluster
    {
        return Err(format!(
            "the client belongs to cluster {client_cluster}, the server to {cluster}"
        ));
    }

    // The instance id identifies a server's data, so it reveals another server at the expected one's address.
    let instance = endpoint.instance();
    let expected_instance = hello.expected_instance.as_deref().map(decode_uuid).transpose()?;
    if let Some(expected) = expected_instance
        && expected != instance
    {
        return Err(format!("the server has the instance id {instance}, expected {expected}"));
    }
    Ok((Peer { name, instance: decode_uuid(&hello.instance)?, version }, cluster))
}

/// Returns the highest version that both sides speak.
fn common_version(
    client_versions: &RangeInclusive<u32>,
    server_versions: &RangeInclusive<u32>,
) -> Result<u32, String> {
    // For 1..=3 and 2..=5, this is 3. For 1..=1 and 2..=5, it is 1, which the server does not speak.
    let highest = *client_versions.end().min(server_versions.end());
    if client_versions.contains(&highest) && server_versions.contains(&highest) {
        return Ok(highest);
    }
    let advice =
        if highest < *server_versions.start() { UPGRADE_ADVICE } else { "upgrade the server" };
    Err(format!(
        "no common protocol version: the client supports {client_versions:?}, the server {server_versions:?}; {advice}"
    ))
}

/// Reads the peer's name from its certificate, which TLS has verified.
fn certified_name(quinn: &quinn::Connection) -> Result<PeerName, String> {
    let chain = quinn
        .peer_identity()
        .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok())
        .ok_or("the peer has no certificate")?;
    PeerName::of_certificate(chain.first().ok_or("the peer has no certificate")?)
}

fn encode_uuid(id: Uuid) -> Vec<u8> {
    id.into_bytes().to_vec()
}

fn decode_uuid(bytes: &[u8]) -> Result<Uuid, String> {
    Uuid::from_slice(bytes).map_err(|_| format!("id of {} bytes, expected 16", bytes.len()))
}
