//! Reopens a store after an I/O error, once its disk works again.
//!
//! The failed write is never retried. The journal is replayed past the page cache, as at a start, and the result
//! replaces everything that the store has in memory. Until then, the failed store serves what it can read.
//!
//! For example, a SAN fails all writes for 10 s. The store rests for about 3 s, and then tests its disk every few
//! seconds. If it fails again soon after it was reopened, its rest doubles, so a faulty disk stays out of service.
//!
//! An outage that hits the file system's own journal makes ext4 read-only, and shuts XFS down. Only a new mount ends
//! that, so the operator is told. The tests continue all the same.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use inkfast_disk::{Disk, Executor, is_io_failure};
use inkfast_wire::Backoff;
use tokio::time::{Duration, Instant, sleep};
use uuid::Uuid;

use super::StoreError;
use super::commands::{Prognosis, StatusSender};
use super::replay::{self, OpenedStore};
use crate::index::{self, Index, IndexError};

/// The time between a failure and the first test of the disk.
const REST: Backoff = Backoff::from_millis(4000, 15 * 60 * 1000);
/// The rest grows only if the store fails within this time of its reopening. Otherwise, shared storage that fails for a
/// moment every minute would keep all bookies out.
const PROBATION: Duration = Duration::from_secs(30);
/// The backoff between attempts to open a store.
pub(super) const ATTEMPT_BACKOFF: Backoff = Backoff::from_millis(500, 5000);
/// A fault has passed when the store has worked for this long. It counts as lasting when it is this old.
const FAULT_TIME: Duration = Duration::from_secs(5 * 60);
const TEST_FILE: &str = ".reopening";
/// The test needs new blocks, because a full thin pool still overwrites those that it has provisioned.
const TEST_BYTES: usize = 256 << 10;

/// Reopens one store, and remembers its recent failures.
pub(super) struct Reopener {
    disk: Arc<dyn Disk>,
    journal: Uuid,
    executor: Executor,
    status: StatusSender,
    last_fault: Option<Fault>,
}

/// Failures that have followed each other closely.
struct Fault {
    began_at: Instant,
    reopened_at: Instant,
    rest: Backoff,
}

pub(super) enum NotReopened {
    IndexCorrupt,
    /// The journal has lost data, as described. Only a start can decide on such a directory.
    Incomplete(String),
}

impl Reopener {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        journal: Uuid,
        executor: Executor,
        status: StatusSender,
    ) -> Self {
        Self { disk, journal, executor, status, last_fault: None }
    }

    /// Opens the failed store again, as soon as that succeeds. Its journal and its checkpoint must have ended.
    pub(super) async fn reopen(&mut self, index: Index) -> Result<OpenedStore, NotReopened> {
        let now = Instant::now();
        let mut fault = match self.last_fault.take() {
            Some(fault) if now - fault.reopened_at < FAULT_TIME => fault,
            _ => Fault { began_at: now, reopened_at: now, rest: REST },
        };
        self.publish_prognosis(&fault);
        if now - fault.reopened_at >= PROBATION {
            fault.rest.reset();
        }
        let rest = fault.rest.next_delay();
        tracing::warn!(
            ?rest,
            "waiting before the store is reopened; a restart of the bookie ends the wait"
        );
        sleep(rest).await;

        let mut backoff = ATTEMPT_BACKOFF;
        let opened = loop {
            match self.attempt(index.clone()).await {
                Ok(opened) => break opened,
                Err(StoreError::Index(IndexError::Corrupt(_))) => {
                    return Err(NotReopened::IndexCorrupt);
                }
                Err(error) => tracing::warn!(%error, "cannot reopen the store, retrying"),
            }
            if needs_mount(&self.disk, self.executor).await {
                *self.status.prognosis.lock() = Prognosis::NeedsMount;
            } else {
                self.publish_prognosis(&fault);
            }
            backoff.wait().await;
        };

        let acknowledged = self.status.durable_batch.load(Ordering::Relaxed);
        check_complete(acknowledged, opened.durable.position.sequence)
            .map_err(NotReopened::Incomplete)?;
        self.last_fault = Some(Fault { reopened_at: Instant::now(), ..fault });
        Ok(opened)
    }

    async fn attempt(&self, index: Index) -> Result<OpenedStore, StoreError> {
        let disk = Arc::clone(&self.disk);
        let journal = self.journal;
        let open = move || {
            test_disk(&*disk).map_err(StoreError::TestWrite)?;
            replay::open_with_index(disk, journal, index)
        };
        self.executor.run(open).await
    }

    fn publish_prognosis(&self, fault: &Fault) {
        let is_lasting = fault.began_at.elapsed() >= FAULT_TIME;
        *self.status.prognosis.lock() =
            if is_lasting { Prognosis::KeepsFailing } else { Prognosis::Reopens };
    }
}

/// Decides whether a replayed journal may be served. The arguments are sequence numbers of batches.
///
/// Suppose that batch 70 was acknowledged, and the write of 71 failed. The replay may end with either. If it ends with
/// 69, the storage has lost data in its outage, and the store would report confirmed entries as absent.
pub(super) fn check_complete(acknowledged: u64, replayed: u64) -> Result<(), String> {
    if replayed < acknowledged {
        return Err(format!(
            "the journal ends with batch {replayed}, but the disk had acknowledged batch {acknowledged}: it has lost \
             synced data"
        ));
    }
    Ok(())
}

/// Returns whether the file system is read-only, or has shut down.
pub(super) async fn needs_mount(disk: &Arc<dyn Disk>, executor: Executor) -> bool {
    let disk = Arc::clone(disk);
    let examine = move || {
        // The attributes of an open file are in memory, so a failing disk alone does not cause this error.
        let has_shut_down = disk.file_id(index::FILE).is_err_and(|error| is_io_failure(&error));
        let is_read_only = |error: io::Error| error.kind() == io::ErrorKind::ReadOnlyFilesystem;
        has_shut_down || test_disk(&*disk).is_err_and(is_read_only)
    };
    executor.run(examine).await
}

/// Fails unless the directory is still the same, and accepts new data. Blocks.
fn test_disk(disk: &dyn Disk) -> io::Result<()> {
    disk.file_id(index::FILE)?;
    if disk.exists(TEST_FILE)? {
        disk.remove(TEST_FILE)?;
    }
    let file = disk.create(TEST_FILE)?;
    file.write_at(0, &vec![1; TEST_BYTES])?;
    file.sync_data()?;
    disk.remove(TEST_FILE)
}
