//! Checks the cluster that `scripts/release-data` has written with a release. That script describes the data.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::library;
use crate::harness::{
    Cli, Daemon, Library, Outcome, Process, StartingDaemon, recover_alone, reserve_address,
    wait_until, write_config,
};

/// The clients that the access rules distinguish from `client`, which may do everything.
const CLIENTS: [&str; 4] = ["shop", "audit", "retired", "stranger"];

/// The unpacked data, and a running metastore.
struct Release<'a> {
    home: &'a Path,
    /// The ids of ledgers and bookies, and the position `after-gap`.
    names: BTreeMap<String, String>,
    metastore: Daemon,
    cli: Cli,
}

/// Panics unless all data in `home` is readable, and its rules are in force.
pub(super) fn assert_data_opens(home: &Path) {
    let run = |args: &[&str]| Process::start(home, None, args).wait().expect_success();
    for bookie in ["b1", "b2", "b3", "b4"] {
        run(&[&["doctor", "bookie"], &directories(bookie)[..]].concat());
    }
    assert!(
        Command::new("cp").args(["-a", "m", "m2"]).current_dir(home).status().unwrap().success()
    );
    run(&["metastore", "backup", "offline", "--dir", "m2"]);
    run(&[&["certs", "create", "--dir", "certs", "--name", "b3"], &CLIENTS[..]].concat());

    recover_alone(home, "backup", "restored").expect_success();
    // A restore puts open ledgers into recovery, and only an open ledger is listed with a writer.
    Release::start(home, "restored").assert_metadata(&["state", "writer"]);

    // The data of 0.1.2 has neither mirrors, nor seals, options and properties.
    let has_mirrors = home.join("b1/.mirror").exists();
    if has_mirrors {
        assert_mirrors_open(home);
    }

    let release = Release::start(home, "m");
    release.assert_metadata(&[]);
    let others = ["b1", "b3", "b4"].map(|name| (name, release.spawn_bookie(name)));
    let others = others.map(|(name, bookie)| release.wait_ready(name, bookie));
    assert_eq!(release.cli.run(&["status"]).status, Some(1), "b2 has incomplete replicas");
    let _second = release.wait_ready("b2", release.spawn_bookie("b2"));
    wait_until("the cluster is healthy", || release.cli.run(&["status"]).status == Some(0));

    release.assert_listed_logs();
    let library = Library::new(home.join("certs"), vec![release.metastore.address]);
    library.run(library::assert_readable(&library.client()));
    if has_mirrors {
        library.run(library::assert_properties(&library.client()));
        release.assert_settings();
    }
    release.assert_ledgers();
    release.assert_logs();
    release.assert_access();
    if home.join("archive/logs/replaced").exists() {
        release.assert_killed_replacement();
    }
    release.assert_retention_is_enforced();
    if home.join("archive/logs/returned").exists() {
        release.assert_restores();
    }
    if home.join("archive/trims/noted").exists() {
        release.assert_noted_trim();
    }
    if home.join("archive").exists() {
        release.assert_archive();
    }
    release.assert_drained_and_read_only();

    // Only b2 is left, which has completed these replicas.
    drop(others);
    release.assert_ledger("incomplete", 40);
    release.assert_log(&["degraded"], 1..=30);
}

/// Recovers the metastore from copies of the bookies alone.
fn assert_mirrors_open(home: &Path) {
    let copy = home.join("copy");
    fs::create_dir(&copy).unwrap();
    let mut cp = Command::new("cp");
    cp.args(["-a", "certs", "names", "b1", "b2", "b3-x", "b3-y", "b4", "copy"]);
    assert!(cp.current_dir(home).status().unwrap().success());
    let (nowhere, _reservation) = reserve_address();
    let bookies = ["b1", "b2", "b3", "b4"].map(|name| {
        let (address, reservation) = reserve_address();
        let args = bookie_args(name, nowhere);
        let args = Vec::from_iter(args.iter().map(String::as_str));
        (address.to_string(), Daemon::spawn_at(&copy, &args, &address.to_string()), reservation)
    });
    let addresses = bookies.each_ref().map(|it| it.0.as_str()).join(",");
    let recover = ["metastore", "recover", "--dir", "m", "--bookies", &addresses];
    let cli = client(&copy, nowhere, "client");
    wait_until("the metastore is recovered", || cli.run(&recover).status == Some(0));
    let recovered = Release::start(&copy, "m");
    let expected = parse_all(&fs::read_to_string(home.join("expected.access.json")).unwrap());
    assert_has(&recovered.json(&["access", "list"]), &expected[0], &[]);
    assert_eq!(recovered.json(&["log", "options", "tuned"])["segment_bytes"], 2 << 20);
}

