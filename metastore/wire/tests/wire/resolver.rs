//! Host names, with a name server that is slow, fails or changes its addresses.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use inkfast_wire::sync::Mutex;
use inkfast_wire::{Endpoint, Error, Net, Role, SocketFactory, loopback_warning};
use quinn::{Runtime, TokioRuntime};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{CLIENT, CLUSTER, Certs, assert_answers, frame, remote, start};

/// What a dead first name server costs with glibc.
const SLOW: Duration = Duration::from_secs(5);

#[derive(Default)]
struct NameServer {
    hosts: Mutex<BTreeMap<String, IpAddr>>,
    delay: Mutex<Duration>,
    lookups: Mutex<usize>,
}

impl NameServer {
    fn with(hosts: &[(&str, &str)], delay: Duration) -> (Arc<Self>, Net) {
        let dns = Arc::new(Self { delay: Mutex::new(delay), ..Self::default() });
        hosts.iter().for_each(|(name, ip)| dns.set(name, ip));
        (dns.clone(), Net::Given(dns, Arc::new(TokioRuntime)))
    }

    fn set(&self, name: &str, ip: &str) {
        self.hosts.lock().insert(name.into(), ip.parse().unwrap());
    }
}

impl SocketFactory for NameServer {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(UdpSocket::bind("127.0.0.1:0")?)
    }

    fn resolve(&self, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = host_port.rsplit_once(':').unwrap();
        let ip = host.parse().ok().or_else(|| self.hosts.lock().get(host).copied());
        let ip = ip.ok_or_else(|| io::Error::other("no such name"))?;
        Ok(vec![SocketAddr::new(ip, port.parse().unwrap())])
    }

    fn lookup_delay(&self, _: &str) -> Duration {
        *self.lookups.lock() += 1;
        *self.delay.lock()
    }
}

fn client(certs: &Certs, net: &Net) -> Endpoint {
    Endpoint::client(net, &certs.identity(Role::Client), CLIENT, Some(CLUSTER)).unwrap()
}

async fn first(endpoint: &Endpoint, host_port: &str) -> String {
    endpoint.resolve(host_port).await.unwrap()[0].to_string()
}

#[tokio::test]
async fn a_lookup_outlives_the_connection_attempt_that_started_it() {
    let certs = Certs::new("main");
    let (server, _) = start(&certs).await;
    let (dns, net) = NameServer::with(&[("n1", "127.0.0.1")], 20 * SLOW);
    let remote = remote(&client(&certs, &net), &format!("n1:{}", server.local_addr().port()));
    tokio::time::pause();
    for _ in 0..2 {
        let error = remote.connection().await.unwrap_err().to_string();
        assert!(error.starts_with("timed out: resolving n1"), "{error}");
    }
    let error = remote.request(frame(1, ""), SLOW / 100).await.unwrap_err().to_string();
    assert!(error.starts_with("timed out: resolving n1"), "{error}");
    assert_eq!(*dns.lookups.lock(), 1);
    sleep(20 * SLOW).await;
    tokio::time::resume();
    assert_answers(&remote).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_address_is_used_only_while_lookups_are_slow_or_fail() {
    let (dns, net) = NameServer::with(&[], Duration::from_millis(50));
    let endpoint = client(&Certs::new("main"), &net);
    assert!(matches!(endpoint.resolve("n1:7000").await, Err(Error::Resolve { .. })));
    for ip in ["127.0.0.2", "127.0.0.3"] {
        dns.set("n1", ip);
        assert_eq!(first(&endpoint, "n1:7000").await, format!("{ip}:7000"));
    }
    dns.hosts.lock().clear();
    // All ports of a host share what is known.
    assert_eq!(first(&endpoint, "n1:7001").await, "127.0.0.3:7001");

    dns.set("n1", "127.0.0.4");
    *dns.delay.lock() = SLOW;
    let (start, lookups) = (Instant::now(), *dns.lookups.lock());
    for _ in 0..10 {
        assert_eq!(first(&endpoint, "n1:7000").await, "127.0.0.3:7000");
    }
    assert!(start.elapsed() < SLOW / 10);
    assert_eq!(*dns.lookups.lock(), lookups + 1);
    sleep(SLOW).await;
    assert_eq!(first(&endpoint, "n1:7000").await, "127.0.0.4:7000");
}

#[tokio::test(start_paused = true)]
async fn lookups_in_flight_are_bounded_and_idle_names_make_room() {
    let (dns, net) = NameServer::with(&[("n1", "127.0.0.2")], SLOW);
    let endpoint = client(&Certs::new("main"), &net);
    for host in 0..1024 {
        timeout(Duration::ZERO, endpoint.resolve(&format!("h{host}:1"))).await.unwrap_err();
    }
    let error = endpoint.resolve("n1:7000").await.unwrap_err().to_string();
    assert!(error.contains("1024 DNS lookups are in flight"), "{error}");
    assert_eq!(first(&endpoint, "127.0.0.9:7000").await, "127.0.0.9:7000");
    sleep(2 * SLOW).await;
    assert_eq!(first(&endpoint, "n1:7000").await, "127.0.0.2:7000");
    assert_eq!(*dns.lookups.lock(), 1025);
}

#[tokio::test]
async fn a_host_name_at_loopback_is_a_warning_only_if_it_makes_the_server_unreachable() {
    let hosts = [("n1", "127.0.1.1"), ("n2", "192.0.2.2"), ("localhost", "127.0.0.1")];
    let (_, net) = NameServer::with(&hosts, Duration::ZERO);
    let advice = "use `--listen 0.0.0.0:7000 --advertise n1:7000`, or give n1 this machine's";
    for (listen, advertised, expected) in [
        ("n1:7000", None, Some("127.0.1.1, which other machines cannot reach")),
        ("127.0.0.1:7000", Some("n1:7000"), Some("so other machines cannot reach")),
        ("192.0.2.1:7000", Some("n1:7000"), Some("so local processes cannot reach")),
        ("0.0.0.0:7000", Some("n1:7000"), None),
        ("n2:7000", Some("n2:7000"), None),
        ("n2:7000", Some("unknown:7000"), None),
        ("localhost:7000", Some("localhost:7000"), None),
        ("127.0.1.1:7000", Some("127.0.1.1:7000"), None),
    ] {
        let advertised = Vec::from_iter(advertised.map(str::to_owned));
        match (loopback_warning(&net, listen, &advertised).await, expected) {
            (Some(warning), Some(expected)) => {
                assert!(warning.contains(expected) && warning.contains(advice), "{warning}");
            }
            (warning, expected) => assert_eq!(warning.as_deref(), expected, "{listen}"),
        }
    }
}
