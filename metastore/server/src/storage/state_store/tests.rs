use std::pin::pin;
use std::sync::mpsc;

use futures::future::poll_immediate;
use inkfast_disk::{Executor, MemoryDisk, Unsynced};
use inkfast_metastore::memory::MemoryRows;
use inkfast_metastore::state::{Answer, Command, apply};
use proptest::collection::vec;
use tokio::time::advance;
use uuid::Uuid;

use super::*;
use crate::storage::{Bootstrap, Storage};
use crate::test_support::{all_rows, block_on, command, log_id, put, run_while_disk_hangs, walk};

type Outcomes = Vec<Result<Answer, inkfast_metastore::Error>>;

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    /// The state in redb and the one in memory are equal after the same commands.
    #[test]
    fn redb_and_memory_give_the_same_answers(batches in vec(vec(command(), 0..8), 0..12)) {
        block_on(async {
            let store = open(&MemoryDisk::new());
            let mut memory = MemoryRows::default();
            for batch in batches {
                let expected = batch
                    .iter()
                    .map(|command| apply(&mut memory, command.clone(), &mut Vec::new()).unwrap());
                let expected = expected.collect::<Vec<_>>();
                assert_eq!(apply_batch(&store, batch).await, expected);
                assert_eq!(all_rows(&store).await, walk(&memory));
            }
        });
    }
}

#[test]
fn unsynced_commits_are_visible_and_lost_together() {
    block_on(async {
        let disk = MemoryDisk::new();
        let store = open(&disk);
        let before = disk.data_syncs();
        apply_at(&store, 1, 1).await;
        store.sync_and(|_| Ok(())).await.unwrap();
        let synced = disk.data_syncs();
        assert!(synced > before);
        let synced_rows = all_rows(&store).await;
        for index in 2..=20 {
            apply_at(&store, index, 1).await;
        }
        // redb also syncs when the file grows.
        assert!(disk.data_syncs() - synced < 5, "most commits are not synced");
        assert_ne!(all_rows(&store).await, synced_rows);
        assert_eq!(store.applied().await.unwrap().last_log_id, Some(log_id(1, 20)));
        for unsynced in [Unsynced::Lost, Unsynced::Prefix { bytes: usize::MAX }] {
            let left = open(&disk.copy_after_crash(unsynced));
            assert_eq!(left.applied().await.unwrap().last_log_id, Some(log_id(1, 1)));
            assert_eq!(all_rows(&left).await, synced_rows);
        }
        store.close().await;
        let left = open(&disk.copy_after_crash(Unsynced::Lost));
        assert_eq!(left.applied().await.unwrap().last_log_id, Some(log_id(1, 20)));
        store.applied().await.unwrap_err();
    });
}

#[test]
fn unsynced_commits_are_bounded() {
    block_on(async {
        for (entries, bytes) in [(UNSYNCED_ENTRIES_MAX / 4, 0), (1, UNSYNCED_BYTES_MAX / 4)] {
            let disk = MemoryDisk::new();
            let store = open(&disk);
            for number in 1..=7 {
                apply_size(&store, number, BatchSize { entries, bytes }).await;
                let left = open(&disk.copy_after_crash(Unsynced::Lost));
                let durable = left.applied().await.unwrap().last_log_id;
                assert_eq!(durable, (number >= 4).then(|| log_id(1, 4)), "after {number}");
            }
        }
    });
}

#[test]
fn nothing_is_applied_after_a_failed_sync() {
    block_on(async {
        let disk = MemoryDisk::new();
        let store = open(&disk);
        disk.fail_syncs(STATE, true);
        let refused = store.sync_and(|_| Ok(())).await;
        assert_eq!(refused, Ok(()), "there is nothing to sync");
        apply_at(&store, 1, 1).await;
        store.sync_and(|_| Ok(())).await.unwrap_err();
        let size = BatchSize { entries: 1, bytes: 0 };
        store.apply(size, |_, _| Ok(())).await.unwrap_err();
    });
}

#[tokio::test(start_paused = true)]
async fn operations_fail_when_the_disk_does_not_answer() {
    let open = |disk: &MemoryDisk| {
        Storage::open(Arc::new(disk.clone()), Executor::Threads, Bootstrap::NewCluster)
            .unwrap()
            .store
    };
    let disk = MemoryDisk::new();
    let store = open(&disk);
    apply_at(&store, 1, 1).await;
    let hanging = disk.hang_syncs(STATE);
    let syncing = store.clone();
    let refused = run_while_disk_hangs(async move { syncing.sync_and(|_| Ok(())).await }).await;
    assert_eq!(refused, Err(StateError("the disk has not responded for 10s".into())));
    run_while_disk_hangs(async move { store.close().await }).await;
    drop(hanging);

    let disk = MemoryDisk::new();
    let store = open(&disk);
    let hanging = disk.hang_syncs(STATE);
    let size = BatchSize { entries: 1, bytes: UNSYNCED_BYTES_MAX };
    let refused = run_while_disk_hangs(async move { store.apply(size, |_, _| Ok(())).await }).await;
    assert_eq!(refused, Err(StateError("the disk has not responded for 10.02s".into())));
    drop(hanging);
}

#[tokio::test(start_paused = true)]
async fn a_suspended_process_has_not_waited_for_its_disk() {
    let (answer, responded) = mpsc::channel();
    let work = move || Ok(responded.recv().unwrap());
    let mut running = pin!(run_within(Executor::Threads, DISK_DEADLINE, work));
    assert_eq!(poll_immediate(&mut running).await, None);
    advance(2 * DISK_DEADLINE).await;
    assert_eq!(poll_immediate(&mut running).await, None);
    answer.send("late").unwrap();
    assert_eq!(running.await, Ok("late"));
}

fn open(disk: &MemoryDisk) -> StateStore {
    Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster).unwrap().store
}

async fn apply_at(store: &StateStore, index: u64, entries: usize) {
    apply_size(store, index, BatchSize { entries, bytes: 0 }).await;
}

async fn apply_size(store: &StateStore, index: u64, size: BatchSize) {
    let change = move |rows: &mut StateWriter<'_>, meta: &mut SnapshotMeta| {
        meta.last_log_id = Some(log_id(1, index));
        apply(rows, put(Uuid::from_u128(index.into()), "key"), &mut Vec::new())?.unwrap();
        Ok(())
    };
    store.apply(size, change).await.unwrap();
}

async fn apply_batch(store: &StateStore, batch: Vec<Command>) -> Outcomes {
    let size = BatchSize { entries: batch.len(), bytes: 0 };
    let apply_all = |rows: &mut StateWriter<'_>, _: &mut SnapshotMeta| {
        batch.into_iter().map(|command| apply(rows, command, &mut Vec::new())).collect()
    };
    store.apply(size, apply_all).await.unwrap()
}
