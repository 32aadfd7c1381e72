//! The index in the store's task: its omission, and the checkpoints that bring it up to date while the
//! store continues.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::mem;
use std::sync::Arc;

use inkfast_disk::{Executor, is_full};
use inkfast_protocol::{EntryId, LedgerId};
use inkfast_wire::Backoff;
use tokio::task::JoinSet;

use crate::index::{Checkpoint, EntryLocation, Index, IndexError, IndexOmission, JournalFileInfo};
use crate::journal::{JournalFileNumber, JournalPosition};
use crate::store::ledgers::{DurableLedger, LedgerUpdate, SharedLedgers};

/// This many checkpoints are due for each full journal file.
const CHECKPOINTS_PER_JOURNAL_FILE: u64 = if cfg!(test) { 1 } else { 4 };
/// A checkpoint rewrites two rows for each ledger in use. So it waits for this many bytes of the journal for each
/// ledger, but for no more than one journal file.
const CHECKPOINT_BYTES_PER_LEDGER: u64 = 32 << 10;
/// A checkpoint is due after this many entries. They are few in tests, so that tests meet checkpoints.
pub(crate) const CHECKPOINT_ENTRIES: usize = if cfg!(test) { 40 } else { 500_000 };
/// A checkpoint is due with this many ledgers in memory: it removes the unused ones.
const CHECKPOINT_LEDGERS: usize = 100_000;
/// With this many entries that no checkpoint has taken yet, the store takes no more commands.
pub(crate) const RECENT_ENTRIES_MAX: usize = 4 * CHECKPOINT_ENTRIES;
/// A journal file ends after about this many entries. Without an index, the locations of a whole file are replayed
/// into memory.
const JOURNAL_FILE_ENTRIES_MAX: u64 = if cfg!(test) { 5000 } else { 3_000_000 };

/// The journal as far as it is durable.
pub(crate) struct DurableJournal {
    /// Where each journal file ends.
    pub(crate) journal_files: BTreeMap<JournalFileNumber, u32>,
    pub(crate) position: JournalPosition,
    /// The part that the index lacks, apart from the records in memory.
    pub(crate) omission: Option<IndexOmission>,
    /// The journal files with damage that was found since the last checkpoint.
    pub(crate) corrupt: BTreeSet<JournalFileNumber>,
}

impl DurableJournal {
    /// Advances to the position after a batch, and returns how many bytes the batch has.
    fn advance(&mut self, position: JournalPosition) -> u64 {
        self.position = self.position.max(position);
        let end = self.journal_files.entry(position.file).or_default();
        let bytes = position.offset.saturating_sub(*end);
        *end += bytes;
        bytes.into()
    }
}

/// The state of the journal files at a checkpoint that has ended.
pub(crate) struct Checkpointed {
    pub(crate) journal_files: BTreeMap<JournalFileNumber, JournalFileInfo>,
    /// The journal file that was being written.
    pub(crate) growing: JournalFileNumber,
}

/// The index of a store whose task continues while a checkpoint runs.
pub(crate) struct StoreIndex {
    index: Index,
    executor: Executor,
    journal: DurableJournal,
    /// The length of a full journal file.
    full_file_bytes: u64,
    /// How many bytes the journal has grown since the last checkpoint began.
    journal_bytes: u64,
    /// How many entries this process has written to the last journal file.
    file_entries: u64,
    /// The running checkpoint, if there is one. Dropping the store's task ends it.
    running: JoinSet<Result<Checkpointed, IndexError>>,
    /// When journal files were verified, in Unix milliseconds; for the next checkpoint.
    verified: BTreeMap<JournalFileNumber, u64>,
    /// The ledgers whose tombstones the next checkpoint removes.
    forgotten: BTreeSet<LedgerId>,
}

impl StoreIndex {
    pub(crate) fn new(
        index: Index,
        journal: DurableJournal,
        file_bytes_max: u32,
        executor: Executor,
    ) -> Self {
        Self {
            index,
            executor,
            journal,
            full_file_bytes: file_bytes_max.into(),
            journal_bytes: 0,
            file_entries: 0,
            running: JoinSet::new(),
            verified: BTreeMap::new(),
            forgotten: BTreeSet::new(),
        }
    }

    /// Returns a handle to the index for queries past the store's task.
    pub(crate) fn handle(&self) -> Index {
        self.index.clone()
    }

    /// Loads each ledger in `ids` that is not yet in memory. If the index fails, only the ledgers that it cannot have
    /// are loaded.
    pub(crate) async fn load(
        &self,
        ledgers: &SharedLedgers,
        ids: impl IntoIterator<Item = LedgerId>,
    ) -> Result<(), IndexError> {
        let unloaded = ids.into_iter().filter(|id| ledgers.lock().get(*id).is_none());
        // A ledger that is newer than all in the index needs no lookup.
        let (maybe_indexed, never_indexed): (Vec<_>, Vec<_>) =
            unloaded.partition(|id| self.index.may_have(*id));
        for id in never_indexed {
            ledgers.lock().insert(id, DurableLedger::new(None));
        }
        if maybe_indexed.is_empty() {
            return Ok(());
        }

        let index = self.index.clone();
        let find = move || -> Result<_, IndexError> {
            let mut loaded = Vec::new();
            for id in maybe_indexed {
                loaded.push((id, DurableLedger::new(index.ledger(id)?)));
            }
            Ok(loaded)
        };
        for (id, ledger) in self.executor.run(find).await? {
            ledgers.lock().insert(id, ledger);
        }
        Ok(())
    }

    /// Returns the locations of entries, which must be in ascending order.
    pub(crate) async fn find(
        &self,
        ledger: LedgerId,
        entries: Vec<EntryId>,
    ) -> Result<Vec<Option<EntryLocation>>, IndexError> {
        let index = self.index.clone();
        self.executor.run(move || index.find(ledger, &entries)).await
    }

