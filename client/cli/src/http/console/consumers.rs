//! The cursors of all logs, singly and grouped by their names.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_control::cluster_scan::CursorStats;
use serde::Serialize;
use tokio::task::spawn_blocking;

use super::{Json, PAGE, Parameters, QueryError, json, scan};
use crate::monitor::Monitor;

#[derive(Serialize)]
struct CursorsPage<'a> {
    /// How many cursors match.
    count: usize,
    cursors: Vec<&'a CursorStats>,
}

#[derive(Serialize)]
struct ConsumersPage<'a> {
    /// How many consumers match, without the archivers.
    count: usize,
    consumers: Vec<Consumer<'a>>,
    /// These are the same on each page.
    archivers: Vec<Consumer<'a>>,
}

/// The cursors that have the same name.
#[derive(Serialize)]
struct Consumer<'a> {
    cursor: &'a str,
    logs: usize,
    /// The log with the largest lag.
    slowest_log: &'a str,
    /// The sum over the logs. Null if the end of one is unknown.
    records_behind: Option<u64>,
    /// How many records were trimmed before the cursors have passed them. Null if that is unknown for one.
    missed: Option<u64>,
}

/// Returns a page of the cursors whose names or logs contain the parameter `find`, after skipping `from` of them. The
/// parameter `cursor` selects one name. The scan has already sorted them, with the largest lag first.
pub(super) async fn cursors(monitor: &Monitor, parameters: &Parameters) -> Json {
    let name = parameters.text("cursor").map(str::to_owned);
    let offset = parameters.from()?;
    search(monitor, parameters, move |mut cursors| {
        if let Some(name) = name {
            cursors.retain(|stats| stats.cursor == name);
        }
        json(&CursorsPage { count: cursors.len(), cursors: page(cursors, offset) })
    })
    .await
}

/// Groups the cursors that match the parameter `find`, and returns a page of the groups, after skipping `from` of them.
pub(super) async fn grouped(monitor: &Monitor, parameters: &Parameters) -> Json {
    let offset = parameters.from()?;
    search(monitor, parameters, move |cursors| {
        let (archivers, consumers): (Vec<_>, Vec<_>) =
            group(&cursors).into_iter().partition(|consumer| is_archive_cursor(consumer.cursor));
        json(&ConsumersPage {
            count: consumers.len(),
            consumers: page(consumers, offset),
            archivers: page(archivers, 0),
        })
    })
    .await
}

/// Calls `respond` with the cursors whose names or logs contain the parameter `find`.
async fn search(
    monitor: &Monitor,
    parameters: &Parameters,
    respond: impl FnOnce(Vec<&CursorStats>) -> Json + Send + 'static,
) -> Json {
    let name_part = parameters.text("find").unwrap_or_default().to_owned();
    let scan = scan(monitor)?;

    // Searching many cursors would block one of the daemon's async worker threads.
    spawn_blocking(move || {
        let matching = scan
            .cursors
            .iter()
            .filter(|stats| stats.log.contains(&name_part) || stats.cursor.contains(&name_part));
        respond(matching.collect())
    })
    .await
    .map_err(|error| QueryError::Unavailable(error.to_string()))?
}

/// Groups cursors by name. Both they and the groups have the largest lag first.
fn group<'a>(cursors: &[&'a CursorStats]) -> Vec<Consumer<'a>> {
    let mut by_name = BTreeMap::new();
    for stats in cursors {
        let consumer = by_name.entry(&stats.cursor).or_insert_with(|| Consumer {
            cursor: &stats.cursor,
            logs: 0,
            slowest_log: &stats.log,
            records_behind: Some(0),
            missed: Some(0),
        });
        consumer.logs += 1;
        let add = |sum: Option<u64>, records: Option<u64>| Some(sum?.saturating_add(records?));
        consumer.missed = add(consumer.missed, stats.missed);
        consumer.records_behind = add(consumer.records_behind, stats.records_behind);
    }

    let mut consumers: Vec<_> = by_name.into_values().collect();
    consumers.sort_by_key(|consumer| Reverse(consumer.records_behind));
    consumers
}

fn page<T>(rows: Vec<T>, offset: usize) -> Vec<T> {
    rows.into_iter().skip(offset).take(PAGE).collect()
}
