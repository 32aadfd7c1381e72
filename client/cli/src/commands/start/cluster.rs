//! `inkfast start cluster`: all servers in one process.

use std::fs;
use std::io::{BufRead, Read, stdin};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::thread;

use futures::future::OptionFuture;
use inkfast::ledger::BookieId;
use inkfast_control::health::Readiness;
use inkfast_testing::{Cluster, Options};
use inkfast_text::shell;
use tokio::sync::mpsc::{Receiver, channel};

use super::{StopSignals, print_ready};
use crate::error::CommandError;
use crate::http::{Exposure, Hosts, HttpConfig, HttpServer};
use crate::monitor::Sampling;
use crate::output::print_line;

/// The file in the cluster's directory that holds the HTTP port, unless `--http` sets it.
const HTTP_PORT_FILE: &str = "http-port";

#[derive(clap::Args)]
pub(crate) struct ClusterArgs {
    /// Stores the cluster in this directory, so that it can be restarted. By default, the data is
    /// deleted when the cluster stops
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The number of bookies. An existing cluster can only grow [default: 3, or the current number]
    #[arg(long, value_name = "N")]
    bookies: Option<usize>,
    /// The number of metastore members: 1, 3 or 5. An existing cluster can only grow [default: 1,
    /// or the current number]
    #[arg(long, value_name = "N")]
    metastores: Option<usize>,
    /// The HTTP address for metrics, health checks, cluster status and the web console [default: a free
    /// port on 127.0.0.1, which a cluster with --dir keeps]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// A further host name under which the console and /status are served. Repeat it for each name
    #[arg(long, value_name = "NAME")]
    http_host: Vec<String>,
    /// Serves the console and /status beyond loopback too, without authentication
    #[arg(long)]
    http_console: bool,
    /// Like --http-console, and shows the contents of records
    #[arg(long)]
    http_records: bool,
    /// For tests: reads commands from standard input, and stops at its end. `config` prints the path
    /// of client.toml. `stop`, `kill`, `pause`, `resume` and `start` take the index of a bookie, from
    /// 0. `add` starts another bookie, and `index` takes a bookie's id: both print its index. Each response is one line that begins with `ok` or `error`
    #[arg(long)]
    controlled: bool,
}

impl ClusterArgs {
    /// Runs the cluster until it fails, a signal stops it, or the input of `--controlled` ends.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let Self {
            dir,
            bookies,
            metastores,
            http,
            http_host,
            http_console,
            http_records,
            controlled,
        } = self;
        let hosts = Hosts::new(&http_host)?;
        let is_temporary = dir.is_none();
        let mut signals = StopSignals::new()?;

        // The HTTP server starts before the cluster, because it installs the metrics recorder.
        let exposure = Exposure::of_options(http_console, http_records);
        let has_default_address = http.is_none();
        let address = http.unwrap_or_else(|| default_http_address(dir.as_deref()));
        let mut http = HttpServer::start(HttpConfig { address, hosts, exposure }).await?;
        let mut cluster = tokio::select! {
            started = Cluster::start_with(Options { dir, bookies, metastores }) => started?,
            () = signals.received() => return Ok(()),
        };

        if has_default_address {
            store_http_port(cluster.dir(), http.address().port());
        }

        // The readiness of the first metastore member stands for that of the whole process.
        let inkfast::Config { metastore, identity, .. } = cluster.config();
        let readiness = Readiness::of_member(metastore.first().cloned().unwrap_or_default());
        http.on_ready(metastore, &identity, readiness, Sampling::Continuous)?;
        print_usage(&cluster, is_temporary, http.address())?;

        let mut commands = controlled.then(read_lines);
        loop {
            // A signal or the end of the input gives `None`. Without `--controlled`, the last branch is disabled.
            let command = tokio::select! {
                error = cluster.failed() => return Err(error.into()),
                () = signals.received() => None,
                Some(command) = OptionFuture::from(commands.as_mut().map(Receiver::recv)) => command,
            };
            let Some(command) = command else { break };
            let printed = match execute(&mut cluster, command.trim()).await {
                Ok(result) => print_line(format_args!("ok{result}")),
                Err(why) => print_line(format_args!("error {why}")),
            };
            // The controlling program can no longer get responses, so the cluster stops.
            if printed.is_err() {
                break;
            }
        }

        // Stop the HTTP server first, so that readiness probes fail during the shutdown.
        drop(http);
        cluster.stop().await;
        Ok(())
    }
}

