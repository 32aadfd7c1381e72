use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use uuid::Uuid;

use super::*;
use crate::command::{Command, Operation};
use crate::keys::{KeyValue, LeaseId, Scan};
use crate::memory::MemoryRows;
use crate::state::{apply, revision, scan};
use crate::transaction::Transaction;

#[test]
fn only_watchers_with_missing_changes_fail() {
    let feed = ChangeFeed::new(version(0));
    let mut idle = feed.watch("idle", version(0), version(0)).unwrap();
    let mut slow = feed.watch("busy", version(0), version(0)).unwrap();
    let last = RECENT_CHANGES_MAX as u64 + 1;
    for number in 1..=last {
        feed.publish(vec![change(number, "busy")], version(number));
    }
    assert_eq!(poll(&mut idle), Poll::Pending);
    assert_eq!(idle.seen(), version(last));
    assert!(feed.watch("idle", idle.seen(), version(last)).is_ok());
    for _ in 0..2 {
        assert_eq!(poll(&mut slow), Poll::Ready(Err(Error::Compacted)));
    }
    assert_eq!(slow.seen(), version(0), "it has seen nothing");
    let mut oldest = feed.watch("busy", version(1), version(last)).unwrap();
    assert_eq!(ready(&mut oldest).changes[0].revision, version(2), "only revision 1 was removed");
    assert!(matches!(feed.watch("busy", version(0), version(last)), Err(Error::Compacted)));
    feed.publish(vec![change(last + 1, "idle")], version(last + 1));
    assert_eq!(ready(&mut idle).changes.len(), 1);
}

#[test]
fn reset_fails_watchers_that_are_behind() {
    let feed = ChangeFeed::new(version(0));
    let mut caught_up = feed.watch("a", version(0), version(0)).unwrap();
    let mut behind = feed.watch("a", version(0), version(0)).unwrap();
    feed.publish(vec![change(1, "a")], version(1));
    assert_eq!(ready(&mut caught_up).changes.len(), 1);
    let mut ahead = feed.watch("a", version(5), version(5)).unwrap();
    feed.reset(version(5));
    assert_eq!(caught_up.seen(), version(1), "it has seen revision 1 only");
    for watcher in [&mut caught_up, &mut behind] {
        for _ in 0..2 {
            assert_eq!(poll(watcher), Poll::Ready(Err(Error::Compacted)));
        }
    }
    assert!(matches!(feed.watch("a", version(4), version(5)), Err(Error::Compacted)));
    assert_eq!(poll(&mut ahead), Poll::Pending);
    assert_eq!(ahead.seen(), version(5));
    feed.publish(vec![change(6, "a")], version(6));
    assert_eq!(ready(&mut ahead).changes[0].revision, version(6));
}

#[test]
fn change_wakes_the_watchers_of_its_key() {
    let feed = ChangeFeed::new(version(0));
    let prefixes = ["", "a", "a/", "a/1", "a/1/2", "b", "\u{e9}"];
    let begin = |prefix| feed.watch(prefix, version(0), version(0)).unwrap();
    let mut watchers = prefixes.map(begin);
    for watcher in &mut watchers {
        assert_eq!(poll(watcher), Poll::Pending);
    }
    feed.publish(vec![change(1, "a/1")], version(1));
    let woken = |id: WatcherId| feed.0.lock().pending(id).is_some();
    let woken = watchers.iter().map(|watcher| woken(watcher.id)).collect::<Vec<_>>();
    assert_eq!(woken, [true, true, true, true, false, false, false]);
    // The first byte of both letters is the same, but no prefix ends within a letter.
    feed.publish(vec![change(2, "\u{e8}")], version(2));
    assert!(feed.0.lock().pending(watchers[6].id).is_none());
    drop(watchers);
    let state = feed.0.lock();
    assert!(state.watchers.is_empty() && state.by_prefix.is_empty(), "{state:?}");
}

#[test]
fn watcher_skips_changes_published_late() {
    let feed = ChangeFeed::new(version(5));
    let mut watcher = feed.watch("", version(7), version(7)).unwrap();
    assert_eq!(watcher.seen(), version(7));
    feed.publish(vec![change(6, "a"), change(7, "b")], version(7));
    assert_eq!(poll(&mut watcher), Poll::Pending);
    feed.publish(vec![change(8, "c")], version(8));
    assert_eq!(ready(&mut watcher).changes, [change(8, "c")]);
}

#[test]
fn recent_changes_and_batches_are_bounded_in_bytes() {
    let feed = ChangeFeed::new(version(0));
    let mut watcher = feed.watch("", version(0), version(0)).unwrap();
    let large = |number| Change {
        now: Some(KeyValue {
            key: "key".into(),
            value: Bytes::from(vec![7; BATCH_BYTES_MAX / 3]),
            version: version(number),
            lease: None,
        }),
        ..change(number, "key")
    };
    for number in 1..=10 {
        feed.publish(vec![large(number)], version(number));
    }
    let batch = ready(&mut watcher);
    assert_eq!((batch.changes.len(), batch.seen), (2, version(2)));
    let many = (RECENT_BYTES_MAX / BATCH_BYTES_MAX * 3) as u64;
    for number in 11..=10 + 2 * many {
        feed.publish(vec![large(number)], version(number));
    }
    let state = feed.0.lock();
    assert!(state.recent_bytes <= RECENT_BYTES_MAX, "{}", state.recent_bytes);
    let bytes = state.recent.iter().flat_map(|revision| &revision.changes).map(Change::bytes);
    assert_eq!(bytes.sum::<usize>(), state.recent_bytes);
}

