//! A bookie with several directories, and failures of single ones.

use std::collections::BTreeMap;
use std::future::ready;

use futures::FutureExt;
use inkfast_disk::{Disk, MemoryDisk, Unsynced};
use inkfast_protocol::{Entry, EntryHeader, EntryId, WriterId};
use inkfast_wire::FRAME_HEADER_BYTES;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::health::INTERVAL;
use super::*;
use crate::journal;
use crate::store::{AddRequest, no_ledger_ids};

mod corruption;
mod disks;

/// So little that the stores also read their disks.
const MEMORY_BYTES: u64 = 64 << 10;
/// The id of a ledger that is created after the directories were opened.
const CREATED: u64 = 1_000_000;
const MIN_FREE: MinFree = MinFree::Bytes(4 << 20);

struct World {
    disks: Vec<MemoryDisk>,
    directories: LedgerDirectories,
    store_tasks: Vec<JoinHandle<()>>,
}

impl World {
    async fn new(disks: usize) -> Self {
        let disks: Vec<_> = (0..disks).map(|_| MemoryDisk::new()).collect();
        for (number, disk) in disks.iter().enumerate() {
            journal::create(disk, journal_of(number)).unwrap();
        }
        Self::open(disks).await
    }

    async fn open(disks: Vec<MemoryDisk>) -> Self {
        let order = (0..disks.len()).collect();
        Self::open_in(disks, order, Vec::new()).await
    }

    /// Opens the directories on some disks, in this order. The others are missing.
    async fn open_in(disks: Vec<MemoryDisk>, order: Vec<usize>, missing: Vec<Error>) -> Self {
        let usable = order.into_iter().map(|number| usable(&disks, number)).collect();
        let new_ledger_id: NewLedgerId = Arc::new(|| ready(ledger(CREATED)).boxed());
        let opened = LedgerDirectories::open(
            usable,
            missing,
            Some(MIN_FREE),
            MEMORY_BYTES,
            Executor::Yielding,
            new_ledger_id,
        );
        let OpenedDirectories { directories, store_tasks, .. } = opened.await.unwrap();
        Self { disks, directories, store_tasks }
    }

    /// Loses power, and everything that was not synced.
    async fn crash(self) -> Vec<MemoryDisk> {
        self.disks.iter().for_each(|disk| disk.lose_power_at(0));
        drop(self.directories);
        for task in self.store_tasks {
            task.abort();
            let _ = task.await;
        }
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        self.disks.iter().for_each(|disk| disk.crash(Unsynced::Lost));
        self.disks
    }

    async fn add(&self, id: u64, entry: u64) -> Result<(), Refusal> {
        let store = self.directories.assign_by_id(ledger(id)).await?;
        add(&store, &writer(), self::entry(id, entry)).await
    }

    async fn recover(&self, id: u64, entry: u64) -> Result<(), Refusal> {
        let store = self.directories.assign_by_id(ledger(id)).await?;
        add(
            &store,
            &Arc::new(AddSource::Replica {
                id: WriterId(Uuid::from_u128(1)),
                fragment: bytes::Bytes::new(),
            }),
            self::entry(id, entry),
        )
        .await
    }

    async fn fence(&self, id: u64) -> Result<(), Refusal> {
        self.directories.assign_by_id(ledger(id)).await?.fence(ledger(id)).await.map(drop)
    }

    async fn read(&self, id: u64, entry: u64) -> Result<(), Refusal> {
        let store = self.directories.find_by_id(ledger(id)).await?;
        let located = store.locate(ledger(id), vec![EntryId::new(entry)]).await?;
        let read = store.read(ledger(id), located).await.remove(0)?;
        assert_eq!(read[FRAME_HEADER_BYTES..], self::entry(id, entry).encoded()[..]);
        Ok(())
    }

    async fn is_fenced(&self, id: u64) -> bool {
        let store = self.directories.find_by_id(ledger(id)).await.unwrap();
        store.status(ledger(id)).await.unwrap().fenced
    }

    /// Returns the number of the disk that has a ledger.
    async fn disk_of(&self, id: u64) -> Option<usize> {
        let directories = &self.directories;
        let found =
            find_ledger(&directories.0.open, ledger(id), directories.has_unavailable()).await;
        found.unwrap()
    }

