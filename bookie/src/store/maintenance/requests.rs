//! Maintenance requests to a store: the handle's side of the maintenance commands.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use inkfast_protocol::{LedgerId, Refusal};
use tokio::sync::oneshot;

use super::commands::{EntryCopies, MaintenanceCommand};
use crate::index::{Index, IndexOmission, JournalFileInfo};
use crate::journal::JournalFileNumber;
use crate::store::commands::Command;
use crate::store::{Store, stopped};

/// How many ledgers of the index are read at once.
const LEDGERS_PER_TURN: usize = 1000;

/// Ledgers that a store has fenced durably, so that no writer can add to them once their entries are removed.
pub(crate) struct FencedLedgers(Vec<LedgerId>);

impl Store {
    /// Refuses the writers of all ledgers below this id as fenced, until the store is closed. When
    /// it returns, all that they added before is answered.
    pub(crate) async fn fence_writers_below(&self, first: LedgerId) -> Result<(), Refusal> {
        // The bound only grows, so that a metastore from an earlier restore cannot unfence writers that a later restore
        // has fenced.
        self.writers_fenced_below.fetch_max(first.get(), Ordering::Relaxed);
        // An empty copy serves as a barrier. The task takes it after all adds that it has admitted, and replies once
        // they are durable.
        self.copy_entries(Vec::new()).await
    }

    /// Returns the live ones of some ledgers: the store has records of them, or is about to write
    /// the first, and no tombstone.
    pub(crate) async fn live_ledgers(
        &self,
        ledgers: Vec<LedgerId>,
    ) -> Result<Vec<LedgerId>, Refusal> {
        let ids = ledgers.clone();
        let (live_in_memory, index) =
            self.maintain(|reply| MaintenanceCommand::AreLive { ledgers: ids, reply }).await?;

        let find = move |index: &Index| {
            let mut live = Vec::new();
            for (id, live_in_memory) in ledgers.into_iter().zip(live_in_memory) {
                let is_live = match live_in_memory {
                    Some(is_live) => is_live,
                    // The ledger is not in memory, so the index has its current state.
                    None => index.ledger(id)?.is_some_and(|stored| !stored.deleted),
                };
                if is_live {
                    live.push(id);
                }
            }
            Ok(live)
        };
        self.query(index, find).await
    }

    /// Reads the page of the index's ledgers that follows `after`. Returns those that are not deleted, each with whether
    /// it has entries. Also returns the `after` for the next page, which is `None` if no ledger is left.
    pub(crate) async fn indexed_ledgers(
        &self,
        after: Option<LedgerId>,
    ) -> Result<(Vec<(LedgerId, bool)>, Option<LedgerId>), Refusal> {
        let find = move |index: &Index| index.ledgers(after, LEDGERS_PER_TURN);
        let page = self.query(self.index()?, find).await?;
        let next_after = page.last().map(|(id, _)| *id);
        let live = page.into_iter().filter(|(_, stored)| !stored.deleted);
        Ok((live.map(|(id, stored)| (id, stored.last.is_some())).collect(), next_after))
    }

    /// Returns the live ledgers in memory, each with whether it has entries. The index has all other live ledgers.
    pub(crate) async fn live_in_memory(&self) -> Result<Vec<(LedgerId, bool)>, Refusal> {
        self.maintain(|reply| MaintenanceCommand::LiveInMemory { reply }).await
    }

    /// Like [`indexed_ledgers`](Self::indexed_ledgers), for the deleted ledgers.
    pub(crate) async fn indexed_tombstones(
        &self,
        after: Option<LedgerId>,
    ) -> Result<(Vec<LedgerId>, Option<LedgerId>), Refusal> {
        let find = move |index: &Index| index.ledgers(after, LEDGERS_PER_TURN);
        let page = self.query(self.index()?, find).await?;
        let next_after = page.last().map(|(id, _)| *id);
        let deleted = page.into_iter().filter(|(_, stored)| stored.deleted);
        Ok((deleted.map(|(id, _)| id).collect(), next_after))
    }

    /// Removes the tombstones of some ledgers, so that the store no longer knows them. Leaves live ledgers alone.
    ///
    /// The journal keeps their records until it drops their files, and a rebuild of the index finds what is left of them.
    pub(crate) async fn forget_tombstones(&self, ledgers: Vec<LedgerId>) -> Result<(), Refusal> {
        self.maintain(|done| MaintenanceCommand::ForgetTombstones { ledgers, done }).await
    }

