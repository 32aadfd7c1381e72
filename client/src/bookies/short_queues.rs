//! The short reads that wait for each of a client's [streams](super::short_stream).

use std::collections::BTreeMap;

use inkfast_protocol::RunSlice;
use inkfast_protocol::messages::ShortRead;
use inkfast_wire::sync::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant};

/// How long a bookie gets no short reads after a failure. One of the previous release refuses each stream.
const PAUSE: Duration = Duration::from_secs(5);
/// The most reads that wait for their turn. Further ones are range reads.
const QUEUED_MAX: usize = 1 << 14;

/// Has a queue for each connection `K`.
pub(super) struct ShortQueues<K>(Mutex<BTreeMap<K, Queue>>);

enum Queue {
    /// The channel is closed once the stream has been idle.
    Open(mpsc::Sender<Waiting>),
    PausedUntil(Instant),
}

/// A read without its response. If it is dropped, it returns nothing.
pub(super) struct Waiting {
    pub(super) request: ShortRead,
    pub(super) expected_bytes: u64,
    pub(super) reply: oneshot::Sender<Vec<RunSlice>>,
}

/// Where a read waits.
pub(super) enum Queued {
    /// It is in the queue of a running stream.
    Behind,
    /// It is in a new queue, for which the caller must start a stream.
    First(mpsc::Receiver<Waiting>),
}

impl<K: Ord> ShortQueues<K> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Queues a read, unless its queue is full or paused.
    pub(super) fn push(&self, connection: K, mut read: Waiting) -> Option<Queued> {
        let mut queues = self.0.lock();
        match queues.get(&connection) {
            Some(Queue::Open(queue)) => match queue.try_send(read) {
                Ok(()) => return Some(Queued::Behind),
                Err(TrySendError::Full(_)) => return None,
                Err(TrySendError::Closed(unsent)) => read = unsent,
            },
            Some(Queue::PausedUntil(end)) if *end > Instant::now() => return None,
            Some(Queue::PausedUntil(_)) | None => {}
        }
        let (queue, reads) = mpsc::channel(QUEUED_MAX);
        queue.try_send(read).ok()?;
        queues.insert(connection, Queue::Open(queue));
        Some(Queued::First(reads))
    }

    /// Refuses the reads of a connection for a while.
    pub(super) fn pause(&self, connection: K) {
        self.0.lock().insert(connection, Queue::PausedUntil(Instant::now() + PAUSE));
    }
}