    /// Writes many ledgers, and returns one on each disk.
    async fn ledger_on_each_disk(&self) -> Vec<u64> {
        let mut found = BTreeMap::new();
        for id in 100..200 {
            self.add(id, 0).await.unwrap();
            found.entry(self.disk_of(id).await.unwrap()).or_insert(id);
        }
        assert_eq!(found.len(), self.disks.len(), "{found:?}");
        found.into_values().collect()
    }
}

fn usable(disks: &[MemoryDisk], number: usize) -> (Directory, Uuid) {
    let disk: Arc<dyn Disk> = Arc::new(disks[number].clone());
    (Directory { path: format!("d{number}").into(), disk }, journal_of(number))
}

fn journal_of(number: usize) -> Uuid {
    Uuid::from_u128(9 + number as u128)
}

fn ledger(id: u64) -> LedgerId {
    LedgerId::new(id).unwrap()
}

fn writer() -> Arc<AddSource> {
    Arc::new(AddSource::Writer { id: WriterId(Uuid::from_u128(1)), fragment: "brief".into() })
}

fn entry(ledger: u64, entry: u64) -> Entry {
    let header = EntryHeader {
        ledger: self::ledger(ledger),
        entry: EntryId::new(entry),
        last_add_confirmed: None,
        length: 0,
        written_at_ms: 0,
    };
    Entry::encode(header, b"payload")
}

async fn add(store: &LedgerStore, source: &Arc<AddSource>, entry: Entry) -> Result<(), Refusal> {
    let (outcomes, mut received) = mpsc::unbounded_channel();
    store.admit(source, std::iter::empty(), entry.encoded_bytes())?;
    store.add(&mut vec![AddRequest::first(source, entry)], &outcomes).await?;
    received.recv().await.unwrap().result.map(drop)
}

fn assert_unknown(result: Result<(), Refusal>) {
    assert!(matches!(result, Err(Refusal::Unknown(_))), "{result:?}");
}

fn assert_corrupt(result: Result<(), Refusal>) {
    assert!(matches!(result, Err(Refusal::Corrupt(_))), "{result:?}");
}

fn assert_read_only(result: Result<(), Refusal>) {
    assert!(matches!(result, Err(Refusal::ReadOnly(_))), "{result:?}");
}

#[tokio::test]
async fn ledger_stays_in_its_directory_whatever_the_order_of_directories() {
    let world = World::new(3).await;
    let ids = world.ledger_on_each_disk().await;
    world.fence(7).await.unwrap();
    let fenced_on = world.disk_of(7).await.unwrap();
    let disks = world.crash().await;
    let world = World::open_in(disks, vec![2, 0, 1], Vec::new()).await;
    for (id, expected) in ids.into_iter().zip([1, 2, 0]) {
        assert_eq!(world.disk_of(id).await, Some(expected));
        assert_eq!(world.read(id, 0).await, Ok(()));
        assert_eq!(world.read(id, 1).await, Err(Refusal::Absent));
        assert_eq!(world.add(id, 1).await, Ok(()));
        assert_eq!(world.disk_of(id).await, Some(expected));
    }
    assert_eq!(world.disk_of(7).await, Some([1, 2, 0][fenced_on]));
    assert!(world.is_fenced(7).await);
    assert_eq!(world.add(7, 0).await, Err(Refusal::Fenced));
    assert_eq!(world.read(8, 0).await, Err(Refusal::Absent));
    assert!(!*world.directories.read_only().borrow());
}

#[tokio::test]
async fn all_requests_before_the_first_record_get_the_same_store() {
    let world = World::new(3).await;
    for id in 1..50 {
        let assigning = (0..8).map(|_| world.directories.assign_by_id(ledger(id)));
        let stores: Vec<_> =
            join_all(assigning).await.into_iter().map(|store| store.ok().unwrap()).collect();
        let first = stores[0].number();
        assert!(stores.iter().all(|store| store.number() == first));
        // The fence gets its own assignment, and comes before all adds.
        world.fence(id).await.unwrap();
        for store in &stores {
            assert_eq!(add(store, &writer(), entry(id, 0)).await, Err(Refusal::Fenced));
        }
        drop(stores);
        assert_eq!(world.disk_of(id).await, Some(first));
    }
    let held = world.directories.0.assignments.lock().len();
    assert!(held < 20, "{held} assignments are kept that no request holds");
}

