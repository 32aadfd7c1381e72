//! `inkfast log stats`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast::internal::Permissions;
use inkfast::{Client, Role};
use inkfast_catalog::access::Subject;
use inkfast_control::cluster_scan::{ClusterScan, LogStats, MetadataScan};
use serde::Serialize;
use tokio::time::sleep_until;

use super::selection::Filter;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, counted, note, table};
use crate::views::log::figure;
use crate::views::stats_order::StatsOrder;

#[derive(clap::Args)]
pub(crate) struct StatsArgs {
    /// Lists only the logs whose names contain this text
    #[arg(value_name = "TEXT", conflicts_with = "matching")]
    find: Option<String>,
    #[command(flatten)]
    filter: Filter,
    /// The sort order
    #[arg(long, value_enum, default_value_t = StatsOrder::Name)]
    sort: StatsOrder,
    /// The maximum number of logs to print
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<usize>,
    /// The time over which the rates are measured, from 1s to 1h
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_interval)]
    interval: Duration,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct StatsView<'a>(Vec<&'a LogStats>);

impl StatsArgs {
    /// Prints the sizes and rates of the matching logs that the client may read.
    pub(super) async fn run(
        self,
        client: &Client,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        let scan = scan(client, config, Some(self.interval)).await?;
        let name_part = self.find.unwrap_or_default();
        let names: Vec<_> = scan.logs.iter().map(|stats| stats.log.as_str()).collect();
        self.filter.warn_of_unmatched(&names);
        if name_part.contains('*') && !names.iter().any(|name| name.contains(&name_part)) {
            note(format_args!(
                "warning: no log's name contains {name_part:?}; pass a pattern with --matching"
            ));
        }

        let is_wanted = |name: &str| name.contains(&name_part) && self.filter.includes(name);
        let matching = scan.logs.iter().filter(|stats| is_wanted(&stats.log));
        let logs = readable(client, matching, |stats| &stats.log).await?;
        let logs = self.sort.page(logs, 0, self.limit.unwrap_or(usize::MAX));
        Ok(self.output.print(&StatsView(logs))?)
    }
}

/// Collects the figures of all logs. With an interval, does so twice, and derives the rates from the difference.
pub(super) async fn scan(
    client: &Client,
    config: Option<&Path>,
    interval: Option<Duration>,
) -> Result<ClusterScan, CommandError> {
    let is_admin = client.certificate_name().role == Role::Admin;
    let store = config::metastore(if is_admin { User::Admin } else { User::Client }, config)?;

    // A metadata scan has the health and the metadata. `complete` adds the sizes, and the rates since a previous scan.
    let first_scan = MetadataScan::read(client, &store).await?.complete(client, None).await?;
    let Some(interval) = interval else { return Ok(first_scan) };

    sleep_until(first_scan.taken_at + interval).await;
    let second_scan = MetadataScan::read(client, &store).await?;
    Ok(second_scan.complete(client, Some(Arc::new(first_scan))).await?)
}

/// Returns the items whose logs the client may read, and warns of the others.
///
/// The items come from scans, for which the metastore checks no permissions, so the command filters them itself.
pub(super) async fn readable<'a, T: 'a>(
    client: &Client,
    items: impl Iterator<Item = &'a T>,
    log_of: fn(&T) -> &String,
) -> Result<Vec<&'a T>, CommandError> {
    let permissions = Permissions::read(client).await?;
    permissions.check_may_list_logs()?;
    let may_read = |item: &&T| permissions.may_read(&Subject::Log(log_of(item).clone()));
    let (allowed, denied): (Vec<_>, Vec<_>) = items.partition(may_read);

    if !denied.is_empty() {
        let denied_logs: BTreeSet<_> = denied.into_iter().map(log_of).collect();
        let logs = counted(denied_logs.len(), "log");
        note(format_args!(
            "warning: {logs} omitted: client '{}' has no read permission",
            client.certificate_name().name
        ));
    }
    Ok(allowed)
}

impl fmt::Display for StatsView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = |rate: Option<f64>| match rate {
            Some(rate) => format!("{rate:.1}"),
            None => "?".to_owned(),
        };
        let row = |log: &&LogStats| {
            // A log without cursors has no lag, and shows "-". An unknown figure shows "?".
            let lag = if log.slowest_cursor.is_some() {
                figure(log.records_behind)
            } else {
                "-".to_owned()
            };
            [
                figure(log.records),
                figure(log.bytes),
                rate(log.records_per_second),
                rate(log.bytes_per_second),
                lag,
                describe_replicas(log).to_owned(),
                log.log.clone(),
            ]
        };

        let heads = ["RECORDS", "BYTES", "RECORDS/S", "BYTES/S", "LAG", "REPLICAS", "LOG"];
        let numeric_columns = 5;
        let rows: Vec<_> = self.0.iter().map(row).collect();
        f.write_str(&table(heads, numeric_columns, &rows))
    }
}

/// Returns a log's cell in the column REPLICAS. An unavailable segment is the worst state, and hides the others.
const fn describe_replicas(log: &LogStats) -> &'static str {
    let is_under_replicated = log.under_replicated_segments > 0;
    let is_misplaced = log.misplaced_segments > 0;
    if log.unavailable_segments > 0 {
        "unavailable"
    } else if is_under_replicated && is_misplaced {
        "under-replicated,misplaced"
    } else if is_under_replicated {
        "under-replicated"
    } else if is_misplaced {
        "misplaced"
    } else {
        "ok"
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(3600);
    let interval = parse_duration(text)?;
    if !allowed.contains(&interval) {
        return Err("specify an interval from 1s to 1h".to_owned());
    }
    Ok(interval)
}
