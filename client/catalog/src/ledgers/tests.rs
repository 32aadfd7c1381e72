//! Lists of a namespace, from a distant metastore.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use inkfast_metastore::{Error, LeaseId, MemoryMetastore, Metastore, Page, Version, Watch};
use tokio::time::{Instant, sleep};

use super::*;
use crate::test_ledger::open_ledger;

const ROUND_TRIP: Duration = Duration::from_millis(4);

/// Delays each read by a round trip.
struct Distant(MemoryMetastore);

#[tokio::test(start_paused = true)]
async fn a_namespace_is_listed_in_order_with_few_round_trips() {
    let catalog = Catalog::new(Arc::new(Distant(MemoryMetastore::new())));
    let mut expected = Vec::new();
    for number in 0..4000 {
        let mut metadata = open_ledger(LedgerId::new(number).unwrap());
        if number % 4 != 0 {
            metadata.namespace = "shop".to_owned();
            expected.push(metadata.ledger);
        }
        catalog.create(&metadata).await.unwrap();
    }

    let began = Instant::now();
    let listed = catalog.ledgers(Some("shop")).map_ok(|metadata| metadata.ledger);
    assert_eq!(listed.try_collect::<Vec<_>>().await.unwrap(), expected);
    let round_trips = began.elapsed().as_millis() / ROUND_TRIP.as_millis();
    assert!(round_trips <= 30, "3,000 ledgers took {round_trips} round trips");
}

#[async_trait]
impl Metastore for Distant {
    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        sleep(ROUND_TRIP).await;
        self.0.get(key).await
    }

    async fn scan(&self, scan: Scan) -> Result<Page, Error> {
        sleep(ROUND_TRIP).await;
        self.0.scan(scan).await
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        self.get(key).await
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error> {
        self.scan(scan).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Version, Error> {
        self.0.commit(transaction).await
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error> {
        self.0.next_sequence(name, count).await
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.0.grant_lease(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.0.keep_alive(lease).await
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        self.0.end_lease(lease).await
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error> {
        self.0.watch(prefix, after).await
    }

    async fn cluster(&self) -> Result<Uuid, Error> {
        self.0.cluster().await
    }
}
