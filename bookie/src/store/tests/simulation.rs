//! Random work on a disk that loses power at any write, fails to sync, fills up, or decays.
//!
//! A model keeps track of acknowledged requests. Afterwards all acknowledged entries must be there
//! with the same bytes; answered fences, first writers and deletions must be remembered; and
//! entries that were never sent must be absent. Where the journal has decayed, or the index is being
//! rebuilt, an acknowledged entry may be corrupt or unknown, but never absent; writers that were
//! fenced must be refused, and those of new ledgers admitted.

use fastrand::Rng;
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

use super::*;
use crate::store::maintenance::compaction::{self, FreeSpace, History};

/// How many ledgers are used at a time.
const LEDGERS: u64 = 6;

/// The state of a ledger, as far as it follows from the answers of the store.
#[derive(Default)]
struct Expected {
    /// Entries that were acknowledged, or read once.
    kept: BTreeSet<u64>,
    sent: BTreeSet<u64>,
    /// An add of the writer was acknowledged.
    has_writer: bool,
    fence_sent: bool,
    fenced: bool,
    delete_sent: bool,
    deleted: bool,
}

#[derive(Default)]
struct Model {
    ledgers: BTreeMap<u64, Expected>,
    /// Ledgers up to this one were deleted.
    deleted_up_to: u64,
    next_ledger: Arc<AtomicU64>,
    counts: Counts,
}

/// Counts events, to show that the random work has met the cases that it is for.
#[derive(Debug, Default)]
struct Counts {
    acknowledged: usize,
    compacted_files: usize,
    waits_for_space: usize,
    rebuilt_indexes: usize,
    /// Acknowledged adds of writers while the index had an omission.
    adds_despite_omission: usize,
}

impl Counts {
    fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.compacted_files += other.compacted_files;
        self.waits_for_space += other.waits_for_space;
        self.rebuilt_indexes += other.rebuilt_indexes;
        self.adds_despite_omission += other.adds_despite_omission;
    }
}

/// The entry with this id. Its payload has a length of its own.
fn sized_entry(ledger: u64, id: u64) -> Entry {
    entry(ledger, id, &"x".repeat(usize::try_from((ledger * 31 + id * 7) % 900).unwrap()))
}

impl Model {
    /// Does one random thing. Returns whether the store still works.
    async fn step(&mut self, world: &World, random: &mut Rng) -> bool {
        match random.u8(..60) {
            0 => return self.delete(world).await,
            1 => return world.store.checkpoint().await.is_ok(),
            2..5 => {
                let free = if random.bool() { FreeSpace::LOW } else { FreeSpace::PLENTY };
                let mut history = History::default();
                if compaction::end_growing_file(&world.store, free, &history).await.is_err() {
                    return false;
                }
                let freed = compaction::free_file(&world.store, free, &mut history).await;
                self.counts.compacted_files += usize::from(freed == Ok(true));
                return freed.is_ok();
            }
            _ => {}
        }
        let id = self.deleted_up_to + random.u64(1..=LEDGERS);
        self.next_ledger.fetch_max(id + 1, Ordering::Relaxed);
        let expected = self.ledgers.entry(id).or_default();
        if expected.delete_sent {
            return true;
        }
        if random.u8(..20) == 0 {
            expected.fence_sent = true;
            let fenced = world.store.fence(ledger(id)).await;
            expected.fenced |= fenced.is_ok();
            return fenced.is_ok();
        }
        self.add_and_read(world, random, id).await
    }

    /// Adds some entries to a ledger, mostly behind the last one, and reads one that it must have.
    async fn add_and_read(&mut self, world: &World, random: &mut Rng, id: u64) -> bool {
        let expected = self.ledgers.entry(id).or_default();
        let next = expected.sent.last().map_or(0, |last| last + 1);
        let first = match random.u8(..4) {
            0 => random.u64(..=next),
            _ => next,
        };
        let ids: Vec<u64> = (first..first + random.u64(1..12)).collect();
        let source = if expected.fence_sent { recovery_of(id.into()) } else { writer(id.into()) };
        let is_writer = source.is_writer();
        expected.sent.extend(&ids);
        let entries: Vec<_> = ids.iter().map(|entry| sized_entry(id, *entry)).collect();
        let mut received = world.start_adds(&source, entries).await;
        while let Some(outcome) = received.recv().await {
            let omission = *world.store.omission().borrow();
            let Ok(Written { first, last, .. }) = outcome.result else {
                return omission.is_some_and(|omission| omission.concerns(ledger(id)));
            };
            let written = first.get()..=last.get();
            expected.kept.extend(ids.iter().filter(|id| written.contains(id)));
            expected.has_writer |= is_writer;
            self.counts.adds_despite_omission += usize::from(is_writer && omission.is_some());
            self.counts.acknowledged += 1;
        }
        let Some(entry) = random.choice(&expected.kept) else { return true };
        match world.read(id, *entry).await {
            Ok(read) => assert_eq!(read, sized_entry(id, *entry), "{id}/{entry}"),
            Err(Refusal::Absent) => panic!("{id}/{entry} is called absent"),
            // The power is lost.
            Err(_) => return false,
        }
        true
    }

