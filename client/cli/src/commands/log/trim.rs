//! `inkfast log trim`.
//!
//! The *holder* is the cursor or archiver that keeps a trim from deleting more.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use inkfast::{Client, Error, Log};
use inkfast_catalog::access::Right;
use inkfast_catalog::cursors::{ANY_ARCHIVE, is_archive_cursor};
use inkfast_protocol::log::{LogMetadata, Positions};

use super::cursors::archived_before;
use crate::advice::for_advice;
use crate::error::CommandError;
use crate::output::{exact_date, note, print_line};
use crate::times::{check_past, note_time, parse_time, time_in_digits};

#[derive(clap::Args)]
pub(crate) struct TrimArgs {
    /// The name of the log
    name: String,
    /// The first position to keep, or a time to delete older records: an age such as 7d, a date, or a date and time
    /// such as '2026-12-30 21:55', in UTC unless an offset follows
    #[arg(long, value_name = "POSITION|TIME", value_parser = parse_before)]
    before: Before,
    /// Also deletes records that a cursor has not passed, or that the archiver has not copied
    #[arg(long)]
    force: bool,
    /// The opposite of --force, which is the default
    #[arg(long, conflicts_with = "force", hide_short_help = true)]
    consumed: bool,
    /// Prints what the trim would do, and deletes nothing
    #[arg(long)]
    dry_run: bool,
}

/// Which records to delete.
#[derive(Clone, Copy)]
enum Before {
    /// Those before this position.
    Position(u64),
    /// Those that were written before this time.
    Time(SystemTime),
}

/// What a trim leaves of a log.
struct Remainder {
    first: u64,
    /// Who has kept the trim from deleting more. It completes the sentence "the records are kept for".
    holder: Option<String>,
}

/// How much of a log was archived before the trim.
struct Archived {
    /// The records before this position are archived.
    before: u64,
    /// All positions of the log.
    positions: Positions,
}

fn parse_before(text: &str) -> Result<Before, String> {
    match text.parse() {
        Ok(position) => Ok(Before::Position(position)),
        Err(_) => parse_time(text)
            .map(Before::Time)
            .map_err(|forms| format!("give a position such as 1000, or {forms}")),
    }
}

impl TrimArgs {
    /// Refuses a time in the future, which would delete the newest records too.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        match self.before {
            Before::Position(_) => Ok(()),
            Before::Time(time) => check_past("--before", time, SystemTime::now()),
        }
    }

    /// Trims the log, and says what is left.
    pub(super) async fn run(&self, client: &Client) -> Result<(), CommandError> {
        let name = &self.name;
        let log = client.log(name);
        if let Before::Time(time) = self.before {
            note_time("--before", time);
        }

        // Read the state before the trim, to warn afterwards of what consumers and archives have lost. If the read is
        // denied, the error advises the permission that the trim needs.
        let cursors = log.with_permission_hint(&[Right::Delete], log.cursors()).await?;
        let metadata =
            client.catalog().log(name).await?.filter(|metadata| !metadata.value.deleting);
        let metadata = metadata.ok_or_else(|| Error::LogNotFound(name.clone()))?.value;
        match self.before {
            Before::Position(position) => refuse_time_in_digits(&log, &metadata, position).await?,
            Before::Time(time) => refuse_future_of_bookies(client, &metadata, time).await?,
        }
        let archived = match archived_before(client, name, metadata.id).await? {
            Some(before) => {
                Some(Archived { before, positions: log.info_of_metadata().await?.positions })
            }
            None => None,
        };
        // The warning needs the bookies and the permission to read. The trim needs neither, so a failure is ignored.
        for_advice(self.before.warn_if_all_records(&log, &metadata)).await;

        let Remainder { first, holder } = self.trim_or_preview(&log, metadata).await?;
        if self.dry_run {
            print_line(format_args!("log {name} would begin at position {first}"))?;
        } else {
            print_line(format_args!("log {name} begins at position {first}"))?;
        }
        if let Some(holder) = holder {
            note(format_args!(
                "the records from position {first} are kept for {holder}; --force deletes them"
            ));
        } else if let Before::Position(before) = self.before
            && first < before
        {
            note(format_args!(
                "the records from position {first} are kept: the next segment begins after position \
                 {before}, or theirs is the last one, which `inkfast log roll` ends"
            ));
        }
        if self.force {
            self.warn_of_losses(first, archived, cursors);
        }
        Ok(())
    }

    /// Trims the log, unless this is a dry run, and returns what is left of it.
    async fn trim_or_preview(&self, log: &Log, metadata: LogMetadata) -> Result<Remainder, Error> {
        let (metadata, before) = match self.before {
            Before::Position(position) => (metadata, position),
            Before::Time(time) => {
                let (current, position) = log.older_than(time).await?;
                (current.value, position)
            }
        };

        // A trim deletes only whole segments: if they begin at 0, 100 and 200, a trim before 150 keeps the records from
        // 100 on. A position that is already trimmed has no segment, and leaves the log as it is.
        let segment_start = |position| {
            let index = metadata.segment_of(position).unwrap_or(0);
            metadata.segments[index].first
        };
        let requested_first = segment_start(before);
        if self.force {
            let first = if self.dry_run {
                requested_first
            } else {
                log.trim_forced_of(metadata.id, before).await?
            };
            return Ok(Remainder { first, holder: None });
        }

        // The slowest cursor, or a pause of retention after a restore, can make the trim stop earlier.
        let holders = log.holders(metadata.id).await?;
        let first = if self.dry_run {
            segment_start(holders.limit(before))
        } else {
            log.with_permission_hint(&[Right::Delete], log.trim_of(metadata.id, before)).await?
        };

        // The text completes the sentence "the records are kept for".
        let holder = if first >= requested_first {
            None
        } else if holders.is_paused {
            Some("now: run `inkfast metastore resume-retention`".to_owned())
        } else {
            holders.slowest.map(|(cursor, position)| describe_cursor(&cursor, position))
        };
        Ok(Remainder { first, holder })
    }

    /// Warns of trimmed records that were not archived or not consumed. `first` is the first position that remains,
    /// and `archived` is `None` if the log has no archive.
    fn warn_of_losses(
        &self,
        first: u64,
        archived: Option<Archived>,
        cursors: BTreeMap<String, u64>,
    ) {
        if let Some(archived) = archived {
            let trimmed = Positions { end: first, ..archived.positions };
            let unarchived = trimmed.records_from(archived.before);
            if unarchived > 0 && self.dry_run {
                note(format_args!("warning: {unarchived} of these records are not archived"));
            } else if unarchived > 0 {
                note(format_args!("warning: {unarchived} trimmed records were not archived"));
            }
        }

        let is = if self.dry_run { "would be" } else { "is" };
        let misses = if self.dry_run { "would miss" } else { "misses" };
        for (cursor, position) in cursors {
            // The warning above covers the cursors of archives.
            if position >= first || is_archive_cursor(&cursor) {
                continue;
            }
            note(format_args!(
                "warning: the log {is} trimmed past the cursor {cursor:?} at {position}, so its consumer \
                 {misses} the records before {first}"
            ));
        }
    }
}

