//! The leaders of logs: what a writer has announced, under a lease that ends with the writer.

use std::time::Duration;

use bytes::Bytes;
use inkfast_metastore::{Condition, Error as StoreError, LeaseId, Scan, Transaction, Version};
use inkfast_protocol::LedgerId;
use prost::Message;

use super::subscription::Subscription;
use super::{Catalog, LOG_NAME_END, damaged, log_key};
use crate::Error;
use crate::proto::AnnouncedLeader;

const LEADERS: &str = "leaders/";

/// What a writer tells about itself.
#[derive(Clone, Debug)]
pub(crate) struct Announcement {
    pub(crate) bytes: Bytes,
    /// How long it outlives the writer's process.
    pub(crate) lease: Duration,
}

/// The epoch of a log's writer and its announcement; none if there is no log.
pub(crate) type LogLeader = Option<(LedgerId, Option<Bytes>)>;

impl Catalog {
    /// Adds the announcement of a writer to a transaction, under a new lease.
    pub(super) async fn with_announcement(
        &self,
        transaction: Transaction,
        log: &str,
        epoch: LedgerId,
        Announcement { bytes, lease }: &Announcement,
    ) -> Result<(Transaction, LeaseId), Error> {
        let lease = self.store.grant_lease(*lease).await?;
        let leader = AnnouncedLeader { epoch: epoch.get(), announcement: bytes.clone() };
        Ok((transaction.put_leased(leader_key(log), leader.encode_to_vec(), lease), lease))
    }

    /// Announces a writer again, under a new lease, which is returned; none if another client has taken the
    /// log over.
    pub(crate) async fn announce(
        &self,
        log: &str,
        epoch: LedgerId,
        announcement: &Announcement,
    ) -> Result<Option<LeaseId>, Error> {
        loop {
            let Some(found) = self.log_of_writer(log, epoch).await? else { return Ok(None) };
            let version = Version::new(found.version.0);
            let is_writer = Condition::At { key: log_key(log), version };
            let transaction = Transaction { conditions: vec![is_writer], writes: Vec::new() };
            let (transaction, lease) =
                self.with_announcement(transaction, log, epoch, announcement).await?;
            match self.store.commit(transaction).await {
                // The log was rolled, trimmed or taken over.
                Err(StoreError::Conflict { .. }) => self.end_announcement(lease).await?,
                committed => return Ok(committed.map(|_| Some(lease))?),
            }
        }
    }

    /// Has the announcement stay for the time of its lease from now on.
    pub(crate) async fn renew_announcement(&self, lease: LeaseId) -> Result<(), Error> {
        Ok(self.store.keep_alive(lease).await?)
    }

    /// Takes an announcement back.
    pub(crate) async fn end_announcement(&self, lease: LeaseId) -> Result<(), Error> {
        Ok(self.store.end_lease(lease).await?)
    }

    /// Returns the writer that has announced itself, and the revision to watch it from.
    pub(crate) async fn announced_leader(
        &self,
        log: &str,
    ) -> Result<(Option<AnnouncedLeader>, Version), Error> {
        let page = self.store.scan(Scan { limit: 1, ..Scan::new(leader_key(log)) }).await?;
        let leader = page.entries.first().map(|found| {
            AnnouncedLeader::decode(found.value.clone()).map_err(|it| damaged(&found.key, &it))
        });
        Ok((leader.transpose()?, page.revision))
    }

    /// Subscribes to the writer of a log. This takes two watches: a takeover or a deletion may change only
    /// the log, and an announcement begins and ends without a change of the log.
    pub(crate) fn subscribe_to_leader(&self, log: &str) -> Subscription<LogLeader> {
        let keys = vec![leader_key(log), log_key(log)];
        let log = log.to_owned();
        let read = move |catalog: Self| {
            let log = log.clone();
            async move { catalog.leader_at(&log).await }
        };
        self.subscribe(keys, read, |_| None)
    }

    /// Returns the writer of a log at one revision, and that revision.
    async fn leader_at(&self, log: &str) -> Result<(LogLeader, Version), Error> {
        let mut before = self.epoch(log).await?;
        loop {
            let (announced, revision) = self.announced_leader(log).await?;
            let epoch = self.epoch(log).await?;
            if epoch == before {
                // The announcement of an earlier writer stays until its lease expires.
                let announced = announced.filter(|it| Some(it.epoch) == epoch.map(LedgerId::get));
                let announcement = announced.map(|announced| announced.announcement);
                return Ok((epoch.map(|epoch| (epoch, announcement)), revision));
            }
            before = epoch;
        }
    }

    /// Returns the epoch of a log's writer; none if there is no log, or its deletion has begun.
    async fn epoch(&self, log: &str) -> Result<Option<LedgerId>, Error> {
        Ok(self.log(log).await?.filter(|log| !log.value.deleting).map(|log| log.value.epoch))
    }
}

fn leader_key(log: &str) -> String {
    format!("{LEADERS}{log}{LOG_NAME_END}")
}
