//! Deletion of ledgers, and compaction of the journal.

use tokio::time::sleep;

use super::*;
use crate::store::maintenance::compaction::{self, FreeSpace, History};

impl World {
    pub(super) async fn add_many(
        &self,
        source: &Arc<AddSource>,
        ledger: u64,
        ids: Range<u64>,
        payload: &str,
    ) {
        let entries = ids.map(|id| entry(ledger, id, payload)).collect();
        all(self.start_adds(source, entries).await).await;
    }

    pub(super) async fn remove_entries(&self, ledgers: &[u64]) {
        let ledgers = ledgers.iter().copied().map(ledger).collect();
        let fenced = self.store.fence_for_removal(ledgers).await.unwrap();
        self.store.remove_entries(fenced).await.unwrap();
    }

    /// Frees all journal files that are worth it, and returns how many there were.
    pub(super) async fn compact(&self, free: FreeSpace) -> usize {
        self.compact_with(free, &mut History::default()).await
    }

    async fn compact_with(&self, free: FreeSpace, history: &mut History) -> usize {
        let mut freed = 0;
        self.store.checkpoint().await.unwrap();
        compaction::end_growing_file(&self.store, free, history).await.unwrap();
        while compaction::free_file(&self.store, free, history).await.unwrap() {
            freed += 1;
            assert!(freed < 100, "compaction does not end");
        }
        // The journal files are dropped before this checkpoint ends.
        self.store.checkpoint().await.unwrap();
        freed
    }
}

#[tokio::test]
async fn deleted_ledger_is_never_read_or_written_again() {
    let world = World::new().await;
    world.add_many(&writer(1), 7, 0..3, "a").await;
    world.add_many(&writer(1), 8, 0..3, "a").await;
    world.store.checkpoint().await.unwrap();
    world.add_many(&writer(1), 7, 3..6, "a").await;
    world.store.delete(ledger(7)).await.unwrap();
    let mut world = world;
    for round in 0..4 {
        for id in 0..9 {
            assert_eq!(world.read(7, id).await, Err(Refusal::Deleted), "round {round}");
        }
        for source in [writer(1), writer(2), recovery()] {
            let refused = world.add(&source, &entry(7, 9, "late")).await;
            assert_eq!(refused, Err(Refusal::Deleted), "round {round}");
        }
        assert_eq!(world.store.fence(ledger(7)).await, Err(Refusal::Deleted));
        assert!(matches!(world.store.status(ledger(7)).await, Err(Refusal::Deleted)));
        assert_eq!(world.store.delete(ledger(7)).await, Ok(()));
        assert_eq!(world.read(8, 2).await, Ok(entry(8, 2, "a")));
        let ledgers = vec![ledger(6), ledger(7), ledger(8)];
        assert_eq!(world.store.live_ledgers(ledgers).await, Ok(vec![ledger(8)]));
        world = match round {
            0 => world.crash().await,
            1 => {
                // The second checkpoint removes the ledger from memory.
                world.store.checkpoint().await.unwrap();
                world.store.checkpoint().await.unwrap();
                world
            }
            _ => world.rebuild().await,
        };
    }
}

#[tokio::test]
async fn dead_journal_files_are_dropped_and_reused() {
    let mut world = World::new().await;
    let payload = "x".repeat(1000);
    for round in 0..6 {
        for id in 0..4 {
            world.add_many(&writer(1), 10 * round + id, 0..60, &payload).await;
        }
        for id in 0..4 {
            world.store.delete(ledger(10 * round + id)).await.unwrap();
        }
        world.compact(FreeSpace::PLENTY).await;
        // The journal file that is being written, and the files with the tombstones.
        let journal_files = world.journal_file_names();
        assert!(journal_files.len() <= 3, "round {round}: {journal_files:?}");
        if round % 2 == 1 {
            world = world.crash().await;
            assert_eq!(world.report, ReplayReport::default());
        }
    }
    let names = world.disk.list().unwrap();
    assert!(names.len() < 16, "{names:?}");
    for id in [0, 13, 52] {
        assert_eq!(world.read(id, 0).await, Err(Refusal::Deleted));
    }
}

