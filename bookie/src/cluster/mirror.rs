//! Keeps the bookie's [mirror](inkfast_catalog::mirror) of the catalog up to date.

use std::time::Duration;

use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_catalog::history::History;
use inkfast_wire::Backoff;
use prost::Message;
use tokio::time::timeout;

use super::history::HistoryCheck;
use crate::directories::LedgerDirectories;
use crate::directories::mirror_file::MirrorWriter;

/// The usual time between two writes, which share the disk with the journal.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// After a batch of this size, more changes may be waiting, and are written at once.
const BACKLOG_BYTES: usize = 8 << 10;

/// Mirrors the catalog for as long as the bookie runs.
pub(crate) async fn run(catalog: Catalog, history: HistoryCheck, directories: LedgerDirectories) {
    let mut backoff = Backoff::from_millis(1000, 30_000);
    loop {
        match write_mirror(&catalog, &history, &directories).await {
            // The mirror is due to be rewritten, which the next iteration does at once.
            Ok(()) => backoff.reset(),
            Err(why) => {
                // `None` says that the mirror is not kept up to date, so nobody waits for it.
                let last_mirrored = directories.set_mirrored(None);
                // We warn only when a working mirror fails, and not at each retry.
                if last_mirrored.is_some() {
                    tracing::warn!(why, "cannot mirror the catalog, retrying");
                }
                backoff.wait().await;
            }
        }
    }
}

/// Writes a new mirror, and appends changes to it until it is bloated, the feed ends, or the metastore is restored.
async fn write_mirror(
    catalog: &Catalog,
    check: &HistoryCheck,
    directories: &LedgerDirectories,
) -> Result<(), String> {
    // We keep the old mirror until the metastore has passed the check, however long that takes.
    let retry_any_error = |_: &Error| true;
    let initial_history = verify(check, retry_any_error).await?;

    // We prefer a writable directory, but write the mirror even if all are low on space. That is when operators add
    // bookies, and a restore must know those bookies.
    let directory = directories.open_directories().min_by_key(|directory| directory.is_read_only());
    let directory = directory.ok_or("no data directory is usable")?;
    let write_error = |error| format!("cannot write to {}: {error}", directory.path().display());
    // If the old mirror has changes that a restore has lost, it is set aside before we replace it.
    directories.follow_restore(&initial_history, directory.path()).await.map_err(write_error)?;
    let mut writer = directory.on_disk(MirrorWriter::create).await.map_err(write_error)?;

    let mut feed = catalog.mirror();
    // This history covers only the batches so far, so it lags behind that of the metastore.
    let mut mirrored_history = History::default();
    while !writer.is_bloated()
        && let Some(batch) = feed.next().await.map_err(|error| error.to_string())?
    {
        // We verify the history for every batch, because the watch may have reconnected to a rolled-back or restored
        // metastore. Only an outage is retried here: after a rollback, this batch must not be written.
        let current_history = verify(check, Error::is_metastore_unavailable).await?;
        let was_restored =
            current_history.point().first_ledger != initial_history.point().first_ledger;
        if was_restored {
            break;
        }

        batch.advance(&mut mirrored_history);
        let revision = batch.revision;
        let is_small = batch.encoded_len() < BACKLOG_BYTES;
        let append = move |_| {
            writer.append(&batch)?;
            Ok(writer)
        };
        writer = directory.on_disk(append).await.map_err(write_error)?;

        // Batches have the revision 0 until they add up to a consistent copy of the catalog.
        let is_consistent = revision > 0;
        if is_consistent {
            check.on_mirrored(mirrored_history.point());
            directories.set_mirrored(Some(revision));
        }
        if is_consistent && is_small {
            // There is no backlog, so we let changes accumulate, unless someone waits for the mirror.
            let _ = timeout(WRITE_INTERVAL, directories.mirror_awaited()).await;
        }
    }
    Ok(())
}

/// Checks the metastore's history, and repeats that after some errors.
async fn verify(check: &HistoryCheck, is_retried: fn(&Error) -> bool) -> Result<History, String> {
    let mut backoff = Backoff::from_millis(50, 1000);
    loop {
        match check.verify().await {
            Err(error) if is_retried(&error) => backoff.wait().await,
            verified => return verified.map_err(|error| error.to_string()),
        }
    }
}
