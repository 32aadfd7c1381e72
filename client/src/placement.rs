//! Placement: which bookies store a ledger. All decisions are pure functions, apart from their randomness.
//!
//! One function, `Rule::cost`, judges an ensemble. Creation, ensemble changes, recovery and repair
//! choose the bookies that keep the cost lowest. The control plane finds ledgers whose cost can be lowered, and
//! rebalances replicas only where that does not raise it.

use inkfast_catalog::Registration;
use inkfast_catalog::settings::StoredOptions;
use inkfast_protocol::{Group, LedgerMetadata, Placement, Places, Replication};

use crate::Error;

pub use advice::lack_of_spare;
pub(crate) use advice::{IMPOSSIBLE, for_impossible_rule};
pub use choose::{Candidate, Purpose, Vacancies, ensemble, improvement, replacements};
pub use degraded::first_ensemble;

mod advice;
mod choose;
mod degraded;
#[cfg(test)]
mod tests;

/// Where a bookie is.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site {
    /// The rack. All bookies without one count as one rack.
    pub rack: Option<String>,
    /// The group.
    pub group: Option<String>,
    /// The machine, as the bookie's first address names it. Bookies without one count as separate machines.
    pub host: Option<String>,
}

/// What the ensembles of a ledger must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rule {
    pub replication: Replication,
    pub placement: Placement,
}

/// How far an ensemble is from the ideal. Earlier fields weigh more than all later ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    /// The violations of the rule: bookies of other groups, and what its strict options forbid.
    pub violations: usize,
    /// The write sets that are in a single rack.
    in_one_rack: usize,
    /// The replicas that would have to leave their rack, so that no rack has an ack quorum.
    in_quorums: usize,
    /// The pairs of replicas that share a rack.
    pairs: usize,
    /// The pairs of replicas that share a host.
    host_pairs: usize,
}

/// Returns the minimum number of writable bookies with which a ledger can start.
fn live_min(replication: Replication) -> usize {
    let size = replication.ensemble();
    let is_enough = |live: &usize| {
        let missing: Places = places_of_missing(size, size - live, 0).into_iter().collect();
        replication.may_begin_on(missing.complement(), missing.complement())
    };
    (1..size).find(is_enough).unwrap_or(size)
}

/// Returns places for unwritable bookies. Write sets are contiguous, so they miss the fewest bookies if
/// these places are far apart.
fn places_of_missing(size: usize, missing: usize, first: usize) -> Vec<usize> {
    (0..missing).map(|at| (first + at * size / missing) % size).collect()
}

impl Site {
    /// Returns the site in a registration.
    pub fn of(registration: &Registration) -> Self {
        let address = registration.addresses.first();
        let host = address.and_then(|address| address.rsplit_once(':'));
        Self {
            rack: registration.rack.clone(),
            group: registration.group.clone(),
            host: host.map(|(host, _)| host.to_ascii_lowercase()),
        }
    }

    /// Returns the labels that an operator has given.
    pub fn labels(&self) -> (Option<&str>, Option<&str>) {
        (self.rack.as_deref(), self.group.as_deref())
    }
}

impl Rule {
    pub fn of(metadata: &LedgerMetadata) -> Self {
        Self { replication: metadata.replication, placement: metadata.placement() }
    }

    /// Returns the rule of a log's stored options, unless these are invalid.
    pub fn of_stored(stored: &StoredOptions) -> Option<Self> {
        let ensemble = stored.ensemble as usize;
        let write_quorum = stored.write_quorum as usize;
        let ack_quorum = stored.ack_quorum as usize;
        let StoredOptions { strict_racks, survive_rack_loss, .. } = *stored;
        let group = match &stored.group {
            Some(name) => Some(name.parse().ok()?),
            None => None,
        };
        Some(Self {
            replication: Replication::new(ensemble, write_quorum, ack_quorum).ok()?,
            placement: Placement { strict_racks, survive_rack_loss, group },
        })
    }

