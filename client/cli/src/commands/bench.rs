//! `inkfast bench`: measures throughput and latency.
//!
//! Without `--rate` the load is a closed loop: it keeps a window of operations in flight and starts
//! one whenever another ends. With `--rate` it is an open loop: operations are due at fixed times,
//! and the latency counts from then, even if the cluster is too slow for them to start in time.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::stream::{StreamExt, TryStreamExt, iter};
use hdrhistogram::Histogram;
use inkfast::ledger::{LedgerMetadata, LedgerWriter};
use inkfast::{Client, PAYLOAD_BYTES_MAX};
use inkfast_testing::{BOOKIES_DEFAULT, Cluster};
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use super::{ReplicationArgs, check_text};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::input::check_range;
use crate::output::{Output, Progress};
use baseline::Baseline;
use cleanup::{handle_interrupts, interruptible};
use replay::ReplayCost;
use trace::{BookieAdds, Trace};

pub(crate) use trace::stage_layer;

mod append;
mod baseline;
mod cleanup;
mod idle;
mod metastore;
mod read;
mod replay;
mod schedule;
mod tail;
mod tasks;
mod trace;

/// Longer latencies are recorded as this one.
const LATENCY_US_MAX: u64 = 60_000_000;
const LEDGERS_MAX: usize = 10_000;
const WINDOW_MAX: usize = 1_000_000;
/// The number of ledgers that are created, closed or deleted at the same time.
const CONCURRENT_LEDGERS_MAX: usize = 64;

#[derive(clap::Subcommand)]
pub(crate) enum BenchCommand {
    #[command(flatten)]
    Entries(EntriesCommand),
    /// Measures how fast logs are opened, and the CPU usage of idle writers
    Idle(idle::IdleArgs),
    /// Measures the metastore: compare-and-set, key creation and reads
    Metastore(metastore::MetastoreArgs),
    /// Measures this machine's disk and loopback network, without a cluster
    Baseline(baseline::BaselineArgs),
}

#[derive(clap::Subcommand)]
pub(crate) enum EntriesCommand {
    /// Measures appends. Latency is the time until confirmation
    Append {
        #[command(flatten)]
        load: LoadArgs,
        /// Appends to this many new logs instead of bare ledgers, and deletes them at the end
        #[arg(long, value_name = "N", conflicts_with_all = ["ledgers", "namespace"])]
        logs: Option<usize>,
        /// Appends from this many tasks, each of which awaits its own entry, like the request handlers of a database.
        /// It replaces --window, and must be at least the number of logs or ledgers
        #[arg(long, value_name = "N", conflicts_with = "window")]
        tasks: Option<usize>,
        /// Also prints the latency of each stage. Tracing slows appends down: use it with `--window
        /// 1`
        #[arg(long)]
        trace: bool,
    },
    /// Measures reads of new or existing ledgers, or the replay of logs. Latency is per batch of consecutive entries
    Read(Box<read::ReadArgs>),
    /// Measures tailing reads. Latency is the time from an entry's confirmation to its delivery
    Tail(LoadArgs),
}

/// The load on the cluster, and the baseline to compare it with.
#[derive(Clone, clap::Args)]
pub(crate) struct LoadArgs {
    /// The payload size of each entry, in bytes
    #[arg(long, value_name = "N", default_value_t = 1024)]
    entry_bytes: usize,
    /// The maximum number of operations in flight, across all ledgers
    #[arg(long, value_name = "N", default_value_t = 1000)]
    window: usize,
    /// Operations per second. Latency then counts from the time when each is due [default: as many as the window
    /// allows; 1000 for `tail`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The number of new ledgers, which are deleted at the end
    #[arg(long, value_name = "N", default_value_t = 1)]
    ledgers: usize,
    /// The namespace of the new ledgers. The client needs the permissions to write and to delete there
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// The duration of the measurement, in seconds
    #[arg(long, value_name = "N", default_value_t = 10,
        value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// A directory on the disk to use for the baseline [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Skips the one-second baseline measurement of this machine before `append` and `read`
    #[arg(long)]
    no_baseline: bool,
    #[command(flatten)]
    replication: ReplicationArgs,
    #[command(flatten)]
    output: Output,
}

impl BenchCommand {
    /// Returns whether the command needs the [`stage_layer`].
    pub(crate) const fn is_traced(&self) -> bool {
        matches!(self, Self::Entries(EntriesCommand::Append { trace: true, .. }))
    }

    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let _progress = Progress::spinner("running the benchmark");
        // After Ctrl-C, a benchmark deletes its data. `bench idle --campaign` must not, because a second process
        // waits to take the same logs over.
        let is_campaign = matches!(&self, Self::Idle(idle) if idle.campaign.is_some());
        if !is_campaign {
            handle_interrupts()?;
        }

