//! The reader: reads a range of confirmed entries and delivers them in order.
//!
//! A [`Request`] asks one bookie for a range of entries and a number of bytes, its *credit*. The bookie stops at
//! whichever ends first, so a wrong guess of the entries' sizes costs a further request, but neither memory nor a
//! second read. The bookies of a write set take turns. If E > Qw, each stripe has its own requests.
//!
//! A *stripe* has the entries with the same write set. It is divided into *spans* of successive entries, and each
//! request is for one span. Events of a request that has ended or was cancelled find no span, and are ignored.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::{BookieId, EntryId, LedgerMetadata, Refusal, RunSlice};

pub use actions::{ReaderAction, Request, RequestId, UnreadableEntry};
use stripe::{Span, Stripe};

mod actions;
mod stripe;

/// The default of [`Preferences::window_bytes`].
const WINDOW_BYTES: u64 = 8 << 20;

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
    stripes: Vec<Stripe>,
    /// The unresponsive bookies, ordered by their latest failure. They are tried in this order, and only after
    /// all others.
    unresponsive: Vec<BookieId>,
    /// The bookies that are tried first, unless they are unresponsive.
    near: Vec<BookieId>,
    /// Selects the bookie of a write set that is asked next, among equally good ones.
    turn: u64,
    last_request: RequestId,
    /// Whether the read is for one entry, as that of a takeover is.
    is_single: bool,
    ended: bool,
    actions: VecDeque<ReaderAction>,
}

/// Which bookies a [`Reader`] prefers, and how far it reads ahead.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// The bookies to try last.
    pub unresponsive: Vec<BookieId>,
    /// The bookies to try first: those in the client's rack.
    pub near: Vec<BookieId>,
    /// About how many bytes are requested and not taken by the user. The default is 8 MiB.
    pub window_bytes: Option<u64>,
    /// Restricts the read to the replica at this place: its share of the entries that are not lost.
    pub place: Option<usize>,
}

/// The index of a stripe, and that of one of its spans.
type SpanIndex = (usize, usize);

impl Reader {
    /// Starts reading a range of entries, all of which must be confirmed.
    pub fn new(
        metadata: LedgerMetadata,
        entries: RangeInclusive<EntryId>,
        Preferences { unresponsive, near, window_bytes, place }: Preferences,
    ) -> Self {
        Self {
            stripes: stripe::divide(
                &metadata,
                &entries,
                place,
                window_bytes.unwrap_or(WINDOW_BYTES),
            ),
            // Short reads are spread over the bookies too.
            turn: metadata.ledger.get().wrapping_add(entries.start().get()),
            metadata,
            unresponsive,
            near,
            last_request: 0,
            is_single: entries.start() == entries.end(),
            ended: false,
            actions: VecDeque::new(),
        }
    }

    /// Handles the next verified entries of a request.
    pub fn on_entries(&mut self, request: RequestId, entries: Vec<RunSlice>) {
        let Some(span_index @ (stripe, span)) = self.span_of(request) else { return };
        if !self.stripes[stripe].expects(span, &entries) {
            let why = "the bookie sent entries that were not requested".to_owned();
            return self.on_refused(request, Refusal::Unknown(why));
        }

        // The first request to respond wins, and the others for this span are cancelled.
        let rivals = self.span(span_index).requests.extract_if(.., |(id, _)| *id != request);
        for (rival, bookie) in rivals.collect::<Vec<_>>() {
            self.actions.push_back(ReaderAction::Cancel(rival));
            // Request ids rise. A bookie that was asked first and still lost is slow, so it is tried last from now on.
            let was_asked_earlier = rival < request;
            if was_asked_earlier {
                self.note_unresponsive(bookie);
            }
        }

        self.span(span_index).responder = Some(request);
        self.stripes[stripe].receive(span, entries);
        self.deliver();
    }

    /// Signals that a request has used up its credit.
    pub fn on_finished(&mut self, request: RequestId) {
        let Some(span_index) = self.span_of(request) else { return };
        let Span { requests, responder, refusals, .. } = self.span(span_index);
        // The responder is the request that has returned the span's latest entries.
        if *responder != Some(request) {
            return self.on_unresponsive(request, "the bookie ended the read without an entry");
        }

        requests.retain(|(id, _)| *id != request);
        if requests.is_empty() {
            // The rest of the span is planned anew, and any bookie may be asked for it.
            refusals.clear();
        }
    }

    /// Handles a bookie's refusal to return the next entry of a request, which ends the request.
    pub fn on_refused(&mut self, request: RequestId, refusal: Refusal) {
        let Some(span_index) = self.span_of(request) else { return };
        let Span { requests, refusals, .. } = self.span(span_index);
        let is_newest = requests.last().is_some_and(|(newest, _)| *newest == request);
        for (_, bookie) in requests.extract_if(.., |(id, _)| *id == request) {
            refusals.push((bookie, refusal.clone()));
        }

        // If there is a newer request, another bookie has been asked already.
        if is_newest {
            self.request(span_index);
        }
    }

