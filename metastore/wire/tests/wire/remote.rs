//! Connecting to a process, and connecting again after an outage or a restart.

use std::{
    collections::BTreeSet,
    net::UdpSocket,
    sync::{Arc, Weak, mpsc::channel},
    time::Duration,
};

use inkfast_wire::{
    Endpoint, Error, Net, Peer, Remote, Role, ServerConfig, Service, Stream, Target,
};
use tokio::{runtime::Runtime, sync::mpsc, task::JoinSet, time::Instant};

use crate::support::{
    CLIENT, CLUSTER, Certs, EchoService, IGNORE, LONG, SERVER, STRANGER, UdpRelay, assert_answers,
    frame, remote, server, start, start_as, target,
};

/// Returns an address that never answers, as long as the socket is kept.
fn dead_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test]
async fn callers_share_one_connection() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    let mut callers = JoinSet::new();
    for _ in 0..10 {
        let remote = remote.clone();
        callers.spawn(async move { remote.connection().await.unwrap() });
    }
    let connections = callers.join_all().await;
    connections[0].close("test");
    assert!(connections.iter().all(|connection| connection.is_closed()));
}

#[tokio::test]
async fn lost_connection_is_replaced_on_the_next_request() {
    let certs = Certs::new("main");
    let (first, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    assert_answers(&remote).await;
    first.close("a restart").await;
    // The address is free at once, though `first` still exists and its tasks have only just ended.
    let (_second, _) = restart(&certs, &address).await;
    assert_answers(&remote).await;
}

async fn restart(certs: &Certs, address: &str) -> (Endpoint, String) {
    let identity = certs.identity(Role::Metastore);
    let endpoint = Endpoint::server(&Net::Os, &identity, server(address)).await.unwrap();
    tokio::spawn(inkfast_wire::serve(endpoint.clone(), EchoService::default()));
    (endpoint, address.to_string())
}

/// A server in its own runtime. Dropping it is like a crash: its clients are not notified.
struct IsolatedServer {
    runtime: Option<Runtime>,
    address: String,
}

impl IsolatedServer {
    fn start(certs: &Certs, server: ServerConfig) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let (sender, receiver) = channel();
        let identity = certs.identity(Role::Metastore);
        runtime.spawn(async move {
            // This waits for the port, which is in use until the tasks of the crashed server have been dropped.
            let endpoint = Endpoint::server(&Net::Os, &identity, server).await.unwrap();
            sender.send(endpoint.local_addr().to_string()).unwrap();
            inkfast_wire::serve(endpoint, EchoService::default()).await;
        });
        let address = receiver.recv_timeout(LONG).unwrap();
        Self { runtime: Some(runtime), address }
    }
}

impl Drop for IsolatedServer {
    fn drop(&mut self) {
        // The server must be gone before a test's paused clock runs ahead. Only a thread outside of a runtime can wait
        // for that.
        let runtime = self.runtime.take();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
    }
}

#[tokio::test]
async fn restart_of_a_crashed_peer_is_noticed_at_once() {
    let certs = Certs::new("main");
    let first = IsolatedServer::start(&certs, server("127.0.0.1:0"));
    let address = first.address.clone();
    let remote = remote(&certs.client(), &address);
    let connection = remote.connection().await.unwrap();
    assert_answers(&remote).await;
    drop(first);
    assert!(!connection.is_closed());
    let _second = IsolatedServer::start(&certs, server(&address));
    let error = connection.request(frame(1, "x"), LONG).await.unwrap_err();
    // Without the stateless reset, the error would name the idle timeout.
    let why = "the peer has restarted, or has dropped the connection after a timeout".into();
    assert_eq!(error, Error::Lost { why });
    assert_answers(&remote).await;
}

#[tokio::test]
async fn another_instance_at_the_old_address_is_rejected() {
    let certs = Certs::new("main");
    let first = IsolatedServer::start(&certs, server("127.0.0.1:0"));
    let address = first.address.clone();
    let target = Target { instance: Some(SERVER), ..target(&address) };
    let remote = Remote::new(&certs.client(), target);
    assert_answers(&remote).await;
    drop(first);
    let with_new_data = ServerConfig { instance: STRANGER, reset_key: [6; 64], ..server(&address) };
    let _second = IsolatedServer::start(&certs, with_new_data);
    let connection = remote.connection().await.unwrap();
    connection.close("test");
    let error = remote.request(frame(1, "x"), LONG).await.unwrap_err();
    assert!(matches!(error, Error::Refused { .. }), "{error:?}");
}

