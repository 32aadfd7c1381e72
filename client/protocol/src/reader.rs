//! The reader: reads a range of confirmed entries and delivers them in order.
//!
//! A [`Request`] asks one bookie for a range of entries and a number of bytes, its *credit*. The bookie stops at
//! whichever ends first, so a wrong guess of the entries' sizes costs a further request, but neither memory nor a
//! second read.
//!
//! The range is divided into *spans* of successive entries, and the bookies take turns with them. If E > Qw, a span has
//! several [stripes](Stripes), and no bookie has them all. A bookie's stripes are interleaved on its disk, so reading one
//! costs as much as reading all. Therefore few bookies are asked, each for all that it has of a span. After a failure,
//! each stripe continues with the next bookie of its own write set.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use crate::policy::Ranking;
use crate::{BookieId, EntryId, LedgerMetadata, Refusal, RunSlice, Stripes};

pub use actions::{ReaderAction, Request, RequestId, UnreadableEntry};
pub use short::plan_short_read;
use sources::Sources;
use span::{Span, Stripe};
use window::Window;

mod actions;
mod short;
mod sources;
mod span;
#[cfg(test)]
mod tests;
mod window;

/// The default of [`Preferences::window_bytes`].
pub const WINDOW_BYTES: u64 = 8 << 20;

/// Reads a range of confirmed entries.
///
/// Pass events to the `on_*` methods, and drain [`next_action`](Self::next_action) after each call. Events of
/// cancelled requests are ignored.
///
/// If a bookie refuses an entry, the next one of the write set is asked. If a bookie is late, the next one is asked
/// too, and the first to respond continues.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reader {
    metadata: LedgerMetadata,
    /// The entries that have not arrived, in ascending order.
    spans: VecDeque<Span>,
    /// The entries that have arrived and wait for earlier ones, by their first id.
    held: BTreeMap<EntryId, RunSlice>,
    window: Window,
    sources: Sources,
    /// The requests that some stripe waits for.
    requests: BTreeMap<RequestId, Outstanding>,
    last_request: RequestId,
    /// Whether the read is for one entry, as that of a takeover is.
    is_single: bool,
    ended: bool,
    actions: VecDeque<ReaderAction>,
}

/// Which bookies a [`Reader`] prefers, and how far it reads ahead.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// The order in which the replicas are asked.
    pub ranking: Ranking,
    /// About how many bytes are requested and not taken by the user. The default is 8 MiB.
    pub window_bytes: Option<u64>,
    /// Restricts the read to the replica at this place: its share of the entries that are not lost.
    pub place: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Outstanding {
    request: Request,
    /// The entry that the bookie sends next. Another bookie may have been faster with its stripe.
    next: u64,
}

impl Reader {
    /// Starts reading a range of entries, all of which must be confirmed.
    pub fn new(
        metadata: LedgerMetadata,
        entries: RangeInclusive<EntryId>,
        Preferences { ranking, window_bytes, place }: Preferences,
    ) -> Self {
        // Short reads are spread over the bookies too.
        let turn = metadata.ledger.get().wrapping_add(entries.start().get());
        Self {
            spans: span::divide(&metadata, &entries, place),
            held: BTreeMap::new(),
            window: Window::new(&metadata, window_bytes.unwrap_or(WINDOW_BYTES)),
            sources: Sources { ranking, turn },
            requests: BTreeMap::new(),
            metadata,
            last_request: 0,
            is_single: entries.start() == entries.end(),
            ended: false,
            actions: VecDeque::new(),
        }
    }

    /// Handles the next verified entries of a request.
    pub fn on_entries(&mut self, request: RequestId, entries: Vec<RunSlice>) {
        let Some(index) = self.span_of(request) else { return };
        let outstanding = self.requests.get_mut(&request).expect("the request has a span");
        let Some(next) = outstanding.next_after(&entries) else {
            let why = "the bookie sent entries that were not requested".to_owned();
            return self.on_refused(request, Refusal::Unknown(why));
        };
        outstanding.next = next;

        let mut rivals = BTreeMap::new();
        for slice in entries {
            self.receive(index, request, slice, &mut rivals);
        }
        self.spans[index].remove_complete_stripes();

        // The first request to respond wins a stripe. Another is cancelled once it has no stripe left.
        for (rival, bookie) in rivals {
            if self.forget_if_unused(index, rival) {
                self.actions.push_back(ReaderAction::Cancel(rival));
            }
            // Request ids rise. A bookie that was asked first and still lost is slow, so it is tried last from now on.
            if rival < request {
                self.sources.ranking.note_unresponsive(bookie);
            }
        }
        self.forget_if_unused(index, request);
        if self.spans[index].stripes.is_empty() {
            self.spans.remove(index);
        }
        self.deliver();
    }