    /// Handles a connection failure or timeout, which ends the request. From now on the bookie is tried last, even
    /// after bookies that failed earlier and may be back.
    pub fn on_unresponsive(&mut self, request: RequestId, why: &str) {
        let Some(at) = self.span_of(request) else { return };
        let found = self.span(at).requests.iter().find(|(other, _)| *other == request);
        if let Some(&(_, bookie)) = found {
            self.note_unresponsive(bookie);
        }
        self.on_refused(request, Refusal::Unknown(why.to_owned()));
    }

    /// Signals that a request is late. The reader hedges: it asks another bookie, and keeps this request.
    pub fn on_late(&mut self, request: RequestId) {
        if let Some(at) = self.span_of(request)
            && self.span(at).requests.last().is_some_and(|(newest, _)| *newest == request)
        {
            self.request(at);
        }
    }

    /// Signals that the user has taken delivered entries, which makes room for further ones.
    pub fn on_taken(&mut self, entries: &RunSlice) {
        if let Some(stripe) = self.stripes.iter_mut().find(|it| it.has(entries.ids().start)) {
            stripe.on_taken(entries);
        }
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
        let Some(next_stripe) = self.next_stripe() else {
            self.end(ReaderAction::Done);
            return;
        };

        // The first span of that stripe has the next entry to deliver.
        let span = &self.stripes[next_stripe].spans[0];
        if span.refusals.len() == self.metadata.replication.write_quorum() {
            let entry = EntryId::new(span.next);
            let refusals = span.refusals.clone();
            self.end(ReaderAction::Fail(UnreadableEntry { entry, refusals }));
            return;
        }

        for stripe in 0..self.stripes.len() {
            while let Some(span) = self.stripes[stripe].plan() {
                self.request((stripe, span));
                // The bookies of a write set take turns, to share the load.
                self.turn = self.turn.wrapping_add(1);
            }
        }
    }

    fn end(&mut self, last: ReaderAction) {
        self.ended = true;
        self.stripes.clear();
        self.actions.push_back(last);
    }

    /// Delivers the received entries in order.
    fn deliver(&mut self) {
        while let Some(entries) = self.next_stripe().and_then(|it| self.stripes[it].pop_held()) {
            self.actions.push_back(ReaderAction::Deliver(entries));
        }
    }

    /// Returns the stripe of the next entry to deliver, unless all are delivered.
    fn next_stripe(&self) -> Option<usize> {
        let firsts = self.stripes.iter().enumerate();
        firsts.filter_map(|(index, it)| Some((it.first()?, index))).min().map(|(_, index)| index)
    }

    /// Requests the rest of a span from the best bookie that was not asked for its next entry, if there is one.
    fn request(&mut self, span_index: SpanIndex) {
        let (stripe, span) = span_index;
        let Span { next, requests, refusals, .. } = &self.stripes[stripe].spans[span];
        let ensemble = &self.metadata.fragment_of(EntryId::new(*next)).ensemble;
        let replication = self.metadata.replication;

        // With striping, the entry determines the write set. Without it, every bookie has every entry, and `turn` only
        // rotates their order, which spreads the requests.
        let rotation = if replication.is_striped() { *next } else { self.turn };
        let write_set = replication.write_set(rotation).map(|place| ensemble[place]);
        let untried = write_set.filter(|bookie| {
            requests.iter().all(|(_, asked)| asked != bookie)
                && refusals.iter().all(|(tried, _)| tried != bookie)
        });

        // Prefer a responsive bookie, and among those a near one.
        let best = untried.min_by_key(|bookie| {
            // A responsive bookie has the rank `None`, which sorts first.
            let unresponsive_rank = self.unresponsive.iter().position(|other| other == bookie);
            let is_far = !self.near.contains(bookie);
            (unresponsive_rank, is_far)
        });
        let Some(bookie) = best else { return };

        self.last_request += 1;
        let id = self.last_request;
        self.span(span_index).requests.push((id, bookie));
        let mut request = self.stripes[stripe].request(span, id, bookie);
        request.is_short |= self.is_single;
        self.actions.push_back(ReaderAction::Request(request));
    }

    fn note_unresponsive(&mut self, bookie: BookieId) {
        self.unresponsive.retain(|other| *other != bookie);
        self.unresponsive.push(bookie);
    }

    /// Returns the span that a request is for, unless the request has ended.
    fn span_of(&self, request: RequestId) -> Option<SpanIndex> {
        let has_request = |span: &Span| span.requests.iter().any(|(id, _)| *id == request);
        let mut stripes = self.stripes.iter().enumerate();
        stripes
            .find_map(|(index, stripe)| Some((index, stripe.spans.iter().position(has_request)?)))
    }

    fn span(&mut self, (stripe, span): SpanIndex) -> &mut Span {
        &mut self.stripes[stripe].spans[span]
    }
}
