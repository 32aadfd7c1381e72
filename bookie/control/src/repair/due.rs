//! Decides which bookies are lost, and which ledgers a bookie repairs in which order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::roster::Roster;
use inkfast_protocol::{BookieId, LedgerId};
use tokio::time::Instant;

use super::owner::owner;
use crate::bookies::Bookies;

/// Since when each bookie has been down, as far as this process has seen it.
#[derive(Default)]
pub(crate) struct Outages(BTreeMap<BookieId, Instant>);

/// The bookies by what repairs do with them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The bookies that share the work.
    pub(crate) running: BTreeSet<BookieId>,
    /// The bookies that have been down for longer than the repair delay.
    pub(crate) lost: BTreeSet<BookieId>,
    pub(crate) drained: BTreeSet<BookieId>,
}

impl Outages {
    /// Notes which bookies are down now, and returns the roles of all.
    pub(crate) fn on_roster(&mut self, roster: &Roster, now: Instant) -> Roles {
        let since = |bookie| (bookie, self.0.get(&bookie).copied().unwrap_or(now));
        self.0 = roster.select(|entry| !entry.is_running).map(since).collect();
        let lost = self.0.iter().filter(|(_, since)| now - **since >= roster.repair.delay());
        Roles {
            running: roster.select(|entry| entry.is_running).collect(),
            lost: lost.map(|(bookie, _)| *bookie).collect(),
            drained: roster.select(|entry| entry.is_drained).collect(),
        }
    }
}

impl Roles {
    /// Returns the roles without the lost and drained bookies that a newer roster does not confirm.
    pub(crate) fn confirmed_by(&self, roster: &Roster) -> Self {
        let down = roster.select(|entry| !entry.is_running);
        Self {
            running: roster.select(|entry| entry.is_running).collect(),
            lost: down.filter(|bookie| self.lost.contains(bookie)).collect(),
            drained: roster.select(|entry| entry.is_drained).collect(),
        }
    }

    /// Returns the bookies whose replicas must move.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = BookieId> {
        self.lost.union(&self.drained).copied()
    }

    /// Returns the ledgers of leaving bookies that a bookie owns. Those with the most replicas that are leaving,
    /// unavailable or incomplete come first.
    pub(crate) fn due(&self, own: BookieId, bookies: &Bookies) -> Vec<LedgerId> {
        let mut affected = bookies.under_replicated();
        let mut due = BTreeSet::new();
        for bookie in self.leaving().filter_map(|id| bookies.get(id)) {
            for ledger in bookie.ledgers.iter().filter(|it| owner(**it, &self.running) == Some(own))
            {
                affected.entry(*ledger).or_default().insert(bookie.id);
                due.insert(*ledger);
            }
        }
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|ledger| Reverse(affected[ledger].len()));
        due
    }
}
