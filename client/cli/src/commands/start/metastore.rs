//! `inkfast start metastore`.

use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{FutureExt, pending};
use inkfast::config::{parse_duration, read_duration};
use inkfast_catalog::CatalogGuard;
use inkfast_control::health::Readiness;
use inkfast_disk::{Disks, MinFree};
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_metastore_server::{Config, LogLimits, MetastoreServer, Options};
use inkfast_wire::{Endpoint, Net, Role};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use uuid::Uuid;

use super::backups::{self, Schedule};
use super::bookie::bytes_or_percent;
use super::{
    StopSignals, http_config, name_or_names, or_list, or_path, print_ready, required, serve_http,
    when_certificate_is_valid,
};
use crate::commands::metastore::backup::Readers;
use crate::commands::{addresses, rack};
use crate::config::{load_identity, read};
use crate::error::CommandError;
use crate::http::Exposure;
use crate::monitor::Sampling;

/// The settings of a metastore member: flags, and the keys of its configuration file.
#[derive(clap::Args, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct MetastoreSettings {
    /// The data directory, created if it is missing
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The address to listen on, host:port
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// The address at which others reach this member [default: --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// The addresses of all members, separated by commas
    ///
    /// An empty member joins their cluster, or waits for `inkfast metastore init`. A member that has already
    /// joined uses them to find members that have moved.
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    join: Vec<String>,
    /// The certificate directory
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
    /// The certificate name, if the certificates were created with --name
    #[arg(long, value_name = "NAME")]
    identity: Option<String>,
    /// The member's rack, for `inkfast can-stop --rack`
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// The maximum round-trip time between members [default: 80ms]
    ///
    /// Use the same value on all members, up to 300ms. A higher value slows down leader failover.
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| check_round_trip(parse_duration(text)?))]
    #[arg(help_heading = "Limits")]
    #[serde(deserialize_with = "round_trip_in_file")]
    round_trip: Option<Duration>,
    /// The free disk space below which new ledgers and logs are rejected [default: 5 % of the disk, at most 256 MiB]
    ///
    /// They are accepted again when 1.4 times as much is free. Below a quarter of it, all changes that need more space
    /// are rejected.
    #[arg(long, value_name = "BYTES|N%", help_heading = "Limits")]
    #[serde(deserialize_with = "bytes_or_percent")]
    min_free: Option<MinFree>,
    /// The maximum number of concurrent clients [default: 1024]
    ///
    /// Further clients are refused. Servers and admins do not count towards this limit.
    #[arg(long, value_name = "N", help_heading = "Limits")]
    max_clients: Option<NonZeroU32>,
    /// The maximum number of concurrent connections per certificate name [default: unlimited]
    ///
    /// This keeps one client from using up --max-clients.
    #[arg(long, value_name = "N")]
    #[arg(help_heading = "Limits", hide_short_help = true)]
    max_clients_per_name: Option<NonZeroU32>,
    /// The address for metrics, health checks and the web console, host:port
    ///
    /// There is no TLS or authentication.
    #[arg(long, value_name = "ADDR", help_heading = "HTTP")]
    http: Option<String>,
    /// A further host name for the console and /status, such as that of a proxy
    ///
    /// Repeat it for each name. IP addresses and the daemon's own names always work.
    #[arg(long, value_name = "NAME", help_heading = "HTTP")]
    #[serde(deserialize_with = "name_or_names")]
    http_host: Vec<String>,
    /// Serves the console and /status beyond loopback too, without authentication
    #[arg(long, help_heading = "HTTP")]
    http_console: bool,
    /// Like --http-console, and shows the contents of records, regardless of ACLs
    #[arg(long, help_heading = "HTTP")]
    http_records: bool,
    /// The number of threads that serve requests. Disk I/O has further ones [default: half of the cores, up to 16]
    #[arg(long, value_name = "N")]
    #[arg(help_heading = "Tuning", hide_short_help = true)]
    pub(super) worker_threads: Option<NonZeroU8>,
    /// The directory for scheduled backups, preferably on another disk
    #[arg(long, value_name = "DIR", help_heading = "Backups")]
    backup_dir: Option<PathBuf>,
    /// The time between scheduled backups, at least 1s [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(help_heading = "Backups")]
    #[serde(deserialize_with = "backup_interval_in_file")]
    backup_interval: Option<Duration>,
    /// How many scheduled backups are kept [default: 24]
    #[arg(long, value_name = "N", help_heading = "Backups")]
    backup_keep: Option<NonZeroUsize>,
    /// Lets the group of each new scheduled backup read it
    ///
    /// The mode is then 0640 instead of 0600. A backup has all metadata, and the keys that programs store in the
    /// metastore.
    #[arg(long, help_heading = "Backups")]
    backup_group_readable: bool,
}

