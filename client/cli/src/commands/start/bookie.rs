//! `inkfast start bookie`.

use std::num::{NonZeroU8, NonZeroU32};
use std::path::{Path, PathBuf};
use std::time::Duration;

use inkfast::config::{parse_duration, read_duration, relative_to};
use inkfast_bookie::{Bookie, Config, MinFree, Options, preparation};
use inkfast_control::health::Readiness;
use inkfast_disk::{Disks, parse_bytes};
use inkfast_metastore::limits::LEASE_TTL_MAX;
use inkfast_text::shell;
use inkfast_wire::{LossLimit, Net, Role};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::rejoin::LostBookie;
use super::{
    StopSignals, http_config, name_or_names, one_or_many, or_list, or_path, print_ready, required,
    serve_http, when_certificate_is_valid,
};
use crate::commands::{addresses, rack};
use crate::config::{load_identity, read};
use crate::error::CommandError;
use crate::http::Exposure;
use crate::monitor::Sampling;

/// A shorter lease would often expire while the bookie is running.
const LEASE_MIN: Duration = Duration::from_secs(1);

// The settings that a member has too are declared twice, because with `serde(flatten)` the errors in a file would lose
// their line numbers.
/// The settings of a bookie: flags, and the keys of its configuration file.
#[derive(clap::Args, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct BookieSettings {
    /// A data directory, created if it is missing. Repeat it for each disk
    ///
    /// Each ledger is stored on one disk, so the bookie still serves the other disks if one is lost.
    #[arg(long, value_name = "DIR")]
    #[serde(deserialize_with = "path_or_paths")]
    dir: Vec<PathBuf>,
    /// Replaces lost data directories with the empty ones in --dir
    ///
    /// The bookie refills them from other bookies. Pass the id or the old address only if the bookie's address has
    /// changed. If you leave the option in place, the bookie also refills the mount point of a disk that is only
    /// unmounted, so prefer `inkfast bookie prepare`.
    #[arg(long, value_name = "ID-OR-ADDR", value_parser = LostBookie::parse)]
    #[arg(help_heading = "Recovery")]
    #[serde(skip)]
    rejoin_empty: Option<Option<LostBookie>>,
    /// Declares that the data directories are from a snapshot
    ///
    /// They may be missing acknowledged entries, so the bookie refills them from other bookies. Use it for one start,
    /// and on one bookie at a time.
    #[arg(long, help_heading = "Recovery")]
    #[serde(skip)]
    rolled_back: bool,
    /// Formats empty directories as a new bookie
    ///
    /// This is needed only if a bookie with the same name or address is down, because that bookie's disk may just be
    /// unmounted.
    #[arg(long, help_heading = "Recovery")]
    #[serde(skip)]
    new_bookie: bool,
    /// The address to listen on, host:port
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// The addresses at which others reach this bookie [default: --listen]
    #[arg(long, num_args = 1.., value_name = "ADDR")]
    advertise: Vec<String>,
    /// The addresses of the metastore members, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    metastore: Vec<String>,
    /// The certificate directory
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
    /// The certificate name, if the certificates were created with --name
    #[arg(long, value_name = "NAME")]
    identity: Option<String>,
    /// The bookie's rack, for rack-aware placement
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// The bookie's group, such as a disk type or a tenant
    ///
    /// The bookie then stores only the logs and ledgers that have the same --group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// The free disk space below which the bookie rejects writes [default: 5 % of the disk, at most 16 GiB]
    ///
    /// Writes resume when 1.4 times as much is free. Recoveries and re-replication continue down to a quarter of it.
    #[arg(long, value_name = "BYTES|N%", help_heading = "Limits")]
    #[serde(deserialize_with = "bytes_or_percent")]
    min_free: Option<MinFree>,
    /// The memory budget for writes and indexes [default: 268435456]
    ///
    /// It includes recent entries. The budget for reads is added to it: half as much, and at least 128 MiB. Connections
    /// use additional memory.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    #[arg(help_heading = "Limits")]
    #[serde(deserialize_with = "bytes")]
    memory: Option<u64>,
    /// The bytes per second at which each disk is verified in the background; 0 disables scrubbing [default: 8388608]
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    #[arg(help_heading = "Tuning", hide_short_help = true)]
    #[serde(deserialize_with = "bytes")]
    scrub_rate: Option<u64>,
    /// Writes the journal through the page cache, followed by fsync, instead of with direct I/O
    ///
    /// This is equally durable. It is automatic on macOS, and if the file system refuses direct I/O.
    #[arg(long, help_heading = "Tuning", hide_short_help = true)]
    buffered_io: bool,
    /// How long after its last heartbeat the bookie counts as down, such as 30s or 1m [default: 10s]
    ///
    /// New ledgers then avoid it.
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| check_lease(parse_duration(text)?))]
    #[arg(help_heading = "Tuning", hide_short_help = true)]
    #[serde(deserialize_with = "lease_in_file")]
    lease: Option<Duration>,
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
    /// The share of lost packets that reads tolerate before they slow down, from 0% to 25% [default: 1.65%]
    ///
    /// A higher limit takes bandwidth from TCP on a full link.
    #[arg(long, value_name = "N%")]
    #[arg(help_heading = "Tuning", hide_short_help = true)]
    #[serde(deserialize_with = "loss_limit")]
    loss_limit: Option<LossLimit>,
    // A bookie can start with the operator's `client.toml`, so it ignores this key of that file.
    #[arg(skip)]
    #[serde(rename = "guard_scripts")]
    _guard_scripts: bool,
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
}

