//! The guarantees to users of earlier releases: the data of each opens, and the commands and options of the last one
//! work. `tests/releases` has a folder for each release, made by `scripts/release`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use inkfast::ledger::{EntryId, LedgerId};
use inkfast::{Bytes, Client};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{
    Cli, Daemon, Library, Process, StartingDaemon, create_certs, recover_alone, write_config,
};

mod commands;
mod library;
mod sessions;

/// The commits of the releases, oldest first.
const RELEASES: [&str; 9] = [
    "3f0f3a8", "f4f10b6", "b821692", "dfa58ec", "0c6f473", "d246cc6", "b01fb86", "11ad8b4",
    "008836b",
];

/// A ledger with custom metadata and a cursor, which no command writes.
const NAMESPACE: &str = "library";
const CURSOR: (&str, u64) = ("billing", 30);

#[test]
fn data_of_earlier_releases_opens() {
    // Each in a thread, so that they wait for their servers at the same time.
    let checks = RELEASES.map(|it| thread::spawn(move || assert_data_opens(&folder(it))));
    checks.into_iter().for_each(|check| check.join().unwrap());
}

fn assert_data_opens(release: &Path) {
    let home = TempDir::new().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(release.join("data.tar.gz")).current_dir(home.path());
    assert!(tar.status().unwrap().success());
    create_certs(home.path(), "certs");
    if home.path().join("names").exists() {
        commands::assert_data_opens(home.path());
    } else {
        assert_early_data_opens(&home);
    }
}

/// Checks the data of 3f0f3a8 and f4f10b6, which has another layout than `scripts/release-data` writes.
fn assert_early_data_opens(home: &TempDir) {
    let metastore = ["metastore", "--dir", "m", "--certs", "certs"];
    let mut metastore = Daemon::spawn(home.path(), &metastore).wait_ready();
    let bookies = (1..).map(|n| format!("b{n}")).take_while(|dir| home.path().join(dir).is_dir());
    let bookies = bookies.map(|dir| spawn_bookie(home.path(), &dir, &metastore));
    let bookies: Vec<_> = bookies.collect();
    let bookies: Vec<_> = bookies.into_iter().map(StartingDaemon::wait_ready).collect();
    let config = write_config(home.path(), "client.toml", &[metastore.address], "certs");
    let cli = Cli::new(home.path(), config);

    let listed = fs::read(home.path().join("ledgers.json")).unwrap();
    let listed: Value = serde_json::from_slice(&listed).unwrap();
    assert_lists(&cli, &listed);
    let library = Library::new(home.path().join("certs"), vec![metastore.address]);
    library.run(assert_readable(&library.client(), home.path(), &listed));

    drop(bookies);
    recover_alone(home.path(), "backup", "restored").expect_success();
    metastore.kill();
    let restored = ["metastore", "--dir", "restored", "--certs", "certs"];
    let address = metastore.address.to_string();
    let _restored = Daemon::spawn_at(home.path(), &restored, &address).wait_ready();
    assert_lists(&cli, &listed);
}

/// Panics unless ledgers and logs have the contents that are in files with their names.
async fn assert_readable(client: &Client, files: &Path, ledgers: &Value) {
    for ledger in ledgers.as_array().unwrap() {
        let id = LedgerId::new(ledger["ledger"].as_u64().unwrap()).unwrap();
        // This returns the reader of a closed ledger, too.
        let reader = client.recover_ledger(id).await.unwrap();
        // A read without an end would fail after the entries of a force-closed ledger.
        let mut entries = reader.read(..EntryId::new(reader.metadata().entry_count().unwrap()));
        let mut read = Vec::new();
        while let Some(entry) = entries.next().await {
            read.extend(entry.unwrap().payload());
        }
        // The files of segments are those of their logs.
        if let Ok(written) = fs::read(files.join(format!("ledger-{id}"))) {
            assert!(read == written, "ledger {id} differs");
        }
    }
    if let Ok(mut written) = fs::read(files.join("log-orders")) {
        let log = client.log("orders");
        log.take_over().await.unwrap().append("one more").await.unwrap().await.unwrap();
        written.extend(b"one more");
        let mut records = log.read(log.info().await.unwrap().first..);
        let mut read = Vec::new();
        while let Some(record) = records.next().await {
            read.extend(record.unwrap().bytes);
        }
        assert!(read == written, "the log differs");
        assert_eq!(log.cursor(CURSOR.0).get().await.unwrap().0, CURSOR.1);
    }
    let ledger = client.list_ledgers(Some(NAMESPACE)).next().await.unwrap().unwrap();
    assert_eq!(ledger.custom, custom_metadata());
}