    /// Deletes the oldest ledger. A new one takes its place.
    async fn delete(&mut self, world: &World) -> bool {
        self.deleted_up_to += 1;
        let Some(expected) = self.ledgers.get_mut(&self.deleted_up_to) else { return true };
        expected.delete_sent = true;
        let deleted = world.store.delete(ledger(self.deleted_up_to)).await;
        expected.deleted |= deleted.is_ok();
        deleted.is_ok()
    }

    /// Checks a store whose journal is sound and whose index is complete.
    async fn check(&mut self, world: &World, at: &str) {
        for (&id, expected) in &mut self.ledgers {
            match world.store.status(ledger(id)).await {
                Ok(status) => expected.check(id, &status, world, at).await,
                Err(refusal) => {
                    assert_eq!(refusal, Refusal::Deleted, "{at}: {id}");
                    expected.check_deleted(id, world, at).await;
                }
            }
        }
        let unknown = world.read(9999, 0).await;
        assert_eq!(unknown, Err(Refusal::Absent), "{at}: a ledger that was never written");
    }

    /// Checks a store whose journal may have decayed, or whose index may be incomplete.
    async fn check_uncertain(&self, world: &World, at: &str) {
        for (&id, expected) in &self.ledgers {
            let end = expected.end();
            for entry in 0..end + 3 {
                match world.read(id, entry).await {
                    Ok(read) => {
                        assert_eq!(read, sized_entry(id, entry), "{at}: {id}/{entry}");
                        let was_sent = expected.sent.contains(&entry);
                        assert!(was_sent, "{at}: {id}/{entry} was never sent");
                    }
                    Err(Refusal::Absent) => {
                        let kept = expected.kept.contains(&entry) && !expected.delete_sent;
                        assert!(!kept, "{at}: {id}/{entry} was acknowledged and is called absent");
                    }
                    Err(Refusal::Deleted) => assert!(expected.delete_sent, "{at}: {id}"),
                    Err(Refusal::Corrupt(_) | Refusal::Unknown(_)) => {}
                    Err(other) => panic!("{at}: {id}/{entry}: {other}"),
                }
            }
            if expected.fenced || expected.deleted {
                let late = world.add(&writer(id.into()), &sized_entry(id, end + 50)).await;
                assert!(late.is_err(), "{at}: the fenced writer of {id} is admitted");
            }
            if expected.has_writer {
                let other = world.add(&writer(9999), &sized_entry(id, end + 50)).await;
                assert!(other.is_err(), "{at}: another writer of {id} is admitted");
            }
        }
    }

    /// Works until a failure ends the store, or for long enough.
    async fn work_with_failures(&mut self, world: &World, random: &mut Rng) {
        match random.u8(..8) {
            0 => {
                self.work(world, random, 40).await;
                world.disk.fail_next_sync();
                self.work(world, random, 1000).await;
            }
            1 => {
                let used = used_bytes(&world.disk);
                world.disk.set_capacity_bytes(Some(used + random.usize(..200_000)));
                self.work(world, random, 60).await;
                world.disk.set_capacity_bytes(None);
                self.work(world, random, 20).await;
            }
            2 => self.work_with_damaged_index(world, random).await,
            _ => {
                let is_late = random.u8(..4) == 0;
                world.disk.lose_power_at(random.u64(1..if is_late { 2000 } else { 200 }));
                self.work(world, random, 10_000).await;
            }
        }
    }