impl BookieSettings {
    /// Reads the settings that were not given as flags from a file.
    pub(super) fn or_from_file(self, path: Option<&Path>) -> Result<Self, CommandError> {
        let Some(path) = path else { return Ok(self) };
        let file: Self = read(path)?;
        let dirs = file.dir.into_iter().map(|dir| relative_to(path, dir)).collect();
        Ok(Self {
            dir: or_list(self.dir, dirs),
            // These three are only flags: the file cannot set them.
            rejoin_empty: self.rejoin_empty,
            rolled_back: self.rolled_back,
            new_bookie: self.new_bookie,
            listen: self.listen.or(file.listen),
            advertise: or_list(self.advertise, file.advertise),
            metastore: or_list(self.metastore, file.metastore),
            certs: or_path(self.certs, file.certs, path),
            identity: self.identity.or(file.identity),
            rack: self.rack.or(file.rack),
            group: self.group.or(file.group),
            min_free: self.min_free.or(file.min_free),
            memory: self.memory.or(file.memory),
            scrub_rate: self.scrub_rate.or(file.scrub_rate),
            buffered_io: self.buffered_io || file.buffered_io,
            lease: self.lease.or(file.lease),
            max_clients: self.max_clients.or(file.max_clients),
            max_clients_per_name: self.max_clients_per_name.or(file.max_clients_per_name),
            loss_limit: self.loss_limit.or(file.loss_limit),
            http: self.http.or(file.http),
            http_host: or_list(self.http_host, file.http_host),
            http_console: self.http_console || file.http_console,
            http_records: self.http_records || file.http_records,
            worker_threads: self.worker_threads.or(file.worker_threads),
            _guard_scripts: false,
        })
    }

    /// Starts the bookie, and runs it until it fails or a signal stops it.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let dirs = self.dir.clone();
        let lost_bookie = preparation::lost_bookie(&dirs);
        let group =
            self.group.as_deref().map(str::parse).transpose().map_err(CommandError::Usage)?;
        let per_name = self.max_clients_per_name.map(|limit| limit.get() as usize);
        if per_name == Some(1) {
            let why = "--max-clients-per-name must be at least 2, because a takeover needs two connections";
            return Err(CommandError::Usage(why.to_owned()));
        }

        let default = Options::default();
        let options = Options {
            lease: self.lease.unwrap_or(default.lease),
            // The check refuses empty directories while a bookie with the same name or address is down.
            checks_place: !self.new_bookie,
            max_clients: self.max_clients.map_or(default.max_clients, |limit| limit.get() as usize),
            max_clients_per_name: per_name,
            group,
            is_rolled_back: self.rolled_back,
            loss_limit: self.loss_limit.unwrap_or_default(),
            ..default
        };
        let exposure = Exposure::of_options(self.http_console, self.http_records);
        let http = http_config(self.http.as_ref(), &self.http_host, exposure)?;
        // The outer option is the flag, and the inner one is its optional value.
        let rejoin_empty = match (&self.rejoin_empty, lost_bookie.as_deref()) {
            (Some(_), _) | (None, None) => self.rejoin_empty.clone(),
            (None, Some("")) => Some(None),
            (None, Some(lost)) => Some(Some(LostBookie::parse(lost).map_err(CommandError::Usage)?)),
        };
        let mut signals = StopSignals::new()?;
        let config = self.config(&mut signals).await?;

