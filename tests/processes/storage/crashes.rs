//! Bookies that are killed and restarted all the time, while clients write, read, recover and
//! delete ledgers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use futures::stream::{self, StreamExt};
use inkfast::ledger::{LedgerId, LedgerWriter};
use inkfast::{Client, Error};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{append, create, library, payload, read_and_check, write_interleaved};
use crate::harness::{Cluster, Library, Random, TIMEOUT, is_long_run, seed, wait_until};

const BOOKIES: usize = 3;
/// The ack quorum of the ledgers of each writer.
const ACK_QUORUMS: [usize; 4] = [2, 3, 2, 3];
const READERS: u64 = 2;
/// The most ledgers of a writer that are kept.
const KEPT_MAX: usize = 12;
/// The entries that are appended at the same time.
const BATCH: u64 = 40;
const BATCHES_MAX: u64 = 12;
/// The most ledgers that are checked at the same time. A read that asks a killed bookie first takes
/// a second.
const CONCURRENT_CHECKS: usize = 32;
/// The pause before a failed request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest start. Only a long run checks it, on a machine that does nothing else.
const READY_MAX: Duration = Duration::from_secs(10);

/// Returns the payload size of an entry: mostly up to 3 KB, sometimes 100 KB.
fn payload_bytes(entry: u64) -> usize {
    let random = Random::new(entry).next();
    if random.is_multiple_of(50) { 100_000 } else { 16 + usize::try_from(random % 3000).unwrap() }
}

#[test]
fn no_confirmed_entry_is_lost_while_bookies_are_killed() {
    kill_bookies_under_load(Cluster::start(BOOKIES), 5);
}

#[test]
#[ignore = "slow"]
fn no_confirmed_entry_is_lost_in_many_kills() {
    kill_bookies_under_load(Cluster::start(BOOKIES), 40);
}

#[test]
#[ignore = "slow"]
fn no_confirmed_entry_is_lost_with_buffered_io() {
    kill_bookies_under_load(Cluster::start_with_buffered_io(BOOKIES), 40);
}

#[test]
fn a_bookie_with_buffered_io_opens_no_direct_descriptor() {
    /// Only the descriptors for direct writes have this flag.
    const O_DSYNC: u32 = 0o10000;
    let mut cluster = Cluster::start_with_buffered_io(1);
    let (library, client) = library(&cluster);
    library.run(write_interleaved(&client, 1, 2));
    let pid = cluster.bookies[0].process().pid();
    for descriptor in fs::read_dir(format!("/proc/{pid}/fdinfo")).unwrap() {
        // The descriptor may have been closed in the meantime.
        let Ok(info) = fs::read_to_string(descriptor.unwrap().path()) else { continue };
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap();
        assert_eq!(u32::from_str_radix(flags.trim(), 8).unwrap() & O_DSYNC, 0, "{info}");
    }
}

fn kill_bookies_under_load(mut cluster: Cluster, rounds: usize) {
    let rounds = if is_long_run() { rounds * 150 } else { rounds };
    let seed = seed();
    let (library, client) = library(&cluster);
    let load = Load::start(&library, &client, seed);
    let mut random = Random::new(seed);
    let mut kills = 0;
    let mut slowest_start = Duration::ZERO;
    for round in 1..=rounds {
        load.wait_for_progress();
        thread::sleep(Duration::from_millis(random.below(400)));
        let one = usize::try_from(random.below(BOOKIES as u64)).unwrap();
        // Sometimes all bookies, as in a power failure.
        let killed = if round.is_multiple_of(5) { 0..BOOKIES } else { one..one + 1 };
        cluster.bookies[killed.clone()].iter_mut().for_each(|bookie| bookie.kill());
        kills += killed.len();
        for bookie in &mut cluster.bookies[killed] {
            let started = Instant::now();
            bookie.restart();
            slowest_start = slowest_start.max(started.elapsed());
        }
        assert!(!is_long_run() || slowest_start < READY_MAX, "ready only after {slowest_start:?}");
    }
    let (kept, deleted) = load.stop(&library);
    eprintln!("{kills} kills; the slowest start took {slowest_start:?}");

    library.run(assert_deleted(&library.client(), &deleted));
    // An entry survives as many lost bookies as its ack quorum has, less one.
    for last in 0..BOOKIES {
        let [first, second] = [1, 2].map(|offset| (last + offset) % BOOKIES);
        cluster.bookies[first].kill();
        library.run(assert_kept(&library.client(), &kept, &[2, 3]));
        cluster.bookies[second].kill();
        library.run(assert_kept(&library.client(), &kept, &[3]));
        cluster.restart_killed();
    }
    library.run(assert_kept(&library.client(), &kept, &[2, 3]));
}

