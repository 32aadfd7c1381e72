//! `inkfast log trim`.

use std::time::{Duration, SystemTime};

use inkfast::config::parse_duration;
use inkfast::{Client, Log};
use inkfast_catalog::access::Right;
use inkfast_catalog::cursors::is_archive_cursor;

use super::cursors::archived_before;
use crate::error::CommandError;
use crate::output::{note, print_line};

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
        let first = match self {
            Self::Position(position) => log.trim(position).await?,
            Self::Age(age) => {
                log.trim_older(SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH))
                    .await?
            }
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
}