impl MetastoreSettings {
    /// Reads the settings that were not given as flags from a file.
    pub(super) fn or_from_file(self, path: Option<&Path>) -> Result<Self, CommandError> {
        let Some(path) = path else { return Ok(self) };
        let file: Self = read(path)?;
        Ok(Self {
            dir: or_path(self.dir, file.dir, path),
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            join: or_list(self.join, file.join),
            certs: or_path(self.certs, file.certs, path),
            identity: self.identity.or(file.identity),
            rack: self.rack.or(file.rack),
            round_trip: self.round_trip.or(file.round_trip),
            min_free: self.min_free.or(file.min_free),
            max_clients: self.max_clients.or(file.max_clients),
            max_clients_per_name: self.max_clients_per_name.or(file.max_clients_per_name),
            http: self.http.or(file.http),
            http_host: or_list(self.http_host, file.http_host),
            http_console: self.http_console || file.http_console,
            http_records: self.http_records || file.http_records,
            worker_threads: self.worker_threads.or(file.worker_threads),
            backup_dir: or_path(self.backup_dir, file.backup_dir, path),
            backup_interval: self.backup_interval.or(file.backup_interval),
            backup_keep: self.backup_keep.or(file.backup_keep),
            backup_group_readable: self.backup_group_readable || file.backup_group_readable,
        })
    }