/// A closed ledger.
#[derive(Clone, Copy)]
struct KeptLedger {
    entries: u64,
    ack_quorum: usize,
}

type KeptLedgers = BTreeMap<LedgerId, KeptLedger>;

/// The tasks that write and read ledgers.
struct Load {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    confirmed_entries: AtomicU64,
    reads: AtomicU64,
    failed_reads: AtomicU64,
    kept: Mutex<KeptLedgers>,
    deleted: Mutex<BTreeSet<LedgerId>>,
}

impl Load {
    fn start(library: &Library, client: &Client, seed: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let writers = ACK_QUORUMS.iter().zip(1..).map(|(&ack_quorum, n)| {
            let random = Random::new(seed ^ n);
            library.spawn(write_ledgers(client.clone(), shared.clone(), ack_quorum, random))
        });
        let readers = (0..READERS).map(|n| {
            let random = Random::new(!seed ^ n);
            library.spawn(read_ledgers(client.clone(), shared.clone(), random))
        });
        let tasks = writers.chain(readers).collect();
        Self { shared, tasks }
    }

    /// Waits until more entries are confirmed.
    fn wait_for_progress(&self) {
        let confirmed = || self.shared.confirmed_entries.load(Ordering::Relaxed);
        let before = confirmed();
        wait_until("more entries are confirmed", || {
            assert!(!self.tasks.iter().any(JoinHandle::is_finished), "a writer or reader failed");
            confirmed() > before
        });
    }

    /// Returns the kept and the deleted ledgers.
    fn stop(self, library: &Library) -> (KeptLedgers, BTreeSet<LedgerId>) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        for task in self.tasks {
            library.run(task).unwrap();
        }
        let kept = self.shared.kept.lock().unwrap().clone();
        let deleted = self.shared.deleted.lock().unwrap().clone();
        let confirmed = self.shared.confirmed_entries.load(Ordering::Relaxed);
        let reads = self.shared.reads.load(Ordering::Relaxed);
        let failed_reads = self.shared.failed_reads.load(Ordering::Relaxed);
        eprintln!("{confirmed} entries; {} ledgers kept, {} deleted", kept.len(), deleted.len());
        eprintln!("{reads} ledgers read, {failed_reads} reads repeated after a failure");
        assert!(!deleted.is_empty() && reads > 0, "the load made too little progress");
        (kept, deleted)
    }
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    async fn delete(&self, client: &Client, ledger: LedgerId) {
        // First in `deleted`, so that a reader whose read fails finds the reason there.
        self.deleted.lock().unwrap().insert(ledger);
        self.kept.lock().unwrap().remove(&ledger);
        client.delete_ledger(ledger).await.unwrap();
    }
}

