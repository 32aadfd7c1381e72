//! The tail: follows a ledger as it is written, and delivers its entries in order until the ledger is
//! closed.
//!
//! The ledger is divided into E *stripes*. Stripe r consists of the entries whose write set starts at place
//! r. One bookie of that write set pushes the stripe, preferably not the first: the others also store the
//! next entry, and so learn sooner that this one is confirmed. If E = Qw, the ledger may be a single stripe instead, so
//! that its runs are pushed whole.
//!
//! Every bookie that pushes reports its last add confirmed. The highest value applies to all stripes.
//!
//! A tail never decides that an entry is unreadable. Once the whole write set has failed to push a confirmed entry, it
//! leaves that entry to a [range read](crate::reader).

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::ops::RangeInclusive;

use crate::policy::Ranking;
use crate::{BookieId, EntryId, LedgerMetadata, LedgerState, RunSlice};

pub use actions::TailAction;

mod actions;

/// Identifies a push stream. Later streams of the same tail have higher ids.
pub type StreamId = u64;

/// Follows one ledger.
///
/// Pass events to the `on_*` methods, and drain [`next_action`](Self::next_action) after each call. Events
/// from replaced streams are ignored.
///
/// The tail buffers pushed entries until they can be delivered. The caller bounds this buffer through the
/// credit that it grants to the streams.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tail {
    metadata: LedgerMetadata,
    /// The next entry to deliver.
    next: EntryId,
    /// The highest entry that is known to be confirmed. For a closed ledger, its last entry.
    confirmed: Option<EntryId>,
    stripes: Vec<PushedStripe>,
    last_stream: StreamId,
    /// A bookie that could not be reached or was too slow is asked last, until it pushes an entry.
    ranking: Ranking,
    /// [`TailAction::Retry`] is outstanding.
    pausing: bool,
    ended: bool,
    actions: VecDeque<TailAction>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PushedStripe {
    /// The next entry to receive.
    next: EntryId,
    /// The received entries that are not delivered yet.
    held: VecDeque<RunSlice>,
    source: StripeSource,
    /// The bookies that have failed to push the next entry since the last backoff.
    tried: BTreeSet<BookieId>,
}

/// The source of a stripe's next entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum StripeSource {
    /// A bookie pushes the stripe, up to the entry `to`.
    Stream { stream: StreamId, bookie: BookieId, to: Option<EntryId> },
    /// All bookies of the write set have failed, and are retried after a backoff.
    Pausing,
    /// The ledger ends before the next entry.
    Ended,
}

impl Tail {
    /// Starts following a ledger at entry `from`, which need not exist yet. If the ledger is closed and ends
    /// before that entry, the tail finishes immediately.
    ///
    /// # Panics
    /// Unless `stripes` is the ensemble size (E), or is 1 while the ensemble size equals the write quorum (Qw).
    pub fn new(metadata: LedgerMetadata, from: EntryId, stripes: usize, ranking: Ranking) -> Self {
        let replication = metadata.replication;
        assert!(
            stripes == replication.ensemble() || (stripes == 1 && !replication.is_striped()),
            "no bookie would have all entries of a stripe"
        );

        let stripes = stripes as u64;
        let new_stripe = |stripe: u64| PushedStripe {
            // This is the stripe's lowest entry that is not below `from`. With 3 stripes and `from` = 7, the stripes
            // 0, 1 and 2 start at the entries 9, 7 and 8.
            next: EntryId::new(
                from.get().saturating_add((stripe + stripes - from.get() % stripes) % stripes),
            ),
            held: VecDeque::new(),
            source: StripeSource::Pausing,
            tried: BTreeSet::new(),
        };
        let mut tail = Self {
            next: from,
            confirmed: confirmed_by(&metadata),
            stripes: (0..stripes).map(new_stripe).collect(),
            last_stream: 0,
            ranking,
            pausing: false,
            ended: false,
            actions: VecDeque::new(),
            metadata,
        };

        // Nothing can be delivered yet, but this call ends the tail if the ledger is closed before `from`.
        tail.deliver();
        for stripe in 0..tail.stripes.len() {
            tail.open_stream(stripe);
        }
        tail
    }

