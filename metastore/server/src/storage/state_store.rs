//! The file of the state: the rows, and the last entry of the log that is applied to them.
//!
//! Readers see a commit at once, but most commits are not synced. A synced one follows after
//! [`UNSYNCED_ENTRIES_MAX`] entries or [`UNSYNCED_BYTES_MAX`] bytes, before the log is purged, and
//! when the file is closed. A power loss reverts the commits after the last synced one. Their entries
//! are still in the log, and are applied again.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use inkfast_disk::{Disk, Executor, Space};
use inkfast_metastore::state::StateError;
use parking_lot::{Mutex, MutexGuard, RwLock};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::database::{self, META, seal, unseal};
use super::directory::{STATE, rename_durably};
use super::free_space::{SpaceGauge, without};
use super::state_table::{StateReader, StateTable, StateWriter, state_error};
use crate::error::Error;
use crate::raft::codec::Coded;
use crate::raft::types::SnapshotMeta;

/// The size of redb's cache.
const CACHE_BYTES: usize = 64 << 20;
/// The most entries that are applied but not synced: a restart may have to apply them again.
const UNSYNCED_ENTRIES_MAX: usize = 4096;
/// The most bytes of such entries.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;
/// The most entries that are not synced while free disk space is low. Only a sync frees the old copies of
/// changed pages.
const UNSYNCED_ENTRIES_LOW: usize = 64;
/// How many entries may be applied before the log is purged although a snapshot is being sent.
const SENDING_ENTRIES_MAX: usize = if cfg!(test) { 2000 } else { 1_000_000 };
/// The same limit in bytes of entries.
const SENDING_BYTES_MAX: usize = 1 << 30;
/// How long one operation of the disk may take. A disk that takes longer counts as failed, so that
/// another member can lead.
pub(crate) const DISK_DEADLINE: Duration = Duration::from_secs(10);
/// The extra time for each entry that is applied. An entry may change many rows.
const ENTRY_DEADLINE: Duration = Duration::from_millis(20);
const DEADLINE_PARTS: u32 = 10;

pub(crate) const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
const META_APPLIED: &str = "applied";

/// The state of a member on disk. Clones share the file.
#[derive(Clone)]
pub(crate) struct StateStore {
    shared: Arc<Shared>,
    executor: Executor,
}

struct Shared {
    /// `None` once the store is closed.
    open: RwLock<Option<Open>>,
    /// Locked by every writer for its whole transaction.
    unsynced: Mutex<Unsynced>,
    /// Admits one incoming snapshot at a time.
    incoming: Arc<Semaphore>,
    log_growth: Mutex<LogGrowth>,
    space: SpaceGauge,
}

struct Open {
    file: Arc<StateFile>,
    /// Holds the lock of the directory.
    disk: Arc<dyn Disk>,
}

/// The open file of a state. An installed snapshot replaces it, and readers of the old file keep that
/// one open until they are done.
pub(crate) struct StateFile(RwLock<Option<Database>>);

/// The commits since the last sync.
#[derive(Default)]
struct Unsynced {
    entries: usize,
    bytes: usize,
}

/// The entries applied since the log was last purged.
#[derive(Default)]
struct LogGrowth {
    entries: usize,
    bytes: usize,
    /// How many snapshots are being sent.
    snapshots_sending: usize,
}

/// Counts a snapshot as being sent until this is dropped.
pub(super) struct SendingSnapshot(StateStore);

