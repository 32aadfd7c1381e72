//! Chooses the bookies that a read asks.

use std::cmp::Reverse;

use super::span::Span;
use crate::policy::Ranking;
use crate::{BookieId, EntryId, LedgerMetadata};

/// Which bookies a read prefers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sources {
    pub(super) ranking: Ranking,
    /// Selects among equally good bookies.
    pub(super) turn: u64,
}

/// A stripe that is not yet part of a request.
struct UnassignedStripe {
    /// The next entry to receive.
    next: u64,
    /// The bookies that may be asked for it. There is at least one, and all are equally good.
    candidates: Vec<BookieId>,
}

impl Sources {
    /// Groups stripes of a span into few requests. Returns the bookie and the stripes of each request.
    ///
    /// A stripe is identified by its next entry. A stripe whose bookies were all tried gets no request.
    ///
    /// This is a greedy set cover. Suppose that E=6 and Qw=3, that the next entries are 0 to 5, and that `turn` is 0.
    /// Entry 0 is on the bookies b0, b1 and b2. Each of them has three of the stripes, so the first one, b0, gets the
    /// stripes 0, 4 and 5. Entry 1 is on b1, b2 and b3. Only b3 has all of the remaining stripes 1, 2 and 3, so it gets
    /// them. If `turn` is 1, the search starts at entry 1, and chooses b1 and b4.
    pub(super) fn assign(
        &self,
        metadata: &LedgerMetadata,
        span: &Span,
        next_entries: &[u64],
    ) -> Vec<(BookieId, Vec<u64>)> {
        let mut unassigned = Vec::with_capacity(next_entries.len());
        for &next in next_entries {
            let candidates = self.best(metadata, span, next);
            if !candidates.is_empty() {
                unassigned.push(UnassignedStripe { next, candidates });
            }
        }

        // Each turn starts at another stripe, which spreads the requests over the ensemble.
        let period = span.period;
        let first_stripe = self.turn % period;
        unassigned.sort_by_key(|stripe| (stripe.next + period - first_stripe) % period);

        let mut requests = Vec::new();
        while let Some(lowest_next) = unassigned.iter().map(|stripe| stripe.next).min() {
            // A request reads all its stripes from one first entry on. With a period of 6, a request from entry 0 can
            // include a stripe whose next entry is 5. If that is 11, the request would fetch entry 5 a second time.
            let next_limit = lowest_next + period;
            let bookie = choose_bookie(&unassigned, next_limit);
            let stripes = unassigned.extract_if(.., |stripe| stripe.can_join(bookie, next_limit));
            requests.push((bookie, stripes.map(|stripe| stripe.next).collect()));
        }
        requests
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

        let rank = |bookie: &BookieId| self.ranking.rank(*bookie);
        let best_rank = untried.iter().map(rank).min();
        untried.retain(|bookie| Some(rank(bookie)) == best_rank);
        untried
    }
}

impl UnassignedStripe {
    /// Returns whether this stripe can be part of a request to `bookie` whose stripes all start below `next_limit`.
    fn can_join(&self, bookie: BookieId, next_limit: u64) -> bool {
        self.next < next_limit && self.candidates.contains(&bookie)
    }
}

/// Chooses a bookie for the first stripe that starts below `next_limit`: the candidate that can serve the most stripes
/// in one request. The earlier candidate wins a tie.
fn choose_bookie(unassigned: &[UnassignedStripe], next_limit: u64) -> BookieId {
    let first_stripe = unassigned
        .iter()
        .find(|stripe| stripe.next < next_limit)
        .expect("the lowest next entry is below the limit");
    let stripe_count = |bookie: BookieId| {
        unassigned.iter().filter(|stripe| stripe.can_join(bookie, next_limit)).count()
    };

    // `max_by_key` would return the last candidate of a tie.
    let candidates = first_stripe.candidates.iter().copied();
    candidates
        .min_by_key(|bookie| Reverse(stripe_count(*bookie)))
        .expect("a stripe has a candidate")
}
