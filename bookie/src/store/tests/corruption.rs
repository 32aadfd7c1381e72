//! A store with a damaged journal, and one that rebuilds a damaged index.

use super::*;
use crate::index::IndexOmission;
use crate::journal::JournalFileNumber;

/// The payload of ledger 7, so that it fills many journal files.
const LONG: &str = "0123456789012345678901234567890123456789012345678901234567890123456789";

impl World {
    /// Adds `count` entries to ledger 7, as many ledgers of one entry, and the fence of ledger 8.
    /// None of them is in memory.
    async fn with_ledgers(count: u64) -> Self {
        let world = Self::new().await;
        world.store.fence(ledger(8)).await.unwrap();
        for id in 0..count {
            world.add(&writer(1), &entry(7, id, LONG)).await.unwrap();
            world.add(&writer(1), &entry(id + 1000, 0, "another")).await.unwrap();
        }
        // The second checkpoint removes the ledgers from memory.
        world.store.checkpoint().await.unwrap();
        world.store.checkpoint().await.unwrap();
        world
    }

    fn damage_index(&self) {
        let index = self.disk.open("index.redb").unwrap();
        let pages = usize::try_from(index.len_bytes().unwrap()).unwrap() / BLOCK_BYTES;
        (0..pages).for_each(|page| self.disk.flip_bit("index.redb", page * BLOCK_BYTES + 999, 3));
    }

    /// Damages an entry in the journal, and returns the number of its file.
    async fn damage_entry(&self, ledger: u64, id: u64) -> JournalFileNumber {
        let location = self.location(ledger, id).await;
        self.disk.flip_bit(&location.file.to_string(), location.offset as usize + 40, 3);
        location.file
    }

    /// Waits until the omission of the index is bounded by a ledger id.
    async fn bounded_omission(&self) -> IndexOmission {
        let mut omission = self.store.omission();
        let bounded =
            omission.wait_for(|omission| omission.is_some_and(|omission| !omission.concerns_all()));
        timeout(TIMEOUT, bounded).await.expect("the store gets a ledger id").unwrap().unwrap()
    }

    async fn assert_corrupt(&self, ledger: u64, id: u64) {
        let read = self.read(ledger, id).await;
        assert!(matches!(read, Err(Refusal::Corrupt(_))), "{ledger}/{id}: {read:?}");
    }

    async fn assert_unknown(&self, ledger: u64, id: u64) {
        let read = self.read(ledger, id).await;
        assert!(matches!(read, Err(Refusal::Unknown(_))), "{ledger}/{id}: {read:?}");
    }

    /// Uses a store that rebuilds its index. Returns a ledger that was created meanwhile.
    async fn use_during_rebuild(&self, count: u64) -> u64 {
        self.bounded_omission().await;
        assert!(!*self.store.read_only().borrow());
        let new = self.create_ledger();
        assert_eq!(self.read(new, 0).await, Err(Refusal::Absent));
        assert_eq!(self.add(&writer(1), &entry(new, 0, "new")).await, Ok(()));
        assert_eq!(self.read(new, 0).await, Ok(entry(new, 0, "new")));
        // The fence of ledger 8 is in the first journal file, which is read last.
        let refused = self.add(&writer(1), &entry(8, 0, "late")).await;
        assert!(matches!(refused, Err(Refusal::ReadOnly(_))), "{refused:?}");
        assert_eq!(self.add(&recovery(), &entry(9, 1, "recovered")).await, Ok(()));
        assert_eq!(self.read(9, 1).await, Ok(entry(9, 1, "recovered")));
        for (ledger, id) in [(7, 0), (7, count), (8, 0), (9, 0)] {
            self.assert_unknown(ledger, id).await;
        }
        // The newest journal files are read first.
        assert_eq!(self.read(7, count - 1).await, Ok(entry(7, count - 1, LONG)));
        let unread = self.store.omission().borrow().and_then(|omission| omission.unread_before);
        assert!(unread > Some(JournalFileNumber::FIRST), "the rebuild has ended already");
        new
    }