/// The size of a batch of entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl StateStore {
    /// Wraps the open state file of the directory `disk`. `executor` runs the blocking work.
    pub(super) fn new(database: Database, disk: Arc<dyn Disk>, executor: Executor) -> Self {
        let open = Open { file: Arc::new(StateFile(RwLock::new(Some(database)))), disk };
        let shared = Shared {
            open: RwLock::new(Some(open)),
            unsynced: Mutex::default(),
            incoming: Arc::new(Semaphore::new(1)),
            log_growth: Mutex::default(),
            space: SpaceGauge::default(),
        };
        Self { shared: Arc::new(shared), executor }
    }

    /// Reads the rows in one read transaction, which sees all commits before this call.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StateReader) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        self.run(move |store| store.file()?.with(|database| work(&rows(database)?))).await
    }

    /// Returns the last entry that is applied, and the membership at that entry.
    pub(crate) async fn applied(&self) -> Result<SnapshotMeta, StateError> {
        self.run(|store| store.file()?.with(read_applied)).await
    }

    /// Changes the rows and the last applied entry in one transaction, which readers see when this
    /// returns.
    ///
    /// After an error nothing is changed, and nothing more may be written. An error because the disk
    /// does not answer is an exception: the change may still happen later.
    pub(crate) async fn apply<T: Send + 'static>(
        &self,
        size: BatchSize,
        work: impl FnOnce(&mut StateWriter<'_>, &mut SnapshotMeta) -> Result<T, StateError>
        + Send
        + 'static,
    ) -> Result<T, StateError> {
        let entries = u32::try_from(size.entries).unwrap_or(u32::MAX);
        let deadline = DISK_DEADLINE + ENTRY_DEADLINE.saturating_mul(entries);
        self.run_within(deadline, move |store| {
            store.count_log_growth(size);
            let mut unsynced = store.lock_to_write();
            unsynced.entries += size.entries;
            unsynced.bytes += size.bytes;
            // When disk space is low, syncs are more frequent, because only a sync frees old copies of changed pages.
            let entries_max =
                if store.space().is_low() { UNSYNCED_ENTRIES_LOW } else { UNSYNCED_ENTRIES_MAX };
            let must_sync = unsynced.entries >= entries_max || unsynced.bytes >= UNSYNCED_BYTES_MAX;
            let durability = if must_sync { Durability::Immediate } else { Durability::None };

            let result = store.file()?.with(|database| write(database, durability, work))?;
            if must_sync {
                *unsynced = Unsynced::default();
            }
            Ok(result)
        })
        .await
    }

    /// Syncs all commits, and then calls `work` before any other commit. Fails if the disk does not
    /// answer.
    pub(crate) async fn sync_and<T: Send + 'static>(
        &self,
        work: impl FnOnce(Arc<StateFile>) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        self.run_within(DISK_DEADLINE, move |store| {
            let mut unsynced = store.lock_to_write();
            let file = store.file()?;
            sync(&mut unsynced, &file)?;
            work(file)
        })
        .await
    }

    /// Replaces the state durably by the complete and synced file `name`. A power loss leaves either
    /// the old state or the new one.
    pub(super) async fn replace(
        &self,
        name: &'static str,
        database: Database,
    ) -> Result<(), StateError> {
        self.run(move |store| {
            let mut unsynced = store.lock_to_write();
            store.with_disk(|disk| rename_durably(disk, name, STATE))?;
            *unsynced = Unsynced::default();
            // `database` is the renamed file, already open. Readers of the old file keep that one until they are done.
            let mut open = store.shared.open.write();
            let open = open.as_mut().ok_or_else(closed)?;
            open.file = Arc::new(StateFile(RwLock::new(Some(database))));
            Ok(())
        })
        .await
    }

    /// Returns the gauge of the free space. It knows the last measurement.
    pub(crate) fn space(&self) -> &SpaceGauge {
        &self.shared.space
    }

    /// Measures the free space of the file system, without what unsynced commits will take. While that is
    /// low, the free pages in the file of the state count too: the file never gets shorter.
    pub(crate) async fn measure_space(&self) -> Result<Space, StateError> {
        self.run(|store| {
            let mut unsynced = store.lock_to_write();
            let file = store.file()?;
            let measured = store.with_disk(|disk| disk.space())?;
            let mut space = without(measured, unsynced.bytes);
            // The cost of unsynced commits is only an estimate. Before we report low space, we sync and measure again.
            if store.space().is_low_at(space) {
                sync(&mut unsynced, &file)?;
                space = store.with_disk(|disk| disk.space())?;
            }
            drop(unsynced);
            // Free pages do not count if space is plentiful, or if it is nearly gone: the Raft log cannot use them.
            if !store.space().counts_free_pages(space) {
                return Ok(space);
            }
            let allocated = store.with_disk(|disk| disk.open(STATE)?.allocated_bytes())?;
            let used = file.with(|database| rows(database)?.used_bytes())?;
            let free_page_bytes = allocated.saturating_sub(used);
            let free_bytes = space.free_bytes + free_page_bytes;
            Ok(Space { free_bytes, ..space })
        })
        .await
    }

    /// Returns whether the log must not be purged, because a snapshot is being sent and its receiver
    /// needs the entries after it. That ends when the log has grown by too much.
    pub(crate) fn must_keep_log(&self) -> bool {
        let growth = self.log_growth();
        growth.snapshots_sending > 0
            && growth.entries < SENDING_ENTRIES_MAX
            && growth.bytes < SENDING_BYTES_MAX
    }

    /// Notes that the log may be purged up to the present state.
    pub(crate) fn reset_log_growth(&self) {
        let mut growth = self.log_growth();
        growth.entries = 0;
        growth.bytes = 0;
    }

    /// Syncs and closes the file after all work in progress. Later calls fail. If the disk does not
    /// answer, the file stays open until the process ends.
    pub(crate) async fn close(&self) {
        let close = move |store: &Self| {
            let mut unsynced = store.lock_to_write();
            let open = store.shared.open.write().take();
            // `None` means that the store is already closed.
            let Some(open) = open else { return Ok(()) };
            // The file is closed even if the sync fails.
            let synced = sync(&mut unsynced, &open.file);
            open.file.close();
            synced
        };
        if let Err(error) = self.run_within(DISK_DEADLINE, close).await {
            tracing::error!(%error, "closing the state failed");
        }
    }

    /// Writes and syncs a byte. It has no deadline, so a disk that hangs blocks one thread.
    pub(crate) async fn test_write(&self) -> Result<(), StateError> {
        let store = self.clone();
        self.executor.run(move || store.with_disk(inkfast_disk::test_write)).await
    }

    /// Runs blocking work on the store.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let store = self.clone();
        run(self.executor, move || work(&store)).await
    }

    /// Runs blocking work on the store, and fails if it takes longer than `deadline`. The work continues then.
    async fn run_within<T: Send + 'static>(
        &self,
        deadline: Duration,
        work: impl FnOnce(&Self) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let store = self.clone();
        run_within(self.executor, deadline, move || work(&store)).await
    }

    /// Gives `work` the directory, unless the store is closed: another process may have it then.
    pub(super) fn with_disk<T>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T>,
    ) -> Result<T, StateError> {
        match &*self.shared.open.read() {
            Some(open) => work(&*open.disk).map_err(state_error),
            None => Err(closed()),
        }
    }

    pub(super) fn incoming(&self) -> Arc<Semaphore> {
        self.shared.incoming.clone()
    }

    fn file(&self) -> Result<Arc<StateFile>, StateError> {
        let open = self.shared.open.read();
        open.as_ref().map(|open| open.file.clone()).ok_or_else(closed)
    }

    fn count_log_growth(&self, size: BatchSize) {
        let mut growth = self.log_growth();
        growth.entries += size.entries;
        growth.bytes += size.bytes;
    }

    fn log_growth(&self) -> MutexGuard<'_, LogGrowth> {
        self.shared.log_growth.lock()
    }

    fn lock_to_write(&self) -> MutexGuard<'_, Unsynced> {
        self.shared.unsynced.lock()
    }
}

