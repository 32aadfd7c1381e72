//! Decides when a bookie may erase its entries of a ledger that still exists.
//!
//! A *holder* of a ledger is a bookie that has a replica of it.

use std::collections::BTreeSet;

use futures::future::{try_join, try_join_all};
use inkfast_metastore::Transaction;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, VersionedLedger};

use crate::incomplete::ReplicaRecord;
use crate::ledgers::replacement;
use crate::moves::Intent;
use crate::store::{at, store_version};
use crate::{Catalog, CatalogError, Key};

/// What a bookie does with its entries of a ledger.
pub enum Verdict {
    /// The ledger names the bookie, or has lost entries that the bookie may have. Or it was deleted, and garbage
    /// collection takes its entries.
    Keep,
    /// The entries may still be needed, so the bookie asks again later.
    Wait,
    /// The bookie may erase the entries after a [confirmation](Catalog::confirm_erasure).
    Erase(Erasure),
}

/// The reads from which an erasure was decided.
pub struct Erasure {
    /// The ledger's metadata.
    pub ledger: Box<LedgerMetadata>,
    confirmation: Transaction,
}

impl Catalog {
    /// Decides whether a bookie may erase its entries of a ledger. An erasure comes with a transaction that is
    /// conditional on everything that was read: the ledger, its intent and the records of its replicas.
    pub async fn judge_erasure(
        &self,
        bookie: BookieId,
        id: LedgerId,
    ) -> Result<Verdict, CatalogError> {
        let (ledger, intent) = try_join(self.existing_ledger(id), self.intent(id)).await?;
        let Some(ledger) = ledger else { return Ok(Verdict::Keep) };
        if ledger.value.bookies().contains(&bookie) {
            return Ok(Verdict::Keep);
        }
        // This bookie may have the only replica of entries that count as lost.
        if !ledger.value.lost_entries().is_empty() {
            return Ok(Verdict::Keep);
        }

        let holders = ledger.value.bookies();
        let records =
            try_join_all(holders.iter().map(|holder| self.replica_record(*holder, id))).await?;
        if !is_spare(bookie, &ledger, intent.as_ref().map(|it| &it.value), &records) {
            return Ok(Verdict::Wait);
        }

        // The ledger gets a new version, because a recovery writes entries to a spare bookie without an intent. It
        // names that bookie only if the ledger has not changed since it began.
        let mut confirmation = replacement(&ledger, &ledger.value, &BTreeSet::new())?;
        let records_unchanged = holders.into_iter().zip(records).map(|(holder, record)| {
            at(Key::Replica(holder, id), record.map(|it| store_version(it.version)))
        });
        confirmation.conditions.extend(records_unchanged);
        confirmation
            .conditions
            .push(at(Key::Intent(id), intent.map(|it| store_version(it.version))));
        Ok(Verdict::Erase(Erasure { ledger: Box::new(ledger.value), confirmation }))
    }

    /// Returns whether all reads of an erasure still hold at one revision. From before this call until the entries
    /// are erased, the bookie must neither pull the ledger nor accept new copies of it.
    pub async fn confirm_erasure(&self, erasure: &Erasure) -> Result<bool, CatalogError> {
        Ok(self.try_commit(erasure.confirmation.clone()).await?.is_some())
    }
}

/// Returns whether the entries on a bookie outside a ledger's ensembles are spare: no move has it as its target, and
/// every bookie of the ledger has verified its replica.
///
/// `known` is the ledger, and `records` has the record of the replica on each of its bookies, or `None` if it is
/// absent.
fn is_spare(
    bookie: BookieId,
    known: &VersionedLedger,
    intent: Option<&Intent>,
    records: &[Option<ReplicaRecord>],
) -> bool {
    let holders = known.value.bookies();
    assert!(!holders.contains(&bookie) && holders.len() == records.len(), "the reads do not match");
    !intent.is_some_and(|intent| intent.has_target(bookie))
        && records.iter().all(|record| record.is_some_and(|it| it.proves(known)))
}
