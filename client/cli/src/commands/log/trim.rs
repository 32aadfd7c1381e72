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
        let (name, log) = (&self.name, client.log(&self.name));
        let cursors = log.needing(&[Right::Delete], log.cursors()).await?;
        let known = client.catalog().log(name).await?.filter(|known| !known.value.deleting);
        let known = known.ok_or_else(|| Error::LogNotFound(name.clone()))?.value;
        let archived = match archived_before(client, name, known.id).await? {
            Some(archived) => Some((archived, log.info_of_metadata().await?.positions)),
            None => None,
        };
        if !self.consumed {
            // Only this warning needs the bookies and the permission to read, not the trim.
            for_advice(self.before.warn_if_total(&log, &known)).await;
        }
        let (first, holder) = match self.before {
            _ if self.consumed || self.dry_run => self.trim_to_position(&log, known).await?,
            Before::Position(position) => (log.trim(position).await?, None),
            Before::Age(age) => (log.trim_older(time_before(age)).await?, None),
        };
        match self.dry_run {
            true => print_line(format_args!("log {name} would begin at position {first}"))?,
            false => print_line(format_args!("log {name} begins at position {first}"))?,
        }
        match (holder, self.before) {
            (Some(holder), _) => {
                note(format_args!("the records from position {first} are kept for {holder}"))
            }
            (None, Before::Position(before)) if first < before => note(format_args!(
                "the records from position {first} are kept: the next segment begins after position \
                 {before}, or theirs is the last one, which `inkfast log roll` ends"
            )),
            (None, _) => {}
        }
        if !self.consumed {
            self.warn_of_losses(first, archived, cursors);
        }
        Ok(())
    }

    /// Carries out `--consumed` and `--dry-run`. Returns the first position, and who needs the records from there.
    async fn trim_to_position(
        &self,
        log: &Log,
        known: LogMetadata,
    ) -> Result<(u64, Option<String>), Error> {
        let (known, before) = match self.before {
            Before::Position(position) => (known, position),
            Before::Age(age) => {
                log.older_than(time_before(age)).await.map(|it| (it.0.value, it.1))?
            }
        };
        let boundary = |position| known.segments[known.segment_of(position).unwrap_or(0)].first;
        if !self.consumed {
            return Ok((boundary(before), None));
        }
        let holders = log.holders(known.id).await?;
        let first = match self.dry_run {
            true => boundary(holders.limit(before)),
            false => log.trim_consumed_of(known.id, before).await?,
        };
        let is_held = first < boundary(before);
        if is_held && holders.is_paused {
            return Ok((first, Some("now: run `inkfast metastore resume-retention`".to_owned())));
        }
        let holder = holders.slowest.filter(|_| is_held);
        let describe = |(cursor, position): (String, u64)| match cursor == ANY_ARCHIVE {
            true => "the archiver, which has not begun to copy the log".to_owned(),
            false => format!("the cursor {cursor:?} at {position}"),
        };
        Ok((first, holder.map(describe)))
    }

    /// Warns of the records before `first` that an archive or a consumer has not got.
    fn warn_of_losses(
        &self,
        first: u64,
        archived: Option<(u64, Positions)>,
        cursors: BTreeMap<String, u64>,
    ) {
        let missing = archived
            .map_or(0, |(archived, all)| Positions { end: first, ..all }.records_from(archived));
        match self.dry_run {
            _ if missing == 0 => {}
            true => note(format_args!(
                "warning: {missing} of these records are not archived; --consumed keeps them"
            )),
            false => note(format_args!("warning: {missing} trimmed records were not archived")),
        }
        let is_passed =
            |(cursor, position): &(String, u64)| *position < first && !is_archive_cursor(cursor);
        let (is, misses) = if self.dry_run { ("would be", "would miss") } else { ("is", "misses") };
        for (cursor, position) in cursors.into_iter().filter(is_passed) {
            note(format_args!(
                "warning: the log {is} trimmed past the cursor {cursor:?} at {position}, so its consumer \
                 {misses} the records before {first}"
            ));
        }
    }
}

impl Before {
    /// Warns if no record is meant to remain, as after a mistyped position or age.
    async fn warn_if_total(self, log: &Log, known: &LogMetadata) -> Result<(), Error> {
        let (first, last) = (known.first(), known.last().first);
        let before = match self {
            _ if first == last => return Ok(()),
            Self::Position(position) => position,
            Self::Age(age) => log.position_at(time_before(age)).await?,
        };
        if before < last {
            return Ok(());
        }
        let end = log.end().await?;
        if before >= end {
            let except = if last < end { " except those of its last segment" } else { "" };
            note(format_args!(
                "warning: log {} ends before position {end}, so this deletes all its records{except}",
                log.name()
            ));
        }
        Ok(())
    }
}
