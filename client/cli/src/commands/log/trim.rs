//! `inkfast log trim`.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast::{Client, Error, Log};
use inkfast_catalog::access::Right;
use inkfast_catalog::cursors::{ANY_ARCHIVE, is_archive_cursor};
use inkfast_protocol::log::{LogMetadata, Positions};

use super::cursors::archived_before;
use crate::commands::advice::for_advice;
use crate::error::CommandError;
use crate::input::time_before;
use crate::output::{note, print_line};

#[derive(clap::Args)]
pub(crate) struct TrimArgs {
    /// The name of the log
    name: String,
    /// The first position to keep, or an age such as 7d to delete older records
    #[arg(long, value_name = "POSITION|AGE", value_parser = parse_before)]
    before: Before,
    /// Deletes only what all cursors have passed, and what the archiver of `log retain --archived-by` has copied
    #[arg(long)]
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
    /// Those that are older than this.
    Age(Duration),
}

/// What a trim leaves of a log.
struct Remainder {
    first: u64,
    /// Who has kept `--consumed` from deleting more. It completes the sentence "the records are kept for".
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
        Err(_) => parse_duration(text).map(Before::Age).map_err(|error| {
            format!("{error}; give a position such as 1000, or an age such as 7d")
        }),
    }
}

impl TrimArgs {
    /// Trims the log, and says what is left.
    pub(super) async fn run(&self, client: &Client) -> Result<(), CommandError> {
        let name = &self.name;
        let log = client.log(name);
        let cursors = log.needing(&[Right::Delete], log.cursors()).await?;
        let known = client.catalog().log(name).await?.filter(|known| !known.value.deleting);
        let known = known.ok_or_else(|| Error::LogNotFound(name.clone()))?.value;
        let archived = match archived_before(client, name, known.id).await? {
            Some(before) => {
                Some(Archived { before, positions: log.info_of_metadata().await?.positions })
            }
            None => None,
        };
        if !self.consumed {
            // The warning needs the bookies and the permission to read. The trim needs neither, so a failure is
            // ignored.
            for_advice(self.before.warn_if_total(&log, &known)).await;
        }

        let Remainder { first, holder } = if self.consumed || self.dry_run {
            self.trim_consumed_or_preview(&log, known).await?
        } else {
            let first = match self.before {
                Before::Position(position) => log.trim(position).await?,
                Before::Age(age) => log.trim_older(time_before(age)).await?,
            };
            Remainder { first, holder: None }
        };

        if self.dry_run {
            print_line(format_args!("log {name} would begin at position {first}"))?;
        } else {
            print_line(format_args!("log {name} begins at position {first}"))?;
        }
        if let Some(holder) = holder {
            note(format_args!("the records from position {first} are kept for {holder}"));
        } else if let Before::Position(before) = self.before
            && first < before
        {
            note(format_args!(
                "the records from position {first} are kept: the next segment begins after position \
                 {before}, or theirs is the last one, which `inkfast log roll` ends"
            ));
        }
        if !self.consumed {
            self.warn_of_losses(first, archived, cursors);
        }
        Ok(())
    }

    /// Returns what is left of the log after a trim with `--consumed`, or would be left in a dry run. Only the former
    /// deletes records.
    async fn trim_consumed_or_preview(
        &self,
        log: &Log,
        known: LogMetadata,
    ) -> Result<Remainder, Error> {
        let (known, before) = match self.before {
            Before::Position(position) => (known, position),
            Before::Age(age) => {
                let (current, position) = log.older_than(time_before(age)).await?;
                (current.value, position)
            }
        };
        // A trim deletes only whole segments.
        let segment_start = |position| {
            let index = known.segment_of(position).unwrap_or(0);
            known.segments[index].first
        };
        let requested = segment_start(before);
        if !self.consumed {
            // Without `--consumed`, this is a dry run.
            return Ok(Remainder { first: requested, holder: None });
        }

        let holders = log.holders(known.id).await?;
        let first = if self.dry_run {
            segment_start(holders.limit(before))
        } else {
            log.trim_consumed_of(known.id, before).await?
        };

        let holder = if first >= requested {
            None
        } else if holders.is_paused {
            Some("now: run `inkfast metastore resume-retention`".to_owned())
        } else {
            holders.slowest.map(|(cursor, position)| describe_cursor(&cursor, position))
        };
        Ok(Remainder { first, holder })
    }

    /// Warns of the records before `first` that an archive or a consumer has not got.
    fn warn_of_losses(
        &self,
        first: u64,
        archived: Option<Archived>,
        cursors: BTreeMap<String, u64>,
    ) {
        if let Some(archived) = archived {
            let trimmed = Positions { end: first, ..archived.positions };
            let missing = trimmed.records_from(archived.before);
            if missing > 0 && self.dry_run {
                note(format_args!(
                    "warning: {missing} of these records are not archived; --consumed keeps them"
                ));
            } else if missing > 0 {
                note(format_args!("warning: {missing} trimmed records were not archived"));
            }
        }

        let is = if self.dry_run { "would be" } else { "is" };
        let misses = if self.dry_run { "would miss" } else { "misses" };
        for (cursor, position) in cursors {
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

fn describe_cursor(cursor: &str, position: u64) -> String {
    if cursor == ANY_ARCHIVE {
        "the archiver, which has not begun to copy the log".to_owned()
    } else {
        format!("the cursor {cursor:?} at {position}")
    }
}

impl Before {
    /// Warns if no record is meant to remain, as after a mistyped position or age.
    async fn warn_if_total(self, log: &Log, known: &LogMetadata) -> Result<(), Error> {
        // A trim never deletes the last segment.
        let last_segment_start = known.last().first;
        if known.first() == last_segment_start {
            return Ok(());
        }

        let before = match self {
            Self::Position(position) => position,
            Self::Age(age) => log.position_at(time_before(age)).await?,
        };
        if before < last_segment_start {
            return Ok(());
        }
        let end = log.end().await?;
        if before >= end {
            let except =
                if last_segment_start < end { " except those of its last segment" } else { "" };
            note(format_args!(
                "warning: log {} ends before position {end}, so this deletes all its records{except}",
                log.name()
            ));
        }
        Ok(())
    }
}
