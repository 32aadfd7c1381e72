//! The state machine: applies committed entries to the state, and informs leases and watches.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use inkfast_metastore::messages::decode_command;
use inkfast_metastore::state::{
    self, Answer, ChangeFeed, LeaseDeadlines, LeaseTerms, Operation, StateError,
};
use inkfast_metastore::{Change, LeaseId, Version};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::types::{
    Data, Entry, LogId, Outcome, SnapshotMeta, StoredMembership, Types, entry_bytes,
};
use crate::storage::snapshot::SnapshotData;
use crate::storage::state_store::{BatchSize, StateStore};
use crate::storage::state_table::StateWriter;

/// The most entries that one transaction applies.
const BATCH_ENTRIES_MAX: usize = 1024;
/// A batch takes no further entry once it has this many bytes.
const BATCH_BYTES_MAX: usize = 4 << 20;

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotData>;

/// Applies committed entries to a state.
pub(crate) struct StateMachine {
    store: StateStore,
    leases: Arc<Mutex<LeaseDeadlines>>,
    feed: ChangeFeed,
    /// Closes its receivers when the state machine is dropped, which is when its task ends.
    ended: watch::Sender<()>,
}

/// Makes snapshots of a state.
pub(crate) struct SnapshotBuilder(StateStore);

type Responder = Option<ApplyResponder<Types>>;

/// The results of a batch of entries.
struct AppliedBatch {
    outcomes: Vec<Outcome>,
    changes: Vec<Change>,
    revision: Version,
    /// The leases that were granted or have ended.
    leases: Vec<(LeaseId, Option<LeaseTerms>)>,
}

impl StateMachine {
    /// Makes the state machine of a store. It updates `leases` when a lease is granted or ends, and
    /// publishes all changes of keys to `feed`.
    pub(crate) fn new(
        store: StateStore,
        leases: Arc<Mutex<LeaseDeadlines>>,
        feed: ChangeFeed,
    ) -> Self {
        Self { store, leases, feed, ended: watch::Sender::new(()) }
    }

    /// Returns a channel that closes when this state machine ends.
    pub(crate) fn ended(&self) -> watch::Receiver<()> {
        self.ended.subscribe()
    }

    /// Applies a batch in one transaction. Watches and callers learn of it after the commit, so that
    /// a read that follows an answer sees its change.
    ///
    /// `responders` has one element per entry, which is `None` if no caller waits for that entry on this member.
    async fn apply_batch(
        &self,
        entries: Vec<Entry>,
        responders: Vec<Responder>,
        bytes: usize,
    ) -> Result<(), StateError> {
        let size = BatchSize { entries: entries.len(), bytes };
        let applied =
            self.store.apply(size, move |rows, meta| apply_all(rows, meta, entries)).await?;

        // A TTL begins only now, because the disk may have been slow. `terms` is `None` if a lease has ended.
        for (lease, terms) in applied.leases {
            self.leases.lock().set(lease, terms, Instant::now());
        }
        self.feed.publish(applied.changes, applied.revision);

        for (responder, outcome) in responders.into_iter().zip(applied.outcomes) {
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.store.applied().await.map_err(io::Error::other)?;
        Ok((applied.last_log_id, applied.last_membership))
    }

    /// Applies all entries of the stream, in batches of limited size. Each batch is one transaction.
    async fn apply<Strm>(&mut self, mut stream: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        loop {
            let mut entries = Vec::new();
            let mut responders = Vec::new();
            let mut bytes = 0;
            while entries.len() < BATCH_ENTRIES_MAX
                && bytes < BATCH_BYTES_MAX
                && let Some((entry, responder)) = stream.try_next().await?
            {
                bytes += entry_bytes(&entry);
                entries.push(entry);
                responders.push(responder);
            }

            if entries.is_empty() {
                return Ok(());
            }
            self.apply_batch(entries, responders, bytes).await.map_err(io::Error::other)?;
        }
    }

    /// Makes no snapshot while another is being sent, as long as the log may grow. The receiver of
    /// that one needs the log after it, and a newer snapshot would allow its purge.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        (force || !self.store.must_keep_log()).then(|| SnapshotBuilder(self.store.clone()))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.store.clone())
    }