    /// Starts again at entry `from`, after the caller has ended all streams and requests, and has read the earlier
    /// entries itself. The new tail knows which entries are confirmed, and which bookies are unresponsive.
    pub fn resume(self, metadata: LedgerMetadata, from: EntryId) -> Self {
        assert!(self.next <= from, "entries would be delivered twice");
        let mut tail = Self::new(metadata, from, self.stripes.len(), self.ranking);
        tail.note_confirmed(self.confirmed);
        tail
    }

    /// Handles verified entries that a stream has pushed.
    pub fn on_entries(&mut self, stream: StreamId, entries: RunSlice) {
        // A stream that was replaced has no source, and is ignored.
        let Some((stripe, bookie)) = self.source_of(stream) else { return };
        let ids = entries.ids();
        let stripe_count = self.stripes.len() as u64;

        // Consecutive entries belong to different stripes, unless there is only one stripe.
        let spans_stripes = stripe_count > 1 && entries.count() > 1;
        if ids.start != self.stripes[stripe].next || spans_stripes {
            return self.on_failed(stream);
        }

        self.ranking.note_responsive(bookie);
        self.note_confirmed(entries.run().last_add_confirmed());
        let PushedStripe { next, held, tried, .. } = &mut self.stripes[stripe];
        // The stripe's next entry is `stripe_count` after the last one received, which is `ids.end - 1`.
        *next = EntryId::new(ids.end.get().saturating_add(stripe_count - 1));
        held.push_back(entries);

        // The recorded failures concerned the entry that has now arrived.
        tried.clear();

        self.deliver();
        self.check_stream(stripe);
    }

    /// Handles a bookie's report that all entries up to `confirmed` are confirmed.
    pub fn on_confirmed(&mut self, confirmed: EntryId) {
        self.note_confirmed(Some(confirmed));
        self.deliver();
    }

    /// Handles a bookie's report that it cannot push an entry.
    pub fn on_missing(&mut self, stream: StreamId, entry: EntryId) {
        match self.source_of(stream) {
            Some((stripe, bookie)) if self.stripes[stripe].next == entry => {
                self.try_next_bookie(stripe, bookie);
            }
            _ => self.on_failed(stream),
        }
    }

    /// Signals that a stream failed to open, was closed, or violated the protocol.
    pub fn on_failed(&mut self, stream: StreamId) {
        let Some((stripe, bookie)) = self.source_of(stream) else { return };
        self.ranking.note_unresponsive(bookie);
        self.try_next_bookie(stripe, bookie);
    }

    /// Signals that the [awaited entry](Self::awaited_entry) is late. The tail tries another bookie.
    pub fn on_late(&mut self) {
        if let Some(entry) = self.awaited_entry()
            && let StripeSource::Stream { stream, bookie, .. } =
                self.stripes[self.stripe_of(entry)].source
        {
            self.on_failed(stream);

            // A near bookie (one in the client's rack) is preferred, and so may push all stripes. They all move now,
            // so that the tail does not wait for each to be late.
            for stripe in 0..self.stripes.len() {
                if let StripeSource::Stream { bookie: source, .. } = self.stripes[stripe].source
                    && source == bookie
                    && self.ranking.near.contains(&bookie)
                {
                    self.open_stream(stripe);
                }
            }
        }
    }

