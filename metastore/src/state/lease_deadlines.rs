//! The deadlines of leases, in memory.
//!
//! The state stores the leases and their TTLs, and determines whether a lease exists. A keep-alive
//! only moves the deadline in memory, so it costs no write. A restart renews every lease for its
//! full TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::keys::LeaseId;
use crate::state::{self, Rows, StateError, lease_ttl};

/// The deadlines of all leases.
#[derive(Debug, Default)]
pub struct LeaseDeadlines {
    by_lease: BTreeMap<LeaseId, (Duration, Instant)>,
    by_deadline: BTreeSet<(Instant, LeaseId)>,
}

impl LeaseDeadlines {
    /// Loads all leases from a state. Each gets its full TTL.
    pub fn load(rows: &impl Rows, now: Instant) -> Result<Self, StateError> {
        let mut leases = Self::default();
        for lease in state::leases(rows)? {
            leases.update(rows, lease, now)?;
        }
        Ok(leases)
    }

    /// Reloads a lease after the state has changed. If it exists, it gets its full TTL.
    pub fn update(
        &mut self,
        rows: &impl Rows,
        lease: LeaseId,
        now: Instant,
    ) -> Result<(), StateError> {
        self.end(lease);
        if let Some(ttl) = lease_ttl(rows, lease)? {
            self.begin(lease, ttl, now);
        }
        Ok(())
    }

    /// Renews a lease for its full TTL. Returns false if it does not exist.
    pub fn keep_alive(&mut self, lease: LeaseId, now: Instant) -> bool {
        let Some((ttl, _)) = self.end(lease) else {
            return false;
        };
        self.begin(lease, ttl, now);
        true
    }

    /// Renews every lease for its full TTL.
    pub fn restart(&mut self, now: Instant) {
        self.by_deadline.clear();
        for (lease, (ttl, _)) in std::mem::take(&mut self.by_lease) {
            self.begin(lease, ttl, now);
        }
    }

    /// Removes and returns the expired leases. The caller must revoke them in the state.
    pub fn take_expired(&mut self, now: Instant) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        while let Some((deadline, lease)) = self.by_deadline.first().copied()
            && deadline <= now
        {
            self.end(lease);
            expired.push(lease);
        }
        expired
    }

    fn begin(&mut self, lease: LeaseId, ttl: Duration, now: Instant) {
        let deadline = now + ttl;
        self.by_lease.insert(lease, (ttl, deadline));
        self.by_deadline.insert((deadline, lease));
    }

    fn end(&mut self, lease: LeaseId) -> Option<(Duration, Instant)> {
        let (ttl, deadline) = self.by_lease.remove(&lease)?;
        self.by_deadline.remove(&(deadline, lease));
        Some((ttl, deadline))
    }
}

#[cfg(test)]
mod tests;
