//! Lists of logs, the details of a log, and its records.

use std::time::{Duration, UNIX_EPOCH};

use clap::ValueEnum;
use inkfast::{Client, Error, SegmentInfo};
use inkfast_control::cluster_scan::LogStats;
use inkfast_control::health::Health;
use inkfast_control::writers::Writer;
use serde::Serialize;
use tokio::task::spawn_blocking;

use super::ledgers::missing_on;
use super::{Json, PAGE, Parameters, QueryError, invalid, json, scan};
use crate::monitor::Monitor;
use crate::output::to_unix_ms;
use crate::views::cursors::CursorsView;
use crate::views::ledger::LedgerView;
use crate::views::log::{END_TIMEOUT, LogView};
use crate::views::log_options::OptionsView;
use crate::views::record::RecordView;
use crate::views::stats_order::StatsOrder;
use crate::views::takeovers::TakeoversView;

/// How many segments of a log are shown, the newest ones.
const SEGMENTS_MAX: usize = 100;
/// The most bytes of a record that are shown.
const SHOWN_BYTES_MAX: usize = 4096;

#[derive(Serialize)]
struct LogsView<T> {
    /// How many logs match.
    count: usize,
    logs: Vec<T>,
}

#[derive(Serialize)]
struct LogDetails<'a> {
    /// Tells the log from a deleted one that had the same name.
    id: u64,
    log: LogView,
    /// From the last scan. Null if the log is newer.
    stats: Option<&'a LogStats>,
    options: OptionsView,
    cursors: CursorsView,
    takeovers: TakeoversView,
    /// How many segments are before those that are shown.
    earlier_segments: usize,
    segments: Vec<SegmentView<'a>>,
}

#[derive(Serialize)]
struct SegmentView<'a> {
    /// The position of its first record.
    first: u64,
    epoch: u64,
    created_at_ms: u64,
    /// Null if the ledger was deleted.
    ledger: Option<LedgerView<'a>>,
    /// The bookies whose replicas were unavailable or incomplete at the last check.
    missing_on: Vec<String>,
    misplaced: bool,
    /// Whether the writer was gone at the last scan, and the ledger is still not closed.
    abandoned: bool,
}

#[derive(Serialize)]
struct ShownRecord<'a> {
    #[serde(flatten)]
    record: RecordView<'a>,
    /// The size of the whole record.
    bytes: usize,
    truncated: bool,
}

/// Returns a page of the logs' figures from the last scan. The parameters `find` and `only` filter by a part of the
/// name and by the state of the replicas. `sort` is the order, and `from` the number of logs to skip.
pub(super) async fn stats(monitor: &Monitor, parameters: &Parameters) -> Json {
    let sort = parameters.text("sort").unwrap_or("name");
    let ignore_case = false;
    let orders = "consumer-lag, name, size, rate, lag or records-behind";
    let order = match sort {
        "consumer-lag" => StatsOrder::ConsumerLag,
        _ => StatsOrder::from_str(sort, ignore_case).map_err(|_| invalid("sort", sort, orders))?,
    };
    let is_wanted: fn(&LogStats) -> bool = match parameters.text("only").unwrap_or_default() {
        "" => |_| true,
        "under-replicated" => |log| log.under_replicated_segments > 0,
        "misplaced" => |log| log.misplaced_segments > 0,
        other => return Err(invalid("only", other, "under-replicated or misplaced")),
    };
    let name_part = parameters.text("find").unwrap_or_default().to_owned();
    let offset = parameters.from()?;
    let scan = scan(monitor)?;

    // Filtering and sorting 100,000 logs takes too long for the daemon's async worker threads.
    spawn_blocking(move || {
        let logs: Vec<_> = scan
            .logs
            .iter()
            .filter(|stats| is_wanted(stats) && stats.log.contains(&name_part))
            .collect();
        json(&LogsView { count: logs.len(), logs: order.page(logs, offset, PAGE) })
    })
    .await
    .map_err(|error| QueryError::Unavailable(error.to_string()))?
}

