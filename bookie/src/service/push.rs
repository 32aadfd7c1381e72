//! Push streams, on which the bookie pushes some stripes of a ledger: a [`range`], or a [`tail`] with the entries as they
//! are confirmed. Both begin with an `OpenPush` request, which has a last entry only for a range.
//!
//! A *stripe* is every n-th entry: stripe 1 of 3 has the entries 1, 4, 7 and so on. The client grants *credit*, in
//! bytes, and the bookie pauses when that is used up.

use std::mem;

use inkfast_protocol::messages::{Missing, OpenPush, Subscription, decode_number, kind};
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal, Stripes};
use inkfast_wire::{Frame, FrameBatch, Stream};
use prost::Message;
use tokio::time::Duration;

use super::outbox::{self, Outbox, ReadSource, push_entries};
use super::{BookieService, Served, bad_request, decode, finish};
use crate::store::{RangeSearch, ReadOptions, ReadPart, Store};

mod range;
mod tail;

/// The shortest interval between two notices that the disk is busy.
const NOTICE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Some stripes of a ledger, and how far they were pushed.
struct PushStream {
    ledger: LedgerIdentity,
    stripes: Stripes,
    /// Whether the client has yet to be told that its filter is applied.
    must_announce_filter: bool,
    /// The next entry to be pushed.
    next: u64,
    granted_bytes: u64,
    spent_bytes: u64,
    /// How often the client is told that the disk is busy. It is zero if the client does not want that.
    notice_interval: Duration,
    options: ReadOptions,
}

impl BookieService {
    /// Pushes entries up to the end of a range, or until the client ends the stream.
    pub(super) async fn serve_push(&self, request: &Frame, stream: Stream) -> Served {
        let Stream { mut sender, receiver } = stream;
        let parsed =
            decode(request).and_then(|request| Ok((PushStream::new(&request)?, request.to)));
        match parsed {
            Ok((stream, Some(last))) => {
                let last = EntryId::new(last).min(EntryId::MAX);
                let push = |outbox| self.push_range(stream, last, receiver, outbox);
                outbox::serve(&self.reads, sender, push).await
            }
            Ok((stream, None)) => {
                let push = |outbox| self.push_tail(stream, receiver, outbox);
                outbox::serve(&self.reads, sender, push).await
            }
            Err(refusal) => finish(&mut sender, Err(refusal)).await,
        }
    }
}

impl PushStream {
    fn new(request: &OpenPush) -> Result<Self, Refusal> {
        let Subscription { ledger, stripe, filter } = request.parse()?;
        let OpenPush { from, credit, accepts_runs, .. } = *request;
        let stripes = filter.unwrap_or(stripe);

        Ok(Self {
            ledger,
            stripes,
            must_announce_filter: filter.is_some(),
            next: stripes.first_from(from),
            granted_bytes: credit,
            spent_bytes: 0,
            notice_interval: match request.notice_interval_ms {
                0 => Duration::ZERO,
                millis => Duration::from_millis(millis.into()).max(NOTICE_INTERVAL_MIN),
            },
            options: ReadOptions {
                is_urgent: false,
                // A run has consecutive entries, so a single stripe of several never has a whole one.
                keeps_runs: accepts_runs && stripe == Stripes::ALL,
                is_filtered: filter.is_some(),
            },
        })
    }

    fn on_credit(&mut self, frame: &Frame) -> Result<(), Refusal> {
        if frame.kind != kind::CREDIT {
            return Err(bad_request("a tail stream accepts only credit frames"));
        }
        let bytes =
            decode_number(&frame.body).ok_or_else(|| bad_request("a credit frame is too short"))?;
        self.granted_bytes = self.granted_bytes.saturating_add(bytes);
        Ok(())
    }

    /// Returns the frames that precede the next entries.
    fn first_frames(&mut self) -> FrameBatch {
        let mut frames = FrameBatch::default();
        if mem::take(&mut self.must_announce_filter) {
            frames.push_copy(kind::FILTERED, &[]);
        }
        frames
    }

    /// Pushes `frames`, and the entries up to `last` as far as the credit allows. Tells the client meanwhile if the disk
    /// is busy.
    async fn push(
        &mut self,
        store: &Store,
        frames: FrameBatch,
        last: Option<EntryId>,
        outbox: &Outbox<'_>,
    ) -> Result<(), Refusal> {
        let interval = self.notice_interval;
        tokio::select! {
            biased;
            pushed = self.read_and_send(store, frames, last, outbox) => pushed,
            never = outbox.report_busy(store, interval), if !interval.is_zero() => match never {},
        }
    }

    async fn read_and_send(
        &mut self,
        store: &Store,
        mut frames: FrameBatch,
        last: Option<EntryId>,
        outbox: &Outbox<'_>,
    ) -> Result<(), Refusal> {
        while let Some(search) = self.next_search(last, outbox.memory.lookup_bytes() as u64) {
            let located = store.locate_range(self.ledger.id, search).await?;
            let source = ReadSource { store, ledger: self.ledger.id, options: self.options };
            let mut unread_runs = &located[..];
            while !unread_runs.is_empty() && self.credit() > 0 {
                let encode = |part, frames: &mut _| self.encode(part, frames);
                outbox.read(source, &mut unread_runs, mem::take(&mut frames), encode).await;
            }
        }

        // The frames go out with the first entries. If there were none, we send them alone.
        if !frames.is_empty() {
            outbox.send(frames).await;
        }
        Ok(())
    }

    /// Returns a search for the next entries up to `last`, if there is credit for any.
    fn next_search(&self, last: Option<EntryId>, bytes_max: u64) -> Option<RangeSearch> {
        let last = last?.get();
        if self.next > last || self.credit() == 0 {
            return None;
        }
        Some(RangeSearch::new(self.next, last, self.stripes, self.credit().min(bytes_max)))
    }

    /// Adds the frame of the next entries, unless the credit is used up.
    fn encode(&mut self, ReadPart { count, bytes }: ReadPart, frames: &mut FrameBatch) {
        if self.credit() == 0 {
            return;
        }
        let spent_bytes = match bytes {
            Ok(bytes) => push_entries(frames, count, bytes, self.options),
            Err(refusal) => {
                let missing = Missing { entry: self.next, refused: refusal.to_message() };
                let body = missing.encode_to_vec().into();
                frames.push(kind::MISSING, &body);
                body.len()
            }
        };
        self.spent_bytes = self.spent_bytes.saturating_add(spent_bytes as u64);
        self.next = self.stripes.first_from(self.next.saturating_add(count.into()));
    }

    const fn credit(&self) -> u64 {
        self.granted_bytes.saturating_sub(self.spent_bytes)
    }
}
