//! Log leaders: a writer's announcement, stored under a lease that the writer renews.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use inkfast_metastore::{Condition, Error as StoreError, LeaseId, Transaction, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::VersionedLog;
use inkfast_protocol::writer::CasOutcome;
use prost::Message;

use crate::proto::AnnouncedLeader;
use crate::store::{at, cas_outcome, provided, store_version, unchanged};
use crate::subscription::Subscription;
use crate::value::Value;
use crate::{Catalog, CatalogError, Key};

/// The maximum number of attempts of a read that races with takeovers.
const READ_TRIES_MAX: usize = 10;

/// What a writer tells about itself.
#[derive(Clone, Debug)]
pub struct Announcement {
    /// The content, such as the writer's address.
    pub bytes: Bytes,
    /// The lease under which it is stored. The announcements of a client share their leases.
    pub lease: LeaseId,
}

/// The epoch of a log's writer and its announcement; none if there is no log.
pub type LogLeader = Option<(LedgerId, Option<Bytes>)>;

impl Announcement {
    /// Adds the announcement of the writer with this epoch to a transaction.
    pub(crate) fn add_to(
        &self,
        transaction: Transaction,
        log: &str,
        epoch: LedgerId,
    ) -> Transaction {
        let leader = AnnouncedLeader { epoch: epoch.get(), announcement: self.bytes.clone() };
        transaction.put_leased(leader_key(log), leader.encode_to_vec(), self.lease)
    }
}

impl Catalog {
    /// Announces the writer of a log again, unless the log has changed since it was read.
    pub async fn announce(
        &self,
        (name, log): (&str, &VersionedLog),
        announcement: &Announcement,
    ) -> Result<CasOutcome, CatalogError> {
        let if_log_unchanged = provided([unchanged(name, log)]);
        let transaction = announcement.add_to(if_log_unchanged, name, log.value.epoch);
        let committed = self.group_commit.commit(transaction).await.map_err(Into::into);
        cas_outcome(committed, &leader_key(name))
    }

    /// Deletes the announcement of the writer with this epoch. Fails with a conflict if the log changes meanwhile.
    pub async fn withdraw(&self, name: &str, epoch: LedgerId) -> Result<(), CatalogError> {
        let read_announcement = self.get_versioned::<AnnouncedLeader>(leader_key(name));
        let (announced, log) = try_join(read_announcement, self.log(name)).await?;
        let Some((version, leader)) = announced else { return Ok(()) };
        // The announcement of another writer must stay.
        if leader.epoch != epoch.get() {
            return Ok(());
        }

        // The guard requires the condition on the log.
        let log_unchanged =
            at(Key::Log(name.to_owned()), log.map(|log| store_version(log.version)));
        self.commit(provided([log_unchanged]).remove(leader_key(name), version)).await?;
        Ok(())
    }

    /// Grants a lease for announcements.
    pub async fn grant_announcement_lease(&self, ttl: Duration) -> Result<LeaseId, CatalogError> {
        Ok(self.store.grant_lease(ttl).await?)
    }

    /// Renews the announcements under a lease for its full TTL.
    pub async fn renew_announcements(&self, lease: LeaseId) -> Result<(), CatalogError> {
        Ok(self.store.keep_alive(lease).await?)
    }

    /// Revokes a lease, and deletes the announcements under it.
    pub async fn end_announcements(&self, lease: LeaseId) -> Result<(), CatalogError> {
        Ok(self.store.end_lease(lease).await?)
    }

    /// Returns the writer that has announced itself, and the revision to watch it from.
    pub async fn announced_leader(
        &self,
        log: &str,
    ) -> Result<(Option<AnnouncedLeader>, Version), CatalogError> {
        let (found, revision) = self.get_at(leader_key(log)).await?;
        Ok((found.as_ref().map(Value::of).transpose()?, revision))
    }

    /// Subscribes to the writer of a log. This takes two watches: a takeover or a deletion may change only
    /// the log, and an announcement begins and ends without a change of the log.
    pub fn subscribe_to_leader(&self, log: &str) -> Subscription<LogLeader> {
        let keys = leader_keys(log);
        let log = log.to_owned();
        let read = move |catalog: Self| {
            let log = log.clone();
            async move { catalog.leader_at(&log, || catalog.announced_leader(&log)).await }
        };
        self.subscribe(keys, read, |_| None)
    }

    /// Subscribes to whether a log may be without an announced writer. The end of an announcement causes no read,
    /// because thousands end at once. So `true` is only a hint, and a takeover must still get the condition from
    /// [`vacancy`](Self::vacancy).
    pub fn subscribe_to_vacancy(&self, log: &str) -> Subscription<bool> {
        let keys = leader_keys(log);
        let log = log.to_owned();
        let read = move |catalog: Self| {
            let log = log.clone();
            async move {
                let (leader, revision) =
                    catalog.leader_at(&log, || catalog.announced_leader(&log)).await?;
                let is_vacant = leader.is_none_or(|(_, announcement)| announcement.is_none());
                Ok((is_vacant, revision))
            }
        };
        self.subscribe(keys, read, |changes| {
            // A deletion is reported as a vacancy at once. Any other change returns `None`, which causes a read.
            let is_deletion = changes.last()?.now.is_none();
            if is_deletion { Some(true) } else { None }
        })
    }

