//! The store: all ledgers of one data directory, with their gates, index and journal.
//!
//! One task owns them and processes commands in order, so all callers observe fences, adds and
//! completed writes in the same order. The task waits only for the journal and for commands, never
//! for a client. Reads mostly bypass it: the task returns the location of an entry, and the caller
//! reads the journal. A short read also finds the location without it.
//!
//! # Terms
//! * A ledger's *gate* is the state machine that decides on its adds, fences and deletion.
//! * The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.
//! * A *run* is one or more consecutive entries of a ledger that have one checksum and are stored as one record.
//! * An add stream's *share* is its quota: how much it may have in flight in the store.
//! * A *holding* is a summary of what the store has of one ledger.
//! * A ledger is in *limbo* while the store may have lost records of it, because the directory was replaced or rolled
//!   back.
//! * A *refusal* is the error of any request, including one that failed on the disk.
//! * A *turn* of the executor is one blocking job. Long work is split into turns, so that other jobs run in between.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::{io, mem};

use futures::future::{BoxFuture, FutureExt};
use inkfast_disk::{Disk, Executor};
use inkfast_protocol::messages::Load;
use inkfast_protocol::{EntryId, LedgerId, LedgerIdentity, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::index::{Index, IndexError, IndexOmission, StoredLedger};
use crate::journal::{JournalError, Reader, ReplayReport};
use crate::memory_budget::MemoryBudget;
use crate::metrics::DirectoryMetrics;

use commands::{Command, PresenceLookup, REOPENING, StatusLookup, StatusSender};
use inventory::Prefixes;
use ledgers::SharedLedgers;
use limbo::Limbo;
use maintenance::scrub::CorruptJournalFiles;
use maintenance::suspects::SuspectFiles;
use outlines::Outlines;
use share_size::FIRST_SHARE_BYTES;
use supervisor::Supervisor;

#[cfg(test)]
pub(crate) use commands::Written;
pub(crate) use commands::{AddRequest, Outcome, Outcomes, Presence, Prognosis};
pub(crate) use holdings::HOLDINGS_MAX;
pub(crate) use inventory::STEP_ENTRIES;
pub(crate) use ledgers::LedgerStatus;
pub(crate) use located::{LocatedRun, RangeSearch, ShortLookup, into_runs};
pub(crate) use progress::Progress;
pub(crate) use read::{ReadOptions, ReadPart, next_read};
pub(crate) use share::Share;
pub(crate) use short_reads::{Awaited, PendingRead, read_bytes};

mod commands;
mod ends;
mod gate_actions;
mod holdings;
mod inventory;
mod ledgers;
mod limbo;
mod locate;
mod located;
mod locations;
pub(crate) mod maintenance;
mod outlines;
mod pending_write;
mod progress;
mod read;
mod reopening;
mod replay;
mod share;
mod share_size;
mod short_reads;
mod supervisor;
mod task;
#[cfg(test)]
mod tests;
mod unpack;

/// How many commands may wait for the store's task; past it the callers wait.
const COMMANDS_MAX: usize = 1024;
/// The most queries of the index at a time. Each takes a thread, and the journal needs one of the same pool.
const QUERIES_MAX: usize = 8;

/// Takes an id from the sequence that all ledgers get their ids from, without creating a ledger.
/// Every ledger with a higher id is created later.
pub(crate) type NewLedgerId = Arc<dyn Fn() -> BoxFuture<'static, LedgerId> + Send + Sync>;

/// Never gives an id: for a store without writers.
pub(crate) fn no_ledger_ids() -> NewLedgerId {
    Arc::new(|| pending().boxed())
}

/// A handle to a store. Clones are handles to the same store.
#[derive(Clone)]
pub(crate) struct Store {
    commands: mpsc::Sender<Command>,
    /// For entries that wait for the disk.
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    share_bytes: Arc<AtomicUsize>,
    reader: Reader,
    outlines: Arc<Outlines>,
    /// None while the store is being reopened.
    contents: watch::Receiver<Option<Contents>>,
    queries: Arc<Semaphore>,
    executor: Executor,
    read_only: watch::Receiver<bool>,
    prognosis: Arc<Mutex<Prognosis>>,
    omission: watch::Receiver<Option<IndexOmission>>,
    /// Writers of all ledgers below this id are refused as fenced.
    writers_fenced_below: Arc<AtomicU64>,
    limbo: Arc<Limbo>,
    durable_batch: Arc<AtomicU64>,
    /// The damage that the scrub has found.
    corruption: Arc<CorruptJournalFiles>,
    pub(crate) suspect_files: Arc<SuspectFiles>,
    prefixes: Arc<Prefixes>,
    /// About how many bytes were moved to other bookies since compaction last reclaimed them.
    moved_bytes: Arc<AtomicU64>,
    /// About how many bytes compaction could free, as of its last look at the journal files.
    reclaimable_bytes: Arc<AtomicU64>,
    metrics: DirectoryMetrics,
}

/// Where the entries of a store are. The ledgers in memory have what the index lacks.
struct Contents {
    ledgers: SharedLedgers,
    index: Index,
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// The journal could not be opened.
    #[error(transparent)]
    Log(#[from] JournalError),
    /// The index could not be opened.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// The disk of a failed store does not work yet.
    #[error("a test write has failed: {0}")]
    TestWrite(io::Error),
}

impl Store {
    /// Opens the store of a journal: replays the records that the index lacks, and starts the store's
    /// task. The task ends once all handles are dropped and all records are written.
    pub(crate) async fn open(
        disk: Arc<dyn Disk>,
        journal: Uuid,
        executor: Executor,
        memory: MemoryBudget,
        new_ledger_id: NewLedgerId,
        metrics: DirectoryMetrics,
    ) -> Result<(Self, ReplayReport, JoinHandle<()>), StoreError> {
        let reader = Reader::new(Arc::clone(&disk), journal, executor, memory.recent_bytes);
        let replay_disk = Arc::clone(&disk);
        let index_bytes = memory.index_bytes;
        let mut opened =
            executor.run(move || replay::open(replay_disk, journal, index_bytes)).await?;
        let report = mem::take(&mut opened.report);

        // If the index may lack the fence of any ledger, the store starts as read-only.
        let refuses_all_writers =
            opened.durable.omission.is_some_and(|omission| omission.concerns_all());
        let first_contents =
            Contents { ledgers: Arc::clone(&opened.ledgers), index: opened.index.clone() };
        let (contents_sender, contents) = watch::channel(Some(first_contents));
        let (omission_sender, omission) = watch::channel(opened.durable.omission);
        let (read_only_sender, read_only) = watch::channel(refuses_all_writers);
        let writers_fenced_below = Arc::new(AtomicU64::new(0));
        let durable_batch = Arc::new(AtomicU64::new(opened.durable.position.sequence));
        let share_bytes = Arc::new(AtomicUsize::new(FIRST_SHARE_BYTES));
        let limbo = Arc::<Limbo>::default();
        let prognosis = Arc::default();
        let supervisor = Supervisor {
            disk,
            journal,
            executor,
            index_bytes,
            reader: reader.clone(),
            contents: contents_sender,
            status: StatusSender {
                read_only: read_only_sender,
                prognosis: Arc::clone(&prognosis),
                omission: omission_sender,
                writers_fenced_below: Arc::clone(&writers_fenced_below),
                limbo: Arc::clone(&limbo),
                durable_batch: Arc::clone(&durable_batch),
                share_bytes: Arc::clone(&share_bytes),
                metrics: metrics.clone(),
            },
            new_ledger_id,
        };

        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let task = tokio::spawn(supervisor.run(opened, command_receiver));
        let store = Self {
            commands,
            budget: Arc::new(Semaphore::new(memory.in_flight_bytes)),
            budget_bytes: memory.in_flight_bytes,
            share_bytes,
            reader,
            outlines: Arc::new(Outlines::new(memory.outline_bytes)),
            contents,
            executor,
            read_only,
            prognosis,
            omission,
            writers_fenced_below,
            limbo,
            durable_batch,
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
            corruption: Arc::default(),
            suspect_files: Arc::new(SuspectFiles::new(&report)),
            prefixes: Arc::default(),
            moved_bytes: Arc::default(),
            reclaimable_bytes: Arc::default(),
            metrics,
        };
        Ok((store, report, task))
    }

    /// Adds entries of one stream, as soon as its share and the memory budget have room for all of them. Their
    /// outcomes follow once the entries are on disk, or refused.
    ///
    /// Takes the requests out of `adds` only when it succeeds: after an error, or if the future is
    /// dropped, the caller still has them.
    pub(crate) async fn add_within(
        &self,
        share: &mut Share,
        adds: &mut Vec<AddRequest>,
        outcomes: &Outcomes,
    ) -> Result<(), Refusal> {
        let share_permit = share.take(adds, self.share_bytes()).await;

        // Requests that exceed the whole budget wait until all of it is free.
        let bytes = adds.iter().map(AddRequest::budget_bytes).sum::<usize>();
        let budget_bytes = u32::try_from(bytes.min(self.budget_bytes)).unwrap_or(u32::MAX);
        // We time only adds with entries: a last add confirmed alone does not wait for the disk.
        let has_entries = adds.iter().any(|add| add.entries.is_some());
        let timer = has_entries.then(|| self.metrics.start_add());
        let acquired = Arc::clone(&self.budget).acquire_many_owned(budget_bytes).await;
        let budget_permit = acquired.map_err(|_| stopped())?;
        // The permits are released, and the timer stops, when the last outcome is dropped.
        let budget = Arc::new((budget_permit, share_permit, timer));

        // We reserve the slot first, so that nothing can fail or be cancelled once the requests are taken.
        let slot = self.commands.reserve().await.map_err(|_| stopped())?;
        self.metrics.count_added(adds.iter().flat_map(AddRequest::runs));
        slot.send(Command::Add { adds: mem::take(adds), outcomes: outcomes.clone(), budget });
        Ok(())
    }

    /// Adds entries as a new stream does.
    #[cfg(test)]
    pub(crate) async fn add(
        &self,
        adds: &mut Vec<AddRequest>,
        outcomes: &Outcomes,
    ) -> Result<(), Refusal> {
        self.add_within(&mut Share::default(), adds, outcomes).await
    }

    /// Returns how many bytes of entries one source of writes may have in flight, at the present speed of the disk.
    pub(crate) fn share_bytes(&self) -> usize {
        self.share_bytes.load(Ordering::Relaxed)
    }

    /// Adds what the store has done.
    pub(crate) fn add_load(&self, load: &mut Load) {
        self.metrics.add_load(load);
    }

    /// Returns how many bytes of the memory budget the entries take that wait.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.budget_bytes - self.budget.available_permits()
    }

    /// Returns about how many bytes of the disk compaction could free.
    pub(crate) fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable_bytes.load(Ordering::Relaxed)
    }

    /// Fences a ledger, durably, and returns the highest last add confirmed that is known.
    pub(crate) async fn fence(&self, ledger: LedgerId) -> Result<Option<EntryId>, Refusal> {
        self.ask(|reply| Command::Fence { ledger, reply }).await?
    }

    /// Deletes a ledger by a durable tombstone: from then on nothing of it is returned or taken,
    /// and its entries are dead.
    pub(crate) async fn delete(&self, ledger: LedgerId) -> Result<(), Refusal> {
        self.ask(|reply| Command::Delete { ledger, reply }).await?
    }

    /// Returns the status of a ledger. Refuses a deleted one.
    pub(crate) async fn status(&self, ledger: LedgerId) -> Result<LedgerStatus, Refusal> {
        let status = match self.ask(|reply| Command::Status { ledger, reply }).await? {
            StatusLookup::InMemory(status) => status,
            StatusLookup::AskIndex(index) => LedgerStatus::of(self.indexed(index, ledger).await?),
        };
        if status.deleted { Err(Refusal::Deleted) } else { Ok(status) }
    }

    /// Fails with [`OtherWriter`](Refusal::OtherWriter) if the store has another ledger with the same id. Every request
    /// and deletion passes this, except for adds, whose writer the gate compares.
    pub(crate) async fn verify(&self, ledger: LedgerIdentity) -> Result<(), Refusal> {
        match self.status(ledger.id).await {
            Err(Refusal::Deleted) => Ok(()),
            status => ledger.check(status?.writer),
        }
    }

    /// Returns whether the store has records of a ledger. If the journal failed while it was writing the ledger's first
    /// record, the ledger counts as present, because that record may be on disk.
    pub(crate) async fn presence(&self, ledger: LedgerId) -> Result<Presence, Refusal> {
        match self.ask(|reply| Command::Presence { ledger, reply }).await? {
            PresenceLookup::InMemory => Ok(Presence::Present),
            PresenceLookup::AskIndex { index, if_unindexed } => {
                let is_indexed = self.indexed(index, ledger).await?.is_some();
                Ok(if is_indexed { Presence::Present } else { if_unindexed })
            }
        }
    }

    /// Returns the state of a ledger in the index. A ledger that is newer than all indexed ones needs no query.
    async fn indexed(
        &self,
        index: Index,
        ledger: LedgerId,
    ) -> Result<Option<StoredLedger>, Refusal> {
        if !index.may_have(ledger) {
            return Ok(None);
        }
        if let Some(stored) = index.cached_ledger(ledger, StoredLedger::clone) {
            return Ok(Some(stored));
        }
        self.query(index, move |index| index.ledger_for_read(ledger)).await
    }

    /// Follows the progress of a ledger, which need not exist yet. The channel ends with the store.
    pub(crate) async fn follow(
        &self,
        ledger: LedgerId,
    ) -> Result<watch::Receiver<Progress>, Refusal> {
        self.ask(|reply| Command::Follow { ledger, reply }).await?
    }

    /// Notes that the store has its entries of an open ledger up to `confirmed`, and that these are confirmed.
    pub(crate) async fn note_refilled(&self, ledger: LedgerId, confirmed: EntryId) {
        // We ignore a failed send: the store has stopped then, and has no readers to notify.
        let _ = self.commands.send(Command::Refilled { ledger, confirmed }).await;
    }

    /// Returns the ledgers of which the store may have lost records.
    pub(crate) fn limbo(&self) -> &Limbo {
        &self.limbo
    }

    /// Returns the sequence number of the last batch of the journal that is on disk.
    pub(crate) fn durable_batch(&self) -> u64 {
        self.durable_batch.load(Ordering::Relaxed)
    }

    /// Makes the store refuse all writes until the bookie restarts, for this reason.
    ///
    /// Does nothing while too many commands wait, so call it again until the store is read-only.
    pub(crate) fn fail(&self, reason: String) {
        let _ = self.commands.try_send(Command::Fail { reason });
    }

    /// Watches whether the writers of all ledgers are refused.
    pub(crate) fn read_only(&self) -> watch::Receiver<bool> {
        self.read_only.clone()
    }

    /// Returns what ends the store's failure, if it has failed.
    pub(crate) fn prognosis(&self) -> Prognosis {
        *self.prognosis.lock()
    }

    /// Watches the omission of the index: the part of the journal that it lacks.
    pub(crate) fn omission(&self) -> watch::Receiver<Option<IndexOmission>> {
        self.omission.clone()
    }

    /// Waits until the index has all records of the journal that can be read.
    pub(crate) async fn rebuilt(&self) -> Result<(), Refusal> {
        let is_rebuilt = |it: &Option<IndexOmission>| !it.is_some_and(IndexOmission::is_rebuilding);
        self.omission().wait_for(is_rebuilt).await.map(drop).map_err(|_| stopped())
    }

    /// Returns the index as of the last checkpoint.
    fn index(&self) -> Result<Index, Refusal> {
        let index = self.contents.borrow().as_ref().map(|contents| contents.index.clone());
        index.ok_or_else(|| Refusal::Unknown(REOPENING.to_owned()))
    }

    /// Queries an index on a thread for blocking work.
    async fn query<T: Send + 'static>(
        &self,
        index: Index,
        query: impl FnOnce(&Index) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let _permit = self.queries.acquire().await.map_err(|_| stopped())?;
        self.executor.run(move || query(&index)).await.map_err(index_unreadable)
    }

    /// Sends a command to the store's task, and waits for the reply.
    async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Refusal> {
        let (reply, response) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }
}

/// Turns an index error into `Unknown`. An unreadable index must never make an entry look absent.
fn index_unreadable(error: IndexError) -> Refusal {
    Refusal::Unknown(error.to_string())
}

fn stopped() -> Refusal {
    Refusal::Unknown("the store is shutting down or has failed".to_owned())
}
