use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use inkfast::{Budgets, Client, Deadlines, Error};
use inkfast_catalog::{Catalog, Registration};
use inkfast_metastore::{MemoryMetastore, Metastore};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::messages::kind;
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerMetadata, Refusal, Replication};
use inkfast_wire::{
    CertificateAuthority, Endpoint, Frame, Identity, Net, Peer, Role, ServerConfig, Service,
    Stream, serve,
};
use tempfile::TempDir;
use tokio::time::timeout;
use uuid::Uuid;

use super::Mover;
use super::transfer::Transfer;
use crate::test_support::{bookie, open_ledger};

const PATIENCE: Duration = Duration::from_secs(30);

/// Starts a service as the only bookie of a cluster, and creates an open ledger on it.
async fn start(service: impl Service) -> (Client, VersionedLedger) {
    let dir = TempDir::new().unwrap();
    let ca = CertificateAuthority::open_or_create(dir.path(), "main").unwrap();
    ca.issue(Role::Bookie, None).unwrap();
    let identity = Identity::load(dir.path(), Role::Bookie, None).unwrap();
    let store = Arc::new(MemoryMetastore::new());
    let config = ServerConfig {
        listen: "127.0.0.1:0".to_owned(),
        instance: bookie(1).0,
        cluster: store.cluster().await.unwrap(),
        reset_key: [5; 64],
        roles: &[Role::Bookie],
    };
    let server = Endpoint::server(&Net::Os, &identity, config).await.unwrap();
    let addresses = vec![server.local_addr().to_string()];
    tokio::spawn(serve(server, service));
    let lease = store.grant_lease(2 * PATIENCE).await.unwrap();
    let catalog = Catalog::new(store);
    let registration = Registration { addresses, ..Registration::default() };
    catalog.register(bookie(1), &registration, lease).await.unwrap();
    let value = open_ledger(catalog.next_ledger_id().await.unwrap());
    let ledger = VersionedLedger { version: catalog.create(&value).await.unwrap().unwrap(), value };
    let mut deadlines = Deadlines::default();
    (deadlines.quorum, deadlines.add) = (2 * PATIENCE, 2 * PATIENCE);
    let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
    (Client::new(endpoint, catalog, String::new(), deadlines, Budgets::default()), ledger)
}

/// Refuses all reads for now, and leaves copies unanswered.
#[derive(Clone)]
struct BusyBookie;

impl Service for BusyBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::READ {
                let refusal = Refusal::Unknown("busy".into()).to_message();
                stream.sender.send(&Frame::message(kind::REFUSED, &refusal)).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_repair_does_not_wait_for_an_entry_without_a_copy() {
    let (client, ledger) = start(BusyBookie).await;
    let mover = Mover::new(&client);
    let repair = mover.fetch(&ledger, 0, bookie(1), EntryId::FIRST..=EntryId::FIRST);
    let repaired = timeout(PATIENCE, repair).await.expect("others can be repaired");
    assert!(matches!(repaired, Err(Error::Unreadable { .. })), "{repaired:?}");
}

#[tokio::test]
async fn a_bookie_gets_the_entries_of_its_place_only() {
    let (client, VersionedLedger { value: metadata, .. }) = start(BusyBookie).await;
    // Each entry has one copy, on one of two bookies in turn.
    let replication = Replication::new(2, 1, 1).unwrap();
    let metadata = LedgerMetadata { replication, ..metadata };
    let second_place = BTreeMap::from([(1, bookie(1))]);
    let mut transfer = Transfer::new(client.bookies(), &metadata, &second_place);
    let is_due = [0, 1, 2, 3].map(|id| {
        let header = EntryHeader {
            ledger: metadata.ledger,
            entry: EntryId::new(id),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        transfer.send(&Entry::encode(header, b""))
    });
    assert_eq!(is_due, [false, true, false, true]);
}
