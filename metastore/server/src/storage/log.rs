//! The log of a member: its vote, and the entries that its state may not have on disk yet.
//!
//! A change of the log first happens [in memory](in_memory), where readers see it at once, and is
//! queued for the [task that writes](writer). That task takes all queued changes into one transaction
//! and one sync, and then reports them durable, in their order. Changes that arrive meanwhile are
//! the next batch.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::{Stream, stream};
use inkfast_disk::{Disk, Executor};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};

use crate::raft::landmarks::Landmark;
use crate::raft::types::{Entry, LogId, Types, Vote, entry_bytes};
use crate::storage::log_file::{LogChange, LogFile, ReadEntries, RecoveredLog};

mod in_memory;
mod writer;

use in_memory::{InMemoryLog, ReadPlan};
use writer::{Completion, QUEUED_BYTES_MAX, QUEUED_MAX, QueuedChange, Shared, write_batches};

/// The most bytes of entries that one read returns for sending or applying. A larger entry is
/// returned alone.
const READ_BYTES_MAX: usize = 1 << 20;

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
    queue: mpsc::Sender<QueuedChange>,
}

impl Log {
    /// Creates the log from its open file, and starts the task that writes. The task ends with the log's last clone.
    pub(crate) fn start(
        file: LogFile,
        recovered: RecoveredLog,
        disk: Arc<dyn Disk>,
        executor: Executor,
    ) -> Self {
        let shared = Arc::new(Shared::new(InMemoryLog::new(recovered), file, disk, executor));
        let (queue, receiver) = mpsc::channel(QUEUED_MAX);
        tokio::spawn(write_batches(shared.clone(), receiver));
        Self { shared, queue }
    }

