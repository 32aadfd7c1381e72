//! `inkfast demo`: shows the protocol on a ledger, and then the takeover of a log.

use std::fmt::Arguments;
use std::path::PathBuf;
use std::time::Instant;

use inkfast_testing::Cluster;

use crate::error::CommandError;
use crate::output::print_line;
use file::{DemoFile, make_sample};
use ledger::BOOKIES;

mod console;
mod file;
mod fragments;
mod ledger;
mod takeover;
mod workload;

/// The column at which the text of a step begins.
const STEP_INDENT: usize = 12;

#[derive(clap::Args)]
pub(crate) struct DemoArgs {
    /// The file to write [default: a generated sample]
    file: Option<PathBuf>,
    /// Runs a cluster with busy logs and a web console until Ctrl-C, and keeps killing and restarting a bookie and
    /// a writer
    #[arg(long, conflicts_with = "file")]
    console: bool,
    /// The address of that console
    #[arg(long, value_name = "ADDR", requires = "console", default_value = "127.0.0.1:0")]
    http: String,
}

impl DemoArgs {
    pub(crate) async fn run(self) -> Result<(), CommandError> {
        if self.console {
            return console::run(self.http).await;
        }
        if let Some(file) = &self.file {
            // The file is opened only to report a bad one before the cluster starts.
            DemoFile::open(file).await?;
        }
        let since = Instant::now();
        let mut cluster = Cluster::start(BOOKIES).await?;
        print_step(since, format_args!("started a metastore and {BOOKIES} bookies"))?;
        let result = Box::pin(self.show(&mut cluster)).await;
        cluster.stop().await;
        result
    }

    async fn show(self, cluster: &mut Cluster) -> Result<(), CommandError> {
        let file = match self.file {
            Some(file) => file,
            None => make_sample(cluster.dir())?,
        };
        ledger::show(cluster, &file).await?;
        takeover::show(cluster).await?;
        Ok(print_line(
            "Nothing confirmed was lost, although a bookie stopped and two writers were cut off.",
        )?)
    }
}

/// Prints a finished step and its duration.
fn print_step(since: Instant, step: Arguments<'_>) -> Result<(), CommandError> {
    Ok(print_line(format_args!("{:>8.3} s  {step}", since.elapsed().as_secs_f64()))?)
}
