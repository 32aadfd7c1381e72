//! The size and the writer of a log, as JSON and as text.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::internal::Permissions;
use inkfast::{Client, Error, Log, LogInfo, Retention};
use inkfast_catalog::access::Subject;
use inkfast_control::listing::scan_logs;
use inkfast_protocol::log::Positions;
use inkfast_text::shell::CommandLine;
use serde::Serialize;
use tokio::time::timeout;

use super::policy::PolicyView;
use crate::output::{Format, date, table, to_unix_ms};

/// How many logs of a list are read at once.
const READS_MAX: usize = 16;
/// How long a list waits for one log.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a list or a page waits for the end of a log, before it shows the rest.
pub(crate) const END_TIMEOUT: Duration = Duration::from_secs(8);

/// The printed log. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct LogView {
    log: String,
    /// The first position that is left.
    first: u64,
    /// The position of the next record. Null if the bookies of the open segment cannot tell.
    next: Option<u64>,
    /// Whether records from `next` on may be confirmed, as after a crash of the writer.
    may_be_incomplete: bool,
    /// The number of records, without the positions of gaps. Null if `next` is.
    records: Option<u64>,
    gaps: Vec<GapView>,
    /// Whether the log or the metastore was restored, so that the next takeover leaves a gap.
    gap_at_takeover: bool,
    /// None if `next` is null.
    #[serde(skip)]
    pub(crate) positions: Option<Positions>,
    segments: usize,
    /// Segments whose ledgers were deleted, with all of their records.
    deleted_segments: usize,
    /// Null if `next` is.
    bytes: Option<u64>,
    epoch: u64,
    writer: String,
    /// The writer's announcement, such as its address.
    announcement: Option<String>,
    /// Whether the writer has neither closed the log nor lost it.
    open: bool,
    sealed: bool,
    /// Present until a restore from an archive has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    restore: Option<RestoreView>,
    segment_created_at_ms: u64,
    /// Null if the log keeps its records forever.
    retention: Option<PolicyView>,
    /// Why `next` and `bytes` are null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

/// Positions without records. The field names are part of the JSON output.
#[derive(Serialize)]
struct GapView {
    from: u64,
    /// The position at which the log continues.
    to: u64,
}

/// An unfinished restore. The field names are part of the JSON output.
#[derive(Serialize)]
struct RestoreView {
    copied: u64,
    records: u64,
    /// Whether takeovers fail.
    locked: bool,
}

/// A log in a list. The field names are part of the JSON output.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum ListedLog {
    Read(Box<LogView>),
    /// The caller has no permission, or the metadata cannot be read.
    Unreadable {
        log: String,
        error: String,
    },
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

/// Reads the wanted logs that the client may list, as far as a format shows them: a table has no announcements.
pub(crate) async fn all_logs(
    client: &Client,
    is_wanted: impl Fn(&str) -> bool,
    format: Format,
) -> Result<Vec<ListedLog>, Error> {
    client.catalog().check_not_rolled_back().await?;
    let permissions = Permissions::read(client).await?;
    permissions.check_may_list_logs()?;
    let mut logs = Vec::new();
    let mut to_read_individually = Vec::new();

    // One scan summarizes most logs. It has no `info` for those that need requests of their own, such as a log with a
    // retention policy. So the logs that it does summarize have no policy.
    let with_announcements = matches!(format, Format::Json);
    for (name, info) in scan_logs(client, with_announcements).await? {
        if !is_wanted(&name) || !permissions.may_list(&Subject::Log(name.clone())) {
            continue;
        }
        match info {
            Some(info) => logs.push(ListedLog::Read(Box::new(LogView::new(&name, &info, None)))),
            None => to_read_individually.push(name),
        }
    }

    logs.extend(read_logs(client, to_read_individually).await);
    logs.sort_by(|one, other| one.name().cmp(other.name()));
    Ok(logs)
}

