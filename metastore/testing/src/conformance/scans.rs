//! Guarantees of scans and their pages.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use inkfast_metastore::{Metastore, Scan, Transaction, VALUE_BYTES_MAX};

use super::{commit, fresh_prefix};

/// How long a stale read may return an old state.
const DEADLINE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Checks that a scan returns the keys of its prefix in byte order, and no others.
pub async fn scan_returns_its_prefix_only(store: &dyn Metastore) {
    let root = fresh_prefix();
    let key = |name: &str| format!("{root}{name}");
    let names = ["a", "a/", "a/1", "a/10", "a/2", "a/\u{e9}", "a0", "b"];
    let all = names.iter().fold(Transaction::new(), |all, name| all.put(key(name), *name));
    let version = commit(store, all).await;

    let page = store.scan(Scan::new(key("a/"))).await.expect("a page");
    let found = page.entries.iter().map(|entry| entry.key.clone()).collect::<Vec<_>>();
    assert_eq!(found, ["a/", "a/1", "a/10", "a/2", "a/\u{e9}"].map(key));
    assert!(!page.more);
    for entry in &page.entries {
        assert_eq!(entry.version, version);
        assert_eq!(entry.key, format!("{root}{}", str::from_utf8(&entry.value).expect("text")));
    }
    let nothing = store.scan(Scan::new(key("a/3"))).await.expect("a page");
    assert_eq!((nothing.entries, nothing.more), (Vec::new(), false));
}

/// Checks that a page begins after the given key, whether that key exists or not.
pub async fn scan_begins_after_a_key(store: &dyn Metastore) {
    let root = fresh_prefix();
    let prefix = format!("{root}m/");
    let all = ["1", "3", "5"]
        .iter()
        .fold(Transaction::new(), |all, name| all.put(format!("{prefix}{name}"), ""));
    commit(store, all.put(format!("{root}a"), "").put(format!("{root}z"), "")).await;
    let after = async |after: String| {
        let scan = Scan { after: Some(after), ..Scan::new(&prefix) };
        let page = store.scan(scan).await.expect("a page");
        let names = page.entries.iter().map(|entry| entry.key[prefix.len()..].to_string());
        names.collect::<Vec<_>>()
    };
    assert_eq!(after(format!("{prefix}1")).await, ["3", "5"]);
    assert_eq!(after(format!("{prefix}2")).await, ["3", "5"]);
    assert_eq!(after(format!("{prefix}5")).await, [""; 0]);
    assert_eq!(after(prefix.clone()).await, ["1", "3", "5"]);
    assert_eq!(after(format!("{prefix}\u{e9}")).await, [""; 0]);
}

/// Checks that the pages of a scan have each key once, and that only the last has `more` unset.
pub async fn pages_have_no_gap(store: &dyn Metastore) {
    const KEYS: usize = 25;
    let prefix = fresh_prefix();
    let keys = (0..KEYS).map(|number| format!("{prefix}{number:04}")).collect::<Vec<_>>();
    commit(store, keys.iter().fold(Transaction::new(), |all, key| all.put(key, "x"))).await;
    for limit in [1, 7, KEYS - 1, KEYS, KEYS + 1, usize::MAX] {
        let mut found = Vec::new();
        loop {
            let after = found.last().cloned();
            let scan = Scan { prefix: prefix.clone(), after, limit };
            let page = store.scan(scan).await.expect("a page");
            assert!(page.entries.len() <= limit, "{} entries", page.entries.len());
            found.extend(page.entries.into_iter().map(|entry| entry.key));
            assert_eq!(page.more, found.len() < KEYS, "limit {limit}");
            if !page.more {
                break;
            }
        }
        assert_eq!(found, keys, "limit {limit}");
    }
}

/// Checks that a page of large values has fewer entries, but at least one.
pub async fn pages_are_bounded_in_bytes(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let large = vec![7; VALUE_BYTES_MAX];
    let keys = ["1", "2", "3"].map(|name| format!("{prefix}{name}"));
    for key in &keys {
        commit(store, Transaction::new().put(key, large.clone())).await;
    }
    let mut after = None;
    for (index, key) in keys.iter().enumerate() {
        let scan = Scan { after: after.clone(), ..Scan::new(&prefix) };
        let page = store.scan(scan).await.expect("a page");
        assert_eq!(page.entries.len(), 1, "two values of 1 MiB do not fit");
        assert_eq!((&page.entries[0].key, &page.entries[0].value[..]), (key, &large[..]));
        assert_eq!(page.more, index < 2);
        after = Some(key.clone());
    }
    let clean = keys.iter().fold(Transaction::new(), |all, key| all.delete(key));
    commit(store, clean).await;
}

/// Checks that stale reads return a write after a while, and that their pages split no transaction.
pub async fn stale_reads_catch_up(store: &dyn Metastore) {
    let prefix = fresh_prefix();
    let keys = ["1", "2"].map(|name| format!("{prefix}{name}"));
    let both = keys.iter().fold(Transaction::new(), |all, key| all.put(key, "x"));
    let version = commit(store, both).await;
    let late = Instant::now() + DEADLINE;
    while store.get_stale(&keys[1]).await.expect("a stale read").is_none() {
        assert!(Instant::now() < late, "no stale read returned the write within {DEADLINE:?}");
        sleep(POLL_INTERVAL).await;
    }
    loop {
        let page = store.scan_stale(Scan::new(&prefix)).await.expect("a stale page");
        // Another member may have answered, which is behind.
        if page.revision >= version {
            let found = page.entries.iter().map(|it| (it.key.clone(), it.version));
            assert_eq!(found.collect::<Vec<_>>(), keys.map(|key| (key, version)));
            return;
        }
        assert!(page.entries.is_empty(), "the page has a later change than its revision");
        assert!(Instant::now() < late, "the page was stale for {DEADLINE:?}");
        sleep(POLL_INTERVAL).await;
    }
}
