//! Keeps the announcement of a log's writer stored, under a [shared lease](crate::leases).
//!
//! The announcement is written with the takeover. When its lease expires, the writer has probably crashed. Safety
//! does not depend on this: if the writer is alive, the next takeover fences it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::select_all;
use inkfast_catalog::leaders::Announcement;
use inkfast_catalog::{CatalogError, METASTORE_BACKOFF};
use inkfast_protocol::LedgerId;
use inkfast_protocol::writer::CasOutcome;

use super::Log;
use crate::Error;
use crate::leases::LeaseShare;

/// How often a withdrawal is tried that conflicts with other changes of the log.
const WITHDRAWAL_TRIES_MAX: usize = 3;

pub(super) struct Announcer {
    log: Log,
    bytes: Bytes,
    ttl: Duration,
    /// The leases under which the announcement may be stored.
    shares: Vec<LeaseShare>,
    /// Whether a transaction with an unknown outcome could store the announcement even after its withdrawal.
    may_arrive_late: bool,
}

impl Announcer {
    pub(super) const fn new(log: Log, bytes: Bytes, ttl: Duration) -> Self {
        Self { log, bytes, ttl, shares: Vec::new(), may_arrive_late: false }
    }

    /// Runs a transaction that stores the announcement. The announcer keeps its share of the lease if the transaction
    /// has won, or may have.
    pub(super) async fn commit<F>(
        &mut self,
        transaction: impl FnOnce(Announcement) -> F,
    ) -> Result<CasOutcome, Error>
    where
        F: Future<Output = Result<CasOutcome, CatalogError>>,
    {
        let client = &self.log.client;
        let share = client.leases().share(client.connections(), self.ttl).await?;
        let announcement = Announcement { bytes: self.bytes.clone(), lease: share.id() };
        let outcome = transaction(announcement).await;

        match outcome {
            Ok(CasOutcome::Won(_)) => {
                // The announcement is now under the new lease, so the retired ones may be revoked.
                self.shares.retain(|share| !share.is_retired());
                self.add(share);
            }
            // The announcement may be stored, so keep the share. Dropping it would retire the lease, and make up to a
            // thousand other logs announce themselves again.
            Ok(CasOutcome::Unknown) => self.add(share),
            Ok(CasOutcome::Lost) | Err(_) => share.release(),
        }
        Ok(outcome?)
    }

    /// Keeps a share, unless the announcer already has one of the same lease.
    fn add(&mut self, share: LeaseShare) {
        let has_lease = self.shares.iter().any(|other| other.id() == share.id());
        if has_lease {
            share.release();
        } else {
            self.shares.push(share);
        }
    }

    /// Keeps the announcement of the writer with this epoch until `ended` completes, and then withdraws it.
    pub(super) async fn run(mut self, epoch: LedgerId, ended: impl Future<Output = ()>) {
        tokio::select! {
            () = self.keep(epoch) => return,
            () = ended => {}
        }
        if let Err(error) = Box::pin(self.withdraw(epoch)).await {
            tracing::debug!(log = %self.log.name, %error, "failed to withdraw announcement, retiring its lease");
        }
    }

    /// Stores the announcement again whenever one of its leases is retired, until another client has taken over.
    async fn keep(&mut self, epoch: LedgerId) {
        let mut backoff = METASTORE_BACKOFF;
        // The takeover has stored the first announcement.
        let mut is_stored = true;
        loop {
            // After a failed try, the next one does not wait for a retirement.
            if is_stored && !self.shares.is_empty() {
                select_all(self.shares.iter().map(|share| Box::pin(share.retired()))).await;
            }

            let announced = Box::pin(self.announce(epoch)).await;
            is_stored = matches!(announced, Ok(Some(CasOutcome::Won(_))));
            match announced {
                // The log no longer belongs to this writer.
                Ok(None) => return,
                Ok(Some(CasOutcome::Won(_))) => backoff.reset(),
                // The log was rolled or trimmed meanwhile. The next try reads it again.
                Ok(Some(CasOutcome::Lost)) => {}
                Ok(Some(CasOutcome::Unknown)) => {
                    // The transaction may still be applied, even after a withdrawal.
                    self.may_arrive_late = true;
                    backoff.wait().await;
                }
                Err(error) => {
                    tracing::debug!(log = %self.log.name, %error, "failed to renew announcement, retrying");
                    if !error.is_metastore_unavailable() {
                        // This error may persist. Drop the shares, because a retired lease is revoked only when it has
                        // none left.
                        self.shares.clear();
                    }
                    backoff.wait().await;
                }
            }
        }
    }

    /// Tries once to store the announcement. Returns none if the log no longer belongs to the writer with this epoch.
    async fn announce(&mut self, epoch: LedgerId) -> Result<Option<CasOutcome>, Error> {
        let Log { client, name, .. } = self.log.clone();
        // The turn limits how many announcements the client changes at once.
        let _turn = client.leases().turn().await;
        let Some(log) = client.catalog().log_of_writer(&name, epoch).await? else {
            return Ok(None);
        };

        let catalog = client.catalog();
        let named_log = (&*name, &log);
        let store = |announcement| async move { catalog.announce(named_log, &announcement).await };
        let outcome = self.commit(store).await?;
        Ok(Some(outcome))
    }

    /// Deletes the announcement, and releases its shares if it cannot reappear. Otherwise dropping the shares retires
    /// their leases, which removes the announcement too.
    async fn withdraw(&mut self, epoch: LedgerId) -> Result<(), CatalogError> {
        let Log { client, name, .. } = &self.log;
        // The turn limits how many announcements the client changes at once.
        let _turn = client.leases().turn().await;

        // Only a conflict with another change of the log is retried.
        let mut withdrawn = client.catalog().withdraw(name, epoch).await;
        for _ in 1..WITHDRAWAL_TRIES_MAX {
            if let Err(CatalogError::Conflict { .. }) = withdrawn {
                withdrawn = client.catalog().withdraw(name, epoch).await;
            }
        }

        let is_permanently_gone = withdrawn.is_ok() && !self.may_arrive_late;
        if is_permanently_gone {
            for share in self.shares.drain(..) {
                share.release();
            }
        }
        withdrawn
    }
}