    async fn work_with_damaged_index(&mut self, world: &World, random: &mut Rng) {
        self.work(world, random, 60).await;
        let bytes = world.disk.open("index.redb").unwrap().len_bytes().unwrap();
        for _ in 0..20 {
            let at = random.usize(..usize::try_from(bytes).unwrap());
            world.disk.flip_bit("index.redb", at, random.u8(..8));
        }
        // The store is reopened whenever it finds damage.
        for round in 0..10 {
            self.work(world, random, 10).await;
            let mut index = world.store.contents.clone();
            let reopened = timeout(TIMEOUT, index.wait_for(Option::is_some));
            reopened.await.expect("the store is reopened").unwrap();
            if round % 2 == 0 {
                let rebuilt = timeout(TIMEOUT, world.store.rebuilt());
                rebuilt.await.expect("the index is rebuilt").unwrap();
            }
            self.counts.rebuilt_indexes += 1;
        }
    }

    /// Does some random things, as long as the store works and the disk has space.
    async fn work(&mut self, world: &World, random: &mut Rng, steps_max: usize) {
        for _ in 0..random.usize(1..=steps_max) {
            match timeout(Duration::from_secs(30), self.step(world, random)).await {
                Ok(true) => {}
                Ok(false) => return,
                // Only a full disk makes the store wait.
                Err(_) => return self.counts.waits_for_space += 1,
            }
        }
    }
}

impl Expected {
    /// Returns the id after the last entry that was sent.
    fn end(&self) -> u64 {
        self.sent.last().map_or(0, |last| last + 1)
    }

    async fn check(&mut self, id: u64, status: &LedgerStatus, world: &World, at: &str) {
        assert!(!self.deleted, "{at}: the deletion of {id} is forgotten");
        assert!(status.fenced || !self.fenced, "{at}: the fence of {id} is forgotten");
        assert!(!status.fenced || self.fence_sent, "{at}: {id} was never fenced");
        let end = self.end();
        for entry in 0..end + 3 {
            let read = world.read(id, entry).await;
            match &read {
                Ok(read) => assert_eq!(*read, sized_entry(id, entry), "{at}: {id}/{entry}"),
                Err(Refusal::Absent) => {}
                Err(other) => panic!("{at}: {id}/{entry}: {other}"),
            }
            if read.is_ok() {
                assert!(self.sent.contains(&entry), "{at}: {id}/{entry} was never sent");
                self.kept.insert(entry);
            } else {
                assert!(!self.kept.contains(&entry), "{at}: {id}/{entry} is lost");
            }
        }
        if !status.fenced && self.has_writer {
            let other = world.add(&writer(9999), &sized_entry(id, end + 50)).await;
            assert_eq!(other, Err(Refusal::OtherWriter), "{at}: the writer of {id}");
        }
    }

    async fn check_deleted(&mut self, id: u64, world: &World, at: &str) {
        assert!(self.delete_sent, "{at}: {id} was never deleted");
        self.deleted = true;
        let last = self.sent.last().copied().unwrap_or_default();
        for entry in [0, last, last + 1] {
            let read = world.read(id, entry).await;
            assert_eq!(read, Err(Refusal::Deleted), "{at}: {id}/{entry}");
        }
        let late = world.add(&recovery(), &sized_entry(id, last + 1)).await;
        assert_eq!(late, Err(Refusal::Deleted), "{at}: {id}");
    }
}

#[test]
#[ignore = "needs --profile optimised"]
fn acknowledged_records_survive_all_failures_of_the_disk() {
    simulate(fail_the_disk());
}

#[test]
#[ignore = "needs --profile optimised"]
fn acknowledged_entries_are_never_absent_after_the_journal_has_decayed() {
    simulate(decay_the_journal());
}

/// Runs with a paused clock, and without the driver for I/O, which costs a system call for each yield.
fn simulate(work: impl Future<Output = ()>) {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(work);
}

async fn fail_the_disk() {
    let mut counts = Counts::default();
    for seed in seeds(40) {
        let mut random = Rng::with_seed(seed);
        let disk = Arc::new(MemoryDisk::new());
        journal::create(&*disk, JOURNAL).unwrap();
        let mut model = Model::default();
        let mut world = World::open_with(disk, model.next_ledger.clone()).await.unwrap();
        for life in 0..5 {
            let at = format!("seed {seed}, life {life}");
            model.work_with_failures(&world, &mut random).await;
            let disk = end_life(world).await;
            end_power_or_process(&disk, &mut random);
            if random.u8(..4) == 0 {
                Index::remove(&*disk).unwrap();
                model.counts.rebuilt_indexes += 1;
            }
            // The power may be lost again during the start.
            if random.bool() {
                disk.lose_power_at(random.u64(1..60));
                let opened = World::open_with(disk.clone(), model.next_ledger.clone()).await;
                if let Ok(world) = opened {
                    end_life(world).await;
                }
                end_power_or_process(&disk, &mut random);
            }
            world = World::open_with(disk, model.next_ledger.clone()).await.unwrap();
            assert_eq!(world.report.corruptions, [], "{at}");
            model.check_uncertain(&world, &at).await;
            world.store.rebuilt().await.unwrap();
            assert_eq!(*world.store.omission().borrow(), None, "{at}");
            model.check(&world, &at).await;
        }
        counts.add(&model.counts);
    }
    eprintln!("{counts:?}");
    assert!(counts.acknowledged > 1000 && counts.compacted_files > 20, "poor seeds");
    assert!(counts.waits_for_space > 0 && counts.rebuilt_indexes > 0, "poor seeds");
}