    /// Starts the member and its scheduled backups, and runs them until the member fails or a signal stops it.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let options = Options {
            round_trip: self.round_trip,
            min_free: self.min_free,
            guard: Some(&CatalogGuard),
            max_clients: self.max_clients.map(|limit| limit.get() as usize),
            max_clients_per_name: self.max_clients_per_name.map(|limit| limit.get() as usize),
            // The options need a `&'static str`. The name is leaked only once per process.
            rack: rack(self.rack.as_deref())?.map(|rack| &*rack.leak()),
        };
        let exposure = Exposure::of_options(self.http_console, self.http_records);
        let http = http_config(self.http.as_ref(), &self.http_host, exposure)?;
        let schedule = self.schedule()?;
        let mut signals = StopSignals::new()?;
        let config = self.config(&mut signals).await?;

        // The HTTP server starts before the member, because it installs the metrics recorder.
        let mut http = serve_http(http, config.advertise.iter().chain([&config.listen])).await?;

        let identity = config.identity.clone();
        let mut members = config.join.clone();
        let metastore = tokio::select! {
            started = MetastoreServer::start_with(config, options) => started?,
            () = signals.received() => {
                tracing::info!("metastore stopped before it was ready");
                return Ok(());
            }
        };

        // The backups and the HTTP server are clients of the metastore. Their list of members begins with this one.
        let address = metastore.advertised_address().to_owned();
        // Keep the other members as a fallback, because this member's own name may not resolve to it yet.
        members.retain(|member| *member != address);
        members.insert(0, address.clone());

        // This future never completes. It runs in the `select!` below, and stops with the member.
        let backups = match schedule {
            Some(schedule) => {
                let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None);
                let endpoint = endpoint.map_err(inkfast::Error::from)?;
                let store = RemoteMetastore::new(&endpoint, members.clone(), DEFAULT_TIMEOUT);
                schedule.run(store, address.clone(), |state| metastore.set_backups(state)).boxed()
            }
            None => pending().boxed(),
        };

        if let Some(http) = &mut http {
            http.on_ready(members, &identity, Readiness::of_member(address), Sampling::Continuous)?;
        }
        print_ready(format_args!("ready metastore {}", metastore.address()))?;
        tokio::select! {
            error = metastore.failed() => return Err(error.into()),
            () = signals.received() => {}
            () = backups => {}
        }
        // Stop the HTTP server first, so that readiness probes fail during the shutdown.
        drop(http);
        metastore.stop().await;
        Ok(())
    }

    /// Validates the backup settings, and returns their schedule. There is none without `--backup-dir`.
    fn schedule(&self) -> Result<Option<Schedule>, CommandError> {
        let usage_error = |why: &str| Err(CommandError::Usage(why.to_owned()));
        let Some(backup_dir) = &self.backup_dir else {
            if self.backup_group_readable {
                return usage_error("--backup-group-readable needs --backup-dir");
            }
            if self.backup_interval.is_some() || self.backup_keep.is_some() {
                return usage_error("--backup-interval and --backup-keep need --backup-dir");
            }
            return Ok(None);
        };

        let interval = self.backup_interval.unwrap_or(backups::DEFAULT_INTERVAL);
        if interval < Duration::from_secs(1) {
            return usage_error("--backup-interval must be at least 1s");
        }
        if self.dir.as_ref().is_some_and(|data_dir| backup_dir.starts_with(data_dir)) {
            return usage_error(
                "--backup-dir must be outside the data directory, with which it would be lost",
            );
        }

        let kept = self.backup_keep.map_or(backups::DEFAULT_KEPT, NonZeroUsize::get);
        let readers =
            if self.backup_group_readable { Readers::OwnerAndGroup } else { Readers::Owner };
        Ok(Some(Schedule::new(backup_dir.clone(), interval, kept, readers)))
    }

    /// Validates the settings, and loads the member's certificate.
    async fn config(self, signals: &mut StopSignals) -> Result<Config, CommandError> {
        let certs = required(self.certs, "certs")?;
        // `addresses` validates a list, so the single optional address passes through it as one.
        let advertise = addresses("--advertise", self.advertise.into_iter().collect())?;
        let load = || load_identity(&certs, Role::Metastore, self.identity.as_deref());
        Ok(Config {
            dir: required(self.dir, "dir")?,
            listen: required(self.listen, "listen")?,
            advertise: advertise.into_iter().next(),
            join: addresses("--join", self.join)?,
            identity: when_certificate_is_valid(signals, load).await?,
            net: Net::Os,
            disks: Disks::Os,
            log_limits: LogLimits::default(),
        })
    }
}

fn round_trip_in_file<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    let checked = check_round_trip(read_duration("round_trip", from)?);
    checked.map(Some).map_err(|error| D::Error::custom(format!("`round_trip`: {error}")))
}

fn backup_interval_in_file<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Duration>, D::Error> {
    read_duration("backup_interval", from).map(Some)
}

fn check_round_trip(longest: Duration) -> Result<Duration, String> {
    let maximum = Options::ROUND_TRIP_MAX;
    if longest > maximum {
        return Err(format!("{longest:?} is out of range: the maximum is {maximum:?}"));
    }
    Ok(longest)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn round_trip_is_a_short_duration() {
        let home = TempDir::new().unwrap();
        let path = home.path().join("metastore.toml");
        let read = |value: &str| {
            fs::write(&path, format!("round_trip = {value}")).unwrap();
            MetastoreSettings::default().or_from_file(Some(&path)).map(|it| it.round_trip)
        };
        assert_eq!(read("'200ms'").unwrap(), Some(Duration::from_millis(200)));
        for (value, expected) in [
            ("'soon'", "`round_trip`: `soon` is not a valid duration"),
            ("'200s'", "`round_trip`: 200s is out of range: the maximum is 300ms"),
        ] {
            let error = read(value).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