#[tokio::test]
async fn request_that_is_dropped_after_its_record_was_sent_keeps_the_assignment() {
    let world = World::new(2).await;
    for id in 1..20 {
        let mut fence = Box::pin(world.fence(id));
        let is_assigned = || {
            let assignment = world.directories.0.assignments.lock().get(ledger(id));
            assignment.is_some_and(|assignment| assignment.get().is_some())
        };
        while !is_assigned() {
            assert!(futures::poll!(&mut fence).is_pending());
            tokio::task::yield_now().await;
        }
        // This sends the fence to the store.
        assert!(futures::poll!(&mut fence).is_pending());
        drop(fence);
        assert_eq!(world.add(id, 0).await, Err(Refusal::Fenced));
    }
}

#[tokio::test]
async fn new_ledgers_go_to_the_most_free_space_and_by_turns_if_it_is_equal() {
    let world = World::new(2).await;
    for (id, expected) in [(1, 0), (2, 1), (3, 0), (4, 1)] {
        world.add(id, 0).await.unwrap();
        assert_eq!(world.disk_of(id).await, Some(expected));
    }
    world.disks[0].set_capacity_bytes(Some(1 << 30));
    world.disks[1].set_capacity_bytes(Some(2 << 30));
    let mut space = world.directories.space();
    space.wait_for(|space| space.capacity_bytes == 3 << 30).await.unwrap();
    for id in 10..14 {
        world.add(id, 0).await.unwrap();
        assert_eq!(world.disk_of(id).await, Some(1));
    }
}

#[tokio::test]
async fn while_a_directory_is_missing_nothing_is_absent_and_no_ledger_begins() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    let mut fenced = BTreeMap::new();
    for id in 300..304 {
        world.fence(id).await.unwrap();
        fenced.entry(world.disk_of(id).await.unwrap()).or_insert(id);
    }
    let disks = world.crash().await;
    let missing = vec![Error::directory("d1".as_ref(), "its disk is lost")];
    let world = World::open_in(disks, vec![0], missing).await;
    assert!(*world.directories.read_only().borrow());
    assert_eq!(world.read(ids[0], 0).await, Ok(()));
    assert_eq!(world.read(ids[0], 1).await, Err(Refusal::Absent));
    assert_eq!(world.add(ids[0], 1).await, Ok(()));
    assert_eq!(world.add(fenced[&0], 0).await, Err(Refusal::Fenced));
    assert_eq!(world.recover(fenced[&0], 0).await, Ok(()));
    // Ledgers that are in the missing directory, or nowhere.
    for id in [ids[1], fenced[&1], 999] {
        assert_unknown(world.read(id, 0).await);
        assert_unknown(world.add(id, 1).await);
        assert_unknown(world.recover(id, 1).await);
        assert_unknown(world.fence(id).await);
        assert!(world.directories.find_by_id(ledger(id)).await.is_err());
    }
    let refused = world.add(999, 0).await.unwrap_err().to_string();
    assert!(refused.contains("d1") && refused.contains("its disk is lost"), "{refused}");

    let world = World::open(world.crash().await).await;
    assert_eq!(world.add(ids[1], 1).await, Ok(()));
    assert_eq!(world.add(fenced[&1], 0).await, Err(Refusal::Fenced));
    assert_eq!(world.add(999, 0).await, Ok(()));
}

#[tokio::test]
async fn directory_whose_store_cannot_be_opened_counts_as_missing() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    let disks = world.crash().await;
    disks[0].lose_power_at(0);
    let world = World::open(disks).await;
    assert!(*world.directories.read_only().borrow());
    assert_unknown(world.read(ids[0], 0).await);
    assert_unknown(world.add(ids[0], 1).await);
    assert_eq!(world.read(ids[1], 0).await, Ok(()));
    assert_eq!(world.add(ids[1], 1).await, Ok(()));
    assert_unknown(world.fence(999).await);

    world.disks[1].lose_power_at(0);
    let usable = (0..2).map(|number| usable(&world.disks, number)).collect();
    let executor = Executor::Yielding;
    let none =
        LedgerDirectories::open(usable, vec![], None, MEMORY_BYTES, executor, no_ledger_ids());
    let error = none.await.err().expect("no directory can be opened").to_string();
    assert!(error.contains("d0") && error.contains("d1"), "{error}");
}

#[tokio::test]
async fn a_ledger_that_a_directory_may_have_lost_is_never_absent() {
    let world = World::new(3).await;
    let ids = world.ledger_on_each_disk().await;
    // The directory with the most free space is not among the two.
    for number in [1, 2] {
        world.directories.store(number).limbo().enter(ledger(500));
    }
    assert_eq!(world.read(ids[0], 0).await, Ok(()));
    assert_unknown(world.read(400, 0).await);
    world.fence(400).await.unwrap();
    assert_eq!(world.disk_of(400).await, Some(1));
    assert_unknown(world.read(400, 0).await);
    assert_eq!(world.read(500, 0).await, Err(Refusal::Absent));
}

