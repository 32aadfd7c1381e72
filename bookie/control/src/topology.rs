//! Finds misplaced ledgers.
//!
//! A *place* is an index in an ensemble.

use std::collections::BTreeMap;

use inkfast::placement::{Candidate, Cost, Rule, Site, ensemble};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::{BookieId, Fragment, LedgerMetadata, Placement};
use siphasher::sip::SipHasher13;

/// The sites of a cluster's bookies. It ignores their hosts, which guide each choice of a bookie but cause no move.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    sites: BTreeMap<BookieId, Site>,
    /// The bookies that may receive replicas.
    targets: BTreeMap<Site, Vec<BookieId>>,
}

/// What is wrong with the placement of a ledger, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Misplacement {
    /// It violates a rule that was requested for it.
    Violation,
    /// It has the default rule, or satisfies its own, but other bookies would be better.
    Improvable,
}

/// All that the placement of a ledger is judged by.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Layout {
    rule: Rule,
    ensembles: Box<[Vec<BookieId>]>,
}

impl Layout {
    /// Returns the layout of a ledger.
    pub fn of(metadata: &LedgerMetadata) -> Self {
        let ensembles = metadata.fragments.iter().map(|fragment| fragment.ensemble.clone());
        Self { rule: Rule::of(metadata), ensembles: ensembles.collect() }
    }
}

impl Topology {
    /// Creates the topology of some bookies, each with whether it may receive replicas.
    pub(crate) fn new(bookies: impl IntoIterator<Item = (BookieId, Site, bool)>) -> Self {
        let mut topology = Self::default();
        for (bookie, site, is_target) in bookies {
            let site = Site { host: None, ..site };
            if is_target {
                topology.targets.entry(site.clone()).or_default().push(bookie);
            }
            topology.sites.insert(bookie, site);
        }
        topology
    }

    /// Returns the topology of all bookies. One that is down may receive replicas, because it is expected back.
    pub fn expected(roster: &Roster) -> Self {
        Self::of(roster, |entry| Some(!entry.is_withdrawn() && !entry.is_replaced))
    }

    /// Returns the topology of all bookies, in which only the writable ones may receive replicas.
    pub(crate) fn writable(roster: &Roster) -> Self {
        Self::of(roster, |entry| Some(entry.is_writable()))
    }

    /// Like [`writable`](Self::writable), but omits the bookies that are down.
    pub(crate) fn running(roster: &Roster) -> Self {
        Self::of(roster, |entry| entry.is_running.then(|| entry.is_writable()))
    }

    /// Omits the bookies that have never registered, and those for which `is_target` returns `None`.
    fn of(roster: &Roster, is_target: fn(&RosterEntry) -> Option<bool>) -> Self {
        let known = roster.bookies.iter().filter(|(_, it)| !it.registration.addresses.is_empty());
        Self::new(
            known.filter_map(|(id, it)| Some((*id, Site::of(&it.registration), is_target(it)?))),
        )
    }