    /// Handles the ledger's metadata. It must not be older than any metadata passed earlier.
    pub fn on_metadata(&mut self, metadata: LedgerMetadata) {
        if self.ended {
            return;
        }

        let old_metadata = mem::replace(&mut self.metadata, metadata);
        self.note_confirmed(confirmed_by(&self.metadata));
        self.deliver();

        for stripe in 0..self.stripes.len() {
            let next = self.stripes[stripe].next;
            let has_new_ensemble =
                old_metadata.fragment_of(next).ensemble != self.metadata.fragment_of(next).ensemble;
            if has_new_ensemble {
                self.stripes[stripe].tried.clear();
            }

            match self.stripes[stripe].source {
                StripeSource::Stream { .. } => self.check_stream(stripe),
                // A stripe without a stream tries its new bookies, or ends if the ledger has no more entries for it.
                _ if has_new_ensemble || self.is_beyond_end(next) => self.open_stream(stripe),
                StripeSource::Pausing | StripeSource::Ended => {}
            }
        }
    }

    /// Signals that the ledger was deleted.
    pub fn on_deleted(&mut self) {
        self.end(TailAction::Deleted);
    }

    /// Signals that the backoff for [`TailAction::Retry`] has elapsed.
    pub fn on_retry(&mut self) {
        self.pausing = false;
        for stripe in 0..self.stripes.len() {
            if self.stripes[stripe].source == StripeSource::Pausing {
                self.stripes[stripe].tried.clear();
                self.open_stream(stripe);
            }
        }
    }

    /// Replaces the preferred bookies. Stripes that have left them after a failure try them again.
    pub fn on_near(&mut self, near: Vec<BookieId>) {
        self.ranking.unresponsive.retain(|bookie| !near.contains(bookie));
        self.ranking.near = near;

        for stripe in 0..self.stripes.len() {
            let PushedStripe { next, source, tried, .. } = &self.stripes[stripe];
            let has_far_source = matches!(source, StripeSource::Stream { bookie, .. } if !self.ranking.near.contains(bookie));
            // A stripe stays where it is if some bookies have already failed to push its next entry.
            if has_far_source
                && tried.is_empty()
                && self.write_set(*next).any(|bookie| self.ranking.near.contains(&bookie))
            {
                self.open_stream(stripe);
            }
        }
    }

    /// Returns the next action, if there is one.
    pub fn next_action(&mut self) -> Option<TailAction> {
        if let Some(backlog) = self.backlog()
            && self.stripes[self.stripe_of(*backlog.start())].source == StripeSource::Pausing
        {
            self.end(TailAction::ReadRange(*backlog.end()));
        }
        self.actions.pop_front()
    }

    /// Returns the entries that are confirmed but not delivered.
    pub fn backlog(&self) -> Option<RangeInclusive<EntryId>> {
        Some(self.awaited_entry()?..=self.confirmed?)
    }

    /// Returns the next entry to deliver if it is confirmed but has not arrived.
    pub fn awaited_entry(&self) -> Option<EntryId> {
        let is_confirmed = self.confirmed >= Some(self.next);
        (is_confirmed && !self.ended).then_some(self.next)
    }

    /// Returns the bookies of which one should be asked for its last add confirmed, the responsive ones first. If only
    /// near bookies push, or a single one, they may lag unnoticed while the writer continues without them, so the rest
    /// of the ensemble are witnesses. Otherwise, and for a closed ledger, the list is empty.
    pub fn witnesses(&self) -> Vec<BookieId> {
        // The bookies that may lag cannot be their own witnesses. The last arm rules out every bookie, because no
        // witness is needed then. Nor does a closed ledger need one; only such a ledger has an entry count.
        let is_ruled_out = |bookie: &BookieId| match &self.stripes[..] {
            _ if self.is_pushed_from_near() => self.ranking.near.contains(bookie),
            [PushedStripe { source: StripeSource::Stream { bookie: only, .. }, .. }] => {
                bookie == only
            }
            _ => true,
        };
        if self.metadata.entry_count().is_some() {
            return Vec::new();
        }

        let ensemble = self.metadata.last_fragment().ensemble.iter();
        let mut witnesses: Vec<_> =
            ensemble.filter(|bookie| !is_ruled_out(bookie)).copied().collect();
        witnesses.sort_by_key(|bookie| self.ranking.unresponsive.contains(bookie));
        witnesses
    }

