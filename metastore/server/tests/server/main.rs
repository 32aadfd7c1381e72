//! The metastore daemon over real QUIC and real files.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use inkfast_disk::Disks;
use inkfast_metastore::messages::{Request, answer_from_frame, encode_request};
use inkfast_metastore::state::{Answer, Operation};
use inkfast_metastore::{Error, Metastore, RemoteMetastore, Scan, Transaction};
use inkfast_metastore_server::{
    Config, Error as ServerError, LogLimits, MetastoreServer, create_founder,
};
use inkfast_metastore_testing::conformance;
use inkfast_wire::{
    CertificateAuthority, Connection, Endpoint, Frame, Identity, Net, Peer, Remote, Role,
    ServerConfig, Service, Stream, Target, serve,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

mod members;
mod roles;
mod watches;

const DEADLINE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn conforms() {
    let node = TestNode::new();
    let server = node.start().await;
    conformance::run(&node.client(&server)).await;
    server.stop().await;
}

#[tokio::test]
async fn restart_loses_nothing_and_continues_the_revision() {
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server);
    let lease = store.grant_lease(Duration::from_secs(60)).await.unwrap();
    let mut version =
        store.commit(Transaction::new().put_leased("leased", "1", lease)).await.unwrap();
    assert_eq!(store.next_sequence("numbers", 7).await, Ok(0..7));
    let cluster = store.cluster().await.unwrap();
    assert_eq!(cluster, server.cluster());
    let mut server = server;
    for round in 0..3 {
        server.stop().await;
        server = node.start().await;
        let store = node.client(&server);
        assert_eq!(store.cluster().await, Ok(cluster));
        let next = store.commit(Transaction::new().put(format!("key/{round}"), "2")).await.unwrap();
        assert_eq!(next.get(), version.get() + 1, "no revision is skipped or reused");
        version = next;
    }
    let store = node.client(&server);
    assert_eq!(store.scan(Scan::new("key/")).await.unwrap().entries.len(), 3);
    assert_eq!(store.next_sequence("numbers", 1).await, Ok(7..8));
    assert_eq!(store.get("leased").await.unwrap().unwrap().lease, Some(lease));
    assert_eq!(store.keep_alive(lease).await, Ok(()));
    assert_eq!(store.end_lease(lease).await, Ok(()));
    assert_eq!(store.get("leased").await, Ok(None));
    assert_ne!(store.grant_lease(Duration::from_secs(60)).await, Ok(lease));
    server.stop().await;
}

#[tokio::test]
async fn lease_has_its_whole_ttl_after_a_restart() {
    const TTL: Duration = Duration::from_secs(1);
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server);
    let lease = store.grant_lease(TTL).await.unwrap();
    store.commit(Transaction::new().put_leased("leased", "1", lease)).await.unwrap();
    server.stop().await;
    let restarted = Instant::now();
    let server = node.start().await;
    let store = node.client(&server);
    let vanished = async {
        while store.get("leased").await.unwrap().is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, vanished).await.unwrap();
    assert!(restarted.elapsed() >= TTL, "after {:?}", restarted.elapsed());
    server.stop().await;
}

#[tokio::test]
async fn answered_changes_are_in_a_copy_of_the_files() {
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server);
    for number in 0..5 {
        let version =
            store.commit(Transaction::new().put(format!("key/{number}"), "1")).await.unwrap();
        let copy = node.copied(&server);
        let copied = copy.start().await;
        let entry = copy.client(&copied).get(&format!("key/{number}")).await.unwrap().unwrap();
        assert_eq!(entry.version, version);
        copied.stop().await;
    }
    server.stop().await;
}

