//! Divides the entries of a read into spans, and tracks how far each stripe of a span has arrived.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::RequestId;
use crate::lost::LostEntries;
use crate::{BookieId, EntryId, LedgerMetadata, Refusal, Stripes};

/// Successive entries within one fragment, which have not all arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Span {
    pub(super) last: u64,
    /// The distance between two entries of a stripe.
    pub(super) period: u64,
    /// The stripes that still lack an entry.
    pub(super) stripes: Vec<Stripe>,
}

/// The entries of a span that have the same write set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stripe {
    /// The next entry to receive.
    pub(super) next: u64,
    /// The outstanding requests for the next entry, the oldest first. All but one are hedges.
    pub(super) requests: Vec<(RequestId, BookieId)>,
    /// The refusals of the next entry.
    pub(super) refusals: Vec<(BookieId, Refusal)>,
}

/// Returns the spans of a range, which end where fragments do. With a place, they have only the entries of its replica
/// that are not lost.
pub(super) fn divide(
    metadata: &LedgerMetadata,
    entries: &RangeInclusive<EntryId>,
    place: Option<usize>,
) -> VecDeque<Span> {
    let replication = metadata.replication;
    let wanted = place.map_or(Stripes::ALL, |place| Stripes::of_place(replication, place));
    let lost = if place.is_some() { metadata.lost_entries() } else { LostEntries::default() };

    let mut spans = VecDeque::new();
    let mut first = *entries.start();
    while first <= *entries.end() {
        // A span is either outside a lost range, or inside one, where each stripe is lost entirely or not at all.
        let lost_range =
            lost.ranges().get(lost.ranges().partition_point(|range| range.last < first));
        let is_in_lost_range = lost_range.is_some_and(|range| range.first <= first);
        let lost_boundary =
            lost_range.map(|range| if is_in_lost_range { range.last.next() } else { range.first });
        let boundaries = lost_boundary.into_iter().chain(metadata.next_fragment_after(first));
        let last =
            boundaries.fold(entries.end().get(), |last, boundary| last.min(boundary.get() - 1));

        let period =
            if replication.is_striped() || is_in_lost_range { replication.ensemble() } else { 1 };
        let stripes: Vec<_> = (first.get()..=last)
            .take(period)
            .filter(|entry| wanted.contains(*entry) && !lost.contains(EntryId::new(*entry)))
            .map(|next| Stripe { next, ..Stripe::default() })
            .collect();
        if !stripes.is_empty() {
            spans.push_back(Span { last, period: period as u64, stripes });
        }
        first = EntryId::new(last).next();
    }
    spans
}

impl Span {
    /// Returns the stripe with the lowest entry that has not arrived.
    pub(super) fn first_stripe(&self) -> &Stripe {
        self.stripes.iter().min_by_key(|stripe| stripe.next).expect("a complete span is removed")
    }

    /// Returns how many entries have not arrived.
    pub(super) fn remaining(&self) -> u64 {
        self.stripes.iter().map(|stripe| self.count_from(stripe.next)).sum()
    }

    /// Returns how many entries a stripe has from one of them on.
    pub(super) const fn count_from(&self, entry: u64) -> u64 {
        (self.last - entry) / self.period + 1
    }

    pub(super) fn has_requests(&self) -> bool {
        self.stripes.iter().any(|stripe| !stripe.requests.is_empty())
    }

    /// Returns the next entry of each stripe that is selected.
    pub(super) fn next_entries(&self, is_selected: impl Fn(&Stripe) -> bool) -> Vec<u64> {
        self.stripes.iter().filter(|stripe| is_selected(stripe)).map(|stripe| stripe.next).collect()
    }

    /// Keeps about the first `count` entries that have not arrived, and returns the others, if there are any.
    pub(super) fn split_after(&mut self, count: u64) -> Option<Self> {
        assert!(count > 0 && !self.has_requests(), "a request would cover two spans");
        let end =
            self.first_stripe().next + (count * self.period).div_ceil(self.stripes.len() as u64);
        if end > self.last {
            return None;
        }

        let mut rest = Self { stripes: Vec::new(), ..*self };
        for stripe in &self.stripes {
            let next = Stripes::of_entries(self.period, [stripe.next]).first_from(end);
            if stripe.next >= end {
                rest.stripes.push(stripe.clone());
            } else if next <= self.last {
                rest.stripes.push(Stripe { next, ..Stripe::default() });
            }
        }
        self.last = end - 1;
        self.remove_complete_stripes();
        (!rest.stripes.is_empty()).then_some(rest)
    }

    pub(super) fn remove_complete_stripes(&mut self) {
        self.stripes.retain(|stripe| stripe.next <= self.last);
    }
}

impl Stripe {
    /// Returns whether the stripe waits to be requested. One with refusals does not, because the reader passes it on to
    /// the next bookie at once.
    pub(super) const fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.refusals.is_empty()
    }

    pub(super) fn has_request(&self, request: RequestId) -> bool {
        self.requests.iter().any(|(id, _)| *id == request)
    }

    /// Returns whether no other bookie was asked after this request.
    pub(super) fn is_newest(&self, request: RequestId) -> bool {
        self.requests.last().is_some_and(|(newest, _)| *newest == request)
    }

    /// Returns whether a bookie is being asked for the next entry, or has refused it.
    pub(super) fn has_tried(&self, bookie: BookieId) -> bool {
        self.requests.iter().any(|(_, asked)| *asked == bookie)
            || self.refusals.iter().any(|(refuser, _)| *refuser == bookie)
    }
}
