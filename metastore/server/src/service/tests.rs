//! Interrupted watches, leases that end during a keep-alive, and unread backups.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use inkfast_disk::{Executor, MemoryDisk};
use inkfast_metastore::limits::VALUE_BYTES_MAX;
use inkfast_metastore::messages::encode_request;
use inkfast_metastore::{KeyValue, Metastore, RemoteMetastore, Scan, Transaction, Version};
use inkfast_wire::{
    CertificateAuthority, Endpoint, Error as WireError, Identity, Net, Peer, Remote, Role,
    ServerConfig, Service, Stream, Target, serve,
};
use tempfile::TempDir;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;
use crate::consensus::transport::WireTransport;
use crate::storage::{Bootstrap, Storage};

const DEADLINE: Duration = Duration::from_secs(30);
/// How many streams fail before the test ends.
const CUTS: usize = 60;
/// How many keys there are in each tree. Few, so that they are written often.
const KEYS: usize = 20;

/// Every follower starts with a scan and ends with the present keys, although its stream fails again
/// and again.
#[tokio::test]
async fn watches_lose_no_changes_when_their_streams_fail() {
    let cuts = Arc::new(AtomicUsize::new(0));
    let (client, server, service) = start().await;
    let address = server.local_addr().to_string();
    tokio::spawn(serve(server, Interrupting { service, cuts: cuts.clone() }));
    let store = Arc::new(RemoteMetastore::new(&client, vec![address], DEADLINE));

    let mut followers = JoinSet::new();
    let mut written = 0;
    while cuts.load(Ordering::Relaxed) < CUTS {
        if written % 50 == 0 && followers.len() < 10 {
            let prefix = ["", "a/", "a/1", "b/"][followers.len() % 4];
            followers.spawn(follow(store.clone(), prefix));
        }
        assert!(followers.try_join_next().is_none(), "a follower has failed");
        store.commit(transaction()).await.unwrap();
        written += 1;
    }
    let last = Transaction::new().put("a/1/end", "").put("b/end", "");
    store.commit(last).await.unwrap();
    for (prefix, keys) in timeout(DEADLINE, followers.join_all()).await.unwrap() {
        assert_eq!(keys, scan(&store, prefix).await.0, "{prefix:?} after {written} transactions");
    }
}

/// Follows the keys of a prefix until the end.
async fn follow(
    store: Arc<RemoteMetastore>,
    prefix: &'static str,
) -> (&'static str, BTreeMap<String, KeyValue>) {
    let (mut keys, mut seen) = scan(&store, prefix).await;
    let mut watch = store.watch(prefix, seen).await.unwrap();
    while !keys.keys().any(|key| key.ends_with("/end")) {
        // The feed is large enough for all changes of this test.
        let changes = watch.next().await.unwrap();
        assert!(changes[0].revision > seen, "{} came twice", changes[0].revision);
        assert!(changes.is_sorted_by_key(|change| change.revision));
        for change in changes {
            assert!(change.key.starts_with(prefix), "{}", change.key);
            seen = change.revision;
            match change.now {
                Some(now) => keys.insert(change.key, now),
                None => Some(keys.remove(&change.key).expect("only existing keys are removed")),
            };
        }
    }
    (prefix, keys)
}

async fn scan(store: &RemoteMetastore, prefix: &str) -> (BTreeMap<String, KeyValue>, Version) {
    let page = store.scan(Scan::new(prefix)).await.unwrap();
    let keys = page.entries.into_iter().map(|entry| (entry.key.clone(), entry));
    (keys.collect(), page.revision)
}

/// Writes and deletes a few random keys.
fn transaction() -> Transaction {
    let mut writes = BTreeMap::new();
    for _ in 0..3 {
        let tree = if fastrand::bool() { "a" } else { "b" };
        writes.insert(format!("{tree}/{}", fastrand::usize(..KEYS)), fastrand::bool());
    }
    writes.into_iter().fold(Transaction::new(), |all, (key, put)| match put {
        true => all.put(key, "value"),
        false => all.delete(key),
    })
}

