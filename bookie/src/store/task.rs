//! The task that owns a store.
//!
//! A ledger's *gate* is the state machine that decides on its adds, fences and deletion.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use inkfast_disk::Executor;
use inkfast_protocol::gate::{Gate, RequestId, Response};
use inkfast_protocol::prefetch::LOOKAHEAD;
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, Instant};

use super::commands::{
    Command, Located, Presence, PresenceLookup, Prognosis, REOPENING, StatusLookup, StatusSender,
};
use super::gate_actions::{PendingRequests, Reply, carry_out};
use super::ledgers::{End, Ledger, Ledgers, SharedLedgers};
use super::located::RangeSearch;
use super::maintenance::checkpoint::{Checkpointed, RECENT_ENTRIES_MAX, StoreIndex};
use super::maintenance::commands::{Maintenance, MaintenanceCommand};
use super::maintenance::rebuild::{JournalFilePart, Rebuild};
use super::pending_write::PendingWrite;
use super::progress::{Followers, Progress};
use super::reopening::{NotReopened, Reopener};
use super::replay::OpenedStore;
use super::share_size::{NextBatch, ShareSize};
use super::{Contents, index_unreadable};
use crate::index::{Index, IndexError, IndexOmission};
use crate::journal::{Append, Appender, Completions, DurableAppend, DurableBatch, Reader};

use comparisons::{Comparisons, Queued};

mod adds;
mod comparisons;

/// How long the next checkpoint waits while the index is being rebuilt.
const REBUILD_TURN: Duration = Duration::from_secs(1);
/// Longer batches are cached only while there are readers. Many write-ahead logs are read only after a failure, and
/// under load the copy into the cache takes time from their writers.
const ALWAYS_CACHED_BYTES: usize = 32 << 10;
/// How long the store counts as having readers after a read.
const READING: Duration = Duration::from_secs(10);

/// The task that owns a store: its ledgers, its index and the end of its journal.
pub(super) struct StoreTask {
    ledgers: SharedLedgers,
    index: StoreIndex,
    journal: Appender<PendingWrite>,
    share_size: ShareSize,
    requests: PendingRequests,
    comparisons: Comparisons,
    reader: Reader,
    followers: Followers,
    maintenance: Maintenance,
    rebuild: Rebuild,
    status: StatusSender,
    /// Why the store has failed. Records in flight at that moment may be on disk or not.
    failed: Option<String>,
    /// When the last checkpoint ended.
    checkpointed_at: Instant,
}

/// Why the task has ended.
pub(super) enum Exit {
    /// All handles were dropped, and all records are written.
    Stopped,
    /// The index is of no more use. The journal has all records.
    IndexCorrupt,
    /// The store has failed, and was opened again. A new task continues with it.
    Reopened(Box<OpenedStore>),
}

impl StoreTask {
    /// Starts the journal of an opened store, and publishes the store's status.
    ///
    /// Also returns the channel on which the journal reports its durable batches.
    pub(super) fn new(
        opened: OpenedStore,
        reader: Reader,
        executor: Executor,
        status: StatusSender,
    ) -> (Self, Completions<PendingWrite>) {
        status.durable_batch.fetch_max(opened.durable.position.sequence, Ordering::Relaxed);
        let file_bytes_max = opened.writer.file_bytes_max();
        let mut writer = opened.writer;
        writer.write_seconds = status.metrics.journal_write_seconds.clone();
        let (journal, completions) = writer.start(executor);

        let task = Self {
            ledgers: opened.ledgers,
            index: StoreIndex::new(opened.index, opened.durable, file_bytes_max, executor),
            journal,
            share_size: ShareSize::new(),
            requests: PendingRequests::default(),
            comparisons: Comparisons::default(),
            rebuild: Rebuild::new(reader.clone(), executor),
            reader,
            followers: Followers::default(),
            maintenance: Maintenance::default(),
            status,
            failed: None,
            checkpointed_at: Instant::now(),
        };
        task.publish_status();
        (task, completions)
    }

    pub(super) fn contents(&self) -> Contents {
        Contents { ledgers: Arc::clone(&self.ledgers), index: self.index.handle() }
    }

