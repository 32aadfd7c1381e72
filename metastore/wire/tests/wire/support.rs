//! Certificates, an echo service, and peers that use QUIC without this crate.

use std::{
    collections::BTreeSet,
    fs,
    net::Ipv4Addr,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use inkfast_wire::{
    CertificateAuthority, Endpoint, Error, Frame, Identity, Net, Peer, Remote, Role, ServerConfig,
    Service, Stream, Target, serve,
};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tempfile::TempDir;
use tokio::{
    net::UdpSocket,
    sync::{Notify, mpsc},
};
use uuid::Uuid;

pub(crate) const CLUSTER: Uuid = Uuid::from_u128(1);
pub(crate) const SERVER: Uuid = Uuid::from_u128(2);
pub(crate) const CLIENT: Uuid = Uuid::from_u128(3);
pub(crate) const STRANGER: Uuid = Uuid::from_u128(99);

/// Longer than any operation takes, even on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(20);

/// A directory with a cluster's authority and one identity for each role.
pub(crate) struct Certs {
    pub(crate) dir: TempDir,
}

impl Certs {
    pub(crate) fn new(cluster: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let authority = CertificateAuthority::open_or_create(dir.path(), cluster).unwrap();
        for role in Role::ALL {
            authority.issue(role, None).unwrap();
        }
        Self { dir }
    }

    pub(crate) fn identity(&self, role: Role) -> Identity {
        Identity::load(self.dir.path(), role, None).unwrap()
    }

    /// Issues a certificate with any DNS names, signed by the cluster's own authority.
    pub(crate) fn issue(
        &self,
        stem: &str,
        names: [&str; 2],
        change: impl FnOnce(&mut rcgen::CertificateParams),
    ) {
        let dir = self.dir.path();
        let key = fs::read_to_string(dir.join("ca.key")).unwrap();
        let mut authority = rcgen::CertificateParams::default();
        authority.distinguished_name = rcgen::DistinguishedName::new();
        authority.distinguished_name.push(rcgen::DnType::CommonName, "ca.main.inkfast");
        let issuer = rcgen::Issuer::new(authority, rcgen::KeyPair::from_pem(&key).unwrap());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let mut params = rcgen::CertificateParams::new(names.map(str::to_string)).unwrap();
        change(&mut params);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        fs::write(dir.join(format!("{stem}.pem")), certificate.pem()).unwrap();
        fs::write(dir.join(format!("{stem}.key")), key.serialize_pem()).unwrap();
    }

    /// Replaces the certificate of a role by one that is valid from the beginning of one year to that of
    /// another.
    pub(crate) fn issue_for_years(&self, role: &str, first: i32, last: i32) {
        let names = [format!("{role}.main.inkfast"), format!("{role}.{role}.main.inkfast")];
        self.issue(role, names.each_ref().map(String::as_str), |params| {
            params.not_before = rcgen::date_time_ymd(first, 1, 1);
            params.not_after = rcgen::date_time_ymd(last, 1, 1);
        });
    }

    pub(crate) fn client(&self) -> Endpoint {
        Endpoint::client(&Net::Os, &self.identity(Role::Client), CLIENT, Some(CLUSTER)).unwrap()
    }
}

/// Runs `openssl` in a directory. Returns false if there is none.
pub(crate) fn openssl(dir: &Path, args: &str) -> bool {
    let output = match Command::new("openssl").current_dir(dir).args(args.split(' ')).output() {
        Ok(output) => output,
        Err(error) => {
            eprintln!("skipped: openssl does not start: {error}");
            return false;
        }
    };
    assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    true
}

pub(crate) fn server(listen: &str) -> ServerConfig {
    ServerConfig {
        listen: listen.into(),
        instance: SERVER,
        cluster: CLUSTER,
        reset_key: [5; 64],
        roles: &[Role::Client, Role::Admin],
    }
}

/// Echoes frames, except for the kinds below.
#[derive(Clone, Default)]
pub(crate) struct EchoService {
    /// Receives the outcome of each stream.
    pub(crate) outcomes: Option<mpsc::UnboundedSender<Result<(), Error>>>,
    /// Releases a stream that waits because of `HOLD`.
    pub(crate) release: Arc<Notify>,
}

/// Answers with as many frames as the body has bytes, and finishes the stream.
pub(crate) const COUNT: u8 = 100;
/// Does not answer.
pub(crate) const IGNORE: u8 = 101;
/// Waits for `release`, then answers until the client stops the stream.
pub(crate) const HOLD: u8 = 105;
/// Panics.
pub(crate) const PANIC: u8 = 102;
/// Answers with half a frame, and finishes the stream.
pub(crate) const HALF: u8 = 103;
/// Answers with the client's name and instance id.
pub(crate) const IDENTIFY: u8 = 104;

impl Service for EchoService {
    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        let outcome = self.run(&peer, &mut stream).await;
        if let Some(outcomes) = &self.outcomes {
            let _ = outcomes.send(outcome);
        }
    }
}

