//! Subscriptions to the running bookies, to one ledger's metadata, and to ledger deletions.

use std::collections::BTreeSet;

use inkfast_metastore::{Change, KeyValue, Version};
use inkfast_protocol::{
    BookieId, LedgerId, LedgerMetadata, MetadataVersion, VersionedLedger, WriterId,
};

use crate::store::{at, bookie_in, ledger_in, provided, store_version};
use crate::subscription::{Subscription, Update};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, Registration};

/// All registrations, the latest last, or their changes. A bookie without a registration has stopped.
pub type RegistrationUpdate =
    Update<Vec<(BookieId, Registration)>, (BookieId, Option<Registration>)>;

/// The first page of the [deleted ledgers](Catalog::deleted_ledgers) with its revision, or further deletions.
pub type DeletionUpdate = Update<(Vec<DeletedLedger>, Version), DeletedLedger>;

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

impl Catalog {
    /// Subscribes to the registrations of the running bookies.
    pub fn subscribe_to_registrations(&self) -> Subscription<RegistrationUpdate> {
        let read = |catalog: Self| async move {
            let (registrations, revision) = catalog.registrations_at().await?;
            Ok((Update::Snapshot(registrations), revision))
        };

        self.subscribe(vec![Kind::Registration.prefix().to_owned()], read, |changes| {
            // If a change cannot be decoded, we return `None`, which makes the subscription read everything again.
            let mut updates = Vec::new();
            for Change { key, now, .. } in changes {
                let bookie = bookie_in(&key).ok()?;
                let registration = match now {
                    Some(entry) => Some(Registration::of(&entry).ok()?),
                    // The key was deleted, so the bookie has stopped.
                    None => None,
                };
                updates.push((bookie, registration));
            }
            Some(Update::Changes(updates))
        })
    }

    /// Returns a ledger's metadata, and the revision to watch it from.
    async fn ledger_at(&self, id: LedgerId) -> Result<(VersionedLedger, Version), CatalogError> {
        let (found, revision) = self.get_at(Key::Ledger(id)).await?;
        match found {
            Some(found) => Ok((Value::versioned(&found)?, revision)),
            None => Err(self.missing(id).await?),
        }
    }

    /// Subscribes to a ledger's metadata. Fails once the ledger does not exist.
    pub fn subscribe_to_ledger(&self, id: LedgerId) -> Subscription<VersionedLedger> {
        self.subscribe_to_ledger_after(id, None)
    }

    /// Like [`subscribe_to_ledger`](Self::subscribe_to_ledger), but omits the first read if the caller has just written
    /// the version `written`.
    pub fn subscribe_to_ledger_after(
        &self,
        id: LedgerId,
        written: Option<MetadataVersion>,
    ) -> Subscription<VersionedLedger> {
        let read = move |catalog: Self| async move { catalog.ledger_at(id).await };
        // Each change has the whole metadata, so only the newest counts. If it is a deletion or cannot be decoded,
        // `None` makes the subscription read again, and that read reports the error.
        self.subscribe_after(
            written.map(store_version),
            vec![Key::Ledger(id).into()],
            read,
            |mut changes| {
                let newest = changes.pop()?;
                Value::versioned(&newest.now?).ok()
            },
        )
    }

    /// Returns a page of the deleted ledgers after `after`, in the order of their ids, and the
    /// revision to watch deletions from. An empty page is the end.
    pub async fn deleted_ledgers(
        &self,
        after: Option<LedgerId>,
    ) -> Result<(Vec<DeletedLedger>, Version), CatalogError> {
        let page = self.page(Kind::Deleted.prefix(), after.map(Key::Deleted)).await?;
        let deleted = page.entries.iter().map(DeletedLedger::parse);
        Ok((deleted.collect::<Result<_, _>>()?, page.revision))
    }

