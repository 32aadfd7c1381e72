//! Scans beside changes, on a metastore whose pages are slow and unreliable.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::TryStreamExt;
use inkfast_metastore::state::RECENT_BYTES_MAX;
use inkfast_metastore::{LeaseId, MemoryMetastore, Metastore, Transaction, VALUE_BYTES_MAX};
use inkfast_protocol::LedgerId;
use tokio::time::timeout;
use uuid::Uuid;

use super::*;
use crate::Kind;
use crate::mirror::Snapshot;

const PAGE_DELAY: Duration = Duration::from_secs(8);
const DEADLINE: Duration = Duration::from_secs(600);

/// Returns ten keys per page, long after it has read them. The second request for a page fails.
struct SlowPages {
    inner: Arc<MemoryMetastore>,
    requests: AtomicUsize,
}

fn ledger(number: u64) -> Key {
    Key::Ledger(LedgerId::new(number).unwrap())
}

/// Stores 35 ledgers, and returns a connected feed on slow pages, with a catalog that has no delays.
async fn start() -> (Catalog, Arc<SlowPages>, MirrorFeed) {
    let inner = Arc::new(MemoryMetastore::new());
    let catalog = Catalog::new(inner.clone());
    for number in 0..35 {
        catalog.commit(Transaction::new().put(ledger(number), "first")).await.unwrap();
    }
    let slow = Arc::new(SlowPages { inner, requests: AtomicUsize::new(0) });
    let mut feed = Catalog::new(slow.clone()).mirror_feed(catalog.history().await.unwrap());
    assert!(matches!(feed.next(ready(())).await.unwrap(), MirrorEvent::Connected));
    (catalog, slow, feed)
}

/// Makes a mirror, and checks that it equals the catalog.
async fn assert_scans(feed: &mut MirrorFeed, catalog: &Catalog, is_paused: bool) {
    feed.start_scan();
    let mut mirror = Snapshot::default();
    loop {
        let pause = sleep(if is_paused { DEADLINE } else { Duration::ZERO });
        match timeout(DEADLINE, feed.next(pause)).await.unwrap().unwrap() {
            MirrorEvent::Page(batch) | MirrorEvent::Changes(batch) => mirror.apply(batch),
            MirrorEvent::ScanComplete(batch) => {
                mirror.apply(batch);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    let mut entries: Vec<KeyValue> = catalog.entries("").try_collect().await.unwrap();
    entries.retain(|entry| Key::parse(&entry.key).is_some());
    let revision = Version::new(catalog.history().await.unwrap().revision);
    assert_eq!(mirror, Snapshot::of_backup(revision, entries));
}

#[tokio::test(start_paused = true)]
async fn one_scan_outlasts_the_recent_changes_and_a_failed_page() {
    let (catalog, slow, mut feed) = start().await;
    let load = async {
        for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
            sleep(Duration::from_millis(100)).await;
            let own_key = Transaction::new().put("own", vec![0; VALUE_BYTES_MAX]);
            catalog.commit(own_key).await.unwrap();
        }
        // The last pages have this revision, which changes no key.
        sleep(PAGE_DELAY).await;
        catalog.commit(Transaction::new().delete("absent")).await.unwrap();
    };
    tokio::join!(assert_scans(&mut feed, &catalog, false), load);
    assert_eq!(slow.requests.load(Ordering::Relaxed), 4 + 1);
}

#[tokio::test(start_paused = true)]
async fn changes_may_arrive_before_an_older_page_or_after_a_newer_one() {
    for is_paused in [false, true] {
        let (catalog, _, mut feed) = start().await;
        let change = async {
            sleep(PAGE_DELAY / 2).await;
            let in_first_page = Transaction::new().delete(ledger(1)).put(ledger(2), "second");
            catalog.commit(in_first_page.put(ledger(34), "second")).await.unwrap();
        };
        tokio::join!(assert_scans(&mut feed, &catalog, is_paused), change);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_jumps_over_keys_that_are_not_mirrored() {
    let (catalog, slow, mut feed) = start().await;
    catalog.commit(Transaction::new().put(Key::RepairSettings, "")).await.unwrap();
    for prefix in [Kind::Replica.prefix(), "sessions/", "users/"] {
        for number in 0..100 {
            catalog.commit(Transaction::new().put(format!("{prefix}{number}"), "")).await.unwrap();
        }
    }
    // The scan alone must find the settings.
    assert!(matches!(feed.next(ready(())).await.unwrap(), MirrorEvent::Changes(_)));
    assert_scans(&mut feed, &catalog, false).await;
    assert_eq!(slow.requests.load(Ordering::Relaxed), 6 + 1);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_other_keys_earns_no_pause() {
    let (catalog, _, mut feed) = start().await;
    // Small responses with a mirrored key alternate with large ones without any.
    for number in 0..10 {
        catalog.commit(Transaction::new().put("own", vec![0; 70_000])).await.unwrap();
        catalog.commit(Transaction::new().delete(ledger(number))).await.unwrap();
    }
    feed.next(ready(())).await.unwrap();
    for _ in 1..10 {
        timeout(DEADLINE, feed.next(pending())).await.expect("the feed is behind").unwrap();
    }

    catalog.commit(Transaction::new().delete(ledger(10))).await.unwrap();
    feed.next(ready(())).await.unwrap();
    catalog.commit(Transaction::new().delete(ledger(11))).await.unwrap();
    timeout(DEADLINE, feed.next(pending())).await.expect_err("the feed has caught up");
}

#[async_trait]
impl Metastore for SlowPages {
    async fn scan(&self, scan: Scan) -> Result<Page, StoreError> {
        if self.requests.fetch_add(1, Ordering::Relaxed) == 1 {
            return Err(StoreError::Unavailable { why: "no leader".into() });
        }
        let page = self.inner.scan(Scan { limit: 10, ..scan }).await;
        sleep(PAGE_DELAY).await;
        page
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, StoreError> {
        self.inner.watch(prefix, after).await
    }

    async fn get(&self, key: &str) -> Result<Option<KeyValue>, StoreError> {
        self.inner.get(key).await
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, StoreError> {
        self.inner.get_stale(key).await
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, StoreError> {
        self.inner.scan_stale(scan).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Version, StoreError> {
        self.inner.commit(transaction).await
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, StoreError> {
        self.inner.next_sequence(name, count).await
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        self.inner.grant_lease(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), StoreError> {
        self.inner.keep_alive(lease).await
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), StoreError> {
        self.inner.end_lease(lease).await
    }

    async fn cluster(&self) -> Result<Uuid, StoreError> {
        self.inner.cluster().await
    }
}
