//! The client library against a cluster in this process, with real sockets and files.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use inkfast::ledger::{EntryId, LedgerReader};
use inkfast::{Client, LogWriter, Records};
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_testing::Cluster;
use inkfast_wire::{Endpoint, Identity, Net, Role};
use uuid::Uuid;

mod archive;
mod batches;
mod connect;
mod consumers;
mod contracts;
#[path = "../crashed_writer.rs"]
mod crashed_writer;
mod deadlines;
mod denials;
mod ensemble_changes;
mod events;
mod ledger_writers;
mod ledgers;
mod log_names;
mod logs;
mod many_logs;
#[path = "../metric_names.rs"]
mod metric_names;
mod metrics;
mod push_stream;
mod readers;
mod retention;
mod roles;
mod runtimes;
mod settings;
mod spans;
mod successors;
mod tail;
mod watches;
mod writers;

/// The longest time that an awaited event may take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster and connects a client.
async fn start(bookies: usize) -> (Cluster, Client) {
    let cluster = Cluster::start(bookies).await.unwrap();
    let client = cluster.client().await.unwrap();
    (cluster, client)
}

/// Connects a client whose calls fail after about a second without servers.
async fn impatient(cluster: &Cluster) -> Client {
    let mut config = cluster.config();
    let deadlines = &mut config.deadlines;
    [deadlines.metastore, deadlines.add, deadlines.quorum, deadlines.close] =
        [Duration::from_secs(2); 4];
    retry(|| Client::connect(config.clone())).await
}

/// Repeats a call while its error is retryable.
async fn retry<T, F: Future<Output = Result<T, inkfast::Error>>>(call: impl Fn() -> F) -> T {
    let calls = async {
        loop {
            match call().await {
                Err(error) if error.is_retryable() => {}
                done => return done.unwrap(),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, calls).await.unwrap()
}

/// Appends records one by one.
async fn append(writer: &LogWriter, count: usize) {
    for _ in 0..count {
        writer.append("record").await.unwrap().await.unwrap();
    }
}

/// Returns the positions of all records of a stream.
async fn positions(records: Records) -> Vec<u64> {
    let positions = records.map_ok(|record| record.position).try_collect();
    tokio::time::timeout(TIMEOUT, positions).await.unwrap().unwrap()
}

/// Connects to the cluster's metastore, as a client of another release does.
fn metastore(cluster: &Cluster) -> RemoteMetastore {
    let identity = Identity::load(cluster.dir(), Role::Admin, None).unwrap();
    let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
    let addresses = cluster.metastore_addresses().map(|address| address.to_string()).collect();
    RemoteMetastore::new(&endpoint, addresses, DEFAULT_TIMEOUT)
}

/// Reads the payloads of all confirmed entries.
async fn payloads(reader: &LedgerReader) -> Vec<Bytes> {
    let Some(last) = reader.last_add_confirmed().await.unwrap() else { return Vec::new() };
    let entries = reader.read(EntryId::FIRST..=last);
    entries.map_ok(|entry| entry.payload()).try_collect().await.unwrap()
}
