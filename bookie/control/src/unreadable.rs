//! The ledgers that an outage has made unreadable.

use std::collections::BTreeMap;

use inkfast_catalog::roster::Roster;
use inkfast_protocol::{LedgerId, LedgerMetadata};

use crate::availability;
use crate::bookies::Bookies;

/// The ledgers with an entry that has no complete replica on a running bookie, each with its log.
#[derive(Debug, Default)]
pub(crate) struct Unreadable(BTreeMap<LedgerId, Option<String>>);

impl Unreadable {
    /// Adds a ledger if it is unreadable with `roster`, the serving roster of `bookies`.
    pub(crate) fn observe(&mut self, bookies: &Bookies, roster: &Roster, ledger: &LedgerMetadata) {
        let is_incomplete = |id| {
            bookies.get(id).is_some_and(|bookie| bookie.incomplete.contains_key(&ledger.ledger))
        };
        for (fragment, availability) in availability::of_fragments(roster, ledger, is_incomplete) {
            // Incomplete replicas may complete each other, so they alone prove nothing. The search for losses judges
            // them by their entries.
            let has_outage = fragment.ensemble.iter().any(|id| !roster.is_running(*id));
            if has_outage && availability.replicas == 0 {
                self.0.insert(ledger.ledger, ledger.log.clone());
            }
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Returns the ledgers with their logs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LedgerId, Option<&str>)> {
        self.0.iter().map(|(ledger, log)| (*ledger, log.as_deref()))
    }
}
