//! The client library against a cluster in this process, with real sockets and files.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use inkfast::{Client, EntryId, LedgerReader};
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_testing::Cluster;
use inkfast_wire::{Endpoint, Identity, Net, Role};
use uuid::Uuid;

mod connect;
mod consumers;
mod deadlines;
mod denials;
mod ensemble_changes;
mod ledgers;
mod log_names;
mod logs;
#[path = "../metric_names.rs"]
mod metric_names;
mod metrics;
mod push_stream;
mod retention;
mod roles;
mod runtimes;
mod spans;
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
