//! The state of the whole cluster, and its history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use inkfast::{BookieId, LedgerId};
use inkfast_control::health::{Bookie, Finding, Severity};
use inkfast_control::survey::{Survey, Totals};
use serde::Serialize;

use super::{Json, Parameters, json};
use crate::commands::bookie::view::BookieView;
use crate::commands::metastore::StatusView;
use crate::http::monitor::Monitor;
use crate::http::monitor::events::Events;
use crate::http::monitor::loads::Rates;
use crate::http::monitor::tasks::TaskView;
use crate::output::to_unix_ms;

#[derive(Serialize)]
struct Overview<'a> {
    now_ms: u64,
    /// Null before the first survey that succeeds.
    surveyed_at_ms: Option<u64>,
    survey_interval_ms: u128,
    /// Whether the daemon also records while no page is open.
    continuous: bool,
    /// Why the last survey has failed. Only the members and the loads are current then.
    error: Option<&'a str>,
    findings: Vec<FindingView>,
    metastore: Option<StatusView>,
    /// The Raft entries that each member applies per second.
    member_loads: BTreeMap<String, f64>,
    bookies: Vec<BookieSummary>,
    totals: Option<&'a Totals>,
    tasks: Vec<TaskView>,
    events: &'a Events,
}

#[derive(Serialize)]
struct FindingView {
    /// `unhealthy` or `warning`.
    severity: &'static str,
    text: String,
    /// The logs that the text names.
    logs: BTreeSet<String>,
}

#[derive(Serialize)]
struct BookieSummary {
    #[serde(flatten)]
    view: BookieView,
    down: bool,
    /// Whether the last request for its load has failed.
    unresponsive: bool,
    capacity_bytes: Option<u64>,
    /// The payload bytes of its replicas.
    stored_bytes: u64,
    load: Option<Rates>,
}

pub(super) fn overview(monitor: &Monitor) -> Json {
    let state = monitor.state();
    let survey = state.survey.as_deref();
    let members = match &state.failure {
        Some(failure) => failure.members.as_ref(),
        None => survey.map(|survey| &survey.health.members),
    };
    let findings = match (&state.failure, survey) {
        (None, Some(survey)) => survey.health.findings.clone(),
        _ => members.map(|members| members.findings()).unwrap_or_default(),
    };
    let summary = |bookie: &Bookie| BookieSummary {
        view: BookieView::new(bookie),
        down: bookie.is_down(),
        unresponsive: state.loads.unresponsive.contains(&bookie.id),
        capacity_bytes: bookie.replicas.registration.as_ref().map(|it| it.capacity_bytes),
        stored_bytes: survey.map_or(0, |survey| survey.totals.stored_bytes(bookie.id)),
        load: state.loads.bookies.get(&bookie.id).map(|load| load.rates),
    };
    json(&Overview {
        now_ms: to_unix_ms(SystemTime::now()),
        surveyed_at_ms: survey.map(|survey| survey.time_ms),
        survey_interval_ms: monitor.survey_interval(survey).as_millis(),
        continuous: monitor.is_continuous(),
        error: state.failure.as_ref().map(|failure| failure.error.as_str()),
        findings: findings.into_iter().map(|it| FindingView::new(it, survey)).collect(),
        metastore: members.map(StatusView::new),
        member_loads: state.member_loads.iter().map(|(id, load)| (id.to_string(), *load)).collect(),
        bookies: survey.into_iter().flat_map(expected_bookies).map(summary).collect(),
        totals: survey.map(|survey| &survey.totals),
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

/// Returns all bookies, except those that are down, have no ledgers, and have a successor at their address.
fn expected_bookies(survey: &Survey) -> impl Iterator<Item = &Bookie> {
    let bookies = &survey.health.bookies;
    bookies.0.iter().filter(|bookie| {
        let at_address = |it: &&Bookie| it.place.addresses == bookie.place.addresses;
        let mut in_use = bookies.in_use().filter(at_address).peekable();
        in_use.peek().is_none() || in_use.any(|it| it.id == bookie.id)
    })
}

impl FindingView {
    fn new(Finding { severity, text }: Finding, survey: Option<&Survey>) -> Self {
        // A finding names a log as `ledger ID of log NAME`, or begins with `log NAME has`.
        let of_ledger = |rest: &str| {
            let id = LedgerId::new(rest.split_once(" of log ")?.0.parse().ok()?)?;
            survey?.ledgers.get(&id)?.log.as_deref().map(str::to_owned)
        };
        let mut logs: BTreeSet<_> = text.split("ledger ").filter_map(of_ledger).collect();
        if let Some((rest, survey)) = text.strip_prefix("log ").zip(survey) {
            let named = rest.match_indices(" has ").filter_map(|(end, _)| survey.log(&rest[..end]));
            logs.extend(named.map(|it| it.log.clone()));
        }
        let severity = if severity == Severity::Unhealthy { "unhealthy" } else { "warning" };
        Self { severity, text, logs }
    }
}
