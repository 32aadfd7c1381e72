//! `inkfast start`: servers.

use std::num::NonZeroU8;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use inkfast::config::relative_to;
use inkfast_wire::{Backoff, says_expired, says_not_valid_yet};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::reject_config;
use crate::error::CommandError;
use crate::http::{Exposure, Hosts, HttpConfig, HttpServer};
use crate::output::{print_line, systemd};

pub(super) use bookie::directories as bookie_directories;
pub(super) use rejoin::LostBookie;

mod backups;
mod bookie;
mod cluster;
mod metastore;
mod rejoin;

/// How long a unit with an expired certificate waits before it fails, so that its restarts do not flood the journal.
const EXPIRED_DELAY: Duration = Duration::from_secs(2);

#[derive(clap::Subcommand)]
pub(crate) enum StartCommand {
    /// Starts a local cluster in one process, for evaluation and development
    Cluster(cluster::ClusterArgs),
    /// Starts a metastore member. With --join, it joins a cluster or waits for `inkfast metastore init`
    Metastore(metastore::MetastoreSettings),
    /// Starts a bookie
    Bookie(bookie::BookieSettings),
}

impl StartCommand {
    /// Reads the server's own configuration file, which its flags override. Returns the setting of worker threads, which
    /// is needed before the runtime starts.
    pub(crate) fn load_settings(
        &mut self,
        config: Option<&Path>,
    ) -> Result<Option<NonZeroU8>, CommandError> {
        match self {
            Self::Cluster(_) => Ok(None),
            Self::Metastore(settings) => {
                *settings = mem::take(settings).or_from_file(config)?;
                Ok(settings.worker_threads)
            }
            Self::Bookie(settings) => {
                *settings = mem::take(settings).or_from_file(config)?;
                Ok(settings.worker_threads)
            }
        }
    }

    /// Runs a server until it stops. Its [settings](Self::load_settings) must be loaded.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        raise_open_files_limit();
        match self {
            Self::Cluster(args) => {
                reject_config(config, "start cluster")?;
                args.run().await
            }
            Self::Metastore(settings) => settings.run().await,
            Self::Bookie(settings) => settings.run().await,
        }
    }
}

/// `OPEN_MAX` of macOS, which may reject a higher soft limit even if there is no hard limit (setrlimit(2)).
const MACOS_OPEN_FILES_MAX: u64 = 10_240;

/// Raises the soft limit of open files to the hard limit.
fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raise_to =
        |soft_limit| setrlimit(Resource::Nofile, Rlimit { current: soft_limit, maximum });
    let mut raised = if current == maximum { Ok(()) } else { raise_to(maximum) };

    // macOS may reject the hard limit as a soft limit. Try its own maximum then, unless that is no increase.
    let is_low = current.is_some_and(|current| current < MACOS_OPEN_FILES_MAX);
    if cfg!(target_os = "macos") && raised.is_err() && is_low {
        raised = raise_to(Some(MACOS_OPEN_FILES_MAX));
    }
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the open files limit");
    }

    // `None` means no limit.
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    tracing::info!(limit, "open files limit");
}

/// Returns the value of a required setting.
fn required<T>(value: Option<T>, name: &str) -> Result<T, CommandError> {
    value.ok_or_else(|| {
        CommandError::Usage(format!(
            "--{name} is required, as a flag or as `{name}` in the --config file"
        ))
    })
}

/// Returns the values of a flag, or else those in the configuration file.
fn or_list<T>(flag: Vec<T>, file: Vec<T>) -> Vec<T> {
    if flag.is_empty() { file } else { flag }
}

/// Returns the path of a flag, or else the one in the configuration file, which is relative to that file.
fn or_path(flag: Option<PathBuf>, file: Option<PathBuf>, config: &Path) -> Option<PathBuf> {
    flag.or_else(|| file.map(|path| relative_to(config, path)))
}

/// Returns the configuration of a daemon's HTTP server, if it has an address for one. `hosts` is the option
/// `--http-host`.
fn http_config(
    address: Option<&String>,
    hosts: &[String],
    exposure: Exposure,
) -> Result<Option<HttpConfig>, CommandError> {
    let hosts = Hosts::new(hosts)?;
    Ok(address.map(|address| HttpConfig { address: address.clone(), hosts, exposure }))
}

fn name_or_names<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    one_or_many(from, "`http_host` must be a host name, or a list of host names")
}

/// Reads a value or a list of values. Anything else fails with the message `expected`.
fn one_or_many<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    expected: &str,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Values<T> {
        One(T),
        Many(Vec<T>),
    }
    Ok(match Values::deserialize(deserializer).map_err(|_| D::Error::custom(expected))? {
        Values::One(value) => vec![value],
        Values::Many(values) => values,
    })
}

/// Starts the HTTP server of a daemon, if it has one. It also responds under the hosts of the daemon's `addresses`.
async fn serve_http(
    config: Option<HttpConfig>,
    addresses: impl IntoIterator<Item = &String>,
) -> Result<Option<HttpServer>, CommandError> {
    let Some(config) = config else { return Ok(None) };
    let hosts = config.hosts.with_addresses(addresses);
    HttpServer::start(HttpConfig { hosts, ..config }).await.map(Some)
}

/// Loads a daemon's certificate. Under systemd, waits while the clock is before its dates, as it can be early in a boot.
///
/// An expired certificate fails the start. Under systemd, the exit status is then 1, so that the unit is restarted, and
/// comes up after a renewal. Without systemd, released scripts rely on the status 2.
pub(super) async fn when_certificate_is_valid<T>(
    signals: &mut StopSignals,
    load: impl Fn() -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let may_pass = |why: &str| systemd::is_unit() && (says_not_valid_yet(why) || says_expired(why));
    let began_at = Instant::now();
    let mut backoff = Backoff::from_millis(500, 5000);
    loop {
        match load() {
            Err(CommandError::Usage(why)) if may_pass(&why) => {
                if says_expired(&why) && began_at.elapsed() >= EXPIRED_DELAY {
                    return Err(CommandError::Failed(why));
                }
                tracing::warn!(why, "certificate not valid at this time, waiting");
                tokio::select! {
                    () = backoff.wait() => {}
                    () = signals.received() => return Err(CommandError::Usage(why)),
                }
            }
            loaded => return loaded,
        }
    }
}

/// Prints the `ready` line, and notifies systemd if it started the server.
pub(super) fn print_ready(line: fmt::Arguments<'_>) -> Result<(), CommandError> {
    systemd::report_ready(&line.to_string());
    Ok(print_line(line)?)
}

/// The signals that stop a server: SIGTERM and SIGINT.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers: from now on, the signals do not terminate the process.
    pub(super) fn new() -> Result<Self, CommandError> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                CommandError::Failed(format!("cannot install a signal handler: {error}"))
            })
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal.
    pub(super) async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_files_limit_is_raised() {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        // High enough for the tests that run at the same time in this process.
        setrlimit(Resource::Nofile, Rlimit { current: Some(1000), maximum }).unwrap();
        raise_open_files_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
