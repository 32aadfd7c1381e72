//! The size and the writer of a log, as JSON and as text.

use std::cmp::Reverse;
use std::fmt;
use std::time::UNIX_EPOCH;

use inkfast::LogInfo;
use serde::Serialize;

use crate::output::{date, table};

/// The printed log. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct LogView {
    log: String,
    /// The first position that is left.
    first: u64,
    /// The position of the next record.
    next: u64,
    segments: usize,
    /// Segments whose ledgers were deleted, with all of their records.
    deleted_segments: usize,
    bytes: u64,
    epoch: u64,
    writer: String,
    /// The writer's announcement, such as its address.
    announcement: Option<String>,
    /// Whether the writer has neither closed the log nor lost it.
    open: bool,
    segment_created_at_ms: u64,
}

/// The order in which logs are listed.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum LogOrder {
    /// By name
    Name,
    /// Largest first
    Size,
    /// By the creation time of the last segment, newest first
    Time,
}

/// Returns logs as a table.
pub(super) fn log_table(logs: &[LogView]) -> String {
    let heads =
        ["FIRST", "NEXT", "SEGMENTS", "BYTES", "EPOCH", "LAST SEGMENT (UTC)", "WRITER", "LOG"];
    let row = |log: &LogView| {
        [
            log.first.to_string(),
            log.next.to_string(),
            log.segments.to_string(),
            log.bytes.to_string(),
            log.epoch.to_string(),
            date(log.segment_created_at_ms),
            log.writer.clone(),
            log.log.clone(),
        ]
    };
    table(heads, 5, &logs.iter().map(row).collect::<Vec<_>>())
}

impl LogView {
    pub(crate) fn new(name: &str, info: &LogInfo) -> Self {
        let created = info.segment_created_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            log: name.to_owned(),
            first: info.first,
            next: info.end,
            segments: info.segments,
            deleted_segments: info.deleted_segments,
            bytes: info.bytes,
            epoch: info.epoch,
            writer: info.writer.clone(),
            announcement: info.announcement.as_deref().map(printable),
            open: info.is_open,
            segment_created_at_ms: u64::try_from(created.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Returns the size of the log in one line.
    pub(super) fn summary(&self) -> String {
        let Self { log, first, next, .. } = self;
        format!("log {log}, positions {first} to {next}, {} records", next.saturating_sub(*first))
    }
}

impl LogOrder {
    /// Sorts logs, which are in the order of their names.
    pub(super) fn sort(self, logs: &mut [LogView]) {
        match self {
            Self::Name => {}
            Self::Size => logs.sort_by_key(|log| Reverse(log.bytes)),
            Self::Time => logs.sort_by_key(|log| Reverse(log.segment_created_at_ms)),
        }
    }
}

impl fmt::Display for LogView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "log       {}", self.log)?;
        writeln!(f, "first     {}", self.first)?;
        writeln!(f, "next      {}", self.next)?;
        let created = date(self.segment_created_at_ms);
        writeln!(f, "segments  {}, {} bytes", self.segments, self.bytes)?;
        writeln!(f, "          the last one was created {created} UTC")?;
        if self.deleted_segments > 0 {
            writeln!(
                f,
                "lost      the records of {} segments, whose ledgers were deleted",
                self.deleted_segments
            )?;
        }
        writeln!(f, "epoch     {}", self.epoch)?;
        let state = if self.open { "open" } else { "closed or fenced" };
        write!(f, "writer    {}, {state}", self.writer)?;
        match &self.announcement {
            Some(announcement) => write!(f, ", announces {announcement}"),
            None => Ok(()),
        }
    }
}

/// Returns text without control characters, which could change the terminal.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(char::is_control, "\u{fffd}")
}
