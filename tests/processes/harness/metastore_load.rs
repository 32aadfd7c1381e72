//! Loads on a metastore that check its promises: no created ledger is lost, and no increment of a
//! counter is lost or made twice.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use inkfast::Client;
use inkfast::ledger::{CreateOptions, LedgerId};
use inkfast_metastore::{Error, Metastore, Transaction, Version};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::library::Library;
use super::wait_until;

/// The pause between two requests of a task. It leaves processor time to the cluster.
const PAUSE: Duration = Duration::from_millis(20);

/// The most attempts of a read that settles the outcome of a request.
const READS_MAX: usize = 20;

/// Tasks that create ledgers.
pub(crate) struct LedgerCreations<'a> {
    library: &'a Library,
    tasks: Vec<JoinHandle<()>>,
    log: Arc<CreationLog>,
}

#[derive(Default)]
struct CreationLog {
    stopped: AtomicBool,
    created: Mutex<Vec<Creation>>,
    failures: Mutex<Vec<String>>,
}

#[derive(Clone, Copy)]
struct Creation {
    started: Instant,
    finished: Instant,
    ledger: LedgerId,
}

impl<'a> LedgerCreations<'a> {
    pub(crate) fn start(library: &'a Library, tasks: usize) -> Self {
        let log = Arc::new(CreationLog::default());
        let creations = (0..tasks).map(|_| create_ledgers(library.client(), Arc::clone(&log)));
        let tasks = creations.map(|creations| library.spawn(creations)).collect();
        Self { library, tasks, log }
    }

    /// Waits for a creation that started after this time. Returns the time at which the first one
    /// finished.
    pub(crate) fn first_started_after(&self, time: Instant) -> Instant {
        let mut first = None;
        wait_until("a ledger is created", || {
            let created = self.log.created.lock().unwrap();
            let later = created.iter().filter(|creation| creation.started >= time);
            first = later.map(|creation| creation.finished).min();
            first.is_some()
        });
        first.expect("it was waited for")
    }

    /// Waits until this many more ledgers are created. The timeout applies to each of them.
    pub(crate) fn wait_for_more(&self, ledgers: usize) {
        let count = || self.log.created.lock().unwrap().len();
        let before = count();
        for created in before..before + ledgers {
            wait_until("another ledger is created", || count() > created);
        }
    }

    /// Returns the ledgers that are created so far.
    pub(crate) fn so_far(&self) -> Vec<LedgerId> {
        self.log.created.lock().unwrap().iter().map(|creation| creation.ledger).collect()
    }

    /// Stops the tasks. Panics if a creation failed or an id was used twice. Returns the ledgers.
    pub(crate) fn stop(self) -> BTreeSet<LedgerId> {
        self.log.stopped.store(true, Ordering::Relaxed);
        for task in self.tasks {
            self.library.run(task).unwrap();
        }
        let failures = self.log.failures.lock().unwrap();
        assert!(failures.is_empty(), "creations failed: {failures:?}");
        let created = self.log.created.lock().unwrap();
        let ledgers: BTreeSet<_> = created.iter().map(|creation| creation.ledger).collect();
        assert_eq!(ledgers.len(), created.len(), "an id was used twice");
        ledgers
    }
}

async fn create_ledgers(client: Client, log: Arc<CreationLog>) {
    while !log.stopped.load(Ordering::Relaxed) {
        let started = Instant::now();
        match client.create_ledger(CreateOptions::default()).await {
            Ok(writer) => {
                let creation = Creation { started, finished: Instant::now(), ledger: writer.id() };
                log.created.lock().unwrap().push(creation);
            }
            Err(error) => log.failures.lock().unwrap().push(error.to_string()),
        }
        sleep(PAUSE).await;
    }
}

/// Panics unless the cluster lists all these ledgers.
pub(crate) fn assert_ledgers_exist(library: &Library, ledgers: &BTreeSet<LedgerId>) {
    let existing = library.ledgers().into_iter().collect();
    let lost: Vec<_> = ledgers.difference(&existing).collect();
    assert!(lost.is_empty(), "{} of {} ledgers are lost: {lost:?}", lost.len(), ledgers.len());
}

/// Tasks that increment counters: each its own, and one that all share. They also reserve blocks of
/// a sequence.
///
/// Only its own task writes a task's counter. So a conflict there means that an earlier request
/// without an answer did take effect.
pub(crate) struct Counters<'a> {
    library: &'a Library,
    tasks: Vec<JoinHandle<Counts>>,
    stopped: Arc<AtomicBool>,
}

/// The outcomes of a task's requests.
#[derive(Default)]
struct Counts {
    own: u64,
    shared: u64,
    /// Increments of the shared counter whose outcome is unknown.
    shared_unknown: u64,
    blocks: Vec<Range<u64>>,
    /// The errors of requests that the metastore did not answer in time.
    unanswered: Vec<String>,
    /// Whether an increment of the own counter may still take effect, or already has.
    own_in_doubt: bool,
}

const SHARED_KEY: &str = "counters/shared";

impl<'a> Counters<'a> {
    pub(crate) fn start(library: &'a Library, tasks: usize) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let store = library.store();
        let create = Transaction::new().create(SHARED_KEY, encode(0));
        library.run(store.commit(create)).unwrap();
        let start = |index: usize| {
            let key = format!("counters/{index}");
            library.spawn(CounterTask::run(library.store(), key, Arc::clone(&stopped)))
        };
        Self { library, tasks: (0..tasks).map(start).collect(), stopped }
    }