    /// Returns whether only near bookies push, although the ensemble has others.
    fn is_pushed_from_near(&self) -> bool {
        let is_far = |bookie: &BookieId| !self.ranking.near.contains(bookie);
        let has_far_source = |stripe: &PushedStripe| matches!(&stripe.source, StripeSource::Stream { bookie, .. } if is_far(bookie));
        !self.ranking.near.is_empty()
            && !self.stripes.iter().any(has_far_source)
            && self.metadata.last_fragment().ensemble.iter().any(is_far)
    }

    /// Returns the stripe of an entry.
    pub fn stripe_of(&self, entry: EntryId) -> usize {
        // The remainder is below the number of stripes, so it fits.
        usize::try_from(entry.get() % self.stripes.len() as u64).unwrap_or(0)
    }

    /// Returns the bookie that pushes a stripe.
    pub fn source_of_stripe(&self, stripe: usize) -> Option<BookieId> {
        match self.stripes[stripe].source {
            StripeSource::Stream { bookie, .. } => Some(bookie),
            StripeSource::Pausing | StripeSource::Ended => None,
        }
    }

    /// Returns whether another bookie is likely to take over a stripe: one that has not failed, or any, if all that have
    /// failed are running again.
    pub fn has_spare_source(&self, stripe: usize, is_running: impl Fn(BookieId) -> bool) -> bool {
        let PushedStripe { next, tried, .. } = &self.stripes[stripe];
        let source = self.source_of_stripe(stripe);
        let others = || {
            self.write_set(*next).filter(|other| Some(*other) != source && !tried.contains(other))
        };
        let has_responsive = others().any(|other| !self.ranking.unresponsive.contains(&other));
        let have_all_returned = others().next().is_some() && others().all(is_running);
        has_responsive || have_all_returned
    }

    /// Returns the stripe and the bookie of a stream, or `None` if the stream was replaced.
    pub fn source_of(&self, stream: StreamId) -> Option<(usize, BookieId)> {
        self.stripes.iter().enumerate().find_map(|(stripe, of)| match of.source {
            StripeSource::Stream { stream: current, bookie, .. } if current == stream => {
                Some((stripe, bookie))
            }
            _ => None,
        })
    }

    fn note_confirmed(&mut self, confirmed: Option<EntryId>) {
        self.confirmed = match self.metadata.state {
            LedgerState::Closed { last, .. } => last,
            LedgerState::Open | LedgerState::InRecovery => self.confirmed.max(confirmed),
        };
    }

    /// Delivers the received entries in order, as far as they are confirmed.
    ///
    /// Ends the tail once it has reached the end of a closed ledger.
    fn deliver(&mut self) {
        let confirmed_end = EntryId::after(self.confirmed);
        while self.next < confirmed_end {
            let stripe = self.stripe_of(self.next);
            let held = &mut self.stripes[stripe].held;
            let Some(entries) = held.pop_front() else { return };
            let (entries, unconfirmed) = entries.split_at(confirmed_end);
            if let Some(unconfirmed) = unconfirmed {
                held.push_front(unconfirmed);
            }
            self.next = entries.ids().end;
            self.actions.push_back(TailAction::Deliver(entries));
        }

        if self.is_beyond_end(self.next) {
            self.end(TailAction::Done);
        }
    }

    /// Replaces the stripe's stream if its bookie does not store the next entry, or if the metadata
    /// now confirms entries that the bookie does not know to be confirmed.
    fn check_stream(&mut self, stripe: usize) {
        let PushedStripe { next, source: StripeSource::Stream { bookie, to, .. }, .. } =
            self.stripes[stripe]
        else {
            return;
        };

        let stores_next = self.write_set(next).any(|member| member == bookie);

        // `to` is where the fragment ended when the stream was opened. An ensemble change or a close gives the fragment
        // an end, and only a new stream tells the bookie of it.
        if !stores_next || self.end_of_fragment(next) != to || self.is_beyond_end(next) {
            self.open_stream(stripe);
        }
    }