/// Reads the logs with these names, except those that were deleted. One log never fails the list.
pub(crate) async fn read_logs(client: &Client, names: Vec<String>) -> Vec<ListedLog> {
    let read = |name: String| {
        let log = client.log(&name);
        async move {
            // The outer result is that of the timeout, and the inner one that of the read.
            let error = match timeout(READ_TIMEOUT, LogView::read(client, &log, END_TIMEOUT)).await
            {
                Ok(Ok(view)) => return Some(ListedLog::Read(Box::new(view))),
                Ok(Err(Error::LogNotFound(_) | Error::LogDeleted(_))) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => {
                    format!("timed out after {READ_TIMEOUT:?}; `inkfast log show` has the cause")
                }
            };
            Some(ListedLog::Unreadable { log: name, error })
        }
    };

    let logs: Vec<_> = stream::iter(names).map(read).buffered(READS_MAX).collect().await;
    logs.into_iter().flatten().collect()
}

/// Returns logs as a table. It has the columns for retention only if a log has a policy.
pub(crate) fn log_table(logs: &[ListedLog]) -> String {
    let heads = [
        "FIRST",
        "NEXT",
        "SEGMENTS",
        "BYTES",
        "EPOCH",
        "LAST SEGMENT (UTC)",
        "WRITER",
        "RETENTION",
        "HELD BY",
        "LOG",
    ];
    let numeric_columns = 5;
    let rows = logs.iter().map(ListedLog::row);

    if logs.iter().filter_map(ListedLog::view).any(|log| log.retention.is_some()) {
        return table(heads, numeric_columns, &rows.collect::<Vec<_>>());
    }
    table(
        without_retention(heads),
        numeric_columns,
        &rows.map(without_retention).collect::<Vec<_>>(),
    )
}

fn without_retention<T>(row: [T; 10]) -> [T; 8] {
    let [first, next, segments, bytes, epoch, created, writer, _, _, log] = row;
    [first, next, segments, bytes, epoch, created, writer, log]
}

impl ListedLog {
    /// Returns why some or all figures are unknown.
    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            Self::Read(view) => view.error.as_deref(),
            Self::Unreadable { error, .. } => Some(error),
        }
    }

    pub(crate) fn may_be_incomplete(&self) -> bool {
        self.view().is_some_and(|view| view.may_be_incomplete)
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Read(view) => &view.log,
            Self::Unreadable { log, .. } => log,
        }
    }

    const fn view(&self) -> Option<&LogView> {
        match self {
            Self::Read(view) => Some(view),
            Self::Unreadable { .. } => None,
        }
    }

    fn row(&self) -> [String; 10] {
        let log = match self {
            Self::Read(log) => log,
            Self::Unreadable { log, .. } => {
                return ["?", "?", "?", "?", "?", "?", "?", "?", "?", log].map(str::to_owned);
            }
        };
        [
            log.first.to_string(),
            figure(log.next),
            log.segments.to_string(),
            figure(log.bytes),
            log.epoch.to_string(),
            date(log.segment_created_at_ms),
            if log.restore.is_some() { "(restoring)".to_owned() } else { log.writer.clone() },
            log.retention.as_ref().map_or_else(|| "-".to_owned(), PolicyView::limits),
            log.held_by().unwrap_or("-").to_owned(),
            log.log.clone(),
        ]
    }
}

impl LogView {
    /// Returns the cursor that keeps the retention policy from deleting records.
    pub(crate) fn held_by(&self) -> Option<&str> {
        self.retention.as_ref()?.held_by.as_deref()
    }

    /// Reads a log. Its end and its size stay unknown if the bookies fail, or do not respond in time.
    pub(crate) async fn read(
        client: &Client,
        log: &Log,
        end_timeout: Duration,
    ) -> Result<Self, Error> {
        let (info, retention) = tokio::join!(timeout(end_timeout, log.info()), log.retention());
        let retention = retention?;
        let policy = if retention == Retention::default() {
            None
        } else {
            let status = log.retention_status(retention).await?;
            let is_paused = client.catalog().is_retention_paused().await?;
            PolicyView::new(&status, is_paused)
        };

        // The outer result is that of the timeout. Only a failure of the bookies continues below.
        let error = match info {
            Ok(Err(error @ (Error::NotEnoughBookies(_) | Error::Unreadable { .. }))) => {
                error.to_string()
            }
            Ok(Err(error)) => return Err(error),
            Ok(Ok(info)) => return Ok(Self::new(log.name(), &info, policy)),
            Err(_) => format!("the bookies have not reported the end within {end_timeout:?}"),
        };

        // The metadata counts an open segment as empty, so the figures that depend on that segment are left out.
        let from_metadata = Self::new(log.name(), &log.info_of_metadata().await?, policy);
        Ok(Self {
            next: None,
            records: None,
            positions: None,
            bytes: None,
            error: Some(error),
            ..from_metadata
        })
    }

