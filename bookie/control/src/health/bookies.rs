//! The health of the bookies.

use std::collections::BTreeSet;

use inkfast::Error;
use inkfast_catalog::replication_status::{BookieReplicas, ReplicationStatus};
use inkfast_catalog::{Catalog, Registration};
use inkfast_protocol::{BookieId, Replication};
use inkfast_wire::CertificateState;

use super::finding::Finding;
use super::text::counted;

/// All bookies that were not decommissioned, sorted by address.
#[derive(Debug)]
pub struct Bookies(pub Vec<Bookie>);

/// A bookie.
#[derive(Debug)]
pub struct Bookie {
    /// The bookie's id.
    pub id: BookieId,
    /// The bookie's registration, response and replicas.
    pub replicas: BookieReplicas,
    /// The current registration, or the last one if the bookie is down. Empty if there has never been one.
    pub place: Registration,
    /// Whether an operator drains the bookie.
    pub is_drained: bool,
    /// Whether an operator drains the bookie, or has made it read-only.
    pub is_withdrawn: bool,
}

impl Bookies {
    /// Adds what operators have set to a status.
    pub async fn read(catalog: &Catalog, status: ReplicationStatus) -> Result<Self, Error> {
        let drained = catalog.drained_bookies().await?;
        let read_only = catalog.read_only_bookies().await?;
        let mut places = catalog.last_registrations().await?;
        let bookie = |(id, replicas): (BookieId, BookieReplicas)| Bookie {
            id,
            place: replicas.registration.clone().or_else(|| places.remove(&id)).unwrap_or_default(),
            replicas,
            is_drained: drained.contains(&id),
            is_withdrawn: drained.contains(&id) || read_only.contains(&id),
        };
        let mut bookies: Vec<_> = status.bookies.into_iter().map(bookie).collect();
        bookies.sort_by_cached_key(Bookie::name);
        Ok(Self(bookies))
    }

    /// Returns the bookies that are registered or have ledgers.
    pub fn in_use(&self) -> impl Iterator<Item = &Bookie> {
        self.0.iter().filter(|bookie| bookie.is_in_use())
    }

    /// Returns the bookies that can be chosen for new ledgers.
    pub fn writable(&self) -> impl Iterator<Item = &Bookie> {
        self.0.iter().filter(|bookie| bookie.is_writable())
    }

    /// Names the bookies in use that are down, as in `bookie a:1 is down`. Returns `None` if all are up.
    pub fn describe_down(&self) -> Option<String> {
        match &self.in_use().filter(|it| it.is_down()).map(Bookie::name).collect::<Vec<_>>()[..] {
            [] => None,
            [bookie] => Some(format!("bookie {bookie} is down")),
            bookies => Some(format!("bookies {} are down", bookies.join(", "))),
        }
    }

