//! Watches, leases and registrations survive changes of the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use inkfast_metastore::{Change, Error, Metastore, Scan, Transaction, Version, Watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::harness::{LedgerCreations, Member, MetastoreCluster, TIMEOUT, is_long_run, wait_until};

/// The pause between two writes to watched keys.
const PAUSE: Duration = Duration::from_millis(5);

/// The number of leaders that a test kills.
fn kills() -> u32 {
    if is_long_run() { 20 } else { 3 }
}

/// Kills the leader, waits for the next one, and starts the killed member again.
fn replace_leader(cluster: &mut MetastoreCluster) {
    let leader = cluster.leader();
    cluster.members[leader].kill();
    cluster.leader();
    cluster.members[leader].restart();
    cluster.wait_all_healthy();
}

#[test]
#[ignore = "slow"]
fn no_registration_is_lost() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let store = library.store();
    let prefix = "registrations/";
    let page = library.run(store.scan(Scan::new(prefix))).unwrap();
    assert_eq!(page.entries.len(), 3);
    let removed = library.spawn(async move {
        let mut watch = store.watch(prefix, page.revision).await.unwrap();
        loop {
            let changes = watch.next().await.unwrap();
            let removed = changes.into_iter().find(|change| change.now.is_none());
            if let Some(removed) = removed {
                return removed;
            }
        }
    });
    // Each new ledger needs all three bookies.
    let creations = LedgerCreations::start(&library, 1);
    for _ in 0..kills() {
        replace_leader(&mut cluster);
        creations.wait_for_more(10);
    }
    creations.stop();
    if removed.is_finished() {
        panic!("registration lost: {:?}", library.run(removed));
    }
    // The watch still works: it reports a bookie that stops.
    drop(cluster.bookies.pop());
    let change = library.run(async { timeout(TIMEOUT, removed).await });
    let change = change.expect("the watch reports the change").unwrap();
    assert!(change.key.starts_with(prefix), "{change:?}");
}

#[test]
#[ignore = "slow"]
fn only_leases_that_are_kept_alive_outlive_a_leader() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let library = cluster.library();
    let store = library.store();
    let put = |key: &'static str, ttl| {
        library.run(async {
            let lease = store.grant_lease(ttl).await.unwrap();
            store.commit(Transaction::new().put_leased(key, "", lease)).await.unwrap();
            lease
        })
    };
    let kept = put("leases/kept", Duration::from_secs(5));
    let keeping_store = library.store();
    let keeping = library.spawn(async move {
        loop {
            keeping_store.keep_alive(kept).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
    });
    let exists = |key| library.run(store.get(key)).unwrap().is_some();
    for _ in 0..kills() {
        put("leases/abandoned", Duration::from_secs(2));
        replace_leader(&mut cluster);
        wait_until("the abandoned lease expires", || !exists("leases/abandoned"));
        assert!(exists("leases/kept"));
        assert!(!keeping.is_finished(), "{:?}", library.run(keeping));
    }
    // Without keep-alives, the lease expires.
    keeping.abort();
    wait_until("the lease expires", || !exists("leases/kept"));
    let late = library.run(store.keep_alive(kept));
    assert_eq!(late, Err(Error::LeaseNotFound));
}

#[test]
#[ignore = "slow"]
fn a_watch_continues_under_the_next_leader() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let library = cluster.library();
    let store = library.store();
    let start = library.run(store.scan(Scan::new("watched/"))).unwrap().revision;
    // All watches start before the first leader is killed, since one of them knows only that
    // member.
    let start_watch = |store: Arc<dyn Metastore>| {
        let watch = library.run(store.watch("watched/", start)).unwrap();
        library.spawn(async {
            let changes = collect_changes(watch).await;
            drop(store);
            changes
        })
    };
    // One watch knows all members, the others one member each.
    let of_all = start_watch(library.store());
    let of_one = |member: &Member| {
        start_watch(library.store_of(&[member.address], inkfast_metastore::DEFAULT_TIMEOUT))
    };
    let of_one: Vec<_> = cluster.members.iter().map(of_one).collect();
    let stopped = Arc::new(AtomicBool::new(false));
    let writing = library.spawn(write(library.store(), Arc::clone(&stopped)));
    for _ in 0..kills() {
        replace_leader(&mut cluster);
        let follower = cluster.followers()[0];
        cluster.metastore_command("transfer-leader", follower).expect_success();
    }
    stopped.store(true, Ordering::Relaxed);
    let written = library.run(writing).unwrap();
    assert!(written.len() > 100, "only {} writes", written.len());
    let end = |watch: JoinHandle<_>| -> Option<BTreeMap<_, _>> {
        library
            .run(async { timeout(TIMEOUT, watch).await })
            .expect("the watch sees the last change")
            .unwrap()
    };
    let changes = end(of_all).expect("no change was compacted");
    assert!(changes == written, "{} changes reported, {} made", changes.len(), written.len());
    let of_one: Vec<_> = of_one.into_iter().filter_map(end).collect();
    assert!(!of_one.is_empty(), "no watch with a single known member continued");
    for changes in of_one {
        assert!(changes == written, "{} changes reported, {} made", changes.len(), written.len());
    }
}

/// Writes new keys until it is stopped. Returns them by the revision of their creation.
async fn write(store: Arc<dyn Metastore>, stopped: Arc<AtomicBool>) -> BTreeMap<Version, String> {
    let mut written = BTreeMap::new();
    for n in 0.. {
        let is_last = stopped.load(Ordering::Relaxed);
        let key = format!("watched/{}{n:08}", if is_last { "last-" } else { "" });
        let version = store.commit(Transaction::new().put(&key, "")).await.unwrap();
        written.insert(version, key);
        if is_last {
            break;
        }
        sleep(PAUSE).await;
    }
    written
}

/// Collects the changes of a watch up to the last key. Returns `None` if changes were compacted.
/// Panics unless the revisions ascend.
async fn collect_changes(mut watch: Watch) -> Option<BTreeMap<Version, String>> {
    let mut collected = BTreeMap::new();
    loop {
        let changes = match watch.next().await {
            Ok(changes) => changes,
            // The only known member does not run. The watch continues when it does.
            Err(Error::Unavailable { .. } | Error::TimedOut { .. }) => continue,
            Err(Error::Compacted) => return None,
            Err(error) => panic!("{error}"),
        };
        for Change { revision, key, now } in changes {
            assert!(now.is_some(), "{key} was deleted");
            let last = collected.last_key_value().map(|(&last, _)| last);
            assert!(last < Some(revision), "revision {revision} came after {last:?}");
            let is_last = key.contains("last-");
            collected.insert(revision, key);
            if is_last {
                return Some(collected);
            }
        }
    }
}