    /// Takes commands until all handles are dropped, the index turns out to be corrupt, or the store is reopened after a
    /// failure. The journal has then ended. Polls `new_ledger_id` only if the index has an omission.
    pub(super) async fn run(
        mut self,
        commands: &mut mpsc::Receiver<Command>,
        mut completions: Completions<PendingWrite>,
        mut new_ledger_id: BoxFuture<'static, LedgerId>,
        reopener: &mut Reopener,
    ) -> Exit {
        self.rebuild.begin_next_file(&mut self.index);
        self.publish_status();
        // The replay at the start may have left many entries in memory.
        self.checkpoint_if_due();

        let mut has_journal_ended = false;
        let index = self.index.handle();
        let mut reopening = Box::pin(reopener.reopen(index.clone()));
        loop {
            let writable = self.failed.is_none();
            // Entries stay in memory until a checkpoint takes them, so we pause commands when checkpoints fall behind.
            // A failed store makes no checkpoints, but keeps taking commands, because it refuses new entries anyway.
            let takes_commands = self.ledgers.lock().recent() < RECENT_ENTRIES_MAX || !writable;
            let has_unbounded_omission =
                writable && self.index.omission().is_some_and(|omission| omission.concerns_all());
            // Nothing may write to the journal or the index during their replay.
            let may_reopen =
                has_journal_ended && !self.index.is_checkpointing() && !self.needs_restart();

            tokio::select! {
                durable = completions.next(), if !has_journal_ended => match durable {
                    Ok(Some(batch)) => self.on_durable(batch),
                    // A failed checkpoint has closed the journal.
                    Ok(None) => has_journal_ended = true,
                    Err(error) => {
                        has_journal_ended = true;
                        self.fail(&error.to_string());
                    }
                },
                reopened = &mut reopening, if may_reopen => match reopened {
                    Ok(reopened) => return self.hand_over(reopened).await,
                    Err(NotReopened::Incomplete(why)) => self.fail_until_restart(&why),
                    Err(NotReopened::IndexCorrupt) => {
                        self.finish_comparisons().await;
                        return Exit::IndexCorrupt;
                    }
                },
                ended = self.index.checkpoint_ended() => self.on_checkpoint_ended(ended),
                (ledger, queue) = self.comparisons.next() => self.on_queue(ledger, queue).await,
                // The rebuild pauses during a checkpoint. Only the next checkpoint can take its records, so they would
                // pile up in memory.
                part = self.rebuild.next_part(), if writable && !self.index.is_checkpointing() => {
                    self.on_rebuilt(part).await;
                }
                // Every ledger whose records the index may lack has a lower id than this one.
                id = &mut new_ledger_id, if has_unbounded_omission => self.on_new_ledger_id(id),
                // Once the journal has ended, `reopening` alone opens it.
                () = index.corrupt(), if !has_journal_ended && !self.needs_restart() => {
                    self.give_up(completions).await;
                    return Exit::IndexCorrupt;
                }
                // The journal's queue needs no check here: it holds at most the entries that have
                // their part of the memory budget.
                command = commands.recv(), if takes_commands => match command {
                    Some(command) => self.on_command(command).await,
                    None => break,
                },
            }
        }
        self.finish(completions).await;
        Exit::Stopped
    }

    /// Ends a failed task in favour of its reopened store.
    async fn hand_over(mut self, reopened: OpenedStore) -> Exit {
        assert!(self.failed.is_some(), "only a failed store is reopened");
        self.finish_comparisons().await;

        // The journal lacks the last add confirmed that a writer has sent after its last entry. Unlike after a restart,
        // an idle writer keeps its connection, and would not send that again.
        let ids = self.ledgers.lock().ids();
        if let Err(error) = self.index.load(&reopened.ledgers, ids.iter().copied()).await {
            tracing::warn!(%error, "cannot keep the last add confirmed of idle ledgers");
        }
        for id in ids {
            if let Some(confirmed) =
                self.ledgers.lock().get(id).and_then(|old| old.gate.last_add_confirmed())
                && let Some(ledger) = reopened.ledgers.lock().get_mut(id)
                && ledger.is_live()
            {
                ledger.gate.on_refilled(confirmed);
            }
        }
        Exit::Reopened(Box::new(reopened))
    }

