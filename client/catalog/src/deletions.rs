//! The records of deleted ledgers. A bookie looks up those of its own ledgers, and a record is needed until every bookie
//! has collected the ledger.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use futures::stream::TryStreamExt;
use inkfast_metastore::{KeyValue, Transaction, Version};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, WriterId};

use crate::mirror::MirrorBatch;
use crate::store::{bookie_in, ledger_in};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind};

/// How many records one transaction removes.
const RECORDS_MAX: usize = 256;

/// The record that a ledger was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedLedger {
    /// The ledger.
    pub ledger: LedgerId,
    /// The version of the record.
    pub version: Version,
    /// The bookies of the ledger's ensembles when it was deleted. Others may have entries too.
    pub bookies: BTreeSet<BookieId>,
    /// The ledger's writer.
    pub writer: WriterId,
}

impl DeletedLedger {
    /// Decodes the record of a deletion, whose value is the metadata of the deleted ledger.
    fn parse(record: &KeyValue) -> Result<Self, CatalogError> {
        let metadata = LedgerMetadata::of(record)?;
        Ok(Self {
            ledger: ledger_in(&record.key)?,
            version: record.version,
            bookies: metadata.bookies(),
            writer: metadata.writer,
        })
    }
}

impl MirrorBatch {
    /// Brings a set up to this batch: the ledgers whose deletion records name a bookie.
    pub fn advance_deletions(&self, bookie: BookieId, deleted: &mut BTreeSet<LedgerId>) {
        for row in self.rows.iter().filter(|row| row.key.starts_with(Kind::Deleted.prefix())) {
            let Ok(ledger) = ledger_in(&row.key) else { continue };
            let record = row.value.as_ref().and_then(|value| LedgerMetadata::decode(value).ok());
            if record.is_some_and(|metadata| metadata.bookies().contains(&bookie)) {
                deleted.insert(ledger);
            } else {
                deleted.remove(&ledger);
            }
        }
    }
}

impl Catalog {
    /// Returns the deletion records of those of some ledgers that have one. The reads share their requests.
    pub async fn deletions_among(
        &self,
        ledgers: &[LedgerId],
    ) -> Result<Vec<DeletedLedger>, CatalogError> {
        let keys = Vec::from_iter(ledgers.iter().map(|ledger| Key::Deleted(*ledger).to_string()));
        let records = try_join_all(keys.iter().map(|key| self.store.get(key))).await?;
        records.iter().flatten().map(DeletedLedger::parse).collect()
    }

    /// Returns which of some ledgers are certainly deleted: at one moment the record of the deletion was unchanged, and
    /// the ledger had no metadata. Logs an error for a ledger that has both, since one of the two keys is wrong.
    pub async fn confirm_deletions(
        &self,
        deleted: &[DeletedLedger],
    ) -> Result<Vec<LedgerId>, CatalogError> {
        let confirmed = try_join_all(deleted.iter().map(|it| self.confirm_deletion(it))).await?;
        Ok(confirmed.into_iter().flatten().collect())
    }

    /// Suppose that the caller has read the record in version 7, and we find no metadata at revision 9. If the record
    /// still has version 7 afterwards, it also had it at revision 9. Unlike a transaction, this writes nothing to the
    /// metastore's log.
    async fn confirm_deletion(
        &self,
        deleted: &DeletedLedger,
    ) -> Result<Option<LedgerId>, CatalogError> {
        let ledger = deleted.ledger;
        let listed = Key::Ledger(ledger).to_string();
        let record = Key::Deleted(ledger).to_string();
        if self.store.get(&listed).await?.is_some() {
            tracing::error!(
                %ledger, record, listed,
                "ledger is listed and has a deletion record: keeping its entries; delete the \
                 ledger, or the wrong record"
            );
            return Ok(None);
        }
        if self.store.get(&record).await?.map(|found| found.version) != Some(deleted.version) {
            tracing::warn!(%ledger, record, "deletion record changed: keeping the entries");
            return Ok(None);
        }
        Ok(Some(ledger))
    }

    /// Notes that a bookie has nothing left of the ledgers whose deletion records have at most this
    /// version.
    pub async fn set_collected(&self, bookie: BookieId, upto: Version) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::Collected(bookie), encode_number(upto.get())))
            .await?;
        Ok(())
    }

    /// Returns the version up to which every bookie, running or not, has collected the deleted ledgers.
    ///
    /// A bookie has *collected* a deleted ledger once it stores nothing of it. If two bookies have collected up to the
    /// versions 40 and 55, the result is 40. It is none if a bookie has reported nothing, and may need every record.
    pub async fn collected_by_all(&self) -> Result<Option<Version>, CatalogError> {
        let mut reported = BTreeMap::new();
        for found in self.all_under(Kind::Collected.prefix()).await?.0 {
            reported.insert(bookie_in(&found.key)?, Version::new(u64::of(&found)?));
        }
        let bookies = self.bookies().await?;
        // `None` is less than any version.
        Ok(bookies.iter().map(|bookie| reported.get(bookie).copied()).min().flatten())
    }

    /// Removes the deletion records up to a version that was [collected by all](Self::collected_by_all). Returns how
    /// many.
    pub async fn remove_deletions(&self, upto: Version) -> Result<usize, CatalogError> {
        let mut pages = self.pages(Kind::Deleted.prefix());
        let mut removed_count = 0;
        while let Some(mut page) = pages.try_next().await? {
            page.entries.retain(|deleted| deleted.version <= upto);
            for records in page.entries.chunks(RECORDS_MAX) {
                let mut transaction = Transaction::new();
                for record in records {
                    transaction = transaction.delete(record.key.clone());
                }
                self.commit(transaction).await?;
                removed_count += records.len();
            }
        }
        Ok(removed_count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::{MemoryMetastore, Metastore};
    use uuid::Uuid;

    use super::*;
    use crate::Cookie;
    use crate::test_ledger::create_ledger;

    #[tokio::test]
    async fn a_record_goes_when_the_last_bookie_has_collected_it() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let bookies = [1, 2].map(|number| BookieId(Uuid::from_u128(number)));
        for bookie in bookies {
            catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
        }
        let mut ledgers = Vec::new();
        for _ in 0..2 {
            let ledger = create_ledger(&catalog).await.value.ledger;
            catalog.delete(ledger).await.unwrap();
            ledgers.push(ledger);
        }
        let deleted = catalog.deletions_among(&ledgers).await.unwrap();
        catalog.set_collected(bookies[0], deleted[1].version).await.unwrap();
        assert_eq!(catalog.collected_by_all().await.unwrap(), None);
        catalog.set_collected(bookies[1], deleted[0].version).await.unwrap();
        assert_eq!(catalog.collected_by_all().await.unwrap(), Some(deleted[0].version));
        assert_eq!(catalog.remove_deletions(deleted[0].version).await.unwrap(), 1);
        assert_eq!(catalog.deletions_among(&ledgers).await.unwrap(), deleted[1..]);
    }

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
