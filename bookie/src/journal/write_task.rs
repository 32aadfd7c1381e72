//! The write task: takes batches from the queue and commits them, one at a time.

use std::sync::Arc;
use std::time::Duration;

use inkfast_disk::Executor;
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::append::{Append, DurableBatch};
use super::queue::{Appender, Completions, Queue};
use super::writer::{CommitOutcome, JournalWriter};

/// How long a batch is retried. There is no limit while disk space, file descriptors or memory are
/// short.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Durable batches that wait for [`Completions::next`]; beyond it the writer waits.
const COMPLETIONS_MAX: usize = 8;
/// The most batches in one job of the executor: other jobs may need its thread.
const JOB_BATCHES_MAX: u32 = 64;

impl JournalWriter {
    /// Spawns the write task. The task exits when the appender has been dropped and everything is
    /// written, or when the journal fails.
    pub fn start<T: Send + 'static>(self, executor: Executor) -> (Appender<T>, Completions<T>) {
        let queue = Arc::new(Queue::default());
        let (completions, batches) = mpsc::channel(COMPLETIONS_MAX);
        tokio::spawn(write(completions, Arc::clone(&queue), self, executor));
        queue.ends(batches)
    }
}

/// Writes the queued appends, batch by batch, until the appender is dropped or a batch fails.
async fn write<T: Send + 'static>(
    // The first parameter is dropped last. The end of this channel reports that the journal may be
    // opened again, so the writer has to have closed its files by then.
    completions: mpsc::Sender<DurableBatch<T>>,
    queue: Arc<Queue<T>>,
    mut writer: JournalWriter,
    executor: Executor,
) {
    let _guard = FailUnlessFinished(Arc::clone(&queue));
    loop {
        // We free surplus spare files in steps: one between two batches, and more as long as no append waits.
        if writer.may_have_surplus() && !queue.is_closed() {
            let step = move || {
                writer.free_surplus();
                writer
            };
            writer = executor.run(step).await;
            if queue.is_empty() {
                continue;
            }
        }

        // The inner loop retries a batch of which nothing was written. The writer blocks, so it moves into a job of the
        // executor, which hands it back.
        let Some(mut appends) = queue.next_batch().await else { return };
        let mut backoff = Backoff::from_millis(250, 1000);
        let mut failing_since = None;
        loop {
            let unfinished;
            (writer, unfinished) = run_job(executor, writer, appends, &queue, &completions).await;
            match unfinished {
                // The job has written and reported all batches that it took.
                None => break,
                Some(CommitOutcome::Durable(batch)) => {
                    // If the channel is full, we wait here, without a thread of the executor. An error means only
                    // that the receiver was dropped.
                    let _ = completions.send(batch).await;
                    break;
                }
                Some(CommitOutcome::Failed(error)) => return queue.fail(error),
                Some(CommitOutcome::Unwritten(error, unwritten)) => {
                    let since = failing_since.get_or_insert_with(Instant::now);
                    // A shortage of disk space, file descriptors or memory may pass, so it has no time limit.
                    let has_timed_out = since.elapsed() >= RETRY_TIMEOUT && !error.is_shortage();
                    // A bookie that stops does not wait for disk space.
                    if has_timed_out || queue.is_closed() {
                        return queue.fail(error);
                    }
                    tracing::warn!(%error, "journal write delayed, retrying");
                    appends = unwritten;
                    backoff.wait().await;
                }
            }
        }
    }
}

/// Commits one or more batches in a job of the executor. Returns the writer, and the last outcome if it is not settled.
async fn run_job<T: Send + 'static>(
    executor: Executor,
    mut writer: JournalWriter,
    appends: Vec<Append<T>>,
    queue: &Arc<Queue<T>>,
    completions: &mpsc::Sender<DurableBatch<T>>,
) -> (JournalWriter, Option<CommitOutcome<T>>) {
    // Simulated time passes only before and after a job. So a batch takes time only if it is a job of its own.
    if matches!(executor, Executor::Delayed(_)) {
        let job = move || {
            let outcome = writer.commit(appends);
            (writer, outcome)
        };
        let ((writer, mut outcome), took) = executor.run_timed(job).await;
        record_time(&writer, &mut outcome, took);
        return (writer, Some(outcome));
    }

    // The job gets clones, so that the channel stays open if the job panics: its end would look as if everything had
    // been written.
    let queue = Arc::clone(queue);
    let completions = completions.clone();
    let job = move || {
        let unfinished = write_queued(&mut writer, appends, &queue, &completions);
        (writer, unfinished)
    };
    executor.run(job).await
}

/// Records the time of a commit in the metrics, and in the batch.
fn record_time<T>(writer: &JournalWriter, outcome: &mut CommitOutcome<T>, took: Duration) {
    writer.write_seconds.record(took);
    if let CommitOutcome::Durable(batch) = outcome {
        batch.took = took;
    }
}

/// Commits a batch, then the appends that were queued meanwhile, and so on: between two batches the
/// disk never waits for a task to wake up. Returns the last outcome if it is not settled: a batch
/// that the completions have no space for, or one that was not written.
fn write_queued<T>(
    writer: &mut JournalWriter,
    mut appends: Vec<Append<T>>,
    queue: &Queue<T>,
    completions: &mpsc::Sender<DurableBatch<T>>,
) -> Option<CommitOutcome<T>> {
    let mut batch_count = 0;
    loop {
        let began_at = Instant::now();
        let mut outcome = writer.commit(appends);
        record_time(writer, &mut outcome, began_at.elapsed());
        let batch = match outcome {
            CommitOutcome::Durable(batch) => batch,
            unwritten @ (CommitOutcome::Unwritten(..) | CommitOutcome::Failed(_)) => {
                return Some(unwritten);
            }
        };
        // The other error is a dropped receiver. The records are written all the same.
        if let Err(TrySendError::Full(batch)) = completions.try_send(batch) {
            return Some(CommitOutcome::Durable(batch));
        }
        batch_count += 1;
        // We return so that other jobs get this thread, or so that the write task can free surplus spare files.
        if batch_count == JOB_BATCHES_MAX || writer.may_have_surplus() {
            return None;
        }
        appends = queue.take_batch()?;
    }
}

/// Fails the journal if the writer ends with appends left, by a panic or with the runtime.
struct FailUnlessFinished<T>(Arc<Queue<T>>);

impl<T> Drop for FailUnlessFinished<T> {
    fn drop(&mut self) {
        self.0.fail_unless_finished();
    }
}
