//! Watches over QUIC: many at a time, unread ones, and restarts of the server.

use std::time::Duration;

use inkfast_metastore::state::RECENT_BYTES_MAX;
use inkfast_metastore::{
    Change, Error, Metastore, RemoteMetastore, Scan, Transaction, VALUE_BYTES_MAX, Watch,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{DEADLINE, TestNode};

#[tokio::test]
async fn each_of_many_watches_returns_its_own_changes() {
    const WATCHES: usize = 2000;
    let node = TestNode::new();
    let server = node.start().await;
    let store = std::sync::Arc::new(node.client(&server));
    let mut watches = JoinSet::new();
    for number in 0..WATCHES {
        let mut watch = watch_from_now(&store, &format!("{number:04}/")).await;
        watches.spawn(async move {
            let changes = watch.next().await.unwrap();
            (number, keys(&changes))
        });
    }
    let mut commits = JoinSet::new();
    for number in 0..WATCHES {
        let store = store.clone();
        let put = Transaction::new().put(format!("{number:04}/key"), "");
        commits.spawn(async move { store.commit(put).await.unwrap() });
    }
    commits.join_all().await;
    // The deadline starts only now, because no watch can return before its commit.
    let returned = timeout(DEADLINE, watches.join_all()).await.expect("a watch missed its change");
    for (number, keys) in returned {
        assert_eq!(keys, [format!("{number:04}/key")]);
    }
    server.stop().await;
}

#[tokio::test]
async fn watch_continues_after_a_restart_or_fails() {
    let mut node = TestNode::new();
    let mut server = node.start().await;
    node.listen = server.address().to_string();
    let store = node.client(&server);
    let mut watch = watch_from_now(&store, "key/").await;
    for round in 0..3 {
        let mut behind = watch_from_now(&store, "key/").await;
        put(&store, &format!("key/{round}")).await;
        assert_eq!(keys(&next(&mut watch).await), [format!("key/{round}")]);
        // The watch waits during the restart.
        let (changes, restarted) = tokio::join!(next(&mut watch), async {
            server.stop().await;
            let server = node.start().await;
            put(&store, &format!("key/{round}/again")).await;
            server
        });
        server = restarted;
        assert_eq!(keys(&changes), [format!("key/{round}/again")]);
        let late = timeout(DEADLINE, behind.next()).await.unwrap();
        assert_eq!(
            late,
            Err(Error::Compacted),
            "the restarted server does not have the older changes"
        );
    }
    server.stop().await;
}

#[tokio::test]
async fn watch_continues_after_an_error() {
    let mut node = TestNode::new();
    let server = node.start().await;
    node.listen = server.address().to_string();
    let patience = Duration::from_secs(1);
    let store = RemoteMetastore::new(&node.endpoint(), vec![node.listen.clone()], patience);
    let mut watch = watch_from_now(&store, "key").await;
    server.stop().await;
    let started_at = Instant::now();
    let error = timeout(DEADLINE, watch.next()).await.unwrap().unwrap_err();
    assert!(matches!(&error, Error::Unavailable { why } if why.contains(&node.listen)), "{error}");
    assert!(started_at.elapsed() >= patience / 2, "after {:?}", started_at.elapsed());

    let server = node.start().await;
    put(&node.client(&server), "key").await;
    let changes = async {
        loop {
            match watch.next().await {
                Ok(changes) => break changes,
                Err(error) => assert!(matches!(error, Error::Unavailable { .. }), "{error}"),
            }
        }
    };
    assert_eq!(keys(&timeout(DEADLINE, changes).await.unwrap()), ["key"]);
    server.stop().await;
}

/// An idle watch has no answer for longer than the timeout of a request.
#[tokio::test]
async fn idle_watch_does_not_time_out() {
    let mut node = TestNode::new();
    let server = node.start().await;
    node.listen = server.address().to_string();
    let patience = Duration::from_secs(2);
    let store = RemoteMetastore::new(&node.endpoint(), vec![node.listen.clone()], patience);
    let mut watch = watch_from_now(&store, "key").await;
    let waited = timeout(patience * 3 / 2, watch.next()).await;
    assert!(waited.is_err(), "{waited:?}");

    // The same after the watch was started again.
    server.stop().await;
    let server = node.start().await;
    let waited = timeout(patience * 3 / 2, watch.next()).await;
    assert!(waited.is_err(), "{waited:?}");
    put(&store, "key").await;
    assert_eq!(keys(&next(&mut watch).await), ["key"]);
    server.stop().await;
}

#[tokio::test]
async fn watch_starts_at_another_member_when_one_does_not_answer() {
    let node = TestNode::new();
    let server = node.start().await;
    let silent = node.start_silent(server.cluster()).await;
    let now = put(&node.client(&server), "key").await;
    let addresses = [silent.local_addr(), server.address()].map(|it| it.to_string());
    let store = RemoteMetastore::new(&node.endpoint(), addresses.to_vec(), DEADLINE);
    let mut watch = store.watch("key", now).await.unwrap();
    put(&node.client(&server), "key/2").await;
    assert_eq!(keys(&next(&mut watch).await), ["key/2"]);
    silent.close("the test is over").await;
    server.stop().await;
}

/// An unread watch holds one answer at most.
#[tokio::test]
async fn unread_watches_delay_no_others_and_fail_later() {
    const UNREAD: usize = 16;
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server);
    let mut unread = Vec::new();
    for _ in 0..UNREAD {
        let mut watch = watch_from_now(&store, "large/").await;
        assert!(timeout(Duration::from_millis(1), watch.next()).await.is_err());
        unread.push(watch);
    }
    let mut read = watch_from_now(&store, "large/").await;
    let large = vec![7; VALUE_BYTES_MAX];
    for round in 0..RECENT_BYTES_MAX / VALUE_BYTES_MAX + 2 {
        let put = Transaction::new().put(format!("large/{}", round % 2), large.clone());
        let version = store.commit(put).await.unwrap();
        let changes = next(&mut read).await;
        assert_eq!((changes.len(), changes[0].revision), (1, version));
    }
    for mut watch in unread {
        assert_eq!(keys(&next(&mut watch).await), ["large/0"], "the first answer was sent already");
        let late = timeout(DEADLINE, watch.next()).await.unwrap();
        assert_eq!(late, Err(Error::Compacted));
    }
    server.stop().await;
}

