//! The metadata for re-replication: all bookies, their ledgers, the drains, and the delay after which a bookie
//! is considered lost.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{Transaction, Version};
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;

pub use crate::proto::RepairSettings;
use crate::store::{at, bookie_in, ledger_in, provided, unless_conflict};
use crate::subscription::{Subscription, Update};
use crate::value::encode_number;
use crate::{Catalog, CatalogError, Cookie, Key, Kind, Registration};

/// How many bytes a second are copied, unless that is set.
pub const DEFAULT_RATE: u64 = 32 << 20;
/// How long a bookie may be down before its ledgers are repaired, unless that is set.
const DELAY: Duration = Duration::from_secs(60);

/// Explains why a decommissioned bookie cannot start.
pub fn decommissioned(bookie: BookieId) -> String {
    format!(
        "bookie {bookie} was decommissioned: disable its service, or empty its data directories to \
         start a new bookie; after --accept-loss, first copy them, because they may have the last replicas of entries"
    )
}

impl RepairSettings {
    /// Returns how long a bookie may be down before its ledgers are repaired: 60 s unless it is set.
    pub fn delay(&self) -> Duration {
        self.delay_ms.map_or(DELAY, Duration::from_millis)
    }

    /// Returns how many bytes of entries are copied a second for each bookie: 32 MiB unless it is set.
    pub fn rate(&self) -> u64 {
        self.bytes_per_second.unwrap_or(DEFAULT_RATE)
    }
}

impl Catalog {
    /// Returns all bookies that were ever formatted, except those that were removed.
    pub async fn bookies(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        let (found, _) = self.all_under(Kind::Cookie.prefix()).await?;
        found.iter().map(|found| bookie_in(&found.key)).collect()
    }

    /// Begins to drain a bookie, or stops that. What was moved until then stays where it is.
    pub async fn set_drained(
        &self,
        bookie: BookieId,
        is_drained: bool,
    ) -> Result<(), CatalogError> {
        let transaction = listed(Key::Drain(bookie), is_drained).delete(Key::AwaitedDrain(bookie));
        self.commit(transaction).await?;
        Ok(())
    }

    /// Has the ledgers of a bookie that is down moved as soon as they have a target, unless it registers again.
    pub async fn await_drain(&self, bookie: BookieId) -> Result<(), CatalogError> {
        let last = self.get_versioned::<Registration>(Key::LastRegistration(bookie)).await?;
        let Some((version, _)) = last else { return Ok(()) };
        self.commit(Transaction::new().put(Key::AwaitedDrain(bookie), encode_number(version.get())))
            .await
            .map(drop)
    }

    /// Returns whether the request of [`await_drain`](Self::await_drain) is still stored, even if it is outdated.
    pub async fn has_drain_request(&self, bookie: BookieId) -> Result<bool, CatalogError> {
        Ok(self.get::<u64>(Key::AwaitedDrain(bookie)).await?.is_some())
    }

    /// Makes a bookie refuse new entries, or take them again.
    pub async fn set_read_only(
        &self,
        bookie: BookieId,
        is_read_only: bool,
    ) -> Result<(), CatalogError> {
        self.commit(listed(Key::ReadOnly(bookie), is_read_only)).await.map(drop)
    }

    /// Replaces the certificate name in a bookie's cookie. A process needs a certificate of that name to be the bookie.
    pub async fn accept_certificate(
        &self,
        bookie: BookieId,
        name: &str,
    ) -> Result<(), CatalogError> {
        let cookie = self.cookie(bookie).await?;
        let cookie = cookie
            .ok_or_else(|| CatalogError::Invalid(format!("bookie {bookie} does not exist")))?;
        self.add_cookie(bookie, &Cookie { name: name.to_owned(), ..cookie }).await
    }

    /// Returns whether a bookie was decommissioned.
    pub async fn is_decommissioned(&self, bookie: BookieId) -> Result<bool, CatalogError> {
        Ok(self.get::<()>(Key::Decommissioned(bookie)).await?.is_some())
    }

