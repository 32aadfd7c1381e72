//! A stream of adds to one bookie, which many ledgers share.
//!
//! With a stream for each ledger, each entry would cost a packet and a wake-up of its own wherever
//! many ledgers have few entries at a time. So each ledger has an *add session* on a shared stream.
//!
//! One task sends and receives. It sends no more than the [`send_window`] permits, and regularly [`check`]s the
//! [`deadlines`] of the bookie.
//!
//! Locks are taken in this order: a writer, the streams of the client, the sessions of one stream,
//! a writer's send queue, the ready list. So the task holds none of them when it notifies a writer.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use inkfast_protocol::messages::{
    Added, LOOKUP_NOTICE, OpenSession, Receipt, SessionRefused, encode_number, kind,
};
use inkfast_protocol::prefetch::{Footprint, LOOKAHEAD};
use inkfast_protocol::{BookieId, EntryId, Refusal};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Connection, Frame, FrameBatch, FrameReceiver, FrameSender, Stream};
use tokio::sync::{SetOnce, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Duration, Instant, sleep_until, timeout_at};

use super::backlog::Backlog;
use super::connections::{Connections, FailureCause, Lane, Traffic, refusal, unreachable};
use super::precedence::Precedence;
use super::ready_list::ReadyList;
use super::send_queue::{SendQueue, TurnLimits};
use crate::metrics::BookieMetrics;

use check::PeriodicCheck;
use deadlines::Watchdog;
use send_window::SendWindow;
use sessions::{ActiveSession, Bulk, Sessions};

mod check;
mod deadlines;
mod lag;
mod link_waits;
mod send_window;
mod sessions;
mod unacknowledged;

/// A larger entry is sent in parts, so that the entries of other ledgers need not wait for all of it.
const WHOLE_ENTRY_BYTES_MAX: usize = 132 << 10;
/// A stream ends once it has had no session for this long, so that its connection can be closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A stream follows a failed one when the bookie has just responded. For this long, the client's link counts as working.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// A stream of adds to one bookie. Once it is dropped, the entries that wait are still sent.
pub(super) struct AddStream(Arc<Shared>);

/// Adds the entries of one ledger to one bookie, until the queue is closed or the bookie fails.
pub(crate) struct AddSession<'a> {
    /// The request that opens the session. The stream fills in the session's number.
    pub(crate) request: OpenSession,
    /// The queue that the entries come from.
    pub(crate) queue: &'a SendQueue,
    /// The bookie's place in the queue.
    pub(crate) place: usize,
    pub(crate) on_event: OnAddEvent,
    /// The memory that `on_event` uses. It is prefetched.
    pub(crate) owner: Footprint,
}

impl<'a> AddSession<'a> {
    /// Makes the session of a queue that has a single place.
    pub(super) fn single(request: OpenSession, queue: &'a SendQueue, on_event: OnAddEvent) -> Self {
        Self { request, queue, place: 0, on_event, owner: Footprint::default() }
    }
}

/// Notifies the owner of a session. The stream's task calls it directly, so that an acknowledgement
/// costs no wake-up of another task. It must not block, and it must not own the client's
/// [`Bookies`](super::Bookies), which own the stream.
pub(crate) type OnAddEvent = Arc<dyn Fn(AddEvent) + Send + Sync>;

/// What a bookie has reported in an add session.
pub enum AddEvent {
    /// The bookie has these entries on disk, from the first to the last.
    Added {
        /// The first of the entries.
        first: EntryId,
        /// The last of the entries.
        last: EntryId,
        /// Whether a tail follows the ledger on this bookie.
        is_followed: bool,
    },
    /// The session has ended before its queue was closed. No further entry is added.
    Ended(Refusal),
}

struct Shared {
    connections: Connections,
    bookie: BookieId,
    lane: Lane,
    state: Mutex<State>,
    ready: Arc<ReadyList>,
    backlog: Arc<Backlog>,
    precedence: Arc<Precedence>,
    metrics: BookieMetrics,
    published_backlog: AtomicUsize,
    /// Set to end the stream because the bookie is too far behind.
    given_up: watch::Sender<bool>,
    /// This is set once the stream has its connection, or has ended.
    is_bound: SetOnce<()>,
    /// When the stream was started, if the previous one has failed.
    retried_at: Option<Instant>,
}

