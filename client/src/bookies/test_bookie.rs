//! A one-bookie cluster for tests, with responses that the test controls.

use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::{Catalog, Registration};
use inkfast_metastore::{MemoryMetastore, Metastore as _};
use inkfast_protocol::BookieId;
use inkfast_wire::{
    CertificateAuthority, Endpoint, Identity, Net, Role, ServerConfig, Service, serve,
};
use tempfile::TempDir;
use uuid::Uuid;

use crate::bookies::Bookies;
use crate::{Budgets, Deadlines};

/// The id of the bookie.
pub(crate) const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));

/// Longer than any test takes.
const LEASE: Duration = Duration::from_secs(60);

/// Starts a service as the only bookie of a cluster. Returns the client's side.
pub(crate) async fn start(
    service: impl Service,
    deadlines: Deadlines,
    budgets: Budgets,
) -> (Bookies, Catalog) {
    let dir = TempDir::new().unwrap();
    let authority = CertificateAuthority::open_or_create(dir.path(), "main").unwrap();
    let identity = |role| {
        authority.issue(role, None).unwrap();
        Identity::load(dir.path(), role, None).unwrap()
    };
    let store = Arc::new(MemoryMetastore::new());
    let cluster = store.cluster().await.unwrap();
    let server = ServerConfig {
        listen: "127.0.0.1:0".to_owned(),
        instance: BOOKIE.0,
        cluster,
        reset_key: [5; 64],
        roles: &[Role::Client],
    };
    let server = Endpoint::server(&Net::Os, &identity(Role::Bookie), server).await.unwrap();
    let addresses = vec![server.local_addr().to_string()];
    // It ends with the test's runtime.
    tokio::spawn(serve(server, service));

    let catalog = Catalog::new(store.clone());
    let lease = store.grant_lease(LEASE).await.unwrap();
    let registration = Registration { addresses, ..Registration::default() };
    catalog.register(BOOKIE, &registration, lease).await.unwrap();
    let client =
        Endpoint::client(&Net::Os, &identity(Role::Client), Uuid::new_v4(), Some(cluster)).unwrap();
    (Bookies::new(client, catalog.clone(), deadlines, budgets), catalog)
}
