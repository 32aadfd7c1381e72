//! The folding of deletion records, and the forgetting of tombstones.

use inkfast_catalog::history::HistoryPoint;

use super::*;
use crate::cluster::garbage_collection::expiry::INTERVAL;
use crate::directories::numbers::{FORGOTTEN_AT, FORGOTTEN_BELOW};

impl World {
    /// Starts the collector of a bookie that is registered, beside one that is down.
    async fn running() -> Self {
        let world = Self::new().await;
        world.catalog.add_cookie(OTHER_BOOKIE, &Cookie::default()).await.unwrap();
        world.note_last_release(OTHER_BOOKIE, "0.2.0").await;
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

    /// Notes the release with which a bookie has last run.
    async fn note_last_release(&self, bookie: BookieId, release: &str) {
        self.put(Key::LastRegistration(bookie), registration(bookie, release)).await;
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
async fn records_stay_until_an_old_bookie_that_is_down_is_decommissioned() {
    let world = World::running().await;
    world.note_last_release(OTHER_BOOKIE, "0.1.8").await;
    let ledger = world.deleted_ledger().await;
    sleep(3 * INTERVAL).await;
    assert!(world.has_record(ledger).await);

    world.catalog.remove_bookie(OTHER_BOOKIE).await.unwrap();
    sleep(INTERVAL).await;
    assert!(!world.has_record(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn records_stay_in_a_metastore_that_was_rolled_back() {
    let world = World::running().await;
    let ledger = world.deleted_ledger().await;
    world.put(Key::RolledBack, Vec::new()).await;
    sleep(3 * INTERVAL).await;
    assert!(world.has_record(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_keeps_the_id_0_for_its_first_ledger() {
    let world = World::running().await;
    sleep(3 * INTERVAL).await;
    assert_eq!(world.create(BOOKIE).await.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn corrupt_bounds_are_not_replaced_by_lower_ones() {
    let world = World::running().await;
    world.start_mirror();
    world.deleted_ledger().await;
    sleep(MINUTE).await;
    world.fold_all().await;

    // The bookie has forgotten a newer ledger, whose record was folded later.
    let lost_bound = world.create(BOOKIE).await.get() + 1;
    let lost_revision = world.catalog.history().await.unwrap().revision;
    FORGOTTEN_BELOW.raise(&world.disk, lost_bound).unwrap();
    FORGOTTEN_AT.raise(&world.disk, lost_revision).unwrap();
    world.disk.flip_bit(".forgotten-below", 3, 1);
    world.disk.flip_bit(".forgotten-at", 3, 1);

    sleep(INTERVAL).await;
    assert_eq!(world.indexed_tombstones().await, []);
    assert!(FORGOTTEN_BELOW.read(&world.disk) >= lost_bound);
    assert!(FORGOTTEN_AT.read(&world.disk) >= lost_revision);
}

#[tokio::test(start_paused = true)]
async fn an_id_deletes_no_ledger_from_before_a_restore() {
    let world = World::new().await;
    let ledger = world.create(OTHER_BOOKIE).await;
    world.catalog.delete(ledger).await.unwrap();
    world.fold_all().await;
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
    world.fold_all().await;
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
