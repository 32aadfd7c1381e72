//! Whether a read with `--since` lacks records of its period, because they were trimmed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast::{Client, Error};
use inkfast_archive::Archive;
use inkfast_archive::internal::folder_id;
use inkfast_text::shell::CommandLine;

use crate::advice::for_advice;
use crate::output::exact_date;

/// Describes the trimmed records that the period from `since` on may have. `first` is its first position on the bookies.
pub(super) async fn describe_trimmed(
    client: &Client,
    archive: Option<Archive>,
    name: &str,
    since: SystemTime,
    first: u64,
) -> Result<Option<String>, Error> {
    let Some(previous) = first.checked_sub(1) else { return Ok(None) };
    let metadata = client.catalog().log(name).await?;
    let metadata = metadata.ok_or_else(|| Error::LogDeleted(name.to_owned()))?.value;
    if previous >= metadata.first() {
        return Ok(None);
    }
    // The trimmed records are older than the first remaining segment.
    let may_be_in_period =
        since <= UNIX_EPOCH + Duration::from_millis(metadata.segments[0].created_at_ms);
    let Some(archive) = archive else {
        return Ok(may_be_in_period.then(|| {
            format!("the records of log {name} before position {first} were trimmed, and may be of this period")
        }));
    };

    // The archive tells for certain: it is enough to check the last trimmed record.
    let log = client.clone().with_archive(archive.clone()).log(name);
    let read_time = async { log.read(previous..first).next().await.transpose() };
    let verb = match for_advice(read_time).await.flatten() {
        Some(record) if record.time >= since => "has",
        // The archive lacks the record, fails or is slow.
        None if may_be_in_period => "may have",
        _ => return Ok(None),
    };

    // A restored log may have no folder in the archive yet, so point to its origin if that has the record.
    let archived_log = match log.origin(metadata.id).await? {
        Some(origin) if previous < origin.end => origin.log,
        _ => log.identity(metadata.id)?,
    };
    let command = CommandLine::new("archive read")
        .option("--since", exact_date(since))
        .option("--to", previous)
        .option("--id", folder_id(&archived_log))
        .with_separator()
        .arg(&archive)
        .arg(&archived_log.name);
    Ok(Some(format!(
        "--since sees only the bookies, and the archive {verb} earlier records of this period: read them with `{command}`"
    )))
}
