//! The ledgers that an outage has made unreadable. Only a scan can find them, because a recheck keeps no ensembles of
//! closed ledgers.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::roster::Roster;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};

use crate::availability;
use crate::bookies::Bookies;

/// The ledgers of a scan with an entry that has no complete replica on a running bookie.
#[derive(Debug, Default)]
pub(crate) struct Unreadable {
    /// Each ledger with its log.
    ledgers: BTreeMap<LedgerId, Option<String>>,
    /// The bookies that were down or had a fault of a disk at the end of the scan.
    out: BTreeSet<BookieId>,
    /// The fewest complete replicas on running bookies that any entry has. `None` if there is no entry.
    fewest_replicas: Option<usize>,
}

impl Unreadable {
    /// Adds a ledger if it is unreadable with `roster`, the serving roster of `bookies`.
    pub(crate) fn observe(&mut self, bookies: &Bookies, roster: &Roster, ledger: &LedgerMetadata) {
        let is_incomplete = |id| {
            bookies.get(id).is_some_and(|bookie| bookie.incomplete.contains_key(&ledger.ledger))
        };
        for (fragment, availability) in availability::of_fragments(roster, ledger, is_incomplete) {
            self.lower_fewest_replicas(Some(availability.replicas));
            // Incomplete replicas may complete each other, so they alone prove nothing. The search for losses judges
            // them by their entries.
            let has_outage = fragment.ensemble.iter().any(|id| !roster.is_running(*id));
            if has_outage && availability.replicas == 0 {
                self.ledgers.insert(ledger.ledger, ledger.log.clone());
            }
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.ledgers.extend(other.ledgers);
        self.lower_fewest_replicas(other.fewest_replicas);
    }

    fn lower_fewest_replicas(&mut self, replicas: Option<usize>) {
        self.fewest_replicas = self.fewest_replicas.into_iter().chain(replicas).min();
    }

    /// Notes which bookies are out, after all ledgers were observed.
    pub(crate) fn finish(&mut self, bookies: &Bookies) {
        self.out = bookies.iter().filter(|it| it.is_out()).map(|it| it.id).collect();
    }

    /// Returns the ledgers with their logs, except those of a bookie that has returned or left since the scan.
    pub(crate) fn remaining<'a>(
        &'a self,
        bookies: &'a Bookies,
    ) -> impl Iterator<Item = (LedgerId, Option<&'a str>)> {
        let (still_out, returned): (Vec<_>, Vec<_>) =
            self.out.iter().filter_map(|id| bookies.get(*id)).partition(|it| it.is_out());
        let remaining = self.ledgers.iter().filter(move |(ledger, _)| {
            still_out.iter().any(|bookie| bookie.has_replica_of(**ledger))
                && !returned.iter().any(|bookie| bookie.has_replica_of(**ledger))
        });
        remaining.map(|(ledger, log)| (*ledger, log.as_deref()))
    }

    /// Returns whether the bookies that have gone out since the scan are too few to make another ledger unreadable.
    pub(crate) fn covers_outage(&self, bookies: &Bookies) -> bool {
        let newly_out =
            bookies.in_use().filter(|it| it.is_out() && !self.out.contains(&it.id)).count();
        newly_out == 0 || self.fewest_replicas.is_some_and(|fewest| newly_out < fewest)
    }
}