struct State {
    sessions: Sessions,
    window: SendWindow,
    /// How far the bookie was behind the others at the last check.
    lag: Duration,
    /// When the stream last sent something, or was chosen for a session.
    used_at: Instant,
    /// Why the stream has ended.
    ended: Option<Refusal>,
    /// The stream was dropped or idle, so there will be no other session.
    is_closed: bool,
    delivery: Option<Delivery>,
}

/// The callers that wait until the bookie has received all that the sessions have queued.
struct Delivery {
    /// The receipt that shows it, once everything is sent.
    receipt: Option<u64>,
    /// Dropping these ends the waits.
    waiters: Vec<oneshot::Sender<()>>,
}

/// What the sender does next.
enum SendStep {
    Send(Vec<Bytes>),
    /// It waits for a session to become ready, or for a receipt.
    Wait,
    /// It waits likewise, but has bulk data to send at this time.
    WaitUntil(Instant),
    Finish,
}

impl AddStream {
    /// Spawns the task that opens and serves a stream to a bookie. Sessions can be opened at once. `lane` selects one
    /// of the connections to the bookie, and `backlog` counts the bytes of confirmed entries that wait to be sent.
    /// The stream connects after the `previous` one of its lane.
    pub(super) fn start(
        connections: Connections,
        bookie: BookieId,
        lane: Lane,
        backlog: Backlog,
        precedence: Arc<Precedence>,
        previous: Option<&Self>,
    ) -> Self {
        let has_failed = |previous: &Self| {
            let state = previous.0.state.lock();
            state.ended.is_some() && !state.is_closed
        };
        let shared = Arc::new(Shared {
            connections,
            bookie,
            lane,
            state: Mutex::new(State {
                sessions: Sessions::default(),
                window: SendWindow::new(),
                lag: Duration::ZERO,
                used_at: Instant::now(),
                ended: None,
                is_closed: false,
                delivery: None,
            }),
            precedence,
            ready: Arc::default(),
            backlog: Arc::new(backlog),
            metrics: BookieMetrics::new(bookie),
            published_backlog: AtomicUsize::new(0),
            given_up: watch::Sender::new(false),
            is_bound: SetOnce::new(),
            retried_at: previous.is_some_and(has_failed).then(Instant::now),
        });
        let previous = previous.map(|previous| Arc::clone(&previous.0));
        shared.connections.runtime().spawn(run(Arc::clone(&shared), previous));
        Self(shared)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.state.lock().ended.is_some()
    }

    /// Returns whether the stream may have another session. It then does not close as idle before that is opened.
    pub(super) fn reserve_session(&self) -> bool {
        let mut state = self.0.state.lock();
        state.used_at = Instant::now();
        state.ended.is_none() && !state.is_closed && state.sessions.has_capacity()
    }

    /// Opens a session. The caller may hold the lock of the writer: no event comes from within this
    /// call.
    pub(super) fn open(&self, session: AddSession<'_>) {
        let mut state = self.0.state.lock();
        if let Some(refusal) = state.ended.clone() {
            // The stream has ended, so the session ends too. A task reports that, because `on_event` locks the writer.
            let report_end = async move { (session.on_event)(AddEvent::Ended(refusal)) };
            self.0.connections.runtime().spawn(report_end);
            return;
        }
        state.sessions.open(session, &self.0.ready, &self.0.backlog);
    }

    /// Sends the last add confirmed of each session. The result resolves once the bookie has received these, or the
    /// stream has ended.
    pub(super) fn deliver_confirmed(&self) -> impl Future<Output = ()> + use<> {
        let (waiter, delivered) = oneshot::channel();
        let mut state = self.0.state.lock();
        if state.sessions.announce_confirmed() {
            let mut waiters =
                state.delivery.take().map_or_else(Vec::new, |earlier| earlier.waiters);
            waiters.push(waiter);
            state.delivery = Some(Delivery { receipt: None, waiters });
        }
        delivered.map(drop)
    }

    /// Returns how many bytes of confirmed entries wait for the bookie.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.0.backlog.bytes()
    }

    /// Ends the stream because the bookie is too far behind.
    pub(super) fn give_up(&self) {
        self.0.given_up.send_replace(true);
    }

    pub(super) fn is_given_up(&self) -> bool {
        *self.0.given_up.borrow()
    }
}

impl Drop for AddStream {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.ready.wake();
    }
}

impl Drop for Shared {
    /// Closing the client aborts the task, which otherwise does this.
    fn drop(&mut self) {
        self.publish_backlog(0);
    }
}

