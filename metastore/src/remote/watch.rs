//! Watches on the leader, which resume at the next leader after a failover.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Error as WireError, Window};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use super::leader::Leader;
use super::request::OpenedStream;
use super::{AbortOnDrop, BACKOFF, UNUSED_KEY, jittered};
use crate::command::{Answer, ChangeBatch};
use crate::error::Error;
use crate::keys::{Change, Version};
use crate::messages::{Request, WatchOptions, answer_from_frame, encode_request};
use crate::state::PROGRESS_INTERVAL;
use crate::validation::check_watch;
use crate::watch::ChangeSource;

/// The most watches that a process has on the leader. Each takes a stream, and requests need some as well.
const WATCHES_MAX: usize = 10_000;
/// With this many, further watches share [relays](super::relay) where they can.
const RELAY_FROM: usize = 128;
/// The leader answers a watch at least every [`PROGRESS_INTERVAL`]. It is late after this much more.
const PROGRESS_MARGIN: Duration = Duration::from_secs(1);
/// The shortest interval of the heartbeat; the longest is twice as long.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The parts that all watches of a client share.
pub(super) struct WatchContext {
    leader: Arc<Leader>,
    window: Arc<Window>,
    /// How long a watch waits for a leader before it fails.
    timeout: Duration,
    permits: Arc<Semaphore>,
    /// The task that checks whether the leader is still there. It runs while there are watches.
    heartbeat: Mutex<Weak<AbortOnDrop>>,
}

/// The changes of a prefix, from the leader.
pub(super) struct RemoteWatch {
    context: Arc<WatchContext>,
    prefix: String,
    options: WatchOptions,
    /// The caller has every change up to this revision.
    seen: Version,
    state: State,
    _permit: OwnedSemaphorePermit,
    _heartbeat: Arc<AbortOnDrop>,
}

enum State {
    /// No member has the watch.
    Closed,
    /// A task registers the watch at the leader. It is a task so that a cancelled call of `next` does
    /// not start it again: the next call waits for the same task.
    Opening(AbortOnDrop<Result<OpenedStream, Error>>),
    /// The leader has the watch.
    Open(Box<OpenWatch>),
}

/// A watch that a member has registered.
struct OpenWatch {
    opened: OpenedStream,
    /// When the next answer must have begun to arrive; none if no request is under way.
    deadline: Option<Instant>,
}

impl WatchContext {
    pub(super) fn new(leader: Arc<Leader>, window: Arc<Window>, timeout: Duration) -> Self {
        let permits = Arc::new(Semaphore::new(WATCHES_MAX));
        Self { leader, window, timeout, permits, heartbeat: Mutex::default() }
    }

    /// Returns whether further watches should use a relay.
    pub(super) fn is_crowded(&self) -> bool {
        WATCHES_MAX - self.permits.available_permits() >= RELAY_FROM
    }

    /// Starts the heartbeat if it does not run. It runs at least as long as the result is held.
    ///
    /// A watch without changes is silent for seconds. The heartbeat notices a lost leader earlier,
    /// with one small request for all watches.
    fn heartbeat(&self) -> Arc<AbortOnDrop> {
        let mut heartbeat = self.heartbeat.lock();
        if let Some(running) = heartbeat.upgrade()
            && !running.0.is_finished()
        {
            return running;
        }

        let leader = self.leader.clone();
        let timeout = self.timeout;
        let running = Arc::new(AbortOnDrop(tokio::spawn(async move {
            loop {
                sleep(jittered(HEARTBEAT_INTERVAL)).await;
                let read = Request::Get { key: UNUSED_KEY.into(), stale: false };
                // The result does not matter: a request without an answer searches for the leader.
                let _ = leader.ask_urgently(read, timeout).await;
            }
        })));
        *heartbeat = Arc::downgrade(&running);
        running
    }
}

impl RemoteWatch {
    /// Opens a watch, and returns when the leader has registered it.
    pub(super) async fn open(
        context: &Arc<WatchContext>,
        prefix: &str,
        after: Version,
        options: WatchOptions,
    ) -> Result<Self, Error> {
        let mut watch = Self::new(context, prefix, after, options)?;
        watch.opened().await?;
        Ok(watch)
    }

    /// Creates a watch of the changes after the revision `after`. The leader registers it only when it is first read.
    pub(super) fn new(
        context: &Arc<WatchContext>,
        prefix: &str,
        after: Version,
        options: WatchOptions,
    ) -> Result<Self, Error> {
        check_watch(prefix)?;
        let permit = context.permits.clone().try_acquire_owned().map_err(|_| {
            Error::bad_request(format!("this client already has {WATCHES_MAX} watches: drop some"))
        })?;
        Ok(Self {
            context: context.clone(),
            prefix: prefix.into(),
            options,
            seen: after,
            state: State::Closed,
            _permit: permit,
            _heartbeat: context.heartbeat(),
        })
    }