    /// Fails if no cluster could satisfy the rule.
    pub fn check(&self) -> Result<(), Error> {
        if self.placement.survive_rack_loss && self.replication.ack_quorum() == 1 {
            let why = "an ack quorum of 1 cannot survive the loss of a rack: choose at least 2";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Returns whether a bookie belongs to the ledger's group, or both have none.
    pub fn admits(&self, site: &Site) -> bool {
        site.group.as_deref() == self.placement.group.as_ref().map(Group::as_str)
    }

    /// Judges an ensemble by the sites of its places. Places without a site have no bookie yet.
    pub fn cost(&self, sites: &[Option<&Site>]) -> Cost {
        self.cost_of(sites, 0..sites.len())
    }

    /// Returns the cost of an ensemble after one place has moved to another site.
    pub fn cost_with<'a>(&self, sites: &[Option<&'a Site>], place: usize, site: &'a Site) -> Cost {
        let mut sites = sites.to_vec();
        sites[place] = Some(site);
        self.cost(&sites)
    }

    /// Returns the part of the cost that a place can change.
    fn cost_around(&self, sites: &[Option<&Site>], place: usize) -> Cost {
        let before = |distance| (place + sites.len() - distance) % sites.len();
        self.cost_of(sites, (0..self.replication.write_quorum()).map(before))
    }

    /// Returns the cost of some places, and of the write sets that start there.
    ///
    /// For example, take a write set in the racks a, a and b, with an ack quorum of 2. It adds 1 to `in_quorums`,
    /// because rack a has one replica too many, and 1 to `pairs`. It adds nothing to `in_one_rack`.
    fn cost_of(&self, sites: &[Option<&Site>], first_places: impl Iterator<Item = usize>) -> Cost {
        let Self { replication, placement } = *self;
        // A rack should have fewer replicas than an ack quorum, but may always have one.
        let replicas_per_rack_max = replication.ack_quorum().max(2) - 1;
        let mut cost = Cost::default();
        let mut members: Vec<&Site> = Vec::new();
        for first_place in first_places {
            if let Some(site) = sites[first_place] {
                let lacks_rack = placement.survive_rack_loss && site.rack.is_none();
                if !self.admits(site) || lacks_rack {
                    cost.violations += 1;
                }
            }

            members.clear();
            let write_set = replication.write_set(first_place as u64);
            members.extend(write_set.filter_map(|place| sites[place]));
            for (index, member) in members.iter().enumerate().filter(|(_, it)| it.host.is_some()) {
                cost.host_pairs +=
                    members[..index].iter().filter(|it| it.host == member.host).count();
            }

            members.sort_unstable_by_key(|member| &member.rack);
            for same_rack in members.chunk_by(|one, other| one.rack == other.rack) {
                let replicas = same_rack.len();
                // A write set of one bookie cannot span racks, so it does not count.
                if replicas > 1 && replicas == replication.write_quorum() {
                    cost.in_one_rack += 1;
                }
                cost.in_quorums += replicas.saturating_sub(replicas_per_rack_max);
                cost.pairs += replicas * (replicas - 1) / 2;
            }
        }

        // Each of these options turns a preference into a requirement.
        if placement.strict_racks {
            cost.violations += cost.in_one_rack;
        }
        if placement.survive_rack_loss {
            cost.violations += cost.in_quorums;
        }
        cost
    }

    /// Returns whether an ensemble could be [improved](Self::improved), if there were a suitable bookie.
    pub(crate) fn may_improve(&self, sites: &[Option<&Site>]) -> bool {
        let cost = self.cost(sites);
        let is_labelled = sites.iter().flatten().all(|member| member.rack.is_some());
        cost.violations > 0 || (is_labelled && cost > Cost::default())
    }

    /// Returns the cost after a move, if that is worth copying a replica. Bookies without a rack label are not
    /// spread at best effort: while a cluster gets its labels, all ledgers would move to the first labelled bookie.
    pub fn improved(&self, sites: &[Option<&Site>], place: usize, site: &Site) -> Option<Cost> {
        let before = self.cost(sites);
        let after = self.cost_with(sites, place, site);
        let is_labelled =
            site.rack.is_some() && sites.iter().flatten().all(|member| member.rack.is_some());
        let is_better = after.violations < before.violations || (is_labelled && after < before);
        if self.admits(site) && is_better { Some(after) } else { None }
    }
}
