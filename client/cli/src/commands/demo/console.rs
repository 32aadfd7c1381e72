//! `inkfast demo --console`: a busy cluster in which a bookie and a writer keep failing.

use std::convert::Infallible;
use std::fmt::Arguments;
use std::time::Duration;

use futures::future::join_all;
use inkfast::Client;
use inkfast::ledger::BookieId;
use inkfast_archive::Archive;
use inkfast_archive::internal::Archiver;
use inkfast_catalog::Catalog;
use inkfast_control::bookies::Bookies;
use inkfast_control::health::Readiness;
use inkfast_testing::{Cluster, Options};
use inkfast_text::shell::{self, CommandLine};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::workload::{WORKLOADS, Workload};
use crate::commands::archive::copy::run_passes;
use crate::commands::start::StopSignals;
use crate::error::CommandError;
use crate::http::{Audience, Exposure, Hosts, HttpConfig, HttpServer};
use crate::monitor::Sampling;
use crate::output::print_line;

const RACKS: [&str; 3] = ["rack-a", "rack-b", "rack-c"];
/// Two in each rack, so that a repair finds a spare one.
const BOOKIES: usize = 6;
const MEMBERS: usize = 3;
/// Repairs begin soon, and are slow enough to watch.
const REPAIR_DELAY_MS: u64 = 1000;
const REPAIR_BYTES_PER_SECOND: u64 = 128 << 10;
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two steps.
const PAUSE: Duration = Duration::from_secs(8);
/// How long a bookie stays down at most.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);

/// Starts a cluster and a web console at `address`, and runs the demo until a stop signal or an error.
pub(super) async fn run(address: String) -> Result<(), CommandError> {
    let mut signals = StopSignals::new()?;
    // The demo has only the records that it makes up.
    let exposure = Exposure { console: Audience::Loopback, records: Audience::Loopback };
    let http = HttpConfig { address, hosts: Hosts::new(&[])?, exposure };
    let mut http = HttpServer::start(http).await?;
    let options = Options { dir: None, bookies: Some(BOOKIES), metastores: Some(MEMBERS) };
    let mut cluster = tokio::select! {
        started = Cluster::start_in_racks(options, &RACKS) => started?,
        () = signals.received() => return Ok(()),
    };

    let result = tokio::select! {
        failed = show(&mut cluster, &mut http) => failed.map(|never| match never {}),
        () = signals.received() => Ok(()),
    };
    drop(http);
    cluster.stop().await;
    result
}

/// Sets up repairs, an archive and the console. Then runs the workloads, the archiver and the failures until an error.
async fn show(cluster: &mut Cluster, http: &mut HttpServer) -> Result<Infallible, CommandError> {
    let admin = Client::connect(cluster.admin_config()).await?;
    let mut settings = admin.catalog().repair_settings().await?;
    settings.delay_ms = Some(REPAIR_DELAY_MS);
    settings.bytes_per_second = Some(REPAIR_BYTES_PER_SECOND);
    admin.catalog().set_repair_settings(&settings).await?;

    let config = cluster.config();
    let client = cluster.client().await?;

    let archive =
        Archive::open(&cluster.client_file().with_file_name("archive").to_string_lossy())?;
    archive.init().await?;
    let all_logs = vec!["*".parse().map_err(CommandError::Failed)?];
    let archiver = Archiver::new(client.clone(), archive.clone(), all_logs, 0)?;

    // The HTTP server is listening already, and now learns which cluster it shows.
    let readiness = Readiness::of_member(config.metastore.first().cloned().unwrap_or_default());
    http.on_ready(config.metastore.clone(), &config.identity, readiness, Sampling::Frequent)?;
    print_line(format_args!(
        "Web console: http://{}\n\n\
         {BOOKIES} bookies and {MEMBERS} metastore members run in this process, and {} logs are being written.\n\
         To use them from another terminal: export INKFAST_CONFIG={}\n\
         To read their archive: {command}\n\
         Ctrl-C stops the cluster and deletes its data.\n",
        http.address(),
        WORKLOADS.len(),
        shell::word(cluster.client_file().display()),
        command = CommandLine::new("archive list").arg(&archive)
    ))?;

    // Each workload has a signal that crashes its writer, but only the first one's is used.
    let crash_signals = WORKLOADS.each_ref().map(|_| Notify::new());
    let running = WORKLOADS.iter().zip(&crash_signals);
    let running = running.map(|(workload, crash)| workload.run(&config, &client, crash));
    tokio::select! {
        failed = cause_failures(cluster, admin.catalog(), &WORKLOADS[0], &crash_signals[0]) => failed,
        failed = run_passes(&archiver, ARCHIVE_INTERVAL, async || Ok(())) => Err(failed),
        _ = join_all(running) => Err(CommandError::Failed("the demo's writers have ended".to_owned())),
    }
}

/// Kills the writer of one log and a bookie in turn.
async fn cause_failures(
    cluster: &mut Cluster,
    catalog: &Catalog,
    workload: &Workload,
    crash_writer: &Notify,
) -> Result<Infallible, CommandError> {
    let since = Instant::now();
    let say = |what: Arguments<'_>| {
        print_line(format_args!("{:>6} s  {what}", since.elapsed().as_secs()))
    };
    loop {
        sleep(PAUSE).await;
        crash_writer.notify_one();
        say(format_args!("killed the writer of log {}: a standby takes over", workload.log))?;
        sleep(PAUSE).await;

        let bookies = Bookies::read(catalog).await?;
        let ledger_count = |id: &BookieId| bookies.get(*id).map(|it| it.ledgers.len());
        let fullest = cluster.bookies().enumerate().max_by_key(|(_, (id, _))| ledger_count(id));
        let Some((index, (bookie, address))) = fullest else { continue };
        cluster.kill_bookie(index).await;
        say(format_args!(
            "killed bookie {address}: writers replace it, and the others re-replicate its ledgers"
        ))?;
        // If the repair takes too long, the bookie is restarted anyway.
        if let Ok(repaired) = timeout(REPAIR_TIMEOUT, until_repaired(catalog, bookie)).await {
            repaired?;
            say(format_args!("all ledgers are fully replicated again"))?;
            sleep(PAUSE / 2).await;
        }
        cluster.start_bookie(index).await?;
        say(format_args!("restarted bookie {address}"))?;
    }
}

async fn until_repaired(catalog: &Catalog, bookie: BookieId) -> Result<(), CommandError> {
    while !catalog.all_ledgers_of(bookie).await?.is_empty() {
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
