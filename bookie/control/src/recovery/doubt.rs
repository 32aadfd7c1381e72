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

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::{Rule, Site};
use inkfast_protocol::BookieId;

/// The bookies that are down, or may have lost entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doubt {
    pub(crate) bookies: BTreeMap<BookieId, Unsure>,
    /// The number of further bookies in doubt, of which only an address is known.
    pub(crate) unknown: usize,
}

/// A bookie that may have acknowledged entries which it has not reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unsure {
    /// Its rack and group, if they are known.
    pub(crate) site: Option<Site>,
    /// Whether it may have been registered when the catalog was last mirrored.
    pub(crate) was_registered: bool,
    /// Whether any ledger names it.
    pub(crate) has_ledgers: bool,
    /// Whether another bookie runs at its address.
    pub(crate) is_replaced: bool,
}

impl Unsure {
    /// Returns whether the bookie may have run since the catalog was mirrored. An unregistered bookie that has ledgers
    /// counts too, because it may have been restarting at that moment.
    pub(crate) const fn may_have_run(&self) -> bool {
        self.was_registered || self.has_ledgers && !self.is_replaced
    }

    fn may_be_chosen(&self, rule: Rule) -> bool {
        self.may_have_run() && self.site.as_ref().is_none_or(|site| rule.admits(site))
    }
}

impl Doubt {
    /// Returns whether these bookies alone may have confirmed an entry under a rule. `ensemble` is the last one of the
    /// open ledger, if there is one.
    pub(crate) fn may_hide(&self, rule: Rule, ensemble: &[BookieId]) -> bool {
        let is_involved =
            |(id, it): &(&BookieId, &Unsure)| ensemble.contains(id) || it.may_be_chosen(rule);
        let sites: Vec<_> = self.bookies.iter().filter(is_involved).map(|it| &it.1.site).collect();
        let racks: Option<BTreeSet<_>> = sites.iter().map(|it| Some(&it.as_ref()?.rack)).collect();
        let is_one_rack = self.unknown == 0 && racks.is_some_and(|racks| racks.len() == 1);
        sites.len() + self.unknown >= rule.replication.ack_quorum()
            && !(rule.placement.survive_rack_loss && is_one_rack)
    }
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
            Some(Site { rack: Some(rack.to_owned()), group: group.map(str::to_owned) })
        };
        let idle = Unsure { site: site("a", None), ..Unsure::default() };
        let running = Unsure { was_registered: true, ..idle.clone() };
        let down = Unsure { has_ledgers: true, ..idle.clone() };
        let replaced = Unsure { is_replaced: true, ..down.clone() };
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
            let doubt = Doubt { bookies, unknown: 0 };
            assert_eq!(doubt.may_hide(rule, ensemble), may_hide, "{doubt:?} {rule:?}");
        }
    }
}
