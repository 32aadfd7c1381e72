//! Searches by time in a log that was restored from an archive.
//!
//! On the bookies, the copied records have the time of the restore. Only the archive has their original times.

use std::time::SystemTime;

use inkfast::internal::Origin;
use inkfast::{Client, Error, Log};
use inkfast_archive::Archive;
use inkfast_archive::internal::Lineage;
use inkfast_protocol::log::GAP;

use crate::commands::archive::ArchiveOption;
use crate::error::CommandError;
use crate::output::note;

/// Returns the position of the first record on the bookies whose original time is at or after `time`. If the original
/// times are unknown, warns and returns an earlier position, so that no record of the period is skipped.
pub(super) async fn position_at(
    client: &Client,
    log: &Log,
    archive: &ArchiveOption,
    time: SystemTime,
) -> Result<u64, CommandError> {
    let position = log.position_at(time).await?;
    let Some(origin) = copied_from(client, log, position).await? else { return Ok(position) };
    let Some(archive) = archive.open_without_patience()? else {
        warn(log, &origin, "to use their original times, repeat the command with --archive");
        return Ok(position);
    };

    match search(&archive, &origin, position, time).await {
        Ok(Found::Exact(position)) => Ok(position),
        Ok(Found::AtLeast(position)) => {
            let why = format!("the archive {archive} lacks the record at position {position}");
            warn(log, &origin, &why);
            Ok(position)
        }
        Err(error) => {
            warn(log, &origin, &format!("their original times are unknown: {error}"));
            Ok(position)
        }
    }
}

/// Returns the log's origin if a restore has copied the record at a position from there.
pub(super) async fn copied_from(
    client: &Client,
    log: &Log,
    position: u64,
) -> Result<Option<Origin>, Error> {
    let Some(metadata) = client.catalog().log(log.name()).await? else { return Ok(None) };
    let Some(mut origin) = log.origin(metadata.value.id).await? else { return Ok(None) };
    // The link to the origin gets its end only when the restore stops.
    if let Some(restoring) = metadata.value.restoring
        && restoring.is_locked
    {
        origin.end = restoring.end;
    }
    if position < origin.end { Ok(Some(origin)) } else { Ok(None) }
}

/// Warns that a search by time has used the times of the restore.
pub(super) fn warn(log: &Log, origin: &Origin, advice: &str) {
    note(format_args!(
        "warning: this may include older records, because those of log {} before position {} have the time of its \
         restore; {advice}",
        log.name(),
        origin.end
    ));
}

/// Where a period begins.
enum Found {
    Exact(u64),
    /// The archive lacks the record at this position. All earlier records are older than the period.
    AtLeast(u64),
}

/// Searches the archive for a time, among the copied records from the position `first` on.
async fn search(
    archive: &Archive,
    origin: &Origin,
    first: u64,
    time: SystemTime,
) -> Result<Found, Error> {
    let lineage = Lineage::read(archive, std::slice::from_ref(&origin.log)).await?;
    let index = lineage.index(&origin.log, origin.branch);
    let first_match = lineage.position_at(archive, (&origin.log, origin.branch), time).await?;

    // Begin after the last record that is known to be older. If the archive has 0..10 and 20..30, and record 20 is the
    // first match, the period may begin anywhere from 10 on.
    let position = index.end_before(first_match).unwrap_or(0).max(first);
    if position >= origin.end {
        return Ok(Found::Exact(origin.end));
    }
    let is_archived = index.end_before(position + 1) == Some(position + 1);
    let is_gap = position < first_match && (first_match - position).is_multiple_of(GAP);
    if is_archived || is_gap { Ok(Found::Exact(position)) } else { Ok(Found::AtLeast(position)) }
}