    fn new(name: &str, info: &LogInfo, retention: Option<PolicyView>) -> Self {
        Self {
            log: name.to_owned(),
            first: info.first,
            next: Some(info.end),
            may_be_incomplete: info.may_be_incomplete,
            records: Some(info.records()),
            gaps: info.gaps().iter().map(|gap| GapView { from: gap.start, to: gap.end }).collect(),
            gap_at_takeover: info.is_restored,
            positions: Some(info.positions.clone()),
            segments: info.segments,
            deleted_segments: info.deleted_segments,
            bytes: Some(info.bytes),
            epoch: info.epoch,
            writer: info.writer.clone(),
            announcement: info.announcement.as_deref().map(printable),
            open: info.is_open,
            sealed: info.is_sealed,
            restore: info.restoring.map(|(state, copied)| RestoreView {
                copied,
                records: state.records,
                locked: state.is_locked,
            }),
            segment_created_at_ms: to_unix_ms(info.segment_created_at),
            retention,
            error: None,
        }
    }
}

impl LogOrder {
    /// Sorts logs, which are in the order of their names.
    pub(crate) fn sort(self, logs: &mut [ListedLog]) {
        match self {
            Self::Name => {}
            Self::Size => logs.sort_by_key(|log| Reverse(log.view().and_then(|log| log.bytes))),
            Self::Time => {
                logs.sort_by_key(|log| Reverse(log.view().map(|log| log.segment_created_at_ms)))
            }
        }
    }
}

impl fmt::Display for LogView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "log       {}", self.log)?;
        writeln!(f, "first     {}", self.first)?;
        let sealed = if self.sealed { ", sealed" } else { "" };
        writeln!(f, "next      {}{sealed}", figure(self.next))?;
        if self.may_be_incomplete {
            let advice = log_recovery_advice(&self.log);
            writeln!(f, "          later records may be confirmed: {advice}")?;
        }
        writeln!(f, "records   {}", figure(self.records))?;
        for GapView { from, to } in &self.gaps {
            writeln!(f, "gap       from position {from}; the log continues at {to}")?;
        }

        // The line of an unfinished restore says itself what a takeover does.
        if self.gap_at_takeover && self.restore.is_none() {
            writeln!(
                f,
                "restored  the next takeover leaves a gap, and retention waits until then"
            )?;
        }
        if let Some(RestoreView { copied, records, locked }) = self.restore {
            let takeover =
                if locked { "fails until it has finished" } else { "ends it, and leaves a gap" };
            writeln!(
                f,
                "restore   unfinished, {copied} of {records} records; a takeover {takeover}"
            )?;
        }

        let created = date(self.segment_created_at_ms);
        writeln!(f, "segments  {}, {} bytes", self.segments, figure(self.bytes))?;
        writeln!(f, "          the last one was created {created} UTC")?;
        if self.deleted_segments > 0 {
            let lost = self.deleted_segments;
            writeln!(f, "lost      the records of {lost} segments, whose ledgers were deleted")?;
        }

        match &self.retention {
            Some(policy) => writeln!(f, "retention {policy}")?,
            None => writeln!(f, "retention forever")?,
        }
        for obstacle in self.retention.iter().flat_map(PolicyView::obstacles) {
            writeln!(f, "          {obstacle}")?;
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

pub(crate) fn figure(known: Option<u64>) -> String {
    known.map_or_else(|| "?".to_owned(), |figure| figure.to_string())
}

/// Returns text without control characters, which could change the terminal.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(char::is_control, "\u{fffd}")
}

/// Says how to get the last records of a log whose end is in doubt.
pub(crate) fn log_recovery_advice(log: &str) -> String {
    let command = CommandLine::new("log roll").arg(log);
    format!("if the writer has crashed, the next takeover or `{command}` recovers them")
}
