//! Ledgers for tests.

use inkfast_protocol::{
    BookieId, LedgerId, LedgerMetadata, Replication, VersionedLedger, WriterId,
};
use uuid::Uuid;

use inkfast_catalog::Catalog;

/// Creates an open ledger on one bookie.
pub(crate) async fn create_ledger(catalog: &Catalog) -> VersionedLedger {
    let value = open_ledger(catalog.next_ledger_id().await.unwrap());
    VersionedLedger { version: catalog.create(&value).await.unwrap().unwrap(), value }
}

/// Returns the metadata of an open ledger on one bookie.
pub(crate) fn open_ledger(ledger: LedgerId) -> LedgerMetadata {
    let ensemble = vec![BookieId(Uuid::from_u128(1))];
    let replication = Replication::new(1, 1, 1).unwrap();
    LedgerMetadata::new(ledger, WriterId(Uuid::from_u128(2)), replication, ensemble)
}
