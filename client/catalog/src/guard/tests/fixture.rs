//! A cluster's keys, and the transactions that the catalog builds for them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::TryStreamExt;
use inkfast_metastore::{
    Error, KeyValue, LeaseId, MemoryMetastore, Metastore, Page, Scan, Transaction, Version, Watch,
};
use inkfast_protocol::log::{
    LogMetadata, LogOperation, LogRequest, LogResponse, LogStep, Roll, TakeOver, Trim, VersionedLog,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{EntryId, LedgerId, LedgerMetadata, LedgerState, VersionedLedger};
use inkfast_wire::sync::Mutex;
use prost::Message;
use uuid::Uuid;

use crate::logs::ChangeDetails;
use crate::proto::CursorOwner;
use crate::retention::{CloseTimes, LogRetention};
use crate::value::encode_number;
use crate::{Catalog, Key, test_ledger};

/// The keys that exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys(pub(super) BTreeMap<String, KeyValue>);

/// A transaction, and the keys that it applies to.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) keys: Keys,
    pub(super) transaction: Transaction,
}

/// A cluster with one log. Its metastore has no guard.
pub(super) struct Cluster {
    pub(super) catalog: Catalog,
    pub(super) name: String,
    pub(super) id: LedgerId,
    store: Arc<Recorder>,
}

struct Recorder {
    inner: Arc<MemoryMetastore>,
    requests: Mutex<Vec<Request>>,
}

impl Keys {
    pub(super) fn set(&mut self, key: impl Into<String>, value: impl Into<Bytes>) {
        let (key, value, version) = (key.into(), value.into(), Version::new(1));
        self.0.insert(key.clone(), KeyValue { key, value, version, lease: None });
    }

    pub(super) fn get(&self, key: &Key) -> Option<&KeyValue> {
        self.0.get(&key.to_string())
    }
}

impl Cluster {
    /// Creates the log with the id 1. Ledger 1 was trimmed, ledger 2 has the records 3 to 5, and ledger 3 is open.
    /// The cursor `own` belongs to the client `own`, `foreign` to `other`, and `ownerless` to nobody. All are at 4.
    pub(super) async fn new(name: &str) -> Self {
        let inner = Arc::new(MemoryMetastore::new());
        let store = Arc::new(Recorder { inner, requests: Mutex::default() });
        let catalog = Catalog::new(Arc::clone(&store) as Arc<dyn Metastore>);
        catalog.next_ledger_id().await.unwrap();
        let cluster = Self { catalog, name: name.to_owned(), id: id(1), store };
        cluster.run(TakeOver::new()).await.unwrap();
        cluster.roll(3).await;
        cluster.roll(3).await;
        cluster.run(Trim::new(3)).await.unwrap();
        cluster.record_close_times().await;
        for (cursor, client) in
            [("own", Some("own")), ("foreign", Some("other")), ("ownerless", None)]
        {
            cluster.put(Key::Cursor(cluster.id, cursor.into()), encode_number(4)).await;
            if let Some(client) = client {
                cluster.put(Key::CursorOwner(cluster.id, cursor.into()), owner(name, client)).await;
            }
        }
        cluster
    }

    /// Returns the transactions of some work.
    pub(super) async fn record<T>(&self, work: impl Future<Output = T>) -> Vec<Request> {
        self.store.requests.lock().clear();
        work.await;
        let requests = std::mem::take(&mut *self.store.requests.lock());
        assert!(!requests.is_empty(), "no transaction was committed");
        requests
    }

    /// Returns a catalog whose transactions are not recorded, and may fail without a panic.
    pub(super) fn unrecorded_catalog(&self) -> Catalog {
        Catalog::new(Arc::clone(&self.store.inner) as Arc<dyn Metastore>)
    }

    pub(super) async fn keys(&self) -> Keys {
        self.store.keys().await
    }

    pub(super) async fn put(&self, key: Key, value: Vec<u8>) {
        self.catalog.commit(Transaction::new().put(key, value)).await.unwrap();
    }

    pub(super) async fn log(&self) -> VersionedLog {
        self.catalog.log(&self.name).await.unwrap().unwrap()
    }

    pub(super) async fn change_log(&self, change: impl FnOnce(&mut LogMetadata)) {
        let mut log = self.log().await.value;
        change(&mut log);
        self.put(Key::Log(self.name.clone()), log.encode().unwrap()).await;
    }

    pub(super) async fn last(&self) -> VersionedLedger {
        self.catalog.ledger(self.log().await.value.last().ledger).await.unwrap()
    }

    pub(super) async fn change_ledger(
        &self,
        id: LedgerId,
        change: impl FnOnce(&mut LedgerMetadata),
    ) {
        let mut known = self.catalog.ledger(id).await.unwrap();
        let VersionedLedger { version, mut value } = known.clone();
        change(&mut value);
        let outcome = self.catalog.replace(&mut known, version, value).await.unwrap();
        assert!(matches!(outcome, CasOutcome::Won(_)));
    }