impl SendingSnapshot {
    pub(super) fn new(store: &StateStore) -> Self {
        store.log_growth().snapshots_sending += 1;
        Self(store.clone())
    }
}

impl Drop for SendingSnapshot {
    fn drop(&mut self) {
        self.0.log_growth().snapshots_sending -= 1;
    }
}

impl StateFile {
    /// Gives `work` the database, which stays open meanwhile.
    pub(super) fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        match &*self.0.read() {
            Some(database) => work(database),
            None => Err(closed()),
        }
    }

    fn close(&self) {
        self.0.write().take();
    }
}

/// Runs blocking work. A panic in it is returned as an error, so that the member stops in order.
pub(super) async fn run<T: Send + 'static>(
    executor: Executor,
    work: impl FnOnce() -> Result<T, StateError> + Send + 'static,
) -> Result<T, StateError> {
    let result = AssertUnwindSafe(executor.run(work)).catch_unwind().await;
    result.unwrap_or_else(|_| Err(StateError("a disk operation panicked".into())))
}

/// Runs blocking work, and fails if it takes longer than `deadline`. The work continues then.
pub(crate) async fn run_within<T: Send + 'static>(
    executor: Executor,
    deadline: Duration,
    work: impl FnOnce() -> Result<T, StateError> + Send + 'static,
) -> Result<T, StateError> {
    let mut running = pin!(run(executor, work));
    // We wait in several parts, so that a suspension of this process uses up only one of them, and is not mistaken for
    // a stalled disk.
    for _ in 0..DEADLINE_PARTS {
        if let Ok(done) = timeout(deadline / DEADLINE_PARTS, &mut running).await {
            return done;
        }
    }
    Err(StateError(format!("the disk has not responded for {deadline:?}")))
}

