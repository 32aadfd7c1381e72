//! The consequences of a damaged store for the ledgers of all directories.

use std::collections::BTreeSet;

use inkfast_disk::BLOCK_BYTES;

use super::*;
use crate::index::{Index, IndexOmission};
use crate::journal::JournalFileNumber;

impl World {
    /// Waits until all indexes are rebuilt, and their omissions are bounded by a ledger id.
    async fn wait_until_rebuilt(&self) {
        for store in self.directories.stores() {
            store.rebuilt().await.unwrap();
            let is_bounded = |omission: &Option<IndexOmission>| {
                omission.is_none_or(|omission| !omission.concerns_all())
            };
            let mut omission = store.omission();
            let bounded = timeout(Duration::from_secs(60), omission.wait_for(is_bounded));
            bounded.await.expect("the store gets a ledger id").unwrap();
        }
    }

    /// Damages the first entry of a ledger in the journal, and removes the index.
    async fn corruption(self, id: u64) -> Self {
        let store = self.directories.find_by_id(ledger(id)).await.unwrap();
        let mut located = store.locate(ledger(id), vec![EntryId::new(0)]).await.unwrap();
        let location = located.remove(0).1.unwrap();
        let disk = store.number();
        drop(store);
        let disks = self.crash().await;
        disks[disk].flip_bit(
            &location.record.file.to_string(),
            location.record.offset as usize + 40,
            3,
        );
        Index::remove(&disks[disk]).unwrap();
        let world = Self::open(disks).await;
        world.wait_until_rebuilt().await;
        world
    }
}

#[tokio::test]
async fn older_ledgers_without_records_go_by_the_rules_of_the_damaged_store() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    world.add(ids[0], 1).await.unwrap();
    let world = world.corruption(ids[0]).await;
    let (_, growing) = world.directories.store(0).journal_files().await.unwrap().unwrap();
    assert!(growing > JournalFileNumber::FIRST, "the next start would find the damage again");
    assert_unknown(world.read(999, 0).await);
    assert_corrupt(world.add(999, 0).await);
    assert_eq!(world.fence(999).await, Ok(()));
    assert_eq!(world.recover(999, 0).await, Ok(()));
    assert_eq!(world.disk_of(999).await, Some(0));
    assert_eq!(world.read(ids[1], 1).await, Err(Refusal::Absent));
    assert_eq!(world.add(ids[1], 1).await, Ok(()));
    assert_unknown(world.read(ids[0], 0).await);

    // New ledgers are taken, on both disks.
    world.directories.read_only().wait_for(|read_only| !read_only).await.unwrap();
    let mut disks = BTreeSet::new();
    for id in CREATED..CREATED + 20 {
        assert_eq!(world.read(id, 0).await, Err(Refusal::Absent));
        assert_eq!(world.add(id, 0).await, Ok(()));
        disks.insert(world.disk_of(id).await);
    }
    assert_eq!(disks.len(), 2);

    // With two damaged disks, either may have lost the records of an older ledger.
    let world = world.corruption(ids[1]).await;
    assert_unknown(world.read(998, 0).await);
    assert_unknown(world.recover(998, 0).await);
    assert_eq!(world.recover(999, 1).await, Ok(()));
    assert_eq!(world.add(CREATED + 30, 0).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn damage_that_is_found_while_running_has_the_same_consequences() {
    let world = World::new(2).await;
    world.ledger_on_each_disk().await;
    let mut on_first = Vec::new();
    for id in 100..200 {
        if world.disk_of(id).await == Some(0) {
            on_first.push(id);
        }
    }
    // The second checkpoint removes the ledgers from memory.
    let store = world.directories.store(0);
    store.checkpoint().await.unwrap();
    store.checkpoint().await.unwrap();
    let bytes = world.disks[0].open("index.redb").unwrap().len_bytes().unwrap();
    for page in 0..usize::try_from(bytes).unwrap() / BLOCK_BYTES {
        world.disks[0].flip_bit("index.redb", page * BLOCK_BYTES + 999, 3);
    }
    // The writer and the entry of the first ledger.
    for offset in [30, 90] {
        world.disks[0].flip_bit("log-0000000000000001", BLOCK_BYTES + offset, 1);
    }
    let lost = on_first[0];
    let mut omission = store.omission();
    for id in &on_first {
        // The first read that needs a page from the disk finds the damage.
        if world.read(*id, 0).await.is_err() {
            break;
        }
    }
    omission.wait_for(Option::is_some).await.unwrap();
    let reopened = async {
        while store.checkpoint().await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(60), reopened).await.expect("the store is reopened");

    world.wait_until_rebuilt().await;
    assert_corrupt(world.add(lost, 1).await);
    assert_unknown(world.read(lost, 0).await);
    assert_unknown(world.read(999, 0).await);
    for id in &on_first[1..] {
        assert_eq!(world.read(*id, 0).await, Ok(()), "{id}");
    }
}
