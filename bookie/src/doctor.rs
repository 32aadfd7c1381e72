//! Offline inspection and repair of a stopped bookie's data directory.
//!
//! [`examine`], [`records`] and [`dump`] modify nothing on disk. They open all files read-only, so
//! they also work on a read-only disk. The repairs that the journal and the index make when they
//! are opened are applied in memory. The result is what the bookie would find at startup, except
//! that the doctor reads everything. Only [`rebuild_index`] writes.
//!
//! All functions lock the directory, and fail if it is in use. Their memory use is bounded.
//!
//! The doctor cannot repair a journal: lost entries must be re-replicated from other bookies.

use std::path::Path;
use std::sync::Arc;

use inkfast_disk::{Disk, Executor, OsDisk};
use uuid::Uuid;

use crate::Error;
use crate::index::{Index, IndexError};
use crate::memory_budget::{DEFAULT_BYTES, MemoryBudget};
use crate::metrics::DirectoryMetrics;
use crate::store::{Store, no_ledger_ids};

mod examination;
mod listing;
mod offline_directory;
mod report;
#[cfg(test)]
mod tests;

pub use listing::{ListedRecord, RecordContent, dump, entries_on, records};
use offline_directory::{INDEX_CACHE_BYTES, OfflineDirectory};
pub use report::{IndexReport, JournalFileReport, Problem, Report};

/// The result of [`rebuild_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildReport {
    /// The number of ledgers in the new index.
    pub ledgers: u64,
    /// The number of entries in the new index.
    pub entries: u64,
    /// The number of problems in the journal.
    pub corruptions: usize,
}

/// Reads a whole data directory, and reports its contents and problems. Blocks.
///
/// Fails if the directory is in use, or does not belong to a bookie.
pub fn examine(dir: &Path) -> Result<Report, Error> {
    let directory = OfflineDirectory::open(dir)?;
    Ok(examination::examine(&directory))
}

/// Deletes the index and rebuilds it from the journal. Any other change is one that starting the
/// bookie would also make.
///
/// Fails if the journal is corrupt and the index is intact, because the index may contain records
/// that the journal has lost.
pub async fn rebuild_index(dir: &Path) -> Result<RebuildReport, Error> {
    let report = examine(dir)?;
    // The bookie itself would refuse this journal or index, so we must not change the directory.
    if report.refused {
        let why =
            report.problems.first().map_or_else(String::new, |problem| problem.description.clone());
        return Err(Error::directory(dir, why));
    }
    let corruptions = report.problems.iter().filter(|problem| problem.in_journal).count();
    if corruptions > 0 && matches!(report.index, IndexReport::Sound(_)) {
        let why = "the journal is corrupt but the index is intact; the index is kept, because a \
                   rebuild would lose information";
        return Err(Error::directory(dir, why));
    }
    if report.journal_files.is_empty() {
        return Err(Error::directory(dir, "there is no journal to rebuild the index from"));
    }

    let dir_error = |error: String| Error::directory(dir, error);
    let disk: Arc<dyn Disk> =
        Arc::new(OsDisk::open(dir).map_err(|error| dir_error(error.to_string()))?);
    Index::remove(&*disk).map_err(|error| dir_error(error.to_string()))?;

    // A store without an index rebuilds it. It needs no new ledger id, because no writer comes.
    let memory = MemoryBudget::share(DEFAULT_BYTES, 1);
    let opened = Store::open(
        Arc::clone(&disk),
        report.journal,
        Executor::Threads,
        memory,
        no_ledger_ids(),
        DirectoryMetrics::none(),
    );
    let (store, _, task) = opened.await.map_err(|error| dir_error(error.to_string()))?;
    store.rebuilt().await.map_err(|refusal| dir_error(refusal.to_string()))?;
    // Without a handle, the store's task ends once the index has everything.
    drop(store);
    task.await.map_err(|error| dir_error(error.to_string()))?;

    let (ledgers, entries) =
        count_indexed(&*disk, report.journal).map_err(|error| dir_error(error.to_string()))?;
    Ok(RebuildReport { ledgers, entries, corruptions })
}

/// Returns the number of ledgers and of entries in an index.
fn count_indexed(disk: &dyn Disk, journal: Uuid) -> Result<(u64, u64), IndexError> {
    let index = Index::open(disk, journal, INDEX_CACHE_BYTES)?;
    let mut ledgers = 0;
    let mut entries = 0;
    let mut last_ledger = None;
    loop {
        // Each call visits the entries of the next ledger, and returns its id, or `None` if no ledger is left.
        last_ledger = index.for_each_location(last_ledger, 1, &mut |_, _, _| entries += 1)?;
        if last_ledger.is_none() {
            return Ok((ledgers, entries));
        }
        ledgers += 1;
    }
}
