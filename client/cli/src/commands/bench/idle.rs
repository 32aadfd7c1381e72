//! `inkfast bench idle`: measures what many open logs cost a client while nothing is appended.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::stream::{StreamExt, TryStreamExt, iter};
use inkfast::{Client, Error, Log};
use inkfast_testing::BOOKIES_DEFAULT;
use serde::Serialize;
use tokio::time::sleep;
use uuid::Uuid;

use super::cleanup::with_logs;
use super::{check_range, cpu_time, with_client};
use crate::error::CommandError;
use crate::output::{Output, note};

/// The maximum number of logs.
const LOGS_MAX: usize = 1_000_000;
/// How many logs are opened or closed at once.
const CONCURRENT_LOGS: usize = 512;
const ANNOUNCEMENT: &str = "10.0.0.1:8080";

#[derive(clap::Args)]
pub(crate) struct IdleArgs {
    /// The number of logs to create; they are deleted afterwards
    #[arg(long, value_name = "N", default_value_t = 1000)]
    logs: usize,
    /// How long the writers stay idle, in seconds
    #[arg(long, value_name = "N", default_value_t = 10,
        value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Announces each writer, as the leaders of a service do
    #[arg(long)]
    announce: bool,
    /// Campaigns for the logs bench-NAME-0 and so on. Once they are idle, start a second process
    /// with the same NAME as the standby, and end the first with kill -9
    #[arg(long, value_name = "NAME", conflicts_with = "announce")]
    pub(super) campaign: Option<String>,
    #[command(flatten)]
    output: Output,
}

/// The printed result. The field names are part of the JSON output.
#[derive(Serialize)]
struct IdleReport {
    /// The rate at which logs were created and received their first record.
    opened_per_second: f64,
    /// The CPU usage of this process while the writers were idle; 100 is one core.
    cpu_percent: f64,
}

impl IdleArgs {
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        check_range("logs", self.logs, 1..=LOGS_MAX)?;

        let measure_with_new_logs = async |client: &Client| {
            // A leader and its standby must campaign for the same logs, so `--campaign NAME` gives both the same log
            // names. Any other run gets unique names.
            let run_name = self.campaign.clone().unwrap_or_else(|| Uuid::new_v4().to_string());
            let names = (0..self.logs).map(|number| format!("bench-{run_name}-{number}"));
            let logs: Vec<_> = names.map(|name| client.log(&name)).collect();
            with_logs(&logs, self.measure(&logs)).await
        };
        let report = with_client(config, BOOKIES_DEFAULT, measure_with_new_logs).await?;
        Ok(self.output.print(&report)?)
    }

    /// Opens a writer for each log and appends one record. Then measures the CPU usage while all writers are idle.
    async fn measure(&self, logs: &[Log]) -> Result<IdleReport, Error> {
        let start = Instant::now();
        let open_writer = async |log: &Log| {
            let writer = if self.campaign.is_some() {
                log.campaign(ANNOUNCEMENT).await?
            } else if self.announce {
                log.take_over().announce(ANNOUNCEMENT).await?
            } else {
                log.take_over().await?
            };
            // The first await queues the record, and the second waits for its confirmation.
            writer.append("first").await?.await?;
            Ok::<_, Error>(writer)
        };
        // A standby's campaigns do not return while the leader lives, so all of them must run at once.
        let at_once = if self.campaign.is_some() { logs.len() } else { CONCURRENT_LOGS };
        let opening = iter(logs).map(open_writer).buffer_unordered(at_once);
        let writers: Vec<_> = opening.try_collect().await?;
        let opened_per_second = logs.len() as f64 / start.elapsed().as_secs_f64();

        note(format_args!("{} writers are idle for {} s", writers.len(), self.seconds));
        let cpu_before = cpu_time();
        sleep(Duration::from_secs(self.seconds.into())).await;
        let cpu_percent =
            cpu_time().saturating_sub(cpu_before).as_secs_f64() / f64::from(self.seconds) * 100.0;

        let mut closes = iter(writers)
            .map(async |writer| writer.close().await)
            .buffer_unordered(CONCURRENT_LOGS);
        while let Some(closed) = closes.next().await {
            closed?;
        }
        Ok(IdleReport { opened_per_second, cpu_percent })
    }
}

impl fmt::Display for IdleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "opened/s   {:>12.0}", self.opened_per_second)?;
        write!(f, "cpu        {:>12.1} % of a processor, for this process", self.cpu_percent)
    }
}