    /// Returns the part of the journal that the index lacks, apart from the records in memory.
    pub(crate) const fn omission(&self) -> Option<IndexOmission> {
        self.journal.omission
    }

    /// Returns whether the index is being rebuilt: there are journal files that it lacks.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.journal.omission.is_some_and(IndexOmission::is_rebuilding)
    }

    /// Sets the omission. The next checkpoint writes it together with the changes up to then.
    pub(crate) fn set_omission(&mut self, omission: Option<IndexOmission>) {
        self.journal.omission = omission;
    }

    /// Notes that a journal file has damaged records that the index lacks.
    pub(crate) fn on_corrupt(&mut self, file: JournalFileNumber) {
        self.journal.corrupt.insert(file);
    }

    /// Notes the position after a durable batch with this many entries. Returns whether the journal file is to end now.
    pub(crate) fn on_durable(&mut self, position: JournalPosition, entries: u64) -> bool {
        let before = if position.file > self.journal.position.file { 0 } else { self.file_entries };
        self.file_entries = before + entries;
        self.journal_bytes += self.journal.advance(position);
        before < JOURNAL_FILE_ENTRIES_MAX && self.file_entries >= JOURNAL_FILE_ENTRIES_MAX
    }

    /// Notes that a journal file was dropped.
    pub(crate) fn on_dropped(&mut self, file: JournalFileNumber) {
        self.journal.journal_files.remove(&file);
    }

    /// Notes when a journal file was read and found sound, in Unix milliseconds.
    pub(crate) fn on_verified(&mut self, file: JournalFileNumber, at_ms: u64) {
        self.verified.insert(file, at_ms);
    }

    /// Lets the next checkpoint remove the tombstones of some ledgers.
    pub(crate) fn forget(&mut self, ledgers: Vec<LedgerId>) {
        self.forgotten.extend(ledgers);
    }

    /// Returns the last journal file before another one, and where it ends.
    pub(crate) fn file_before(&self, other: JournalFileNumber) -> Option<(JournalFileNumber, u32)> {
        self.journal.journal_files.range(..other).next_back().map(|(number, end)| (*number, *end))
    }

    /// Makes a checkpoint due.
    pub(crate) fn request_checkpoint(&mut self) {
        self.journal_bytes = self.full_file_bytes;
    }

    /// Returns whether a checkpoint is due, given the number of entries that no checkpoint has taken yet, and the
    /// number of ledgers in memory.
    pub(crate) fn is_checkpoint_due(&self, recent: usize, ledgers: usize) -> bool {
        let for_ledgers = ledgers as u64 * CHECKPOINT_BYTES_PER_LEDGER;
        let bytes_min = self.full_file_bytes / CHECKPOINTS_PER_JOURNAL_FILE;
        self.journal_bytes >= for_ledgers.clamp(bytes_min, self.full_file_bytes)
            || recent >= CHECKPOINT_ENTRIES
            || ledgers >= CHECKPOINT_LEDGERS
    }

    pub(crate) fn is_checkpointing(&self) -> bool {
        !self.running.is_empty()
    }

    /// Begins a checkpoint of all changes up to the last durable batch. None may be running.
    ///
    /// It runs in the background, and retries for as long as the disk is full.
    pub(crate) fn begin_checkpoint(&mut self, updates: BTreeMap<LedgerId, LedgerUpdate>) {
        self.journal_bytes = 0;
        let checkpoint = Arc::new(self.checkpoint(updates));
        let growing = checkpoint.position.file;

        let index = self.index.clone();
        let executor = self.executor;
        self.running.spawn(async move {
            let mut backoff = Backoff::from_millis(500, 1000);
            loop {
                let index = index.clone();
                let checkpoint = Arc::clone(&checkpoint);
                match executor.run(move || index.commit(&checkpoint)).await {
                    Err(IndexError::Io(error)) if is_full(&error) => {
                        tracing::warn!(%error, "disk full: checkpoint delayed, retrying");
                        backoff.wait().await;
                    }
                    // A successful commit returns the state of all journal files. Any other error ends the checkpoint.
                    committed => return Ok(Checkpointed { journal_files: committed?, growing }),
                }
            }
        });
    }

    /// Waits for the end of the running checkpoint, forever if there is none. Safe to cancel.
    pub(crate) async fn checkpoint_ended(&mut self) -> Result<Checkpointed, IndexError> {
        let Some(ended) = self.running.join_next().await else { return pending().await };
        ended.unwrap_or_else(|error| Err(IndexError::Io(io::Error::other(error))))
    }

    /// Builds the next checkpoint. It also takes the verified and corrupt journal files that were noted since the last
    /// one.
    fn checkpoint(&mut self, updates: BTreeMap<LedgerId, LedgerUpdate>) -> Checkpoint {
        let mut checkpoint = Checkpoint {
            position: self.journal.position,
            journal_files: self.journal.journal_files.clone(),
            verified: mem::take(&mut self.verified),
            omission: self.journal.omission,
            corrupt: mem::take(&mut self.journal.corrupt),
            ledgers: BTreeMap::new(),
            entries: BTreeMap::new(),
            emptied: BTreeSet::new(),
            forgotten: mem::take(&mut self.forgotten),
        };

        for (id, update) in updates {
            checkpoint.ledgers.insert(id, update.stored);
            if update.entries.len() > 0 {
                checkpoint.entries.insert(id, update.entries.as_slice().to_vec());
            }
            // The index must remove the entries that it has of a deleted or moved ledger.
            if update.emptied {
                checkpoint.emptied.insert(id);
            }
        }
        checkpoint
    }
}