fn bookie_args(name: &str, metastore: SocketAddr) -> Vec<String> {
    let identity = if name == "b3" { "--identity b3" } else { "" };
    let dirs = directories(name).join(" ");
    let args = format!(
        "bookie --metastore {metastore} --rack r{name} --certs certs --min-free 0 {dirs} {identity}"
    );
    args.split_whitespace().map(str::to_owned).collect()
}

impl<'a> Release<'a> {
    fn start(home: &'a Path, dir: &str) -> Self {
        let args = ["metastore", "--dir", dir, "--certs", "certs"];
        let metastore = Daemon::spawn(home, &args).wait_ready();
        let names = fs::read_to_string(home.join("names")).unwrap();
        let names = names.lines().map(|line| line.split_once(' ').unwrap());
        let names = names.map(|(name, id)| (name.to_owned(), id.to_owned())).collect();
        let cli = client(home, metastore.address, "client");
        Self { home, names, metastore, cli }
    }

    fn spawn_bookie(&self, name: &str) -> StartingDaemon {
        let args = bookie_args(name, self.metastore.address);
        Daemon::spawn(self.home, &Vec::from_iter(args.iter().map(String::as_str)))
    }

    fn wait_ready(&self, name: &str, bookie: StartingDaemon) -> Daemon {
        let bookie = bookie.wait_ready();
        assert_eq!(bookie.id.as_ref(), Some(&self.names[name]), "the id of {name}");
        bookie
    }

    /// Checks what the metastore knows without bookies. The fields `changed` of ledgers may differ.
    fn assert_metadata(&self, changed: &[&str]) {
        let mut expected = self.expected("ledgers.json").remove(0);
        // Only the bookies know whether the writer of an open ledger is connected.
        let ledgers = expected.as_array_mut().unwrap().iter_mut();
        let open = ledgers.filter(|ledger| ledger["state"] == "open");
        for writer in open.filter_map(|ledger| ledger.get_mut("writer")) {
            *writer = json!("unknown");
        }
        assert_has(&self.json(&["ledger", "list"]), &expected, changed);
        assert_has(&self.json(&["access", "list"]), &self.expected("access.json")[0], &[]);
        assert_eq!(numbers_in(&self.text(&["bookie", "repairs"])), ["3600", "64"]);
        let retention = self.text(&["log", "retain", "kept"]);
        assert_eq!(numbers_in(&retention), ["36500", "107374182400"]);
        let bookie = self.json(&["bookie", "show", &self.names["b2"]]);
        assert_has(&bookie, &json!({ "incomplete_ledgers": 2, "missing_bytes": 192 }), &[]);
    }

    /// Checks the list of logs, and the positions, epochs and times of records.
    fn assert_listed_logs(&self) {
        // The bookies may have trimmed `expiring` by now.
        let stable = |logs: &Value| -> Value {
            let logs = logs.as_array().unwrap().iter();
            logs.filter(|log| log["log"] != "expiring").cloned().collect()
        };
        let expected = stable(&self.expected("logs.json")[0]);
        assert_has(&stable(&self.json(&["log", "list"])), &expected, &[]);

        let mut ends = Vec::new();
        for args in [&["orders"][..], &["restored", "--to", "49"], &["led"]] {
            let records = parse_all(&self.text(&[&["log", "read", "--json"], args].concat()));
            ends.extend([records.first(), records.last()].map(|record| record.unwrap().clone()));
        }
        assert_has(&ends.into(), &self.expected("records").into(), &[]);
    }