/// Starts a bookie in the directory `dir`, and in `dir-2` if there is one.
fn spawn_bookie(home: &Path, dir: &str, metastore: &Daemon) -> StartingDaemon {
    let second = format!("{dir}-2");
    let mut dirs = vec!["--dir", dir];
    if home.join(&second).is_dir() {
        dirs.extend(["--dir", &second]);
    }
    let doctor = [&["doctor", "bookie"], &dirs[..]].concat();
    Process::start(home, None, &doctor).wait().expect_success();
    let metastore = metastore.address.to_string();
    let args = ["bookie", "--metastore", &metastore, "--certs", "certs", "--min-free", "0"];
    Daemon::spawn(home, &[&args, &dirs[..]].concat())
}

/// Panics unless these ledgers and no others are listed, the closed ones with all these fields.
fn assert_lists(cli: &Cli, ledgers: &Value) {
    let listed = cli.run(&["ledger", "list", "-o", "json"]).expect_success();
    let listed: Vec<Value> = serde_json::from_slice(&listed).unwrap();
    assert_eq!(listed.len(), ledgers.as_array().unwrap().len(), "{listed:?}");
    for ledger in ledgers.as_array().unwrap() {
        let found = listed.iter().find(|found| found["ledger"] == ledger["ledger"]);
        let found = found.unwrap_or_else(|| panic!("not listed: {ledger}"));
        // The others may have been recovered since.
        if ledger["state"] == "closed" {
            for (field, value) in ledger.as_object().unwrap() {
                assert_eq!(&found[field], value, "{field} of {found}");
            }
        }
    }
}

fn custom_metadata() -> BTreeMap<String, Bytes> {
    BTreeMap::from([("purpose".to_owned(), Bytes::from_static(&[0, 1, 2, 255]))])
}

#[test]
fn status_shows_the_version_of_each_daemon() {
    let cluster = crate::harness::Cluster::start(1);
    let status = cluster.cli.run(&["status", "-o", "json"]).expect_success();
    let status: Value = serde_json::from_slice(&status).unwrap();
    assert_eq!(status["metastore"]["members"][0]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["bookies"][0]["version"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn commands_and_options_of_the_last_release_exist() {
    let mut released: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in include_str!("../releases/options.txt").lines() {
        let line = format!(" {line}");
        let (command, option) = line.split_at(line.find(" -").unwrap());
        released.entry(command.to_owned()).or_default().extend(flags(option));
    }
    assert!(released.len() > 40, "the commands were not found");
    let home = TempDir::new().unwrap();
    for (command, released) in released {
        let args: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
        let help = Process::start(home.path(), None, &args).wait().expect_success();
        let help = String::from_utf8(help).unwrap();
        let offered = help.lines().filter(|line| line.trim_start().starts_with('-'));
        let offered: BTreeSet<_> = offered.flat_map(flags).collect();
        let missing: Vec<_> = released.difference(&offered).collect();
        assert!(missing.is_empty(), "inkfast {command}: {missing:?} are missing");
    }
}

/// Returns the names of an option, such as `-o <` and `--output <` for `-o, --output <FORMAT>  The format`. The
/// bracket says that it takes a value. An option whose value is optional has both forms.
fn flags(help: &str) -> Vec<String> {
    let names = help.trim().split("  ").next().unwrap_or_default();
    if let Some((names, _)) = names.split_once(" [<") {
        return [flags(names), flags(&format!("{names} <"))].concat();
    }
    let (names, value) = names.split_once(" <").map_or((names, ""), |(names, _)| (names, " <"));
    names.split(", ").map(|name| format!("{name}{value}")).collect()
}

fn folder(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases").join(release)
}
