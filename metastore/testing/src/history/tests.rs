//! Random clients on a store behind a bad network, which breaks its promises on purpose, and some
//! histories by hand.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use inkfast_metastore::state::Answer;
use inkfast_metastore::{
    Error, KeyValue, LeaseId, MemoryMetastore, Metastore, Page, Scan, Transaction, Version, Watch,
};
use tokio::task::JoinSet;
use tokio::time::sleep;
use uuid::Uuid;

use super::{Failure, History, Operation, Request, Summary, check};

const CLIENTS: u64 = 8;

/// The way in which a store breaks its promises, one time in thirty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Answers a read with an older answer.
    StaleRead,
    /// Answers a commit and forgets it.
    LostWrite,
    /// Commits though a condition does not hold.
    IgnoredCondition,
    /// Commits twice, as when a retry is not recognised.
    RepeatedWrite,
    /// Writes only the first key of a transaction.
    TornTransaction,
    /// Answers that a condition does not hold, and commits.
    CommittedConflict,
    /// Gives out a number of a sequence twice.
    RepeatedNumber,
}

/// A store in memory, behind a network that delays requests and answers and loses some.
struct FaultyStore {
    store: Arc<MemoryMetastore>,
    bug: Option<Bug>,
    reads: Mutex<BTreeMap<String, Option<KeyValue>>>,
}

impl FaultyStore {
    /// Decides whether the bug shows now.
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug) && fastrand::u8(..30) == 0
    }
}

async fn travel() {
    sleep(Duration::from_millis(fastrand::u64(..10))).await;
}

fn is_lost() -> bool {
    fastrand::u8(..20) == 0
}

fn timed_out<T>() -> Result<T, Error> {
    Err(Error::TimedOut { timeout: Duration::from_secs(1), why: "lost".into() })
}

#[async_trait]
impl Metastore for FaultyStore {
    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        travel().await;
        let entry = self.store.get(key).await?;
        let older = self.reads.lock().unwrap().insert(key.into(), entry.clone());
        travel().await;
        Ok(if self.has(Bug::StaleRead) { older.flatten() } else { entry })
    }

    async fn scan(&self, scan: Scan) -> Result<Page, Error> {
        travel().await;
        self.store.scan(scan).await
    }

    async fn commit(&self, mut transaction: Transaction) -> Result<Version, Error> {
        travel().await;
        if is_lost() {
            // It may arrive after the client has given up.
            let store = self.store.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(fastrand::u64(..1000))).await;
                if fastrand::bool() { store.commit(transaction).await.map(drop) } else { Ok(()) }
            });
            return timed_out();
        }
        if self.has(Bug::LostWrite) {
            return self.store.commit(Transaction::new()).await;
        }
        if self.has(Bug::IgnoredCondition) {
            transaction.conditions.clear();
        }
        if self.has(Bug::RepeatedWrite) {
            self.store.commit(transaction.clone()).await?;
            travel().await;
        }
        if self.has(Bug::TornTransaction) {
            transaction.writes.remove(0);
        }
        let mut answer = self.store.commit(transaction.clone()).await;
        if answer.is_err() && self.has(Bug::CommittedConflict) {
            transaction.conditions.clear();
            self.store.commit(transaction).await?;
        }
        if is_lost() {
            answer = timed_out();
        }
        travel().await;
        answer
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error> {
        travel().await;
        let block = self.store.next_sequence(name, count).await?;
        travel().await;
        let back = u64::from(block.start > 0 && self.has(Bug::RepeatedNumber));
        Ok(block.start - back..block.end - back)
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        self.store.get_stale(key).await
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error> {
        self.store.scan_stale(scan).await
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.store.grant_lease(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.store.keep_alive(lease).await
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        self.store.end_lease(lease).await
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error> {
        self.store.watch(prefix, after).await
    }

    async fn cluster(&self) -> Result<Uuid, Error> {
        self.store.cluster().await
    }
}

/// Lets clients perform operations, and checks their history.
async fn run(bug: Option<Bug>, seed: u64, operations: usize) -> Result<Summary, Failure> {
    fastrand::seed(seed);
    let store = Arc::new(MemoryMetastore::new());
    let faulty = Arc::new(FaultyStore { store: store.clone(), bug, reads: Mutex::default() });
    let history = History::new("test/");
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let faulty = faulty.clone();
        let history = history.clone();
        clients.spawn(async move {
            let is_done = || history.log.lock().operations.len() >= operations;
            history.run_client(&*faulty, seed ^ client << 32, is_done).await;
        });
    }
    clients.spawn(async move {
        // Others may use the rest of the store.
        for _ in 0..100 {
            store.commit(Transaction::new().put("other", "")).await.unwrap();
            travel().await;
        }
    });
    clients.join_all().await;
    history.check(&*faulty.store).await
}

#[tokio::test(start_paused = true)]
async fn store_that_keeps_its_promises_is_accepted() {
    for seed in 0..100 {
        let summary = run(None, seed, 500).await.unwrap_or_else(|why| panic!("{seed}: {why}"));
        assert!(summary.committed > 50 && summary.conflicts > 10, "{summary:?}");
        assert!(summary.unanswered > 10, "{summary:?}");
    }
}

/// Defines a test for each kind of bug: the check must find it, whatever the seed is.
macro_rules! finds {
    ($($test:ident: $bug:ident,)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            for seed in 0..5 {
                let outcome = run(Some(Bug::$bug), seed, 2000).await;
                assert!(matches!(outcome, Err(Failure::Violation(_))), "{seed}: {outcome:?}");
            }
        }
    )*};
}