    /// Fences ledgers whose entries are to be removed. Leaves out those that were deleted, and so have no entries.
    pub(crate) async fn fence_for_removal(
        &self,
        ledgers: Vec<LedgerId>,
    ) -> Result<FencedLedgers, Refusal> {
        let outcomes = join_all(ledgers.iter().map(|ledger| self.fence(*ledger))).await;
        let mut fenced = Vec::new();
        for (ledger, outcome) in ledgers.into_iter().zip(outcomes) {
            match outcome {
                Ok(_) => fenced.push(ledger),
                Err(Refusal::Deleted) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(FencedLedgers(fenced))
    }

    /// Removes the entries of ledgers, which other bookies have. Entries that are added before it returns may be removed
    /// too, although they were acknowledged.
    pub(crate) async fn remove_entries(&self, fenced: FencedLedgers) -> Result<(), Refusal> {
        let FencedLedgers(ledgers) = fenced;
        self.maintain(|done| MaintenanceCommand::RemoveEntries { ledgers: ledgers.clone(), done })
            .await?;

        // The removal has no journal record, so only a checkpoint makes it durable.
        let checkpointed = self.checkpoint().await;
        // Earlier checks of these replicas have noted how far they are complete, which no longer holds. Even a failed
        // checkpoint may be on disk.
        for ledger in ledgers {
            self.forget_progress(ledger);
        }
        checkpointed
    }

    /// Tells compaction that about this many bytes were moved to other bookies.
    pub(crate) fn note_moved(&self, bytes: u64) {
        self.moved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Makes a checkpoint of everything that is durable now, after which dead journal files are dropped.
    pub(crate) async fn checkpoint(&self) -> Result<(), Refusal> {
        self.maintain(|done| MaintenanceCommand::Checkpoint { done }).await
    }

    /// Asks for a checkpoint, and does not wait for it. Returns false if too many commands wait.
    pub(crate) fn request_checkpoint(&self) -> bool {
        let (done, _) = oneshot::channel();
        self.commands.try_send(Command::Maintain(MaintenanceCommand::Checkpoint { done })).is_ok()
    }

    /// Copies entries to the end of the journal, at most
    /// [`APPEND_BYTES_MAX`](crate::journal::APPEND_BYTES_MAX) of each ledger. From then on they are
    /// found there, unless their ledger was deleted.
    pub(super) async fn copy_entries(&self, copies: Vec<EntryCopies>) -> Result<(), Refusal> {
        self.maintain(|done| MaintenanceCommand::CopyEntries { copies, done }).await
    }

    /// Copies the writers, fences and tombstones that some ledgers have in this journal file to the end
    /// of the journal.
    pub(super) async fn copy_state(
        &self,
        ledgers: Vec<LedgerId>,
        file: JournalFileNumber,
    ) -> Result<(), Refusal> {
        self.maintain(|done| MaintenanceCommand::CopyState { ledgers, file, done }).await
    }

    /// Ends the journal file that is being written, and makes a checkpoint beyond it. Then the file can be compacted.
    ///
    /// After damage was found in the journal file, this keeps the next start from finding it again
    /// behind the checkpoint, where it could concern ledgers that are created from now on.
    pub(crate) async fn leave_journal_file(&self) -> Result<(), Refusal> {
        self.maintain(|done| MaintenanceCommand::EndJournalFile { done }).await?;
        self.checkpoint().await
    }

    /// Notes that a journal file was read and found sound, in Unix milliseconds. The next
    /// checkpoint writes it to the index.
    pub(super) async fn set_verified(
        &self,
        file: JournalFileNumber,
        at_ms: u64,
    ) -> Result<(), Refusal> {
        let command = Command::Maintain(MaintenanceCommand::Verified { file, at_ms });
        self.commands.send(command).await.map_err(|_| stopped())
    }

    /// Returns the journal files as of the last checkpoint, and which of them was being written then.
    /// Returns none before the first checkpoint, and while the index is being rebuilt.
    pub(crate) async fn journal_files(
        &self,
    ) -> Result<Option<(BTreeMap<JournalFileNumber, JournalFileInfo>, JournalFileNumber)>, Refusal>
    {
        let read = move |index: &Index| {
            // We read the position before the journal files. If a checkpoint comes in between, we only report a file as
            // still being written although it has ended, which is harmless.
            let last_checkpoint = index.replay_start()?;
            let is_rebuilding = index.omission()?.is_some_and(IndexOmission::is_rebuilding);
            if is_rebuilding {
                return Ok(None);
            }
            let Some(last_checkpoint) = last_checkpoint else { return Ok(None) };
            Ok(Some((index.journal_files()?, last_checkpoint.position.file)))
        };
        self.query(self.index()?, read).await
    }

    async fn maintain<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> MaintenanceCommand,
    ) -> Result<T, Refusal> {
        self.ask(|reply| Command::Maintain(command(reply))).await
    }
}
