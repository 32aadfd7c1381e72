//! The state of the whole cluster, and its history.

use std::collections::BTreeMap;
use std::time::SystemTime;

use inkfast::ledger::BookieId;
use inkfast_control::bookies::Bookie;
use inkfast_control::cluster_scan::Totals;
use inkfast_control::health::Health;
use serde::Serialize;

use super::{Json, Parameters, json};
use crate::monitor::Monitor;
use crate::monitor::events::Events;
use crate::monitor::loads::Rates;
use crate::monitor::tasks::TaskView;
use crate::output::{to_ms, to_unix_ms};
use crate::views::bookie::BookieView;
use crate::views::finding::FindingView;
use crate::views::metastore::StatusView;

#[derive(Serialize)]
struct Overview<'a> {
    now_ms: u64,
    /// Null before the first scan that succeeds.
    surveyed_at_ms: Option<u64>,
    /// When the health was last checked. In a large cluster, that happens more often than a scan.
    checked_at_ms: Option<u64>,
    check_interval_ms: u128,
    /// Whether the daemon also records while no page is open.
    continuous: bool,
    /// Why the last check has failed. Only the members and the loads are current then.
    error: Option<&'a str>,
    /// Why the latest scan has failed.
    scan_error: Option<&'a str>,
    findings: Vec<FindingView>,
    metastore: Option<StatusView>,
    /// The Raft entries that each member applies per second.
    member_loads: BTreeMap<String, f64>,
    /// The rack that each member has last reported to this daemon.
    member_racks: &'a BTreeMap<String, Option<String>>,
    bookies: Vec<BookieSummary>,
    totals: Option<&'a Totals>,
    /// How many logs have an unfinished restore from an archive.
    restoring_logs: usize,
    /// How many open ledgers have no writer.
    abandoned_ledgers: usize,
    /// How many open ledgers would have no ack quorum.
    unwritable_ledgers: usize,
    backups: Option<Backups>,
    tasks: Vec<TaskView>,
    events: &'a Events,
}

/// What protects the cluster against its loss.
#[derive(Serialize)]
struct Backups {
    archived_logs: usize,
    /// How many of them have records that are not archived.
    behind_logs: usize,
    archive_lag_ms: Option<u64>,
    backup_age_ms: Option<u64>,
}

#[derive(Serialize)]
struct BookieSummary {
    #[serde(flatten)]
    view: BookieView,
    down: bool,
    /// If a bookie is down but registered, it has only failed to respond.
    registered: bool,
    /// Whether the last request for its load has failed.
    unresponsive: bool,
    capacity_bytes: Option<u64>,
    /// The payload bytes of its replicas.
    stored_bytes: u64,
    load: Option<Rates>,
}

/// Describes the cluster as of the last successful check. If a later check has failed, the members and the findings
/// come from that failure instead.
pub(super) fn overview(monitor: &Monitor) -> Json {
    let state = monitor.state();
    let scan = state.scan.as_deref();
    let health = state.health();
    let members = match &state.failure {
        Some(failure) => failure.members.as_ref(),
        None => health.map(|health| &health.members),
    };
    let findings = match (&state.failure, health) {
        (None, Some(health)) => [&state.outages[..], &health.findings].concat(),
        // Without a current check, only the problems of the metastore's members can be known.
        (Some(_), _) | (None, None) => {
            members.map(|members| members.findings()).unwrap_or_default()
        }
    };

    let bookie_summary = |bookie: &Bookie| BookieSummary {
        view: BookieView::new(bookie),
        down: bookie.is_down(),
        registered: bookie.entry.is_running,
        unresponsive: state.loads.unresponsive.contains(&bookie.id),
        capacity_bytes: bookie.registration().map(|it| it.capacity_bytes),
        stored_bytes: scan.map_or(0, |scan| scan.totals.stored_bytes(bookie.id)),
        load: state.loads.bookies.get(&bookie.id).map(|load| load.rates),
    };

    json(&Overview {
        now_ms: to_unix_ms(SystemTime::now()),
        surveyed_at_ms: scan.map(|scan| scan.time_ms),
        checked_at_ms: state.checked.as_ref().map(|checked| checked.time_ms),
        check_interval_ms: monitor.check_interval(health.map(|health| &**health)).as_millis(),
        continuous: monitor.is_continuous(),
        error: state.failure.as_ref().map(|failure| failure.error.as_str()),
        scan_error: state.scan_error.as_deref(),
        findings: findings.iter().map(FindingView::new).collect(),
        metastore: members.map(StatusView::new),
        member_loads: state.member_loads.iter().map(|(id, load)| (id.to_string(), *load)).collect(),
        member_racks: &state.member_racks,
        bookies: health.into_iter().flat_map(|it| it.bookies.iter()).map(bookie_summary).collect(),
        totals: scan.map(|scan| &scan.totals),
        restoring_logs: health.map_or(0, |health| health.restoring_logs),
        abandoned_ledgers: health.map_or(0, |health| health.open.abandoned().count()),
        unwritable_ledgers: health.map_or(0, |health| health.unavailable.unwritable.len()),
        backups: health.map(|health| Backups::new(health)),
        tasks: state.tasks.views(),
        events: &state.events,
    })
}

/// Returns the points after `since_ms`, of the cluster or of `bookie`.
pub(super) fn history(monitor: &Monitor, parameters: &Parameters) -> Json {
    let since_ms = parameters.get("since_ms", "a Unix time in milliseconds")?.unwrap_or_default();
    let series = match parameters.get("bookie", "the id of a bookie")? {
        Some(bookie) => monitor.state().history.of_bookie(BookieId(bookie), since_ms),
        None => monitor.state().history.of_cluster(since_ms),
    };
    json(&series)
}

impl Backups {
    fn new(health: &Health) -> Self {
        Self {
            archived_logs: health.archived_logs.len(),
            behind_logs: health.archived_logs.iter().filter(|log| log.is_behind()).count(),
            archive_lag_ms: health.archive_lag.as_ref().map(|lag| to_ms(lag.age)),
            backup_age_ms: health.members.backup_age().map(to_ms),
        }
    }
}
