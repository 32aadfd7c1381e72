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

    /// Runs a transaction that stores the announcement.
    pub(super) async fn commit<F>(
        &mut self,
        commit: impl FnOnce(Announcement) -> F,
    ) -> Result<CasOutcome, Error>
    where
        F: Future<Output = Result<CasOutcome, CatalogError>>,
    {
        let client = &self.log.client;
        let share = client.leases().share(client.connections(), self.ttl).await?;
        let outcome = commit(Announcement { bytes: self.bytes.clone(), lease: share.id() }).await;
        match outcome {
            Ok(CasOutcome::Won(_)) => {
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
        let mut is_stored = true;
        loop {
            if is_stored && !self.shares.is_empty() {
                select_all(self.shares.iter().map(|share| Box::pin(share.retired()))).await;
            }
            let announced = Box::pin(self.announce(epoch)).await;
            is_stored = matches!(announced, Ok(Some(CasOutcome::Won(_))));
            match announced {
                Ok(None) => return,
                Ok(Some(CasOutcome::Won(_))) => backoff.reset(),
                // The log was rolled or trimmed.
                Ok(Some(CasOutcome::Lost)) => {}
                Ok(Some(CasOutcome::Unknown)) => {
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
        let _turn = client.leases().turn().await;
        let mut withdrawn = client.catalog().withdraw(name, epoch).await;
        for _ in 1..WITHDRAWAL_TRIES_MAX {
            if let Err(CatalogError::Conflict { .. }) = withdrawn {
                withdrawn = client.catalog().withdraw(name, epoch).await;
            }
        }
        if withdrawn.is_ok() && !self.may_arrive_late {
            for share in self.shares.drain(..) {
                share.release();
            }
        }
        withdrawn
    }
}
