//! Guarantees of leases.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use inkfast_metastore::{Error, LeaseId, Metastore, Transaction};

use super::{commit, fresh_prefix, value};

/// A TTL that is longer than any test.
const LONG: Duration = Duration::from_secs(60);
/// A TTL that is short enough to wait for.
const SHORT: Duration = Duration::from_millis(300);
/// How long a lease may exist after its TTL.
const EXPIRY_DEADLINE: Duration = Duration::from_secs(20);

/// Checks that revoking a lease deletes its keys and no others, at a new revision.
pub async fn lease_deletes_its_keys(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let key = |name: &str| format!("{prefix}{name}");
    let lease = grant(store, LONG).await;
    let other = grant(store, LONG).await;
    assert_ne!(lease, other);
    let keys = Transaction::new()
        .create_leased(key("mine"), "1", lease)
        .put_leased(key("mine, too"), "1", lease)
        .put_leased(key("another's"), "1", other)
        .put(key("without a lease"), "1");
    let before = commit(store, keys).await;
    let entry = store.get(&key("mine")).await.expect("a read").expect("the key");
    assert_eq!(entry.lease, Some(lease));

    assert_eq!(store.end_lease(lease).await, Ok(()));
    assert_eq!(value(store, &key("mine")).await, None);
    assert_eq!(value(store, &key("mine, too")).await, None);
    assert!(value(store, &key("another's")).await.is_some());
    assert!(value(store, &key("without a lease")).await.is_some());
    let after = commit(store, Transaction::new().create(key("mine"), "2")).await;
    assert!(after.get() >= before.get() + 2, "the end of a lease takes a revision");
    assert_eq!(store.end_lease(other).await, Ok(()));
}

/// Checks that only the lease of its last write deletes a key.
pub async fn rewritten_key_leaves_its_lease(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let key = |name: &str| format!("{prefix}{name}");
    let old = grant(store, LONG).await;
    let new = grant(store, LONG).await;
    let names = ["freed", "moved", "deleted", "kept"];
    let leased = |all: Transaction, name: &&str| all.put_leased(key(name), "1", old);
    commit(store, names.iter().fold(Transaction::new(), leased)).await;
    let rewrite = Transaction::new()
        .put(key("freed"), "2")
        .put_leased(key("moved"), "2", new)
        .delete(key("deleted"))
        .put_leased(key("kept"), "2", old);
    commit(store, rewrite).await;
    commit(store, Transaction::new().create(key("deleted"), "3")).await;

    assert_eq!(store.end_lease(old).await, Ok(()));
    assert!(value(store, &key("freed")).await.is_some());
    assert!(value(store, &key("moved")).await.is_some());
    assert!(value(store, &key("deleted")).await.is_some());
    assert_eq!(value(store, &key("kept")).await, None);
    assert_eq!(store.end_lease(new).await, Ok(()));
    assert_eq!(value(store, &key("moved")).await, None);
    assert!(value(store, &key("freed")).await.is_some());
}

/// Checks that requests with a revoked lease fail.
pub async fn ended_leases_are_rejected(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let ended = grant(store, LONG).await;
    assert_eq!(store.end_lease(ended).await, Ok(()));
    assert_eq!(store.end_lease(ended).await, Err(Error::LeaseNotFound));
    assert_eq!(store.keep_alive(ended).await, Err(Error::LeaseNotFound));
    let write = Transaction::new().put(prefix.clone() + "plain", "1").put_leased(
        prefix.clone() + "leased",
        "1",
        ended,
    );
    assert_eq!(store.commit(write).await, Err(Error::LeaseNotFound));
    assert_eq!(value(store, &(prefix.clone() + "plain")).await, None);
    assert_eq!(value(store, &(prefix + "leased")).await, None);
}

/// Checks that a lease without keep-alives expires after its TTL, and not earlier.
pub async fn lease_expires(store: &dyn Metastore) {
    let key = fresh_prefix() + "expires";
    let granted = Instant::now();
    let lease = grant(store, SHORT).await;
    commit(store, Transaction::new().create_leased(&key, "1", lease)).await;
    let deleted = async {
        while value(store, &key).await.is_some() {
            sleep(SHORT / 10).await;
        }
    };
    timeout(EXPIRY_DEADLINE, deleted).await.expect("the key is deleted");
    assert!(granted.elapsed() >= SHORT, "after {:?}", granted.elapsed());
    assert_eq!(store.keep_alive(lease).await, Err(Error::LeaseNotFound));
    assert_eq!(store.end_lease(lease).await, Err(Error::LeaseNotFound));
}

/// Checks that a lease with keep-alives outlives its TTL.
pub async fn keep_alive_extends_a_lease(store: &dyn Metastore) {
    let ttl = SHORT * 5;
    let key = fresh_prefix() + "lives";
    let lease = grant(store, ttl).await;
    commit(store, Transaction::new().create_leased(&key, "1", lease)).await;
    let granted = Instant::now();
    while granted.elapsed() < ttl * 2 {
        assert_eq!(store.keep_alive(lease).await, Ok(()));
        sleep(ttl / 10).await;
    }
    assert!(value(store, &key).await.is_some());
    assert_eq!(store.end_lease(lease).await, Ok(()));
}

async fn grant(store: &dyn Metastore, ttl: Duration) -> LeaseId {
    store.grant_lease(ttl).await.expect("a lease")
}
