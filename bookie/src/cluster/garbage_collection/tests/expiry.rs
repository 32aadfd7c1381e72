//! The folding of deletion records, and the forgetting of tombstones.

use inkfast_catalog::history::HistoryPoint;
use inkfast_metastore::Version;

use super::*;
use crate::cluster::garbage_collection::expiry::INTERVAL;
use crate::directories::numbers::{FORGOTTEN_AT, FORGOTTEN_BELOW};

impl World {
    /// Starts the collector of a bookie that is registered, beside one that is down.
    async fn running() -> Self {
        let world = Self::new().await;
        world.catalog.add_cookie(OTHER_BOOKIE, &Cookie::default()).await.unwrap();
        world.register(BOOKIE, "0.2.0").await;
        world.start_collector();
        world
    }

    async fn create_with_entry(&self) -> LedgerId {
        let ledger = self.create(BOOKIE).await;
        self.store_entry(ledger, WRITER).await;
        ledger
    }

    /// Returns a deleted ledger, after which a live one was created.
    async fn deleted_ledger(&self) -> LedgerId {
        let ledger = self.create_with_entry().await;
        self.create_with_entry().await;
        sleep(MINUTE).await;
        self.catalog.delete(ledger).await.unwrap();
        ledger
    }

    async fn indexed_tombstones(&self) -> Vec<LedgerId> {
        self.directories.store(0).indexed_tombstones(None).await.unwrap().0
    }

    /// Notes a restore of the metastore, which is newer than all ledgers so far.
    async fn note_restore(&self) {
        let first = self.catalog.next_ledger_id().await.unwrap();
        self.put(Key::FirstLedger, first.get().to_le_bytes().to_vec()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_goes_after_an_hour_and_its_id_collects_late_entries() {
    let world = World::running().await;
    world.start_mirror();
    sleep(INTERVAL - MINUTE).await;
    let ledger = world.create(OTHER_BOOKIE).await;
    world.catalog.delete(ledger).await.unwrap();
    sleep(INTERVAL).await;
    assert!(world.has_record(ledger).await);
    sleep(2 * MINUTE).await;
    assert!(!world.has_record(ledger).await);

    world.store_entry(ledger, WRITER).await;
    sleep(COMPARISON_INTERVAL).await;
    assert!(world.has_tombstone(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn records_stay_during_a_rolling_upgrade() {
    let world = World::running().await;
    world.register(OTHER_BOOKIE, "0.1.8").await;
    let ledger = world.deleted_ledger().await;
    sleep(3 * INTERVAL).await;
    assert!(world.has_record(ledger).await);

    world.register(OTHER_BOOKIE, "0.2.0").await;
    sleep(INTERVAL).await;
    assert!(!world.has_record(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn an_id_deletes_no_ledger_from_before_a_restore() {
    let world = World::new().await;
    let ledger = world.create(OTHER_BOOKIE).await;
    world.catalog.delete(ledger).await.unwrap();
    world.catalog.fold_deletions(Version::new(u64::MAX)).await.unwrap();
    // A metastore that was rolled back has issued the id a second time.
    world.store_entry(ledger, WriterId(Uuid::nil())).await;
    world.note_restore().await;
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;
    assert!(!world.has_tombstone(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn tombstones_go_and_only_the_writers_of_live_ledgers_are_admitted() {
    let world = World::running().await;
    world.start_mirror();
    let long_lived = world.create(BOOKIE).await;
    let mut deleted = Vec::new();
    // These take more than one page of the index.
    for _ in 0..1200 {
        deleted.push(world.create_with_entry().await);
    }
    for ledger in &deleted {
        world.catalog.delete(*ledger).await.unwrap();
    }
    sleep(3 * INTERVAL + MINUTE).await;

    let [.., forgotten, highest] = deleted[..] else { unreachable!() };
    assert_eq!(world.indexed_tombstones().await, [highest]);
    assert_eq!(FORGOTTEN_BELOW.read(&world.disk), highest.get());
    assert_eq!(FORGOTTEN_AT.read(&world.disk), world.catalog.history().await.unwrap().revision);
    assert_eq!(world.connect(forgotten).await.err(), Some(Refusal::Fenced));
    assert!(world.connect(long_lived).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_stays_while_its_writer_is_connected() {
    let world = World::running().await;
    world.start_mirror();
    let session = world.connect(LedgerId::new(0).unwrap()).await.unwrap();
    let ledger = world.deleted_ledger().await;
    sleep(3 * INTERVAL).await;
    assert_eq!(world.indexed_tombstones().await, [ledger]);

    drop(session);
    sleep(INTERVAL).await;
    assert_eq!(world.indexed_tombstones().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_stays_until_the_mirror_has_its_id() {
    let world = World::running().await;
    let ledger = world.deleted_ledger().await;
    sleep(3 * INTERVAL).await;
    assert!(!world.has_record(ledger).await);
    assert_eq!(world.indexed_tombstones().await, [ledger]);

    world.start_mirror();
    sleep(INTERVAL).await;
    assert_eq!(world.indexed_tombstones().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_from_before_a_restore_stays() {
    let world = World::running().await;
    world.start_mirror();
    let ledger = world.deleted_ledger().await;
    sleep(MINUTE).await;
    world.catalog.fold_deletions(Version::new(u64::MAX)).await.unwrap();
    world.note_restore().await;
    sleep(3 * INTERVAL).await;
    assert_eq!(world.indexed_tombstones().await, [ledger]);
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_metastore_cannot_admit_the_writer_of_a_forgotten_ledger() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    let writers = Writers::new(
        world.catalog.clone(),
        Admission::default().with_forgotten_below(ledger.get() + 1),
    );
    // The bookie has seen a later state, in which the ledger is deleted.
    let current = world.catalog.history().await.unwrap().point();
    world.history.on_mirrored(HistoryPoint { revision: current.revision + 10, ..current });
    let refusal = writers.admit(ledger, Some(&world.history)).await.err().unwrap();
    assert!(refusal.to_string().contains("rolled back"), "{refusal}");
}
