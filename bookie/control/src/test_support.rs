//! Bookies and ledgers for tests.

use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Replication, WriterId};
use uuid::Uuid;

pub(crate) const fn bookie(number: usize) -> BookieId {
    BookieId(Uuid::from_u128(number as u128))
}

/// Returns the metadata of an open ledger on bookie 1.
pub(crate) fn open_ledger(ledger: LedgerId) -> LedgerMetadata {
    let replication = Replication::new(1, 1, 1).unwrap();
    LedgerMetadata::new(ledger, WriterId(Uuid::from_u128(2)), replication, vec![bookie(1)])
}