        // The HTTP server starts before the bookie, because it installs the metrics recorder.
        let mut http = serve_http(http, config.advertise.iter().chain([&config.listen])).await?;

        let metastore = config.metastore.clone();
        let identity = config.identity.clone();
        let starting = async {
            let (config, options) = match rejoin_empty {
                Some(lost) => LostBookie::apply(lost, config, options).await?,
                None => (config, options),
            };
            Ok::<_, CommandError>(Bookie::start_with(config, options).await?)
        };
        let mut bookie = tokio::select! {
            started = starting => started?,
            () = signals.received() => {
                tracing::info!("bookie stopped before it was ready");
                return Ok(());
            }
        };

        preparation::remove_empty_marks(&dirs);
        if let Some(http) = &mut http {
            let readiness = Readiness::of_bookie(bookie.id());
            http.on_ready(metastore, &identity, readiness, Sampling::WhileVisited)?;
        }
        print_ready(format_args!("ready bookie {} {}", bookie.address(), bookie.id()))?;

        tokio::select! {
            error = bookie.failed() => return Err(error.into()),
            () = signals.received() => {}
        }
        // Readiness probes fail from now on.
        drop(http);
        bookie.stop().await;
        Ok(())
    }

    /// Validates the settings, and loads the bookie's certificate.
    async fn config(self, signals: &mut StopSignals) -> Result<Config, CommandError> {
        let certs = required(self.certs, "certs")?;
        for dir in &self.dir {
            check_dir(dir)?;
        }

        let metastore = addresses("--metastore", self.metastore)?;

        // An empty list becomes `None`, so that `required` reports the setting as missing.
        let metastore = if metastore.is_empty() { None } else { Some(metastore) };
        let dirs = if self.dir.is_empty() { None } else { Some(self.dir) };
        let load = || load_identity(&certs, Role::Bookie, self.identity.as_deref());
        Ok(Config {
            // `LostBookie::apply` sets this later, because it may have to ask the metastore.
            rejoin_empty: None,
            min_free: self.min_free,
            memory_bytes: self.memory,
            scrub_rate: self.scrub_rate,
            dirs: required(dirs, "dir")?,
            listen: required(self.listen, "listen")?,
            advertise: addresses("--advertise", self.advertise)?,
            metastore: required(metastore, "metastore")?,
            identity: when_certificate_is_valid(signals, load).await?,
            rack: rack(self.rack.as_deref())?,
            net: Net::Os,
            disks: if self.buffered_io { Disks::buffered() } else { Disks::Os },
        })
    }
}

/// Returns the values of `--dir`, or else the data directories in a bookie's configuration file.
pub(crate) fn directories(
    flags: Vec<PathBuf>,
    config: Option<&Path>,
) -> Result<Vec<PathBuf>, CommandError> {
    let dirs = BookieSettings { dir: flags, ..BookieSettings::default() }.or_from_file(config)?.dir;
    for dir in &dirs {
        check_dir(dir)?;
    }
    required(if dirs.is_empty() { None } else { Some(dirs) }, "dir")
}

/// Fails if a missing directory looks like a list, or has a `~` that the shell did not expand.
fn check_dir(dir: &Path) -> Result<(), CommandError> {
    let text = dir.to_string_lossy();
    // An existing directory is taken as intended, however odd its name is.
    if dir.exists() {
        return Ok(());
    }
    if let Some((first, _)) = text.split_once(',') {
        return Err(CommandError::Usage(format!(
            "--dir does not accept a list: repeat it for each directory, as in `{option} \
             --dir OTHER`; if the directory really is named '{text}', create it first",
            option = shell::option("--dir", first)
        )));
    }
    if dir.iter().any(|part| part == "~") {
        return Err(CommandError::Usage(format!(
            "--dir '{text}' would create a directory named '~': use the full path of your home \
             directory"
        )));
    }
    Ok(())
}

fn path_or_paths<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<PathBuf>, D::Error> {
    one_or_many(from, "`dir` must be a path, or a list of paths")
}

/// Reads a size in a configuration file, such as `1024`, `"16GiB"` or `"5%"`. The result is always `Some`: it is an
/// `Option` only to match the type of the setting.
pub(super) fn bytes_or_percent<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<MinFree>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "expected a number of bytes, or a string such as '16GiB' or '5%'"
    )]
    enum Value {
        Bytes(u64),
        Text(String),
    }
    match Value::deserialize(deserializer)? {
        Value::Bytes(bytes) => Ok(Some(MinFree::Bytes(bytes))),
        Value::Text(text) => text.parse().map(Some).map_err(D::Error::custom),
    }
}

