//! The store on a disk that loses unsynced writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use inkfast_disk::{BLOCK_BYTES, MemoryDisk, Unsynced};
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{Entry, EntryBatch, EntryHeader, WriterId};
use inkfast_wire::FRAME_HEADER_BYTES;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Duration, timeout};

use super::*;
use crate::journal::{self, RecordLocation};
use crate::metrics::DirectoryMetrics;
use crate::store::commands::Written;
use crate::store::maintenance::checkpoint::RECENT_ENTRIES_MAX;

mod compaction;
mod corruption;
mod read;
mod reopening;
mod runs;
mod scrub;
mod shares;
mod short_reads;
mod simulation;
mod sorting;

const JOURNAL: Uuid = Uuid::from_u128(9);
/// The first ledger id that the store gets. Most tests use lower ids.
const FIRST_CREATED: u64 = 1_000_000;
/// Longer than any wait in these tests should take.
const TIMEOUT: Duration = Duration::from_secs(60);

struct World {
    disk: Arc<MemoryDisk>,
    store: Store,
    report: ReplayReport,
    task: JoinHandle<()>,
    /// The id of the next ledger that is created.
    next_ledger: Arc<AtomicU64>,
}

impl World {
    async fn new() -> Self {
        let disk = Arc::new(MemoryDisk::new());
        journal::create(&*disk, JOURNAL).unwrap();
        Self::open(disk).await
    }

    async fn open(disk: Arc<MemoryDisk>) -> Self {
        Self::open_with(disk, Arc::new(AtomicU64::new(FIRST_CREATED))).await.unwrap()
    }

    async fn open_with(
        disk: Arc<MemoryDisk>,
        next_ledger: Arc<AtomicU64>,
    ) -> Result<Self, StoreError> {
        let dyn_disk = Arc::clone(&disk) as Arc<dyn Disk>;
        let sequence = next_ledger.clone();
        let new_ledger_id: NewLedgerId = Arc::new(move || {
            let sequence = sequence.clone();
            async move { ledger(sequence.fetch_add(1, Ordering::Relaxed)) }.boxed()
        });
        let (store, report, task) = Store::open(
            dyn_disk,
            JOURNAL,
            Executor::Yielding,
            MemoryBudget::LITTLE,
            new_ledger_id,
            DirectoryMetrics::none(),
        )
        .await?;
        Ok(Self { disk, store, report, task, next_ledger })
    }

    /// Loses power, and everything that was not synced.
    async fn crash(self) -> Self {
        let next_ledger = self.next_ledger.clone();
        let disk = self.abort().await;
        disk.crash(Unsynced::Lost);
        Self::open_with(disk, next_ledger).await.unwrap()
    }

    /// Loses power and the index, and waits until that is rebuilt.
    async fn rebuild(self) -> Self {
        let disk = self.abort().await;
        disk.crash(Unsynced::Lost);
        Index::remove(&*disk).unwrap();
        let world = Self::open(disk).await;
        world.store.rebuilt().await.unwrap();
        world
    }

    /// Ends the store's tasks, wherever they are.
    async fn abort(self) -> Arc<MemoryDisk> {
        // Writes that have not reached the disk must not do so when the power is back.
        self.disk.lose_power_at(0);
        self.task.abort();
        let _ = self.task.await;
        drop(self.store);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        self.disk
    }

    fn create_ledger(&self) -> u64 {
        self.next_ledger.fetch_add(1, Ordering::Relaxed)
    }

    async fn add(&self, source: &Arc<AddSource>, entry: &Entry) -> Result<(), Refusal> {
        let mut outcomes = self.start_add(source, entry).await;
        outcomes.recv().await.unwrap().result.map(drop)
    }

    async fn start_add(
        &self,
        source: &Arc<AddSource>,
        entry: &Entry,
    ) -> UnboundedReceiver<Outcome> {
        self.start_adds(source, vec![entry.clone()]).await
    }

    async fn start_adds(
        &self,
        source: &Arc<AddSource>,
        entries: Vec<Entry>,
    ) -> UnboundedReceiver<Outcome> {
        let (outcomes, received) = mpsc::unbounded_channel();
        let request = AddRequest::first(source, EntryBatch::new(entries).unwrap());
        self.store.add(&mut vec![request], &outcomes).await.unwrap();
        received
    }

    /// Reports a last add confirmed without an entry.
    async fn confirm(&self, ledger: u64, source: Arc<AddSource>, confirmed: u64) {
        let (outcomes, _received) = mpsc::unbounded_channel();
        let request = AddRequest {
            session: 0,
            ledger: self::ledger(ledger),
            source,
            entries: None,
            sequence: 0,
            confirmed: Some(EntryId::new(confirmed)),
        };
        self.store.add(&mut vec![request], &outcomes).await.unwrap();
    }