/// Serves a stream until it ends, and then ends its sessions.
async fn run(shared: Arc<Shared>, previous: Option<Arc<Shared>>) {
    if let Some(previous) = previous {
        previous.is_bound.wait().await;
    }
    let mut given_up = shared.given_up.subscribe();
    let (refusal, cause) = tokio::select! {
        end = shared.open_and_serve() => end,
        // The client gives up a stream whose backlog is too large. The wait cannot fail: `shared` owns the sender.
        _ = given_up.wait_for(|given_up| *given_up) => {
            let why = "too far behind the other bookies";
            (Refusal::Unknown(why.to_owned()), FailureCause::RefusedOrLate)
        }
    };
    let _ = shared.is_bound.set(());

    let sessions = {
        let mut state = shared.state.lock();
        state.ended = Some(refusal.clone());
        state.delivery = None;
        state.sessions.take_all()
    };
    // Nothing is queued for a stream that has ended.
    shared.publish_backlog(0);
    shared.notify_ended(sessions, &refusal, cause);
}

impl Shared {
    /// Serves the stream until it has ended, and returns why.
    async fn open_and_serve(&self) -> (Refusal, FailureCause) {
        let opening = async {
            let connection =
                self.connections.connection(self.bookie, Traffic::Adds(self.lane)).await?;
            let stream = connection.open_stream().await.map_err(unreachable)?;
            Ok((connection, stream))
        };
        let (connection, stream) = match self.connections.within(self.deadline(), opening).await {
            Ok(opened) => opened,
            Err(refusal) => return (refusal, FailureCause::Lost),
        };
        let _ = self.is_bound.set(());

        let refusal = match self.serve(&connection, stream).await {
            // `serve` succeeds only if the stream has no session, or the client has dropped it.
            Ok(()) => Refusal::Unknown("the client is shutting down".to_owned()),
            Err(refusal) => refusal,
        };
        (refusal, FailureCause::Lost)
    }

    /// Sends and receives until the stream is closed and everything is sent, or until it fails.
    async fn serve(&self, connection: &Connection, mut stream: Stream) -> Result<(), Refusal> {
        let mut receiving = pin!(self.receive(connection, &mut stream.receiver));
        // Both run at once: while flow control stops the sender, acknowledgements must be taken, or the
        // bookie would stop too.
        tokio::select! {
            biased;
            Err(refusal) = &mut receiving => return Err(refusal),
            sent = self.send(&mut stream.sender) => if let Err(refusal) = sent {
                // A bookie that refuses the stream stops reading too. Its reason is on the way.
                let received = self.connections.clock().timeout(self.deadline(), receiving).await;
                // If no reason arrives in time, the error from sending is returned instead.
                return received.unwrap_or(Err(refusal));
            },
        }

        stream.sender.finish();
        Ok(())
    }

    /// Sends the frames of the sessions as they become ready, until the stream is closed and nothing is left to send.
    async fn send(&self, sender: &mut FrameSender) -> Result<(), Refusal> {
        loop {
            match self.next_step() {
                // The watchdog ends this wait if the receipts stop.
                SendStep::Send(mut frames) => {
                    sender.send_encoded(&mut frames).await.map_err(unreachable)?;
                }
                SendStep::Wait => {
                    self.ready.woken().await;
                    // Tokio runs this task right after the caller that has woken it. In a burst, yield, so that the
                    // callers of other logs can add their entries to the same batch.
                    if self.state.lock().sessions.is_in_burst() {
                        yield_now().await;
                    }
                }
                SendStep::WaitUntil(end) => {
                    // Either outcome means that there may be something to send.
                    let _ = timeout_at(end, self.ready.woken()).await;
                }
                SendStep::Finish => return Ok(()),
            }
        }
    }

    /// Takes the next frames from the sessions, or says what to wait for.
    fn next_step(&self) -> SendStep {
        let state = &mut *self.state.lock();
        if state.window.is_full() {
            return SendStep::Wait;
        }

        let now = Instant::now();
        let held_until = if state.window.is_saturated() {
            self.precedence.holds_until(state.lag, now)
        } else {
            None
        };
        let bulk = if held_until.is_some() { Bulk::Hold } else { Bulk::Send };
        let limits = TurnLimits {
            bytes: state.window.turn_bytes(),
            whole_entry_bytes: WHOLE_ENTRY_BYTES_MAX,
        };

        let mut frames = state.sessions.next_frames(&self.ready, limits, bulk, now);
        if frames.is_empty() {
            if state.sessions.has_bulk() {
                return SendStep::WaitUntil(held_until.unwrap_or(now));
            }
            if let Some(delivery @ Delivery { receipt: None, .. }) = &mut state.delivery {
                let number = state.window.request_receipt(now);
                delivery.receipt = Some(number);
                return SendStep::Send(receipt_request(number));
            }
            return if state.is_closed { SendStep::Finish } else { SendStep::Wait };
        }

        state.used_at = now;
        let bytes = frames.iter().map(Bytes::len).sum();
        if let Some(number) = state.window.on_send(bytes, now) {
            frames.append(&mut receipt_request(number));
        }
        SendStep::Send(frames)
    }

