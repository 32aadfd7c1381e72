//! The queue between the store and the write task.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::append::{Append, DurableBatch};
use super::error::JournalError;
use super::limits::{APPEND_BYTES_MAX, BATCH_BYTES_MAX, QUEUE_BYTES_MAX};

/// The error after which the journal accepts no more writes. Appends that were queued or in flight
/// may or may not be present when the journal is reopened.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the journal accepts no more writes until it is reopened: {0}")]
pub struct JournalFailed(pub Arc<JournalError>);

/// The sending end of a journal's queue. Dropping it stops the writer once all appends are written.
pub struct Appender<T>(Arc<Queue<T>>);

impl<T> Appender<T> {
    /// Waits until the queue has capacity. Fails if the journal has failed. Cancel-safe.
    ///
    /// A full queue drains only while [`Completions::next`] is called too: a task that owns both
    /// ends has to wait for both at once.
    pub async fn ready(&self) -> Result<(), JournalFailed> {
        loop {
            {
                let state = self.0.state.lock();
                if let Some(failed) = &state.failed {
                    return Err(failed.clone());
                }
                if state.queued_bytes < QUEUE_BYTES_MAX {
                    return Ok(());
                }
            }

            // The write task wakes us when it takes a batch or fails. The block above has released the lock for it.
            self.0.taken.notified().await;
        }
    }

    /// Queues an append behind all earlier ones. Call it after [`ready`](Self::ready), which bounds
    /// the queue.
    ///
    /// Once the journal has failed, the append is dropped together with its token. Panics if the
    /// payloads are longer than [`APPEND_BYTES_MAX`].
    pub fn push(&self, append: Append<T>) {
        let bytes = append.stored_bytes();
        assert!(bytes <= APPEND_BYTES_MAX, "the payloads are too long");
        let mut state = self.0.state.lock();
        if state.failed.is_none() {
            state.queued_bytes += bytes;
            state.queued.push_back(append);
            // The writer sleeps only while the queue is empty.
            if state.queued.len() == 1 {
                self.0.pushed.notify_one();
            }
        }
    }

    /// Splits the next batch after its first append with records, so that the time of that part shows the latency of the
    /// disk. The other part takes no later appends, which would delay those that it has.
    pub(crate) fn request_small_batch(&self) {
        self.0.state.lock().splits_next_batch = true;
    }

    /// Lets the write task end once the queue is empty, as dropping the appender does.
    pub(crate) fn close(&self) {
        self.0.state.lock().closed = true;
        self.0.pushed.notify_one();
    }
}

impl<T> Drop for Appender<T> {
    fn drop(&mut self) {
        self.close();
    }
}

/// The durable batches of a journal, in order.
pub struct Completions<T> {
    batches: mpsc::Receiver<DurableBatch<T>>,
    queue: Arc<Queue<T>>,
}

impl<T> Completions<T> {
    /// Waits for the next durable batch. Cancel-safe.
    ///
    /// Returns `None` after the last batch, once the appender was dropped; the journal may then be
    /// opened again. After a failure every call returns the error, and the tokens of all other
    /// appends are dropped.
    pub async fn next(&mut self) -> Result<Option<DurableBatch<T>>, JournalFailed> {
        if let Some(batch) = self.batches.recv().await {
            return Ok(Some(batch));
        }
        self.queue.state.lock().failed.clone().map_or(Ok(None), Err)
    }
}

/// The appends that are not written yet, and whether there can be more.
pub(super) struct Queue<T> {
    state: Mutex<State<T>>,
    /// Wakes the writer: an append was pushed, or the appender was dropped.
    pushed: Notify,
    /// Wakes the appender: the writer took a batch, or the journal has failed.
    taken: Notify,
}

struct State<T> {
    queued: VecDeque<Append<T>>,
    queued_bytes: usize,
    /// Appends are added to the next batch until it reaches this size.
    next_batch_bytes: usize,
    splits_next_batch: bool,
    /// Whether the appender was dropped.
    closed: bool,
    /// Whether the writer ended because it had written everything.
    finished: bool,
    failed: Option<JournalFailed>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state = State {
            queued: VecDeque::new(),
            queued_bytes: 0,
            next_batch_bytes: BATCH_BYTES_MAX,
            splits_next_batch: false,
            closed: false,
            finished: false,
            failed: None,
        };
        Self { state: Mutex::new(state), pushed: Notify::new(), taken: Notify::new() }
    }
}

impl<T> Queue<T> {
    /// Returns the two ends that the store holds. The write task sends to `batches`.
    pub(super) fn ends(
        self: Arc<Self>,
        batches: mpsc::Receiver<DurableBatch<T>>,
    ) -> (Appender<T>, Completions<T>) {
        (Appender(Arc::clone(&self)), Completions { batches, queue: self })
    }

    /// Waits for appends, and takes a batch of them. Returns `None` once the appender was dropped
    /// and the queue is empty.
    pub(super) async fn next_batch(&self) -> Option<Vec<Append<T>>> {
        loop {
            // We read the flag before the queue. Nothing is pushed after the appender was dropped, so a queue that was
            // closed first and is then found empty stays empty.
            let is_closed = self.is_closed();
            if let Some(batch) = self.take_batch() {
                return Some(batch);
            }
            if is_closed {
                // Without this flag, the exit of the write task would count as a failure of the journal.
                self.state.lock().finished = true;
                return None;
            }
            self.pushed.notified().await;
        }
    }

    /// Takes the next batch; `None` if the queue is empty.
    pub(super) fn take_batch(&self) -> Option<Vec<Append<T>>> {
        let batch = self.state.lock().take_batch();
        if batch.is_empty() {
            return None;
        }
        self.taken.notify_one();
        Some(batch)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().queued.is_empty()
    }

    /// Returns whether the appender was dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Fails the journal and drops the queued appends. The first error stays.
    pub(super) fn fail(&self, error: JournalError) {
        let mut state = self.state.lock();
        state.failed.get_or_insert_with(|| JournalFailed(Arc::new(error)));
        state.queued.clear();
        self.taken.notify_one();
    }

    /// Fails the journal unless the writer has written everything.
    pub(super) fn fail_unless_finished(&self) {
        if !self.state.lock().finished {
            self.fail(JournalError::Stopped);
        }
    }
}

impl<T> State<T> {
    /// Takes appends from the front of the queue, until they reach `next_batch_bytes` or none is left.
    ///
    /// The last append may exceed the limit, so that an append of any size gets into a batch.
    fn take_batch(&mut self) -> Vec<Append<T>> {
        let bytes_max = if self.splits_next_batch { 1 } else { self.next_batch_bytes };
        let mut append_count = 0;
        let mut bytes = 0;
        for append in &self.queued {
            if bytes >= bytes_max {
                break;
            }
            append_count += 1;
            bytes += append.stored_bytes();
        }
        if bytes > 0 {
            let other_part_bytes =
                self.queued_bytes.min(self.next_batch_bytes).saturating_sub(bytes);
            self.next_batch_bytes =
                if other_part_bytes > 0 { other_part_bytes } else { BATCH_BYTES_MAX };
            self.splits_next_batch = false;
        }
        self.queued_bytes -= bytes;
        self.queued.drain(..append_count).collect()
    }
}