    async fn read(&self, ledger: u64, id: u64) -> Result<Entry, Refusal> {
        let ledger = self::ledger(ledger);
        let located = self.store.locate(ledger, vec![EntryId::new(id)]).await?;
        self.store.read(ledger, located).await.remove(0).map(decode)
    }

    /// Returns the location of an entry that is stored.
    async fn location(&self, ledger: u64, id: u64) -> RecordLocation {
        let ids = vec![EntryId::new(id)];
        self.store.locate(self::ledger(ledger), ids).await.unwrap().remove(0).1.unwrap().record
    }

    /// Returns the names of the journal files.
    fn journal_file_names(&self) -> Vec<String> {
        let names = self.disk.list().unwrap();
        names.into_iter().filter(|name| name.starts_with("log-")).collect()
    }
}

/// Decodes an entry behind the free space for a frame header.
fn decode(read: BytesMut) -> Entry {
    Entry::decode(read.freeze().slice(FRAME_HEADER_BYTES..)).unwrap()
}

fn ledger(id: u64) -> LedgerId {
    LedgerId::new(id).unwrap()
}

fn entry(ledger: u64, id: u64, payload: &str) -> Entry {
    let header = EntryHeader {
        ledger: self::ledger(ledger),
        entry: EntryId::new(id),
        last_add_confirmed: EntryId::new(id).previous(),
        length: 0,
        written_at_ms: 0,
    };
    Entry::encode(header, payload.as_bytes())
}

fn writer(id: u128) -> Arc<AddSource> {
    Arc::new(AddSource::Writer { id: WriterId(Uuid::from_u128(id)), fragment: "brief".into() })
}

fn recovery() -> Arc<AddSource> {
    recovery_of(1)
}

fn recovery_of(writer: u128) -> Arc<AddSource> {
    Arc::new(AddSource::Replica {
        id: WriterId(Uuid::from_u128(writer)),
        fragment: bytes::Bytes::new(),
    })
}

#[tokio::test]
async fn acknowledged_entries_survive_a_power_loss() {
    let world = World::new().await;
    for id in 0..20 {
        world.add(&writer(1), &entry(7, id, "payload")).await.unwrap();
    }
    let world = world.crash().await;
    for id in 0..20 {
        assert_eq!(world.read(7, id).await, Ok(entry(7, id, "payload")));
    }
    assert_eq!(world.read(7, 20).await, Err(Refusal::Absent));
    let status = world.store.status(ledger(7)).await.unwrap();
    assert_eq!(status.last_add_confirmed, Some(EntryId::new(18)));
}

#[tokio::test]
async fn fence_survives_a_power_loss_even_of_an_unknown_ledger() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    assert_eq!(world.store.fence(ledger(7)).await, Ok(None));
    assert_eq!(world.store.fence(ledger(8)).await, Ok(None));
    let world = world.crash().await;
    for id in [7, 8] {
        assert!(world.store.status(ledger(id)).await.unwrap().fenced);
        assert_eq!(world.add(&writer(1), &entry(id, 1, "b")).await, Err(Refusal::Fenced));
        assert_eq!(world.add(&recovery(), &entry(id, 1, "b")).await, Ok(()));
    }
}

#[tokio::test]
async fn first_writer_survives_a_power_loss() {
    let world = World::new().await;
    world.add(&recovery(), &entry(7, 0, "a")).await.unwrap();
    world.add(&writer(1), &entry(7, 1, "b")).await.unwrap();
    let world = world.crash().await;
    assert_eq!(world.add(&writer(2), &entry(7, 2, "c")).await, Err(Refusal::OtherWriter));
    assert_eq!(world.add(&writer(1), &entry(7, 2, "c")).await, Ok(()));
}

#[tokio::test]
async fn a_recovery_stores_the_creation_and_leaves_room_for_the_fragment() {
    let replica = |id, fragment: &'static [u8]| {
        Arc::new(AddSource::Replica {
            id: WriterId(Uuid::from_u128(id)),
            fragment: fragment.into(),
        })
    };
    let world = World::new().await;
    world.add(&replica(1, b""), &entry(7, 0, "a")).await.unwrap();
    let world = world.crash().await;
    let other = LedgerIdentity { id: ledger(7), creation: WriterId(Uuid::from_u128(2)) };
    assert_eq!(world.store.verify(other).await, Err(Refusal::OtherWriter));
    assert_eq!(world.add(&replica(2, b""), &entry(7, 1, "b")).await, Err(Refusal::OtherWriter));
    // This is a descriptor with an ensemble size of 3.
    world.add(&replica(1, &[8, 3]), &entry(7, 1, "b")).await.unwrap();
    let holdings = world.crash().await.store.holdings(None).await.unwrap();
    assert_eq!(holdings[0].fragment.as_ref().map(|it| it.ensemble_size), Some(3));
}