    /// Decommissions a bookie that is down, although ledgers name it. It can never start again, so an admin may give
    /// up the entries that only it has. Returns false if it is registered.
    pub async fn give_up_bookie(&self, bookie: BookieId) -> Result<bool, CatalogError> {
        let transaction = provided([at(Key::Registration(bookie), None)])
            .put(Key::Decommissioned(bookie), Vec::new())
            .put(Key::Drain(bookie), Vec::new());
        Ok(unless_conflict(self.commit(transaction).await)?.is_some())
    }

    /// Removes a bookie permanently, so that it cannot start again, and cancels the moves to it. The caller has
    /// drained it, so that no ledger names it, and no new intent can.
    pub async fn remove_bookie(&self, bookie: BookieId) -> Result<(), CatalogError> {
        // The transaction begins with the deletions of the intents that target the bookie.
        let mut transaction = self
            .cancellation(|intent| intent.has_target(bookie))
            .await?
            .put(Key::Decommissioned(bookie), Vec::new())
            .delete(Key::Cookie(bookie))
            .delete(Key::Registration(bookie))
            .delete(Key::LastRegistration(bookie))
            .delete(Key::Drain(bookie))
            .delete(Key::AwaitedDrain(bookie))
            .delete(Key::ReadOnly(bookie))
            .delete(Key::Collected(bookie));
        for (log, ..) in self.directories_of(bookie).await? {
            transaction = transaction.delete(Key::Directory(bookie, log));
        }
        self.commit(transaction).await?;
        Ok(())
    }

    /// Returns a page of the ledgers that name a bookie, after `after`. An empty page is the end.
    pub async fn ledgers_of(
        &self,
        bookie: BookieId,
        after: Option<LedgerId>,
    ) -> Result<Vec<LedgerId>, CatalogError> {
        let after = after.map(|ledger| Key::Replica(bookie, ledger));
        let page = self.page(Kind::Replica.within(&bookie), after).await?;
        page.entries.iter().map(|found| ledger_in(&found.key)).collect()
    }

    /// Returns all ledgers that name a bookie, in ascending order.
    pub async fn all_ledgers_of(&self, bookie: BookieId) -> Result<Vec<LedgerId>, CatalogError> {
        let holdings = self.entries(Kind::Replica.within(&bookie));
        holdings.map(|found| ledger_in(&found?.key)).try_collect().await
    }

    /// Subscribes to the ledgers that stop naming a bookie after a revision, because they were moved or deleted. A
    /// snapshot has no data: it means that departures may have been missed, so the caller must check all its ledgers.
    pub fn subscribe_to_departures(
        &self,
        bookie: BookieId,
        after: Version,
    ) -> Subscription<Update<(), LedgerId>> {
        let read = move |catalog: Self| async move {
            // The cookie is read only to get a current revision, from which the watch starts.
            let (_, revision) = catalog.get_at(Key::Cookie(bookie)).await?;
            Ok((Update::Snapshot(()), revision))
        };
        self.subscribe_after(Some(after), vec![Kind::Replica.within(&bookie)], read, |changes| {
            // The bookie has one replica key for each ledger that names it. A change without a value is a deletion.
            let removed = changes.iter().filter(|change| change.now.is_none());
            Some(Update::Changes(
                removed.filter_map(|change| ledger_in(&change.key).ok()).collect(),
            ))
        })
    }

    /// Returns the settings of repairs.
    pub async fn repair_settings(&self) -> Result<RepairSettings, CatalogError> {
        Ok(self.get(Key::RepairSettings).await?.unwrap_or_default())
    }

    /// Changes the settings of repairs.
    pub async fn set_repair_settings(&self, settings: &RepairSettings) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::RepairSettings, settings.encode_to_vec())).await?;
        Ok(())
    }
}

/// Returns the transaction that creates or deletes a key without a value.
fn listed(key: Key, is_listed: bool) -> Transaction {
    if is_listed { Transaction::new().put(key, Vec::new()) } else { Transaction::new().delete(key) }
}