    /// Opens a stream for a stripe to the best bookie that was not tried yet.
    fn open_stream(&mut self, stripe: usize) {
        if self.ended {
            return;
        }

        let from = self.stripes[stripe].next;
        let tried = &self.stripes[stripe].tried;
        let ensemble = &self.metadata.fragment_of(from).ensemble;
        let replication = self.metadata.replication;
        let is_single_stripe = self.stripes.len() == 1;

        // Single stripes are spread over the bookies by their ledger's id.
        let rotation = if is_single_stripe { self.metadata.ledger.get() } else { from.get() };
        let mut write_set = replication.write_set(rotation).map(|place| ensemble[place]).peekable();
        // The first bookie of the write set does not store the next entry, so it is the last one to learn that this
        // entry is confirmed.
        let informed_last = if is_single_stripe { None } else { write_set.peek().copied() };
        let untried = write_set.filter(|bookie| !tried.contains(bookie));

        // Among equally good bookies, one that is informed early wins, because `false` sorts first.
        let best = untried
            .min_by_key(|bookie| (self.ranking.rank(*bookie), Some(*bookie) == informed_last));

        self.stripes[stripe].source = if self.is_beyond_end(from) {
            StripeSource::Ended
        } else if let Some(bookie) = best {
            let to = self.end_of_fragment(from);
            self.last_stream += 1;
            let stream = self.last_stream;
            self.actions.push_back(TailAction::OpenStream { stream, bookie, stripe, from, to });
            StripeSource::Stream { stream, bookie, to }
        } else {
            // One backoff serves all stripes.
            if !mem::replace(&mut self.pausing, true) {
                self.actions.push_back(TailAction::Retry);
            }
            StripeSource::Pausing
        };
    }

    /// Notes that a bookie cannot push the next entry of a stripe, and tries another one.
    fn try_next_bookie(&mut self, stripe: usize, bookie: BookieId) {
        self.stripes[stripe].tried.insert(bookie);
        self.open_stream(stripe);
    }

    /// Ends the tail with its last action. Only the first call has an effect.
    fn end(&mut self, final_action: TailAction) {
        if self.ended {
            return;
        }
        self.ended = true;
        for stripe in &mut self.stripes {
            stripe.source = StripeSource::Ended;
        }
        self.actions.push_back(final_action);
    }

    fn write_set(&self, entry: EntryId) -> impl Iterator<Item = BookieId> + '_ {
        let ensemble = &self.metadata.fragment_of(entry).ensemble;
        self.metadata.replication.write_set(entry.get()).map(|place| ensemble[place])
    }

    /// Returns the last entry of an entry's fragment, if the fragment has an end.
    fn end_of_fragment(&self, entry: EntryId) -> Option<EntryId> {
        let before_next = self.metadata.next_fragment_after(entry).and_then(EntryId::previous);
        match self.metadata.state {
            LedgerState::Closed { last: Some(last), .. } => {
                Some(before_next.map_or(last, |end| end.min(last)))
            }
            _ => before_next,
        }
    }

    fn is_beyond_end(&self, entry: EntryId) -> bool {
        matches!(self.metadata.state, LedgerState::Closed { last, .. } if last < Some(entry))
    }
}

/// Returns the highest entry that is confirmed according to the metadata: the ledger's last entry,
/// or the last one before its last fragment.
fn confirmed_by(metadata: &LedgerMetadata) -> Option<EntryId> {
    match metadata.state {
        LedgerState::Closed { last, .. } => last,
        LedgerState::Open | LedgerState::InRecovery => metadata.last_fragment().first.previous(),
    }
}