proptest::proptest! {
    /// A follower reads the keys at any revision, and applies the changes of a watch that it opens
    /// again now and then. In the end it must have the same keys as the store.
    #[test]
    fn watch_leads_from_any_revision_to_the_present_keys(
        batches in vec((vec(operation(), 0..4), any::<u8>()), 1..40),
        joins in vec((0..40usize, proptest::sample::select(vec!["", "a", "a/", "b", "c"])), 1..6),
    ) {
        let mut rows = MemoryRows::default();
        let feed = ChangeFeed::new(version(0));
        let mut followers = Vec::<Follower>::new();
        let mut request = 0;
        for (number, (operations, dice)) in batches.into_iter().enumerate() {
            for (_, prefix) in joins.iter().filter(|(join, _)| *join == number) {
                followers.push(Follower::join(&feed, &rows, prefix));
            }
            let mut changes = Vec::new();
            for operation in operations {
                request += 1;
                let command = Command { request: Uuid::from_u128(request), time_ms: 0, operation };
                let _ = apply(&mut rows, command, &mut changes).unwrap();
            }
            feed.publish(changes, revision(&rows).unwrap());
            for (turn, follower) in followers.iter_mut().enumerate() {
                match (usize::from(dice) >> turn) % 4 {
                    0 => follower.follow(),
                    1 => follower.resume(&feed, &rows),
                    _ => {}
                }
            }
        }
        for mut follower in followers {
            follower.follow();
            assert_eq!(follower.keys, keys(&rows, &follower.prefix));
            assert_eq!(follower.watcher.seen(), revision(&rows).unwrap());
        }
    }
}

/// Keeps a copy of the keys of a prefix up to date with a watch.
struct Follower {
    prefix: String,
    keys: BTreeMap<String, KeyValue>,
    seen: Version,
    watcher: Watcher,
}

impl Follower {
    fn join(feed: &ChangeFeed, rows: &MemoryRows, prefix: &str) -> Self {
        let seen = revision(rows).unwrap();
        let watcher = feed.watch(prefix, seen, seen).unwrap();
        Self { prefix: prefix.into(), keys: keys(rows, prefix), seen, watcher }
    }

    fn resume(&mut self, feed: &ChangeFeed, rows: &MemoryRows) {
        self.watcher = feed.watch(&self.prefix, self.seen, revision(rows).unwrap()).unwrap();
    }

    fn follow(&mut self) {
        while let Poll::Ready(batch) = poll(&mut self.watcher) {
            let batch = batch.unwrap();
            for Change { revision, key, now } in batch.changes {
                assert!(revision > self.seen, "{revision} came twice");
                assert!(key.starts_with(&self.prefix));
                let before = match now {
                    Some(now) => self.keys.insert(key, now),
                    None => Some(self.keys.remove(&key).expect("a deleted key existed")),
                };
                assert!(before.is_none_or(|before| before.version < revision));
            }
            self.seen = batch.seen;
        }
    }
}

fn keys(rows: &MemoryRows, prefix: &str) -> BTreeMap<String, KeyValue> {
    let page = scan(rows, &Scan::new(prefix)).unwrap();
    page.entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect()
}

fn operation() -> impl Strategy<Value = Operation> {
    let key = || proptest::sample::select(vec!["a", "a/1", "a/2", "b", "b/1"]);
    let lease = || (1..4u64).prop_map(LeaseId::new);
    let write = (key(), proptest::option::of(proptest::option::of(lease())));
    let commit = vec(write, 0..3).prop_map(|writes| {
        // A transaction writes a key once: keep the last write.
        let writes = writes.into_iter().collect::<BTreeMap<_, _>>();
        let transaction = writes.into_iter().fold(Transaction::new(), |all, write| match write {
            (key, None) => all.delete(key),
            (key, Some(None)) => all.put(key, "plain"),
            (key, Some(Some(lease))) => all.put_leased(key, "leased", lease),
        });
        Operation::Commit(transaction)
    });
    prop_oneof![
        5 => commit,
        1 => Just(Operation::GrantLease { ttl: Duration::from_secs(1) }),
        1 => lease().prop_map(Operation::EndLease),
        1 => Just(Operation::NextSequence { name: "a".into(), count: 1 }),
    ]
}

fn poll(watcher: &mut Watcher) -> Poll<Result<ChangeBatch, Error>> {
    pin!(watcher.next()).poll(&mut Context::from_waker(Waker::noop()))
}

fn ready(watcher: &mut Watcher) -> ChangeBatch {
    let Poll::Ready(batch) = poll(watcher) else { panic!("there is no change") };
    batch.unwrap()
}

fn change(revision: u64, key: &str) -> Change {
    Change { revision: version(revision), key: key.into(), now: None }
}

fn version(number: u64) -> Version {
    Version::new(number)
}