    /// Closes the last ledger.
    pub(super) async fn close(&self, records: u64) {
        self.change_ledger(self.last().await.value.ledger, |it| it.state = closed(records)).await;
    }

    pub(super) async fn roll(&self, records: u64) {
        let mut last = self.last().await;
        last.value.state = closed(records);
        self.run(Roll::new(self.log().await, last, self.prepare().await)).await.unwrap();
    }

    pub(super) async fn retain(&self, age_ms: Option<u64>) {
        let policy = LogRetention { log: self.name.clone(), age_ms, ..LogRetention::default() };
        let log = self.log().await;
        let (_, unchanged) =
            self.catalog.retention_or_default(&policy.log, log.value.id).await.unwrap();
        self.catalog.set_retention(&log, unchanged, &policy).await.unwrap();
    }

    pub(super) async fn record_close_times(&self) {
        let (version, times) = self.catalog.close_times(self.id).await.unwrap();
        let times = CloseTimes { log: self.name.clone(), times };
        self.catalog.set_close_times(&self.log().await, version, &times).await.unwrap();
    }

    pub(super) async fn change_cursor(&self, cursor: &str, position: Option<u64>) {
        let version = self.catalog.cursor(self.id, cursor).await.unwrap().map(|found| found.0);
        let log = (&*self.name, &self.log().await);
        self.catalog.change_cursor(log, cursor, version, position).await.unwrap();
    }

    /// Returns the metadata of a new segment.
    pub(super) async fn prepare(&self) -> LedgerMetadata {
        let ledger = test_ledger::open_ledger(self.catalog.next_ledger_id().await.unwrap());
        LedgerMetadata { log: Some(self.name.clone()), ..ledger }
    }

    /// Runs an operation on the log. A ledger that it recovers gets three records.
    pub(super) async fn run<O: LogOperation>(&self, mut operation: O) -> O::Output {
        let mut step = operation.begin();
        loop {
            step = match step {
                LogStep::Request(request) => {
                    operation.on_response(self.respond(request, O::NEEDS_END).await)
                }
                LogStep::Done(output) => return output,
            };
        }
    }

    async fn respond(&self, request: LogRequest, needs_end: bool) -> LogResponse {
        let (catalog, name) = (&self.catalog, &self.name);
        let read = async |ids: Vec<LedgerId>| {
            let mut found = Vec::new();
            for id in ids {
                found.extend(catalog.existing_ledger(id).await.unwrap());
            }
            LogResponse::Ledgers(found)
        };
        match request {
            LogRequest::ReadLog => LogResponse::Log(catalog.log(name).await.unwrap()),
            LogRequest::ReadLedgers(ids) => read(ids).await,
            LogRequest::Recover(id) => {
                let found = catalog.existing_ledger(id).await.unwrap();
                if found.is_some_and(|found| found.value.state == LedgerState::Open) {
                    self.change_ledger(id, |it| it.state = LedgerState::InRecovery).await;
                    if needs_end {
                        self.close(3).await;
                    }
                }
                read(vec![id]).await
            }
            LogRequest::PrepareLedger => LogResponse::Prepared(self.prepare().await),
            LogRequest::CheckBookies => LogResponse::BookiesRegistered,
            LogRequest::Commit(change) => {
                let details = ChangeDetails::default();
                LogResponse::Committed(catalog.commit_log(name, &change, &details).await.unwrap())
            }
            LogRequest::DeleteCursors(id) => {
                catalog.delete_dependents(name, id).await.unwrap();
                LogResponse::CursorsDeleted
            }
        }
    }
}

pub(super) fn id(number: u64) -> LedgerId {
    LedgerId::new(number).unwrap()
}

pub(super) fn closed(records: u64) -> LedgerState {
    LedgerState::Closed { last: EntryId::new(records).previous(), length: records }
}

pub(super) fn owner(log: &str, client: &str) -> Vec<u8> {
    CursorOwner { log: log.into(), client: client.into() }.encode_to_vec()
}

impl Recorder {
    async fn keys(&self) -> Keys {
        let all = Catalog::new(Arc::clone(&self.inner) as Arc<dyn Metastore>).entries("");
        Keys(all.map_ok(|found| (found.key.clone(), found)).try_collect().await.unwrap())
    }
}

#[async_trait]
impl Metastore for Recorder {
    async fn commit(&self, transaction: Transaction) -> Result<Version, Error> {
        let request = Request { keys: self.keys().await, transaction: transaction.clone() };
        self.requests.lock().push(request);
        Ok(self.inner.commit(transaction).await.unwrap())
    }

    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        self.inner.get(key).await
    }

    async fn scan(&self, scan: Scan) -> Result<Page, Error> {
        self.inner.scan(scan).await
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        self.inner.get_stale(key).await
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error> {
        self.inner.scan_stale(scan).await
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error> {
        self.inner.next_sequence(name, count).await
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.inner.grant_lease(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.inner.keep_alive(lease).await
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        self.inner.end_lease(lease).await
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error> {
        self.inner.watch(prefix, after).await
    }

    async fn cluster(&self) -> Result<Uuid, Error> {
        self.inner.cluster().await
    }
}