    fn assert_ledgers(&self) {
        let closed = [("closed", 100), ("empty", 0), ("striped", 60), ("fragments", 200)];
        for (name, entries) in closed.into_iter().chain([("fenced", 100), ("custom", 20)]) {
            self.assert_ledger(name, entries);
        }
        let large = b"a large entry\n".iter().copied().cycle().take(3_000_000);
        assert!(self.cli.read(&self.names["large"]).into_iter().eq(large));
        self.cli.run(&["ledger", "read", &self.names["deleted"]]).expect_failure(1);
        let forced = self.json(&["ledger", "show", &self.names["forced"]]);
        assert_has(&forced, &json!({ "state": "closed", "forced_end": { "by": "admin" } }), &[]);
        for (name, entries) in [("open", 50), ("in-recovery", 70), ("empty-open", 0)] {
            self.text(&["ledger", "recover", &self.names[name]]);
            self.assert_ledger(name, entries);
        }
        assert_eq!(self.cli.read(&self.cli.write(&[], seq(1..=10))), seq(1..=10).as_bytes());
    }

    fn assert_logs(&self) {
        self.assert_log(&["orders"], 101..=250);
        let before_gap = self.cli.run(&["log", "read", "restored"]);
        assert_eq!(before_gap.stdout, seq(1..=50).as_bytes());
        before_gap.expect_failure(1);
        self.assert_log(&["restored", "--from", &self.names["after-gap"]], 51..=60);
        let binary = self.cli.run(&["log", "read", "gr\u{f6}\u{df}e/\u{65e5}\u{672c} 1"]);
        assert_eq!(binary.expect_success(), b"a\0\xff\n");
        self.cli.run(&["log", "show", "gone"]).expect_failure(1);
        append(&self.cli, "led", 31).expect_success();
        self.assert_log(&["led"], 1..=31);
    }

    /// Checks the seal, and the options that the next takeover uses.
    fn assert_settings(&self) {
        append(&self.cli, "sealed", 26).expect_failure(1);
        assert_eq!(self.text(&["log", "tail", "sealed", "--from", "0"]), seq(1..=25));
        append(&self.cli, "tuned", 11).expect_success();
        let ledgers = self.json(&["ledger", "list"]);
        let last = ledgers.as_array().unwrap().last().unwrap();
        assert_has(last, &json!({ "log": "tuned", "ensemble": 2, "strict_racks": true }), &[]);
    }

    fn assert_access(&self) {
        let [shop, audit, retired, stranger] =
            CLIENTS.map(|name| client(self.home, self.metastore.address, name));
        append(&shop, "orders", 251).expect_success();
        let read = |cli: &Cli, log| cli.run(&["log", "read", log]);
        assert_eq!(read(&audit, "orders").expect_success(), seq(101..=251).as_bytes());
        append(&audit, "orders", 252).expect_failure(1);
        assert_eq!(audit.read(&self.names["striped"]), seq(1..=60).as_bytes());
        assert_eq!(read(&stranger, "kept").expect_success(), seq(1..=40).as_bytes());
        read(&stranger, "orders").expect_failure(1);
        let error = read(&retired.with_deadlines(&[("quorum", "3s")]), "orders").expect_failure(1);
        assert!(error.contains("blocked"), "{error}");
    }

    /// The cursor at 45 keeps the segment that begins at 40.
    fn assert_retention_is_enforced(&self) {
        wait_until("the log is trimmed", || self.json(&["log", "show", "expiring"])["first"] != 0);
        self.assert_log(&["expiring"], 41..=80);
    }

    /// Checks the link to an origin, a policy without a limit, and the lock of an unfinished restore.
    fn assert_restores(&self) {
        self.assert_log(
            &["returned", "--from", "0", "--to", "39", "--archive", "./archive"],
            1..=40,
        );
        assert_eq!(
            self.text(&["archive", "read", "./archive", "returned", "--from", "0"]),
            seq(1..=40)
        );
        assert_eq!(self.json(&["log", "show", "returned"])["retention"]["archived_by"], "client");
        assert!(append(&self.cli, "unfinished", 21).expect_failure(1).contains("being restored"));
        self.text(&["archive", "restore", "./archive", "archived", "--as", "unfinished"]);
        self.assert_log(&["unfinished", "--to", "39"], 1..=40);
    }

    /// The backup has two trims of the log. A restore repeats only the one that the archive has a note of.
    fn assert_noted_trim(&self) {
        self.text(&["log", "delete", "noted", "--yes"]);
        self.text(&["archive", "restore", "./archive", "--all", "noted", "--settings", "backup"]);
        self.assert_log(&["noted", "--to", "29"], 11..=30);
    }

