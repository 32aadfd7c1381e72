//! A bookie enters a closed ledger only by its intent. It erases a replica of a live ledger only while every bookie that
//! the metadata names has verified its own.
//!
//! The metastore's guard checks both, because it sees each transaction together with the state that it applies to.

use inkfast_catalog::Key;
use inkfast_metastore::guard::ReadKey;
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Condition, Transaction, Write};
use inkfast_protocol::LedgerMetadata;

/// Checks a transaction that the guard permits. A violation ends the metastore's process.
pub(crate) fn check(transaction: &Transaction, read: &ReadKey<'_>) -> Result<(), StateError> {
    for condition in &transaction.conditions {
        let expected = match condition {
            Condition::At { version, .. } => Some(*version),
            _ => None,
        };
        if read(condition.key())?.map(|found| found.version) != expected {
            return Ok(());
        }
    }
    for write in &transaction.writes {
        let Write::Put { key, value, .. } = write else { continue };
        let (Some(Key::Ledger(id)), Some(found)) = (Key::parse(key), read(key)?) else { continue };
        let [Ok(before), Ok(after)] = [&found.value, value].map(|it| LedgerMetadata::decode(it))
        else {
            continue;
        };
        if before.entry_count().is_none() {
            continue;
        }
        let intent = read(&Key::Intent(id).to_string())?.map(|it| it.value).unwrap_or_default();
        for new in after.bookies().difference(&before.bookies()) {
            let is_target = intent.windows(16).any(|id| id == new.0.as_bytes());
            assert!(is_target, "bookie {new} enters ledger {id} without an intent");
        }
        // A bookie writes the metadata unchanged before it erases its entries.
        for holder in before.bookies().into_iter().filter(|_| before == after) {
            let record = read(&Key::Replica(holder, id).to_string())?;
            let is_verified =
                record.is_some_and(|it| it.value.is_empty() && it.version > found.version);
            assert!(
                is_verified,
                "a replica of ledger {id} is erased, and {holder} has not verified its own"
            );
        }
    }
    Ok(())
}
