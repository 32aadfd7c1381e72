//! Keeps a store open. If its index is corrupt, reopens the store with an empty index, which is
//! then rebuilt from the journal.

use std::sync::Arc;

use inkfast_disk::{Disk, Executor};
use inkfast_wire::Backoff;
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::commands::{Command, REOPENING, StatusSender};
use super::replay::{self, OpenedStore};
use super::task::{Exit, StoreTask};
use super::{NewLedgerId, StoreError};
use crate::index::{Index, IndexError};
use crate::journal::Reader;

/// How often a store is opened at most: a disk that damages its index again and again is broken.
const OPENS_MAX: usize = if cfg!(test) { 1000 } else { 10 };

pub(super) struct Supervisor {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) journal: Uuid,
    pub(super) executor: Executor,
    /// The memory budget of the index.
    pub(super) index_bytes: usize,
    pub(super) reader: Reader,
    /// Gives the index to the store's handles; none while the store is being reopened.
    pub(super) index: watch::Sender<Option<Index>>,
    pub(super) status: StatusSender,
    pub(super) new_ledger_id: NewLedgerId,
}

impl Supervisor {
    /// Runs the store's task, and a new one whenever the index is damaged, until all handles of the
    /// store are dropped.
    pub(super) async fn run(self, mut opened: OpenedStore, mut commands: mpsc::Receiver<Command>) {
        for _ in 0..OPENS_MAX {
            if let Exit::Stopped = self.run_task(opened, &mut commands).await {
                return;
            }

            // The task has found the index corrupt. We refuse commands while we reopen, so that callers do not wait.
            tracing::error!("{REOPENING}");
            let reopened = tokio::select! {
                reopened = self.reopen() => reopened,
                // All handles are dropped.
                () = refuse_all(&mut commands) => return,
            };
            match reopened {
                Ok(reopened) => opened = reopened,
                Err(error) => {
                    tracing::error!(%error, "cannot reopen the store; restart on a healthy disk");
                    return refuse_all(&mut commands).await;
                }
            }
            for corruption in &opened.report.corruptions {
                tracing::error!(%corruption, "journal corrupt");
            }
        }

        tracing::error!("index repeatedly corrupted; replace the disk");
        refuse_all(&mut commands).await;
    }

    /// Opens the store with an empty index.
    ///
    /// Retries for as long as disk space, file descriptors or the like are short.
    async fn reopen(&self) -> Result<OpenedStore, StoreError> {
        let disk = Arc::clone(&self.disk);
        let journal = self.journal;
        let index_bytes = self.index_bytes;
        let open = move || {
            Index::remove(&*disk).map_err(IndexError::Io)?;
            replay::open(Arc::clone(&disk), journal, index_bytes)
        };

        let mut backoff = Backoff::from_millis(250, 1000);
        loop {
            match self.executor.run(open.clone()).await {
                Err(error) if error.is_shortage() => {
                    tracing::warn!(%error, "cannot reopen the store, retrying");
                    backoff.wait().await;
                }
                opened => return opened,
            }
        }
    }

    /// Runs one task of the store until it exits. The handles can use the index only during that time.
    async fn run_task(&self, opened: OpenedStore, commands: &mut mpsc::Receiver<Command>) -> Exit {
        let index = opened.index.clone();
        let (task, completions) =
            StoreTask::new(opened, self.reader.clone(), self.executor, self.status.clone());
        // We publish the index only after `StoreTask::new` has published the status, so that no handle uses an index
        // without knowing its omission.
        self.index.send_replace(Some(index));

        // The task awaits this id only if the index lacks records: ledgers from that id on cannot be affected.
        let new_ledger_id = (self.new_ledger_id)();
        let exit = task.run(commands, completions, new_ledger_id).await;
        self.index.send_replace(None);
        exit
    }
}

/// Refuses all commands until all handles are dropped.
async fn refuse_all(commands: &mut mpsc::Receiver<Command>) {
    while let Some(command) = commands.recv().await {
        command.refuse();
    }
}