/// Makes an endpoint for clients, and a metastore in memory with its endpoint, which the caller has to
/// serve.
async fn start() -> (Endpoint, Endpoint, MetastoreService) {
    let certs = TempDir::new().unwrap();
    let authority = CertificateAuthority::open_or_create(certs.path(), "test").unwrap();
    authority.issue(Role::Metastore, None).unwrap();
    authority.issue(Role::Admin, None).unwrap();
    let certificate = |role| Identity::load(certs.path(), role, None).unwrap();
    let storage =
        Storage::open(Arc::new(MemoryDisk::new()), Executor::Inline, Bootstrap::NewCluster)
            .unwrap();
    let identity = storage.identity.clone();
    let server = ServerConfig {
        listen: "127.0.0.1:0".into(),
        instance: identity.id,
        cluster: identity.cluster,
        reset_key: identity.reset_key,
        roles: &[Role::Admin],
    };
    let server = Endpoint::server(&Net::Os, &certificate(Role::Metastore), server).await.unwrap();
    let local = LocalMember {
        identity,
        address: server.local_addr().to_string(),
        process: Uuid::nil(),
        certificate: Some(certificate(Role::Metastore)),
    };
    let transport = Arc::new(WireTransport::new(server.clone()));
    let started = MetastoreService::start(local, &storage, transport).await;
    let (service, _) = started.unwrap();
    let client =
        Endpoint::client(&Net::Os, &certificate(Role::Admin), Uuid::new_v4(), None).unwrap();
    (client, server, service)
}

/// Answers as the real service, but drops every stream after a random time.
#[derive(Clone)]
struct Interrupting {
    service: MetastoreService,
    cuts: Arc<AtomicUsize>,
}