    /// Handles the bookie's responses, and ends the sessions that time out. Returns only when the stream fails.
    async fn receive(
        &self,
        connection: &Connection,
        receiver: &mut FrameReceiver,
    ) -> Result<(), Refusal> {
        let mut check = PeriodicCheck::new(self.connections.clock(), self.connections.deadlines());
        let mut frames = VecDeque::new();
        loop {
            let frame = tokio::select! {
                biased;
                frame = receiver.next() => frame.map_err(unreachable)?,
                () = sleep_until(check.due_at) => {
                    self.run_check(&mut check)?;
                    self.close_if_idle();
                    // The backlog also changes while the bookie does not respond.
                    self.publish_backlog(self.backlog.bytes());
                    continue;
                }
            };
            let stream_closed = || Refusal::Unknown("the bookie closed the add stream".to_owned());
            frames.push_back(frame.ok_or_else(stream_closed)?);

            let now = Instant::now();
            check.watchdog.heard_at = now;
            while let Some(frame) = frames.pop_front() {
                // Look a few frames ahead, so that their writers are in the CPU cache when the frames are handled.
                while frames.len() < LOOKAHEAD
                    && let Some(later_frame) = receiver.next_buffered().map_err(unreachable)?
                {
                    self.prefetch_owner(&later_frame);
                    frames.push_back(later_frame);
                }
                match frame.kind {
                    kind::RECEIPT => self.on_receipt(&frame, connection.idle_round_trip(), now)?,
                    _ => self.on_frame(&frame, &mut check.watchdog, now)?,
                }
            }
            self.publish_backlog(self.backlog.bytes());
        }
    }

    /// Updates this stream's share of the gauge, which all streams to the bookie have in common.
    fn publish_backlog(&self, bytes: usize) {
        let before = self.published_backlog.swap(bytes, Ordering::Relaxed);
        self.metrics.backlog_bytes.increment(bytes as f64 - before as f64);
    }

    fn prefetch_owner(&self, frame: &Frame) {
        if let (kind::ADDED, Some(added)) = (frame.kind, Added::decode(&frame.body)) {
            self.state.lock().sessions.prefetch_owner(added.session);
        }
    }

    fn on_receipt(&self, frame: &Frame, round_trip: Duration, now: Instant) -> Result<(), Refusal> {
        let Some(receipt) = Receipt::decode(&frame.body) else {
            return Err(Refusal::Unknown("the receipt is too short".to_owned()));
        };
        {
            let State { window, delivery, .. } = &mut *self.state.lock();
            delivery.take_if(|delivery| {
                delivery.receipt.is_some_and(|awaited| awaited <= receipt.number)
            });
            window.on_receipt(receipt.number, round_trip, now);
            if let Some(share_bytes) = receipt.share_bytes {
                window.limit_to_share(share_bytes, round_trip, now);
            }
        }
        // The sender may be waiting for room in the window.
        self.ready.wake();
        Ok(())
    }

    /// Passes an acknowledgement or a refusal to its session. An error ends the whole stream.
    fn on_frame(
        &self,
        frame: &Frame,
        watchdog: &mut Watchdog,
        now: Instant,
    ) -> Result<(), Refusal> {
        match frame.kind {
            kind::ADDED => {
                let Added { session, first, last } =
                    Added::decode(&frame.body).ok_or_else(|| {
                        Refusal::Unknown("the acknowledgement is too short".to_owned())
                    })?;
                let acknowledged = self.state.lock().sessions.acknowledge(session, first, last);
                // `None` means that the session has ended in the meantime.
                if let Some((on_event, sent_at)) = acknowledged {
                    self.metrics.add_seconds.record(now.saturating_duration_since(sent_at));
                    let is_followed = Added::is_followed(&frame.body);
                    on_event(AddEvent::Added { first, last, is_followed });
                }
            }
            kind::SESSION_REFUSED => {
                let SessionRefused { session, refused } = frame.decode().map_err(unreachable)?;
                match session {
                    // This reserved number refuses nothing. The bookie says that new sessions wait for the metastore,
                    // which extends their deadlines.
                    LOOKUP_NOTICE => watchdog.lookup_noticed_at = Some(now),
                    _ => self.end_session(session, &Refusal::from_message(refused)),
                }
            }
            // The bookie refuses the stream, which decides nothing about any ledger.
            _ => {
                let why = refusal(frame);
                return Err(Refusal::Unknown(format!("the add stream was refused: {why}")));
            }
        }
        Ok(())
    }

