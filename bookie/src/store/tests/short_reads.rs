//! Short reads, from memory and from cached rows of the index.

use inkfast_disk::Residency;
use inkfast_protocol::messages::ShortRead;
use inkfast_protocol::{Run, Stripes};

use super::runs::small;
use super::*;
use crate::store::maintenance::compaction::FreeSpace;

fn request(ledger: u64, ids: Range<u64>) -> ShortRead {
    let creation = WriterId(Uuid::from_u128(1));
    let ledger = LedgerIdentity { id: self::ledger(ledger), creation };
    let (first, last) = (EntryId::new(ids.start), EntryId::new(ids.end - 1));
    ShortRead { ledger, first, last, stripes: Stripes::ALL }
}

impl World {
    /// Returns the records of a short read, or `None` if the store declines.
    async fn locate_short(&self, request: ShortRead) -> Option<Vec<RecordLocation>> {
        let mut lookup = self.store.locate_short([request].into_iter()).remove(0);
        if matches!(lookup, ShortLookup::NotCached) {
            self.store.cache_rows(vec![request]).await.unwrap();
            lookup = self.store.locate_short([request].into_iter()).remove(0);
        }
        let ShortLookup::Found(runs) = lookup else { return None };
        Some(runs.into_iter().map(|run| run.location.unwrap().record).collect())
    }

    /// Returns the entries of a short read of ledger 7.
    async fn read_short(&self, ids: Range<u64>) -> Result<Vec<Entry>, Refusal> {
        let request = request(7, ids);
        self.store.cache_rows(vec![request]).await.unwrap();
        let ShortLookup::Found(runs) = self.store.locate_short([request].into_iter()).remove(0)
        else {
            panic!("the store has declined")
        };
        let read = self.store.begin_short(&request, runs).expect("the store has declined");
        let headroom = read.options.headroom();
        let mut entries = Vec::new();
        let parts = match read.awaited() {
            // The stream's other requests wait for such a read.
            Awaited::Nothing => self.store.finish_short(read).now_or_never().expect("it waits"),
            Awaited::Fetch | Awaited::Admission => self.store.finish_short(read).await,
        };
        for part in parts {
            let run = Run::decode(part.bytes?.freeze().slice(headroom..)).unwrap();
            assert_eq!(run.count(), part.count);
            entries.extend(run.entries());
        }
        Ok(entries)
    }

    /// The second checkpoint removes the ledgers from the memory of the store's task.
    async fn leave_only_the_index(&self) {
        self.store.checkpoint().await.unwrap();
        self.store.checkpoint().await.unwrap();
    }
}

#[tokio::test]
async fn a_short_read_finds_all_entries_of_its_own_ledger_or_none() {
    let world = World::new().await;
    world.add_many(&writer(1), 7, 0..5, "a").await;
    world.add_many(&writer(1), 7, 6..9, "a").await;
    world.add_many(&writer(2), 8, 0..9, "a").await;
    for _ in 0..2 {
        let expected = vec![world.location(7, 3).await, world.location(7, 4).await];
        assert_eq!(world.locate_short(request(7, 3..5)).await, Some(expected));
        for (ledger, ids) in [(7, 3..7), (7, 5..6), (7, 8..10), (8, 0..1), (9, 0..1)] {
            let found = world.locate_short(request(ledger, ids.clone())).await;
            assert_eq!(found, None, "entries {ids:?} of ledger {ledger}");
        }
        world.leave_only_the_index().await;
    }
}

#[tokio::test]
async fn cached_rows_follow_compaction_removal_and_deletion() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for (ledger, ids) in [(7, 0..3), (8, 0..3), (9, 0..35), (9, 35..70), (9, 70..105)] {
        world.add_many(&writer(1), ledger, ids, &payload).await;
    }
    world.leave_only_the_index().await;
    let before = world.locate_short(request(7, 0..1)).await.unwrap();

    world.store.delete(ledger(9)).await.unwrap();
    world.compact(FreeSpace::PLENTY).await;
    world.leave_only_the_index().await;
    let after = world.locate_short(request(7, 0..1)).await.unwrap();
    assert_ne!(after, before);
    assert_eq!(after, [world.location(7, 0).await]);

    assert!(world.locate_short(request(8, 0..1)).await.is_some());
    world.store.delete(ledger(7)).await.unwrap();
    assert_eq!(world.locate_short(request(7, 0..1)).await, None);
    world.remove_entries(&[8]).await;
    for _ in 0..2 {
        assert_eq!(world.locate_short(request(7, 0..1)).await, None);
        assert_eq!(world.locate_short(request(8, 0..1)).await, None);
        world.leave_only_the_index().await;
    }
}

#[tokio::test]
async fn scattered_records_are_declined_if_they_need_the_disk_but_not_if_one_is_corrupt() {
    let mut world = World::new().await;
    for id in 0..40 {
        world.add_many(&writer(1), 7, id..id + 1, "a").await;
        world.add_many(&writer(1), 8, id..id + 1, &"x".repeat(5000)).await;
    }
    world.store.checkpoint().await.unwrap();
    world = world.crash().await;
    // This read opens the file.
    world.read_short(0..1).await.unwrap();

    let request = request(7, 0..40);
    world.store.cache_rows(vec![request]).await.unwrap();
    let ShortLookup::Found(runs) = world.store.locate_short([request].into_iter()).remove(0) else {
        panic!("the store has not found the entries")
    };
    assert!(world.store.begin_short(&request, runs).is_none());

    world.disk.set_residency(Residency::Read);
    let location = world.location(7, 2).await;
    world.disk.flip_bit(&location.file.to_string(), location.offset as usize + 30, 3);
    assert!(matches!(world.read_short(0..40).await, Err(Refusal::Corrupt(_))));
    assert_eq!(world.store.corrupt_entries().entries, [(ledger(7), EntryId::new(2))]);
}

#[tokio::test]
async fn a_second_short_read_of_a_run_needs_only_its_own_part_and_verifies_that() {
    for residency in [Residency::Read, Residency::Fetching, Residency::Unknown] {
        let mut world = World::new().await;
        for first in (0..1000).step_by(100) {
            world.add_run(&writer(1), 7, first..first + 100).await;
        }
        // The first round reads the latest batches from memory. There are more runs than outlines fit.
        for _ in 0..2 {
            for first in (0..990).step_by(33) {
                for ids in [first..first + 1, first..first + 10] {
                    let expected = ids.clone().map(|id| small(7, id)).collect();
                    assert_eq!(world.read_short(ids).await, Ok(expected));
                }
            }
            world.store.checkpoint().await.unwrap();
            world = world.crash().await;
            world.disk.set_residency(residency);
        }

        assert_eq!(world.read_short(50..51).await, Ok(vec![small(7, 50)]));
        let location = world.location(7, 90).await;
        world.disk.flip_bit(&location.file.to_string(), location.offset as usize + 9300, 3);
        if residency != Residency::Unknown {
            assert_eq!(world.read_short(5..6).await, Ok(vec![small(7, 5)]));
        }
        assert!(matches!(world.read_short(90..91).await, Err(Refusal::Corrupt(_))));
        let corrupt = world.store.corrupt_entries();
        assert_eq!(corrupt.entries.len() as u64 + corrupt.unnamed, 100);
    }
}
