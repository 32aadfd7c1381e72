//! Makes a gap in a log, for the tests of the examples.

use inkfast::Client;
use inkfast::ledger::{LedgerId, LedgerMetadata};
use inkfast_metastore::{DEFAULT_TIMEOUT, Metastore, RemoteMetastore, Transaction};
use inkfast_testing::Cluster;
use inkfast_wire::Endpoint;
use uuid::Uuid;

/// Deletes the ledger of a segment, which the metastore permits only once it no longer belongs to a log.
pub(crate) async fn lose(cluster: &Cluster, ledger: LedgerId) {
    let config = cluster.admin_config();
    let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
    let metastore = RemoteMetastore::new(&endpoint, config.metastore.clone(), DEFAULT_TIMEOUT);
    let admin = Client::connect(config).await.unwrap();
    let metadata = LedgerMetadata { log: None, ..admin.ledger_metadata(ledger).await.unwrap() };
    let key = format!("ledgers/{:016}", ledger.get());
    let detach = Transaction::new().put(key, metadata.encode().unwrap());
    metastore.commit(detach).await.unwrap();
    admin.delete_ledger(ledger).await.unwrap();
}