    /// Ends the sessions in which the bookie has failed, and helps those that wait for the link. Returns an error if the
    /// bookie has stopped reading the stream.
    fn run_check(&self, check: &mut PeriodicCheck) -> Result<(), Refusal> {
        let is_silent = self.connections.registry().is_silent(self.bookie);
        check.watchdog.is_link_contended =
            !is_silent && self.precedence.is_link_contended(Instant::now());
        // On a full link, it takes a second more to verify a silence, and the other streams must not wait meanwhile.
        let seems_silent = is_silent || self.connections.is_lane_silent(self.bookie, self.lane);
        let (findings, lag) = {
            let State { sessions, window, used_at, lag, .. } = &mut *self.state.lock();
            let findings = check.run(sessions, window, &self.ready, *used_at);
            let now = Instant::now();
            link_waits::notify_writers(&findings.link_waits, sessions, window);
            link_waits::order_turns(&findings.link_waits, sessions, window, now);
            // A silent bookie could not use the link.
            *lag = if seems_silent {
                Duration::ZERO
            } else {
                link_waits::lag(&findings.link_waits, sessions, now)
            };
            window.forget_receipts(check.receipt_age_max, now);
            (findings, *lag)
        };

        self.precedence.claim(lag, Instant::now());
        for (session, refusal) in findings.failed_sessions {
            self.end_session(session, &refusal);
        }
        match findings.stream_failure {
            Some(refusal) => Err(refusal),
            None => Ok(()),
        }
    }

    fn close_if_idle(&self) {
        let mut state = self.state.lock();
        if state.sessions.is_empty() && state.used_at.elapsed() >= IDLE_TIMEOUT {
            state.is_closed = true;
            self.ready.wake();
        }
    }

    fn end_session(&self, number: u32, refusal: &Refusal) {
        let session = self.state.lock().sessions.end(number);
        // The bookie is informed with the next frames.
        self.ready.wake();
        self.notify_ended(session.into_iter().collect(), refusal, FailureCause::RefusedOrLate);
    }

    /// Notifies sessions that were removed.
    fn notify_ended(&self, sessions: Vec<ActiveSession>, refusal: &Refusal, cause: FailureCause) {
        if sessions.is_empty() {
            return;
        }

        self.metrics.failures.increment(1);
        let is_repeated = self.repeats_failure(&sessions);
        let cause = if is_repeated { FailureCause::Repeated } else { cause };
        // Record the failure first: a notified writer chooses another bookie at once, and must not choose this one.
        self.connections.on_failure(self.bookie, refusal, cause);

        // Collecting the callbacks drops the sessions' queues before the first event. Queued entries count in
        // the backlog, for which a writer might give up another bookie.
        let callbacks: Vec<_> = sessions.into_iter().map(|session| session.on_event).collect();
        for on_event in callbacks {
            on_event(AddEvent::Ended(refusal.clone()));
        }
    }

    /// Returns whether this stream follows a failed one, and its very first entries have not got through either.
    fn repeats_failure(&self, failed: &[ActiveSession]) -> bool {
        let Some(retried_at) = self.retried_at else { return false };
        // An entry that is sent in parts waits only for receipts so far.
        let receipt_requested_at = self.state.lock().window.awaited_since();
        let sent_at = failed.iter().filter_map(|session| session.unacknowledged.oldest());
        sent_at.chain(receipt_requested_at).any(|at| at < retried_at + RETRY_TIME)
    }

    fn deadline(&self) -> Duration {
        self.connections.deadlines().add
    }
}

fn receipt_request(number: u64) -> Vec<Bytes> {
    let mut request = FrameBatch::default();
    request.push_copy(kind::RECEIPT, &encode_number(number));
    request.take()
}