    /// Returns what is wrong with the bookies.
    pub(super) fn findings(&self, now_ms: u64, repair_delay_s: u64) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.shortage().map(Finding::unhealthy));
        for bookie in &self.0 {
            findings.extend(bookie.problems().into_iter().map(Finding::unhealthy));
            findings.extend(bookie.certificate_findings(now_ms));
            // A bookie whose address another one has taken over is not expected back.
            let has_address = |it: &Bookie| it.place.addresses == bookie.place.addresses;
            if !bookie.is_in_use() && !self.in_use().any(has_address) {
                let name = bookie.name();
                let is_replaced =
                    |rack: &&String| self.in_use().any(|it| it.place.rack.as_ref() == Some(*rack));
                let lost_rack = bookie.place.rack.as_ref().filter(|rack| !is_replaced(rack));
                let first =
                    lost_rack.map(|rack| format!("replace rack {rack} and ")).unwrap_or_default();
                findings.push(Finding::warning(format!(
                    "bookie {name} is down, and has no ledgers: start it, or {first}run `inkfast bookie \
                     decommission {}`",
                    bookie.id
                )));
            }
        }
        let unregistered = self.0.iter().filter(|it| it.replicas.registration.is_none());
        let degraded: BTreeSet<_> = unregistered.flat_map(|it| &it.replicas.ledgers).collect();
        if !degraded.is_empty() {
            findings.push(Finding::unhealthy(format!(
                "{} ({}): restart each bookie that is down, with `--rejoin-empty ADDR` if its disk is \
                 lost, or wait for re-replication, which starts after {repair_delay_s} s if there is a spare bookie",
                counted(degraded.len(), "under-replicated ledger"),
                self.describe_down().unwrap_or_default(),
            )));
        }
        findings
    }

    /// Returns the problem that too few bookies are writable, if the cluster has it.
    fn shortage(&self) -> Option<String> {
        let (writable, total) = (self.writable().count(), self.in_use().count());
        // A cluster smaller than the default ensemble uses smaller ones.
        let needed = total.min(Replication::DEFAULT.ensemble());
        if writable >= needed {
            return None;
        }
        let mut problem = format!("only {writable} of {total} bookies are writable");
        if let Some(down) = self.describe_down() {
            problem += &format!(" ({down})");
        }
        let withdrawn = self.in_use().filter(|bookie| bookie.is_withdrawn);
        let withdrawn: Vec<_> = withdrawn.map(Bookie::name).collect();
        if total - withdrawn.len() < needed {
            problem += &format!(
                "; new ledgers cannot be created with the default ensemble: start another bookie, \
                 or undo `read-only` or `drain` for {}",
                withdrawn.join(", ")
            );
        }
        Some(problem)
    }
}

impl Bookie {
    /// Returns how messages refer to the bookie: by its address if known, otherwise by its id.
    pub fn name(&self) -> String {
        self.place.addresses.first().cloned().unwrap_or_else(|| self.id.to_string())
    }

    /// Returns whether the bookie is not registered, or has not responded.
    pub const fn is_down(&self) -> bool {
        !self.replicas.has_responded()
    }

    const fn is_in_use(&self) -> bool {
        self.replicas.registration.is_some() || !self.replicas.ledgers.is_empty()
    }

    pub(crate) const fn is_writable(&self) -> bool {
        self.replicas.is_available() && self.place.read_only.is_none() && !self.is_drained
    }

    /// Returns why a registered bookie is unhealthy, apart from its incomplete replicas.
    fn problems(&self) -> Vec<String> {
        let BookieReplicas { registration, unresponsive, faults, is_refilling, .. } =
            &self.replicas;
        let (Some(registration), name) = (registration, self.name()) else { return Vec::new() };
        if let Some(why) = unresponsive {
            return vec![format!(
                "bookie {name} is registered but does not respond ({why}): restart it, or check its \
                 certificate and that it is reachable at this address"
            )];
        }
        let reported: BTreeSet<_> = registration.warnings.iter().chain(faults).collect();
        let mut problems: Vec<_> =
            reported.iter().map(|it| format!("bookie {name}: {it}")).collect();
        // Bookies of earlier releases give only the reason.
        if let Some(reason) = &registration.read_only
            && problems.is_empty()
            && !self.is_withdrawn
        {
            problems.push(format!("bookie {name} is read-only: {reason}"));
        }
        if *is_refilling && self.replicas.incomplete.is_empty() {
            let problem = "is still refilling a data directory: wait for it to finish";
            problems.push(format!("bookie {name} {problem}"));
        }
        problems
    }

    fn certificate_findings(&self, now_ms: u64) -> Vec<Finding> {
        let state = self.replicas.registration.as_ref().and_then(|found| {
            Some(CertificateState {
                ends_at_ms: found.certificate_ends_at_ms?,
                renew_at_ms: found.certificate_renew_at_ms,
                rejected: found.certificate_rejected.clone(),
            })
        });
        let name = format!("bookie {}", self.name());
        state.map(|state| Finding::of_certificate(&name, &state, now_ms)).unwrap_or_default()
    }
}

#[cfg(test)]
pub(super) mod tests;
