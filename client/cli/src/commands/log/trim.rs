//! `inkfast log trim`.

use std::time::{Duration, SystemTime};

use inkfast::config::parse_duration;
use inkfast::{Client, Error, Log};
use inkfast_catalog::access::Right;
use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_protocol::log::LogMetadata;
use tokio::time::timeout;

use super::cursors::archived_before;
use crate::error::CommandError;
use crate::output::{note, print_line};

/// How long the warning waits for the end of the log.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// Which records to delete.
#[derive(Clone, Copy)]
pub(crate) enum Before {
    /// Those before this position.
    Position(u64),
    /// Those that are older than this.
    Age(Duration),
}

pub(super) fn parse_before(text: &str) -> Result<Before, String> {
    match text.parse() {
        Ok(position) => Ok(Before::Position(position)),
        Err(_) => parse_duration(text).map(Before::Age).map_err(|error| {
            format!("{error}; give a position such as 1000, or an age such as 7d")
        }),
    }
}

impl Before {
    /// Trims the log, and says what is left.
    pub(super) async fn trim(self, client: &Client, log: &Log) -> Result<(), CommandError> {
        let cursors = log.needing(&[Right::Delete], log.cursors()).await?;
        let known = client.catalog().log(log.name()).await?.map(|known| known.value);
        let archived = match &known {
            Some(known) => {
                archived_before(client, log.name(), known.id).await?.map(|it| it.max(known.first()))
            }
            None => None,
        };
        if let Some(known) = &known {
            // The trim does not need the bookies, or the permission to read.
            drop(timeout(END_TIMEOUT, self.warn_if_total(log, known)).await);
        }
        let first = match self {
            Self::Position(position) => log.trim(position).await?,
            Self::Age(age) => log.trim_older(time_before(age)).await?,
        };
        print_line(format_args!("log {} begins at position {first}", log.name()))?;
        if let Self::Position(before) = self
            && first < before
        {
            note(format_args!(
                "the records from position {first} are kept: their segment contains position \
                 {before}, or is the last one, which `inkfast log roll` ends"
            ));
        }
        if let Some(archived) = archived.filter(|archived| *archived < first) {
            note(format_args!("warning: {} trimmed positions were not archived", first - archived));
        }
        let is_passed =
            |(cursor, position): &(String, u64)| *position < first && !is_archive_cursor(cursor);
        for (cursor, position) in cursors.into_iter().filter(is_passed) {
            note(format_args!(
                "warning: the log is trimmed past the cursor {cursor:?} at {position}, so its consumer \
                 misses the records before {first}"
            ));
        }
        Ok(())
    }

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

fn time_before(age: Duration) -> SystemTime {
    SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH)
}