impl EchoService {
    async fn run(&self, peer: &Peer, stream: &mut Stream) -> Result<(), Error> {
        let Stream { sender, receiver } = stream;
        while let Some(frame) = receiver.next().await? {
            match frame.kind {
                COUNT => {
                    for index in 0..frame.body.len() {
                        let body = frame.body.slice(index..);
                        sender.send(&Frame { kind: COUNT, body }).await?;
                    }
                    break;
                }
                IGNORE => {}
                HOLD => {
                    self.release.notified().await;
                    loop {
                        sender.send(&frame).await?;
                        // Sending does not wait before the window of 8 MiB is full. Without
                        // yielding, the runtime would not process the client's stop until then.
                        tokio::task::yield_now().await;
                    }
                }
                PANIC => panic!("requested by the client"),
                HALF => {
                    sender.send_encoded(&mut [frame.encode().slice(..7)]).await?;
                    break;
                }
                IDENTIFY => {
                    let body = format!("{} {}", peer.name, peer.instance).into();
                    sender.send(&Frame { kind: IDENTIFY, body }).await?;
                }
                _ => sender.send(&frame).await?,
            }
        }
        sender.finish();
        Ok(())
    }
}

/// Starts an echo service with the role of a metastore. Returns its endpoint and address.
pub(crate) async fn start(certs: &Certs) -> (Endpoint, String) {
    start_as(certs, server("127.0.0.1:0"), EchoService::default()).await
}

pub(crate) async fn start_as(
    certs: &Certs,
    server: ServerConfig,
    echo: EchoService,
) -> (Endpoint, String) {
    let identity = certs.identity(Role::Metastore);
    let endpoint = Endpoint::server(&Net::Os, &identity, server).await.unwrap();
    let address = endpoint.local_addr().to_string();
    tokio::spawn(serve(endpoint.clone(), echo));
    (endpoint, address)
}

/// Returns the target of the echo service at an address.
pub(crate) fn target(address: &str) -> Target {
    Target { role: Role::Metastore, instance: None, addresses: vec![address.into()] }
}

pub(crate) fn remote(endpoint: &Endpoint, address: &str) -> Remote {
    Remote::new(endpoint, target(address))
}

pub(crate) fn frame(kind: u8, body: &str) -> Frame {
    Frame { kind, body: body.to_string().into() }
}

/// Checks that the remote's peer answers.
pub(crate) async fn assert_answers(remote: &Remote) {
    let sent = frame(1, "ping");
    assert_eq!(remote.request(sent.clone(), LONG).await, Ok(sent));
}

/// The client's first message, written from the documentation.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(crate) version_min: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) version_max: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    pub(crate) cluster: Option<Vec<u8>>,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) instance: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(crate) expected_instance: Option<Vec<u8>>,
}

impl Hello {
    /// Returns a message that the server accepts.
    pub(crate) fn good() -> Self {
        Self {
            version_min: 3,
            version_max: 4,
            cluster: Some(CLUSTER.into_bytes().to_vec()),
            instance: CLIENT.into_bytes().to_vec(),
            expected_instance: None,
        }
    }
}

/// The server's answer, written from the documentation.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Welcome {
    #[prost(uint32, tag = "1")]
    pub(crate) version: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) cluster: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) instance: Vec<u8>,
    #[prost(string, optional, tag = "6")]
    pub(crate) release: Option<String>,
}

/// The files of a raw peer: one that uses QUIC without this crate.
pub(crate) struct RawFiles<'a> {
    pub(crate) ca: &'a Path,
    pub(crate) certificate: &'a Path,
    pub(crate) key: &'a Path,
}

fn raw_parts(
    files: &RawFiles<'_>,
) -> (rustls::RootCertStore, Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(files.ca).unwrap()).unwrap();
    let certificate = CertificateDer::from_pem_file(files.certificate).unwrap();
    (roots, vec![certificate], PrivateKeyDer::from_pem_file(files.key).unwrap())
}

/// Creates a raw client endpoint.
pub(crate) fn raw_client(files: &RawFiles<'_>, alpn: &str) -> quinn::Endpoint {
    let mut endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    endpoint.set_default_client_config(raw_client_config(files, alpn));
    endpoint
}

pub(crate) fn raw_client_config(files: &RawFiles<'_>, alpn: &str) -> quinn::ClientConfig {
    let (roots, chain, key) = raw_parts(files);
    let provider = Arc::new(inkfast_wire::crypto_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()))
}