    /// Refuses all pending requests, and waits until the journal has written its queue.
    async fn give_up(mut self, mut completions: Completions<PendingWrite>) {
        self.fail(REOPENING);
        self.finish_comparisons().await;
        drop(self);
        while let Ok(Some(_)) = completions.next().await {}
    }

    /// Waits until all pending requests are answered, and makes a last checkpoint, so that the next
    /// start has nothing to replay.
    async fn finish(mut self, mut completions: Completions<PendingWrite>) {
        // Repeated adds may still be waiting for a comparison with their stored copies.
        self.finish_comparisons().await;
        while !self.requests.is_empty() {
            match completions.next().await {
                Ok(Some(batch)) => self.on_durable(batch),
                // The journal has stopped, so nothing more becomes durable.
                Ok(None) => break,
                Err(error) => self.fail(&error.to_string()),
            }
        }

        // Only one checkpoint runs at a time, and the end of one may begin the next.
        while self.index.is_checkpointing() {
            let ended = self.index.checkpoint_ended().await;
            self.on_checkpoint_ended(ended);
        }

        if self.failed.is_none() {
            self.index.begin_checkpoint(self.ledgers.lock().take_updates());
            let ended = self.index.checkpoint_ended().await;
            self.on_checkpoint_ended(ended);
        }
    }

    /// Carries out a command. A query is served from memory, and the caller looks up the rest in the index.
    async fn on_command(&mut self, command: Command) {
        match command {
            Command::Add { adds, outcomes, budget } => self.on_adds(adds, &outcomes, &budget).await,
            Command::Fence { ledger, reply } => self.on_fence(ledger, Reply::Fence(reply)).await,
            Command::Status { ledger, reply } => respond(reply, self.ledger_status(ledger)),
            Command::Ends { ledgers, reply } => respond(reply, self.ends(ledgers)),
            Command::Presence { ledger, reply } => respond(reply, self.presence(ledger)),
            Command::Locate { ledger, entries, is_read, reply } => {
                if is_read {
                    self.note_read();
                }
                respond(reply, self.locate(ledger, entries));
            }
            Command::LocateRange { ledger, search, reply } => {
                self.note_read();
                respond(reply, self.locate_range(ledger, search));
            }
            Command::Follow { ledger, reply } => respond(reply, self.follow(ledger).await),
            Command::Fail { reason } => self.fail_until_restart(&reason),

            // A failed store ignores the commands below. That drops the reply channel, so the caller gets an error.
            _ if self.failed.is_some() => {}
            Command::Delete { ledger, reply } => self.on_delete(ledger, reply).await,
            Command::Refilled { ledger, confirmed } => self.on_refilled(ledger, confirmed).await,
            Command::Maintain(command) => self.on_maintain(command).await,
        }
    }

    fn ledger_status(&self, ledger: LedgerId) -> StatusLookup {
        match self.ledgers.lock().get(ledger) {
            Some(in_memory) => StatusLookup::InMemory(in_memory.status()),
            None => StatusLookup::AskIndex(self.index.handle()),
        }
    }

    /// Returns the end of each ledger that is in memory, and the index for the others.
    fn ends(&self, ledgers: Vec<LedgerId>) -> (Vec<Option<End>>, Index) {
        let ends =
            ledgers.into_iter().map(|id| self.ledgers.lock().get(id).map(Ledger::end)).collect();
        (ends, self.index.handle())
    }

    fn presence(&self, ledger: LedgerId) -> PresenceLookup {
        if self.ledgers.lock().get(ledger).is_some_and(Ledger::is_present) {
            return PresenceLookup::InMemory;
        }

        let may_be_omitted =
            self.index.omission().is_some_and(|omission| omission.concerns(ledger));
        let if_unindexed = if may_be_omitted {
            Presence::Unknown
        } else if self.status.limbo.contains(ledger) {
            Presence::Lost
        } else {
            Presence::Absent
        };
        PresenceLookup::AskIndex { index: self.index.handle(), if_unindexed }
    }

