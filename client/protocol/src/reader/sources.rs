//! Chooses the bookies that a read asks.

use std::cmp::Reverse;

use super::span::Span;
use crate::{BookieId, EntryId, LedgerMetadata};

/// Which bookies a read prefers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sources {
    /// The unresponsive bookies, ordered by their latest failure. They are tried in this order, and only after
    /// all others.
    pub(super) unresponsive: Vec<BookieId>,
    /// The bookies that are tried first, unless they are unresponsive.
    pub(super) near: Vec<BookieId>,
    /// Selects among equally good bookies.
    pub(super) turn: u64,
}

impl Sources {
    pub(super) fn note_unresponsive(&mut self, bookie: BookieId) {
        self.unresponsive.retain(|other| *other != bookie);
        self.unresponsive.push(bookie);
    }

    /// Assigns some stripes of a span, given by their next entries, to as few of the best bookies as possible. Leaves
    /// out a stripe whose bookies were all tried.
    ///
    /// At E=6 and Qw=3, the places 0 and 3 may get three stripes each. In the next turn, 1 and 4 do.
    pub(super) fn assign(
        &self,
        metadata: &LedgerMetadata,
        span: &Span,
        next_entries: &[u64],
    ) -> Vec<(BookieId, Vec<u64>)> {
        let mut choices: Vec<_> =
            next_entries.iter().map(|&next| (next, self.best(metadata, span, next))).collect();
        choices.retain(|(_, bookies)| !bookies.is_empty());
        let period = span.period;
        choices.sort_by_key(|(next, _)| (next + period - self.turn % period) % period);

        let mut assigned = Vec::new();
        while let Some(lowest) = choices.iter().map(|(next, _)| *next).min() {
            // A request has one first entry, so it can have only stripes that have arrived equally far.
            let is_level = |next: u64| next < lowest + period;
            let suits = |bookie: BookieId, (next, bookies): &(u64, Vec<BookieId>)| {
                is_level(*next) && bookies.contains(&bookie)
            };
            let stripe_count = |bookie: &BookieId| {
                Reverse(choices.iter().filter(|choice| suits(*bookie, choice)).count())
            };

            let (_, bookies) =
                choices.iter().find(|(next, _)| is_level(*next)).expect("the lowest is level");
            let bookie =
                bookies.iter().copied().min_by_key(stripe_count).expect("each choice has a bookie");
            let taken = choices.extract_if(.., |choice| suits(bookie, choice));
            assigned.push((bookie, taken.map(|(next, _)| next).collect()));
        }
        assigned
    }

    /// Returns the best bookies that were not tried for the next entry of a stripe. They are equally good.
    fn best(&self, metadata: &LedgerMetadata, span: &Span, next: u64) -> Vec<BookieId> {
        let stripe = span
            .stripes
            .iter()
            .find(|stripe| stripe.next == next)
            .expect("the span has the stripe");
        let ensemble = &metadata.fragment_of(EntryId::new(next)).ensemble;
        let replication = metadata.replication;

        // With striping, the entry determines the write set. Without it, every bookie has every entry, and `turn` only
        // rotates their order, which spreads the requests.
        let rotation = if replication.is_striped() { next } else { self.turn };
        let write_set = replication.write_set(rotation).map(|place| ensemble[place]);
        let mut untried: Vec<_> = write_set.filter(|bookie| !stripe.has_tried(*bookie)).collect();

        // Prefer a responsive bookie, and among those a near one.
        let rank = |bookie: &BookieId| {
            // A responsive bookie has the rank `None`, which sorts first.
            let unresponsive_rank = self.unresponsive.iter().position(|other| other == bookie);
            (unresponsive_rank, !self.near.contains(bookie))
        };
        let best_rank = untried.iter().map(rank).min();
        untried.retain(|bookie| Some(rank(bookie)) == best_rank);
        untried
    }
}