    /// Subscribes to the deletions of ledgers. A snapshot has only the first page of the deleted ledgers, and its
    /// revision. The caller reads the other pages.
    pub fn subscribe_to_deletions(&self) -> Subscription<DeletionUpdate> {
        let read = |catalog: Self| async move {
            let (first_page, revision) = catalog.deleted_ledgers(None).await?;
            Ok((Update::Snapshot((first_page, revision)), revision))
        };
        self.subscribe(vec![Kind::Deleted.prefix().to_owned()], read, |changes| {
            // Deleting a ledger writes a record. A change without a value only removes such a record, and is skipped.
            let records = changes.into_iter().filter_map(|change| change.now);
            let deleted = records.map(|record| DeletedLedger::parse(&record).ok());
            // If any record cannot be decoded, `None` makes the subscription read again.
            deleted.collect::<Option<_>>().map(Update::Changes)
        })
    }

    /// Returns which of some ledgers are certainly deleted: at one moment the record of the
    /// deletion was unchanged, and the ledger had no metadata. Logs an error for a ledger that has
    /// both, since one of the two keys is wrong.
    ///
    /// Takes at most half as many ledgers as a transaction has
    /// [operations](inkfast_metastore::TRANSACTION_OPERATIONS_MAX). Makes one request, and one more
    /// for each ledger that is not certainly deleted.
    pub async fn confirm_deletions(
        &self,
        deleted: &[DeletedLedger],
    ) -> Result<Vec<LedgerId>, CatalogError> {
        let mut candidates = deleted.to_vec();
        while !candidates.is_empty() {
            let conditions =
                candidates.iter().flat_map(|DeletedLedger { ledger, version, .. }| {
                    [at(Key::Deleted(*ledger), Some(*version)), at(Key::Ledger(*ledger), None)]
                });
            // A transaction without writes checks all conditions at one revision, and names the first that fails.
            let failed_key = match self.commit(provided(conditions)).await {
                Ok(_) => break,
                Err(CatalogError::Conflict { key, .. }) => key,
                Err(error) => return Err(error),
            };

            // This ledger is not certainly deleted. The next round checks the others without it.
            let ledger = ledger_in(&failed_key)?;
            let record = Key::Deleted(ledger).to_string();
            if failed_key == record {
                tracing::warn!(%ledger, record, "deletion record changed: keeping the entries");
            } else {
                tracing::error!(
                    %ledger, record, listed = failed_key,
                    "ledger is listed and has a deletion record: keeping its entries; delete the \
                     ledger, or the wrong record"
                );
            }
            candidates.retain(|deleted| deleted.ledger != ledger);
        }
        Ok(candidates.into_iter().map(|deleted| deleted.ledger).collect())
    }
}

impl DeletedLedger {
    /// Decodes the record of a deletion, whose value is the metadata of the deleted ledger.
    fn parse(record: &KeyValue) -> Result<Self, CatalogError> {
        let metadata = LedgerMetadata::of(record)?;
        let ledger = ledger_in(&record.key)?;
        Ok(Self {
            ledger,
            version: record.version,
            bookies: metadata.bookies(),
            writer: metadata.writer,
        })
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

        let (deleted, _) = catalog.deleted_ledgers(None).await.unwrap();
        assert_eq!(deleted.len(), 3);
        assert_eq!(catalog.confirm_deletions(&deleted).await.unwrap(), ledgers[..2]);
        store.commit(Transaction::new().delete(Key::Deleted(ledgers[0]))).await.unwrap();
        assert_eq!(catalog.confirm_deletions(&deleted).await.unwrap(), ledgers[1..2]);
        assert_eq!(catalog.confirm_deletions(&[]).await.unwrap(), []);
    }

    #[tokio::test]
    async fn the_newest_of_several_changes_of_a_ledger_is_returned() {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        let ledger = create_ledger(&catalog).await.value.ledger;
        let mut watch = catalog.subscribe_to_ledger(ledger);
        watch.next().await.unwrap();
        let key = Key::Ledger(ledger).to_string();
        let written = store.get(&key).await.unwrap().unwrap().value;
        store.commit(Transaction::new().put(key, written)).await.unwrap();
        catalog.delete(ledger).await.unwrap();
        assert!(matches!(watch.next().await, Err(CatalogError::LedgerDeleted(_))));
    }
}
