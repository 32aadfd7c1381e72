//! One request of a range read: a push stream with a last entry, whose credit is never renewed.
//!
//! A request waits for a slot in its bookie's [window](super::read_load). The policy's [`Wait`] decides when it has
//! failed, and when to *hedge*: to ask another bookie too. Whatever the bookie sends this client ends its silence, so
//! neither the wait for a slot nor a busy bookie causes a timeout.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use inkfast_protocol::messages::{OpenPush, kind};
use inkfast_protocol::policy::{Limits, Wait};
use inkfast_protocol::reader::{Request, RequestId};
use inkfast_protocol::{LedgerIdentity, Refusal, RunSlice};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Frame, FrameReceiver, Stream, until_stalled};
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, Instant};

use super::congestion::CongestionDetector;
use super::connections::{Connections, no_response, unreachable};
use super::lateness::Expiry;
use super::push_stream::{PushEvent, StripeDecoder, notice_interval_ms};
use super::read_load::ReadWindow;

pub(crate) enum RangeEvent {
    /// The next entries. Their checksum holds.
    Entries(Vec<RunSlice>),
    /// Another bookie may be asked too.
    Late,
    /// The bookie has reached the last entry, or the end of the credit. This is the last event.
    Finished,
    /// The bookie does not return the next entry. This is the last event.
    Refused(Refusal),
    /// The bookie cannot be reached, or is silent. This is the last event.
    Unresponsive(Refusal),
}

/// A request in progress.
pub(crate) struct RangeStream {
    connections: Connections,
    ledger: LedgerIdentity,
    request: Request,
    /// How long the bookie may be silent before the request is late.
    hedging_delay: Duration,
    events: mpsc::Sender<(RequestId, RangeEvent)>,
    window: Arc<ReadWindow>,
    began: Instant,
    /// When the request got its slot, or last received entries. It is none while the request is queued.
    progressed_at: watch::Sender<Option<Instant>>,
    /// When the request last received a part of a frame.
    partial_at: Mutex<Option<Instant>>,
    partial_bytes: Arc<AtomicUsize>,
}

impl RangeStream {
    /// Prepares a request, which `run` sends. `hedging_delay` is how long the bookie may be silent before another
    /// bookie may be asked too.
    pub(crate) fn new(
        connections: &Connections,
        ledger: LedgerIdentity,
        request: Request,
        hedging_delay: Duration,
        events: mpsc::Sender<(RequestId, RangeEvent)>,
    ) -> Self {
        Self {
            window: connections.read_load().window(request.bookie),
            // A longer delay would never pass, because a silent bookie fails the request at the read deadline.
            hedging_delay: hedging_delay.min(connections.deadlines().read),
            connections: connections.clone(),
            ledger,
            request,
            events,
            began: Instant::now(),
            // `None` means that the request has no slot yet.
            progressed_at: watch::Sender::new(None),
            partial_at: Mutex::default(),
            partial_bytes: Arc::default(),
        }
    }