finds! {
    stale_read_is_found: StaleRead,
    lost_write_is_found: LostWrite,
    ignored_condition_is_found: IgnoredCondition,
    repeated_write_is_found: RepeatedWrite,
    torn_transaction_is_found: TornTransaction,
    committed_conflict_is_found: CommittedConflict,
    repeated_number_is_found: RepeatedNumber,
}

/// A read may see a put that is under way. From then on no other read may miss it.
#[test]
fn reads_may_not_go_back() {
    let old = wrote(1..2, "old", 1);
    let new = wrote(3..20, "new", 2);
    let sees_new = read(5..8, "new", 2);
    accepts(&[old.clone(), new.clone(), sees_new.clone(), read(7..10, "old", 1)]);
    refuses(&[old, new, sees_new, read(9..10, "old", 1)], "a get was stale");
}

#[test]
fn revisions_follow_time() {
    accepts(&[wrote(1..3, "a", 2), wrote(2..4, "b", 1)]);
    refuses(&[wrote(1..2, "a", 2), wrote(3..4, "b", 1)], "a lower revision than earlier");
}

#[test]
fn reads_do_not_see_the_future() {
    accepts(&[read(1..4, "a", 1), wrote(2..5, "a", 1)]);
    refuses(&[read(1..2, "a", 1), wrote(3..4, "a", 1)], "a lower revision than earlier");
}

fn accepts(operations: &[Operation]) {
    checked(operations).unwrap();
}

fn refuses(operations: &[Operation], why: &str) {
    let failure = checked(operations).unwrap_err().to_string();
    assert!(failure.contains(why), "{failure}");
}

fn checked(operations: &[Operation]) -> Result<Summary, Failure> {
    let applied = operations.iter().enumerate().filter_map(|(index, operation)| {
        let Some((_, Ok(Answer::Committed(revision)))) = operation.answer else { return None };
        Some((index, revision))
    });
    check::check(operations, &applied.collect())
}

/// Puts a value to the key of these tests.
fn wrote(time: Range<u64>, value: &'static str, revision: u64) -> Operation {
    let request = Request::Commit(Transaction::new().put("key", value));
    let answer = Answer::Committed(Version::new(revision));
    Operation { called: time.start, request, answer: Some((time.end, Ok(answer))) }
}

fn read(time: Range<u64>, value: &'static str, version: u64) -> Operation {
    let version = Version::new(version);
    let entry = KeyValue { key: "key".into(), value: value.into(), version, lease: None };
    let answer = Answer::Value(Some(entry));
    let request = Request::Get("key".into());
    Operation { called: time.start, request, answer: Some((time.end, Ok(answer))) }
}
