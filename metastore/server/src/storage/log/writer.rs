//! The task that writes the queued changes of the log to its file.

use std::io;
use std::sync::Arc;

use inkfast_disk::{Disk, Executor};
use inkfast_metastore::state::StateError;
use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::in_memory::InMemoryLog;
use crate::raft::types::Types;
use crate::storage::log_file::{LogChange, LogFile};
use crate::storage::state_store::{DISK_DEADLINE, run_within};

/// The most queued changes. Further callers wait.
pub(super) const QUEUED_MAX: usize = 1024;
/// The most bytes of entries that are queued or being written. Further callers wait.
pub(super) const QUEUED_BYTES_MAX: usize = 32 << 20;

/// The part of a log that its clones and the writing task share.
pub(super) struct Shared {
    log: Mutex<InMemoryLog>,
    /// `None` once the log is closed.
    open: RwLock<Option<Open>>,
    executor: Executor,
    /// The budget of queued bytes.
    pub(super) budget: Arc<Semaphore>,
}

struct Open {
    file: LogFile,
    /// Holds the lock of the directory.
    _disk: Arc<dyn Disk>,
}

pub(super) struct QueuedChange {
    pub(super) change: LogChange,
    pub(super) completion: Completion,
    pub(super) _permit: OwnedSemaphorePermit,
}

/// How a change is reported once it is durable or has failed.
pub(super) enum Completion {
    /// To openraft.
    Flushed(IOFlushed<Types>),
    /// To a caller that waits.
    Reply(oneshot::Sender<io::Result<()>>),
    /// Not at all.
    Ignored,
}

impl Shared {
    /// Creates the shared part of an open log. `disk` is kept only so that the directory stays locked.
    pub(super) fn new(
        log: InMemoryLog,
        file: LogFile,
        disk: Arc<dyn Disk>,
        executor: Executor,
    ) -> Self {
        Self {
            log: Mutex::new(log),
            open: RwLock::new(Some(Open { file, _disk: disk })),
            executor,
            budget: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
        }
    }

    pub(super) fn log(&self) -> MutexGuard<'_, InMemoryLog> {
        self.log.lock()
    }

    /// Runs blocking work on the file. Fails if the disk does not answer.
    pub(super) async fn with_file<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&LogFile) -> Result<T, StateError> + Send + 'static,
    ) -> io::Result<T> {
        let shared = self.clone();
        let run = move || match &*shared.open.read() {
            Some(open) => work(&open.file),
            None => Err(StateError("the Raft log is closed".into())),
        };
        run_within(self.executor, DISK_DEADLINE, run).await.map_err(io::Error::other)
    }

    pub(super) async fn close(self: &Arc<Self>) -> Result<(), StateError> {
        let shared = self.clone();
        let close = move || {
            shared.open.write().take();
            Ok(())
        };
        run_within(self.executor, DISK_DEADLINE, close).await
    }
}

/// Writes all queued changes in batches, one transaction and one sync each.
///
/// After an error nothing is retried: the caches of redb and the system may hold data that only
/// looks durable. A disk that does not answer is an error too, because its member would continue
/// leading without committing anything: heartbeats need no disk.
pub(super) async fn write_batches(shared: Arc<Shared>, mut queue: mpsc::Receiver<QueuedChange>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, QUEUED_MAX).await > 0 {
        let mut changes = Vec::new();
        let mut completions = Vec::new();
        for QueuedChange { change, completion, _permit } in batch.drain(..) {
            changes.push(change);
            // The permit is kept until the write has ended, so that its bytes still count against the queue's budget.
            completions.push((completion, _permit));
        }

        let written = write(&shared, changes).await;
        let mut log = shared.log();
        match &written {
            Ok(()) => log.on_synced(completions.len() as u64),
            Err(error) => {
                let is_first_failure = log.failure.is_none();
                log.failure = Some(error.clone());
                if is_first_failure {
                    tracing::error!(%error, "writing the Raft log failed, stopping this member");
                }
            }
        }
        drop(log);

        for (completion, _permit) in completions {
            completion.report(written.clone().map_err(io::Error::other));
        }
    }
}

async fn write(shared: &Arc<Shared>, changes: Vec<LogChange>) -> Result<(), StateError> {
    if let Some(error) = shared.log().failure.clone() {
        return Err(error);
    }
    let written = shared.with_file(move |file| file.commit(&changes)).await;
    written.map_err(|error| StateError(error.to_string()))
}

impl Completion {
    /// Passes the outcome of a change's write to whoever waits for it.
    fn report(self, written: io::Result<()>) {
        match self {
            Self::Flushed(callback) => callback.io_completed(written),
            Self::Reply(sender) => {
                // The caller may have stopped waiting.
                let _ = sender.send(written);
            }
            Self::Ignored => {}
        }
    }
}
