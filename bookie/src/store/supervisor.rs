//! Keeps a store open. After an I/O error, the store is [reopened](super::reopening) once its disk works. If its index
//! is corrupt, it is reopened with an empty index, which is then rebuilt from the journal.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use inkfast_disk::{Disk, Executor};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::commands::{Command, Prognosis, REOPENING, StatusSender};
use super::reopening::{ATTEMPT_BACKOFF, Reopener, check_complete, needs_mount};
use super::replay::{self, OpenedStore};
use super::task::{Exit, StoreTask};
use super::{Contents, NewLedgerId};
use crate::index::{self, Index, IndexError};
use crate::journal::Reader;

/// A disk that has corrupted this many indexes is broken.
const CORRUPT_INDEXES_MAX: usize = if cfg!(test) { 1000 } else { 10 };

pub(super) struct Supervisor {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) journal: Uuid,
    pub(super) executor: Executor,
    /// The memory budget of the index.
    pub(super) index_bytes: usize,
    pub(super) reader: Reader,
    /// Gives the contents to the store's handles; none while a corrupt index is replaced.
    pub(super) contents: watch::Sender<Option<Contents>>,
    pub(super) status: StatusSender,
    pub(super) new_ledger_id: NewLedgerId,
}

impl Supervisor {
    /// Runs the store's task, and a new one whenever the store is reopened, until all handles of the store are dropped.
    pub(super) async fn run(self, mut opened: OpenedStore, mut commands: mpsc::Receiver<Command>) {
        let mut reopener =
            Reopener::new(Arc::clone(&self.disk), self.journal, self.executor, self.status.clone());
        let mut corrupt_indexes = 0;
        let prognosis = loop {
            opened = match self.run_task(opened, &mut commands, &mut reopener).await {
                Exit::Stopped => return,
                Exit::Reopened(reopened) => {
                    tracing::info!("store reopened: accepting writes again");
                    // The failed write may have dropped a journal file.
                    self.reader.close_files();
                    *reopened
                }
                Exit::IndexCorrupt => {
                    self.contents.send_replace(None);
                    corrupt_indexes += 1;
                    if corrupt_indexes == CORRUPT_INDEXES_MAX {
                        tracing::error!("index repeatedly corrupted; replace the disk");
                        break Prognosis::KeepsFailing;
                    }
                    // We refuse commands while we reopen, so that callers do not wait.
                    tracing::error!("{REOPENING}");
                    let reopened = tokio::select! {
                        reopened = self.reopen_with_empty_index() => reopened,
                        // All handles are dropped.
                        () = refuse_all(&mut commands) => return,
                    };
                    if let Err(why) = self.check_no_silent_loss(&reopened) {
                        tracing::error!(why, "store not reopened; restart the bookie");
                        break Prognosis::NeedsRestart;
                    }
                    reopened
                }
            };
            for corruption in &opened.report.corruptions {
                tracing::error!(%corruption, "journal corrupt");
            }
        };

        *self.status.prognosis.lock() = prognosis;
        refuse_all(&mut commands).await;
    }

    /// Checks a store that was opened with an empty index. If its replay has found corruption, it calls nothing absent.
    fn check_no_silent_loss(&self, opened: &OpenedStore) -> Result<(), String> {
        if opened.durable.omission.is_some_and(|omission| omission.corrupt) {
            return Ok(());
        }
        let acknowledged = self.status.durable_batch.load(Ordering::Relaxed);
        check_complete(acknowledged, opened.durable.position.sequence)
    }

    /// Opens the store with an empty index, and retries until that succeeds.
    async fn reopen_with_empty_index(&self) -> OpenedStore {
        let disk = Arc::clone(&self.disk);
        let journal = self.journal;
        let index_bytes = self.index_bytes;
        let open = move || {
            if disk.exists(index::FILE).map_err(IndexError::Io)? {
                // This fails if the file belongs to another directory, which has taken the place of ours.
                disk.file_id(index::FILE).map_err(IndexError::Io)?;
            }
            Index::remove(&*disk).map_err(IndexError::Io)?;
            replay::open(Arc::clone(&disk), journal, index_bytes)
        };

        let mut backoff = ATTEMPT_BACKOFF;
        loop {
            match self.executor.run(open.clone()).await {
                Ok(opened) => return opened,
                Err(error) => tracing::warn!(%error, "cannot reopen the store, retrying"),
            }
            let is_unusable = needs_mount(&self.disk, self.executor).await;
            *self.status.prognosis.lock() =
                if is_unusable { Prognosis::NeedsMount } else { Prognosis::Reopens };
            backoff.wait().await;
        }
    }

    /// Runs one task of the store until it exits, and gives its contents to the handles.
    async fn run_task(
        &self,
        opened: OpenedStore,
        commands: &mut mpsc::Receiver<Command>,
        reopener: &mut Reopener,
    ) -> Exit {
        let (task, completions) =
            StoreTask::new(opened, self.reader.clone(), self.executor, self.status.clone());
        // We publish the index only after `StoreTask::new` has published the status, so that no handle uses an index
        // without knowing its omission.
        self.contents.send_replace(Some(task.contents()));

        // The task awaits this id only if the index lacks records: ledgers from that id on cannot be affected.
        let new_ledger_id = (self.new_ledger_id)();
        task.run(commands, completions, new_ledger_id, reopener).await
    }
}

/// Refuses all commands until all handles are dropped.
async fn refuse_all(commands: &mut mpsc::Receiver<Command>) {
    while let Some(command) = commands.recv().await {
        command.refuse();
    }
}