/// Refuses a number that is the position of no record, and also reads as a time, such as 20270101.
async fn refuse_time_in_digits(
    log: &Log,
    metadata: &LogMetadata,
    position: u64,
) -> Result<(), CommandError> {
    let last_segment_start = metadata.last().first;
    let Some(time) = time_in_digits(position, SystemTime::now()) else { return Ok(()) };
    let place = if position <= last_segment_start {
        let gaps = log.info_of_metadata().await?.positions.gaps;
        if !gaps.iter().any(|gap| gap.start < position && position < gap.end) {
            return Ok(());
        }
        "in a gap"
    } else {
        // A trim needs neither the bookies nor the permission to read. Without them, only a position close to the last
        // segment counts as one of the log's.
        let end = log.known_end().await.unwrap_or(last_segment_start + last_segment_start / 100);
        if position <= end {
            return Ok(());
        }
        "beyond the end"
    };
    Err(CommandError::Failed(format!(
        "--before {position} is {place} of log {} and looks like a time, so nothing was deleted: pass \
         `--before {}` for that time, or `--before {last_segment_start}` to delete all but the last segment",
        log.name(),
        exact_date(time)
    )))
}

/// Refuses a time that is in the past only by this machine's clock. Bookies that do not respond prevent no trim.
async fn refuse_future_of_bookies(
    client: &Client,
    metadata: &LogMetadata,
    time: SystemTime,
) -> Result<(), CommandError> {
    let read_time = async {
        let ledger = client.catalog().ledger(metadata.last().ledger).await?.value;
        let now_ms = client.bookies().checked_time_ms(&ledger.last_fragment().ensemble).await;
        // The time is rounded up, so that it is not before `--before 0s`.
        Ok::<_, Error>(SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms.saturating_add(1)))
    };
    match for_advice(read_time).await {
        Some(now) if time > now => Err(CommandError::Failed(format!(
            "--before is in the future by the bookies' clocks, which show {}, so nothing was deleted: check NTP",
            exact_date(now)
        ))),
        _ => Ok(()),
    }
}

fn describe_cursor(cursor: &str, position: u64) -> String {
    if cursor == ANY_ARCHIVE {
        "the archiver, which has not begun to copy the log".to_owned()
    } else {
        format!("the cursor {cursor:?} at {position}")
    }
}

impl Before {
    /// Warns if no record is meant to remain, as after a mistyped position or time.
    async fn warn_if_all_records(self, log: &Log, metadata: &LogMetadata) -> Result<(), Error> {
        // A trim never deletes the last segment, so a log that begins with it loses nothing.
        let last_segment_start = metadata.last().first;
        if metadata.first() == last_segment_start {
            return Ok(());
        }

        let before = match self {
            Self::Position(position) => position,
            Self::Time(time) => log.position_at(time).await?,
        };
        // Such a position is before the log's end, so the bookies need not be asked for that.
        if before < last_segment_start {
            return Ok(());
        }

        let end = log.known_end().await?;
        if before >= end {
            let except =
                if last_segment_start < end { " except those of its last segment" } else { "" };
            note(format_args!(
                "warning: log {} ends before position {end}, so --before covers all its records{except}",
                log.name()
            ));
        }
        Ok(())
    }
}