    /// Checks that everything is found that there was before the index was damaged.
    async fn assert_complete(&self, count: u64) {
        // This keeps the gate of ledger 8 in memory until its fence is found.
        for id in 100.. {
            self.add(&recovery(), &entry(8, id, "recovered")).await.unwrap();
            if self.store.omission().borrow().is_none() {
                break;
            }
        }
        for id in 0..count {
            assert_eq!(self.read(7, id).await, Ok(entry(7, id, LONG)));
            assert_eq!(self.read(id + 1000, 0).await, Ok(entry(id + 1000, 0, "another")));
        }
        assert_eq!(self.read(7, count).await, Err(Refusal::Absent));
        assert_eq!(self.read(9, 0).await, Err(Refusal::Absent));
        assert_eq!(self.add(&writer(1), &entry(8, 0, "late")).await, Err(Refusal::Fenced));
        let other = self.add(&writer(2), &entry(7, count, "other")).await;
        assert_eq!(other, Err(Refusal::OtherWriter));
    }
}

#[tokio::test]
async fn store_serves_and_takes_new_ledgers_while_its_index_is_rebuilt() {
    const COUNT: u64 = 400;
    let world = World::with_ledgers(COUNT).await;
    world.damage_index();
    for id in 0..COUNT {
        // The first read that needs a page from the disk finds the damage.
        if world.read(7, id).await.is_err() {
            break;
        }
    }
    let mut index = world.store.contents.clone();
    index.wait_for(Option::is_none).await.unwrap();
    index.wait_for(Option::is_some).await.unwrap();
    let first = world.use_during_rebuild(COUNT).await;
    world.assert_complete(COUNT).await;
    assert_eq!(world.add(&writer(1), &entry(7, COUNT, LONG)).await, Ok(()));

    // The same if the damage is found at a start.
    world.damage_index();
    let world = world.crash().await;
    let second = world.use_during_rebuild(COUNT + 1).await;
    world.store.rebuilt().await.unwrap();
    for new in [first, second] {
        assert_eq!(world.read(new, 0).await, Ok(entry(new, 0, "new")));
    }
    assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, LONG)));
}

#[tokio::test]
async fn interrupted_rebuild_continues_after_the_next_start() {
    const COUNT: u64 = 400;
    let world = World::with_ledgers(COUNT).await;
    let disk = world.abort().await;
    disk.crash(Unsynced::Lost);
    Index::remove(&*disk).unwrap();
    let world = World::open(disk).await;
    let unread = |world: &World| world.store.omission().borrow().unwrap().unread_before.unwrap();
    let at_start = unread(&world);
    let has_advanced = |omission: &Option<IndexOmission>| {
        omission.is_none_or(|omission| omission.unread_before < Some(at_start))
    };
    let mut omission = world.store.omission();
    timeout(TIMEOUT, omission.wait_for(has_advanced)).await.expect("the rebuild advances").unwrap();
    // This writes the progress of the rebuild to the index.
    world.store.checkpoint().await.unwrap();
    let at_checkpoint = unread(&world);
    let world = world.crash().await;
    assert!(unread(&world) <= at_checkpoint && at_checkpoint < at_start);
    world.assert_complete(COUNT).await;
    let world = world.crash().await;
    world.assert_complete(COUNT).await;
}

#[tokio::test]
async fn damaged_records_that_the_index_has_only_cost_their_entries() {
    let world = World::with_ledgers(200).await;
    world.damage_entry(7, 3).await;
    let file = world.location(7, 100).await.file;
    world.disk.remove(&file.to_string()).unwrap();
    world.disk.sync_names().unwrap();
    let world = world.crash().await;
    assert!(!*world.store.read_only().borrow());
    world.assert_corrupt(7, 3).await;
    world.assert_corrupt(7, 100).await;
    assert_eq!(world.read(7, 200).await, Err(Refusal::Absent));
    assert_eq!(world.read(9, 0).await, Err(Refusal::Absent));
    assert_eq!(world.add(&writer(1), &entry(7, 200, "more")).await, Ok(()));
    assert_eq!(world.add(&writer(1), &entry(8, 0, "late")).await, Err(Refusal::Fenced));
}

