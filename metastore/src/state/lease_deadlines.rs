//! The deadlines of leases, in memory.
//!
//! The state stores the leases and their TTLs, and determines whether a lease exists. A keep-alive
//! only moves the deadline in memory, so it needs no disk. A restart renews every lease for its
//! full TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::keys::LeaseId;
use crate::state::{self, Rows, StateError, lease_terms};

/// The deadlines of all leases.
#[derive(Debug, Default)]
pub struct LeaseDeadlines {
    by_lease: BTreeMap<LeaseId, Lease>,
    by_deadline: BTreeSet<(Instant, LeaseId)>,
}

/// What the state stores of a lease.
#[derive(Debug)]
pub struct LeaseTerms {
    pub(super) ttl: Duration,
    pub(super) owner: Option<String>,
}

#[derive(Debug)]
struct Lease {
    terms: LeaseTerms,
    deadline: Instant,
    /// The keep-alives that have arrived, and have no response yet.
    holds: usize,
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
        self.set(lease, lease_terms(rows, lease)?, now);
        Ok(())
    }

    /// Like [`update`](Self::update), with what was read from the state.
    pub fn set(&mut self, id: LeaseId, terms: Option<LeaseTerms>, now: Instant) {
        let holds = self.remove(id).map_or(0, |lease| lease.holds);
        if let Some(terms) = terms {
            self.insert_renewed(id, Lease { terms, deadline: now, holds }, now);
        }
    }

    /// Renews a lease for its full TTL. Returns false if it does not exist.
    pub fn keep_alive(&mut self, id: LeaseId, now: Instant) -> bool {
        let Some(lease) = self.remove(id) else { return false };
        self.insert_renewed(id, lease, now);
        true
    }

    /// Keeps a lease from expiring until it is [released](Self::release). Returns false if it does not exist, or
    /// belongs to another certificate than the one with this name. Without a name, the owner does not matter.
    ///
    /// A keep-alive holds its lease from its arrival to its response. Several may do so at a time.
    pub fn hold(&mut self, id: LeaseId, certificate_name: Option<&str>) -> bool {
        let Some(lease) = self.by_lease.get_mut(&id) else { return false };
        if let Some(owner) = lease.terms.owner.as_deref()
            && let Some(certificate_name) = certificate_name
            && owner != certificate_name
        {
            return false;
        }
        lease.holds += 1;
        true
    }

    /// Ends a [hold](Self::hold), and renews the lease for its full TTL.
    pub fn release(&mut self, id: LeaseId, now: Instant) {
        if let Some(lease) = self.remove(id) {
            self.insert_renewed(id, Lease { holds: lease.holds.saturating_sub(1), ..lease }, now);
        }
    }

    /// Renews every lease for its full TTL.
    pub fn restart(&mut self, now: Instant) {
        self.by_deadline.clear();
        for (id, lease) in std::mem::take(&mut self.by_lease) {
            self.insert_renewed(id, lease, now);
        }
    }

    /// Removes and returns the expired leases. The caller must revoke them in the state.
    pub fn take_expired(&mut self, now: Instant) -> Vec<LeaseId> {
        let due = self.by_deadline.iter().take_while(|(deadline, _)| *deadline <= now);
        let expired: Vec<_> =
            due.map(|(_, id)| *id).filter(|id| self.by_lease[id].holds == 0).collect();
        for id in &expired {
            self.remove(*id);
        }
        expired
    }

    fn insert_renewed(&mut self, id: LeaseId, lease: Lease, now: Instant) {
        let deadline = now + lease.terms.ttl;
        self.by_lease.insert(id, Lease { deadline, ..lease });
        self.by_deadline.insert((deadline, id));
    }

    fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.by_lease.remove(&id)?;
        self.by_deadline.remove(&(lease.deadline, id));
        Some(lease)
    }
}

#[cfg(test)]
mod tests;
