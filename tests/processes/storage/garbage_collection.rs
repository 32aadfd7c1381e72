//! Deleted ledgers free their disk space, also where other ledgers have entries beside them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{
    JOURNAL_FILE_BYTES, LARGE_BYTES, check_large, delete, disk_bytes, library, log_bytes,
    log_names, wait_for_garbage_collection, write_interleaved,
};
use crate::harness::{Cluster, is_long_run, rounds, wait_until};

/// The pause of a reader between two reads of all kept ledgers.
const READ_PAUSE: Duration = Duration::from_millis(500);

#[test]
#[ignore = "slow"]
fn the_space_of_deleted_ledgers_is_reused() {
    const LEDGERS: usize = 4;
    const ENTRIES: u64 = (80 << 20) / LARGE_BYTES as u64;
    // Together, the rounds write more than the files may take.
    let (rounds, batches) = if is_long_run() { (40, 3) } else { (3, 1) };
    let bytes = batches * LEDGERS as u64 * ENTRIES * LARGE_BYTES as u64;
    let cluster = Cluster::start(1);
    let (library, client) = library(&cluster);
    let dir = cluster.bookie_dir(0);
    for _ in 0..rounds {
        for _ in 0..batches {
            let ledgers = library.run(write_interleaved(&client, LEDGERS, ENTRIES));
            library.run(delete(&client, &ledgers));
        }
        let since = Instant::now();
        // The current journal file and its predecessor may remain.
        wait_for_garbage_collection(&dir, 2 * JOURNAL_FILE_BYTES);
        let used = disk_bytes(&dir);
        eprintln!("{} MiB used, collected after {:?}", used >> 20, since.elapsed());
        assert!(used <= bytes + 2 * JOURNAL_FILE_BYTES, "{used} bytes used for {bytes}");
    }
}

#[test]
#[ignore = "slow"]
fn kept_ledgers_are_readable_during_and_after_compaction() {
    const MOVED_BYTES: u64 = 16 << 20;
    const ENTRIES: u64 = (100 << 20) / LARGE_BYTES as u64;
    let mut cluster = Cluster::start(1);
    let (library, client) = library(&cluster);
    let dir = cluster.bookie_dir(0);
    let mut kept = Vec::new();
    let mut deleted = Vec::new();
    // Of each three ledgers that alternate in the log, one is kept. A set fills a journal file.
    let sets = rounds(2);
    for _ in 0..sets {
        let mut ledgers = library.run(write_interleaved(&client, 3, ENTRIES));
        kept.push(ledgers.remove(1));
        deleted.extend(ledgers);
    }
    library.run(delete(&client, &deleted));

    // Kill the bookie in the middle of the compaction.
    let before = log_bytes(&dir);
    let old = log_names(&dir);
    let old = &old[..old.len() - 1];
    assert!(old.len() >= sets, "{old:?}");
    wait_until("the compaction has started", || log_bytes(&dir) >= before + MOVED_BYTES);
    cluster.bookies[0].kill();
    cluster.bookies[0].restart();
    let stopped = Arc::new(AtomicBool::new(false));
    let reading = {
        let client = library.client();
        let kept = kept.clone();
        let stopped = Arc::clone(&stopped);
        library.spawn(async move {
            let mut times = 0;
            while !stopped.load(Ordering::Relaxed) {
                check_large(&client, &kept, ENTRIES).await;
                times += 1;
                // Leaves processor time to the compaction.
                sleep(READ_PAUSE).await;
            }
            times
        })
    };
    wait_until("the old journal files are removed", || {
        log_names(&dir).iter().all(|name| !old.contains(name))
    });
    stopped.store(true, Ordering::Relaxed);
    let times = library.run(reading).unwrap();
    eprintln!("{} MiB, then {} MiB; read {times} times", before >> 20, log_bytes(&dir) >> 20);

    cluster.bookies[0].kill();
    cluster.bookies[0].restart();
    // A new client: the first read of the old one fails, since its only bookie was restarted.
    let client = library.client();
    library.run(check_large(&client, &kept, ENTRIES));
    library.run(delete(&client, &kept));
    wait_for_garbage_collection(&dir, JOURNAL_FILE_BYTES);
}