    /// Returns the open watch, and opens it at the leader if it is closed.
    async fn opened(&mut self) -> Result<&mut OpenWatch, Error> {
        if let State::Closed = self.state {
            let leader = self.context.leader.clone();
            let window = self.context.window.clone();
            let timeout = self.context.timeout;
            let request = Request::Watch {
                prefix: self.prefix.clone(),
                after: self.seen,
                options: self.options.clone(),
            };
            // A task survives the cancellation of this call, so the next call continues with the same request.
            let task = tokio::spawn(async move { leader.open(&window, request, timeout).await });
            self.state = State::Opening(AbortOnDrop(task));
        }

        if let State::Opening(task) = &mut self.state {
            let joined = (&mut task.0).await;
            // If one of the next steps fails, the next call starts a new task.
            self.state = State::Closed;
            let Ok(outcome) = joined else {
                return Err(Error::unavailable("the runtime is shutting down"));
            };
            let opened = outcome?;
            // The first response must be `Done`, which confirms that the watch is registered.
            opened.answer.clone().done()?;
            self.state = State::Open(Box::new(OpenWatch { opened, deadline: None }));
        }

        match &mut self.state {
            State::Open(watch) => Ok(watch),
            State::Closed | State::Opening(_) => Err(Error::unavailable("the watch did not open")),
        }
    }

    /// Waits for the next batch, which is empty if it only reports progress. After a temporary failure or a failover,
    /// reopens the watch from `seen`. This method is cancel safe.
    pub(super) async fn next_batch(&mut self) -> Result<Vec<Change>, Error> {
        let mut backoff = BACKOFF;
        loop {
            let leader = self.context.leader.clone();
            let watch = self.opened().await?;
            let member = watch.opened.member.clone();
            let connection = watch.opened.connection.clone();
            let answer = tokio::select! {
                biased;
                answer = watch.next() => answer,
                () = leader.moved(&member) => {
                    self.state = State::Closed;
                    continue;
                }
            };

            // The outer error is a failure of the transport. The inner result is the member's response.
            match answer {
                Ok(Ok(batch)) => {
                    self.seen = batch.seen;
                    return Ok(batch.changes);
                }
                Ok(Err(Error::NotLeader { leader: named })) => {
                    leader.redirect(&member, named.as_deref());
                }
                Ok(Err(Error::Unavailable { why })) => member.note(why),
                Ok(Err(error)) => {
                    self.state = State::Closed;
                    return Err(error);
                }
                Err(WireError::TimedOut { what }) => member.note(what),
                Err(error) => leader.fail(&member, Some(&connection), &error),
            }
            self.state = State::Closed;
            backoff.wait().await;
        }
    }
}

#[async_trait]
impl ChangeSource for RemoteWatch {
    fn seen(&self) -> Version {
        self.seen
    }

    async fn next(&mut self) -> Result<Vec<Change>, Error> {
        loop {
            let changes = self.next_batch().await?;
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }
}

impl OpenWatch {
    /// Requests the next changes, unless a cancelled call has done so, and waits for them.
    /// The outer error is a failure of the transport. The inner result is the member's response.
    async fn next(&mut self) -> Result<Result<ChangeBatch, Error>, WireError> {
        let timed_out =
            || WireError::TimedOut { what: "waiting for the next changes of a watch".into() };
        let stream = &mut self.opened.stream;
        // A stored deadline means that a request is already under way.
        let deadline = match self.deadline {
            Some(deadline) => deadline,
            None => {
                // Even without changes, the leader responds after `PROGRESS_INTERVAL`.
                let deadline = Instant::now() + PROGRESS_INTERVAL + PROGRESS_MARGIN;
                let more = encode_request(Request::More);
                let sent = timeout_at(deadline, stream.sender.send(&more))
                    .await
                    .map_err(|_| timed_out())?;
                sent?;
                self.deadline = Some(deadline);
                deadline
            }
        };

        let frame = loop {
            if let Some(frame) = stream.receiver.next_buffered()? {
                break frame;
            }
            let is_open = if stream.receiver.is_between_frames() {
                timeout_at(deadline, stream.receiver.receive()).await.map_err(|_| timed_out())??
            } else {
                // A large batch takes as long as the link needs. The receiver fails if it stops arriving.
                stream.receiver.receive().await?
            };
            if !is_open {
                return Err(WireError::Lost { why: "the member closed the watch".into() });
            }
        };
        self.deadline = None;
        let answer = answer_from_frame(frame).map_err(|why| WireError::Malformed { why })?;
        Ok(answer.and_then(Answer::changes))
    }
}
