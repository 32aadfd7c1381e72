//! Writes a planned catalog to the state of a new metastore.

use std::mem;

use bytes::Bytes;
use inkfast_metastore::Transaction;
use inkfast_metastore::limits::{
    OPERATION_BYTES, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX,
};
use inkfast_metastore::state::{Operation, RowsMut, StateError};
use inkfast_protocol::LedgerMetadata;

use super::{apply, begin_generation, state_error};
use crate::Key;
use crate::mirror::Snapshot;

/// Puts keys, as many in each transaction as fit.
struct Batches<'a, R> {
    rows: &'a mut R,
    transaction: Transaction,
    bytes: usize,
}

/// Writes the keys of a snapshot and some ledgers, and fences all earlier writers.
pub fn write(
    snapshot: Snapshot,
    ledgers: impl Iterator<Item = LedgerMetadata>,
    rows: &mut impl RowsMut,
) -> Result<(), StateError> {
    let mut batches = Batches { rows, transaction: Transaction::new(), bytes: 0 };
    for (key, value) in snapshot.keys {
        batches.put(key, value)?;
    }

    for metadata in ledgers {
        // The replica keys come first, because one that is newer than its ledger's metadata would count as evidence
        // that the replica is complete.
        for bookie in metadata.bookies() {
            batches.put(Key::Replica(bookie, metadata.ledger).into(), Bytes::new())?;
        }
        batches.put(Key::namespace_of(&metadata).into(), Bytes::new())?;
        batches
            .put(Key::Ledger(metadata.ledger).into(), metadata.encode().map_err(state_error)?)?;
    }
    batches.flush()?;

    // This records the first new ledger id. Bookies refuse the writers of all lower ids.
    begin_generation(rows)
}

impl<R: RowsMut> Batches<'_, R> {
    /// Adds a key to the pending transaction. Commits that first if the key would take it over a limit.
    fn put(&mut self, key: String, value: Bytes) -> Result<(), StateError> {
        let put_bytes = key.len() + value.len() + OPERATION_BYTES;
        let has_max_operations = self.transaction.writes.len() == TRANSACTION_OPERATIONS_MAX;
        if has_max_operations || self.bytes + put_bytes > TRANSACTION_BYTES_MAX {
            self.flush()?;
        }

        self.transaction = mem::take(&mut self.transaction).put(key, value);
        self.bytes += put_bytes;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StateError> {
        self.bytes = 0;
        apply(self.rows, Operation::Commit(mem::take(&mut self.transaction))).map(drop)
    }
}