    /// Replaces the state. The changes in between are unknown, so watches that have not seen the new
    /// revision fail, and every lease has its whole TTL again.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let received = match snapshot {
            SnapshotData::Received(received) => received,
            // A view has no file of its own, so its chunks are copied into one first.
            SnapshotData::View(mut view) => {
                let mut incoming = self.store.receive().await.map_err(io::Error::other)?;
                while let Some(chunk) = view.next().await.map_err(io::Error::other)? {
                    incoming.add(chunk).await.map_err(io::Error::other)?;
                }
                incoming.finish().await.map_err(io::Error::other)?
            }
        };
        self.store.install(received, meta.clone()).await.map_err(io::Error::other)?;

        // The lease deadlines and the feed of the watches are in memory, and still describe the old state.
        let now = Instant::now();
        let read = self
            .store
            .read(move |rows| Ok((LeaseDeadlines::load(rows, now)?, state::revision(rows)?)));
        let (leases, revision) = read.await.map_err(io::Error::other)?;
        *self.leases.lock() = leases;
        self.feed.reset(revision);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let (meta, view) = self.store.view().await.map_err(io::Error::other)?;
        let snapshot = SnapshotData::View(view);
        Ok(meta.last_log_id.is_some().then_some(Snapshot { meta, snapshot }))
    }
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Syncs the state. The log may be purged up to the entry that the snapshot names.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, view) = self.0.view().await.map_err(io::Error::other)?;
        self.0.reset_log_growth();
        Ok(Snapshot { meta, snapshot: SnapshotData::View(view) })
    }
}

/// Applies entries in their order.
fn apply_all(
    rows: &mut StateWriter<'_>,
    meta: &mut SnapshotMeta,
    entries: Vec<Entry>,
) -> Result<AppliedBatch, StateError> {
    let mut outcomes = Vec::with_capacity(entries.len());
    let mut changes = Vec::new();
    let mut changed_leases = Vec::new();
    for entry in entries {
        let (outcome, ended_lease) = apply_entry(rows, meta, entry, &mut changes)?;
        if let Some(lease) = ended_lease {
            changed_leases.push(lease);
        }
        if let Ok(Answer::Granted(lease)) = outcome {
            changed_leases.push(lease);
        }
        outcomes.push(outcome);
    }

    // We read each lease's TTL and owner as they are after the whole batch. A lease that has ended has none.
    let mut leases = Vec::new();
    for lease in changed_leases {
        leases.push((lease, state::lease_terms(rows, lease)?));
    }
    Ok(AppliedBatch { outcomes, changes, revision: state::revision(rows)?, leases })
}

/// Applies an entry. Returns its outcome, and the lease that its command ends, if any.
///
/// Adds the changed keys to `changes`. An error inside the outcome, such as a conflict, is a response for the client.
/// The outer error means that the entry could not be applied.
pub(crate) fn apply_entry(
    rows: &mut StateWriter<'_>,
    meta: &mut SnapshotMeta,
    entry: Entry,
    changes: &mut Vec<Change>,
) -> Result<(Outcome, Option<LeaseId>), StateError> {
    let log_id = entry.log_id;
    if let Some(last_applied) = meta.last_log_id
        && log_id.index != last_applied.index + 1
    {
        return Err(StateError(format!("entry {log_id} comes after {last_applied}")));
    }
    meta.last_log_id = Some(log_id);

    match entry.payload {
        EntryPayload::Blank => Ok((Ok(Answer::Done), None)),
        EntryPayload::Membership(membership) => {
            meta.last_membership = StoredMembership::new(Some(log_id), membership);
            Ok((Ok(Answer::Done), None))
        }
        EntryPayload::Normal(Data(data)) => {
            let command = decode_command(data).map_err(|error| {
                StateError(format!("entry {log_id} is not a valid command: {error}"))
            })?;
            let ended_lease = match command.operation {
                Operation::EndLease(lease) => Some(lease),
                _ => None,
            };
            Ok((state::apply(rows, command, changes)?, ended_lease))
        }
    }
}

#[cfg(test)]
mod tests;
