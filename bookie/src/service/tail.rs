//! Push streams, on which the bookie pushes some stripes of a ledger: a range, or the entries as they are confirmed.
//!
//! A *stripe* is every n-th entry: stripe 1 of 3 has the entries 1, 4, 7 and so on. The client grants *credit*, in
//! bytes, and the bookie pauses when that is used up.

use std::future::pending;
use std::mem;

use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{
    Missing, OpenTail, Subscription, decode_number, encode_number, kind,
};
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal, Stripes};
use inkfast_wire::{Frame, FrameBatch, FrameReceiver, Stream, expect_burst};
use prost::Message;
use tokio::sync::watch;
use tokio::time::Duration;

use super::outbox::{self, Ended, Outbox, ReadSource, push_entries};
use super::{BookieService, Served, bad_request, decode, finish};
use crate::directories::LedgerStore;
use crate::store::{Progress, RangeSearch, ReadOptions, ReadPart, Store};

/// The shortest interval between two notices that the disk is busy.
const NOTICE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The state of one tail: some stripes of a ledger, and how far they were pushed.
struct Tail {
    ledger: LedgerIdentity,
    stripes: Stripes,
    /// Whether the client has yet to be told that its filter is applied.
    must_announce_filter: bool,
    /// The next entry to be pushed.
    next: u64,
    /// The last entry to be pushed, if the tail has an end. Everything up to it is confirmed.
    end: Option<u64>,
    /// The last add confirmed that the client knows.
    reported: Option<EntryId>,
    granted_bytes: u64,
    spent_bytes: u64,
    /// How often the client is told that the disk is busy. It is zero if the client does not want that.
    notice_interval: Duration,
    options: ReadOptions,
}

impl BookieService {
    /// Pushes entries up to the end of the tail, or until the client ends the stream.
    pub(super) async fn serve_tail(&self, request: &Frame, stream: Stream) -> Served {
        let Stream { mut sender, receiver } = stream;
        match Tail::new(request) {
            Ok(tail) => {
                let push = |outbox| self.push_all(tail, receiver, outbox);
                outbox::serve(&self.reads, sender, push).await
            }
            Err(refusal) => finish(&mut sender, Err(refusal)).await,
        }
    }

    /// Pushes what is due, and again after each change of the ledger's progress, the credit or the ACLs, until the tail
    /// ends or is refused.
    ///
    /// A refusal is returned as `Ok(Err(..))`, to be sent to the client. The outer error is that of the connection.
    async fn push_all(
        &self,
        mut tail: Tail,
        mut receiver: FrameReceiver,
        outbox: Outbox<'_>,
    ) -> Ended {
        let mut acl_changes = self.access.changes();
        // `progress` is `None` for a tail with an end: all its entries are confirmed, so it need not watch the ledger.
        let (store, mut progress) = match self.follow(&tail).await {
            Ok(followed) => followed,
            Err(refusal) => return Ok(Err(refusal)),
        };

        loop {
            let latest_progress = match &mut progress {
                Some(progress) => *progress.borrow_and_update(),
                None => Progress::default(),
            };
            let interval = tail.notice_interval;
            let next_before = tail.next;
            let reported_before = tail.reported;
            let pushed = tokio::select! {
                biased;
                pushed = tail.push(&store, latest_progress, &outbox) => pushed,
                never = outbox.report_busy(&store, interval), if !interval.is_zero() => match never {},
            };
            if pushed.is_err() || tail.has_ended() {
                return Ok(pushed);
            }

            // One batch of the journal wakes the tails of many ledgers, so more frames are likely to follow ours. We
            // announce this burst, which makes the connection yield once and send the frames together. The announcement
            // applies to our frames, because this task sends them before it yields.
            let has_sent = tail.next != next_before || tail.reported != reported_before;
            if progress.is_some() && has_sent {
                expect_burst();
            }

            let wakeup = tokio::select! {
                changed = changed(&mut progress) => changed,
                frame = receiver.next() => match frame? {
                    Some(frame) => tail.on_credit(&frame),
                    // The client has ended the stream.
                    None => return Ok(Ok(())),
                },
                () = acl_changes.next() => self.access.check(tail.ledger.id, &[Right::Read]).await,
            };
            if wakeup.is_err() {
                return Ok(wakeup);
            }
        }
    }