#[tokio::test]
async fn live_records_are_copied_before_their_journal_file_is_dropped() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    // One ledger in four stays, so each journal file has live entries. The first also has fences and
    // writers.
    world.store.fence(ledger(99)).await.unwrap();
    world.add_many(&writer(3), 3, 0..1, "of another").await;
    world.store.fence(ledger(3)).await.unwrap();
    for id in 0..30 {
        for of in 4..8 {
            world.add_many(&writer(of.into()), of, id * 4..id * 4 + 4, &payload).await;
        }
    }
    let before = world.journal_file_names();
    assert!(before.len() > 5, "{before:?}");
    for id in 5..8 {
        world.store.delete(ledger(id)).await.unwrap();
    }
    assert!(world.compact(FreeSpace::PLENTY).await > 2);
    let after = world.journal_file_names();
    assert!(after.len() <= before.len() / 2, "{before:?} {after:?}");

    let mut world = world;
    for state in ["running", "restarted", "rebuilt"] {
        assert_eq!(world.report, ReplayReport::default(), "{state}");
        for id in 0..120 {
            assert_eq!(world.read(4, id).await, Ok(entry(4, id, &payload)), "{state}: {id}");
        }
        assert_eq!(world.read(4, 120).await, Err(Refusal::Absent));
        assert_eq!(world.read(3, 0).await, Ok(entry(3, 0, "of another")));
        assert_eq!(world.add(&writer(9), &entry(4, 500, "b")).await, Err(Refusal::OtherWriter));
        assert_eq!(world.add(&writer(3), &entry(3, 1, "b")).await, Err(Refusal::Fenced));
        assert!(world.store.status(ledger(99)).await.unwrap().fenced);
        assert_eq!(world.read(5, 0).await, Err(Refusal::Deleted));
        let status = world.store.status(ledger(4)).await.unwrap();
        assert_eq!(status.last_add_confirmed, Some(EntryId::new(118)));
        world = match state {
            "running" => world.crash().await,
            _ => world.rebuild().await,
        };
    }
}

#[tokio::test]
async fn copies_do_not_push_new_entries_out_of_memory() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for id in 0..30 {
        for of in 4..8 {
            world.add_many(&writer(of.into()), of, id * 4..id * 4 + 4, &payload).await;
        }
    }
    for id in 5..8 {
        world.store.delete(ledger(id)).await.unwrap();
    }
    let _tail = world.store.follow(ledger(9)).await.unwrap();
    world.add_many(&writer(9), 9, 0..50, &payload).await;
    let new = world.location(9, 49).await;
    assert!(world.compact(FreeSpace::PLENTY).await > 2);
    let reads = world.disk.reads();
    world.store.reader.read(new).await.unwrap();
    assert_eq!(world.disk.reads(), reads);
}

