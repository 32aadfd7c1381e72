//! Reads of scattered entries from a slow disk.

use std::cell::Cell;

use tokio::task::JoinHandle;

use super::*;

/// So many that they take many rounds of concurrent reads, and so small that they are one batch.
const ENTRIES: u64 = 1000;

thread_local! {
    /// Half the time of each disk job. Each test has a thread of its own.
    static DELAY_MS: Cell<u64> = const { Cell::new(0) };
}

/// Starts to push all entries from a disk whose jobs take 200 ms. Returns the client's end.
async fn push() -> (MemoryDisk, Pair, Stream, JoinHandle<Served>) {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    let usable = vec![(Directory { path: "d".into(), disk: Arc::new(disk.clone()) }, JOURNAL)];
    let delay = || Duration::from_millis(DELAY_MS.get());
    let executor = Executor::Delayed(delay);
    let opened = LedgerDirectories::open(usable, vec![], None, 1 << 20, executor, no_ledger_ids());
    let directories = opened.await.unwrap().directories;
    let (store, source) = (directories.store(0), recovery());
    let (outcomes, mut received) = mpsc::unbounded_channel();
    // The entries of another ledger are between them.
    for entry in (0..ENTRIES).flat_map(|id| [entry(LEDGER, id, 100), entry(LEDGER + 1, id, 9000)]) {
        store.add(&mut vec![AddRequest::first(&source, entry)], &outcomes).await.unwrap();
        received.recv().await.unwrap().result.unwrap();
    }
    DELAY_MS.set(100);
    let (to, credit) = (Some(ENTRIES - 1), u64::MAX);
    let open = OpenPush {
        ledger: LEDGER,
        to,
        stripes: 1,
        credit,
        creation: creation(),
        ..OpenPush::default()
    };
    let first = Frame::message(kind::OPEN_PUSH, &open);
    let (pair, client, server) = Pair::streams(&first).await;
    let bookie = BookieService::new(directories, LedgerAccess::default());
    (disk, pair, client, tokio::spawn(async move { bookie.serve_push(&first, server).await }))
}

#[tokio::test]
async fn entries_are_sent_before_their_batch_is_read_and_an_abandoned_batch_is_not_finished() {
    let (disk, _pair, mut client, served) = push().await;
    let before = disk.reads();
    assert_eq!(client.receiver.next().await.unwrap().unwrap().kind, kind::ENTRY);
    let first_round = disk.reads() - before;
    assert!((100..ENTRIES / 2).contains(&first_round), "{first_round} reads");
    drop(client.receiver);
    served.await.unwrap().unwrap();
    assert!(disk.reads() - before < ENTRIES * 3 / 4, "{} reads", disk.reads() - before);
}
