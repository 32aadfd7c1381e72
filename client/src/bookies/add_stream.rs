//! A stream of adds to one bookie, which many ledgers share.
//!
//! With a stream for each ledger, each entry would cost a packet and a wake-up of its own wherever
//! many ledgers have few entries at a time. So each ledger has an *add session* on a shared stream.
//!
//! One task sends and receives.
//!
//! Locks are taken in this order: a writer, the streams of the client, the sessions of one stream,
//! a writer's send queue, the ready list. So the task holds none of them when it notifies a writer.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use inkfast_protocol::messages::{Added, LOOKUP_NOTICE, OpenSession, SessionRefused, kind};
use inkfast_protocol::prefetch::{Footprint, LOOKAHEAD};
use inkfast_protocol::{BookieId, EntryId, Refusal};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Frame, FrameReceiver, FrameSender, Stream};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Duration, Instant, sleep_until};

use super::backlog::Backlog;
use super::connections::{Connections, Lane, Traffic, refusal, unreachable};
use super::ready_list::ReadyList;
use super::send_queue::SendQueue;
use crate::metrics::BookieMetrics;

use sessions::{ActiveSession, Sessions};

mod sessions;
mod unacknowledged;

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
    metrics: BookieMetrics,
    published_backlog: AtomicUsize,
    /// Set to end the stream because the bookie is too far behind.
    given_up: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    sessions: Sessions,
    /// Why the stream has ended.
    ended: Option<Refusal>,
    /// The stream was dropped, so there will be no other session.
    is_dropped: bool,
    /// When the bookie has last said that new sessions wait for the metastore.
    lookup_noticed_at: Option<Instant>,
}

impl AddStream {
    /// Spawns the task that opens and serves a stream to a bookie. Sessions can be opened at once. `lane` selects one
    /// of the connections to the bookie, and `backlog` counts the bytes of confirmed entries that wait to be sent.
    pub(super) fn start(
        connections: Connections,
        bookie: BookieId,
        lane: Lane,
        backlog: Backlog,
    ) -> Self {
        let shared = Arc::new(Shared {
            connections,
            bookie,
            lane,
            state: Mutex::default(),
            ready: Arc::default(),
            backlog: Arc::new(backlog),
            metrics: BookieMetrics::new(bookie),
            published_backlog: AtomicUsize::new(0),
            given_up: watch::Sender::new(false),
        });
        shared.connections.runtime().spawn(run(Arc::clone(&shared)));
        Self(shared)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.state.lock().ended.is_some()
    }

