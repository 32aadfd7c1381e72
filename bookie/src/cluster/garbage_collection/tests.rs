//! A bookie with one store, beside a metastore in memory.

use std::sync::Arc;

use inkfast_catalog::{Cookie, Key};
use inkfast_disk::{Disk, Executor, MemoryDisk};
use inkfast_metastore::{MemoryMetastore, Metastore, Transaction};
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerMetadata, Replication, WriterId};
use tokio::time::sleep;
use uuid::Uuid;

use super::*;
use crate::cluster::mirror;
use crate::directories::ownership::Directory;
use crate::journal;
use crate::memory_budget::DEFAULT_BYTES;
use crate::store::{AddRequest, no_ledger_ids};

const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));
const OTHER_BOOKIE: BookieId = BookieId(Uuid::from_u128(3));
const WRITER: WriterId = WriterId(Uuid::from_u128(2));
const MINUTE: Duration = Duration::from_secs(60);

struct World {
    disk: MemoryDisk,
    metastore: Arc<MemoryMetastore>,
    catalog: Catalog,
    history: HistoryCheck,
    directories: LedgerDirectories,
}

impl World {
    async fn new() -> Self {
        let memory_disk = MemoryDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(memory_disk.clone());
        journal::create(&*disk, Uuid::from_u128(9)).unwrap();
        let usable = vec![(Directory { path: "d".into(), disk }, Uuid::from_u128(9))];
        let executor = Executor::Inline;
        let opened =
            LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, no_ledger_ids());
        let directories = opened.await.unwrap().directories;
        let metastore = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(metastore.clone());
        catalog.add_cookie(BOOKIE, &Cookie::default()).await.unwrap();
        let history = HistoryCheck::load(metastore.clone(), Vec::new(), executor).await;
        Self { disk: memory_disk, metastore, catalog, history, directories }
    }

    fn start_collector(&self) {
        let bookie = CollectedBookie {
            id: BOOKIE,
            catalog: self.catalog.clone(),
            history: self.history.clone(),
            directories: self.directories.clone(),
            writers: Writers::default(),
            claims: Claims::default(),
        };
        tokio::spawn(run(bookie, mpsc::channel(1).1));
    }

    fn start_mirror(&self) {
        let Self { catalog, history, directories, .. } = self;
        tokio::spawn(mirror::run(catalog.clone(), history.clone(), directories.clone()));
    }

    /// Creates a ledger of `WRITER` on a bookie.
    async fn create(&self, bookie: BookieId) -> LedgerId {
        let ledger = self.catalog.next_ledger_id().await.unwrap();
        let replication = Replication::new(1, 1, 1).unwrap();
        let metadata = LedgerMetadata::new(ledger, WRITER, replication, vec![bookie]);
        self.catalog.create(&metadata).await.unwrap();
        ledger
    }

    async fn store_entry(&self, ledger: LedgerId, writer: WriterId) {
        let entry = EntryId::FIRST;
        let header =
            EntryHeader { ledger, entry, last_add_confirmed: None, length: 0, written_at_ms: 0 };
        let source = Arc::new(AddSource::Writer { id: writer, fragment: "brief".into() });
        let mut requests = vec![AddRequest::first(&source, Entry::encode(header, b""))];
        let (outcomes, mut received) = mpsc::unbounded_channel();
        self.directories.store(0).add(&mut requests, &outcomes).await.unwrap();
        received.recv().await.unwrap().result.unwrap();
    }

    async fn has_tombstone(&self, ledger: LedgerId) -> bool {
        self.directories.store(0).status(ledger).await.err() == Some(Refusal::Deleted)
    }

    async fn has_record(&self, ledger: LedgerId) -> bool {
        !self.catalog.deletions_among(&[ledger]).await.unwrap().is_empty()
    }
}