/// Writes ledgers, and closes, abandons or deletes each.
async fn write_ledgers(client: Client, shared: Arc<Shared>, ack_quorum: usize, mut random: Random) {
    let mut own = Vec::new();
    while !shared.is_stopped() {
        let writer = retry(|| create(&client, BOOKIES, ack_quorum)).await;
        let ledger = writer.id();
        let mut entries = 0;
        for _ in 0..random.below(BATCHES_MAX) {
            append(&writer, entries..entries + BATCH, payload_bytes).await.unwrap();
            entries += BATCH;
            shared.confirmed_entries.fetch_add(BATCH, Ordering::Relaxed);
        }
        match random.below(4) {
            0 => {
                shared.delete(&client, ledger).await;
                continue;
            }
            1 => entries = abandon(&client, writer, entries).await,
            _ => {
                let last = writer.close().await.unwrap();
                assert_eq!(last.map_or(0, |last| last.get() + 1), entries);
            }
        }
        shared.kept.lock().unwrap().insert(ledger, KeptLedger { entries, ack_quorum });
        own.push(ledger);
        if own.len() > KEPT_MAX {
            let one = usize::try_from(random.below(own.len() as u64)).unwrap();
            shared.delete(&client, own.swap_remove(one)).await;
        }
    }
}

/// Drops a writer with appends in flight, and recovers the ledger. Returns its number of entries.
async fn abandon(client: &Client, writer: LedgerWriter, confirmed: u64) -> u64 {
    let ledger = writer.id();
    for entry in confirmed..confirmed + BATCH {
        drop(writer.append(payload(ledger, entry, payload_bytes(entry))).await.unwrap());
    }
    drop(writer);
    let reader = retry(|| client.recover_ledger(ledger)).await;
    let entries = reader.last_add_confirmed().await.unwrap().map_or(0, |last| last.get() + 1);
    let possible = confirmed..=confirmed + BATCH;
    assert!(possible.contains(&entries), "ledger {ledger}: {entries} entries, not {possible:?}");
    entries
}

/// Reads kept ledgers in a random order.
async fn read_ledgers(client: Client, shared: Arc<Shared>, mut random: Random) {
    while !shared.is_stopped() {
        let kept: Vec<_> =
            shared.kept.lock().unwrap().iter().map(|(id, kept)| (*id, *kept)).collect();
        if kept.is_empty() {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        let (ledger, kept) = random.pick(&kept);
        let since = Instant::now();
        loop {
            match read_and_check(&client, ledger, payload_bytes).await {
                Ok(entries) => {
                    assert_eq!(entries, kept.entries, "ledger {ledger}");
                    shared.reads.fetch_add(1, Ordering::Relaxed);
                    break;
                }
                Err(_) if shared.deleted.lock().unwrap().contains(&ledger) => break,
                Err(error) => {
                    assert!(since.elapsed() < TIMEOUT, "{error}");
                    shared.failed_reads.fetch_add(1, Ordering::Relaxed);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Repeats a request until it succeeds. It fails while too many bookies are killed.
async fn retry<T, F: Future<Output = Result<T, Error>>>(mut request: impl FnMut() -> F) -> T {
    let since = Instant::now();
    loop {
        match request().await {
            Ok(value) => return value,
            Err(error) => assert!(since.elapsed() < TIMEOUT, "{error}"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Panics unless all ledgers with these ack quorums are readable.
async fn assert_kept(client: &Client, kept: &KeptLedgers, ack_quorums: &[usize]) {
    let ledgers = kept.iter().filter(|(_, kept)| ack_quorums.contains(&kept.ack_quorum));
    let checks = stream::iter(ledgers).map(|(&ledger, kept)| async move {
        let entries = read_and_check(client, ledger, payload_bytes).await.unwrap();
        assert_eq!(entries, kept.entries, "ledger {ledger}");
    });
    checks.buffer_unordered(CONCURRENT_CHECKS).collect::<()>().await;
}

async fn assert_deleted(client: &Client, ledgers: &BTreeSet<LedgerId>) {
    for &ledger in ledgers {
        let error = client.open_ledger(ledger).await.err();
        assert!(matches!(error, Some(Error::LedgerDeleted(_))), "{ledger}: {error:?}");
    }
}
