//! A bookie with one store, beside a metastore in memory.

use std::sync::Arc;

use futures::FutureExt;
use inkfast_catalog::{Cookie, Key, Registration};
use inkfast_disk::{Disk, Executor, MemoryDisk};
use inkfast_metastore::state::RECENT_BYTES_MAX;
use inkfast_metastore::{MemoryMetastore, Metastore, Transaction, VALUE_BYTES_MAX};
use inkfast_protocol::admission::Admission;
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{
    Entry, EntryHeader, EntryId, LedgerMetadata, LedgerState, Replication, WriterId,
};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::*;
use crate::cluster::mirror;
use crate::directories::ownership::Directory;
use crate::memory_budget::DEFAULT_BYTES;
use crate::service::writers::Session;
use crate::store::{AddRequest, no_ledger_ids};
use crate::{index, journal};

mod expiry;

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
    writers: Writers,
    started_at: Version,
}

/// Returns the encoded registration of a bookie of a release.
fn registration(bookie: BookieId, release: &str) -> Vec<u8> {
    let registration = Registration {
        addresses: vec![bookie.to_string()],
        release: Some(release.to_owned()),
        ..Registration::default()
    };
    prost::Message::encode_to_vec(&registration)
}

impl World {
    async fn new() -> Self {
        Self::on(Executor::Inline).await
    }

    async fn on(executor: Executor) -> Self {
        let memory_disk = MemoryDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(memory_disk.clone());
        journal::create(&*disk, Uuid::from_u128(9)).unwrap();
        let usable = vec![(Directory { path: "d".into(), disk }, Uuid::from_u128(9))];
        let opened =
            LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, no_ledger_ids());
        let directories = opened.await.unwrap().directories;
        let metastore = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(metastore.clone());
        catalog.add_cookie(BOOKIE, &Cookie::default()).await.unwrap();
        let history = HistoryCheck::load(metastore.clone(), Vec::new(), executor).await;
        let writers = Writers::new(catalog.clone(), Admission::default());
        history.verify().await.unwrap();
        let started_at = history.verified_revision();
        Self { disk: memory_disk, metastore, catalog, history, directories, writers, started_at }
    }

    /// Registers a bookie of a release.
    async fn register(&self, bookie: BookieId, release: &str) {
        self.put(Key::Registration(bookie), registration(bookie, release)).await;
    }

    /// Folds all current deletion records.
    async fn fold_all(&self) {
        let bound = self.catalog.fold_bound().await.unwrap().unwrap();
        self.catalog.fold_deletions(bound).await.unwrap();
    }

    /// Deletes some ledgers. No other task runs before the metastore has dropped that from its recent changes.
    fn delete_unnoticed(&self, ledgers: &[LedgerId]) {
        let flood = async {
            for ledger in ledgers {
                self.catalog.delete(*ledger).await.unwrap();
            }
            for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
                let write = Transaction::new().put("other", vec![0; VALUE_BYTES_MAX]);
                self.metastore.commit(write).await.unwrap();
            }
        };
        unconstrained(flood).now_or_never().unwrap();
    }

    async fn put(&self, key: Key, value: Vec<u8>) {
        self.metastore.commit(Transaction::new().put(key, value)).await.unwrap();
    }

    /// Opens a session of a ledger's writer.
    async fn connect(&self, ledger: LedgerId) -> Result<Session, Refusal> {
        let admitted = self.writers.admit(ledger, Some(&self.history)).await?;
        Ok(self.writers.connect(admitted, EntryId::FIRST))
    }

    fn start_collector(&self) {
        let bookie = CollectedBookie {
            id: BOOKIE,
            catalog: self.catalog.clone(),
            history: self.history.clone(),
            directories: self.directories.clone(),
            writers: self.writers.clone(),
            claims: Claims::default(),
        };
        tokio::spawn(run(bookie, self.started_at, mpsc::channel(1).1));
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
        self.metastore.get(&Key::Deleted(ledger).to_string()).await.unwrap().is_some()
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
async fn only_own_ledgers_without_entries_get_tombstones_also_before_the_collector_starts() {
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
async fn a_writer_is_refused_if_the_first_watch_has_missed_its_deletion() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.delete_unnoticed(&[ledger]);
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;
    assert_eq!(world.connect(ledger).await.err(), Some(Refusal::Fenced));
}

#[tokio::test(start_paused = true)]
async fn a_missed_deletion_gets_a_tombstone_if_its_writer_is_admitted_but_not_connected() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;

    let _admitted = world.writers.admit(ledger, Some(&world.history)).await.unwrap();
    world.delete_unnoticed(&[ledger]);
    sleep(MINUTE).await;
    assert!(world.has_tombstone(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn a_departure_gets_a_tombstone_although_its_record_was_folded() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.catalog.delete(ledger).await.unwrap();
    world.fold_all().await;
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;
    assert!(world.has_tombstone(ledger).await);
}

#[tokio::test(start_paused = true)]
async fn the_writers_of_empty_ledgers_are_refused_after_missed_deletions() {
    let world = World::new().await;
    let connected = world.create(BOOKIE).await;
    let live = world.create(BOOKIE).await;
    let idle = world.create(BOOKIE).await;
    let _session = world.connect(connected).await.unwrap();
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;

    world.delete_unnoticed(&[connected, idle]);
    sleep(MINUTE).await;

    assert!(world.has_tombstone(connected).await && !world.has_tombstone(idle).await);
    assert_eq!(world.connect(idle).await.err(), Some(Refusal::Fenced));
    assert!(world.connect(live).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_writer_is_refused_although_its_tombstone_cannot_be_written() {
    let world = World::new().await;
    let ledger = world.create(BOOKIE).await;
    world.start_mirror();
    world.start_collector();
    sleep(MINUTE).await;
    world.directories.store(0).fail("a test".to_owned());
    world.catalog.delete(ledger).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(world.connect(ledger).await.err(), Some(Refusal::Fenced));
}

async fn wait_until(what: &str, is_done: impl AsyncFn() -> bool) {
    let done = async {
        while !is_done().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(MINUTE, done).await.expect(what);
}

/// Here the index hangs. A full disk holds a checkpoint up in the same way.
#[tokio::test]
async fn rounds_wait_neither_for_an_erasure_nor_for_any_other_checkpoint() {
    let world = World::on(Executor::Threads).await;
    let moved = world.create(OTHER_BOOKIE).await;
    let mut known = world.catalog.ledger(moved).await.unwrap();
    let state = LedgerState::Closed { last: Some(EntryId::FIRST), length: 0 };
    let closed = LedgerMetadata { state, ..known.value.clone() };
    let version = known.version;
    world.catalog.replace_and_mark(&mut known, version, closed, &BTreeSet::new()).await.unwrap();
    // A record that is newer than the ledger says that its bookie has verified the replica.
    world.put(Key::Replica(OTHER_BOOKIE, moved), Vec::new()).await;
    world.store_entry(moved, WRITER).await;
    let deleted = world.create(BOOKIE).await;
    world.store_entry(deleted, WRITER).await;

    let store = world.directories.store(0);
    let hanging = world.disk.hang_syncs(index::FILE);
    world.start_mirror();
    world.start_collector();
    wait_until("the erasure begins", async || store.status(moved).await.unwrap().last.is_none())
        .await;
    world.catalog.delete(deleted).await.unwrap();
    wait_until("the ledger is collected", async || world.has_tombstone(deleted).await).await;

    drop(hanging);
    store.checkpoint().await.unwrap();
    assert_eq!(store.indexed_ledgers(None).await.unwrap().0, [(moved, false)]);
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