#[tokio::test(start_paused = true)]
async fn failed_store_refuses_its_own_ledgers_and_the_other_takes_new_ones() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    world.fence(301).await.unwrap();
    world.fence(302).await.unwrap();
    // The journal fails with the first record of a ledger.
    world.disks[0].fail_next_sync();
    let mut lost = None;
    for id in 400..403 {
        if world.add(id, 0).await.is_err() {
            lost = Some(id);
            break;
        }
    }
    let lost = lost.expect("one of the ledgers is assigned to the failing disk");
    assert_read_only(world.add(ids[0], 1).await);
    assert_eq!(world.read(ids[0], 0).await, Ok(()));
    assert_unknown(world.read(ids[0], 1).await);
    // The record may be found at the next start, so the ledger must not begin elsewhere.
    assert_eq!(world.disk_of(lost).await, Some(0));
    assert_read_only(world.add(lost, 0).await);
    assert_read_only(world.fence(lost).await);
    assert_unknown(world.read(lost, 0).await);
    // Ledgers that the failed store does not know are not there.
    assert_eq!(world.read(999, 0).await, Err(Refusal::Absent));
    for id in 500..505 {
        assert_eq!(world.add(id, 0).await, Ok(()));
        assert_eq!(world.disk_of(id).await, Some(1));
    }
    assert!(world.is_fenced(301).await && world.is_fenced(302).await);
    assert!(!*world.directories.read_only().borrow());

    let mut read_only = world.directories.read_only();
    world.disks[1].fail_next_sync();
    assert_read_only(world.add(ids[1], 1).await);
    read_only.wait_for(|read_only| *read_only).await.unwrap();
    assert_read_only(world.fence(998).await);
    assert_unknown(world.read(999, 0).await);
}

#[tokio::test(start_paused = true)]
async fn while_a_store_does_not_answer_no_ledger_begins_and_the_other_serves_its_own() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    world.store_tasks[0].abort();
    assert_unknown(world.add(999, 0).await);
    assert_unknown(world.fence(999).await);
    assert_unknown(world.read(999, 0).await);
    assert_unknown(world.read(ids[0], 0).await);
    assert_eq!(world.read(ids[1], 0).await, Ok(()));
    assert_eq!(world.add(ids[1], 1).await, Ok(()));
    world.directories.read_only().wait_for(|read_only| *read_only).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn store_that_did_not_answer_is_asked_again() {
    let world = World::new(2).await;
    let mut read_only = world.directories.read_only();
    let directory = &world.directories.0.open[0];
    directory.set_outstanding(Some(ledger(7)));
    let (open, drained) = (world.directories.0.open.clone(), watch::Sender::new(false));
    let monitor = HealthMonitor::new(open, false, drained.subscribe(), Executor::Yielding);
    monitor.publish_read_only();
    assert!(*monitor.read_only().borrow());
    sleep(2 * INTERVAL).await;
    assert_eq!(directory.outstanding(), None);
    assert!(!*read_only.borrow_and_update());
}

#[tokio::test(start_paused = true)]
async fn fence_without_an_answer_stays_with_the_failed_store() {
    let world = World::new(2).await;
    world.disks[0].fail_next_sync();
    assert_read_only(world.fence(7).await);
    assert_eq!(world.disk_of(7).await, Some(0));
    assert_read_only(world.add(7, 0).await);
    assert_eq!(world.fence(8).await, Ok(()));
    let world = World::open(world.crash().await).await;
    assert!(world.is_fenced(8).await);
    assert_eq!(world.add(8, 0).await, Err(Refusal::Fenced));
    assert_eq!(world.add(7, 0).await, Ok(()));
}

#[tokio::test]
async fn following_a_ledger_does_not_create_it() {
    let world = World::new(2).await;
    let store = world.directories.assign_by_id(ledger(7)).await.unwrap();
    let progress = store.follow(ledger(7)).await.unwrap();
    assert_eq!(world.disk_of(7).await, None);
    // The follower holds the assignment, so it sees the first entry.
    assert_eq!(world.add(7, 0).await, Ok(()));
    assert_eq!(world.disk_of(7).await, Some(store.number()));
    assert_eq!(progress.borrow().durable, Some(EntryId::new(0)));
}
