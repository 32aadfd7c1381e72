//! Guarantees of watches.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use inkfast_metastore::state::RECENT_BYTES_MAX;
use inkfast_metastore::{
    Change, Error, KEY_BYTES_MAX, Metastore, Scan, Transaction, VALUE_BYTES_MAX, Version, Watch,
};

use super::{commit, fresh_prefix};

/// How long a change may take until a watch returns it.
const DEADLINE: Duration = Duration::from_secs(20);
/// How long to wait for a change that must not come.
const SILENCE: Duration = Duration::from_millis(100);

/// Checks that a watch returns each change of its prefix once and in order, and no others.
pub async fn watch_returns_every_change_of_its_prefix(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let key = format!("{prefix}a");
    let mut watch = watch_now(store, &prefix).await;
    let first = commit(store, Transaction::new().put(&key, "1")).await;
    commit(store, Transaction::new().put(&prefix[..prefix.len() - 1], "a neighbour")).await;
    let second = commit(store, Transaction::new().replace(&key, first, "2")).await;
    commit(store, Transaction::new().delete(prefix.clone() + "absent")).await;
    let third = commit(store, Transaction::new().remove(&key, second)).await;
    let refused = store.commit(Transaction::new().replace(&key, first, "3")).await;
    assert!(matches!(refused, Err(Error::Conflict { .. })), "{refused:?}");
    let fourth = commit(store, Transaction::new().create(prefix.clone() + "b", "4")).await;

    let received = take(&mut watch, 4).await;
    let received = received.iter().map(|change| {
        let value = change.now.as_ref().map(|now| {
            assert_eq!((&now.key, now.version, now.lease), (&change.key, change.revision, None));
            now.value.to_vec()
        });
        (change.revision, &change.key[prefix.len()..], value)
    });
    let value = |value: &str| Some(value.as_bytes().to_vec());
    let expected = [
        (first, "a", value("1")),
        (second, "a", value("2")),
        (third, "a", None),
        (fourth, "b", value("4")),
    ];
    assert_eq!(received.collect::<Vec<_>>(), expected);
    assert!(timeout(SILENCE, watch.next()).await.is_err(), "there must be no more changes");
}

/// Checks that all changes of a transaction are delivered together, even if it is large.
pub async fn watch_splits_no_transaction(store: &dyn Metastore) {
    const KEYS: usize = 500;
    let prefix = fresh_prefix();
    let mut watch = watch_now(store, &prefix).await;
    let mut revisions = Vec::new();
    for round in 0..3 {
        let keys = (0..KEYS).map(|number| format!("{prefix}{number}"));
        let all = keys.fold(Transaction::new(), |all, key| match round {
            2 => all.delete(key),
            _ => all.put(key, vec![7; 2000]),
        });
        revisions.push(commit(store, all.put(fresh_prefix(), "another's")).await);
        commit(store, Transaction::new().put(format!("{prefix}small"), "1")).await;
    }
    let mut received = Vec::new();
    while received.len() < 3 * (KEYS + 1) {
        let changes = next(&mut watch).await;
        if let (Some(last), Some(first)) = (received.last(), changes.first()) {
            let last: &Change = last;
            assert!(last.revision < first.revision, "revision {} was split", first.revision);
        }
        received.extend(changes);
    }
    assert!(received.is_sorted_by_key(|change| change.revision));
    for revision in revisions {
        let of_revision = received.iter().filter(|change| change.revision == revision);
        let keys = of_revision.map(|change| &change.key).collect::<BTreeSet<_>>();
        assert_eq!(keys.len(), KEYS, "at {revision}");
    }
}

/// Checks that the deletions of a lease's keys are delivered together.
pub async fn watch_returns_keys_deleted_with_a_lease(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let mut watch = watch_now(store, &prefix).await;
    for ttl in [Duration::from_secs(60), Duration::from_millis(300)] {
        let lease = store.grant_lease(ttl).await.expect("a lease");
        let keys = Transaction::new().put_leased(format!("{prefix}1"), "", lease).put_leased(
            format!("{prefix}2"),
            "",
            lease,
        );
        let revision = commit(store, keys).await;
        let written = next(&mut watch).await;
        assert_eq!(written.len(), 2);
        let leased =
            |change: &Change| change.now.as_ref().is_some_and(|now| now.lease == Some(lease));
        assert!(written.iter().all(leased), "{written:?}");
        if ttl > DEADLINE {
            assert_eq!(store.end_lease(lease).await, Ok(()));
        }
        let deleted = next(&mut watch).await;
        let keys = deleted.iter().map(|change| (&change.key[prefix.len()..], &change.now));
        assert_eq!(keys.collect::<Vec<_>>(), [("1", &None), ("2", &None)]);
        assert!(deleted[0].revision > revision && deleted[0].revision == deleted[1].revision);
    }
}

/// Checks that a watch returns the changes after its revision, also those from before the call.
pub async fn watch_begins_after_any_recent_revision(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let before = revision(store, &prefix).await;
    let mut revisions = Vec::new();
    for number in 0..10 {
        let put = Transaction::new().put(format!("{prefix}{number}"), "");
        revisions.push(commit(store, put).await);
        commit(store, Transaction::new().put(fresh_prefix(), "another's")).await;
    }
    assert!(before < revisions[0] && revision(store, &prefix).await > revisions[9]);
    let froms = [before].into_iter().chain(revisions.clone());
    for (begin, after) in froms.enumerate() {
        let mut watch = store.watch(&prefix, after).await.expect("a watch");
        let received = take(&mut watch, revisions.len() - begin).await;
        let received = received.iter().map(|change| change.revision).collect::<Vec<_>>();
        assert_eq!(received, revisions[begin..], "after {after}");
    }
}