fn closed() -> StateError {
    StateError("the state file is closed".into())
}

/// Creates the file of an empty state.
pub(crate) fn create(disk: &dyn Disk, name: &str) -> Result<Database, Error> {
    database::create(disk, name, CACHE_BYTES, |transaction| {
        transaction.open_table(ROWS)?;
        let sealed = seal(META_APPLIED.as_bytes(), &SnapshotMeta::default().encode());
        transaction.open_table(META)?.insert(META_APPLIED, sealed.as_slice())?;
        Ok(())
    })
}

/// Opens the file of the state.
pub(super) fn open(disk: &dyn Disk) -> Result<Database, Error> {
    database::open(disk, STATE, CACHE_BYTES, false)
}

/// Makes all commits durable by an empty one that is synced.
fn sync(unsynced: &mut Unsynced, file: &StateFile) -> Result<(), StateError> {
    if unsynced.entries > 0 {
        file.with(|database| write(database, Durability::Immediate, |_, _| Ok(())))?;
        *unsynced = Unsynced::default();
    }
    Ok(())
}

/// Begins a read transaction of the rows.
pub(super) fn rows(database: &Database) -> Result<StateReader, StateError> {
    let transaction = database.begin_read().map_err(state_error)?;
    Ok(StateTable(transaction.open_table(ROWS).map_err(state_error)?))
}

/// Returns the last entry that is applied to the rows, and the membership at that entry.
pub(super) fn read_applied(database: &Database) -> Result<SnapshotMeta, StateError> {
    let transaction = database.begin_read().map_err(state_error)?;
    applied(&transaction.open_table(META).map_err(state_error)?)
}

/// Reads the last applied entry, and the membership at that entry, from the metadata table. Verifies their checksum.
fn applied(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<SnapshotMeta, StateError> {
    let failed = |why: &str| StateError(format!("{STATE}: the last applied entry {why}"));
    let Some(sealed) = meta.get(META_APPLIED).map_err(state_error)? else {
        return Err(failed("is missing"));
    };
    let value = unseal(META_APPLIED.as_bytes(), sealed.value());
    let value = value.ok_or_else(|| failed("is corrupt"))?;
    SnapshotMeta::decode(Bytes::copy_from_slice(value)).map_err(state_error)
}

/// Changes the rows and the last applied entry, and commits.
pub(crate) fn write<T>(
    database: &Database,
    durability: Durability,
    work: impl FnOnce(&mut StateWriter<'_>, &mut SnapshotMeta) -> Result<T, StateError>,
) -> Result<T, StateError> {
    let mut transaction = database.begin_write().map_err(state_error)?;
    transaction.set_durability(durability).map_err(state_error)?;
    // Without quick repair, an open after a crash would walk the whole file.
    transaction.set_quick_repair(matches!(durability, Durability::Immediate));
    let result = change(&transaction, work)?;
    transaction.commit().map_err(state_error)?;
    Ok(result)
}

/// Changes the rows and the last applied entry, and leaves the commit to the caller.
pub(crate) fn change<T>(
    transaction: &WriteTransaction,
    work: impl FnOnce(&mut StateWriter<'_>, &mut SnapshotMeta) -> Result<T, StateError>,
) -> Result<T, StateError> {
    let mut meta = transaction.open_table(META).map_err(state_error)?;
    let applied_before = applied(&meta)?;
    let mut applied_after = applied_before.clone();
    let mut rows = StateTable(transaction.open_table(ROWS).map_err(state_error)?);
    let result = work(&mut rows, &mut applied_after)?;

    if applied_after != applied_before {
        let sealed = seal(META_APPLIED.as_bytes(), &applied_after.encode());
        meta.insert(META_APPLIED, sealed.as_slice()).map_err(state_error)?;
    }
    Ok(result)
}

#[cfg(test)]
mod tests;
