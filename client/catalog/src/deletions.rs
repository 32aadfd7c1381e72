//! The records of deleted ledgers. A bookie looks up those of its own ledgers. A record is later
//! [folded](crate::deleted_ids) into the deleted ids.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use inkfast_metastore::{KeyValue, Version};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, WriterId};

use crate::value::Value;
use crate::{Catalog, CatalogError, Key};

/// A ledger that has a deletion record, or is among the deleted ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedLedger {
    /// The ledger.
    pub ledger: LedgerId,
    /// The version of the record, or else of the block of ids.
    pub version: Version,
    /// The record; none if it was folded.
    pub record: Option<DeletionRecord>,
}

/// What the record of a deletion says about its ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionRecord {
    /// The bookies of the ledger's ensembles when it was deleted. Others may have entries too.
    pub bookies: BTreeSet<BookieId>,
    /// The ledger's writer.
    pub writer: WriterId,
}

impl DeletedLedger {
    /// Decodes the record of a deletion, whose value is the metadata of the deleted ledger.
    fn parse(ledger: LedgerId, stored: &KeyValue) -> Result<Self, CatalogError> {
        let metadata = LedgerMetadata::of(stored)?;
        let record = DeletionRecord { bookies: metadata.bookies(), writer: metadata.writer };
        Ok(Self { ledger, version: stored.version, record: Some(record) })
    }
}

impl Catalog {
    /// Returns those of some ledgers that have a deletion record, or are among the deleted ids. The reads share their
    /// requests.
    pub async fn deletions_among(
        &self,
        ledgers: &[LedgerId],
    ) -> Result<Vec<DeletedLedger>, CatalogError> {
        let keys = Vec::from_iter(ledgers.iter().map(|ledger| Key::Deleted(*ledger).to_string()));
        let records = try_join_all(keys.iter().map(|key| self.store.get(key))).await?;
        let mut deleted = Vec::new();
        let mut without_record = Vec::new();
        for (&ledger, record) in ledgers.iter().zip(records) {
            match record {
                Some(record) => deleted.push(DeletedLedger::parse(ledger, &record)?),
                None => without_record.push(ledger),
            }
        }

        // We read the ids last, and so also find a record that was folded meanwhile.
        for (ledger, version) in self.deleted_ids_among(&without_record).await? {
            deleted.push(DeletedLedger { ledger, version, record: None });
        }
        Ok(deleted)
    }

    /// Returns which of some ledgers are certainly deleted: at one moment the record of the deletion was unchanged, and
    /// the ledger had no metadata. Logs a ledger that has both. Only a restore can list a deleted ledger again.
    pub async fn confirm_deletions(
        &self,
        deleted: &[DeletedLedger],
    ) -> Result<Vec<LedgerId>, CatalogError> {
        let confirmed = try_join_all(deleted.iter().map(|it| self.confirm_deletion(it))).await?;
        Ok(confirmed.into_iter().flatten().collect())
    }

    /// Suppose that the caller has read the record in version 7, and we find no metadata at revision 9. If the record
    /// still has version 7 afterwards, it also had it at revision 9. Unlike a transaction, this writes nothing to the
    /// metastore's log. A deleted id needs no second read, because ids are only ever added.
    async fn confirm_deletion(
        &self,
        deleted: &DeletedLedger,
    ) -> Result<Option<LedgerId>, CatalogError> {
        let ledger = deleted.ledger;
        let listed = Key::Ledger(ledger).to_string();
        let record = Key::Deleted(ledger).to_string();
        if self.store.get(&listed).await?.is_some() {
            if deleted.record.is_some() {
                tracing::error!(
                    %ledger, record, listed,
                    "ledger is listed and has a deletion record: keeping its entries; delete the \
                     ledger, or the wrong record"
                );
            } else {
                tracing::warn!(%ledger, "ledger is listed and was deleted earlier: keeping its entries");
            }
            return Ok(None);
        }
        if deleted.record.is_some()
            && self.store.get(&record).await?.map(|found| found.version) != Some(deleted.version)
        {
            tracing::warn!(%ledger, record, "deletion record changed: keeping the entries");
            return Ok(None);
        }
        Ok(Some(ledger))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::{MemoryMetastore, Metastore, Transaction};

    use super::*;
    use crate::test_ledger::create_ledger;

    #[tokio::test]
    async fn only_a_ledger_with_a_deletion_record_and_without_metadata_is_certainly_deleted() {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        let mut ledgers = Vec::new();
        for _ in 0..4 {
            ledgers.push(create_ledger(&catalog).await.value.ledger);
        }
        for deleted in &ledgers[..2] {
            catalog.delete(*deleted).await.unwrap();
        }
        let listed = store.get(&Key::Ledger(ledgers[2]).to_string()).await.unwrap().unwrap();
        let wrong = Transaction::new().put(Key::Deleted(ledgers[2]), listed.value);
        store.commit(wrong).await.unwrap();

        let deleted = catalog.deletions_among(&ledgers).await.unwrap();
        assert_eq!(deleted.len(), 3);
        assert_eq!(catalog.confirm_deletions(&deleted).await.unwrap(), ledgers[..2]);
        store.commit(Transaction::new().delete(Key::Deleted(ledgers[0]))).await.unwrap();
        assert_eq!(catalog.confirm_deletions(&deleted).await.unwrap(), ledgers[1..2]);
        assert_eq!(catalog.confirm_deletions(&[]).await.unwrap(), []);
    }
}
