//! Renews leases, and revokes those that expire.
//!
//! The leader keeps the deadlines only in memory, so a keep-alive needs no log entry. A new leader
//! renews every lease for its full TTL.

use std::time::Duration;

use inkfast_metastore::state::{Answer, LeaseDeadlines, Operation};
use inkfast_metastore::{Error, LeaseId};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use uuid::Uuid;

use super::MetastoreService;
use super::authorization::Caller;
use crate::raft::types::Outcome;

/// How often expired leases are looked for. A lease ends about that late.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
/// A member that was suspended for this long gives all leases their whole TTL again: the keep-alives
/// of that time may still be unread.
const SUSPENDED: Duration = Duration::from_secs(1);

/// Keeps a lease from expiring while its keep-alive waits in this member. The client sends no other one meanwhile.
struct Hold<'a> {
    leases: &'a Mutex<LeaseDeadlines>,
    lease: LeaseId,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.leases.lock().release(self.lease, Instant::now());
    }
}

impl MetastoreService {
    /// Ends expired leases while this member leads. When it becomes the leader, regains its majority or was suspended,
    /// it renews all leases instead, because it may have missed keep-alives. Runs until it is dropped.
    pub(crate) async fn expire_leases(self) {
        let mut ticks = interval(EXPIRY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_term = None;
        let mut last_tick = Instant::now();
        // Tasks of their own, so that a lease that takes long to end does not delay the others.
        let mut revocations = JoinSet::new();
        loop {
            ticks.tick().await;
            let now = Instant::now();
            // The term is `None` unless this member leads with a majority. Only then do clients send it keep-alives.
            let term = self.consensus.acknowledged_term();
            let was_suspended = now - last_tick > SUSPENDED;
            if term.is_some() && (term != last_term || was_suspended) {
                self.leases.lock().restart(now);
            } else if term.is_some() {
                for lease in self.leases.lock().take_expired(now) {
                    revocations.spawn(self.clone().expire(lease));
                }
            }

            // Free the tasks that have finished.
            while revocations.try_join_next().is_some() {}
            last_term = term;
            last_tick = now;
        }
    }

    /// Revokes an expired lease. If that fails, the lease gets a new deadline, so that it can expire again.
    async fn expire(self, lease: LeaseId) {
        tracing::info!(%lease, "lease expired");
        self.metrics.expired_leases.increment(1);

        // Every attempt has the same request id. That is safe, because a lease ends only once and its
        // number is never reused.
        let request = Uuid::from_u64_pair(0, lease.get());
        let ended = self.change(request, Operation::EndLease(lease)).await;
        let Err(error) = ended else { return };

        tracing::info!(%lease, %error, "revoking a lease failed, renewing it if it still exists");
        let leases = self.leases.clone();
        let now = Instant::now();
        let renew_if_exists = move |rows: &_| leases.lock().update(rows, lease, now);
        if let Err(error) = self.store.read(renew_if_exists).await {
            tracing::warn!(%lease, %error, "reading a lease failed");
        }
    }

    /// Gives a lease its whole TTL again. The keep-alive counts from its arrival, and waits in no queue.
    pub(super) async fn keep_alive(&self, caller: &Caller, lease: LeaseId) -> Outcome {
        // The hold keeps the lease from expiring while this member confirms its leadership, and renews it when it is
        // dropped. If another member leads after the confirmation, it has given the lease its whole TTL anyway.
        let _hold = self.hold(caller, lease);
        self.consensus.confirm().await?;

        // The lease may have ended meanwhile, or may have been unknown here before: an earlier leader
        // granted it, and the confirmation has waited until that was applied.
        let is_renewed = self.hold(caller, lease).is_some();
        if is_renewed {
            return Ok(Answer::Done);
        }

        // The renewal has failed. The stored state tells why; `check_lease` fails if the lease has another owner.
        let exists = self.check_lease(caller, lease).await?;
        if exists {
            Err(Error::unavailable("the lease has expired, and is being revoked"))
        } else {
            Err(Error::LeaseNotFound)
        }
    }

    fn hold(&self, caller: &Caller, lease: LeaseId) -> Option<Hold<'_>> {
        let is_held = self.leases.lock().hold(lease, caller.lease_owner().as_deref());
        is_held.then(|| Hold { leases: &self.leases, lease })
    }
}
