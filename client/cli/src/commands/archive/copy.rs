//! `inkfast archive copy`: the archiver.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast::{Client, Config};
use inkfast_archive::internal::is_gap;
use inkfast_archive::internal::{Archiver, Copied, Pass, Pattern};
use inkfast_disk::parse_bytes;
use inkfast_text::shell::CommandLine;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use super::UrlArg;
use crate::commands::checkup::fail_with;
use crate::commands::start::{StopSignals, print_ready, when_certificate_is_valid};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::http::{Exposure, Hosts, HttpConfig, HttpServer};
use crate::output::{Output, Progress, counted, note, records};

/// The longest wait after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A lower rate was probably meant in MiB, which is the unit of `bookie repairs --rate`.
const RATE_LOW: u64 = 64 << 10;
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    archive: UrlArg,
    /// The logs: a name, or a prefix and * in quotes, such as 'orders-*' or '*'
    #[arg(value_name = "PATTERN", required = true)]
    patterns: Vec<Pattern>,
    /// Starts a pass at this interval, such as 5m, until SIGTERM or Ctrl-C [default: a single pass]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    pub(super) every: Option<Duration>,
    /// The bytes per second to read from the bookies at most; 0 for no limit
    #[arg(long, value_name = "BYTES", default_value = "32MiB", value_parser = parse_bytes)]
    rate: u64,
    /// Serves /metrics, /healthz and /readyz at this address
    #[arg(long, value_name = "HOST:PORT", requires = "every")]
    http: Option<String>,
    #[command(flatten)]
    output: Output,
}

/// The result of a single pass. The field names are part of the JSON output.
#[derive(Default, Serialize)]
struct PassView {
    /// The logs that match.
    logs: usize,
    objects: usize,
    records: u64,
    /// The size of their payloads.
    bytes: u64,
    /// The positions that the logs no longer had.
    skipped: Vec<Skipped>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
struct Skipped {
    log: String,
    from: u64,
    to: u64,
}

#[derive(Serialize)]
struct Failed {
    log: String,
    error: String,
}

/// What the gauges of a daemon report.
#[derive(Clone, Copy)]
struct PassState {
    /// The start of the last complete pass, or of the daemon if there was none.
    complete_pass_began: Instant,
    /// The number of logs in the last pass.
    logs: usize,
    failed_logs: usize,
}

impl CopyArgs {
    /// Runs a single pass over the logs. With `--every`, runs as a daemon that repeats passes until it is stopped.
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let archive = self.archive.open()?;
        // A rate of 0 means no limit, and needs no warning.
        if (1..RATE_LOW).contains(&self.rate) {
            note(format_args!(
                "warning: --rate is {0} bytes per second, so an object can take hours; for MiB, write {0}MiB",
                self.rate
            ));
        }
        warn_of_wildcards(&self.patterns);

        // Only a client owns cursors, so the command never falls back to the admin's certificate.
        let load = || config::required(User::Client, config);
        let mut signals = None;
        let config = match load() {
            Err(_) if self.every.is_some() => {
                when_certificate_is_valid(signals.insert(StopSignals::new()?), load).await?
            }
            loaded => loaded?,
        };
        let http = match self.http {
            Some(address) => {
                let http_config =
                    HttpConfig { address, hosts: Hosts::new(&[])?, exposure: Exposure::default() };
                Some(HttpServer::start(http_config).await?)
            }
            None => None,
        };

        // Reading the id fails early if there is no archive at the URL.
        archive.id().await?;
        // A daemon does not wait for a failing bucket. It continues with the other logs, and retries in its next pass.
        let archive =
            if self.every.is_some() { self.archive.open_without_patience()? } else { archive };
        let identity = config.identity.clone();
        let client = Client::connect(config.clone()).await?;
        let cluster = client.cluster_id();
        let archiver = Archiver::new(client, archive.clone(), self.patterns, self.rate)?;
        let Some(interval) = self.every else { return run_once(&archiver, &self.output).await };

        let mut signals = signals.map_or_else(StopSignals::new, Ok)?;
        let address =
            http.as_ref().map(|http| format!(" http={}", http.address())).unwrap_or_default();
        if let Some(http) = &http {
            http.on_client_ready(identity.clone());
        }
        print_ready(format_args!(
            "ready archiver client={} archive={archive}{address}",
            identity.name().name
        ))?;