    fn locate(&self, ledger: LedgerId, entries: Vec<EntryId>) -> Located {
        let missing = self.missing_entry(ledger);
        let ledgers = self.ledgers.lock();
        let known = ledgers.get(ledger);
        let locations = entries.into_iter().map(|entry| known?.find(entry)).collect();
        Located { locations, missing, index: self.index.handle() }
    }

    /// Continues a search in memory. Returns it with the refusal for an entry that the index lacks too, and the index.
    fn locate_range(
        &self,
        ledger: LedgerId,
        mut search: Box<RangeSearch>,
    ) -> (Box<RangeSearch>, Refusal, Index) {
        if let Some(in_memory) = self.ledgers.lock().get(ledger) {
            search.in_memory(in_memory);
        }
        (search, self.missing_entry(ledger), self.index.handle())
    }

    async fn follow(&mut self, ledger: LedgerId) -> Result<watch::Receiver<Progress>, Refusal> {
        self.load(ledger).await?;
        Ok(self.followers.follow(ledger, &self.ledgers.lock()))
    }

    /// Passes a deletion to the gate of its ledger, which decides on the response.
    async fn on_delete(&mut self, ledger: LedgerId, reply: oneshot::Sender<Result<(), Refusal>>) {
        match self.load(ledger).await {
            Ok(()) => self.ask_gate(ledger, Reply::Delete(reply), Gate::on_delete),
            Err(refusal) => respond(reply, Err(refusal)),
        }
    }

    async fn on_refilled(&mut self, ledger: LedgerId, confirmed: EntryId) {
        if self.load(ledger).await.is_err() {
            return;
        }
        let mut ledgers = self.ledgers.lock();
        if let Some(in_memory) = ledgers.get_mut(ledger)
            && in_memory.is_live()
        {
            in_memory.gate.on_refilled(confirmed);
            self.followers.notify(ledger, &ledgers);
        }
    }

    async fn on_maintain(&mut self, command: MaintenanceCommand) {
        let Self { maintenance, ledgers, index, journal, .. } = self;
        maintenance.on_command(command, ledgers, index, journal).await;
        self.checkpoint_if_due();
    }

    /// Passes a fence to the gate of its ledger. A failed store refuses it, unless the ledger is fenced already.
    async fn on_fence(&mut self, ledger: LedgerId, reply: Reply) {
        if let Err(refusal) = self.load(ledger).await {
            return reply.send(Response::Refused(refusal));
        }

        // A fence that is on disk already needs no write.
        let is_fenced =
            self.ledgers.lock().get(ledger).is_some_and(|ledger| ledger.gate.is_fenced());
        // If earlier adds are waiting for a comparison, the fence queues behind them, to keep the order of arrival.
        if !is_fenced && let Some(queue) = self.comparisons.queue(ledger) {
            return queue.push_back(Queued::Fence(reply));
        }

        match &self.failed {
            Some(why) if !is_fenced => {
                reply.send(Response::Refused(Refusal::ReadOnly(why.clone())))
            }
            _ => self.ask_gate(ledger, reply, Gate::on_fence),
        }
    }

    /// Gets a ledger into memory.
    async fn load(&mut self, ledger: LedgerId) -> Result<(), Refusal> {
        self.index.load(&self.ledgers, [ledger]).await.map_err(index_unreadable)
    }

    /// Puts a request to the gate of a ledger that is in memory, and carries out its decision.
    fn ask_gate(&mut self, id: LedgerId, reply: Reply, request: impl FnOnce(&mut Gate, RequestId)) {
        if let Some(ledger) = self.ledgers.lock().get_mut(id) {
            request(&mut ledger.gate, self.requests.add(reply));
            carry_out(id, ledger, &self.journal, &mut self.requests);
        }
    }

