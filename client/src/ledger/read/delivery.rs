//! Passes entries from the reading task to the caller's stream.

use std::collections::VecDeque;
use std::future::pending;
use std::iter;

use futures::stream;
use inkfast_protocol::{Entry, EntryId, RunSlice};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::items::RESUME_DELAY;
use crate::runtime::ClientRuntime;
use crate::{Error, Items};

/// The number of entries that are unpacked at once. A small group stays in the CPU cache.
const GROUP_ENTRIES: usize = 64;
/// The bytes of entries that are handed to the user at once, unless the first entry is larger.
const BATCH_BYTES: usize = 256 << 10;

type Batch = Result<Vec<RunSlice>, Error>;

/// Hands entries to the user, one batch at a time. It alone knows where a read continues after an error, which may
/// concern a later entry.
pub(super) struct Delivery {
    batches: mpsc::Sender<Batch>,
    /// The first entry that the user has not got, as of its last request.
    wanted: watch::Receiver<Option<EntryId>>,
    next: EntryId,
}

impl Delivery {
    /// Returns the first entry that was not handed over.
    pub(super) const fn next(&self) -> EntryId {
        self.next
    }

    /// Waits until the user has taken the previous batch.
    pub(super) async fn room(&self) {
        if self.batches.reserve().await.is_err() {
            // The user has dropped the stream, which ends the task.
            pending().await
        }
    }

    /// Waits until the user has taken all entries, and asks for more.
    pub(super) async fn demand(&self) {
        if self.wanted.clone().wait_for(|wanted| *wanted == Some(self.next)).await.is_err() {
            pending().await
        }
    }

    /// Hands over a batch of the ready entries, once there is [`room`](Self::room). Calls `on_taken` for them.
    pub(super) fn send(
        &mut self,
        ready: &mut VecDeque<RunSlice>,
        mut on_taken: impl FnMut(&RunSlice),
    ) {
        // Without room, or if the user has dropped the stream, the entries stay in `ready`.
        let Ok(room) = self.batches.try_reserve() else { return };

        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(entries) = ready.pop_front()
        {
            on_taken(&entries);
            bytes += entries.run().bytes().len();
            self.next = entries.ids().end;
            batch.push(entries);
        }
        room.send(Ok(batch));
    }

    /// Hands over all of the ready entries.
    pub(super) async fn send_all(&mut self, mut ready: VecDeque<RunSlice>) {
        while !ready.is_empty() {
            self.room().await;
            self.send(&mut ready, |_| {});
        }
    }
}

/// Runs `read` from an entry on, in a task of its own, until it ends or the stream is dropped. Its error becomes an
/// item of the stream. After a retryable one, the next poll runs it again, from the first entry that is missing.
pub(super) fn spawn<F: Future<Output = Result<(), Error>> + Send>(
    runtime: &ClientRuntime,
    first: EntryId,
    read: impl FnOnce(Delivery) -> F + Clone + Send + 'static,
) -> Items<Vec<RunSlice>> {
    let is_retry = false;
    let running = start(runtime, first, is_retry, read.clone());
    let state =
        ResumableRead { runtime: runtime.clone(), read, next: first, running: Some(running) };

    // Each step returns an item, and the state for the next step. Without a state, the stream ends after that item.
    let batches = stream::unfold(Some(state), async |state| {
        let mut state = state?;
        let mut running = match state.running.take() {
            Some(running) => running,
            None => {
                let is_retry = true;
                start(&state.runtime, state.next, is_retry, state.read.clone())
            }
        };

        running.wanted.send_replace(Some(state.next));
        match running.batches.recv().await {
            Some(Ok(entries)) => {
                if let Some(last) = entries.last() {
                    state.next = last.ids().end;
                }
                state.running = Some(running);
                Some((Ok(entries), Some(state)))
            }
            // `state.running` stays empty, so the next step starts the read again.
            Some(Err(error)) if error.is_retryable() => Some((Err(error), Some(state))),
            Some(Err(error)) => Some((Err(error), None)),
            // The channel has closed without an error, so the task has ended.
            None => match running.task.await {
                Ok(()) => None,
                // A task that ended with its runtime has not read everything.
                Err(_) => Some((Err(Error::RuntimeEnded { begun: false }), None)),
            },
        }
    });
    Items::new(batches).split(groups)
}

/// The state of the stream that [`spawn`] returns.
struct ResumableRead<R> {
    runtime: ClientRuntime,
    read: R,
    /// The first entry that the stream has not returned.
    next: EntryId,
    /// This is `None` after a retryable error.
    running: Option<Running>,
}

/// A task that reads, and the other ends of its [`Delivery`].
struct Running {
    task: JoinHandle<()>,
    batches: mpsc::Receiver<Batch>,
    wanted: watch::Sender<Option<EntryId>>,
}

/// Divides a batch into groups of about [`GROUP_ENTRIES`].
fn groups(batch: Vec<RunSlice>) -> impl Iterator<Item = Vec<RunSlice>> {
    let mut runs = batch.into_iter();
    iter::from_fn(move || {
        let mut group = Vec::new();
        let mut entry_count = 0;
        while entry_count < GROUP_ENTRIES
            && let Some(run) = runs.next()
        {
            entry_count += run.count();
            group.push(run);
        }
        if entry_count > 0 { Some(group) } else { None }
    })
}

/// Returns each entry separately.
pub(super) fn unpack(groups: Items<Vec<RunSlice>>) -> Items<Entry> {
    groups.split(|runs| {
        let mut entries = Vec::with_capacity(runs.iter().map(RunSlice::count).sum());
        for run in &runs {
            entries.extend(run.entries());
        }
        entries
    })
}

/// Spawns one run of `read`, after a delay if it is a retry.
fn start<F: Future<Output = Result<(), Error>> + Send>(
    runtime: &ClientRuntime,
    first: EntryId,
    is_retry: bool,
    read: impl FnOnce(Delivery) -> F + Send + 'static,
) -> Running {
    let (delivery, batches) = mpsc::channel(1);
    let (want, wanted) = watch::channel(None);
    let task = runtime.spawn(async move {
        if is_retry {
            sleep(RESUME_DELAY).await;
        }
        let outcome = tokio::select! {
            outcome = read(Delivery { batches: delivery.clone(), wanted, next: first }) => outcome,
            // The user has dropped the stream.
            () = delivery.closed() => return,
        };
        if let Err(error) = outcome {
            // The stream may be dropped by now.
            let _ = delivery.send(Err(error)).await;
        }
    });
    Running { task, batches, wanted: want }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{EntryHeader, LedgerId};
    use tokio::task::yield_now;

    use super::*;

    const HEADER: EntryHeader = EntryHeader {
        ledger: LedgerId::new(1).unwrap(),
        entry: EntryId::FIRST,
        last_add_confirmed: None,
        length: 0,
        written_at_ms: 0,
    };

    #[tokio::test]
    async fn an_error_waits_until_the_batch_before_it_is_taken() {
        let mut entries =
            spawn(&ClientRuntime::current(), EntryId::FIRST, |mut delivery: Delivery| async move {
                delivery.send_all([Entry::encode(HEADER, b"").into()].into()).await;
                Err(Error::Closed("the reader".to_owned()))
            });
        yield_now().await;
        assert!(matches!(entries.next().await, Some(Ok(_))));
        assert!(matches!(entries.next().await, Some(Err(Error::Closed(_)))));
    }
}