#[tokio::test]
async fn dropped_server_loses_nothing() {
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server);
    let version = store.commit(Transaction::new().put("key", "1")).await.unwrap();
    drop(server);
    let server = timeout(DEADLINE, async {
        loop {
            match node.try_start().await {
                Ok(server) => return server,
                Err(ServerError::InUse { .. }) => sleep(Duration::from_millis(10)).await,
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await
    .unwrap();
    assert_eq!(node.client(&server).get("key").await.unwrap().unwrap().version, version);
    server.stop().await;
}

#[tokio::test]
async fn retry_gets_the_first_answer() {
    let node = TestNode::new();
    let mut server = node.start().await;
    let create = change(Operation::Commit(Transaction::new().create("once", "1")));
    let numbers = change(Operation::NextSequence { name: "numbers".into(), count: 3 });
    let grant = change(Operation::GrantLease { ttl: Duration::from_secs(60) });
    node.client(&server).get("once").await.unwrap();
    let connection = node.connection(&server).await;
    let created = ask(&connection, &create).await;
    assert!(matches!(created, Ok(Answer::Committed(_))), "{created:?}");
    let lost = change(Operation::Commit(Transaction::new().create("once", "2")));
    let conflict = ask(&connection, &lost).await;
    assert!(matches!(conflict, Err(Error::Conflict { .. })), "{conflict:?}");
    assert_eq!(ask(&connection, &numbers).await, Ok(Answer::Sequence(0..3)));
    let granted = ask(&connection, &grant).await;

    // The key is deleted now, so only the stored answers can give the same results again.
    let delete = change(Operation::Commit(Transaction::new().delete("once")));
    assert!(ask(&connection, &delete).await.is_ok());
    for _ in 0..2 {
        // The client waits for a leader. The raw connection below does not retry.
        node.client(&server).get("once").await.unwrap();
        let connection = node.connection(&server).await;
        assert_eq!(ask(&connection, &create).await, created);
        assert_eq!(ask(&connection, &lost).await, conflict);
        assert_eq!(ask(&connection, &numbers).await, Ok(Answer::Sequence(0..3)));
        assert_eq!(ask(&connection, &grant).await, granted);
        server.stop().await;
        server = node.start().await;
    }
    let store = node.client(&server);
    assert_eq!(store.get("once").await, Ok(None));
    assert_eq!(store.next_sequence("numbers", 1).await, Ok(3..4));
    server.stop().await;
}

#[tokio::test]
async fn request_waits_for_a_restart() {
    let mut node = TestNode::new();
    let server = node.start().await;
    node.listen = server.address().to_string();
    let store = node.client(&server);
    store.commit(Transaction::new().put("key", "1")).await.unwrap();
    server.stop().await;
    let (outcome, server) =
        tokio::join!(store.commit(Transaction::new().create("late", "1")), node.start());
    let version = outcome.unwrap();
    assert_eq!(store.get("late").await.unwrap().unwrap().version, version);
    server.stop().await;
}

#[tokio::test]
async fn invalid_request_is_answered_with_an_error() {
    let node = TestNode::new();
    let server = node.start().await;
    let connection = node.connection(&server).await;
    for (kind, body) in [(1, &b""[..]), (1, b"\xff\xff"), (1, b"\x0a\x00"), (77, b"x")] {
        let frame = Frame { kind, body: body.into() };
        let answer = connection.request(frame, DEADLINE).await.unwrap();
        let answer = answer_from_frame(answer).unwrap();
        assert!(matches!(answer, Err(Error::BadRequest { .. })), "{kind} {body:?}: {answer:?}");
    }
    server.stop().await;
}

#[tokio::test]
async fn error_names_all_addresses() {
    let node = TestNode::new();
    let endpoint = node.endpoint();
    let unreachable = ["127.0.0.1:1".to_string(), "127.0.0.1:2".to_string()];
    let store = RemoteMetastore::new(&endpoint, unreachable.to_vec(), Duration::from_secs(5));
    let error = store.commit(Transaction::new().put("key", "1")).await.unwrap_err();
    let Error::Unavailable { why } = &error else { panic!("nothing was sent: {error}") };
    assert!(unreachable.iter().all(|address| why.contains(address)), "{why}");

    let store = RemoteMetastore::new(&endpoint, Vec::new(), DEADLINE);
    let error = store.get("key").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn client_of_another_authority_fails_soon() {
    let node = TestNode::new();
    let other = TestNode::new();
    let server = node.start().await;
    let started_at = Instant::now();
    let error = other.client(&server).get("key").await.unwrap_err();
    assert!(started_at.elapsed() < DEADLINE / 2, "after {:?}", started_at.elapsed());
    let Error::Unavailable { why } = &error else { panic!("{error}") };
    assert!(why.contains("certificate"), "{why}");
    server.stop().await;
}

#[tokio::test]
async fn outcome_is_unknown_without_an_answer() {
    let node = TestNode::new();
    let silent = node.start_silent(Uuid::new_v4()).await;
    let address = silent.local_addr().to_string();
    let timeout = Duration::from_secs(1);
    let store = RemoteMetastore::new(&node.endpoint(), vec![address.clone()], timeout);
    let error = store.commit(Transaction::new().put("key", "1")).await.unwrap_err();
    let Error::TimedOut { why, .. } = &error else { panic!("it was sent: {error}") };
    assert!(why.contains(&address), "{why}");
    silent.close("the test is over").await;
}

#[tokio::test]
async fn request_goes_to_another_member_when_one_does_not_answer() {
    let node = TestNode::new();
    let server = node.start().await;
    let silent = node.start_silent(server.cluster()).await;
    let addresses = [silent.local_addr(), server.address()].map(|it| it.to_string());
    let store = RemoteMetastore::new(&node.endpoint(), addresses.to_vec(), DEADLINE);
    let version = store.commit(Transaction::new().create("key", "1")).await.unwrap();
    let started_at = Instant::now();
    assert_eq!(store.get("key").await.unwrap().unwrap().version, version);
    assert!(
        started_at.elapsed() < Duration::from_secs(2),
        "the client remembers the member that answered"
    );
    silent.close("the test is over").await;
    server.stop().await;
}

#[tokio::test]
async fn directory_is_used_by_one_server() {
    let node = TestNode::new();
    let server = node.start().await;
    let refused = node.try_start().await.err().unwrap();
    assert!(matches!(refused, ServerError::InUse { .. }), "{refused}");
    server.stop().await;
    node.start().await.stop().await;
}

#[tokio::test]
async fn port_in_use_is_refused() {
    let node = TestNode::new();
    let server = node.start().await;
    let mut other = node.copied(&server);
    other.listen = server.address().to_string();
    let refused = other.try_start().await.err().unwrap();
    let words = refused.to_string();
    assert!(matches!(refused, ServerError::Wire(_)), "{words}");
    assert!(words.contains(&other.listen), "{words}");
    server.stop().await;
}

#[tokio::test]
async fn unreachable_advertised_address_is_refused() {
    let node = TestNode::new();
    for listen in ["0.0.0.0:0", "[::]:0"] {
        let config = Config { listen: listen.into(), ..node.config() };
        let refused = MetastoreServer::start(config).await.err().unwrap().to_string();
        assert!(refused.contains(listen) && refused.contains("--advertise"), "{refused}");
    }
    let advertising = |address: &str| Config {
        listen: "0.0.0.0:0".into(),
        advertise: Some(address.into()),
        ..node.config()
    };
    let refused = MetastoreServer::start(advertising("0.0.0.0:7000")).await.err().unwrap();
    assert!(refused.to_string().contains("--advertise"), "{refused}");
    assert!(!node.dir().exists(), "no directory was created");
    create_founder(&Disks::Os, &node.dir()).unwrap();
    MetastoreServer::start(advertising("127.0.0.1:7000")).await.unwrap().stop().await;
}

#[tokio::test]
async fn directory_of_another_program_is_refused() {
    let node = TestNode::new();
    fs::create_dir_all(node.dir()).unwrap();
    fs::write(node.dir().join("bookie"), "").unwrap();
    let refused = node.try_start().await.err().unwrap();
    assert!(
        matches!(&refused, ServerError::Directory { why, .. } if why.contains("bookie")),
        "{refused}"
    );
    assert_eq!(fs::read_dir(node.dir()).unwrap().count(), 1, "the directory is unchanged");

    fs::write(node.dir().join("log.redb"), "not a database").unwrap();
    let refused = node.try_start().await.err().unwrap();
    assert!(matches!(refused, ServerError::NotAMetastore { .. }), "{refused}");
    assert_eq!(fs::read(node.dir().join("log.redb")).unwrap(), b"not a database");
}

/// The directory, the certificates and the address of a server.
struct TestNode {
    root: TempDir,
    certs: PathBuf,
    listen: String,
}

impl TestNode {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let certs = root.path().join("certs");
        let authority = CertificateAuthority::open_or_create(&certs, "test").unwrap();
        authority.issue(Role::Metastore, None).unwrap();
        authority.issue(Role::Client, None).unwrap();
        authority.issue(Role::Admin, None).unwrap();
        Self { root, certs, listen: "127.0.0.1:0".into() }
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("metastore")
    }

    fn identity(&self, role: Role) -> Identity {
        Identity::load(&self.certs, role, None).unwrap()
    }

    async fn start(&self) -> MetastoreServer {
        self.try_start().await.unwrap()
    }

    async fn try_start(&self) -> Result<MetastoreServer, ServerError> {
        create_founder(&Disks::Os, &self.dir())?;
        MetastoreServer::start(self.config()).await
    }

    /// Starts a member that joins the cluster of another.
    async fn join(&self, other: &MetastoreServer) -> MetastoreServer {
        let join = vec![other.address().to_string()];
        MetastoreServer::start(Config { join, ..self.config() }).await.unwrap()
    }

    fn config(&self) -> Config {
        Config {
            dir: self.dir(),
            listen: self.listen.clone(),
            advertise: None,
            join: Vec::new(),
            identity: self.identity(Role::Metastore),
            net: Net::Os,
            disks: Disks::Os,
            log_limits: LogLimits::default(),
        }
    }

    /// Makes a node with a copy of the files, taken while the server runs.
    fn copied(&self, _running: &MetastoreServer) -> Self {
        let root = TempDir::new().unwrap();
        let copy = Self { root, certs: self.certs.clone(), listen: "127.0.0.1:0".into() };
        fs::create_dir_all(copy.dir()).unwrap();
        for file in ["log.redb", "state.redb"] {
            fs::copy(self.dir().join(file), copy.dir().join(file)).unwrap();
        }
        copy
    }

    /// Starts a server that accepts connections and never answers a request.
    async fn start_silent(&self, cluster: Uuid) -> Endpoint {
        let server = ServerConfig {
            listen: self.listen.clone(),
            instance: Uuid::new_v4(),
            cluster,
            reset_key: [0; 64],
            roles: &[Role::Admin],
        };
        let endpoint =
            Endpoint::server(&Net::Os, &self.identity(Role::Metastore), server).await.unwrap();
        tokio::spawn(serve(endpoint.clone(), Silent));
        endpoint
    }

    fn endpoint(&self) -> Endpoint {
        self.endpoint_of(Role::Admin)
    }

    fn endpoint_of(&self, role: Role) -> Endpoint {
        Endpoint::client(&Net::Os, &self.identity(role), Uuid::new_v4(), None).unwrap()
    }

    fn client(&self, server: &MetastoreServer) -> RemoteMetastore {
        RemoteMetastore::new(&self.endpoint(), vec![server.address().to_string()], DEADLINE)
    }

    async fn connection(&self, server: &MetastoreServer) -> Connection {
        let addresses = vec![server.address().to_string()];
        let target = Target { role: Role::Metastore, instance: None, addresses };
        Remote::new(&self.endpoint(), target).connection().await.unwrap()
    }
}

#[derive(Clone)]
struct Silent;

impl Service for Silent {
    async fn serve(&self, _: Arc<Peer>, _stream: Stream) {
        pending().await
    }
}

fn change(operation: Operation) -> Frame {
    encode_request(Request::Change { request: Uuid::new_v4(), operation })
}

async fn ask(connection: &Connection, request: &Frame) -> Result<Answer, Error> {
    let answer = connection.request(request.clone(), DEADLINE).await.unwrap();
    answer_from_frame(answer).unwrap()
}