    /// Returns whether the stream may have another session.
    pub(super) fn has_capacity(&self) -> bool {
        self.0.state.lock().sessions.has_capacity()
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
        self.0.state.lock().is_dropped = true;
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
async fn run(shared: Arc<Shared>) {
    let mut given_up = shared.given_up.subscribe();
    let (refusal, is_connection_lost) = tokio::select! {
        refusal = shared.open_and_serve() => (refusal, true),
        // The client gives up a stream whose backlog is too large. The wait cannot fail: `shared` owns the sender.
        _ = given_up.wait_for(|given_up| *given_up) => {
            let why = "too far behind the other bookies";
            (Refusal::Unknown(why.to_owned()), false)
        }
    };

    let sessions = {
        let mut state = shared.state.lock();
        state.ended = Some(refusal.clone());
        state.sessions.take_all()
    };
    // Nothing is queued for a stream that has ended.
    shared.publish_backlog(0);
    shared.notify_ended(sessions, &refusal, is_connection_lost);
}

impl Shared {
    /// Serves the stream until it has ended, and returns why.
    async fn open_and_serve(&self) -> Refusal {
        let opening = async {
            let connection =
                self.connections.connection(self.bookie, Traffic::Adds(self.lane)).await?;
            connection.open_stream().await.map_err(unreachable)
        };
        let outcome = match self.connections.within(self.deadline(), opening).await {
            Ok(stream) => self.serve(stream).await,
            Err(refusal) => Err(refusal),
        };

        match outcome {
            // `serve` succeeds only after the client has dropped the `AddStream`.
            Ok(()) => Refusal::Unknown("the client is shutting down".to_owned()),
            Err(refusal) => refusal,
        }
    }

    /// Sends and receives until the stream is dropped and everything is sent, or until it fails.
    async fn serve(&self, mut stream: Stream) -> Result<(), Refusal> {
        let mut receiving = pin!(self.receive(&mut stream.receiver));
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

    /// Sends the frames of the sessions as they become ready, until the stream is dropped and nothing is left to send.
    async fn send(&self, sender: &mut FrameSender) -> Result<(), Refusal> {
        loop {
            let mut frames = self.state.lock().sessions.next_frames(&self.ready);
            if !frames.is_empty() {
                let sending = sender.send_encoded(&mut frames);
                let sent = self.connections.clock().timeout(self.deadline(), sending).await;
                match sent {
                    Some(Ok(())) => {}
                    Some(Err(error)) => return Err(unreachable(error)),
                    // The bookie has not taken the frames before the deadline.
                    None => return Err(late(self.deadline())),
                }
            } else if self.state.lock().is_dropped {
                return Ok(());
            } else {
                self.ready.woken().await;
                // Tokio runs this task right after the caller that has woken it. In a burst, yield, so that the callers
                // of other logs can add their entries to the same batch.
                if self.state.lock().sessions.is_in_burst() {
                    yield_now().await;
                }
            }
        }
    }

    /// Handles the bookie's responses, and ends the sessions that time out. Returns only when the stream fails.
    async fn receive(&self, receiver: &mut FrameReceiver) -> Result<(), Refusal> {
        let mut timeout_check_at = Instant::now() + self.deadline();
        let mut frames = VecDeque::new();
        loop {
            let frame = tokio::select! {
                biased;
                frame = receiver.next() => frame.map_err(unreachable)?,
                () = sleep_until(timeout_check_at) => {
                    timeout_check_at = self.end_overdue();
                    // The backlog also changes while the bookie does not respond.
                    self.publish_backlog(self.backlog.bytes());
                    continue;
                }
            };
            let stream_closed = || Refusal::Unknown("the bookie closed the add stream".to_owned());
            frames.push_back(frame.ok_or_else(stream_closed)?);

            let now = Instant::now();
            while let Some(frame) = frames.pop_front() {
                // Look a few frames ahead, so that their writers are in the CPU cache when the frames are handled.
                while frames.len() < LOOKAHEAD
                    && let Some(later_frame) = receiver.next_buffered().map_err(unreachable)?
                {
                    self.prefetch_owner(&later_frame);
                    frames.push_back(later_frame);
                }
                self.on_frame(&frame, now)?;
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

    /// Passes an acknowledgement or a refusal to its session. An error ends the whole stream.
    fn on_frame(&self, frame: &Frame, now: Instant) -> Result<(), Refusal> {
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
                    // which extends their deadlines in `end_overdue`.
                    LOOKUP_NOTICE => self.state.lock().lookup_noticed_at = Some(now),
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

    /// Ends the sessions whose entries were not acknowledged in time. Returns when to check again.
    fn end_overdue(&self) -> Instant {
        let now = Instant::now();
        let mut overdue = Vec::new();
        // An entry that is sent from now on is not due before that.
        let mut check_at = now + self.deadline();

        let noticed_at = self.state.lock().lookup_noticed_at;
        for (session, mut waiting_since, is_new) in self.state.lock().sessions.waiting() {
            // A new session may wait while the bookie asks the metastore, which is not the bookie's fault. Its deadline
            // then counts from the bookie's last notice, but is extended by one metastore timeout at most.
            if let Some(noticed_at) = noticed_at
                && is_new
            {
                let latest_start = waiting_since + self.connections.deadlines().metastore;
                waiting_since = noticed_at.clamp(waiting_since, latest_start);
            }

            let due_at = self.connections.clock().end(waiting_since, self.deadline());
            if due_at <= now {
                overdue.push(session);
            } else {
                check_at = check_at.min(due_at);
            }
        }
        for session in overdue {
            self.end_session(session, &late(self.deadline()));
        }
        check_at
    }

    fn end_session(&self, number: u32, refusal: &Refusal) {
        let session = self.state.lock().sessions.end(number);
        // The bookie is informed with the next frames.
        self.ready.wake();
        let is_lost = false;
        self.notify_ended(session.into_iter().collect(), refusal, is_lost);
    }

    /// Notifies sessions that were removed. `is_lost` means that the connection failed; otherwise
    /// the bookie refused, or was too slow.
    fn notify_ended(&self, sessions: Vec<ActiveSession>, refusal: &Refusal, is_lost: bool) {
        if sessions.is_empty() {
            return;
        }

        self.metrics.failures.increment(1);
        // Record the failure first: a notified writer chooses another bookie at once, and must not choose this one.
        self.connections.on_failure(self.bookie, refusal, is_lost);

        // Collecting the callbacks drops the sessions' queues before the first event. Queued entries count in
        // the backlog, for which a writer might give up another bookie.
        let callbacks: Vec<_> = sessions.into_iter().map(|session| session.on_event).collect();
        for on_event in callbacks {
            on_event(AddEvent::Ended(refusal.clone()));
        }
    }

    fn deadline(&self) -> Duration {
        self.connections.deadlines().add
    }
}

fn late(deadline: Duration) -> Refusal {
    Refusal::Unknown(format!("an add was not acknowledged within {deadline:?}"))
}
