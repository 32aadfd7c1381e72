//! A disk that fills up, and one whose files are removed while the bookie runs.

use super::*;
use crate::store::maintenance::compaction;

impl World {
    /// Leaves this many bytes free on a disk, and waits until they are measured.
    async fn leave_free(&self, disk: usize, bytes: usize) {
        self.disks[disk].set_capacity_bytes(None);
        let Space { capacity_bytes, free_bytes, .. } = self.disks[disk].space().unwrap();
        let used = usize::try_from(capacity_bytes - free_bytes).unwrap();
        self.disks[disk].set_capacity_bytes(Some(used + bytes));
        let mut space = self.directories.space();
        // The first measurement may have begun before the change.
        for _ in 0..2 {
            space.mark_unchanged();
            space.changed().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn filling_disk_refuses_writers_then_recoveries_and_never_fences() {
    let world = World::new(1).await;
    world.add(7, 0).await.unwrap();
    world.leave_free(0, 5 << 20).await;
    assert_eq!(world.add(7, 1).await, Ok(()));
    assert!(!*world.directories.read_only().borrow());

    world.leave_free(0, 3 << 20).await;
    assert!(*world.directories.read_only().borrow());
    let refused = world.add(7, 2).await;
    assert_read_only(refused.clone());
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("d0") && refused.contains(" bytes free"), "{refused}");
    assert_eq!(world.recover(7, 2).await, Ok(()));
    world.leave_free(0, 5 << 20).await;
    assert_read_only(world.add(7, 3).await);

    world.leave_free(0, 900 << 10).await;
    assert_read_only(world.recover(7, 3).await);
    assert_eq!(world.fence(8).await, Ok(()));
    assert_eq!(world.read(7, 2).await, Ok(()));
    world.leave_free(0, 2 << 20).await;
    assert_read_only(world.recover(7, 3).await);
    world.leave_free(0, 5 << 20).await;
    assert_eq!(world.recover(7, 3).await, Ok(()));
    assert_read_only(world.add(7, 4).await);

    world.leave_free(0, 6 << 20).await;
    assert_eq!(world.add(7, 4).await, Ok(()));
    assert!(!*world.directories.read_only().borrow());
}

#[tokio::test(start_paused = true)]
async fn new_ledgers_avoid_disks_with_low_free_space() {
    let world = World::new(2).await;
    let ids = world.ledger_on_each_disk().await;
    world.leave_free(0, 3 << 20).await;
    world.leave_free(1, 6 << 20).await;
    assert!(!*world.directories.read_only().borrow());
    assert_read_only(world.add(ids[0], 1).await);
    for id in 300..303 {
        assert_eq!(world.add(id, 0).await, Ok(()));
        assert_eq!(world.disk_of(id).await, Some(1));
    }
    world.disks[1].fail_next_sync();
    assert_read_only(world.add(ids[1], 1).await);
    // The disk with low free space still takes fences.
    assert_eq!(world.fence(400).await, Ok(()));
    assert_eq!(world.disk_of(400).await, Some(0));
    world.directories.read_only().wait_for(|read_only| *read_only).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_room_of_a_bookie_is_that_of_its_writable_disks() {
    let world = World::new(3).await;
    let ids = world.ledger_on_each_disk().await;
    for (disk, free_mib) in [(0, 3), (1, 20), (2, 100)] {
        world.leave_free(disk, free_mib << 20).await;
    }
    // Each disk keeps 5.6 MiB for its writers.
    let room_mib = |disk| world.directories.store(disk).room_bytes() >> 20;
    assert_eq!([0, 1, 2].map(room_mib), [0, 14, 94]);
    assert_eq!(world.directories.room_bytes() >> 20, 108);

    world.disks[2].fail_next_sync();
    assert_read_only(world.add(ids[2], 1).await);
    assert_eq!(world.directories.room_bytes() >> 20, 14);
}

/// An entry so large that the journal begins a new file for it.
fn large_entry(id: u64, number: u64) -> Entry {
    Entry::encode(*entry(id, number).header(), &vec![7; 1_000_000])
}

/// To admit writers again, the bookie has to free everything that the ledger took: files that the
/// journal would keep as spares, and also the journal file that is being written.
#[tokio::test(start_paused = true)]
async fn full_disk_takes_writes_again_after_its_ledger_was_deleted() {
    let world = World::new(1).await;
    world.leave_free(0, 6_300_000).await;
    let (store, free_space) = world.directories.stores_with_free_space().next().unwrap();
    let compacting = tokio::spawn(compaction::run(store.clone(), free_space));
    for number in 0..3 {
        let store = world.directories.assign_by_id(ledger(7)).await.unwrap();
        add(&store, &writer(), large_entry(7, number)).await.unwrap();
    }
    let mut read_only = world.directories.read_only();
    read_only.wait_for(|read_only| *read_only).await.unwrap();
    assert_read_only(world.add(8, 0).await);

    store.delete(ledger(7)).await.unwrap();
    store.checkpoint().await.unwrap();
    let is_writable = read_only.wait_for(|read_only| !*read_only);
    let in_time = timeout(Duration::from_secs(60), is_writable).await.is_ok();
    let disk = &world.disks[0];
    let files = disk.list().unwrap().into_iter();
    let files = files.map(|name| (disk.open(&name).unwrap().len_bytes(), name));
    assert!(in_time, "{:?}", files.collect::<Vec<_>>());
    assert_eq!(world.add(8, 0).await, Ok(()));
    compacting.abort();
}

#[tokio::test(start_paused = true)]
async fn store_refuses_writes_after_its_directory_was_removed() {
    let world = World::new(2).await;
    for disk in &world.disks {
        disk.create(identity::FILE).unwrap();
        disk.sync_names().unwrap();
    }
    let world = World::open(world.crash().await).await;
    let ids = world.ledger_on_each_disk().await;
    world.disks[0].remove(identity::FILE).unwrap();
    let mut read_only = world.directories.store(0).read_only();
    let refusing = timeout(10 * INTERVAL, read_only.wait_for(|read_only| *read_only));
    assert!(refusing.await.is_ok(), "the removal is not noticed");
    assert_read_only(world.add(ids[0], 1).await);
    assert_read_only(world.recover(ids[0], 1).await);
    assert_eq!(world.read(ids[0], 0).await, Ok(()));
    assert_unknown(world.read(ids[0], 1).await);

    // A new file with the same name changes nothing.
    world.disks[0].create(identity::FILE).unwrap();
    sleep(3 * INTERVAL).await;
    assert_read_only(world.add(ids[0], 1).await);
    for id in 300..303 {
        assert_eq!(world.add(id, 0).await, Ok(()));
        assert_eq!(world.disk_of(id).await, Some(1));
    }
}
