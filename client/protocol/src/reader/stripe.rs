//! Divides the entries of a read into requests, within a window of bytes.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::{Request, RequestId};
use crate::lost::LostEntries;
use crate::{
    BookieId, ENTRY_HEADER_BYTES, EntryId, LedgerMetadata, LedgerState, Refusal, RunSlice,
};

/// A request is for about this fraction of the window, so that several bookies work at the same time.
const REQUESTS_PER_WINDOW: u64 = 8;
/// The least that a request is for, if there are many stripes.
const REQUEST_BYTES_MIN: u64 = 64 << 10;
/// The most bytes of a short request.
const SHORT_BYTES_MAX: u64 = 64 << 10;
/// The assumed size of an open ledger's entries, until one has arrived.
const ENTRY_BYTES_GUESS: u64 = 1 << 10;

/// The entries of a read that have the same write set and are not delivered yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stripe {
    /// The stripe has the entries whose ids leave this remainder.
    number: u64,
    /// The distance between two entries.
    step: u64,
    /// In ascending order.
    pub(super) spans: VecDeque<Span>,
    window_bytes: u64,
    /// The bytes that are delivered, and that the user has not taken.
    untaken_bytes: u64,
    sample: Sample,
}

/// The total size of the latest entries, and their number. Both are 0 while the size is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    bytes: u64,
    entries: u64,
}

/// Successive entries of a stripe, within one fragment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Span {
    /// The next entry to receive.
    pub(super) next: u64,
    last: u64,
    /// The received entries that are not delivered yet.
    held: VecDeque<RunSlice>,
    held_bytes: u64,
    /// The outstanding requests for the next entry, the oldest first. All but one are hedges.
    pub(super) requests: Vec<(RequestId, BookieId)>,
    /// The request that has returned the latest entries.
    pub(super) responder: Option<RequestId>,
    /// The refusals of the next entry.
    pub(super) refusals: Vec<(BookieId, Refusal)>,
}

/// Returns the stripes of a range, which share a window. With a place, they have only the entries of its replica.
///
/// With an ensemble of 3 and a write quorum of 2, the entries 4 to 9 form the stripes {4, 7}, {5, 8} and {6, 9}.
/// Without striping, there is one stripe.
pub(super) fn divide(
    metadata: &LedgerMetadata,
    entries: &RangeInclusive<EntryId>,
    place: Option<usize>,
    window_bytes: u64,
) -> Vec<Stripe> {
    let replication = metadata.replication;
    let step = if replication.is_striped() { replication.ensemble() as u64 } else { 1 };
    let start = entries.start().get();
    let last = entries.end().get();

    // Each of the first `step` entries begins a stripe.
    let mut stripe_starts = Vec::new();
    for first in (start..=last).take_while(|entry| entry - start < step) {
        let is_due = match place {
            Some(place) => replication.write_set(first).any(|due| due == place),
            None => true,
        };
        if is_due {
            stripe_starts.push(first);
        }
    }

    // For a closed ledger, the estimate of the entry size starts with one entry of the average size.
    let sample = match metadata.state {
        LedgerState::Closed { last: Some(last), length } => {
            let average_payload = length / last.next().get();
            Sample { bytes: average_payload.saturating_add(ENTRY_HEADER_BYTES as u64), entries: 1 }
        }
        _ => Sample::default(),
    };
    let skips_lost = place.is_some();
    let new_stripe = |first: &u64| Stripe {
        number: first % step,
        step,
        spans: spans(metadata, *first..=last, step, skips_lost),
        window_bytes: window_bytes / stripe_starts.len() as u64,
        untaken_bytes: 0,
        sample,
    };
    stripe_starts.iter().map(new_stripe).collect()
}

/// Returns the entries of a stripe, divided at the ends of fragments and at the lost entries that are skipped.
///
/// With a step of 3 and a new fragment at entry 8, the range `1..=13` gives the spans {1, 4, 7} and {10, 13}.
fn spans(
    metadata: &LedgerMetadata,
    entries: RangeInclusive<u64>,
    step: u64,
    skips_lost: bool,
) -> VecDeque<Span> {
    let lost = if skips_lost { metadata.lost_entries() } else { LostEntries::default() };
    let mut spans = VecDeque::new();
    let mut next = *entries.start();
    while entries.contains(&next) {
        if lost.contains(EntryId::new(next)) {
            next += step;
            continue;
        }

        let limit = match metadata.next_fragment_after(EntryId::new(next)) {
            Some(next_fragment_first) => (next_fragment_first.get() - 1).min(*entries.end()),
            None => *entries.end(),
        };
        // If no entry is lost, jump to the stripe's last entry within the limit. Otherwise check each entry on the way.
        let mut last = if lost.is_empty() { limit - (limit - next) % step } else { next };
        while last + step <= limit && !lost.contains(EntryId::new(last + step)) {
            last += step;
        }
        spans.push_back(Span { next, last, ..Span::default() });
        next = last + step;
    }
    spans
}

impl Stripe {
    pub(super) const fn has(&self, entry: EntryId) -> bool {
        entry.get() % self.step == self.number
    }

    /// Returns the next entry to deliver, unless all are delivered.
    pub(super) fn first(&self) -> Option<u64> {
        let span = self.spans.front()?;
        Some(span.held.front().map_or(span.next, |held| held.ids().start.get()))
    }