#[tokio::test]
async fn crashed_peer_is_lost_after_the_idle_timeout() {
    let certs = Certs::new("main");
    let first = IsolatedServer::start(&certs, server("127.0.0.1:0"));
    let address = first.address.clone();
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    drop(first);
    tokio::time::pause();
    let began = Instant::now();
    let why = "the peer sent nothing until the idle timeout".into();
    assert_eq!(connection.closed().await, Error::Lost { why });
    assert!(began.elapsed() <= Duration::from_secs(8), "{:?}", began.elapsed());
}

/// Reports the peer of each stream, without keeping it alive.
#[derive(Clone)]
struct PeerObserver(mpsc::UnboundedSender<Weak<Peer>>);

impl Service for PeerObserver {
    async fn serve(&self, peer: Arc<Peer>, _stream: Stream) {
        self.0.send(Arc::downgrade(&peer)).unwrap();
    }
}

#[tokio::test]
async fn connection_closes_with_the_last_remote() {
    let certs = Certs::new("main");
    let identity = certs.identity(Role::Metastore);
    let server = Endpoint::server(&Net::Os, &identity, server("127.0.0.1:0")).await.unwrap();
    let (reports, mut peers) = mpsc::unbounded_channel();
    tokio::spawn(inkfast_wire::serve(server.clone(), PeerObserver(reports)));
    let client = certs.client();
    let remote = remote(&client, &server.local_addr().to_string());
    remote.request(frame(1, "x"), LONG).await.unwrap_err();
    let peer = peers.recv().await.unwrap();
    drop(remote);
    let ended = async {
        while peer.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LONG, ended).await.expect("the server should see the connection close");
}

#[tokio::test]
async fn silent_connection_is_replaced_if_another_one_succeeds() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let relay = UdpRelay::start(&address).await;
    let remote = remote(&certs.client(), &relay.address);
    let before = remote.connection().await.unwrap();
    assert_answers(&remote).await;
    relay.cut_connections();
    let error = before.request(frame(1, "x"), LONG).await.unwrap_err();
    // The remote closed it after it had a new one, long before the idle timeout.
    assert_eq!(error, Error::Lost { why: "closed by this process".into() });
    assert_answers(&remote).await;
}

/// A full queue can drop all packets of one connection for a moment. A replacement would discard its transfers.
#[tokio::test]
async fn silent_connection_gets_time_to_recover_on_a_full_link() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let relay = UdpRelay::start(&address).await;
    let remote = remote(&certs.client(), &relay.address);
    let before = remote.connection().await.unwrap();
    assert_answers(&remote).await;
    relay.congest();
    relay.cut_connections();
    let cut_at = Instant::now();
    before.request(frame(1, "x"), LONG).await.unwrap_err();
    // The silence takes 0.3 s, the new handshake at least 0.4 s, and the grace period 2 s.
    assert!(cut_at.elapsed() > Duration::from_millis(2700), "{:?}", cut_at.elapsed());
    assert_answers(&remote).await;
}

#[tokio::test]
async fn idle_connection_is_kept_alive() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    stream.sender.send(&frame(IGNORE, "")).await.unwrap();
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!connection.is_closed());
    stream.sender.send(&frame(1, "still there")).await.unwrap();
    assert_eq!(stream.receiver.next().await, Ok(Some(frame(1, "still there"))));
}