    /// Applies a batch that the journal has made durable, and responds to the requests that waited for it.
    fn on_durable(&mut self, batch: DurableBatch<PendingWrite>) {
        let DurableBatch { appends, position, bytes, took } = batch;
        if self.share_size.on_written(bytes.len(), took) == NextBatch::Small {
            self.journal.request_small_batch();
        }
        self.status.share_bytes.store(self.share_size.bytes(), Ordering::Relaxed);

        // We cache the batch before we notify the followers, so that they find the new entries in memory. A batch that
        // has only copies of old entries is not cached, because it would evict new ones.
        if appends.iter().any(|append| matches!(append.token, PendingWrite::Record(..))) {
            self.reader.throttle().on_written(bytes.len(), took);
            if bytes.len() <= ALWAYS_CACHED_BYTES || self.has_readers() {
                self.reader.cache_batch(position, &bytes);
            }
        }
        // We release the buffer early, so that the journal can reuse it.
        drop(bytes);

        let mut ledgers_to_notify = BTreeSet::new();
        let entry_count = appends.iter().map(|append| append.token.entries()).sum();
        let mut appends = appends.into_iter();
        let mut ledgers = self.ledgers.lock();
        while let Some(DurableAppend { token, locations }) = appends.next() {
            prefetch_ledgers(&ledgers, appends.as_slice());
            match token {
                PendingWrite::Record(id, record) => {
                    if !self.followers.is_empty() {
                        ledgers_to_notify.insert(id);
                    }
                    if let Some(ledger) = ledgers.on_durable(id, &record, &locations) {
                        carry_out(id, ledger, &self.journal, &mut self.requests);
                    }
                }
                PendingWrite::EntryCopies(id, entries) => {
                    ledgers.on_entries_copied(id, &entries, &locations);
                }
                PendingWrite::StateCopy { ledger, replaces } => {
                    let journal_files = locations.iter().map(|location| location.file);
                    ledgers.on_state_copied(ledger, journal_files, replaces);
                }
                PendingWrite::Drop(file) => {
                    tracing::info!(%file, "dropped a journal file without live records");
                    self.index.on_dropped(file);
                    self.reader.close_file(file);
                }
                PendingWrite::Barrier(done) => respond(done, ()),
            }
        }

        for id in ledgers_to_notify {
            self.followers.notify(id, &ledgers);
        }
        drop(ledgers);

        let has_reached_entry_limit = self.index.on_durable(position, entry_count);
        if has_reached_entry_limit {
            // Nobody waits for the end of the journal file.
            let (done, _) = oneshot::channel();
            self.journal.push(Append::end_file(PendingWrite::Barrier(done)));
        }
        self.status.durable_batch.store(position.sequence, Ordering::Relaxed);
        self.checkpoint_if_due();
    }

    /// Begins a checkpoint if enough has changed, or if a caller waits for one.
    fn checkpoint_if_due(&mut self) {
        if self.failed.is_some() || self.index.is_checkpointing() {
            return;
        }

        let unindexed_entries = self.ledgers.lock().recent();
        // A rebuild runs only between checkpoints. Under load they would follow each other without a pause, so we delay
        // the next one to give the rebuild a turn. The delay ends at half the number of entries that pauses commands.
        let leaves_time_to_rebuild = self.index.is_rebuilding()
            && unindexed_entries < RECENT_ENTRIES_MAX / 2
            && self.checkpointed_at.elapsed() < REBUILD_TURN;
        let is_due = !leaves_time_to_rebuild
            && self.index.is_checkpoint_due(unindexed_entries, self.ledgers.lock().len());
        if is_due || self.maintenance.wants_checkpoint() {
            self.maintenance.on_checkpoint_begun();
            self.index.begin_checkpoint(self.ledgers.lock().take_updates());
        }
    }

    /// Frees the memory and the journal files that a checkpoint has made unnecessary. Fails the store after an error.
    fn on_checkpoint_ended(&mut self, ended: Result<Checkpointed, IndexError>) {
        let checkpointed = match ended {
            Ok(checkpointed) => checkpointed,
            // The store cannot continue without checkpoints, because the entries in memory would grow without limit.
            Err(error) => {
                // If the index is corrupt, `run` learns that too, and replaces it.
                if !matches!(error, IndexError::Corrupt(_)) {
                    self.journal.close();
                }
                return self.fail(&error.to_string());
            }
        };

        self.checkpointed_at = Instant::now();
        self.ledgers.lock().on_checkpointed();
        self.maintenance.on_checkpointed();

        // During a rebuild a journal file may seem dead only because its records were not found yet.
        if self.failed.is_none() && !self.index.is_rebuilding() {
            self.maintenance.drop_dead_files(&checkpointed, &self.journal);
        }
        self.checkpoint_if_due();
    }