    /// Stops the tasks. Panics if an increment was lost or made twice, or a request had no answer.
    pub(crate) fn stop(self) {
        let unanswered = self.stop_after_outage();
        assert!(unanswered.is_empty(), "{unanswered:?}");
    }

    /// Stops the tasks. Panics if an increment was lost or made twice. Returns the errors of
    /// requests that had no answer.
    pub(crate) fn stop_after_outage(self) -> Vec<String> {
        self.stopped.store(true, Ordering::Relaxed);
        let counts = self.tasks.into_iter().map(|task| self.library.run(task).unwrap());
        let counts: Vec<_> = counts.collect();
        let store = self.library.store();
        for (index, count) in counts.iter().enumerate() {
            let value = self.library.run(read(store.as_ref(), &format!("counters/{index}"))).1;
            let max = count.own + u64::from(count.own_in_doubt);
            assert!(
                (count.own..=max).contains(&value),
                "counter {index}: {value}, not {}",
                count.own
            );
        }
        let shared = self.library.run(read(store.as_ref(), SHARED_KEY)).1;
        let min: u64 = counts.iter().map(|count| count.shared).sum();
        let max = min + counts.iter().map(|count| count.shared_unknown).sum::<u64>();
        assert!((min..=max).contains(&shared), "shared counter: {shared}, not {min} to {max}");
        let mut blocks: Vec<_> = counts.iter().flat_map(|count| count.blocks.clone()).collect();
        blocks.sort_by_key(|block| block.start);
        let are_disjoint = blocks.windows(2).all(|pair| pair[0].end <= pair[1].start);
        assert!(are_disjoint, "blocks of the sequence overlap: {blocks:?}");
        assert!(min > 0 && !blocks.is_empty(), "no request succeeded");
        counts.into_iter().flat_map(|count| count.unanswered).collect()
    }
}

struct CounterTask {
    store: Arc<dyn Metastore>,
    /// The key of the task's own counter, and the last known version of it.
    key: String,
    version: Version,
    counts: Counts,
}

impl CounterTask {
    async fn run(store: Arc<dyn Metastore>, key: String, stopped: Arc<AtomicBool>) -> Counts {
        let create = Transaction::new().create(&key, encode(0));
        let version = store.commit(create).await.unwrap();
        let mut task = Self { store, key, version, counts: Counts::default() };
        while !stopped.load(Ordering::Relaxed) {
            task.increment_own().await;
            task.increment_shared().await;
            match task.store.next_sequence("numbers", 2).await {
                Ok(block) => task.counts.blocks.push(block),
                Err(error) => task.note_unanswered("next_sequence", error),
            }
            sleep(PAUSE).await;
        }
        if task.counts.own_in_doubt {
            task.read_own().await;
        }
        task.counts
    }

    async fn increment_own(&mut self) {
        let next = encode(self.counts.own + 1);
        let increment = Transaction::new().replace(&self.key, self.version, next);
        match self.store.commit(increment).await {
            Ok(version) => {
                assert!(version > self.version, "{version} after {}", self.version);
                self.version = version;
                self.counts.own += 1;
            }
            Err(Error::Conflict { .. }) if self.counts.own_in_doubt => self.read_own().await,
            Err(error @ Error::TimedOut { .. }) => {
                self.counts.own_in_doubt = true;
                self.note_unanswered("increment of the own counter", error);
                self.read_own().await;
            }
            Err(error) => self.note_unanswered("increment of the own counter", error),
        }
    }

    /// Reads whether the last increment has taken effect so far.
    async fn read_own(&mut self) {
        let (version, value) = read(self.store.as_ref(), &self.key).await;
        let own = self.counts.own;
        assert!(value == own || value == own + 1, "{}: {value} after {own}", self.key);
        assert!(version >= self.version, "{version} after {}", self.version);
        self.version = version;
        self.counts.own = value;
    }

    async fn increment_shared(&mut self) {
        let found = match self.store.get(SHARED_KEY).await {
            Ok(found) => found.expect("the key was created at the start"),
            Err(error) => return self.note_unanswered("read of the shared counter", error),
        };
        let next = encode(decode(&found.value) + 1);
        let increment = Transaction::new().replace(SHARED_KEY, found.version, next);
        match self.store.commit(increment).await {
            Ok(_) => self.counts.shared += 1,
            // Another task was faster.
            Err(Error::Conflict { .. }) => {}
            Err(error) => {
                self.counts.shared_unknown += u64::from(matches!(error, Error::TimedOut { .. }));
                self.note_unanswered("increment of the shared counter", error);
            }
        }
    }

    /// Panics unless the error means that no member answered.
    fn note_unanswered(&mut self, request: &str, error: Error) {
        let is_outage = matches!(error, Error::TimedOut { .. } | Error::Unavailable { .. });
        assert!(is_outage, "{}, {request}: {error}", self.key);
        self.counts.unanswered.push(format!("{request}: {error}"));
    }
}

async fn read(store: &dyn Metastore, key: &str) -> (Version, u64) {
    for _ in 0..READS_MAX {
        if let Ok(found) = store.get(key).await {
            let found = found.unwrap_or_else(|| panic!("{key} is lost"));
            return (found.version, decode(&found.value));
        }
        sleep(PAUSE).await;
    }
    panic!("{key} is unreadable");
}

fn encode(value: u64) -> Vec<u8> {
    value.to_le_bytes().to_vec()
}

fn decode(value: &[u8]) -> u64 {
    u64::from_le_bytes(value.try_into().unwrap())
}
