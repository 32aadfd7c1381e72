//! The removal of deletion records. A record is needed until every bookie has collected the ledger.

use futures::stream::TryStreamExt;
use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::BookieId;

use crate::value::encode_number;
use crate::{Catalog, CatalogError, Key, Kind};

/// How many records one transaction removes.
const RECORDS_MAX: usize = 256;

impl Catalog {
    /// Notes that a bookie has nothing left of the ledgers whose deletion records have at most this
    /// version.
    pub async fn set_collected(&self, bookie: BookieId, upto: Version) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::Collected(bookie), encode_number(upto.get())))
            .await?;
        Ok(())
    }

    /// Removes the deletion records of all ledgers that every bookie has collected, running or not.
    /// Returns how many.
    ///
    /// A bookie has *collected* a deleted ledger once it stores nothing of it. If two bookies have collected up to the
    /// versions 40 and 55, the records with versions up to 40 are removed.
    pub async fn remove_collected_deletions(&self) -> Result<usize, CatalogError> {
        let mut collected_versions = Vec::new();
        for bookie in self.bookies().await? {
            // A bookie that has reported no progress may still need every record.
            let Some(collected) = self.get(Key::Collected(bookie)).await? else { return Ok(0) };
            collected_versions.push(Version::new(collected));
        }
        let collected_by_all = collected_versions.into_iter().min();

        let mut pages = self.pages(Kind::Deleted.prefix());
        let mut removed_count = 0;
        while let Some(mut page) = pages.try_next().await? {
            page.entries
                .retain(|deleted| collected_by_all.is_some_and(|upto| deleted.version <= upto));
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

    use inkfast_metastore::MemoryMetastore;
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
        for _ in 0..2 {
            let ledger = create_ledger(&catalog).await.value.ledger;
            catalog.delete(ledger).await.unwrap();
        }
        let (deleted, _) = catalog.deleted_ledgers(None).await.unwrap();
        catalog.set_collected(bookies[0], deleted[1].version).await.unwrap();
        assert_eq!(catalog.remove_collected_deletions().await.unwrap(), 0);
        catalog.set_collected(bookies[1], deleted[0].version).await.unwrap();
        assert_eq!(catalog.remove_collected_deletions().await.unwrap(), 1);
        assert_eq!(catalog.deleted_ledgers(None).await.unwrap().0, deleted[1..]);
    }
}
