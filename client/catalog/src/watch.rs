//! Subscriptions to the running bookies, and to one ledger's metadata.

use inkfast_metastore::{Change, Version};
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, VersionedLedger};

use crate::store::{bookie_in, store_version};
use crate::subscription::{Subscription, Update};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, Registration};

/// All registrations, the latest last, or their changes. A bookie without a registration has stopped.
pub type RegistrationUpdate =
    Update<Vec<(BookieId, Registration)>, (BookieId, Option<Registration>)>;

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
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::{MemoryMetastore, Metastore, Transaction};

    use super::*;
    use crate::test_ledger::create_ledger;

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