#[tokio::test(start_paused = true)]
async fn the_entries_of_another_ledger_with_the_same_id_are_kept() {
    for (writer, is_deleted) in [(WRITER, true), (WriterId(Uuid::nil()), false)] {
        let world = World::new().await;
        let ledger = world.create(BOOKIE).await;
        world.store_entry(ledger, writer).await;
        world.catalog.delete(ledger).await.unwrap();
        world.start_collector();
        sleep(2 * MINUTE).await;
        assert_eq!(world.has_tombstone(ledger).await, is_deleted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_ledger_that_vanishes_without_a_deletion_record_is_kept() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.store_entry(ledger, WRITER).await;
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;

    let forget =
        Transaction::new().delete(Key::Ledger(ledger)).delete(Key::Replica(BOOKIE, ledger));
    world.metastore.commit(forget).await.unwrap();
    sleep(COMPARISON_INTERVAL + MINUTE).await;
    let status = world.directories.store(0).status(ledger).await.unwrap();
    assert_eq!(status.last, Some(EntryId::FIRST));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_a_slow_mirror_but_not_for_ever() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.store_entry(ledger, WRITER).await;
    world.catalog.delete(ledger).await.unwrap();
    world.start_collector();
    sleep(Duration::from_secs(20)).await;
    assert!(!world.has_tombstone(ledger).await);
    sleep(Duration::from_secs(20)).await;
    assert!(world.has_tombstone(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn only_own_ledgers_without_entries_get_tombstones_also_after_an_outage() {
    let world = World::new().await;
    let missed = world.create(BOOKIE).await;
    let watched = world.create(BOOKIE).await;
    let foreign = world.create(OTHER_BOOKIE).await;
    world.catalog.delete(missed).await.unwrap();
    world.catalog.delete(foreign).await.unwrap();
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;
    assert!(world.has_tombstone(missed).await);
    assert!(!world.has_tombstone(watched).await && !world.has_tombstone(foreign).await);

    world.catalog.delete(watched).await.unwrap();
    sleep(2 * DELAY).await;
    assert!(world.has_tombstone(watched).await);
}

#[tokio::test(start_paused = true)]
async fn a_missed_deletion_keeps_its_record_while_the_mirror_is_unreadable() {
    let world = World::new().await;
    let missed = world.create(BOOKIE).await;
    world.catalog.delete(missed).await.unwrap();
    world.start_mirror();
    sleep(MINUTE).await;
    world.disk.fail_reads(".mirror", true);
    world.start_collector();
    sleep(2 * COMPARISON_INTERVAL).await;
    assert!(world.has_record(missed).await && !world.has_tombstone(missed).await);

    world.disk.fail_reads(".mirror", false);
    sleep(MINUTE).await;
    assert!(world.has_tombstone(missed).await);
}

#[tokio::test(start_paused = true)]
async fn a_record_stays_until_a_second_comparison_has_collected_late_entries() {
    let world = World::new().await;
    let ledger = world.create(OTHER_BOOKIE).await;
    world.catalog.delete(ledger).await.unwrap();
    world.start_mirror();
    world.start_collector();
    sleep(LATE_MAX).await;
    assert!(world.has_record(ledger).await);

    world.store_entry(ledger, WRITER).await;
    sleep(COMPARISON_INTERVAL).await;
    assert!(world.has_tombstone(ledger).await);
    assert!(!world.has_record(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn deletions_share_checkpoints() {
    let world = World::new().await;
    world.start_mirror();
    world.start_collector();
    // Only a checkpoint writes a ledger to the index.
    let indexed = async || world.directories.store(0).indexed_ledgers(None).await.unwrap().1;
    sleep(MINUTE).await;

    // These ledgers are too small for the store to make a checkpoint of its own.
    let mut deleted = Vec::new();
    for _ in 0..5 {
        let ledger = world.create(BOOKIE).await;
        world.store_entry(ledger, WRITER).await;
        world.catalog.delete(ledger).await.unwrap();
        deleted.push(ledger);
        sleep(2 * DELAY).await;
        assert!(world.has_tombstone(ledger).await);
        assert_eq!(indexed().await, deleted.first().copied());
    }
    sleep(2 * CHECKPOINT_INTERVAL).await;
    assert_eq!(indexed().await, deleted.last().copied());
}