    /// Returns the store of a tail's ledger. Also returns the ledger's progress, unless the tail has an end.
    async fn follow(
        &self,
        tail: &Tail,
    ) -> Result<(LedgerStore, Option<watch::Receiver<Progress>>), Refusal> {
        self.access.check(tail.ledger.id, &[Right::Read]).await?;
        if tail.end.is_some() {
            return Ok((self.directories.find(tail.ledger).await?, None));
        }

        // The ledger's first entry may not have arrived yet. `assign` then chooses the store that will get it.
        let store = self.directories.assign(tail.ledger).await?;
        let progress = store.follow(tail.ledger.id).await?;
        Ok((store, Some(progress)))
    }
}

/// Waits until a ledger has made progress, if it is followed.
async fn changed(progress: &mut Option<watch::Receiver<Progress>>) -> Result<(), Refusal> {
    let Some(progress) = progress else { return pending().await };
    progress.changed().await.map_err(|_| Refusal::Unknown("the bookie is shutting down".to_owned()))
}

impl Tail {
    fn new(request: &Frame) -> Result<Self, Refusal> {
        let request: OpenTail = decode(request)?;
        let Subscription { ledger, stripe, filter } = request.parse()?;
        let OpenTail { from, to, credit, accepts_runs, .. } = request;
        let stripes = filter.unwrap_or(stripe);

        Ok(Self {
            ledger,
            stripes,
            must_announce_filter: filter.is_some(),
            next: stripes.first_from(from),
            end: to.map(|to| to.min(EntryId::MAX.get())),
            reported: None,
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

    /// Reports the last add confirmed if it is higher than the client knows.
    fn report_confirmed(&mut self, progress: Progress, frames: &mut FrameBatch) {
        if let Some(confirmed) = progress.confirmed
            && self.reported.is_none_or(|reported| reported < confirmed)
        {
            self.reported = progress.confirmed;
            let body = encode_number(confirmed.get());
            frames.push_copy(kind::CONFIRMED, &body);
        }
    }

    /// Pushes everything that is due, as far as the credit allows.
    async fn push(
        &mut self,
        store: &Store,
        progress: Progress,
        outbox: &Outbox<'_>,
    ) -> Result<(), Refusal> {
        // Another writer means another ledger with the same id. We check that on every push, because the bookie may
        // learn the writer only after the tail was opened, with the first entry.
        self.ledger.check(progress.writer)?;

        let mut frames = FrameBatch::default();
        if mem::take(&mut self.must_announce_filter) {
            frames.push_copy(kind::FILTERED, &[]);
        }
        self.report_confirmed(progress, &mut frames);
        while let Some(search) = self.due(progress, outbox.memory.lookup_bytes() as u64) {
            let located = store.locate_range(self.ledger.id, search).await?;
            let source = ReadSource { store, ledger: self.ledger.id, options: self.options };
            let mut unread_runs = &located[..];
            while !unread_runs.is_empty() && self.credit() > 0 {
                let encode = |part, frames: &mut _| self.encode(part, frames);
                outbox.read(source, &mut unread_runs, mem::take(&mut frames), encode).await;
            }
        }

        // The last add confirmed goes out with the first entries. If none were due, we send it alone.
        if !frames.is_empty() {
            outbox.send(frames).await;
        }
        Ok(())
    }

    /// Returns a search for the next entries that are due, if there is credit for any.
    ///
    /// If the tail has an end, everything up to it is due. Otherwise a confirmed entry is due only
    /// below the highest one on disk: one above that may still arrive, and must not be reported
    /// missing.
    fn due(&self, progress: Progress, bytes_max: u64) -> Option<RangeSearch> {
        let pushable = progress.confirmed.min(progress.durable).map(EntryId::get);
        let last = self.end.or(pushable)?;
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

    fn has_ended(&self) -> bool {
        self.end.is_some_and(|end| end < self.next)
    }
}