    /// Checks that the replacement still knows the log's seal, and has paused retention. Resumes retention.
    fn assert_killed_replacement(&self) {
        let replace = ["archive", "restore", "./archive", "replaced", "--replace", "--yes"];
        assert_eq!(self.json(&replace)["retention_paused"], true);
        self.assert_log(&["replaced"], 1..=30);
        assert!(append(&self.cli, "replaced", 31).expect_failure(1).contains("sealed"));
        self.text(&["metastore", "resume-retention"]);
    }

    /// Checks that the archive is readable and can be continued, and that the policy waits for it.
    fn assert_archive(&self) {
        let first = || self.json(&["log", "show", "archived"])["first"].clone();
        assert_eq!(first(), 40);
        self.assert_log(&["archived", "--from", "0", "--archive", "./archive"], 1..=80);
        self.text(&["archive", "copy", "./archive", "archived"]);
        self.text(&["archive", "check", "./archive"]);
        assert_eq!(self.text(&["archive", "read", "./archive", "archived"]), seq(1..=80));
        wait_until("the archived records are trimmed", || first() == 60);
    }

    fn assert_drained_and_read_only(&self) {
        let id = self.names["b4"].as_str();
        let listed = self.json(&["bookie", "list"]);
        let listed = listed.as_array().unwrap().iter().find(|bookie| bookie["id"] == id);
        assert_eq!(listed.unwrap()["state"], "drained");
        self.text(&["bookie", "stop-drain", id]);
        wait_until("b4 is read-only", || {
            !self.json(&["bookie", "show", id])["read_only"].is_null()
        });
    }

    fn assert_ledger(&self, name: &str, entries: u64) {
        assert_eq!(self.text(&["ledger", "read", &self.names[name]]), seq(1..=entries), "{name}");
    }

    fn assert_log(&self, args: &[&str], numbers: RangeInclusive<u64>) {
        assert_eq!(self.text(&[&["log", "read"], args].concat()), seq(numbers), "{args:?}");
    }

    fn text(&self, args: &[&str]) -> String {
        String::from_utf8(self.cli.run(args).expect_success()).unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[args, &["-o", "json"]].concat())).unwrap()
    }

    /// Returns the JSON values that the release has printed into a file.
    fn expected(&self, file: &str) -> Vec<Value> {
        parse_all(&fs::read_to_string(self.home.join(format!("expected.{file}"))).unwrap())
    }
}

/// Panics unless `found` has all that `expected` has, except for the fields `ignored`. It may have more fields.
fn assert_has(found: &Value, expected: &Value, ignored: &[&str]) {
    match (found, expected) {
        (Value::Object(fields), Value::Object(expected)) => {
            for (name, value) in expected.iter().filter(|(it, _)| !ignored.contains(&it.as_str())) {
                let field = fields.get(name).unwrap_or_else(|| panic!("no {name} in {found}"));
                assert_has(field, value, ignored);
            }
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            found.iter().zip(expected).for_each(|(it, value)| assert_has(it, value, ignored));
        }
        _ => assert_eq!(found, expected),
    }
}

fn client(home: &Path, metastore: SocketAddr, name: &str) -> Cli {
    let config = write_config(home, &format!("{name}.toml"), &[metastore], "certs");
    if name != "client" {
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, format!("{text}identity = {name:?}\n")).unwrap();
    }
    Cli::new(home, config)
}

fn append(cli: &Cli, log: &str, number: u64) -> Outcome {
    let mut process = cli.start(&["log", "write", log]);
    process.send(seq(number..=number));
    process.end_input();
    process.wait()
}

fn directories(bookie: &str) -> Vec<&str> {
    if bookie == "b3" { vec!["--dir", "b3-x", "--dir", "b3-y"] } else { vec!["--dir", bookie] }
}

fn seq(numbers: RangeInclusive<u64>) -> String {
    numbers.map(|number| number.to_string() + "\n").collect()
}

fn numbers_in(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_ascii_digit()).filter(|number| !number.is_empty()).collect()
}

fn parse_all(text: &str) -> Vec<Value> {
    serde_json::Deserializer::from_str(text).into_iter().map(Result::unwrap).collect()
}