        match self {
            Self::Entries(entries) => entries.run(config).await,
            Self::Idle(idle) => Box::pin(idle.run(config)).await,
            Self::Metastore(metastore) => metastore.run(config).await,
            Self::Baseline(baseline) => interruptible(baseline.run()).await,
        }
    }
}

impl EntriesCommand {
    /// Validates the arguments, measures this machine's raw speed (the baseline) and then the cluster, and prints both.
    async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let load = self.load();
        load.check()?;
        if let Self::Append { logs: Some(logs), .. } = self {
            check_range("logs", logs, 1..=LEDGERS_MAX)?;
        }
        if let Self::Append { tasks: Some(tasks), logs, .. } = self {
            check_range("tasks", tasks, 1..=WINDOW_MAX)?;
            let writers = logs.unwrap_or(load.ledgers);
            if tasks < writers {
                let why = "each log or ledger needs a task";
                return Err(CommandError::Usage(format!("{why}: pass --tasks {writers} or more")));
            }
        }

        let baseline = if load.no_baseline || matches!(self, Self::Tail(_)) {
            None
        } else {
            let baseline = Baseline::measure_briefly(load.dir.as_deref(), load.entry_bytes);
            Some(interruptible(baseline).await?)
        };

        // This number matters only if a temporary cluster is started, which must be able to hold the ensemble.
        let bookies = load.replication.replication()?.ensemble().max(BOOKIES_DEFAULT);
        let mut report =
            with_client(config, bookies, async |client| self.report(client).await).await?;

        // Reads are compared with a one-way stream, and appends with echoes, because each append has a response.
        if let Some(baseline) = baseline {
            report.ratio = match &self {
                // With a fixed rate, the ratio would only repeat the rate.
                _ if load.rate.is_some() => None,
                Self::Read(_) => {
                    Some(report.megabytes_per_second / baseline.network.stream_megabytes_per_second)
                }
                Self::Append { .. } | Self::Tail(_) => {
                    Some(report.entries_per_second / baseline.network.echo_frames_per_second)
                }
            };
            report.baseline = Some(baseline);
        }
        Ok(load.output.print(&report)?)
    }

    fn load(&self) -> &LoadArgs {
        match self {
            Self::Append { load, .. } | Self::Tail(load) => load,
            Self::Read(read) => &read.load,
        }
    }

    /// Runs the measurement and computes its rates. The caller adds the comparison with the baseline.
    async fn report(&self, client: &Client) -> Result<EntriesReport, CommandError> {
        let is_traced = matches!(self, Self::Append { trace: true, .. });
        // The bookies' counters of adds are cumulative, so a trace needs them from before and after the measurement.
        let adds_before = if is_traced { BookieAdds::ask(client).await? } else { None };
        let Measurement { latencies, elapsed, entries, bytes, replay } =
            self.measure(client).await?;
        let trace = if is_traced {
            let adds_after = BookieAdds::ask(client).await?;
            Some(Trace::new(adds_before, adds_after))
        } else {
            None
        };

        Ok(EntriesReport {
            entries_per_second: entries as f64 / elapsed.as_secs_f64(),
            megabytes_per_second: bytes as f64 / elapsed.as_secs_f64() / 1e6,
            latency_us: latencies.quantiles(),
            replay,
            ratio: None,
            baseline: None,
            trace,
        })
    }

    /// Runs the load on existing ledgers or on logs if the options ask for that. Otherwise creates ledgers for it, and
    /// deletes them at the end.
    async fn measure(&self, client: &Client) -> Result<Measurement, CommandError> {
        if let Self::Read(read) = self
            && !read.ledger.is_empty()
        {
            return interruptible(read.measure_existing(client)).await;
        }
        if let Self::Read(read) = self
            && let Some(logs) = read.replay.logs
        {
            return Box::pin(read.replay.measure(read, client, logs)).await;
        }
        let load = self.load();
        if let Self::Append { logs: Some(logs), tasks, .. } = self {
            return append::measure_logs(load, *tasks, client, *logs).await;
        }

        let options = load.replication.options()?.with_namespace(&load.namespace);
        let create = |_| client.create_ledger(options.clone());
        let created = iter(0..load.ledgers).map(create).buffer_unordered(CONCURRENT_LEDGERS_MAX);
        let writers: Vec<_> = created.try_collect().await?;
        let ledgers: Vec<_> = writers.iter().map(LedgerWriter::id).collect();
        let measurement = match self {
            Self::Append { load, tasks, .. } => {
                interruptible(append::measure(load, *tasks, writers)).await
            }
            Self::Read(read) => interruptible(read.measure_new(client, writers)).await,
            Self::Tail(load) => interruptible(tail::measure(load, client, writers)).await,
        };

        // The ledgers are deleted even if the measurement has failed or was interrupted.
        let mut deletions = iter(ledgers)
            .map(|ledger| client.delete_ledger(ledger))
            .buffer_unordered(CONCURRENT_LEDGERS_MAX);
        while let Some(deleted) = deletions.next().await {
            deleted?;
        }
        measurement
    }
}