/// Creates a raw server endpoint.
pub(crate) fn raw_server(certs: &Certs) -> quinn::Endpoint {
    let dir = certs.dir.path();
    let files = RawFiles {
        ca: &dir.join("ca.pem"),
        certificate: &dir.join("metastore.pem"),
        key: &dir.join("metastore.key"),
    };
    let (roots, chain, key) = raw_parts(&files);
    let provider = Arc::new(inkfast_wire::crypto_provider());
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots),
        provider.clone(),
    );
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![b"inkfast".to_vec()];
    let config = Arc::new(QuicServerConfig::try_from(config).unwrap());
    let config = quinn::ServerConfig::with_crypto(config);
    quinn::Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into()).unwrap()
}

/// Connects a raw client with a valid certificate, without the handshake that follows TLS. Keep the
/// endpoint as long as the connection.
pub(crate) async fn raw_connect(
    certs: &Certs,
    address: &str,
) -> (quinn::Endpoint, quinn::Connection) {
    let dir = certs.dir.path();
    let files = RawFiles {
        ca: &dir.join("ca.pem"),
        certificate: &dir.join("client.pem"),
        key: &dir.join("client.key"),
    };
    let endpoint = raw_client(&files, "inkfast");
    let connecting = endpoint.connect(address.parse().unwrap(), "metastore.main.inkfast").unwrap();
    let connection = connecting.await.unwrap();
    (endpoint, connection)
}

/// Sends bytes on a new stream and finishes it. Returns all bytes of the answer.
pub(crate) async fn raw_exchange(
    connection: &quinn::Connection,
    bytes: &[u8],
) -> Result<Vec<u8>, quinn::ReadToEndError> {
    let (mut sender, mut receiver) = connection.open_bi().await.unwrap();
    sender.write_all(bytes).await.unwrap();
    sender.finish().unwrap();
    receiver.read_to_end(1 << 20).await
}

/// Waits until the peer closes the connection. Returns its error code and reason.
pub(crate) async fn raw_closed(connection: &quinn::Connection) -> (u64, String) {
    match connection.closed().await {
        quinn::ConnectionError::ApplicationClosed(close) => {
            (close.error_code.into_inner(), String::from_utf8(close.reason.to_vec()).unwrap())
        }
        other => panic!("the peer did not close the connection: {other:?}"),
    }
}

/// Forwards datagrams between one client and a server.
pub(crate) struct UdpRelay {
    pub(crate) address: String,
    /// Whether to drop the packets of connections that existed when this was set.
    drops_known: Arc<AtomicBool>,
    /// Whether the server's packets are delayed, as by a full queue.
    is_congested: Arc<AtomicBool>,
}

impl UdpRelay {
    pub(crate) async fn start(server: &str) -> Self {
        let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let back = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        back.connect(server).await.unwrap();
        let relay = Self {
            address: front.local_addr().unwrap().to_string(),
            drops_known: Arc::default(),
            is_congested: Arc::default(),
        };
        let faults = [Arc::clone(&relay.drops_known), Arc::clone(&relay.is_congested)];
        tokio::spawn(forward(Arc::new(front), back, faults));
        relay
    }

    pub(crate) fn cut_connections(&self) {
        self.drops_known.store(true, Ordering::SeqCst);
    }

    pub(crate) fn congest(&self) {
        self.is_congested.store(true, Ordering::SeqCst);
    }
}

async fn forward(
    front: Arc<UdpSocket>,
    back: UdpSocket,
    [drops_known, is_congested]: [Arc<AtomicBool>; 2],
) {
    let mut from_client = vec![0; 1 << 16];
    let mut from_server = vec![0; 1 << 16];
    let mut client = None;
    let mut known = BTreeSet::new();
    let mut is_forwarded = |datagram: &[u8]| {
        // Packets of an established connection have a short header: the first bit is 0, and the
        // connection id of 8 bytes follows the first byte (RFC 9000, section 17.3).
        let connection = (datagram[0] & 0x80 == 0).then(|| datagram[1..9].to_vec());
        let Some(connection) = connection else { return true };
        if drops_known.load(Ordering::SeqCst) {
            return !known.contains(&connection);
        }
        known.insert(connection);
        true
    };
    loop {
        tokio::select! {
            Ok((bytes, from)) = front.recv_from(&mut from_client) => {
                client = Some(from);
                if is_forwarded(&from_client[..bytes]) {
                    back.send(&from_client[..bytes]).await.unwrap();
                }
            }
            Ok(bytes) = back.recv(&mut from_server) => {
                if let Some(client) = client
                    && is_forwarded(&from_server[..bytes])
                {
                    if is_congested.load(Ordering::SeqCst) {
                        tokio::spawn(send_late(Arc::clone(&front), from_server[..bytes].to_vec(), client));
                    } else {
                        front.send_to(&from_server[..bytes], client).await.unwrap();
                    }
                }
            }
        }
    }
}

async fn send_late(socket: Arc<UdpSocket>, datagram: Vec<u8>, to: std::net::SocketAddr) {
    tokio::time::sleep(Duration::from_millis(200)).await;
    socket.send_to(&datagram, to).await.unwrap();
}