#[tokio::test]
async fn journal_file_with_an_unreadable_entry_is_kept() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for id in 0..60 {
        world.add_many(&writer(1), 1, id..id + 1, &payload).await;
        world.add_many(&writer(2), 2, 3 * id..3 * id + 3, &payload).await;
    }
    let corrupt = world.location(1, 5).await;
    world.disk.flip_bit(&corrupt.file.to_string(), corrupt.offset as usize + 100, 3);
    world.store.delete(ledger(2)).await.unwrap();
    world.store.checkpoint().await.unwrap();
    let mut history = History::default();
    while compaction::free_file(&world.store, FreeSpace::PLENTY, &mut history).await.unwrap() {}
    assert_eq!(history.stuck, [corrupt.file].into());
    assert!(world.journal_file_names().contains(&corrupt.file.to_string()));
    for id in 0..60 {
        match world.read(1, id).await {
            Ok(read) => assert_eq!(read, entry(1, id, &payload)),
            Err(refusal) => {
                assert_eq!(id, 5);
                assert!(matches!(refusal, Refusal::Corrupt(_)), "{refusal}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_worthwhile_journal_files_are_freed_in_one_interval() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for id in 0..60 {
        world.add_many(&writer(1), 1, id..id + 1, &payload).await;
        world.add_many(&writer(2), 2, 5 * id..5 * id + 5, &payload).await;
    }
    let before = world.journal_file_names();
    assert!(before.len() > 4, "{before:?}");
    world.store.delete(ledger(2)).await.unwrap();
    world.store.checkpoint().await.unwrap();
    let (_free_space, free_space) = watch::channel(FreeSpace::PLENTY);
    let compacting = tokio::spawn(compaction::run(world.store.clone(), free_space));
    // The interval is ten seconds.
    sleep(Duration::from_secs(15)).await;
    compacting.abort();
    let after = world.journal_file_names();
    let ended = &before[1..before.len() - 1];
    assert!(ended.iter().all(|file| !after.contains(file)), "{before:?} {after:?}");
    for id in 0..60 {
        assert_eq!(world.read(1, id).await, Ok(entry(1, id, &payload)));
    }
}

#[tokio::test]
async fn low_free_space_also_frees_the_journal_file_that_is_being_written() {
    let world = World::new().await;
    world.add_many(&writer(1), 1, 0..30, &"x".repeat(1000)).await;
    world.add_many(&writer(2), 2, 0..1, "stays").await;
    let growing = world.journal_file_names();
    assert_eq!(growing.len(), 1);
    world.store.delete(ledger(1)).await.unwrap();
    assert_eq!(world.compact(FreeSpace::PLENTY).await, 0);
    assert_eq!(world.journal_file_names(), growing);
    assert!(world.compact(FreeSpace::LOW).await > 0);
    assert!(!world.journal_file_names().contains(&growing[0]));
    let world = world.crash().await.rebuild().await;
    assert_eq!(world.report, ReplayReport::default());
    assert_eq!(world.read(1, 0).await, Err(Refusal::Deleted));
    assert_eq!(world.read(2, 0).await, Ok(entry(2, 0, "stays")));
}

#[tokio::test]
async fn low_free_space_frees_more_journal_files_if_their_copies_fit() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for id in 0..30 {
        world.add_many(&writer(1), 1, id..id + 1, &payload).await;
        world.add_many(&writer(2), 2, 11 * id..11 * id + 11, &payload).await;
    }
    let before = world.journal_file_names();
    world.store.delete(ledger(1)).await.unwrap();
    // More than half of each journal file is live.
    assert_eq!(world.compact(FreeSpace::PLENTY).await, 0);
    let too_little = FreeSpace { bytes: 10_000, ..FreeSpace::LOW };
    assert_eq!(world.compact(too_little).await, 0);
    assert_eq!(world.journal_file_names(), before);
    // Not until none is worth it: headers take so much of these small journal files that there is always
    // one.
    for _ in &before {
        let mut history = History::default();
        compaction::free_file(&world.store, FreeSpace::LOW, &mut history).await.unwrap();
    }
    let after = world.journal_file_names();
    assert!(!before.iter().all(|file| after.contains(file)), "{before:?}");
    for id in 0..330 {
        assert_eq!(world.read(2, id).await, Ok(entry(2, id, &payload)));
    }
}

#[tokio::test]
async fn while_writers_are_refused_a_small_deletion_frees_space_and_compaction_ends() {
    let world = World::new().await;
    let payload = "x".repeat(1000);
    for round in 0..20 {
        for of in 1..=10 {
            world.add_many(&writer(1), of, round * 4..(round + 1) * 4, &payload).await;
        }
    }
    let journal_bytes = async || {
        let (journal_files, _) = world.store.journal_files().await.unwrap().unwrap();
        journal_files.values().filter(|it| !it.is_dead()).map(|it| it.bytes).sum::<u32>()
    };
    // The first compaction removes the padding of the small batches.
    let mut history = History::default();
    world.compact_with(FreeSpace::REFUSING, &mut history).await;
    assert_eq!(world.store.reclaimable_bytes(), 0);
    let before = journal_bytes().await;

    // A fifth of the data has 160 KB.
    for id in [1, 2] {
        world.store.delete(ledger(id)).await.unwrap();
    }
    world.compact_with(FreeSpace::PLENTY, &mut history).await;
    let reclaimable = world.store.reclaimable_bytes();
    assert!((140_000..200_000).contains(&reclaimable), "{reclaimable} bytes are reclaimable");

    world.compact_with(FreeSpace::REFUSING, &mut history).await;
    let after = journal_bytes().await;
    assert!(after + 140_000 < before, "{before} bytes, then {after}");
    assert_eq!(world.store.reclaimable_bytes(), 0);
    assert_eq!(world.compact_with(FreeSpace::REFUSING, &mut history).await, 0);
    assert_eq!(world.read(10, 79).await, Ok(entry(10, 79, &payload)));
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_tombstone_frees_its_journal_file_and_a_live_ledger_is_not_forgotten() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "deleted")).await.unwrap();
    world.store.delete(ledger(7)).await.unwrap();
    let [with_tombstone] = &world.journal_file_names()[..] else { panic!("not one file") };
    world.store.leave_journal_file().await.unwrap();
    world.add(&writer(2), &entry(8, 0, "kept")).await.unwrap();
    assert!(world.journal_file_names().contains(with_tombstone));

    world.store.forget_tombstones(vec![ledger(7), ledger(8)]).await.unwrap();
    world.add(&writer(2), &entry(8, 1, "kept")).await.unwrap();
    let world = world.crash().await;
    assert_eq!(world.store.indexed_tombstones(None).await, Ok((Vec::new(), Some(ledger(8)))));
    assert!(!world.journal_file_names().contains(with_tombstone));
    assert_eq!(world.read(7, 0).await, Err(Refusal::Absent));
    assert_eq!(world.read(8, 0).await, Ok(entry(8, 0, "kept")));
}

