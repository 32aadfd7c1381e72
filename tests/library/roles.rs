//! What each role may do to a cluster. A client and its bookies do their work in all other tests.

use std::sync::Arc;

use inkfast::ledger::{BookieId, CreateOptions};
use inkfast::{Config, Error, Replication};
use inkfast_catalog::repair::RepairSettings;
use inkfast_catalog::{Catalog, Registration};
use inkfast_metastore::{Metastore, RemoteMetastore, Scan, Transaction};
use inkfast_testing::Cluster;
use inkfast_wire::{CertificateAuthority, Endpoint, Identity, Net, Role};
use uuid::Uuid;

use crate::{metastore, start};

/// Connects to the metastore with a certificate.
fn connect(cluster: &Cluster, role: Role, name: Option<&str>) -> Arc<RemoteMetastore> {
    let authority = CertificateAuthority::open_or_create(cluster.dir(), "inkfast").unwrap();
    authority.issue(role, name).unwrap();
    let identity = Identity::load(cluster.dir(), role, name).unwrap();
    let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
    let Config { metastore, deadlines, .. } = cluster.config();
    Arc::new(RemoteMetastore::new(&endpoint, metastore, deadlines.metastore))
}

fn assert_refused<T, E: ToString>(answer: Result<T, E>, words: &str) {
    let error = answer.err().expect("it is refused").to_string();
    assert!(error.contains(words), "{error}");
}

#[tokio::test]
async fn a_client_changes_only_logs_and_ledgers() {
    let (cluster, _) = start(1).await;
    let (bookie, _) = cluster.bookies().next().unwrap();
    let store = connect(&cluster, Role::Client, None);
    let catalog = Catalog::new(store.clone());
    let registered = store.scan(Scan::new("registrations/")).await.unwrap().entries.remove(0);
    let only_admins = "only the role admin may";

    assert_refused(store.commit(Transaction::new().put("any", "")).await, only_admins);
    let foreign = Transaction::new().delete(registered.key);
    assert_refused(store.commit(foreign).await, "only the role bookie or admin may delete");
    assert_refused(store.end_lease(registered.lease.unwrap()).await, "another certificate");
    assert_refused(store.next_sequence("numbers", 1).await, only_admins);
    assert_refused(catalog.set_drained(bookie, true).await, only_admins);
    assert_refused(catalog.set_read_only(bookie, true).await, only_admins);
    assert_refused(catalog.set_repair_settings(&RepairSettings::default()).await, only_admins);
    assert_refused(catalog.remove_bookie(bookie).await, "or admin may");
    let backup = async { store.backup().await?.next().await };
    assert_refused(backup.await, only_admins);

    let operator = Catalog::new(Arc::new(metastore(&cluster)));
    operator.set_drained(bookie, true).await.unwrap();
    assert!(catalog.roster().await.unwrap().bookies[&bookie].is_drained);
    cluster.stop().await;
}

/// Registers a bookie at the same addresses, with another process or certificate.
async fn register(
    store: &Arc<RemoteMetastore>,
    bookie: BookieId,
    change: impl FnOnce(Registration) -> Registration,
) -> Result<(), Error> {
    let catalog = Catalog::new(store.clone());
    let found = catalog.registration(bookie).await?.expect("it is registered");
    let lease = store.grant_lease(crate::TIMEOUT).await?;
    Ok(catalog.register(bookie, &change(found), lease).await?)
}

#[tokio::test]
async fn a_bookie_cannot_pose_as_another_one() {
    let (cluster, _) = start(1).await;
    let (bookie, _) = cluster.bookies().next().unwrap();
    let other = connect(&cluster, Role::Bookie, Some("other"));
    let advice = format!("`inkfast bookie accept {bookie} other`");
    assert_refused(register(&other, bookie, |found| found).await, &advice);

    let operator = Catalog::new(Arc::new(metastore(&cluster)));
    operator.accept_certificate(bookie, "other").await.unwrap();
    let renamed = |found| Registration { certificate: Some("other".into()), ..found };
    register(&other, bookie, renamed).await.unwrap();
    let same_name = connect(&cluster, Role::Bookie, None);
    assert_refused(register(&same_name, bookie, |found| found).await, "accept");
    cluster.stop().await;
}

#[tokio::test]
async fn a_client_refuses_a_bookie_with_another_certificate_than_the_registered_one() {
    let (cluster, client) = start(1).await;
    let (bookie, _) = cluster.bookies().next().unwrap();
    let one = Replication::new(1, 1, 1).unwrap();
    let options = CreateOptions::default().with_replication(one);
    let writer = client.create_ledger(options).await.unwrap();
    writer.append("entry").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    let read = async || {
        let mut config = cluster.config();
        config.deadlines.quorum = std::time::Duration::from_secs(1);
        let client = inkfast::Client::connect(config).await.unwrap();
        let reader = client.open_ledger(writer.id()).await?;
        reader.read(..).next().await.expect("an entry").map(|entry| entry.payload())
    };
    assert_eq!(read().await.unwrap(), "entry");

    // The process is the same, so the bookie does not register again.
    let operator = Arc::new(metastore(&cluster));
    let renamed = |found| Registration { certificate: Some("other".into()), ..found };
    register(&operator, bookie, renamed).await.unwrap();
    assert_refused(read().await, "the bookie registered with 'other'");
    cluster.stop().await;
}