#[tokio::test]
async fn watches_miss_nothing_when_they_join_and_leave_a_feed() {
    /// More than the feed keeps, and less than the leader does.
    const LARGE_VALUES: usize = (8 << 20) / VALUE_BYTES_MAX;
    let node = TestNode::new();
    let server = node.start().await;
    let store = node.client(&server).with_feed("omitted/");
    let first = put(&store, "key/0").await;
    put(&store, "key/1").await;

    // The first watch starts the feed, and the second one begins before that.
    let mut all = watch_from_now(&store, "").await;
    let mut late = store.watch("key/", first).await.unwrap();
    let mut omitted = watch_from_now(&store, "omitted/").await;
    assert_eq!(keys(&next(&mut late).await), ["key/1"]);
    store.commit(Transaction::new().put("omitted/2", "").put("key/2", "")).await.unwrap();
    assert_eq!(keys(&next(&mut all).await), ["key/2"]);
    assert_eq!(keys(&next(&mut late).await), ["key/2"]);
    assert_eq!(keys(&next(&mut omitted).await), ["omitted/2"]);

    // The second watch falls behind the feed.
    put(&store, "key/3").await;
    assert_eq!(keys(&next(&mut all).await), ["key/3"]);
    for _ in 0..LARGE_VALUES {
        store.commit(Transaction::new().put("large", vec![7; VALUE_BYTES_MAX])).await.unwrap();
        assert_eq!(keys(&next(&mut all).await), ["large"]);
    }
    assert_eq!(keys(&next(&mut late).await), ["key/3"]);
    put(&store, "key/4").await;
    assert_eq!(keys(&next(&mut late).await), ["key/4"]);
    server.stop().await;
}

async fn put(store: &RemoteMetastore, key: &str) -> inkfast_metastore::Version {
    store.commit(Transaction::new().put(key, "")).await.unwrap()
}

async fn watch_from_now(store: &RemoteMetastore, prefix: &str) -> Watch {
    let page = store.scan(Scan::new(prefix)).await.unwrap();
    store.watch(prefix, page.revision).await.unwrap()
}

async fn next(watch: &mut Watch) -> Vec<Change> {
    timeout(DEADLINE, watch.next()).await.unwrap().unwrap()
}

fn keys(changes: &[Change]) -> Vec<String> {
    changes.iter().map(|change| change.key.clone()).collect()
}
