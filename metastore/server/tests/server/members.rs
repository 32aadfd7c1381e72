//! Clusters of three members.

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt};
use inkfast_metastore::{LeaseId, MemberStatus};

use super::*;

/// Starts three members with certificates of one authority.
async fn start_three() -> (Vec<TestNode>, Vec<MetastoreServer>) {
    let mut nodes = vec![TestNode::new()];
    let mut servers = vec![nodes[0].start().await];
    for _ in 0..2 {
        let node = TestNode { certs: nodes[0].certs.clone(), ..TestNode::new() };
        servers.push(node.join(&servers[0]).await);
        nodes.push(node);
    }
    (nodes, servers)
}

async fn stop_all(servers: Vec<MetastoreServer>) {
    for server in servers {
        server.stop().await;
    }
}

fn client(nodes: &[TestNode], servers: &[MetastoreServer]) -> RemoteMetastore {
    let addresses = servers.iter().map(|server| server.address().to_string()).collect();
    RemoteMetastore::new(&nodes[0].endpoint(), addresses, DEADLINE)
}

#[tokio::test]
async fn cluster_of_three_conforms() {
    let (nodes, servers) = start_three().await;
    conformance::run(&client(&nodes, &servers)).await;
    // The first member has founded the cluster, so these clients know only a follower.
    for follower in servers[1..].chunks(1) {
        let store = client(&nodes, follower);
        conformance::increments_are_not_lost(&store).await;
        conformance::watch_returns_every_change_of_its_prefix(&store).await;
    }
    stop_all(servers).await;
}

/// Neither `join` nor the announcement of a new address brings it back.
#[tokio::test]
async fn removed_member_does_not_join_again() {
    let (nodes, mut servers) = start_three().await;
    let store = client(&nodes, &servers);
    let removed = servers.remove(2);
    let id = removed.id();
    removed.stop().await;
    store.remove_member(id).await.unwrap();
    let restarted = nodes[2].join(&servers[0]).await;
    assert_eq!(restarted.id(), id);
    let refused = store.move_member(id, &restarted.address().to_string()).await.unwrap_err();
    assert!(refused.to_string().contains("was removed"), "{refused}");
    let members =
        store.status().await.into_iter().find_map(|(_, status)| Some(status.ok()?.members));
    assert!(members.unwrap().iter().all(|member| member.id != id));
    let failure = timeout(DEADLINE, restarted.failed()).await.unwrap();
    assert!(matches!(failure, ServerError::Removed { .. }), "{failure}");
    servers.push(restarted);
    stop_all(servers).await;
}

/// The copy has an address of its own, or that of the original.
#[tokio::test]
async fn copy_of_a_running_member_is_refused_for_good() {
    let (mut nodes, mut servers) = start_three().await;
    let address = servers[2].address().to_string();
    servers.pop().unwrap().stop().await;
    let copies = [None, Some(address.clone())].map(|advertise| {
        let copy = TestNode { certs: nodes[0].certs.clone(), ..TestNode::new() };
        fs::create_dir(copy.dir()).unwrap();
        for file in ["log.redb", "state.redb"] {
            fs::copy(nodes[2].dir().join(file), copy.dir().join(file)).unwrap();
        }
        (Config { advertise, ..copy.config() }, copy)
    });
    nodes[2].listen.clone_from(&address);
    let original = nodes[2].join(&servers[0]).await;

    for (config, _) in &copies {
        let copy = MetastoreServer::start(config.clone()).await.unwrap();
        let failure = timeout(DEADLINE, copy.failed()).await.unwrap();
        assert!(matches!(failure, ServerError::RolledBack { .. }), "{failure}");
        copy.stop().await;
    }
    let id = original.id();
    original.stop().await;
    for (config, _) in &copies {
        let refused = MetastoreServer::start(config.clone()).await.err().unwrap();
        assert!(matches!(refused, ServerError::RolledBack { .. }), "{refused}");
    }
    let statuses = client(&nodes, &servers).status().await;
    let members = statuses.into_iter().find_map(|(_, status)| Some(status.ok()?.members)).unwrap();
    assert!(members.iter().any(|it| it.id == id && it.address == address), "{members:?}");
    stop_all(servers).await;
}

