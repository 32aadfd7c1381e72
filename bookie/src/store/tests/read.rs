//! Entries that have moved, or cannot be read.

use futures::StreamExt;

use super::*;

mod repeated_adds;

/// Adds entries, and reopens the store, so that none of them is in memory.
async fn reopened(entries: u64) -> World {
    let world = World::new().await;
    for id in 0..entries {
        world.add(&writer(1), &entry(7, id, "payload")).await.unwrap();
    }
    world.crash().await
}

#[tokio::test]
async fn entry_that_has_moved_since_it_was_located_is_found_again() {
    let world = reopened(4).await;
    let mut locations = Vec::new();
    for id in 0..4 {
        locations.push(world.location(7, id).await);
    }
    // A location where no record begins, and one in a journal file that was dropped.
    let elsewhere = RecordLocation { offset: locations[1].offset + 8, ..locations[1] };
    let dropped = RecordLocation { file: journal::JournalFileNumber(77), ..locations[2] };
    for (second, third) in [(locations[1], locations[2]), (elsewhere, dropped)] {
        let located = [locations[0], second, third, locations[3]].into_iter();
        let located = (0..).map(EntryId::new).zip(located.map(|it| Ok(it.into())));
        let read = world.store.read(ledger(7), located.collect()).await;
        for (id, read) in (0..).zip(read) {
            assert_eq!(decode(read.unwrap()), entry(7, id, "payload"));
        }
    }
}

#[tokio::test]
async fn refusals_keep_their_order_among_the_entries() {
    let world = reopened(2).await;
    let located = vec![
        (EntryId::new(5), Err(Refusal::Absent)),
        (EntryId::new(0), Ok(world.location(7, 0).await.into())),
        (EntryId::new(6), Err(Refusal::Fenced)),
        (EntryId::new(1), Ok(world.location(7, 1).await.into())),
    ];
    let read = world.store.read(ledger(7), located).await;
    let read: Vec<_> = read.into_iter().map(|read| read.map(decode)).collect();
    let [first, second] = [0, 1].map(|id| Ok(entry(7, id, "payload")));
    assert_eq!(read, [Err(Refusal::Absent), first, Err(Refusal::Fenced), second]);
}

#[tokio::test]
async fn entry_is_unknown_after_an_io_error_and_corrupt_if_its_file_is_lost() {
    let world = reopened(2).await;
    let file = world.location(7, 1).await.file.to_string();
    let add_again = || async { world.add(&writer(1), &entry(7, 1, "payload")).await };
    world.disk.fail_reads(&file, true);
    let read = world.read(7, 1).await;
    let added = add_again().await;
    assert!(matches!(read, Err(Refusal::Unknown(_))), "{read:?}");
    assert!(matches!(added, Err(Refusal::Unknown(_))), "{added:?}");
    world.disk.fail_reads(&file, false);
    assert_eq!(world.read(7, 1).await, Ok(entry(7, 1, "payload")));
    assert_eq!(add_again().await, Ok(()));

    let world = reopened(2).await;
    world.disk.remove(&file).unwrap();
    let read = world.read(7, 1).await;
    assert!(matches!(read, Err(Refusal::Corrupt(_))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn long_batches_are_cached_only_while_there_are_readers() {
    let world = World::new().await;
    let add_and_read_without_disk = async |id| {
        world.add(&writer(1), &entry(7, id, &"x".repeat(40 << 10))).await.unwrap();
        let file = world.location(7, id).await.file.to_string();
        world.disk.fail_reads(&file, true);
        world.read(7, id).await.is_ok()
    };
    assert!(!add_and_read_without_disk(0).await);
    assert!(add_and_read_without_disk(1).await, "an entry was just read");
    tokio::time::advance(TIMEOUT).await;
    assert!(!add_and_read_without_disk(2).await);
    let _tail = world.store.follow(ledger(7)).await.unwrap();
    tokio::time::advance(TIMEOUT).await;
    assert!(add_and_read_without_disk(3).await, "a tail waits");
}

#[tokio::test(start_paused = true)]
async fn queries_of_the_index_take_a_bounded_number_of_threads() {
    let world = World::new().await;
    // Only a ledger below the highest one of the index needs a query.
    world.add(&writer(1), &entry(1000, 0, "a")).await.unwrap();
    world.store.checkpoint().await.unwrap();
    let executor = Executor::Delayed(|| Duration::from_millis(500));
    let store = Store { executor, ..world.store.clone() };
    let start = tokio::time::Instant::now();
    let unknown = (1..).take(3 * QUERIES_MAX).map(|id| store.status(ledger(id)));
    futures::future::try_join_all(unknown).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 3, "a query takes one second of the paused clock");
}

#[tokio::test]
async fn an_urgent_read_does_not_wait_for_the_throttle() {
    let world = reopened(1).await;
    let runs = into_runs(world.store.locate(ledger(7), vec![EntryId::FIRST]).await.unwrap());
    // These stand for the reads of a replay, which take all threads.
    let throttle = world.store.reader.throttle();
    let mut admissions = Vec::new();
    for _ in 0..journal::SHORT_READS_MAX {
        admissions.push(throttle.admit(journal::ReadKind::Short, 1).await);
    }

    let options = ReadOptions { is_urgent: true, ..ReadOptions::default() };
    let reading = world.store.read_runs(ledger(7), &runs, options).concat();
    let mut parts = timeout(TIMEOUT, reading).await.expect("the read waits for the replay");
    assert_eq!(decode(parts.remove(0).bytes.unwrap()), entry(7, 0, "payload"));
}