/// Checks that no change is lost or repeated when calls to `next` are repeatedly cancelled.
pub async fn cancelled_waits_lose_no_change(store: &dyn Metastore) {
    const CHANGES: usize = 50;
    let prefix = fresh_prefix();
    let mut watch = watch_now(store, &prefix).await;
    let write = async {
        for number in 0..CHANGES {
            let put = Transaction::new().put(format!("{prefix}{number:04}"), "");
            commit(store, put).await;
        }
    };
    let read = async {
        let mut received = Vec::new();
        while received.len() < CHANGES {
            // A longer time for each call, so that calls are cancelled at many points.
            let patience = Duration::from_micros(received.len() as u64 * 20);
            if let Ok(changes) = timeout(patience, watch.next()).await {
                received.extend(changes.expect("changes"));
            }
            tokio::task::yield_now().await;
        }
        received
    };
    let ((), received) =
        timeout(DEADLINE, async { tokio::join!(write, read) }).await.expect("in time");
    let received = received.into_iter().map(|change| change.key).collect::<Vec<_>>();
    let expected = (0..CHANGES).map(|number| format!("{prefix}{number:04}")).collect::<Vec<_>>();
    assert_eq!(received, expected);
}

/// Checks that each of many watches returns the changes of its own prefix.
pub async fn many_watches_return_their_own_changes(store: &dyn Metastore) {
    const WATCHES: usize = 300;
    let root = fresh_prefix();
    let mut watches = Vec::new();
    for number in 0..WATCHES {
        watches.push(watch_now(store, &format!("{root}{number:04}/")).await);
    }
    let mut all = watch_now(store, &root).await;
    for number in 0..WATCHES {
        commit(store, Transaction::new().put(format!("{root}{number:04}/key"), "")).await;
    }
    for (number, watch) in watches.iter_mut().enumerate() {
        let received = next(watch).await;
        assert_eq!(received.len(), 1, "{received:?}");
        assert_eq!(received[0].key, format!("{root}{number:04}/key"));
    }
    let received = take(&mut all, WATCHES).await;
    assert!(received.is_sorted_by_key(|change| change.revision));
}

/// Checks that a watch from a future revision, or of a prefix that is too long, is rejected.
pub async fn invalid_watches_are_rejected(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let now = commit(store, Transaction::new().put(&prefix, "")).await;
    let future = Version::new(now.get() + 1_000_000);
    let refused = store.watch(&prefix, future).await.expect_err("a watch from the future");
    assert!(matches!(&refused, Error::BadRequest { why } if why.contains("future")), "{refused}");
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    let refused = store.watch(&long, now).await.expect_err("a watch of too long a prefix");
    assert!(matches!(refused, Error::BadRequest { .. }), "{refused}");
}

/// Checks that a watch fails if its next changes are no longer in memory, and that a watch without
/// changes continues.
pub async fn watch_fails_if_changes_were_compacted(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let before = revision(store, &prefix).await;
    let mut slow = store.watch(&format!("{prefix}slow"), before).await.expect("a watch");
    let mut idle = store.watch(&format!("{prefix}idle"), before).await.expect("a watch");
    commit(store, Transaction::new().put(format!("{prefix}slow"), "1")).await;
    let large = vec![7; VALUE_BYTES_MAX];
    for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
        commit(store, Transaction::new().put(&prefix, large.clone())).await;
    }
    commit(store, Transaction::new().delete(&prefix)).await;
    let error = store.watch(&prefix, before).await.expect_err("the changes were compacted");
    assert_eq!(error, Error::Compacted);
    let received = timeout(DEADLINE, slow.next()).await.expect("in time");
    assert_eq!(received, Err(Error::Compacted));
    commit(store, Transaction::new().put(format!("{prefix}idle"), "1")).await;
    assert_eq!(next(&mut idle).await.len(), 1);

    let page = store.scan(Scan::new(&prefix)).await.expect("a page");
    assert_eq!(page.entries.len(), 2);
    let mut again = store.watch(&prefix, page.revision).await.expect("a watch from now");
    commit(store, Transaction::new().delete(format!("{prefix}slow"))).await;
    assert_eq!(next(&mut again).await.len(), 1);
}

async fn revision(store: &dyn Metastore, prefix: &str) -> Version {
    store.scan(Scan::new(prefix)).await.expect("a page").revision
}

async fn watch_now(store: &dyn Metastore, prefix: &str) -> Watch {
    let now = revision(store, prefix).await;
    store.watch(prefix, now).await.expect("a watch from now")
}

async fn next(watch: &mut Watch) -> Vec<Change> {
    let changes = timeout(DEADLINE, watch.next()).await.expect("in time").expect("changes");
    assert!(!changes.is_empty(), "a watch returned no changes");
    changes
}

/// Waits for a number of changes.
async fn take(watch: &mut Watch, count: usize) -> Vec<Change> {
    let mut received = Vec::new();
    while received.len() < count {
        received.extend(next(watch).await);
    }
    assert_eq!(received.len(), count, "{received:?}");
    received
}
