//! The resources of a bookie: the time and the reads of a start, and the memory under load.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast::ledger::LedgerWriter;

use super::{LARGE_BYTES, append, check_large, create, library, proc_value, write_interleaved};
use crate::harness::{Cluster, Signal, is_long_run};

/// The most bytes that a start may read: the log since the last checkpoint, which is 64 MiB and the
/// records written during the checkpoint, and parts of the index.
const READ_BYTES_MAX: u64 = 200 << 20;
/// The longest start. Only a long run checks it, on a machine that does nothing else.
const READY_MAX: Duration = Duration::from_secs(10);
const MEMORY_MAX_KIB: u64 = 400 << 10;

/// Kills and restarts a bookie. Returns the number of bytes that it read until it was ready.
fn restart(cluster: &mut Cluster, bookie: usize) -> u64 {
    let bookie = &mut cluster.bookies[bookie];
    bookie.kill();
    let started = Instant::now();
    bookie.restart();
    let took = started.elapsed();
    let read = proc_value(bookie.process().pid(), "io", "rchar");
    eprintln!("ready after {took:?}, {} KiB read", read >> 10);
    assert!(!is_long_run() || took < READY_MAX, "ready only after {took:?}");
    read
}

#[test]
#[ignore = "slow"]
fn a_start_reads_only_the_log_since_the_last_checkpoint() {
    let (count, bytes) = if is_long_run() { (40, 256 << 20) } else { (4, 96 << 20) };
    let entries = bytes / LARGE_BYTES as u64;
    let mut cluster = Cluster::start(1);
    let (library, client) = library(&cluster);
    let ledgers = library.run(write_interleaved(&client, count, entries));
    let read = restart(&mut cluster, 0);
    assert!(read < READ_BYTES_MAX, "{read} bytes were read");
    library.run(check_large(&library.client(), &ledgers[..1], entries));
}

#[test]
#[ignore = "slow"]
fn memory_is_bounded_with_many_ledgers_and_a_stopped_reader() {
    const ROUNDS: u64 = 10;
    let ledgers = if is_long_run() { 10_000 } else { 1000 };
    let mut cluster = Cluster::start(3);
    let (library, client) = library(&cluster);

    // A tail that is paused, so that it does not take the entries that are pushed to it.
    let mut writer = cluster.cli.writer(&["--chunk-bytes", "65536"]);
    let input = vec![b'x'; 64 << 20];
    writer.send(&input[..65536]);
    writer.wait_confirmed(0);
    let tail = cluster.cli.start(&["ledger", "tail", &writer.ledger]);
    tail.signal(Signal::Stop);
    writer.send(&input[65536..]);
    writer.wait_confirmed(1023);

    let creations = stream::iter(0..ledgers).map(|_| create(&client, 3, 2));
    let writers: Result<Vec<LedgerWriter>, Error> =
        library.run(creations.buffer_unordered(64).try_collect());
    let writers = writers.unwrap();
    for round in 0..ROUNDS {
        let appends = writers.iter().map(|writer| append(writer, round..round + 1, |_| 1000));
        library.run(try_join_all(appends)).unwrap();
    }
    for bookie in &mut cluster.bookies {
        let peak = proc_value(bookie.process().pid(), "status", "VmHWM");
        eprintln!("{ledgers} ledgers: at most {} MiB of memory", peak >> 10);
        assert!(peak < MEMORY_MAX_KIB, "{peak} KiB of memory");
    }
}