    /// Signals that a request has used up its credit.
    pub fn on_finished(&mut self, request: RequestId) {
        let Some(index) = self.span_of(request) else { return };
        let outstanding = &self.requests[&request];
        if outstanding.next == outstanding.request.from.get() {
            return self.on_unresponsive(request, "the bookie ended the read without an entry");
        }

        self.requests.remove(&request);
        for stripe in
            self.spans[index].stripes.iter_mut().filter(|stripe| stripe.has_request(request))
        {
            stripe.requests.retain(|(id, _)| *id != request);
            if stripe.requests.is_empty() {
                // The rest of the stripe is planned anew, and any bookie may be asked for it.
                stripe.refusals.clear();
            }
        }
    }

    /// Handles a bookie's refusal to return the next entry of a request, which ends the request. The refusal says
    /// nothing about the request's other stripes.
    pub fn on_refused(&mut self, request: RequestId, refusal: Refusal) {
        if let Some(&Outstanding { next: refused, .. }) = self.requests.get(&request) {
            self.pass_on(request, &refusal, |stripe| stripe.next == refused);
        }
    }

    /// Handles a connection failure or timeout, which ends the request. From now on the bookie is tried last, even
    /// after bookies that failed earlier and may be back.
    pub fn on_unresponsive(&mut self, request: RequestId, why: &str) {
        if let Some(outstanding) = self.requests.get(&request) {
            self.sources.ranking.note_unresponsive(outstanding.request.bookie);
            self.pass_on(request, &Refusal::Unknown(why.to_owned()), |_| true);
        }
    }

    /// Signals that a request is late. The reader hedges: it asks other bookies, and keeps this request.
    pub fn on_late(&mut self, request: RequestId) {
        if let Some(index) = self.span_of(request) {
            let late = self.spans[index].next_entries(|stripe| stripe.is_newest(request));
            self.request(index, &late);
        }
    }

    /// Signals that the user has taken delivered entries, which makes room for further ones.
    pub fn on_taken(&mut self, entries: &RunSlice) {
        self.window.on_taken(entries);
    }

    /// Changes [`Preferences::window_bytes`] for the following requests.
    pub const fn set_window_bytes(&mut self, bytes: u64) {
        self.window.set_bytes(bytes);
    }

    /// Returns the next action, if there is one.
    pub fn next_action(&mut self) -> Option<ReaderAction> {
        if self.actions.is_empty() && !self.ended {
            self.advance();
        }
        self.actions.pop_front()
    }

    /// Ends the read if it is complete, or if every replica has refused the next entry. Otherwise requests as much as
    /// the window allows.
    fn advance(&mut self) {
        let Some(Stripe { next, refusals, .. }) = self.spans.front().map(Span::first_stripe) else {
            return self.end(ReaderAction::Done);
        };
        if refusals.len() == self.metadata.replication.write_quorum() {
            let unreadable =
                UnreadableEntry { entry: EntryId::new(*next), refusals: refusals.clone() };
            return self.end(ReaderAction::Fail(unreadable));
        }

        while let Some(index) = self.window.plan(&mut self.spans) {
            let idle = self.spans[index].next_entries(Stripe::is_idle);
            self.request(index, &idle);
            // The bookies take turns, to share the load.
            self.sources.turn = self.sources.turn.wrapping_add(1);
        }
    }

    fn end(&mut self, last: ReaderAction) {
        self.ended = true;
        self.spans.clear();
        self.held.clear();
        self.requests.clear();
        self.actions.push_back(last);
    }