    /// Returns the index of a span that has to be requested now, after cutting it to the size of a request. Returns
    /// `None` if no span needs a request, or if the window is full.
    pub(super) fn plan(&mut self) -> Option<usize> {
        // A span with refusals is not planned, because the reader itself passes it on to the next bookie.
        let is_idle = |span: &Span| span.requests.is_empty() && span.refusals.is_empty();
        let index = self.spans.iter().position(|span| span.next <= span.last && is_idle(span))?;
        if !self.has_room_for(index) {
            return None;
        }

        // A request is for at least one entry, however large that is.
        let entries_per_request = (self.request_bytes() / self.entry_bytes()).max(1);
        let Span { next, last, .. } = self.spans[index];
        // A short remainder is not worth a request of its own.
        if self.remaining(index) > entries_per_request + entries_per_request / 8 {
            let rest =
                Span { next: next + entries_per_request * self.step, last, ..Span::default() };
            self.spans[index].last = rest.next - self.step;
            self.spans.insert(index + 1, rest);
        }
        Some(index)
    }

    /// Returns whether the window allows a request for a span.
    fn has_room_for(&self, index: usize) -> bool {
        // Later spans may fill the window, and must not keep the user waiting for the first one.
        if index == 0 && self.untaken_bytes + self.spans[0].held_bytes < self.window_bytes / 4 {
            return true;
        }
        let is_entry_size_known = self.sample.entries > 0;
        is_entry_size_known
            && self.used_bytes().saturating_add(self.reserved_bytes(1)) <= self.window_bytes
    }

    /// Returns a request for the rest of a span.
    pub(super) fn request(&self, index: usize, id: RequestId, bookie: BookieId) -> Request {
        let from = EntryId::new(self.spans[index].next);
        let to = EntryId::new(self.spans[index].last);
        let is_short = self.remaining(index).saturating_mul(self.entry_bytes()) <= SHORT_BYTES_MAX;
        Request { id, bookie, from, to, stripes: self.step, credit: self.credit(), is_short }
    }

    /// Returns whether these are the next entries of a span.
    pub(super) fn expects(&self, index: usize, entries: &[RunSlice]) -> bool {
        let Span { next, last, .. } = self.spans[index];
        let mut expected = next;
        for slice in entries {
            let first = slice.ids().start.get();
            let end = slice.ids().end.get();
            // A slice has consecutive ids, so with striping its second entry would belong to another stripe.
            let is_in_stripe = self.step == 1 || slice.count() == 1;
            if first != expected || end - 1 > last || !is_in_stripe {
                return false;
            }
            expected = end - 1 + self.step;
        }
        // There must be at least one entry.
        expected > next
    }

    /// Takes the entries that a span [expects](Self::expects).
    pub(super) fn receive(&mut self, index: usize, slices: Vec<RunSlice>) {
        let span = &mut self.spans[index];
        for entries in slices {
            let last_received = entries.ids().end.get() - 1;
            span.next = last_received + self.step;
            span.held_bytes += memory_bytes(&entries);
            self.sample.bytes += entries.encoded_bytes() as u64;
            self.sample.entries += entries.count() as u64;
            span.held.push_back(entries);
        }

        // The refusals were about an entry that has now arrived.
        span.refusals.clear();
        if span.next > span.last {
            // The span is complete.
            span.requests.clear();
        }

        // The sample estimates the size of an entry. Halving both of its sums gives later entries more weight.
        if self.sample.bytes > self.window_bytes && self.sample.entries > 1 {
            self.sample.bytes /= 2;
            self.sample.entries /= 2;
        }
    }

    /// Removes the next entries to deliver, if they have arrived.
    pub(super) fn pop_held(&mut self) -> Option<RunSlice> {
        let span = self.spans.front_mut()?;
        let entries = span.held.pop_front()?;
        span.held_bytes -= memory_bytes(&entries);
        self.untaken_bytes += memory_bytes(&entries);
        self.spans.pop_front_if(|span| span.next > span.last && span.held.is_empty());
        Some(entries)
    }

    pub(super) fn on_taken(&mut self, entries: &RunSlice) {
        self.untaken_bytes -= memory_bytes(entries);
    }

    /// Returns the bytes that have arrived and are not taken, and those that the requests are for.
    fn used_bytes(&self) -> u64 {
        let used = self.spans.iter().enumerate().map(|(index, span)| match span.requests[..] {
            [] => span.held_bytes,
            _ => span.held_bytes.saturating_add(self.reserved_bytes(self.remaining(index))),
        });
        used.fold(self.untaken_bytes, u64::saturating_add)
    }

    /// Returns the part of the window that a request for this many entries takes. If they exceed its credit, they
    /// still come before those of later requests.
    fn reserved_bytes(&self, entries: u64) -> u64 {
        entries.saturating_mul(self.entry_bytes()).max(self.credit())
    }

    /// Returns how many entries of a span have not arrived.
    fn remaining(&self, index: usize) -> u64 {
        (self.spans[index].last + self.step - self.spans[index].next) / self.step
    }

    /// Returns the average size of the latest entries.
    fn entry_bytes(&self) -> u64 {
        self.sample.bytes.checked_div(self.sample.entries).unwrap_or(ENTRY_BYTES_GUESS).max(1)
    }

    fn request_bytes(&self) -> u64 {
        (self.window_bytes / REQUESTS_PER_WINDOW).max(REQUEST_BYTES_MIN)
    }

    /// Returns a request's credit. The margin lets most requests reach their last entry.
    fn credit(&self) -> u64 {
        self.request_bytes() + self.request_bytes() / 4
    }
}

/// Returns the memory that entries occupy, which is that of their whole run.
fn memory_bytes(entries: &RunSlice) -> u64 {
    entries.run().bytes().len() as u64
}