impl LoadArgs {
    fn check(&self) -> Result<(), CommandError> {
        self.replication.replication()?;
        check_text("--namespace", Some(&self.namespace))?;
        LedgerMetadata::check_namespace(&self.namespace).map_err(CommandError::Usage)?;
        check_range("entry-bytes", self.entry_bytes, 0..=PAYLOAD_BYTES_MAX)?;
        check_range("window", self.window, 1..=WINDOW_MAX)?;
        check_range("ledgers", self.ledgers, 1..=LEDGERS_MAX)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }
}

/// Measures with a client of the configured cluster, or else of a new one with this many bookies.
async fn with_client<T>(
    config: Option<&Path>,
    bookies: usize,
    measure: impl AsyncFnOnce(&Client) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    if config::find(User::Client, config)?.is_some() {
        return measure(&config::connect(User::Client, config).await?).await;
    }

    let cluster = Cluster::start(bookies).await?;
    let measured = measure(&cluster.client().await?).await;
    cluster.stop().await;
    measured
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The result of a load on ledgers, or of a part of it.
#[derive(Default)]
struct Measurement {
    latencies: Latencies,
    /// From the start of the first operation to the end of the last.
    elapsed: Duration,
    entries: u64,
    /// The payloads of these entries.
    bytes: u64,
    replay: Option<ReplayCost>,
}

impl Measurement {
    /// Returns the result of operations on one entry each.
    fn of_entries(latencies: Latencies, elapsed: Duration, entry_bytes: usize) -> Self {
        let entries = latencies.count();
        Self { latencies, elapsed, entries, bytes: entries * entry_bytes as u64, replay: None }
    }

    /// Adds the operations of a part. The parts run at the same time, so their durations do not add up.
    fn add(&mut self, part: &Self) {
        self.latencies.merge(&part.latencies);
        self.entries += part.entries;
        self.bytes += part.bytes;
    }
}

/// A histogram of latencies.
struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        // Latencies keep three significant digits.
        Self(Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are in order"))
    }
}

impl Latencies {
    /// Records an operation that has just ended.
    fn record_since(&mut self, start: Instant) {
        self.record(start.elapsed());
    }

    fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    fn merged(all: impl IntoIterator<Item = Self>) -> Self {
        let mut merged = Self::default();
        for part in all {
            merged.merge(&part);
        }
        merged
    }

    fn merge(&mut self, other: &Self) {
        self.0 += &other.0;
    }

    fn count(&self) -> u64 {
        self.0.len()
    }

    fn quantiles(&self) -> Quantiles {
        Quantiles {
            p50: self.0.value_at_quantile(0.5),
            p99: self.0.value_at_quantile(0.99),
            p999: self.0.value_at_quantile(0.999),
            max: self.0.max(),
        }
    }
}

/// Latencies in microseconds, as they are printed.
#[derive(Serialize)]
struct Quantiles {
    p50: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

/// The printed result. The field names are part of the JSON output.
#[derive(Serialize)]
struct EntriesReport {
    entries_per_second: f64,
    megabytes_per_second: f64,
    latency_us: Quantiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<ReplayCost>,
    /// For appends, entries per frame of the baseline's echo. For reads, bytes per byte of the
    /// baseline's stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    baseline: Option<Baseline>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace: Option<Trace>,
}

impl fmt::Display for EntriesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Quantiles { p50, p99, p999, max } = self.latency_us;
        writeln!(f, "entries/s  {:>12.0}", self.entries_per_second)?;
        writeln!(f, "MB/s       {:>12.1}", self.megabytes_per_second)?;
        writeln!(f, "p50        {p50:>12} us")?;
        writeln!(f, "p99        {p99:>12} us")?;
        writeln!(f, "p999       {p999:>12} us")?;
        write!(f, "max        {max:>12} us")?;
        if let Some(replay) = &self.replay {
            write!(f, "\n{replay}")?;
        }
        if let Some(ratio) = self.ratio {
            write!(f, "\nratio      {ratio:>12.2} of the baseline's echo or stream")?;
        }
        if let Some(trace) = &self.trace {
            write!(f, "\n\n{trace}")?;
        }
        if let Some(baseline) = &self.baseline {
            write!(f, "\n\nbaseline: the limits of this machine\n{baseline}")?;
        }
        Ok(())
    }
}