#[tokio::test]
async fn adds_admitted_before_a_fence_are_readable_once_it_is_answered() {
    let world = World::new().await;
    let mut started = Vec::new();
    for id in 0..50 {
        started.push(world.start_add(&writer(1), &entry(7, id, "payload")).await);
    }
    world.store.fence(ledger(7)).await.unwrap();
    for id in 0..50 {
        assert_eq!(world.read(7, id).await, Ok(entry(7, id, "payload")));
    }
}

#[tokio::test]
async fn writers_below_a_ledger_are_fenced_after_their_earlier_adds_are_answered() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "payload")).await.unwrap();
    let mut started = Vec::new();
    for id in 1..50 {
        started.push(world.start_add(&writer(1), &entry(7, id, "payload")).await);
    }
    world.store.fence_writers_below(ledger(8)).await.unwrap();
    for mut outcomes in started {
        let result = outcomes.try_recv().expect("the add is answered").result.map(drop);
        assert!(matches!(result, Ok(()) | Err(Refusal::Fenced)), "{result:?}");
    }
    assert_eq!(world.add(&writer(1), &entry(7, 50, "a")).await, Err(Refusal::Fenced));
    assert_eq!(world.add(&writer(1), &entry(6, 0, "a")).await, Err(Refusal::Fenced));
    assert_eq!(world.add(&recovery(), &entry(7, 50, "a")).await, Ok(()));
    assert_eq!(world.add(&writer(1), &entry(8, 0, "a")).await, Ok(()));
    assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "payload")));
}

#[tokio::test]
async fn stored_entry_is_neither_written_again_nor_overwritten() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    let syncs = world.disk.data_syncs();
    assert_eq!(world.add(&writer(1), &entry(7, 0, "a")).await, Ok(()));
    assert_eq!(world.add(&recovery(), &entry(7, 0, "other")).await, Err(Refusal::Conflict));
    assert_eq!(world.disk.data_syncs(), syncs);
    assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "a")));
}

#[tokio::test]
async fn request_has_one_outcome_or_one_per_entry_if_some_are_stored() {
    let world = World::new().await;
    let entries = |ids: Range<u64>| ids.map(|id| entry(7, id, "payload")).collect::<Vec<_>>();
    let written = |first, last, sequences| Written {
        first: EntryId::new(first),
        last: EntryId::new(last),
        sequences,
        is_followed: false,
    };
    let outcomes = all(world.start_adds(&writer(1), entries(3..6)).await).await;
    assert_eq!(outcomes, [written(3, 5, 0..3)]);
    let outcomes = all(world.start_adds(&recovery(), entries(4..8)).await).await;
    let each = (4..8).zip(0..).map(|(entry, before)| written(entry, entry, before..before + 1));
    assert_eq!(outcomes, each.collect::<Vec<_>>());
    let world = world.crash().await;
    for id in 3..8 {
        assert_eq!(world.read(7, id).await, Ok(entry(7, id, "payload")));
    }
    // New entries below the stored ones.
    let outcomes = all(world.start_adds(&recovery(), entries(0..3)).await).await;
    assert_eq!(outcomes, [written(0, 2, 0..3)]);
}

/// Waits for all outcomes, which must be successful.
async fn all(mut received: UnboundedReceiver<Outcome>) -> Vec<Written> {
    let mut outcomes = Vec::new();
    while let Some(outcome) = received.recv().await {
        outcomes.push(outcome.result.unwrap());
    }
    outcomes
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_sync_writes_are_refused_and_nothing_is_absent() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    world.store.fence(ledger(6)).await.unwrap();
    assert!(!*world.store.read_only().borrow());
    world.disk.fail_next_sync();
    let refused = world.add(&writer(1), &entry(7, 1, "b")).await;
    assert!(matches!(refused, Err(Refusal::ReadOnly(_))), "{refused:?}");
    // The next sync would succeed, and prove nothing about the failed one.
    let refused = world.add(&recovery(), &entry(7, 2, "c")).await;
    assert!(matches!(refused, Err(Refusal::ReadOnly(_))), "{refused:?}");
    let refused = world.store.fence(ledger(7)).await;
    assert!(matches!(refused, Err(Refusal::ReadOnly(_))), "{refused:?}");
    assert!(matches!(world.read(7, 1).await, Err(Refusal::Unknown(_))));
    assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "a")));
    // This fence is on disk already.
    assert_eq!(world.store.fence(ledger(6)).await, Ok(None));
    assert!(*world.store.read_only().borrow());
}

