//! Rebuilds the ledger and bookie metadata of a lost metastore from the data on the bookies.

use std::collections::BTreeMap;

use inkfast_metastore::Transaction;
use inkfast_metastore::state::{Operation, RowsMut, StateError};
use inkfast_protocol::messages::Holding;
use inkfast_protocol::rebuild::rebuild;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use crate::ledgers::namespace_key;
use crate::restored::{apply, state_error};
use crate::{Cookie, Key};

/// What the bookies of a cluster have.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The bookies, each with the name in its certificate.
    bookies: BTreeMap<BookieId, String>,
    ledgers: BTreeMap<LedgerId, BTreeMap<BookieId, Holding>>,
}

/// The ledgers that an [`Inventory`] has made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// All of them are in recovery.
    pub ledgers: Vec<LedgerMetadata>,
    /// Ledgers with entries that cannot be rebuilt: no bookie that is left got them from their writers.
    pub unknown: Vec<LedgerId>,
}

impl Inventory {
    /// Adds a bookie, with the name in its certificate and everything that it has.
    pub fn add(&mut self, bookie: BookieId, name: String, holdings: Vec<Holding>) {
        self.bookies.insert(bookie, name);
        for holding in holdings {
            if let Some(ledger) = LedgerId::new(holding.ledger) {
                self.ledgers.entry(ledger).or_default().insert(bookie, holding);
            }
        }
    }

    /// Reconstructs the metadata of all ledgers that have entries and were not deleted.
    pub fn rebuild(&self) -> Rebuilt {
        let mut rebuilt = Rebuilt::default();
        for (ledger, holdings) in &self.ledgers {
            let is_deleted = holdings.values().any(|holding| holding.deleted);
            if is_deleted || holdings.values().all(|holding| holding.last.is_none()) {
                continue;
            }
            match rebuild(*ledger, holdings) {
                Some(metadata) => rebuilt.ledgers.push(metadata),
                None => rebuilt.unknown.push(*ledger),
            }
        }
        rebuilt
    }

    /// Writes bookies and ledgers to the state of a new metastore.
    pub fn write(&self, rebuilt: &Rebuilt, rows: &mut impl RowsMut) -> Result<(), StateError> {
        let mut bookies = self.bookies.clone();
        for metadata in &rebuilt.ledgers {
            let id = metadata.ledger;
            let mut transaction = Transaction::new()
                .create(Key::Ledger(id), metadata.encode().map_err(state_error)?)
                .put(namespace_key(metadata), Vec::new());
            for bookie in metadata.bookies() {
                transaction = transaction.put(Key::Holding(bookie, id), Vec::new());
                // One that is lost must be known, so that its ledgers are repaired.
                bookies.entry(bookie).or_insert_with(|| "lost".to_owned());
            }
            apply(rows, Operation::Commit(transaction))?;
        }
        for (bookie, name) in bookies {
            let cookie = Cookie { name, formatted_at_ms: 0 }.encode_to_vec();
            apply(rows, Operation::Commit(Transaction::new().put(Key::Cookie(bookie), cookie)))?;
        }
        Ok(())
    }
}