#[tokio::test(start_paused = true)]
async fn pauses_between_failed_attempts_grow() {
    let certs = Certs::new("main");
    // Connecting to port 0 fails at once.
    let remote = remote(&certs.client(), "127.0.0.1:0");
    let mut pauses = Vec::new();
    for _ in 0..10 {
        let began = Instant::now();
        let error = remote.connection().await.unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
        pauses.push(began.elapsed());
    }
    assert!(pauses[0] < Duration::from_millis(10), "{pauses:?}");
    assert!(pauses[1] <= Duration::from_millis(60), "{pauses:?}");
    assert!(pauses[9] >= Duration::from_millis(250), "{pauses:?}");
    assert!(pauses[9] <= Duration::from_millis(510), "{pauses:?}");
    tokio::time::sleep(Duration::from_secs(5)).await;
    let began = Instant::now();
    remote.connection().await.unwrap_err();
    assert!(began.elapsed() < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn attempts_that_time_out_are_repeated_without_long_pauses() {
    let certs = Certs::new("main");
    let (_socket, address) = dead_address();
    let remote = remote(&certs.client(), &address);
    for _ in 0..10 {
        let began = Instant::now();
        let error = remote.connection().await.unwrap_err();
        assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
        assert!(began.elapsed() <= Duration::from_millis(2060), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn handshakes_with_a_silent_address_back_off() {
    let certs = Certs::new("main");
    let (socket, address) = dead_address();
    socket.set_nonblocking(true).unwrap();
    let remote = remote(&certs.client(), &address);
    let (mut handshakes, mut datagram) = (BTreeSet::new(), [0; 2048]);
    for _ in 0..10 {
        remote.connection().await.unwrap_err();
        while socket.recv(&mut datagram).is_ok() {
            // The start of the destination connection id (RFC 9000, section 17.2).
            handshakes.insert(datagram[6..14].to_vec());
        }
    }
    assert!((9..=18).contains(&handshakes.len()), "{} in 20 s", handshakes.len());
}

#[tokio::test]
async fn working_address_is_found_behind_dead_ones() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let (_socket, dead) = dead_address();
    let other = ServerConfig { instance: STRANGER, ..server("127.0.0.1:0") };
    let (_other, other_address) = start_as(&certs, other, EchoService::default()).await;
    let addresses = vec![dead, "no.such.host.invalid:1".into(), other_address, address];
    let target = Target { role: Role::Metastore, instance: Some(SERVER), addresses };
    assert_answers(&Remote::new(&certs.client(), target)).await;
}

#[tokio::test]
async fn most_informative_error_is_returned() {
    let certs = Certs::new("main");
    let client = certs.client();
    let (_server, address) = start(&certs).await;
    let (_socket, dead) = dead_address();
    let target = |addresses: &[&str]| Target {
        role: Role::Metastore,
        instance: Some(STRANGER),
        addresses: addresses.iter().map(ToString::to_string).collect(),
    };
    for (addresses, text) in [
        (&[&dead, "no.such.host.invalid:1", address.as_str()][..], "refused by"),
        (&["127.0.0.1"], "expected host:port"),
        (&["127.0.0.1:0"], "cannot reach 127.0.0.1:0"),
        (&[], "no address is configured"),
    ] {
        let error = Remote::new(&client, target(addresses)).connection().await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[tokio::test]
async fn all_addresses_of_a_host_name_are_tried() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let port = address.rsplit(':').next().unwrap();
    assert_answers(&remote(&certs.client(), &format!("localhost:{port}"))).await;
}

#[tokio::test]
async fn attempt_to_connect_continues_after_its_caller_has_timed_out() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    let late = remote.request(frame(1, "x"), Duration::ZERO).await;
    assert!(matches!(late, Err(Error::TimedOut { .. })), "{late:?}");
    // No single request could connect within so short a deadline.
    let deadline = Instant::now() + LONG;
    while remote.request(frame(1, "x"), Duration::from_micros(500)).await.is_err() {
        assert!(Instant::now() < deadline);
    }
}

#[tokio::test]
async fn closed_endpoint_does_not_connect() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    client.close("done").await;
    let error = remote(&client, &address).connection().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
}

#[tokio::test]
async fn server_cannot_listen_on_an_invalid_address() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let identity = certs.identity(Role::Metastore);
    // It would wait for the address.
    tokio::time::pause();
    let error = Endpoint::server(&Net::Os, &identity, server(&address)).await.unwrap_err();
    tokio::time::resume();
    assert!(error.to_string().contains("the address is in use"), "{error}");
    let error = Endpoint::server(&Net::Os, &identity, server("192.0.2.1:0")).await.unwrap_err();
    assert!(error.to_string().contains("does not have that address"), "{error}");
    let error = Endpoint::server(&Net::Os, &identity, server("nonsense")).await.unwrap_err();
    assert!(matches!(error, Error::Resolve { .. }), "{error:?}");
}

#[tokio::test]
async fn ipv6_works() {
    let certs = Certs::new("main");
    // Some machines have no IPv6.
    if UdpSocket::bind("[::1]:0").is_err() {
        return;
    }
    let (_server, address) = start_as(&certs, server("[::1]:0"), EchoService::default()).await;
    let identity = certs.identity(Role::Client);
    let client = Endpoint::client(&Net::Os, &identity, CLIENT, Some(CLUSTER)).unwrap();
    assert_answers(&remote(&client, &address)).await;
}