async fn decay_the_journal() {
    let mut counts = Counts::default();
    let mut decayed = 0;
    let mut corrupt = 0;
    for seed in seeds(20) {
        let mut random = Rng::with_seed(seed);
        let disk = Arc::new(MemoryDisk::new());
        journal::create(&*disk, JOURNAL).unwrap();
        let mut model = Model::default();
        let mut world = World::open_with(disk, model.next_ledger.clone()).await.unwrap();
        for life in 0..4 {
            let at = format!("seed {seed}, life {life}");
            model.work(&world, &mut random, 300).await;
            decayed += usize::from(decay(&world.disk, &mut random));
            model.check_uncertain(&world, &at).await;
            model.work(&world, &mut random, 50).await;
            let disk = end_life(world).await;
            end_power_or_process(&disk, &mut random);
            decayed += usize::from(decay(&disk, &mut random));
            if random.u8(..3) == 0 {
                Index::remove(&*disk).unwrap();
            }
            world = World::open_with(disk, model.next_ledger.clone()).await.unwrap();
            model.check_uncertain(&world, &at).await;
            world.store.rebuilt().await.unwrap();
            corrupt += usize::from(world.store.omission().borrow().is_some());
            model.check_uncertain(&world, &at).await;
        }
        counts.add(&model.counts);
    }
    eprintln!("{counts:?}, {decayed} decays, {corrupt} damaged journals");
    assert!(counts.acknowledged > 1000 && counts.adds_despite_omission > 100, "poor seeds");
    assert!(decayed > 20 && corrupt > 10, "poor seeds");
}

/// Flips some bits of a journal file that has ended. Returns whether there was one. In the last file,
/// decay of the last batch would look like a torn write.
fn decay(disk: &MemoryDisk, random: &mut Rng) -> bool {
    let mut journal_files = disk.list().unwrap();
    journal_files.retain(|name| name.starts_with("log-"));
    journal_files.pop();
    let Some(file) = random.choice(&journal_files) else { return false };
    let bytes = usize::try_from(disk.open(file).unwrap().len_bytes().unwrap()).unwrap();
    (0..random.u8(1..4)).for_each(|_| {
        disk.flip_bit(file, random.usize(..bytes), random.u8(..8));
    });
    true
}

fn used_bytes(disk: &MemoryDisk) -> usize {
    let names = disk.list().unwrap();
    let bytes = names.iter().map(|name| disk.open(name).unwrap().len_bytes().unwrap());
    usize::try_from(bytes.sum::<u64>()).unwrap()
}

/// Ends a store with all its tasks. A journal that waits for disk space would otherwise write its batch again after
/// the backoff, into the journal of the next life.
async fn end_life(world: World) -> Arc<MemoryDisk> {
    let disk = world.abort().await;
    let ended = async {
        while Handle::current().metrics().num_alive_tasks() > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, ended).await.expect("the tasks of the store end");
    disk
}

/// Simulates a power loss, which loses unsynced writes, or the end of the process, which loses
/// none.
fn end_power_or_process(disk: &MemoryDisk, random: &mut Rng) {
    match random.u8(..4) {
        0 => disk.crash(Unsynced::Lost),
        1 => disk.crash(Unsynced::Prefix { bytes: random.usize(..9000) }),
        2 => disk.crash(Unsynced::Sectors { seed: random.u64(..) }),
        _ => disk.restore_power(),
    }
}

/// Returns the seeds of a test: this many, or the one in `INKFAST_SEED`, or a hundred times as many
/// with `INKFAST_LONG`.
fn seeds(count: u64) -> Range<u64> {
    if let Some(seed) = std::env::var("INKFAST_SEED").ok().and_then(|seed| seed.parse().ok()) {
        return seed..seed + 1;
    }
    if std::env::var_os("INKFAST_LONG").is_some() { 0..count * 100 } else { 0..count }
}