    /// Returns the condition that the writer with this epoch has not announced itself; none if it has.
    pub async fn vacancy(
        &self,
        log: &str,
        epoch: LedgerId,
    ) -> Result<Option<Condition>, CatalogError> {
        let stored = self.get_versioned::<AnnouncedLeader>(leader_key(log)).await?;
        // The announcement of an earlier writer stays until its lease expires.
        if let Some((_, announced)) = &stored
            && announced.epoch == epoch.get()
        {
            return Ok(None);
        }

        // The key is absent, or has another writer's announcement. The condition fails once that changes.
        let version = stored.map(|(version, _)| version);
        Ok(Some(at(leader_key(log), version)))
    }

    /// Returns the writer of a log at one revision, and that revision.
    ///
    /// The log and the announcement are separate reads, which are consistent only if no takeover came between
    /// them. If takeovers keep interfering, this fails as if the metastore were unavailable, so that the
    /// subscription backs off and reads again. A mixed result could show a live leader without its
    /// announcement, and make a standby take over.
    ///
    /// `read_announcement` is a parameter so that tests can put a takeover between the reads.
    async fn leader_at<
        F: Future<Output = Result<(Option<AnnouncedLeader>, Version), CatalogError>>,
    >(
        &self,
        log: &str,
        read_announcement: impl Fn() -> F,
    ) -> Result<(LogLeader, Version), CatalogError> {
        let mut epoch_before = self.epoch(log).await?;
        for _ in 0..READ_TRIES_MAX {
            let (announced, revision) = read_announcement().await?;
            let epoch = self.epoch(log).await?;
            if epoch == epoch_before {
                let Some(epoch) = epoch else { return Ok((None, revision)) };
                // The announcement of an earlier writer stays until its lease expires.
                let announced = announced.filter(|it| it.epoch == epoch.get());
                let announcement = announced.map(|announced| announced.announcement);
                return Ok((Some((epoch, announcement)), revision));
            }
            epoch_before = epoch;
        }
        Err(StoreError::unavailable(format!("the writer of log {log} keeps changing")).into())
    }

    /// Returns the epoch of a log's writer; none if there is no log, or its deletion has begun.
    async fn epoch(&self, log: &str) -> Result<Option<LedgerId>, CatalogError> {
        Ok(self.log(log).await?.filter(|log| !log.value.deleting).map(|log| log.value.epoch))
    }
}

fn leader_keys(log: &str) -> Vec<String> {
    vec![leader_key(log).into(), Key::Log(log.to_owned()).into()]
}

fn leader_key(log: &str) -> Key {
    Key::Leader(log.to_owned())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;
    use inkfast_protocol::log::{LogMetadata, LogTransaction};

    use super::*;
    use crate::logs::ChangeDetails;
    use crate::test_ledger::open_ledger;

    /// Gives the log `orders` a new writer with an announcement.
    async fn take_over(catalog: &Catalog) {
        let version = catalog.log("orders").await.unwrap().map(|log| log.version);
        let log = Some(LogMetadata::new(&open_ledger(catalog.next_ledger_id().await.unwrap())));
        let lease = catalog.grant_announcement_lease(Duration::from_secs(60)).await.unwrap();
        let announcement = Announcement { bytes: "address".into(), lease };
        let details = ChangeDetails { announcement: Some(announcement), ..Default::default() };
        let change = LogTransaction { version, log, ledgers: Vec::new() };
        catalog.commit_log("orders", &change, &details).await.unwrap();
    }

    /// Reads the leader while a takeover follows each of the first `takeovers` reads of the announcement.
    async fn read_during(catalog: &Catalog, takeovers: usize) -> Result<LogLeader, CatalogError> {
        let reads = Cell::new(0);
        let read = || async {
            let announced = catalog.announced_leader("orders").await;
            if reads.replace(reads.get() + 1) < takeovers {
                take_over(catalog).await;
            }
            announced
        };
        Ok(catalog.leader_at("orders", read).await?.0)
    }

    #[tokio::test]
    async fn a_read_that_races_with_takeovers_is_consistent_or_fails_temporarily() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let leader = read_during(&catalog, READ_TRIES_MAX - 1).await.unwrap();
        let epoch = catalog.epoch("orders").await.unwrap().unwrap();
        assert_eq!(leader, Some((epoch, Some("address".into()))));

        // A subscription retries this kind of error, and does not pass it on.
        let error = read_during(&catalog, READ_TRIES_MAX).await.unwrap_err();
        assert!(error.is_metastore_unavailable(), "{error}");
    }
}