        // A failed pass is retried, unless the cluster was replaced by another one.
        tokio::select! {
            failed = run_passes(&archiver, interval, async || check_cluster(&config, cluster).await) => Err(failed),
            () = signals.received() => Ok(()),
        }
    }
}

/// Warns of each pattern that looks like a glob, because only a trailing `*` is a wildcard.
pub(crate) fn warn_of_wildcards(patterns: &[Pattern]) {
    for pattern in patterns.iter().map(ToString::to_string) {
        let literal_part = pattern.strip_suffix('*').unwrap_or(&pattern);
        if literal_part.contains(['*', '?', '[']) {
            note(format_args!(
                "warning: the pattern {pattern:?} is taken literally: a * counts only at the end, and other \
                 wildcards do not exist"
            ));
        }
    }
}

/// Fails if the configured metastore now belongs to another cluster than `original_id`, because the archiver's client
/// cannot switch clusters. Succeeds if either id is unknown.
async fn check_cluster(config: &Config, original_id: Option<Uuid>) -> Result<(), CommandError> {
    // A failed connection is no evidence of another cluster.
    let Ok(client) = Client::connect(config.clone()).await else { return Ok(()) };
    let current_id = client.cluster_id();
    client.close().await;

    match (original_id, current_id) {
        (Some(original_id), Some(current_id)) if original_id != current_id => {
            Err(CommandError::Failed(format!(
                "the cluster {original_id} was replaced by the cluster {current_id}: restart the archiver to \
                 archive the new one"
            )))
        }
        _ => Ok(()),
    }
}

/// Runs a single pass, and prints its result. Fails if it has left any record out, or if a pattern matches no log.
async fn run_once(archiver: &Archiver, output: &Output) -> Result<(), CommandError> {
    let view = Mutex::new(PassView::default());
    let progress = Progress::bar("copying logs");
    let on_event = |event: Copied<'_>| match event {
        Copied::Logs { done, total } => progress.set(done, total),
        Copied::Object { records, bytes } => {
            let mut view = view.lock();
            view.objects += 1;
            view.records += records;
            view.bytes += bytes;
            progress.describe(format!("copying logs, {} MiB so far", view.bytes >> 20));
        }
        Copied::Skipped(log, positions) => {
            let Range { start: from, end: to } = positions;
            view.lock().skipped.push(Skipped { log: log.to_owned(), from, to });
        }
    };

    let deadline = None;
    let Pass { logs, unmatched, failed, unconfirmed, restoring, .. } =
        archiver.pass(deadline, &on_event).await?;
    drop(progress);

    let view = view.into_inner();
    let mut problems: Vec<_> =
        failed.iter().map(|(log, error)| format!("cannot archive log {log}: {error}")).collect();
    for Skipped { log, from, to } in &view.skipped {
        let text = format!(
            "log {log} no longer has the positions from {from} and before {to}, so they are skipped"
        );
        // An archive that begins after a trim has no hole, and the gap after a restore has never had records.
        if *from == 0 || is_gap(&(*from..*to)) {
            note(format_args!("warning: {text}"));
        } else {
            problems.push(text);
        }
    }
    problems.extend(
        restoring.iter().map(|log| format!("log {log} is left out until its restore has ended")),
    );
    problems.extend(unconfirmed.iter().map(|log| {
        format!(
            "the bookies have further records of log {log}, probably of a writer that has crashed; they are copied \
             after `{command}` or the next takeover",
            command = CommandLine::new("log roll").arg(log)
        )
    }));
    problems.extend(unmatched.iter().map(|pattern| {
        format!("no log matches {pattern:?}; `inkfast log list` shows the existing logs")
    }));

    let failed =
        failed.into_iter().map(|(log, error)| Failed { log, error: error.to_string() }).collect();
    output.print(&PassView { logs, failed, ..view })?;
    fail_with(problems)
}