    /// Returns whether the log never had an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.log().last.is_none()
    }

    /// Returns the bytes of all entries that were appended since the last purge.
    pub(crate) fn grown_bytes(&self) -> usize {
        self.shared.log().grown_bytes
    }

    /// Notes durably that this member has become a voter.
    pub(crate) async fn note_joined(&self) -> io::Result<()> {
        self.change(|_| Ok(LogChange::Joined)).await
    }

    /// Notes durably that this member has forgotten entries that it had acknowledged.
    pub(crate) async fn note_rolled_back(&self) -> io::Result<()> {
        self.change(|_| Ok(LogChange::RolledBack)).await
    }

    /// Notes durably that this member has applied entries that a leader lacks.
    pub(crate) async fn note_diverged(&self) -> io::Result<()> {
        self.change(|_| Ok(LogChange::Diverged)).await
    }

    /// Notes durably that an entry is committed.
    pub(crate) async fn note_committed(&self, id: LogId) -> io::Result<()> {
        self.change(|log| {
            log.landmarks.on_commit(id, log.last);
            Ok(LogChange::Committed(log.landmarks.committed()))
        })
        .await
    }

    /// Returns the vote, and the landmarks of the entries that were known to be committed at that time.
    pub(crate) fn committed(&self) -> (Option<Vote>, Vec<Landmark>) {
        let log = self.shared.log();
        (log.vote, log.landmarks.committed())
    }

    /// Returns the landmarks after an index, or all of them.
    pub(crate) fn landmarks_after(&self, index: Option<u64>) -> Vec<Landmark> {
        self.shared.log().landmarks.since(index.map_or(0, |index| index + 1))
    }

    /// Closes the file after all queued changes. Later calls fail. If the disk does not answer, the
    /// file stays open until the process ends.
    pub(crate) async fn close(&self) {
        // This empty change waits for all queued ones. An error means that writing has failed, which is already logged.
        let _ = self.change(|_| Ok(LogChange::Append(Vec::new()))).await;
        if let Err(error) = self.shared.close().await {
            tracing::error!(%error, "closing the Raft log failed");
        }
    }

    /// Reads the entries of a range that exist, at most `bytes_max` in all, but at least one.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        loop {
            let ReadPlan { from_file, mut recent, removals: removals_before } =
                self.shared.log().plan_read(range.clone(), bytes_max);
            if from_file.is_empty() {
                return Ok(recent);
            }

            // The older entries are only in the file. The log is not locked during this read, so it may change.
            let inclusive = from_file.start..=from_file.end - 1;
            let read = self.shared.with_file(move |file| file.read(inclusive, bytes_max)).await?;
            if self.shared.log().removals != removals_before {
                // Entries were truncated or purged meanwhile, and others may have their indexes.
                continue;
            }

            let ReadEntries { mut entries, is_partial } = read;
            let indexes = entries.iter().map(|entry| entry.log_id.index);
            let expected_indexes = from_file.clone().take(entries.len());
            let has_gap = !indexes.eq(expected_indexes);
            let ends_early = !is_partial && entries.len() < from_file.count();
            if has_gap || ends_early {
                return Err(io::Error::other(format!(
                    "entries of {range:?} are not in the Raft log"
                )));
            }

            // A partial read has stopped at `bytes_max`, so the entries from memory would not follow its last entry.
            if !is_partial {
                entries.append(&mut recent);
            }
            return Ok(entries);
        }
    }

    /// Returns whether a read from `start` on began there, and not later because `start` is purged.
    fn read_began_at(&self, read: &[Entry], start: u64) -> bool {
        match read.first() {
            Some(first) => first.log_id.index == start,
            None => start >= self.shared.log().entries.start,
        }
    }

    /// Makes a change in memory and queues it for the file. Fails if an earlier write has failed.
    ///
    /// `apply` runs under the lock of the log, so that changes are queued in the order in which
    /// readers see them.
    async fn queue(
        &self,
        bytes: usize,
        completion: Completion,
        apply: impl FnOnce(&mut InMemoryLog) -> io::Result<LogChange>,
    ) -> io::Result<()> {
        let closed = || io::Error::other("the Raft log is closed");

        // The queue limits both the bytes and the number of its changes. A change that exceeds the whole budget of
        // bytes takes just that budget, because it would otherwise wait forever.
        let bytes = u32::try_from(bytes.min(QUEUED_BYTES_MAX)).unwrap_or(u32::MAX);
        let permit = self.shared.budget.clone().acquire_many_owned(bytes).await;
        let _permit = permit.map_err(|_| closed())?;
        let slot = self.queue.reserve().await.map_err(|_| closed())?;

        let mut log = self.shared.log();
        if let Some(error) = &log.failure {
            return Err(io::Error::other(error.clone()));
        }
        let change = apply(&mut log)?;
        log.queued += 1;
        slot.send(QueuedChange { change, completion, _permit });
        Ok(())
    }

    /// Makes a change, and returns when it is durable.
    async fn change(
        &self,
        apply: impl FnOnce(&mut InMemoryLog) -> io::Result<LogChange>,
    ) -> io::Result<()> {
        let (sender, durable) = oneshot::channel();
        self.queue(0, Completion::Reply(sender), apply).await?;
        durable.await.map_err(|_| io::Error::other("the Raft log's writer task has exited"))?
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read(half_open(&range), usize::MAX).await
    }

    /// Returns nothing if `start` is purged, because later entries must not be sent in its place.
    /// That is no error: a deposed leader may still ask.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let read = self.read(start..end, READ_BYTES_MAX).await?;
        Ok(if self.read_began_at(&read, start) { read } else { Vec::new() })
    }

    /// Reads in pieces of [`READ_BYTES_MAX`], so that a long range is never in memory as a whole.
    /// The entries are to be applied, so a purged start is an error.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // The stream's state is the log, the entries that were read ahead, and the indexes not yet returned.
        let next_entry = |(log, mut buffered, remaining): (Self, VecDeque<Entry>, Range<u64>)| async move {
            if buffered.is_empty() && !remaining.is_empty() {
                let piece = log.read(remaining.clone(), READ_BYTES_MAX).await?;
                if !log.read_began_at(&piece, remaining.start) {
                    return Err(io::Error::other(format!(
                        "the Raft log has no entry {}",
                        remaining.start
                    )));
                }
                buffered = piece.into();
            }

            let Some(entry) = buffered.pop_front() else { return Ok(None) };
            let remaining = entry.log_id.index + 1..remaining.end;
            Ok(Some((entry, (log, buffered, remaining))))
        };
        stream::try_unfold((self.clone(), VecDeque::new(), half_open(&range)), next_entry)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.log().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.shared.log();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.change(|log| {
            log.vote = Some(vote);
            Ok(LogChange::Vote(vote))
        })
        .await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect::<Vec<_>>();
        let bytes = entries.iter().map(entry_bytes).sum();
        self.queue(bytes, Completion::Flushed(callback), |log| log.append(entries)).await
    }

    /// Returns when the truncation is durable: the state must not be on disk before conflicting
    /// entries are removed.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.change(|log| Ok(log.truncate(last))).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.queue(0, Completion::Ignored, |log| Ok(log.purge(upto))).await
    }
}

/// Converts any range of indexes to the form `start..end`. For example, `3..=5` becomes `3..6`.
fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

#[cfg(test)]
mod tests;
