//! Decides whether the bookies that a recovery cannot hear may have the only replicas of confirmed records.
//!
//! `inkfast status` asks the same question before the metastore is lost.
//!
//! A log may lose records only if an ack quorum of missing bookies may have stored them. With `--survive-rack-loss`,
//! one rack is never an ack quorum. These bookies do not count, unless they are in the ensemble of the log's open
//! segment:
//! - bookies of another group;
//! - bookies that were not registered at the time of any mirror that is used, and that store nothing or were replaced
//!   at their address. In an undo, or without a mirror, they do count.
//!
//! # Terms
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down. Such
//!   bookies are *in doubt*.
//! - A writer's *rule* is its quorums, and its constraints on racks and groups.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::{Rule, Site};
use inkfast_protocol::BookieId;

/// The bookies that are down, or may have lost entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doubt {
    pub(crate) bookies: BTreeMap<BookieId, Unsure>,
    /// The number of further bookies in doubt, of which only an address is known.
    pub(crate) unknown_count: usize,
}

/// A bookie that may have acknowledged entries which it has not reported.
#[derive(Clone, Debug)]
pub(crate) struct Unsure {
    /// Its rack and group, if they are known.
    pub(crate) site: Option<Site>,
    pub(crate) presence: Presence,
    /// Whether any ledger names it.
    pub(crate) has_ledgers: bool,
}

/// Whether a bookie was in the cluster when the catalog was last mirrored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// It was registered, or we must assume so.
    Registered,
    /// It was not registered, but could start again.
    Stopped,
    /// It was not registered, and another bookie runs at its address.
    Replaced,
    /// An admin has given it up.
    Decommissioned,
}

impl Unsure {
    /// Returns whether the bookie may have run since the catalog was mirrored.
    pub(crate) const fn may_have_run(&self) -> bool {
        match self.presence {
            Presence::Registered => true,
            // A bookie with ledgers may only have been restarting at that moment.
            Presence::Stopped => self.has_ledgers,
            Presence::Replaced | Presence::Decommissioned => false,
        }
    }

    /// Returns whether a writer with this rule may have chosen the bookie for an ensemble that we do not know.
    fn may_be_chosen(&self, rule: Rule) -> bool {
        let is_admitted = self.site.as_ref().is_none_or(|site| rule.admits(site));
        self.may_have_run() && is_admitted
    }
}

impl Doubt {
    /// Returns whether a writer may have confirmed an entry that only the bookies in doubt have: those that are down,
    /// or may have lost entries. `rule` is the writer's quorums, and its constraints on racks and groups.
    /// `ensemble` is the last ensemble of the writer's open ledger, or empty if no such ledger is known.
    pub(crate) fn may_hide(&self, rule: Rule, ensemble: &[BookieId]) -> bool {
        let mut possible_holders = Vec::new();
        for (id, bookie) in &self.bookies {
            if ensemble.contains(id) || bookie.may_be_chosen(rule) {
                possible_holders.push(bookie);
            }
        }

        // With `survive_rack_loss`, the bookies of a single rack cannot confirm an entry, however many they are.
        // An unknown bookie, of which we have only an address, may be in any rack.
        let is_one_rack = self.unknown_count == 0 && are_in_one_rack(&possible_holders);
        if rule.placement.survive_rack_loss && is_one_rack {
            return false;
        }
        possible_holders.len() + self.unknown_count >= rule.replication.ack_quorum()
    }
}

/// Returns whether all these bookies are known to be in the same rack.
fn are_in_one_rack(bookies: &[&Unsure]) -> bool {
    let mut racks = BTreeSet::new();
    for bookie in bookies {
        let Some(site) = &bookie.site else { return false };
        racks.insert(&site.rack);
    }
    racks.len() == 1
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{Placement, Replication};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_an_ack_quorum_that_a_writer_may_have_used_hides_records() {
        let ids = [1, 2].map(|id| BookieId(Uuid::from_u128(id)));
        let site = |rack: &str, group: Option<&str>| {
            Some(Site { rack: Some(rack.to_owned()), group: group.map(str::to_owned), host: None })
        };
        let idle =
            Unsure { site: site("a", None), presence: Presence::Stopped, has_ledgers: false };
        let running = Unsure { presence: Presence::Registered, ..idle.clone() };
        let down = Unsure { has_ledgers: true, ..idle.clone() };
        let replaced = Unsure { presence: Presence::Replaced, ..down.clone() };
        let at = |site| Unsure { site, ..running.clone() };
        for (second, survive_rack_loss, ensemble, may_hide) in [
            (running.clone(), false, &[][..], true),
            (down, false, &[], true),
            (idle, false, &[], false),
            (replaced.clone(), false, &[], false),
            (replaced, false, &ids, true),
            (at(site("a", Some("ssd"))), false, &[], false),
            (running.clone(), true, &ids, false),
            (at(site("b", None)), true, &[], true),
            (at(None), true, &[], true),
        ] {
            let placement = Placement { survive_rack_loss, ..Placement::default() };
            let rule = Rule { replication: Replication::DEFAULT, placement };
            let bookies = ids.into_iter().zip([running.clone(), second]).collect();
            let doubt = Doubt { bookies, unknown_count: 0 };
            assert_eq!(doubt.may_hide(rule, ensemble), may_hide, "{doubt:?} {rule:?}");
        }
    }
}
