//! Sorts what stays: compacts journal files in which a backlog would take a disk access for every few entries.
//!
//! The journal has the order of arrival, and compaction writes its copies in the order of their ledgers. A *pass* copies
//! all files that are [worth it](is_scattered), once they are [`AGE_MIN`] old. So data that is deleted earlier is written
//! once, and so is a file that has mostly long runs.
//!
//! The copies of a pass get journal files of their own, which no later pass takes. What clients append meanwhile is in
//! these files too, and stays in its order of arrival. Only if that is the larger part is a file sorted after a restart.

use std::collections::BTreeMap;

use inkfast_protocol::Refusal;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::copy::Pace;
use super::gain::live_bytes;
use super::{FreeSpace, History, JournalFiles, copy_live_records};
use crate::index::JournalFileInfo;
use crate::journal::JournalFileNumber;
use crate::store::Store;

/// How long nothing must have been written to a journal file. A restart begins this time again.
const AGE_MIN: Duration = Duration::from_secs(600);
/// A pass ends two journal files early, so it waits until it has this much to copy.
const PASS_BYTES_MIN: u64 = if cfg!(test) { 16 << 10 } else { 32 << 20 };

/// Decides which journal files of a store are sorted.
pub(super) struct Sorting {
    /// What is known about each journal file that has ended.
    ended: BTreeMap<JournalFileNumber, EndedFile>,
    /// The last durable batch, and when it was first seen.
    last_write: (u64, Instant),
    /// Whether the index knows that batch.
    is_checkpointed: bool,
    pass: Option<Pass>,
}

enum EndedFile {
    Since(Instant),
    /// It has the copies of a pass.
    Sorted,
}

struct Pass {
    /// The files that remain. The newest is first.
    files: Vec<JournalFileNumber>,
    /// The first file with copies.
    first_output: JournalFileNumber,
}

impl Sorting {
    pub(super) fn new() -> Self {
        let last_write = (0, Instant::now());
        Self { ended: BTreeMap::new(), last_write, is_checkpointed: false, pass: None }
    }

    /// Begins a pass if enough journal files are due. Runs once per interval.
    pub(super) async fn plan(
        &mut self,
        store: &Store,
        free: FreeSpace,
        history: &History,
    ) -> Result<(), Refusal> {
        if self.pass.is_some() || *store.read_only().borrow() {
            return Ok(());
        }
        let is_idle = self.note_writes(store).await?;
        let Some((journal_files, growing)) = store.journal_files().await? else { return Ok(()) };
        self.ended.retain(|file, _| journal_files.contains_key(file));
        for (&file, _) in journal_files.range(..growing) {
            self.ended.entry(file).or_insert_with(|| EndedFile::Since(Instant::now()));
        }

        let mut due = journal_files;
        due.retain(|file, info| {
            let is_old = match self.ended.get(file) {
                Some(EndedFile::Since(ended)) => is_idle || ended.elapsed() >= AGE_MIN,
                Some(EndedFile::Sorted) => false,
                None => is_idle,
            };
            // A damaged file could not be dropped after its copy.
            let is_sound =
                !history.stuck.contains(file) && !store.corruption.lock().contains_key(file);
            is_old && is_scattered(info) && has_room(info, free) && is_sound
        });
        if due.values().map(live_bytes).sum::<u64>() >= PASS_BYTES_MIN
            && let Some((_, first_output)) = end_file(store).await?
        {
            tracing::info!(files = due.len(), "sorting journal files by ledger");
            self.pass = Some(Pass { files: due.into_keys().rev().collect(), first_output });
        }
        Ok(())
    }

    /// Copies the next file of the pass, or ends the pass. Returns whether there was a file.
    pub(super) async fn next(
        &mut self,
        store: &Store,
        free_space: &watch::Receiver<FreeSpace>,
        history: &mut History,
    ) -> Result<bool, Refusal> {
        let Some(pass) = &mut self.pass else { return Ok(false) };
        let Some(file) = pass.files.pop() else {
            let Some((journal_files, growing)) = end_file(store).await? else { return Ok(false) };
            let outputs =
                journal_files.keys().filter(|it| (pass.first_output..growing).contains(it));
            self.ended.extend(outputs.map(|file| (*file, EndedFile::Sorted)));
            self.pass = None;
            tracing::info!("sorted journal files by ledger");
            return Ok(false);
        };

        // Compaction may have freed the file since the pass began.
        let free = *free_space.borrow();
        if let Some((journal_files, _)) = store.journal_files().await?
            && let Some(&info) = journal_files.get(&file)
            && is_scattered(&info)
            && has_room(&info, free)
        {
            let mut free_space = free_space.clone();
            tokio::select! {
                copied = copy_live_records(store, file, info, free, Pace::Spare, history) => copied?,
                // Writers or other programs have taken the space, and sparse files must be freed at once.
                Ok(_) = free_space.wait_for(|free| free.room_bytes < live_bytes(&info) / 2) => {}
            }
        }
        Ok(true)
    }

    /// Returns whether nothing was written for [`AGE_MIN`]. An idle store makes no checkpoint on its own, so this one does.
    async fn note_writes(&mut self, store: &Store) -> Result<bool, Refusal> {
        let batch = store.durable_batch();
        if batch != self.last_write.0 {
            (self.last_write, self.is_checkpointed) = ((batch, Instant::now()), false);
        }
        let is_idle = self.last_write.1.elapsed() >= AGE_MIN;
        if is_idle && !self.is_checkpointed {
            store.checkpoint().await?;
            self.is_checkpointed = true;
        }
        Ok(is_idle)
    }
}

/// Ends the journal file that is being written. Returns all files, and the one that is written now.
async fn end_file(store: &Store) -> Result<Option<(JournalFiles, JournalFileNumber)>, Refusal> {
    store.leave_journal_file().await?;
    store.journal_files().await
}

/// Returns whether most of a file's live bytes may be scattered.
fn is_scattered(info: &JournalFileInfo) -> bool {
    info.live_bytes > 0 && info.scattered_bytes > info.live_bytes / 2
}

/// Returns whether free space stays plentiful while a file exists twice.
fn has_room(info: &JournalFileInfo, free: FreeSpace) -> bool {
    2 * live_bytes(info) <= free.room_bytes
}