#[tokio::test]
async fn member_with_the_address_of_another_does_not_join() {
    let node = TestNode::new();
    let server = node.start().await;
    let other = TestNode { certs: node.certs.clone(), ..TestNode::new() };
    let address = server.address().to_string();
    let join = vec![address.clone()];
    let config = Config { join, advertise: Some(address), ..other.config() };
    let refused = timeout(DEADLINE, MetastoreServer::start(config)).await.unwrap().err().unwrap();
    assert!(refused.to_string().contains("--advertise"), "{refused}");

    let joined = timeout(DEADLINE, async {
        loop {
            let join = vec![server.address().to_string()];
            match MetastoreServer::start(Config { join, ..other.config() }).await {
                Ok(joined) => return joined,
                // The rejected server may still be stopping.
                Err(ServerError::InUse { .. }) => sleep(Duration::from_millis(10)).await,
                Err(error) => panic!("{error}"),
            }
        }
    });
    let joined = joined.await.unwrap();
    let mut status = node.client(&server).status().await.into_iter().map(|(_, it)| it.unwrap());
    let members = status.next().unwrap().members;
    assert!(members.iter().any(|member| member.id == joined.id() && member.voter), "{members:?}");
    stop_all(vec![joined, server]).await;
}

/// With `INKFAST_LONG`, with as many leases and watches as one process may have.
#[tokio::test(flavor = "multi_thread")]
async fn leases_and_watches_survive_the_leader() {
    let many = if std::env::var_os("INKFAST_LONG").is_some() { 10_000 } else { 500 };
    let (nodes, mut servers) = start_three().await;
    let store = client(&nodes, &servers);
    let revision = store.scan(Scan::new("")).await.unwrap().revision;
    let numbers = || stream::iter(0..many);
    let ttl = Duration::from_secs(30);
    let leases = numbers().map(|_| store.grant_lease(ttl)).buffer_unordered(IN_FLIGHT);
    let leases: Vec<_> = leases.map(Result::unwrap).collect().await;
    let prefixes: Vec<_> = (0..many).map(|number| format!("watched/{number}/")).collect();
    let watches = stream::iter(&prefixes).map(|prefix| store.watch(prefix, revision));
    let watches = watches.buffer_unordered(IN_FLIGHT).map(Result::unwrap);
    let mut watches: Vec<_> = watches.collect().await;

    let started_at = Instant::now();
    let before = log_end(&store).await;
    keep_alive(&store, &leases).await;
    assert_eq!(log_end(&store).await, before, "a keep-alive adds no entry to the log");
    eprintln!("{many} keep-alives took {:?}", started_at.elapsed());
    // The first member is the leader, because it has founded the cluster.
    servers.remove(0).stop().await;
    let started_at = Instant::now();
    keep_alive(&store, &leases).await;
    eprintln!("over a change of leader, they took {:?}", started_at.elapsed());

    for prefixes in prefixes.chunks(500) {
        let put = |all: Transaction, prefix| all.put(format!("{prefix}key"), "value");
        store.commit(prefixes.iter().fold(Transaction::new(), put)).await.unwrap();
    }
    let next = stream::iter(&mut watches).map(|watch| timeout(DEADLINE, watch.next()));
    let changes: Vec<_> =
        next.buffer_unordered(many).map(|changes| changes.unwrap().unwrap()).collect().await;
    let keys: BTreeSet<_> = changes.into_iter().flatten().map(|change| change.key).collect();
    assert_eq!(keys.len(), many, "each watch returns its own key");
    keep_alive(&store, &leases).await;
    stop_all(servers).await;
}

/// Returns the index of the last entry in the leader's log.
async fn log_end(store: &RemoteMetastore) -> Option<u64> {
    let leads = |status: &MemberStatus| status.leader == Some(status.id);
    let statuses = store.status().await.into_iter().map(|(_, status)| status.unwrap());
    statuses.filter(leads).map(|status| status.log).next().unwrap()
}

/// How many requests are in flight at a time.
const IN_FLIGHT: usize = 256;

async fn keep_alive(store: &RemoteMetastore, leases: &[LeaseId]) {
    let kept = stream::iter(leases).map(|lease| store.keep_alive(*lease));
    let kept: Vec<_> = kept.buffer_unordered(IN_FLIGHT).collect().await;
    assert!(kept.iter().all(Result::is_ok), "{:?}", kept.iter().find(|kept| kept.is_err()));
}
