//! Adds of entries that are stored already, on a disk whose reads take simulated time.

use std::cell::RefCell;

use tokio::time::{Instant, sleep};

use super::*;

/// The latency of a read. The paused clock advances only for reads.
const READ: Duration = Duration::from_millis(100);

thread_local! {
    /// The slow disk, and how many of its reads were delayed so far.
    static SLOW: RefCell<(Arc<MemoryDisk>, u64)> = RefCell::default();
}

fn next_delay() -> Duration {
    SLOW.with_borrow_mut(|(disk, delayed)| {
        let reads = disk.reads();
        READ * u32::try_from(reads - mem::replace(delayed, reads)).unwrap()
    })
}

/// Restarts a store on a slow disk. Only the index is cached, for the ledgers 7 and 8.
async fn restart_slow(world: World) -> World {
    let next_ledger = world.next_ledger.clone();
    let disk = world.abort().await;
    disk.crash(Unsynced::Lost);
    SLOW.set((Arc::clone(&disk), disk.reads()));
    let memory = MemoryBudget { index_bytes: 16 << 20, ..MemoryBudget::LITTLE };
    let (executor, metrics) = (Executor::Delayed(next_delay), DirectoryMetrics::none());
    let opening = Store::open(disk.clone(), JOURNAL, executor, memory, no_ledger_ids(), metrics);
    let (store, report, task) = opening.await.unwrap();
    store.rebuilt().await.unwrap();
    store.checkpoint().await.unwrap();
    for id in [7, 8] {
        store.locate(ledger(id), (0..2000).map(EntryId::new).collect()).await.unwrap();
    }
    World { disk, store, report, task, next_ledger }
}

fn entries(ids: Range<u64>, bytes: usize) -> Vec<Entry> {
    let payload = "x".repeat(bytes);
    ids.map(|id| entry(7, id, &payload)).collect()
}

/// Adds entries in requests of this many, all at once, and waits until they are acknowledged.
async fn add_all(world: &World, source: &Arc<AddSource>, entries: &[Entry], per_request: usize) {
    let mut started = Vec::new();
    for request in entries.chunks(per_request) {
        started.push(world.start_adds(source, request.to_vec()).await);
    }
    let mut acknowledged = 0;
    for outcomes in started {
        let written = all(outcomes).await.into_iter();
        acknowledged += written.flat_map(|written| written.sequences).count();
    }
    assert_eq!(acknowledged, entries.len());
}

#[tokio::test(start_paused = true)]
async fn stored_entries_are_compared_with_few_reads() {
    for (count, bytes, per_request) in [(2000, 128, 500), (2000, 1024, 1), (60, 64 << 10, 4)] {
        let world = World::new().await;
        let entries = entries(0..count, bytes);
        add_all(&world, &writer(1), &entries, 20).await;
        let world = restart_slow(world).await;
        for source in [writer(1), recovery()] {
            let before = world.disk.reads();
            add_all(&world, &source, &entries, per_request).await;
            let reads = world.disk.reads() - before;
            assert!((1..=12).contains(&reads), "{reads} reads for {count} entries of {bytes} B");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn entries_between_those_of_other_ledgers_are_compared_quickly() {
    for omission_bytes in [10 << 10, 50 << 10] {
        let world = World::new().await;
        let entries = entries(0..128, 128);
        let other = "y".repeat(omission_bytes);
        for (id, own) in (0..).zip(&entries) {
            world.add(&writer(1), own).await.unwrap();
            world.add(&writer(1), &entry(8, id, &other)).await.unwrap();
        }
        let world = restart_slow(world).await;
        let start = Instant::now();
        add_all(&world, &recovery(), &entries, 128).await;
        let elapsed = start.elapsed();
        assert!(elapsed <= 8 * READ, "{elapsed:?} with omissions of {omission_bytes} B");
    }
}

#[tokio::test(start_paused = true)]
async fn a_comparison_delays_only_the_later_adds_and_the_fence_of_its_ledger() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    let world = restart_slow(world).await;
    let start = Instant::now();
    let repeated = world.start_add(&writer(1), &entry(7, 0, "a")).await;
    let before_fence = world.start_add(&writer(1), &entry(7, 1, "b")).await;
    let mut fence = Box::pin(world.store.fence(ledger(7)));
    assert!((&mut fence).now_or_never().is_none());
    let mut after_fence = world.start_add(&writer(1), &entry(7, 2, "c")).await;
    world.add(&writer(1), &entry(8, 0, "other ledger")).await.unwrap();
    assert!(start.elapsed() < READ, "the other ledger waited {:?}", start.elapsed());

    assert_eq!(fence.await, Ok(Some(EntryId::new(0))));
    assert_eq!(world.read(7, 1).await, Ok(entry(7, 1, "b")));
    assert_eq!([all(repeated).await.len(), all(before_fence).await.len()], [1, 1]);
    assert_eq!(after_fence.recv().await.unwrap().result, Err(Refusal::Fenced));
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_becomes_durable_during_a_comparison_is_not_overwritten() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    let world = restart_slow(world).await;
    // In one command, so that entry 1 is still in flight when the second request is looked up.
    let again = EntryBatch::new([entry(7, 0, "a"), entry(7, 1, "other")]).unwrap();
    let first = AddRequest::first(&writer(1), entry(7, 1, "b"));
    let second = AddRequest { session: 1, ..AddRequest::first(&recovery(), again) };
    let (outcomes, mut received) = mpsc::unbounded_channel();
    world.store.add(&mut vec![first, second], &outcomes).await.unwrap();
    let mut results = Vec::new();
    for _ in 0..3 {
        let outcome = received.recv().await.unwrap();
        results.push((outcome.session, outcome.result.map(drop)));
    }
    results.sort_by_key(|(session, _)| *session);
    assert_eq!(results, [(0, Ok(())), (1, Ok(())), (1, Err(Refusal::Conflict))]);
    assert_eq!(world.read(7, 1).await, Ok(entry(7, 1, "b")));
}

#[tokio::test(start_paused = true)]
async fn each_entry_of_a_request_is_verified() {
    let world = World::new().await;
    let mut entries = entries(0..9, 128);
    add_all(&world, &writer(1), &entries, 9).await;
    let world = restart_slow(world).await;
    let corrupt = world.location(7, 3).await;
    world.disk.flip_bit(&corrupt.file.to_string(), corrupt.offset as usize + 60, 0);
    entries[6] = entry(7, 6, &"y".repeat(128));
    for (source, expected) in [(writer(1), &[3, 6][..]), (recovery(), &[6]), (writer(1), &[6])] {
        let mut outcomes = world.start_adds(&source, entries.clone()).await;
        let mut refused: BTreeSet<u64> = (0..9).collect();
        while let Some(outcome) = outcomes.recv().await {
            if let Ok(written) = outcome.result {
                refused.remove(&written.first.get());
            }
        }
        assert_eq!(Vec::from_iter(refused), expected);
    }
    assert_eq!(world.read(7, 3).await, Ok(entries[3].clone()));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_stops_during_a_comparison_responds_first() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    let world = restart_slow(world).await;
    let outcomes = world.start_adds(&writer(1), vec![entry(7, 0, "a"), entry(7, 1, "b")]).await;
    sleep(READ / 2).await;
    drop(world.store);
    world.task.await.unwrap();
    assert_eq!(all(outcomes).await.len(), 2);
}