    async fn on_rebuilt(&mut self, part: JournalFilePart) {
        let changed = self.rebuild.apply(part, &self.ledgers, &mut self.index).await;
        for id in changed {
            self.followers.notify(id, &self.ledgers.lock());
        }
        self.publish_status();
        self.checkpoint_if_due();
    }

    /// Bounds the omission of the index: all ledgers from this id on are created after it.
    fn on_new_ledger_id(&mut self, id: LedgerId) {
        let omission = self.index.omission();
        self.index.set_omission(
            omission.map(|omission| IndexOmission { complete_from: Some(id), ..omission }),
        );
        self.index.request_checkpoint();
        self.publish_status();
        self.checkpoint_if_due();
    }

    fn needs_restart(&self) -> bool {
        *self.status.prognosis.lock() == Prognosis::NeedsRestart
    }

    fn fail_until_restart(&mut self, why: &str) {
        if !self.needs_restart() {
            *self.status.prognosis.lock() = Prognosis::NeedsRestart;
            self.fail(why);
        }
    }

    /// Refuses all pending writes, and all later ones of this task.
    fn fail(&mut self, why: &str) {
        tracing::error!(why, "store failed: refusing all writes");
        let ids = self.ledgers.lock().ids();
        for id in ids {
            if let Some(ledger) = self.ledgers.lock().get_mut(id) {
                ledger.gate.on_journal_failed(why);
                // This sends the gate's refusals to the callers that wait.
                carry_out(id, ledger, &self.journal, &mut self.requests);
            }
        }

        // There will be no more checkpoints. Callers that wait for one see the end of their
        // channel.
        self.maintenance = Maintenance::default();
        self.failed = Some(why.to_owned());
        self.publish_status();
    }

    fn note_read(&self) {
        self.ledgers.lock().read_at = Some(Instant::now());
    }

    fn has_readers(&self) -> bool {
        let read_at = self.ledgers.lock().read_at;
        !self.followers.is_empty() || read_at.is_some_and(|at| at.elapsed() < READING)
    }

    fn publish_status(&self) {
        self.status.publish(self.index.omission(), self.failed.is_some());
    }

    /// Returns the answer for an entry that is neither in memory nor in the index.
    fn missing_entry(&self, ledger: LedgerId) -> Refusal {
        // The ledger's own state gives the reason if it was deleted or has moved.
        if let Some(refusal) =
            self.ledgers.lock().get(ledger).and_then(|in_memory| in_memory.stored().missing_entry())
        {
            return refusal;
        }

        // A recovery takes `Absent` as proof that the entry was never stored. We cannot claim that if a failed write
        // may be on disk, or if the index or the disk may lack records.
        if let Some(why) = &self.failed {
            return Refusal::Unknown(why.clone());
        }
        if let Some(omission) = self.index.omission()
            && omission.concerns(ledger)
        {
            return Refusal::Unknown(omission.to_string());
        }
        if self.status.limbo.contains(ledger) {
            return Refusal::in_limbo();
        }
        Refusal::Absent
    }
}

/// Prefetches for the appends that are applied next: first a ledger, and later its locations.
fn prefetch_ledgers(ledgers: &Ledgers, next: &[DurableAppend<PendingWrite>]) {
    let token = |ahead: usize| next.get(ahead).map(|append| &append.token);
    if let Some(PendingWrite::Record(id, _)) = token(2 * LOOKAHEAD) {
        ledgers.prefetch(*id);
    }
    if let Some(PendingWrite::Record(id, _)) = token(LOOKAHEAD) {
        ledgers.prefetch_locations(*id);
    }
}

/// Sends a response to the caller of a command, unless that has stopped waiting.
fn respond<T>(caller: oneshot::Sender<T>, response: T) {
    let _ = caller.send(response);
}