#[tokio::test]
async fn damaged_records_that_the_index_lacks_concern_older_ledgers_until_they_are_deleted() {
    let world = World::new().await;
    for id in 0..3 {
        world.add(&writer(1), &entry(7, id, "payload")).await.unwrap();
    }
    // So that the entries are not in memory.
    let world = world.crash().await;
    world.damage_entry(7, 1).await;
    world.assert_corrupt(7, 1).await;
    let again = world.add(&writer(1), &entry(7, 1, "payload")).await;
    assert!(matches!(again, Err(Refusal::Corrupt(_))), "{again:?}");

    let mut world = world.crash().await;
    assert_eq!(world.report.corruptions.len(), 1);
    let mut created = Vec::new();
    for start in 0..3 {
        world.bounded_omission().await;
        assert!(!*world.store.read_only().borrow());
        for (ledger, id) in [(7, 9), (8, 0)] {
            world.assert_unknown(ledger, id).await;
        }
        assert_eq!(world.read(7, 2).await, Ok(entry(7, 2, "payload")));
        for id in [7, 8] {
            let refused = world.add(&writer(1), &entry(id, 3, "d")).await;
            assert!(matches!(refused, Err(Refusal::Corrupt(_))), "{refused:?}");
        }
        let new = world.create_ledger();
        assert_eq!(world.read(new, 0).await, Err(Refusal::Absent));
        assert_eq!(world.add(&writer(1), &entry(new, 0, "new")).await, Ok(()));
        created.push(new);
        if start == 1 {
            world.damage_index();
        }
        world = world.crash().await;
    }
    for new in created {
        assert_eq!(world.read(new, 0).await, Ok(entry(new, 0, "new")));
    }
    world.bounded_omission().await;
    world.assert_unknown(7, 1).await;
    assert_eq!(world.add(&recovery(), &entry(7, 1, "payload")).await, Ok(()));
    assert_eq!(world.read(7, 1).await, Ok(entry(7, 1, "payload")));
    world.store.delete(ledger(7)).await.unwrap();
    assert_eq!(world.read(7, 9).await, Err(Refusal::Deleted));
}

#[tokio::test]
async fn dead_files_of_a_damaged_journal_are_dropped_except_for_damaged_ones() {
    let world = World::with_ledgers(100).await;
    let corrupt = world.damage_entry(7, 50).await.to_string();
    world.damage_index();
    let world = world.crash().await;
    world.store.rebuilt().await.unwrap();
    assert!(world.bounded_omission().await.corrupt);
    let before = world.journal_file_names();
    for id in [7, 8].into_iter().chain(1000..1100) {
        world.store.delete(ledger(id)).await.unwrap();
    }
    for _ in 0..2 {
        world.store.checkpoint().await.unwrap();
    }
    let after = world.journal_file_names();
    assert!(after.len() < before.len() && after.contains(&corrupt), "{before:?} {after:?}");

    world.damage_index();
    let world = world.crash().await;
    world.store.rebuilt().await.unwrap();
    assert!(world.bounded_omission().await.corrupt, "the damage is forgotten");
    world.assert_unknown(9, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_gives_up_only_on_lasting_read_errors() {
    for (seconds, is_lost) in [(10, false), (100, true)] {
        let world = World::with_ledgers(400).await;
        let file = world.location(7, 0).await.file.to_string();
        let disk = world.abort().await;
        disk.crash(Unsynced::Lost);
        Index::remove(&*disk).unwrap();
        let world = World::open(disk).await;
        world.disk.fail_reads(&file, true);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        world.disk.fail_reads(&file, false);

        let mut omission = world.store.omission();
        let ended = omission.wait_for(|it| it.is_none_or(|it| it.unread_before.is_none()));
        assert_eq!(timeout(TIMEOUT, ended).await.unwrap().unwrap().is_some(), is_lost);
    }
}