impl Service for Interrupting {
    async fn serve(&self, peer: Arc<Peer>, stream: Stream) {
        let patience = Duration::from_millis(fastrand::u64(1..50));
        if timeout(patience, self.service.serve(peer, stream)).await.is_err() {
            self.cuts.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::test]
async fn keep_alive_fails_if_the_lease_ends_meanwhile() {
    let (client, server, service) = start().await;
    let address = server.local_addr().to_string();
    tokio::spawn(serve(server, service.clone()));
    let store = RemoteMetastore::new(&client, vec![address], DEADLINE);
    let lease = store.grant_lease(DEADLINE).await.unwrap();
    let caller = Caller::with_role(Role::Admin);
    let mut kept = Box::pin(service.keep_alive(&caller, lease));
    assert_eq!((&mut kept).now_or_never(), None, "it waits for the confirmation of leadership");
    store.end_lease(lease).await.unwrap();
    assert_eq!(kept.await, Err(Error::LeaseNotFound));

    // An expired lease may still be live again, so the client has to retry.
    let lease = store.grant_lease(DEADLINE).await.unwrap();
    assert_eq!(service.leases.lock().take_expired(Instant::now() + DEADLINE), [lease]);
    let kept = service.keep_alive(&caller, lease).await;
    assert!(matches!(kept, Err(Error::Unavailable { .. })), "{kept:?}");
}

#[tokio::test]
async fn concurrent_reads_get_their_own_values_even_if_these_exceed_a_page() {
    let (client, server, service) = start().await;
    let addresses = vec![server.local_addr().to_string()];
    tokio::spawn(serve(server, service));
    let store = RemoteMetastore::new(&client, addresses, DEADLINE);
    let keys = Vec::from_iter((0..600).map(|number| format!("key-{}", number % 400)));
    let value = |key: &str| match key {
        "key-21" | "key-31" | "key-351" => Some(vec![1; VALUE_BYTES_MAX]),
        _ => key.ends_with(['1', '5']).then(|| key.into()),
    };
    for key in &keys[..400] {
        if let Some(value) = value(key) {
            store.commit(Transaction::new().put(key, value)).await.unwrap();
        }
    }
    for (key, found) in keys.iter().zip(join_all(keys.iter().map(|key| store.get(key))).await) {
        assert!(found.unwrap().map(|it| it.value.to_vec()) == value(key), "{key}");
    }
}

#[tokio::test]
async fn a_full_member_renews_leases_refuses_as_busy_and_drops_abandoned_requests() {
    let (client, server, service) = start().await;
    let addresses = vec![server.local_addr().to_string()];
    let (served, mut ended) = tokio::sync::watch::channel(false);
    tokio::spawn(serve(server, NotingEnds { service: service.clone(), served }));
    let store = RemoteMetastore::new(&client, addresses.clone(), DEADLINE);
    let lease = store.grant_lease(DEADLINE).await.unwrap();
    let slots = join_all((0..READS_MAX).map(|_| service.reads.enter())).await;
    store.keep_alive(lease).await.unwrap();

    let impatient = RemoteMetastore::new(&client, addresses, Duration::from_secs(3));
    let error = impatient.get("key").await.unwrap_err();
    assert!(matches!(&error, Error::Unavailable { why } if why.contains("busy")), "{error}");
    // Its retry was still waiting, and would be refused only a second later.
    timeout(DEADLINE, ended.wait_for(|is_abandoned| *is_abandoned)).await.unwrap().unwrap();

    drop(slots);
    assert_eq!(store.get("key").await, Ok(None));
}

/// Answers as the real service, and notes when a stream has ended without an error although its caller has left.
#[derive(Clone)]
struct NotingEnds {
    service: MetastoreService,
    served: tokio::sync::watch::Sender<bool>,
}

impl Service for NotingEnds {
    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        // A response to a caller that has left fails.
        let is_ok = self.service.serve_requests(&peer, &mut stream).await.is_ok();
        if is_ok && stream.sender.abandoned().now_or_never().is_some() {
            self.served.send_replace(true);
        }
        stream.sender.finish();
    }
}

/// Only the leader sees the keep-alives of a lease.
#[tokio::test]
async fn new_leader_gives_each_lease_its_whole_time() {
    let (client, server, service) = start().await;
    let address = server.local_addr().to_string();
    tokio::spawn(serve(server, service.clone()));
    let store = RemoteMetastore::new(&client, vec![address], DEADLINE);
    let ttl = Duration::from_secs(10);
    let lease = store.grant_lease(ttl).await.unwrap();
    // As if it had been kept alive at another leader since then.
    assert!(service.leases.lock().keep_alive(lease, Instant::now() - 2 * ttl));
    // It looks for expired leases several times.
    let _ = timeout(Duration::from_millis(500), service.clone().expire_leases()).await;
    store.keep_alive(lease).await.unwrap();
}

#[tokio::test]
async fn unread_backup_is_dropped() {
    let (client, server, service) = start().await;
    let addresses = vec![server.local_addr().to_string()];
    let ended = Arc::new(Notify::new());
    tokio::spawn(serve(server, NotingTimeouts { service, ended: ended.clone() }));
    let store = RemoteMetastore::new(&client, addresses.clone(), DEADLINE);
    // More than fits the buffers of the connection.
    for number in 0..48 {
        let value = vec![7; VALUE_BYTES_MAX];
        store.commit(Transaction::new().put(format!("{number}"), value)).await.unwrap();
    }
    let target = Target { role: Role::Metastore, instance: None, addresses };
    let connection = Remote::new(&client, target).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    stream.sender.send(&encode_request(Request::Backup)).await.unwrap();
    timeout(DEADLINE, ended.notified()).await.unwrap();
    drop(stream);
}

/// Answers as the real service, and notifies when a stream has timed out.
#[derive(Clone)]
struct NotingTimeouts {
    service: MetastoreService,
    ended: Arc<Notify>,
}

impl Service for NotingTimeouts {
    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        match self.service.serve_requests(&peer, &mut stream).await {
            Err(WireError::TimedOut { .. }) => self.ended.notify_one(),
            _ => stream.sender.finish(),
        }
    }
}