    /// Returns a number by which two processes can tell whether they judge ledgers alike.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for (bookie, site) in &self.sites {
            let is_target = self.targets.get(site).is_some_and(|targets| targets.contains(bookie));
            bytes.extend(bookie.0.as_bytes());
            bytes.push(u8::from(is_target));
            for label in [&site.rack, &site.group] {
                bytes.push(u8::from(label.is_some()));
                bytes.extend(label.as_deref().unwrap_or_default().as_bytes());
                // This byte ends the label, because UTF-8 never has it.
                bytes.push(0xff);
            }
        }
        SipHasher13::new().hash(&bytes)
    }

    /// Returns whether a fragment has more replicas on the leaving bookies than there are other bookies to move them to.
    pub(crate) fn has_no_target(&self, metadata: &LedgerMetadata, leaving: &[BookieId]) -> bool {
        let rule = Rule::of(metadata);
        metadata.fragments.iter().any(|Fragment { ensemble, .. }| {
            let allowed_targets = self
                .targets
                .iter()
                .filter(|(site, _)| rule.admits(site))
                .flat_map(|(_, bookies)| bookies);
            let spares = allowed_targets
                .filter(|bookie| !ensemble.contains(bookie) && !leaving.contains(bookie));
            let to_replace = ensemble.iter().filter(|bookie| leaving.contains(bookie));
            spares.count() < to_replace.count()
        })
    }

    /// Returns the sites that may receive replicas; none if all bookies have the same site, so that no move helps.
    pub(crate) fn useful_sites(&self) -> Vec<Site> {
        let is_useful = |target: &&Site| self.sites.values().any(|site| site != *target);
        self.targets.keys().filter(is_useful).cloned().collect()
    }

    /// Returns what is wrong with the placement of a ledger.
    pub fn misplacement(&self, metadata: &LedgerMetadata) -> Option<Misplacement> {
        let rule = Rule::of(metadata);
        metadata.fragments.iter().filter_map(|fragment| self.judge(rule, &fragment.ensemble)).min()
    }

    /// Returns whether the ledgers with a layout have a [`misplacement`](Self::misplacement).
    pub fn is_misplaced(&self, layout: &Layout) -> bool {
        layout.ensembles.iter().any(|ensemble| self.judge(layout.rule, ensemble).is_some())
    }

    /// Returns whether the bookies of a fragment are known, and moving replicas would improve it.
    pub(crate) fn can_improve(&self, metadata: &LedgerMetadata, fragment: &Fragment) -> bool {
        let rule = Rule::of(metadata);
        let sites = self.sites_of(&fragment.ensemble);
        if sites.iter().any(Option::is_none) {
            return false;
        }

        if self.has_move(rule, &fragment.ensemble) {
            return true;
        }

        // No move to a spare helps, but a striped fragment may need moves between its own bookies. Its write
        // sets are smaller than its ensemble, so the order of the bookies matters. If a new ledger could satisfy the
        // rule, a better ensemble exists.
        rule.replication.is_striped()
            && rule.cost(&sites).violations > 0
            && self.can_follow(metadata)
    }

    /// Returns whether a new ledger with the same rule could be created.
    pub(crate) fn can_follow(&self, metadata: &LedgerMetadata) -> bool {
        let rule = Rule::of(metadata);
        let mut candidates = Vec::new();
        for (site, bookies) in &self.targets {
            // No ensemble needs more bookies of one site than it has places. We only ask whether one exists, so all
            // candidates get the same free space of 1 byte.
            for bookie in bookies.iter().take(rule.replication.ensemble()) {
                candidates.push(Candidate::new(*bookie, site.clone(), 1));
            }
        }
        ensemble(&candidates, rule).is_ok()
    }

    /// Returns what moving a ledger's replicas off a bookie would do to its placement, unless that stays as good.
    pub(crate) fn without(
        &self,
        metadata: &LedgerMetadata,
        bookie: BookieId,
    ) -> Option<Misplacement> {
        let rule = Rule::of(metadata);
        let harm = |fragment: &Fragment| {
            let place = fragment.ensemble.iter().position(|member| *member == bookie)?;
            let sites = self.sites_of(&fragment.ensemble);
            let spare_sites = self.spares(&fragment.ensemble).filter(|site| rule.admits(site));

            // A lower cost is a better placement, so the replica would move to the spare with the lowest.
            let cost_before = rule.cost(&sites);
            let Some(cost_after) =
                spare_sites.map(|site| rule.cost_with(&sites, place, site)).min()
            else {
                // The lack of a spare counts as harm only if the ledger is restricted to a group.
                return rule.placement.group.is_some().then_some(Misplacement::Violation);
            };

            // Nobody has requested the default rule, so breaking it does not count as a violation.
            if cost_after.violations > cost_before.violations
                && rule.placement != Placement::default()
            {
                Some(Misplacement::Violation)
            } else if cost_after > cost_before {
                Some(Misplacement::Improvable)
            } else {
                None
            }
        };

        // The worst misplacement sorts first.
        metadata.fragments.iter().filter_map(harm).min()
    }

    /// Returns what is wrong with an ensemble. Breaking the default rule, which nobody requested, is only improvable.
    fn judge(&self, rule: Rule, ensemble: &[BookieId]) -> Option<Misplacement> {
        match rule.cost(&self.sites_of(ensemble)).violations {
            0 => self.has_move(rule, ensemble).then_some(Misplacement::Improvable),
            _ if rule.placement == Placement::default() => Some(Misplacement::Improvable),
            _ => Some(Misplacement::Violation),
        }
    }

    /// Returns whether moving one replica to a spare bookie would improve an ensemble.
    fn has_move(&self, rule: Rule, ensemble: &[BookieId]) -> bool {
        let sites = self.sites_of(ensemble);
        let improves =
            |site| (0..sites.len()).any(|place| rule.improved(&sites, place, site).is_some());
        rule.cost(&sites) != Cost::default() && self.spares(ensemble).any(improves)
    }

    fn sites_of(&self, ensemble: &[BookieId]) -> Vec<Option<&Site>> {
        ensemble.iter().map(|bookie| self.sites.get(bookie)).collect()
    }

    /// Returns the sites that have a target outside an ensemble.
    fn spares(&self, ensemble: &[BookieId]) -> impl Iterator<Item = &Site> {
        let has_spare = |bookies: &[BookieId]| bookies.iter().any(|it| !ensemble.contains(it));
        self.targets.iter().filter(move |(_, bookies)| has_spare(bookies)).map(|(site, _)| site)
    }
}