/// Reads a size of a configuration file: a number of bytes, or a text with a unit.
fn bytes<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    match bytes_or_percent(from)? {
        Some(MinFree::Bytes(bytes)) => Ok(Some(bytes)),
        _ => Err(D::Error::custom("expected a size such as 256MiB, not a percentage")),
    }
}

fn loss_limit<'de, D: Deserializer<'de>>(from: D) -> Result<Option<LossLimit>, D::Error> {
    String::deserialize(from).unwrap_or_default().parse().map(Some).map_err(D::Error::custom)
}

fn lease_in_file<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    let checked = check_lease(read_duration("lease", from)?);
    checked.map(Some).map_err(|error| D::Error::custom(format!("`lease`: {error}")))
}

fn check_lease(lease: Duration) -> Result<Duration, String> {
    if !(LEASE_MIN..=LEASE_TTL_MAX).contains(&lease) {
        return Err(format!("{lease:?} is out of range: use 1s to 1d"));
    }
    Ok(lease)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn flags_override_the_file() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("bookie.toml");
        let text = "dir = 'data'\nlisten = 'a:1'\nmetastore = ['m:1', 'm:2']\nrack = 'r1'\nmax_clients = 9";
        fs::write(&path, text).unwrap();
        let flags = BookieSettings {
            listen: Some("b:2".to_owned()),
            metastore: vec!["m:3".to_owned()],
            ..BookieSettings::default()
        };
        let settings = flags.or_from_file(Some(&path)).unwrap();
        assert_eq!(settings.dir, [dir.path().join("data")]);
        assert_eq!(settings.listen.as_deref(), Some("b:2"));
        assert_eq!(settings.metastore, ["m:3"]);
        assert_eq!(settings.rack.as_deref(), Some("r1"));
        assert_eq!(settings.max_clients, NonZeroU32::new(9));
    }

    #[test]
    fn missing_directories_with_a_comma_or_a_tilde_are_refused() {
        let home = TempDir::new().unwrap();
        for (name, why) in [("a,b", "repeat it"), ("a,", "repeat it"), ("~/a", "home")] {
            let dir = home.path().join(name);
            let error = check_dir(&dir).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
            fs::create_dir_all(&dir).unwrap();
            check_dir(&dir).unwrap();
        }
        check_dir(&home.path().join("new")).unwrap();
    }

    #[test]
    fn dir_is_a_path_or_a_list() {
        let home = TempDir::new().unwrap();
        let path = home.path().join("bookie.toml");
        fs::write(&path, "dir = ['a', '/b']").unwrap();
        let settings = BookieSettings::default().or_from_file(Some(&path)).unwrap();
        assert_eq!(settings.dir, [home.path().join("a"), "/b".into()]);
        let flags = BookieSettings { dir: vec!["c".into()], ..BookieSettings::default() };
        assert_eq!(flags.or_from_file(Some(&path)).unwrap().dir, [PathBuf::from("c")]);
        fs::write(&path, "dir = 7").unwrap();
        let error = BookieSettings::default().or_from_file(Some(&path)).err().unwrap().to_string();
        assert!(error.contains("a path, or a list"), "{error}");
    }

    #[test]
    fn min_free_is_a_number_or_a_percentage() {
        let home = TempDir::new().unwrap();
        let path = home.path().join("bookie.toml");
        for (value, expected) in [("7", MinFree::Bytes(7)), ("'5%'", MinFree::Percent(5))] {
            fs::write(&path, format!("min_free = {value}")).unwrap();
            let settings = BookieSettings::default().or_from_file(Some(&path)).unwrap();
            assert_eq!(settings.min_free, Some(expected));
        }
    }

    #[test]
    fn lease_is_a_duration_between_a_second_and_a_day() {
        let home = TempDir::new().unwrap();
        let path = home.path().join("bookie.toml");
        let read = |value: &str| {
            fs::write(&path, format!("lease = {value}")).unwrap();
            BookieSettings::default().or_from_file(Some(&path)).map(|settings| settings.lease)
        };
        assert_eq!(read("'1m'").unwrap(), Some(Duration::from_secs(60)));
        for (value, expected) in [
            ("5", "`lease`: `5` is not a valid duration"),
            ("'soon'", "`lease`: `soon` is not a valid duration"),
            ("'900ms'", "`lease`: 900ms is out of range: use 1s to 1d"),
            ("'25h'", "use 1s to 1d"),
        ] {
            let error = read(value).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