#[tokio::test(start_paused = true)]
async fn removed_entries_free_their_journal_files_and_are_unknown() {
    let world = World::new().await;
    let payload = "x".repeat(2000);
    for id in 0..50 {
        world.add(&writer(1), &entry(7, id, &payload)).await.unwrap();
    }
    world.add(&writer(2), &entry(8, 0, "kept")).await.unwrap();
    let journal_files = world.journal_file_names();
    world.store.checkpoint().await.unwrap();
    let both = vec![(ledger(7), true), (ledger(8), true)];
    assert_eq!(world.store.indexed_ledgers(None).await, Ok((both, Some(ledger(8)))));
    world.remove_entries(&[7]).await;
    world.store.leave_journal_file().await.unwrap();
    assert_eq!(
        world.store.indexed_ledgers(None).await,
        Ok((vec![(ledger(7), false), (ledger(8), true)], Some(ledger(8))))
    );
    let world = world.crash().await;
    assert!(world.journal_file_names().len() < journal_files.len(), "{journal_files:?}");
    assert!(matches!(world.read(7, 3).await, Err(Refusal::Unknown(_))));
    assert_eq!(world.read(8, 0).await, Ok(entry(8, 0, "kept")));
    assert_eq!(world.add(&writer(1), &entry(7, 50, "late")).await, Err(Refusal::Fenced));

    // A repair may bring the ledger back.
    world.add(&recovery(), &entry(7, 3, &payload)).await.unwrap();
    assert_eq!(world.read(7, 3).await, Ok(entry(7, 3, &payload)));
    assert!(matches!(world.read(7, 4).await, Err(Refusal::Unknown(_))));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_ledger_does_not_fail_the_removal_of_others() {
    let world = World::new().await;
    world.add_many(&writer(1), 7, 0..3, "a").await;
    world.add_many(&writer(1), 8, 0..3, "a").await;
    world.store.delete(ledger(7)).await.unwrap();
    world.remove_entries(&[7, 8]).await;
    assert_eq!(world.read(7, 0).await, Err(Refusal::Deleted));
    assert!(matches!(world.read(8, 0).await, Err(Refusal::Unknown(_))));
}

#[tokio::test(start_paused = true)]
async fn moved_replicas_are_reclaimed_from_journal_files_that_are_mostly_live() {
    let (world, payload) = (World::new().await, "x".repeat(1000));
    for round in 0..20 {
        world.add_many(&writer(1), 7, round * 10..(round + 1) * 10, &payload).await;
        world.add_many(&writer(1), 8, round * 30..(round + 1) * 30, &payload).await;
    }
    world.remove_entries(&[7]).await;
    let (_free, free) = watch::channel(FreeSpace::PLENTY);
    tokio::spawn(compaction::run(world.store.clone(), free));
    let bytes_later = async || {
        sleep(Duration::from_secs(100)).await;
        world.store.checkpoint().await.unwrap();
        let (journal_files, _) = world.store.journal_files().await.unwrap().unwrap();
        journal_files.values().filter(|it| !it.is_dead()).map(|it| it.bytes).sum::<u32>()
    };
    let before = bytes_later().await;
    world.store.note_moved(200_000);
    let after = bytes_later().await;
    assert!(after + 150_000 < before, "{before} bytes, then {after}");
    assert_eq!(world.read(8, 599).await, Ok(entry(8, 599, &payload)));
}