#[tokio::test]
async fn adds_beyond_the_limit_in_memory_wait_for_checkpoints() {
    let world = World::new().await;
    let count = 3 * RECENT_ENTRIES_MAX as u64;
    let mut started = Vec::new();
    for first in (0..count).step_by(10) {
        let entries = (first..first + 10).map(|id| entry(7, id, "payload")).collect();
        started.push(world.start_adds(&writer(1), entries).await);
    }
    for mut received in started {
        assert!(received.recv().await.unwrap().result.is_ok());
    }
    let disk = world.abort().await;
    disk.crash(Unsynced::Lost);
    Index::remove(&*disk).unwrap();
    let world = World::open(disk).await;
    for id in 0..count {
        assert_eq!(world.read(7, id).await, Ok(entry(7, id, "payload")));
    }
    assert_eq!(world.add(&writer(1), &entry(7, count, "more")).await, Ok(()));
}

#[tokio::test]
async fn a_checkpoint_takes_the_entries_of_a_ledger_that_is_being_written() {
    let world = World::new().await;
    for id in 0..3 {
        world.add(&writer(1), &entry(7, id, "payload")).await.unwrap();
    }
    let mut in_flight = world.start_adds(&writer(1), vec![entry(7, 3, "payload")]).await;
    world.store.checkpoint().await.unwrap();
    assert!(in_flight.recv().await.unwrap().result.is_ok());
    let disk = world.abort().await;
    disk.crash(Unsynced::Lost);
    let world = World::open(disk).await;
    for id in 0..4 {
        assert_eq!(world.read(7, id).await, Ok(entry(7, id, "payload")));
    }
}

#[tokio::test]
async fn followers_see_what_is_confirmed_after_the_ledger_left_memory() {
    let world = World::new().await;
    let mut progress = world.store.follow(ledger(7)).await.unwrap();
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    for id in 0..10 * RECENT_ENTRIES_MAX as u64 {
        world.add(&writer(1), &entry(8, id, "b")).await.unwrap();
    }
    world.confirm(7, writer(1), 0).await;
    let first = Some(EntryId::new(0));
    let is_confirmed = |now: &Progress| now.confirmed == first && now.durable == first;
    let confirmed = timeout(TIMEOUT, progress.wait_for(is_confirmed));
    confirmed.await.expect("the follower is notified").unwrap();
}

#[tokio::test]
async fn followers_see_confirmed_and_durable_entries_once() {
    let world = World::new().await;
    let mut progress = world.store.follow(ledger(7)).await.unwrap();
    assert!(*progress.borrow_and_update() == Progress::default());
    for id in 0..3 {
        world.add(&writer(1), &entry(7, id, "payload")).await.unwrap();
        // Another ledger, which is not followed.
        world.add(&writer(1), &entry(8, id + 9, "payload")).await.unwrap();
    }
    let now = *progress.borrow_and_update();
    assert_eq!((now.confirmed, now.durable), (Some(EntryId::new(1)), Some(EntryId::new(2))));

    // Only the ledger's writer is believed.
    world.confirm(7, writer(2), 9).await;
    world.confirm(7, writer(1), 2).await;
    progress.changed().await.unwrap();
    let now = *progress.borrow_and_update();
    assert_eq!((now.confirmed, now.durable), (Some(EntryId::new(2)), Some(EntryId::new(2))));
    assert!(*world.store.follow(ledger(7)).await.unwrap().borrow() == now);

    world.confirm(7, writer(1), 2).await;
    // The task has taken the command before once this is answered.
    world.store.status(ledger(7)).await.unwrap();
    assert!(!progress.has_changed().unwrap());
    drop(world);
    assert!(progress.changed().await.is_err());
}

#[tokio::test]
async fn a_store_in_limbo_calls_no_entry_of_earlier_ledgers_absent() {
    let world = World::new().await;
    world.store.limbo().enter(ledger(8));
    assert_eq!(world.add(&writer(1), &entry(8, 0, "new")).await, Ok(()));
    assert!(matches!(world.read(7, 0).await, Err(Refusal::Unknown(_))));
    assert_eq!(world.read(8, 1).await, Err(Refusal::Absent));
    world.store.fence(ledger(7)).await.unwrap();
    assert_eq!(world.add(&recovery(), &entry(7, 0, "copy")).await, Ok(()));
    assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "copy")));
}