/// Returns the loopback address with the port of the cluster's last run, so that an open page of the console continues.
/// If there is none, or another process has taken it, the system picks a port.
fn default_http_address(dir: Option<&Path>) -> String {
    let stored = dir.and_then(|dir| fs::read_to_string(dir.join(HTTP_PORT_FILE)).ok());
    if let Some(port) = stored.and_then(|text| text.trim().parse::<u16>().ok()) {
        let address = format!("127.0.0.1:{port}");
        match TcpListener::bind(&address) {
            Ok(_) => return address,
            Err(error) => {
                tracing::warn!(address, %error, "last HTTP port not available, using another")
            }
        }
    }
    "127.0.0.1:0".to_owned()
}

/// Stores the HTTP port for the next run. The cluster also works without it.
fn store_http_port(dir: &Path, port: u16) {
    let path = dir.join(HTTP_PORT_FILE);
    if let Err(error) = fs::write(&path, format!("{port}\n")) {
        tracing::warn!(path = %path.display(), %error, "HTTP port not stored");
    }
}

/// The limit of a line on standard input.
const LINE_BYTES_MAX: u64 = 4096;

/// Reads standard input in a thread of its own, which does not delay the exit.
fn read_lines() -> Receiver<String> {
    let (sender, lines) = channel(1);
    thread::spawn(move || {
        // The closure returns `None` at the end of the input, and after an error.
        let read_line = || stdin().lock().take(LINE_BYTES_MAX).lines().next()?.ok();
        while let Some(line) = read_line() {
            // A line that reaches the limit is not a command, and ends the input.
            if line.len() as u64 >= LINE_BYTES_MAX {
                break;
            }
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// Executes a command of `--controlled`, and returns what follows `ok` in the response.
async fn execute(cluster: &mut Cluster, command: &str) -> Result<String, String> {
    let (verb, argument) = command.split_once(' ').unwrap_or((command, ""));
    let bookie_count = cluster.bookies().count();
    // An invalid index fails only the commands that use it.
    let index = match argument.parse::<usize>() {
        Ok(index) if index < bookie_count => Ok(index),
        Ok(_) | Err(_) => Err(format!(
            "there is no bookie '{argument}': use an index from 0 to {}",
            bookie_count - 1
        )),
    };

    // A response must be a single line.
    let one_line = |error: inkfast_testing::Error| error.to_string().replace('\n', " ");
    match verb {
        "config" => return Ok(format!(" {}", cluster.client_file().display())),
        "stop" => cluster.stop_bookie(index?).await,
        "kill" => cluster.kill_bookie(index?).await,
        "pause" => cluster.pause_bookie(index?).await,
        "resume" => cluster.resume_bookie(index?),
        "start" => cluster.start_bookie(index?).await.map_err(one_line)?,
        "add" => return Ok(format!(" {}", cluster.add_bookie().await.map_err(one_line)?)),
        "index" => {
            let index = argument.parse().ok().and_then(|id| cluster.bookie_index(BookieId(id)));
            let index =
                index.ok_or_else(|| format!("there is no bookie with the id '{argument}'"))?;
            return Ok(format!(" {index}"));
        }
        _ => return Err(format!("unknown command '{verb}': see `inkfast start cluster --help`")),
    }
    Ok(String::new())
}

/// Prints commands to try, and the line `ready metastore A1,A2 bookies B1 B2`.
fn print_usage(
    cluster: &Cluster,
    is_temporary: bool,
    http: SocketAddr,
) -> Result<(), CommandError> {
    let metastores: Vec<_> = cluster.metastore_addresses().map(|it| it.to_string()).collect();
    let bookies: Vec<_> = cluster.bookies().map(|(_, address)| address.to_string()).collect();
    // The path that this command was started with, so that the examples can be pasted.
    let inkfast = shell::word(std::env::args().next().as_deref().unwrap_or("inkfast"));
    let config = shell::word(cluster.client_file().display());
    let members = match metastores.len() {
        1 => "one metastore member".to_owned(),
        many => format!("{many} metastore members"),
    };
    let deletion_notice = if is_temporary {
        "The data is deleted when the cluster stops. Use --dir DIR to keep it.\n"
    } else {
        ""
    };

    print_line(format_args!(
        "A cluster of {} and {} bookies is running in {}.\n{}Use it from another terminal:\n\n  \
         export INKFAST_CONFIG={config}\n  id=$(seq 100000 | {inkfast} ledger write | cut -d' ' -f2)\n  \
         {inkfast} ledger show $id\n  {inkfast} ledger read $id --last 3\n\n\
         A log is a named chain of ledgers:\n\n  \
         seq 100000 | {inkfast} log write numbers\n  {inkfast} log read numbers --last 3\n\n\
         Web console: http://{http}\n",
        members,
        bookies.len(),
        cluster.dir().display(),
        deletion_notice,
    ))?;
    print_ready(format_args!(
        "ready metastore {} bookies {}",
        metastores.join(","),
        bookies.join(" ")
    ))
}