/// Describes the log in the parameter `name`. Its rates and the health of its replicas come from the monitor's last
/// scan, if there is one. The rest is read from the cluster now.
pub(super) async fn log(client: &Client, monitor: &Monitor, parameters: &Parameters) -> Json {
    let log = client.log(name(parameters)?);
    let metadata = client.catalog().log(log.name()).await?;
    let metadata = metadata.ok_or_else(|| Error::LogNotFound(log.name().to_owned()))?;
    let (view, segments, options) =
        tokio::try_join!(LogView::read(client, &log, END_TIMEOUT), log.segments(), log.options())?;
    let cursors = CursorsView::read(client, &log, view.positions.as_ref(), view.held_by()).await?;
    let scan = monitor.state().scan.clone();
    let health = monitor.state().health().cloned();

    // Only the newest segments are shown. The earlier ones are just counted.
    let earlier_segments = segments.len().saturating_sub(SEGMENTS_MAX);
    let shown = segments[earlier_segments..].iter();
    json(&LogDetails {
        id: metadata.value.id.get(),
        log: view,
        stats: scan.as_ref().and_then(|scan| scan.log(log.name())),
        options: OptionsView::new(
            &options,
            segments.last().and_then(|last| last.metadata.as_ref()),
        ),
        cursors,
        takeovers: TakeoversView::new(&segments),
        earlier_segments,
        segments: shown.map(|segment| SegmentView::new(segment, health.as_deref())).collect(),
    })
}

/// Returns up to `limit` records of the log `name`, from the position `from` or the time `time_ms` on.
pub(super) async fn records(client: &Client, parameters: &Parameters) -> Json {
    let log = client.log(name(parameters)?);
    let limit = parameters.get("limit", "a number of records")?.unwrap_or(PAGE).min(PAGE);
    let time_ms: Option<u64> = parameters.get("time_ms", "a Unix time in milliseconds")?;
    let first_position =
        match time_ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms))) {
            Some(time) => log.position_at(time).await?,
            None => parameters.from()?,
        };

    let mut records = log.read(first_position..first_position.saturating_add(limit as u64));
    let mut shown = Vec::new();
    while let Some(record) = records.next().await {
        let mut record = record?;
        let bytes = record.bytes.len();
        // Truncate text at a character boundary, so that it stays valid UTF-8.
        let text = std::str::from_utf8(&record.bytes);
        let shown_bytes_max =
            text.map_or(SHOWN_BYTES_MAX, |text| text.floor_char_boundary(SHOWN_BYTES_MAX));
        record.bytes.truncate(shown_bytes_max);
        let view = ShownRecord {
            record: RecordView::new(&record),
            bytes,
            truncated: bytes > shown_bytes_max,
        };
        shown.push(serde_json::to_value(view).unwrap_or_default());
    }
    json(&shown)
}

impl<'a> SegmentView<'a> {
    /// Describes a segment. Without a check of the cluster, no replica is reported as missing or misplaced.
    fn new(segment: &'a SegmentInfo, health: Option<&Health>) -> Self {
        let writer = health.and_then(|health| health.open.writer(segment.ledger));
        Self {
            first: segment.first,
            epoch: segment.epoch,
            created_at_ms: to_unix_ms(segment.created_at),
            ledger: segment.metadata.as_ref().map(LedgerView::new),
            missing_on: missing_on(segment.ledger, health),
            misplaced: health.is_some_and(|health| health.misplaced.contains_key(&segment.ledger)),
            abandoned: segment.end.is_none() && writer.is_some_and(Writer::is_gone),
        }
    }
}

fn name(parameters: &Parameters) -> Result<&str, QueryError> {
    let missing = || Error::Invalid("the parameter `name` is missing".to_owned()).into();
    parameters.text("name").ok_or_else(missing)
}