    /// Keeps those entries of a slice whose stripes still wait for this request. Moves the other requests of these
    /// stripes to `rivals`.
    fn receive(
        &mut self,
        index: usize,
        request: RequestId,
        slice: RunSlice,
        rivals: &mut BTreeMap<RequestId, BookieId>,
    ) {
        let Span { period, stripes, .. } = &mut self.spans[index];
        let ids = slice.ids().start.get()..slice.ids().end.get();
        let mut won = SmallVec::<u64, 4>::new();
        for stripe in stripes
            .iter_mut()
            .filter(|stripe| ids.contains(&stripe.next) && stripe.has_request(request))
        {
            won.push(stripe.next);
            // With several stripes, a slice has at most one entry of each.
            stripe.next = ids.end.max(stripe.next + *period);
            // The refusals were about an entry that has now arrived.
            stripe.refusals.clear();
            if stripe.requests.len() > 1 {
                rivals.extend(stripe.requests.extract_if(.., |(id, _)| *id != request));
            }
        }

        if won.len() as u64 == (ids.end - ids.start).min(*period) {
            return self.hold(slice);
        }
        for entry in won.into_iter().map(EntryId::new) {
            self.hold(slice.run().slice(entry..entry.next()).expect("the slice has the entry"));
        }
    }

    fn hold(&mut self, entries: RunSlice) {
        self.window.on_received(&entries);
        self.held.insert(entries.ids().start, entries);
    }

    /// Delivers the entries before the first one that has not arrived.
    fn deliver(&mut self) {
        let awaited = self.spans.front().map_or(u64::MAX, |span| span.first_stripe().next);
        while let Some(first) = self.held.first_entry()
            && first.key().get() < awaited
        {
            let entries = first.remove();
            self.window.on_delivered(&entries);
            self.actions.push_back(ReaderAction::Deliver(entries));
        }
    }

    /// Ends a request that has failed, notes the refusal for the stripes that it concerns, and asks other bookies.
    fn pass_on(
        &mut self,
        request: RequestId,
        refusal: &Refusal,
        concerns: impl Fn(&Stripe) -> bool,
    ) {
        let Some(index) = self.span_of(request) else { return };
        self.requests.remove(&request);
        // If a stripe has a newer request, another bookie has been asked already.
        let orphaned = self.spans[index].next_entries(|stripe| stripe.is_newest(request));
        for stripe in &mut self.spans[index].stripes {
            let ended = stripe.requests.extract_if(.., |(id, _)| *id == request).next();
            if let Some((_, bookie)) = ended
                && concerns(stripe)
            {
                stripe.refusals.push((bookie, refusal.clone()));
            }
        }
        self.request(index, &orphaned);
    }

    /// Requests the rest of some stripes of a span, given by their next entries, as far as there are bookies to try.
    fn request(&mut self, index: usize, next_entries: &[u64]) {
        let span = &mut self.spans[index];
        for (bookie, entries) in self.sources.assign(&self.metadata, span, next_entries) {
            self.last_request += 1;
            let id = self.last_request;
            for stripe in span.stripes.iter_mut().filter(|stripe| entries.contains(&stripe.next)) {
                stripe.requests.push((id, bookie));
            }

            let count = entries.iter().map(|next| span.count_from(*next)).sum();
            let next = entries.iter().copied().min().expect("a request has a stripe");
            let request = Request {
                id,
                bookie,
                from: EntryId::new(next),
                to: EntryId::new(span.last),
                stripes: Stripes::of_entries(span.period, entries),
                credit: self.window.credit_for(span, count),
                is_short: self.is_single || self.window.is_short(count),
            };
            self.requests.insert(id, Outstanding { request, next });
            self.actions.push_back(ReaderAction::Request(request));
        }
    }

    /// Forgets a request if no stripe waits for it any more, and returns whether that is so.
    fn forget_if_unused(&mut self, index: usize, request: RequestId) -> bool {
        let is_used = self.spans[index].stripes.iter().any(|stripe| stripe.has_request(request));
        !is_used && self.requests.remove(&request).is_some()
    }

    /// Returns the index of the span that a request is for, unless the request has ended.
    fn span_of(&self, request: RequestId) -> Option<usize> {
        let last = self.requests.get(&request)?.request.to.get();
        Some(
            self.spans
                .binary_search_by_key(&last, |span| span.last)
                .expect("a requested span stays as it is"),
        )
    }
}

impl Outstanding {
    /// Returns the entry that follows some slices, if these are the request's next entries, and at least one.
    fn next_after(&self, slices: &[RunSlice]) -> Option<u64> {
        let Request { to, stripes, .. } = self.request;
        let mut next = self.next;
        for slice in slices {
            let ids = slice.ids().start.get()..slice.ids().end.get();
            let is_in_stripes =
                stripes == Stripes::ALL || ids.clone().all(|entry| stripes.contains(entry));
            if ids.start != next || ids.end - 1 > to.get() || !is_in_stripes {
                return None;
            }
            next = stripes.first_from(ids.end);
        }
        (next > self.next).then_some(next)
    }
}
