//! The leases of a client's announcements. Writers share them, so that the renewals do not grow with the number
//! of logs.
//!
//! A shared lease outlives its writers. An announcement that was not certainly withdrawn would therefore stay, and
//! keep the standbys waiting. So its lease is *retired*: the other writers move to another one, and it is revoked.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use inkfast_catalog::{Catalog, METASTORE_BACKOFF};
use inkfast_metastore::limits::LEASE_KEYS_MAX;
use inkfast_metastore::{Error as StoreError, LeaseId};
use inkfast_wire::sync::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::Error;
use crate::bookies::Connections;

/// How many announcements are moved or withdrawn at once.
const CHANGES_MAX: usize = 256;

/// The leases of a client.
pub(crate) struct LeasePool {
    /// By their TTL.
    leases: Mutex<BTreeMap<Duration, Vec<Weak<Lease>>>>,
    /// Held while a lease is granted.
    granting: tokio::sync::Mutex<()>,
    changes: Semaphore,
    /// All renewals count their intervals from this time, so that they share datagrams and leadership checks.
    began_at: Instant,
}

/// A lease that is renewed until it is dropped.
struct Lease {
    id: LeaseId,
    is_retired: watch::Sender<bool>,
    _renewed: oneshot::Sender<()>,
}

/// Room for one announcement under a lease. Dropping it retires the lease, unless it is [released](Self::release).
pub(crate) struct LeaseShare {
    lease: Arc<Lease>,
    may_be_used: bool,
}

impl Default for LeasePool {
    fn default() -> Self {
        Self {
            leases: Mutex::default(),
            granting: tokio::sync::Mutex::default(),
            changes: Semaphore::new(CHANGES_MAX),
            began_at: Instant::now(),
        }
    }
}

impl LeasePool {
    /// Returns a share of a lease with this TTL. A share is room for one announcement. A new lease is granted only if
    /// none has room.
    pub(crate) async fn share(
        self: &Arc<Self>,
        connections: &Connections,
        ttl: Duration,
    ) -> Result<LeaseShare, Error> {
        let lease = match self.with_room(ttl) {
            Some(lease) => lease,
            // The grant holds a lock, so it runs in its own task. Otherwise a caller that stops polling this future
            // would block other takeovers.
            None => {
                let task = tokio::spawn(Arc::clone(self).grant(connections.clone(), ttl));
                let Ok(granted) = task.await else {
                    return Err(Error::RuntimeEnded { begun: false });
                };
                granted?
            }
        };
        // Until the caller releases the share, an announcement may be stored under it.
        Ok(LeaseShare { lease, may_be_used: true })
    }

    /// Grants a lease, unless an earlier call has granted one that has room.
    async fn grant(
        self: Arc<Self>,
        connections: Connections,
        ttl: Duration,
    ) -> Result<Arc<Lease>, Error> {
        // Grants run one at a time, so that concurrent callers share the first one's lease.
        let turn = timeout(connections.deadlines().metastore, self.granting.lock()).await;
        let _turn = turn.map_err(|_| StoreError::unavailable("no lease was granted in time"))?;
        if let Some(lease) = self.with_room(ttl) {
            return Ok(lease);
        }

        let catalog = connections.catalog().clone();
        let id = catalog.grant_announcement_lease(ttl).await?;
        // Nothing is sent on this channel. Dropping the lease closes it, which stops the renewal.
        let (_renewed, dropped) = oneshot::channel();
        let lease = Arc::new(Lease { id, is_retired: watch::Sender::new(false), _renewed });
        let renewal = renew(catalog, id, ttl, self.began_at, lease.is_retired.clone(), dropped);
        connections.runtime().spawn(renewal);

        let mut leases = self.leases.lock();
        // Forget the leases that were dropped.
        leases.retain(|_, same_ttl| {
            same_ttl.retain(|lease| lease.strong_count() > 0);
            !same_ttl.is_empty()
        });
        leases.entry(ttl).or_default().push(Arc::downgrade(&lease));
        Ok(lease)
    }

    /// Returns the newest lease with this TTL that is neither retired nor full. Each share holds one strong reference.
    fn with_room(&self, ttl: Duration) -> Option<Arc<Lease>> {
        let leases = self.leases.lock();
        let with_room =
            leases.get(&ttl)?.iter().rev().filter(|lease| lease.strong_count() < LEASE_KEYS_MAX);
        with_room.filter_map(Weak::upgrade).find(|lease| !*lease.is_retired.borrow())
    }

    /// Waits until an announcement may be moved or withdrawn.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.changes.acquire().await.ok()
    }

    pub(crate) fn ids(&self) -> Vec<LeaseId> {
        let leases = self.leases.lock();
        leases.values().flatten().filter_map(Weak::upgrade).map(|lease| lease.id).collect()
    }
}

impl LeaseShare {
    pub(crate) fn id(&self) -> LeaseId {
        self.lease.id
    }

    fn retire(&self) {
        self.lease.is_retired.send_if_modified(|is_retired| !std::mem::replace(is_retired, true));
    }

    pub(crate) fn is_retired(&self) -> bool {
        *self.lease.is_retired.borrow()
    }

    /// Waits until the lease is retired or has expired.
    pub(crate) async fn retired(&self) {
        // It cannot fail: the sender is in `self`.
        let _ = self.lease.is_retired.subscribe().wait_for(|is_retired| *is_retired).await;
    }

    /// Returns the share, under which certainly nothing is or will be stored.
    pub(crate) fn release(mut self) {
        self.may_be_used = false;
    }
}

impl Drop for LeaseShare {
    fn drop(&mut self) {
        if self.may_be_used {
            self.retire();
        }
    }
}

/// Renews a lease until it has expired, or revokes it when its last share is dropped.
async fn renew(
    catalog: Catalog,
    lease: LeaseId,
    ttl: Duration,
    began_at: Instant,
    is_retired: watch::Sender<bool>,
    mut dropped: oneshot::Receiver<()>,
) {
    // Three renewals fit into one TTL, with a tenth of it to spare.
    let interval = ttl * 3 / 10;
    let mut backoff = METASTORE_BACKOFF;
    // Renewals are due at whole intervals after `began_at`, so that leases with the same TTL are renewed together.
    let until_next_renewal = || {
        let nanos_into_interval = began_at.elapsed().as_nanos() % interval.as_nanos();
        interval - Duration::from_nanos_u128(nanos_into_interval)
    };

    let mut delay = until_next_renewal();
    loop {
        tokio::select! {
            _ = &mut dropped => break,
            () = sleep(delay) => {}
        }
        match catalog.renew_announcements(lease).await {
            Ok(()) => {
                delay = until_next_renewal();
                backoff = METASTORE_BACKOFF;
            }
            Err(error) if error.is_lease_lost() => {
                // The writers must move to another lease, and nothing is left to revoke.
                is_retired.send_replace(true);
                return;
            }
            Err(error) => {
                tracing::debug!(%lease, %error, "failed to renew announcements, retrying");
                delay = backoff.next_delay().min(interval);
            }
        }
    }

    if let Err(error) = catalog.end_announcements(lease).await {
        tracing::debug!(%lease, %error, "failed to revoke a lease, leaving it to expire");
    }
}
