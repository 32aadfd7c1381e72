//! Histories of concurrent clients, and the check that they are linearizable.
//!
//! Clients perform random operations on a store ([`History::run_client`]) while the test injects
//! faults. The history records each request, its response, and the order of calls and responses.
//! [`History::check`] then decides whether each operation can have taken effect at one instant
//! between its call and its response.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use inkfast_metastore::MemoryMetastore;
//! use inkfast_metastore_testing::history::History;
//!
//! let store = MemoryMetastore::new();
//! let history = History::new("test/");
//! let mut operations = 0..100;
//! history.run_client(&store, 1, || operations.next().is_none()).await;
//! assert!(history.check(&store).await?.committed > 0);
//! # Ok(())
//! # }
//! ```
//!
//! # How it is checked
//!
//! In general this is NP-complete, because the order of the writes has to be guessed. Here it is
//! known. Each commit also writes a *marker*, a key of its own. After the run, the version of the
//! marker is the revision at which the commit was applied. A missing marker proves that the commit
//! was not applied, even if the client got no response. So one pass over the operations is enough:
//!
//! - The applied commits give a model of the keys at every revision.
//! - Each operation gets the revision at which it took effect. A commit has its own revision, and a
//!   scan that of its page. A get or a conflict names only versions of keys, and gets the first
//!   possible revision with these versions: a later one would only restrict the operations after it.
//! - If one operation completed before another was called, the revision of the other must not be
//!   lower, and must be higher if the other is a commit.
//! - Each response must match the model at the operation's revision.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use inkfast_metastore::state::Answer;
use inkfast_metastore::{Error, KeyValue, Metastore, Page, Scan, Transaction, Version};
use parking_lot::Mutex;

mod check;
mod client;
#[cfg(test)]
mod tests;

/// The requests of clients, and their responses. Clones share the history.
#[derive(Clone, Debug)]
pub struct History {
    prefix: Arc<str>,
    log: Arc<Mutex<Log>>,
}

#[derive(Debug, Default)]
struct Log {
    /// Counts calls and answers, so that no two are at the same time.
    now: u64,
    /// In the order of their calls.
    operations: Vec<Operation>,
}

#[derive(Clone, Debug)]
struct Operation {
    called: u64,
    request: Request,
    /// The time of the answer and the answer; none if the outcome is unknown to the client.
    answer: Option<(u64, Result<Answer, Error>)>,
}

#[derive(Clone, Debug)]
enum Request {
    Get(String),
    /// Reads all keys with a prefix, which fit a page.
    Scan(String),
    /// Commits a transaction. The marker that is written with it is not in it.
    Commit(Transaction),
    NextSequence(String, u64),
}

/// Counts the operations of a history by their outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Keys that were read.
    pub gets: usize,
    /// Pages that were read.
    pub scans: usize,
    /// Sequence blocks that were allocated.
    pub blocks: usize,
    /// Commits that succeeded.
    pub committed: usize,
    /// Commits that failed with a conflict.
    pub conflicts: usize,
    /// Operations whose outcome was unknown to the client.
    pub unanswered: usize,
}

/// The reason why a history was rejected, or could not be checked.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An operation contradicts the operations before it.
    #[error("not linearizable: {0}")]
    Violation(String),
    /// The store could not be read after the run.
    #[error("the history was not checked, because its keys cannot be read: {0}")]
    Unreadable(#[from] Error),
}

impl History {
    /// Starts a history of the keys with a prefix. They must not exist yet, and only this history's
    /// clients may write them.
    pub fn new(prefix: &str) -> Self {
        Self { prefix: prefix.into(), log: Arc::default() }
    }

    /// Decides whether everything that was recorded is linearizable. No client may be running.
    pub async fn check(&self, store: &dyn Metastore) -> Result<Summary, Failure> {
        // The last keys are a part of the history: nothing may have been lost at its end.
        self.scan(store).await?;
        let applied = self.applied(store).await?;
        check::check(&self.log.lock().operations, &applied)
    }

    /// Returns the prefix of all markers.
    pub fn marker_prefix(&self) -> String {
        self.marker("")
    }

    /// Reads the markers, each with the revision at which its commit was applied.
    pub async fn markers(&self, store: &dyn Metastore) -> Result<BTreeMap<String, Version>, Error> {
        let mut scan = Scan::new(self.marker_prefix());
        let mut markers = BTreeMap::new();
        let mut end = None;
        loop {
            let page = store.scan(scan.clone()).await?;
            // A commit without an answer may be applied while the pages are read. No recorded
            // operation can have seen that.
            let end = *end.get_or_insert(page.revision);
            scan.after = page.entries.last().map(|last| last.key.clone());
            let applied = page.entries.into_iter().filter(|marker| marker.version <= end);
            markers.extend(applied.map(|marker| (marker.key, marker.version)));
            if !page.more {
                return Ok(markers);
            }
        }
    }

    /// Returns the revision of each commit that was applied, by the index of the operation.
    async fn applied(&self, store: &dyn Metastore) -> Result<BTreeMap<usize, Version>, Error> {
        let prefix = self.marker_prefix();
        let operation = |key: String| key[prefix.len()..].parse().expect("an operation's index");
        let markers = self.markers(store).await?;
        Ok(markers.into_iter().map(|(key, version)| (operation(key), version)).collect())
    }

    async fn get(&self, store: &dyn Metastore, key: &str) -> Result<Option<KeyValue>, Error> {
        let operation = self.called(Request::Get(key.into()));
        self.answered(operation, store.get(key).await, Answer::Value)
    }

    /// Reads all keys that clients write.
    async fn scan(&self, store: &dyn Metastore) -> Result<Page, Error> {
        let prefix = self.key("");
        let operation = self.called(Request::Scan(prefix.clone()));
        self.answered(operation, store.scan(Scan::new(prefix)).await, Answer::Page)
    }

    async fn commit(
        &self,
        store: &dyn Metastore,
        transaction: Transaction,
    ) -> Result<Version, Error> {
        let operation = self.called(Request::Commit(transaction.clone()));
        let marked = transaction.put(self.marker(&operation.to_string()), "");
        self.answered(operation, store.commit(marked).await, Answer::Committed)
    }

    async fn next_sequence(
        &self,
        store: &dyn Metastore,
        name: &str,
        count: u64,
    ) -> Result<Range<u64>, Error> {
        let operation = self.called(Request::NextSequence(name.into(), count));
        self.answered(operation, store.next_sequence(name, count).await, Answer::Sequence)
    }

    /// Records a call, and returns the index of the operation.
    fn called(&self, request: Request) -> usize {
        let mut log = self.log.lock();
        log.now += 1;
        let called = log.now;
        log.operations.push(Operation { called, request, answer: None });
        log.operations.len() - 1
    }

    fn answered<T: Clone>(
        &self,
        operation: usize,
        outcome: Result<T, Error>,
        answer: fn(T) -> Answer,
    ) -> Result<T, Error> {
        if !matches!(outcome, Err(Error::TimedOut { .. })) {
            let mut log = self.log.lock();
            log.now += 1;
            let now = log.now;
            log.operations[operation].answer = Some((now, outcome.clone().map(answer)));
        }
        outcome
    }

    fn key(&self, name: &str) -> String {
        format!("{}key{name}", self.prefix)
    }

    fn marker(&self, operation: &str) -> String {
        format!("{}marker/{operation}", self.prefix)
    }
}
