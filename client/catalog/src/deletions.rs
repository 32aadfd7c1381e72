//! The removal of deletion records. A record is needed until every bookie has collected the ledger.

use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::BookieId;

use super::{Catalog, deleted_key};
use crate::CatalogError;

const COLLECTED: &str = "collected/";
/// How many records one transaction removes.
const RECORDS_MAX: usize = 256;

impl Catalog {
    /// Notes that a bookie has nothing left of the ledgers whose deletion records have at most this
    /// version.
    pub async fn set_collected(&self, bookie: BookieId, upto: Version) -> Result<(), CatalogError> {
        let transaction =
            Transaction::new().put(collected_key(bookie), upto.get().to_le_bytes().to_vec());
        self.store.commit(transaction).await?;
        Ok(())
    }

    /// Removes the deletion records of all ledgers that every bookie has collected, running or not.
    /// Returns how many.
    pub async fn remove_collected_deletions(&self) -> Result<usize, CatalogError> {
        let mut upto = None;
        for bookie in self.bookies().await? {
            let Some(found) = self.store.get(&collected_key(bookie)).await? else { return Ok(0) };
            let damaged =
                || CatalogError::Invalid(format!("metastore key {} is corrupt", found.key));
            let collected = found.value.as_ref().try_into().map_err(|_| damaged())?;
            let collected = Version::new(u64::from_le_bytes(collected));
            upto = Some(upto.map_or(collected, |upto: Version| upto.min(collected)));
        }
        let mut count = 0;
        let mut after = None;
        loop {
            let (page, _) = self.deleted_ledgers(after).await?;
            let Some(last) = page.last() else { return Ok(count) };
            after = Some(last.ledger);
            let collected = page.iter().filter(|deleted| Some(deleted.version) <= upto);
            let keys: Vec<_> = collected.map(|deleted| deleted_key(deleted.ledger)).collect();
            for keys in keys.chunks(RECORDS_MAX) {
                let transaction =
                    keys.iter().cloned().fold(Transaction::new(), Transaction::delete);
                self.store.commit(transaction).await?;
                count += keys.len();
            }
        }
    }
}

pub(crate) fn collected_key(bookie: BookieId) -> String {
    format!("{COLLECTED}{bookie}")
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