    /// Returns a gauge of how much of the request's next frame has arrived.
    pub(crate) fn partial_bytes(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.partial_bytes)
    }

    /// Runs the request to its end. It needs its own task: if it were not polled, it would block the requests that wait
    /// for its slot.
    pub(crate) async fn run(self) {
        let last_event = tokio::select! {
            biased;
            outcome = self.fetch() => outcome.unwrap_or_else(RangeEvent::Unresponsive),
            () = until_stalled(|| self.failure().at) => {
                RangeEvent::Unresponsive(no_response(self.failure().timeout))
            }
            // `hedge` only reports that the request is late, and never returns.
            never = self.hedge() => match never {},
        };

        if let RangeEvent::Unresponsive(refusal) = &last_event {
            self.connections.on_late_read(self.request.bookie, refusal);
        }
        self.report(last_event).await;
    }

    /// Sends the request in its turn, and reports the entries. Returns the last event.
    async fn fetch(&self) -> Result<RangeEvent, Refusal> {
        let Request { bookie, from, to, stripes, credit, .. } = self.request;
        let open_tail = OpenPush {
            ledger: self.ledger.id.get(),
            creation: self.ledger.creation_bytes(),
            from: from.get(),
            to: Some(to.get()),
            credit,
            accepts_runs: true,
            notice_interval_ms: notice_interval_ms(self.hedging_delay),
            ..OpenPush::of_stripes(stripes)
        };

        // The slot is held until this function returns. Getting it counts as the request's first progress.
        let _slot = self.window.enter(self.request.is_short).await;
        self.progressed_at.send_replace(Some(Instant::now()));

        let Stream { mut sender, receiver } =
            self.connections.open_reads(bookie, open_tail.ledger).await?;
        sender.send(&Frame::message(kind::OPEN_PUSH, &open_tail)).await.map_err(unreachable)?;
        // Finishing the sender says that no more credit follows, so the bookie ends the stream once the credit is used.
        sender.finish();
        self.receive(receiver, StripeDecoder::new(&open_tail)?).await
    }

    /// Reports entries as they arrive, and notes the progress for the timeouts. Returns the last event.
    async fn receive(
        &self,
        mut receiver: FrameReceiver,
        mut decoder: StripeDecoder,
    ) -> Result<RangeEvent, Refusal> {
        let sent_at = Instant::now();
        let mut has_returned_entries = false;
        let mut congestion = CongestionDetector::new(&self.connections, self.request.bookie);
        // `receive` buffers more bytes, and returns false at the end of the stream.
        while receiver.receive().await.map_err(unreachable)? {
            self.window.on_heard();
            let mut entries = Vec::new();
            let mut refusal = None;
            while refusal.is_none()
                && let Some(frame) = receiver.next_buffered().map_err(unreachable)?
            {
                match decoder.decode(&frame) {
                    Ok(PushEvent::Entries(slice)) => entries.push(slice),
                    Ok(PushEvent::Confirmed(_) | PushEvent::Busy | PushEvent::Partial) => {}
                    Ok(PushEvent::Missing(_, why) | PushEvent::Ended(why)) | Err(why) => {
                        refusal = Some(why);
                    }
                }
            }

            if refusal.is_none() {
                congestion.on_received(&receiver);
                self.partial_bytes.store(receiver.partial_bytes(), Ordering::Relaxed);
                if !receiver.is_between_frames() {
                    *self.partial_at.lock() = Some(Instant::now());
                }
            }

            if !entries.is_empty() {
                self.progressed_at.send_replace(Some(Instant::now()));
                // Each request that returns entries adds once to the budget for asking a second bookie.
                if !has_returned_entries {
                    has_returned_entries = true;
                    self.connections.read_load().on_answered();
                    self.note_latency(sent_at.elapsed());
                }
                let sizes = entries.iter().map(RunSlice::encoded_bytes);
                self.connections.on_read(self.request.bookie, sizes);
                self.report(RangeEvent::Entries(entries)).await;
            }

            // The refusal comes last, so that the entries before it are not lost.
            if let Some(refusal) = refusal {
                return Ok(RangeEvent::Refused(refusal));
            }
        }
        Ok(RangeEvent::Finished)
    }

    /// Reports whenever the request is late, as far as the budget of hedges allows.
    ///
    /// A hedge asks a second bookie for the same entries. The budget limits this extra load.
    async fn hedge(&self) -> Infallible {
        let mut progress = self.progressed_at.subscribe();
        loop {
            until_stalled(|| self.lateness().at).await;

            // A request that was sent needs a permit from the hedge budget. Dropping the permit returns it. Moving a
            // queued request adds no load, and so needs none.
            let is_sent = progress.borrow().is_some();
            let permit = if is_sent {
                Some(self.connections.read_load().reserve_hedge().await)
            } else {
                None
            };

            let lateness = self.lateness();
            // The bookie may have responded during the wait for the hedge budget.
            if lateness.at > Instant::now() {
                continue;
            }

            progress.mark_unchanged();
            self.connections.on_late_read(self.request.bookie, &no_response(lateness.timeout));
            if is_sent {
                self.note_latency(lateness.timeout);
            }
            self.report(RangeEvent::Late).await;

            // The request is not reported again before it has made progress.
            // `changed` cannot fail, because `self` owns the sender.
            let _ = progress.changed().await;
            // The bookie has responded after all, so the hedge was extra load, and its permit is not returned.
            if let Some(permit) = permit {
                permit.forget();
            }
        }
    }

    /// Lets later reads know how long the bookie has taken. The time of a long request says little about that.
    fn note_latency(&self, waited: Duration) {
        if self.request.is_short {
            self.connections.note_read_latency(self.request.bookie, waited);
        }
    }

    fn failure(&self) -> Expiry {
        let link_progressed_at = self.window.congested_at().filter(|at| *at > self.began);
        self.connections.failure(self.request.bookie, self.wait(), link_progressed_at)
    }

    fn lateness(&self) -> Expiry {
        let limits = Limits { silence: self.hedging_delay, ..self.connections.read_limits() };
        self.connections.lateness(self.request.bookie, self.wait(), limits)
    }

    fn wait(&self) -> Wait {
        Wait {
            // Silence from before this request does not count.
            heard_at: self.began.max(self.window.heard_at()).into(),
            progressed_at: self.progressed_at.borrow().map(Instant::into_std),
            partial_at: self.partial_at.lock().map(Instant::into_std),
        }
    }

    async fn report(&self, event: RangeEvent) {
        // The reader may have ended.
        let _ = self.events.send((self.request.id, event)).await;
    }
}