/// Starts a pass over all logs at each `interval`, or sooner after a failure, and exports the metrics. If a pass fails
/// as a whole, `may_retry` decides whether to continue: its error is the only way in which this function returns.
pub(crate) async fn run_passes(
    archiver: &Archiver,
    interval: Duration,
    may_retry: impl AsyncFn() -> Result<(), CommandError>,
) -> CommandError {
    describe_metrics();
    let state =
        Mutex::new(PassState { complete_pass_began: Instant::now(), logs: 0, failed_logs: 0 });
    let publish_gauges = async {
        loop {
            let PassState { complete_pass_began, logs, failed_logs } = *state.lock();
            gauge!("inkfast_archiver_pass_age_seconds")
                .set(complete_pass_began.elapsed().as_secs_f64());
            gauge!("inkfast_archiver_interval_seconds").set(interval.as_secs_f64());
            gauge!("inkfast_archiver_logs").set(logs as f64);
            gauge!("inkfast_archiver_failed_logs").set(failed_logs as f64);
            sleep(PUBLISH_INTERVAL).await;
        }
    };

    let repeat_passes = async {
        // The findings of the previous pass, which are not logged again.
        let mut previous_unmatched = Vec::new();
        let mut previous_unconfirmed = BTreeSet::new();
        loop {
            let began = Instant::now();
            // A pass that reaches its deadline leaves the remaining records to the next one.
            let deadline = began + interval;
            let next_pass_after = match archiver.pass(Some(deadline), &record_event).await {
                Ok(pass) => {
                    for (log, error) in &pass.failed {
                        tracing::warn!(log, %error, "cannot archive a log, retrying later");
                    }
                    for pattern in
                        pass.unmatched.iter().filter(|it| !previous_unmatched.contains(*it))
                    {
                        tracing::warn!(pattern, "no log matches a pattern");
                    }
                    for log in pass.unconfirmed.difference(&previous_unconfirmed) {
                        tracing::warn!(
                            log,
                            "last records not archived until `log roll` or a takeover confirms them"
                        );
                    }

                    let mut state = state.lock();
                    if !pass.is_unfinished {
                        state.complete_pass_began = began;
                    }
                    state.logs = pass.logs;
                    state.failed_logs = pass.failed.len();
                    previous_unmatched = pass.unmatched;
                    previous_unconfirmed = pass.unconfirmed;
                    if pass.failed.is_empty() { interval } else { interval.min(RETRY_INTERVAL) }
                }
                Err(error) => {
                    if let Err(permanent) = may_retry().await {
                        return permanent;
                    }
                    tracing::warn!(%error, "cannot archive any log, retrying later");
                    state.lock().logs = 0;
                    interval.min(RETRY_INTERVAL)
                }
            };
            sleep_until(began + next_pass_after).await;
        }
    };
    tokio::select! {
        never = publish_gauges => never,
        failed = repeat_passes => failed,
    }
}

/// Adds an event of a pass to the metrics, and logs skipped positions.
fn record_event(event: Copied<'_>) {
    match event {
        // This event only serves the progress bar of a single pass.
        Copied::Logs { .. } => {}
        Copied::Object { records, bytes } => {
            counter!("inkfast_archiver_records_total").increment(records);
            counter!("inkfast_archiver_bytes_total").increment(bytes);
        }
        Copied::Skipped(log, positions) => {
            let from = positions.start;
            let to = positions.end;
            tracing::warn!(log, from, to, "positions skipped, because the log no longer has them");
            counter!("inkfast_archiver_skipped_positions_total").increment(to - from);
        }
    }
}

fn describe_metrics() {
    describe_gauge!(
        "inkfast_archiver_pass_age_seconds",
        "Time since the start of the last pass that has reached the end of all logs except failed ones, or of the process"
    );
    describe_gauge!("inkfast_archiver_interval_seconds", "The archiver's --every");
    describe_gauge!(
        "inkfast_archiver_logs",
        "Logs that have matched a pattern in the last pass; 0 if it has failed as a whole"
    );
    describe_gauge!("inkfast_archiver_failed_logs", "Logs that have failed in the last pass");
    describe_counter!("inkfast_archiver_records_total", "Records copied to the archive");
    describe_counter!("inkfast_archiver_bytes_total", "Payload bytes copied, before compression");
    describe_counter!(
        "inkfast_archiver_skipped_positions_total",
        "Positions that a log no longer had when the archiver reached them"
    );

    // Export the counters before their first event.
    record_event(Copied::Object { records: 0, bytes: 0 });
    counter!("inkfast_archiver_skipped_positions_total").increment(0);
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(7 * 86_400);
    let interval = parse_duration(text)?;
    if !allowed.contains(&interval) {
        return Err("specify an interval from 100ms to 7d".to_owned());
    }
    Ok(interval)
}

impl fmt::Display for PassView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let logs = counted(self.logs - self.failed.len(), "log");
        let records = records(self.records);
        let objects = counted(self.objects, "object");
        write!(f, "{logs} archived: copied {records}, {} bytes, in {objects}", self.bytes)
    }
}
