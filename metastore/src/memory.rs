//! A metastore in memory, for tests.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use inkfast_wire::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::Metastore;
use crate::command::{Answer, Command, Operation};
use crate::error::Error;
use crate::keys::{Change, KeyValue, LeaseId, Page, Scan, Version};
use crate::state::{self, ChangeFeed, LeaseDeadlines, Rows, RowsMut, StateError, Watcher, apply};
use crate::transaction::Transaction;
use crate::validation::{check_key, check_operation, check_scan};
use crate::watch::{ChangeSource, Watch};

/// How often a waiting watch ends expired leases. There is no task for that, and perhaps no other
/// request.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// An in-process metastore. It behaves like the real one, and loses its data when it is dropped.
///
/// Leases expire by tokio's clock, so a test can pause and advance it.
///
/// ```
/// use std::time::Duration;
///
/// use inkfast_metastore::{Error, MemoryMetastore, Metastore};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Error> {
/// let store = MemoryMetastore::new();
/// let lease = store.grant_lease(Duration::from_millis(20)).await?;
/// tokio::time::sleep(Duration::from_millis(50)).await;
/// assert_eq!(store.keep_alive(lease).await, Err(Error::LeaseNotFound));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct MemoryMetastore {
    cluster: Uuid,
    state: State,
}

#[derive(Clone, Debug)]
struct State(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    rows: MemoryRows,
    leases: LeaseDeadlines,
    changes: ChangeFeed,
    started: Instant,
}

#[derive(Debug)]
struct MemoryWatch {
    watcher: Watcher,
    state: State,
}

/// The rows of a state, in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryRows(BTreeMap<Vec<u8>, Bytes>);

impl MemoryMetastore {
    /// Creates an empty metastore with a new cluster id.
    #[expect(clippy::new_without_default, reason = "each one is another cluster")]
    pub fn new() -> Self {
        let inner = Inner {
            rows: MemoryRows::default(),
            leases: LeaseDeadlines::default(),
            changes: ChangeFeed::new(Version::new(0)),
            started: Instant::now(),
        };
        Self { cluster: Uuid::new_v4(), state: State(Arc::new(Mutex::new(inner))) }
    }

    fn change(&self, operation: Operation) -> Result<Answer, Error> {
        check_operation(&operation)?;
        self.state.lock()?.apply(operation)?
    }
}

impl State {
    /// Locks the state, after it has ended all expired leases.
    fn lock(&self) -> Result<MutexGuard<'_, Inner>, Error> {
        let mut inner = self.0.lock();
        for lease in inner.leases.take_expired(Instant::now()) {
            // No client waits for the answer.
            let _ = inner.apply(Operation::EndLease(lease))?;
        }
        Ok(inner)
    }
}

impl Inner {
    /// Applies an operation, publishes its changes, and updates the deadline of a lease that it grants or ends. The
    /// outer error is a storage error, and the inner result is the response.
    fn apply(&mut self, operation: Operation) -> Result<Result<Answer, Error>, Error> {
        let ended_lease = match &operation {
            Operation::EndLease(lease) => Some(*lease),
            _ => None,
        };

        let time_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let command = Command { request: Uuid::new_v4(), time_ms, operation };
        let mut changes = Vec::new();
        let answer = apply(&mut self.rows, command, &mut changes)?;
        self.changes.publish(changes, state::revision(&self.rows)?);

        let granted_lease = match answer {
            Ok(Answer::Granted(lease)) => Some(lease),
            _ => None,
        };
        if let Some(lease) = ended_lease.or(granted_lease) {
            self.leases.update(&self.rows, lease, Instant::now())?;
        }
        Ok(answer)
    }
}

#[async_trait]
impl Metastore for MemoryMetastore {
    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        check_key(key)?;
        Ok(state::get(&self.state.lock()?.rows, key)?)
    }

    async fn scan(&self, scan: Scan) -> Result<Page, Error> {
        check_scan(&scan)?;
        Ok(state::scan(&self.state.lock()?.rows, &scan)?)
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        self.get(key).await
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error> {
        self.scan(scan).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Version, Error> {
        self.change(Operation::Commit(transaction))?.committed()
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error> {
        self.change(Operation::NextSequence { name: name.into(), count })?.sequence()
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.change(Operation::GrantLease { ttl })?.granted()
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        if self.state.lock()?.leases.keep_alive(lease, Instant::now()) {
            return Ok(());
        }
        Err(Error::LeaseNotFound)
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        self.change(Operation::EndLease(lease))?.done()
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error> {
        let inner = self.state.lock()?;
        let watcher = inner.changes.watch(prefix, after, state::revision(&inner.rows)?)?;
        Ok(Watch::new(MemoryWatch { watcher, state: self.state.clone() }))
    }

    async fn cluster(&self) -> Result<Uuid, Error> {
        Ok(self.cluster)
    }
}

#[async_trait]
impl ChangeSource for MemoryWatch {
    fn seen(&self) -> Version {
        self.watcher.seen()
    }

    async fn next(&mut self) -> Result<Vec<Change>, Error> {
        loop {
            if let Ok(batch) = timeout(EXPIRY_INTERVAL, self.watcher.next()).await {
                return Ok(batch?.changes);
            }
            // Locking the state ends the expired leases, which may produce changes.
            drop(self.state.lock()?);
        }
    }
}

impl Rows for MemoryRows {
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(row).cloned())
    }

    fn walk(
        &self,
        from: Bound<Vec<u8>>,
    ) -> Result<impl Iterator<Item = Result<(Vec<u8>, Bytes), StateError>>, StateError> {
        let rows = self.0.range((from, Bound::Unbounded));
        Ok(rows.map(|(row, value)| Ok((row.clone(), value.clone()))))
    }
}

impl RowsMut for MemoryRows {
    fn insert(&mut self, row: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.0.insert(row.to_vec(), Bytes::copy_from_slice(value));
        Ok(())
    }

    fn remove(&mut self, row: &[u8]) -> Result<(), StateError> {
        self.0.remove(row);
        Ok(())
    }
}
