//! `inkfast start cluster` and `inkfast demo`: all servers in one process.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::harness::{Cli, MetastoreStatus, Process, STRIPED, Signal, lines, wait_until};

/// A running `inkfast start cluster --dir data`.
struct ClusterProcess {
    process: Process,
    cli: Cli,
    /// The addresses of the line `ready metastore A1,A2 bookies B1 B2`.
    metastores: Vec<SocketAddr>,
    bookies: Vec<SocketAddr>,
}

impl ClusterProcess {
    fn start(home: &Path, args: &[&str]) -> Self {
        let args = [&["start", "cluster", "--dir", "data"], args].concat();
        let mut process = Process::start(home, None, &args);
        let line = process.wait_for_line("ready");
        let words: Vec<_> = line.split_whitespace().collect();
        let ["ready", "metastore", metastores, "bookies", bookies @ ..] = words.as_slice() else {
            panic!("`{line}`");
        };
        Self {
            process,
            cli: Cli::new(home, client_file(home)),
            metastores: metastores.split(',').map(|address| address.parse().unwrap()).collect(),
            bookies: bookies.iter().map(|address| address.parse().unwrap()).collect(),
        }
    }

    fn stop(self, signal: Signal) {
        self.process.signal(signal);
        self.process.wait().expect_success();
    }

    fn wait_healthy(&self) -> MetastoreStatus {
        let mut healthy = None;
        wait_until("all metastores are healthy", || {
            let status = MetastoreStatus::ask(&self.cli);
            healthy = status.filter(|status| status.is_healthy(&self.metastores, Some(0)));
            healthy.is_some()
        });
        healthy.expect("it was waited for")
    }
}

fn client_file(home: &Path) -> PathBuf {
    home.join("data/client.toml")
}

#[test]
fn the_suggested_commands_write_and_read_a_ledger_and_then_a_log() {
    let home = TempDir::new().unwrap();
    let mut cluster = Process::start(home.path(), None, &["start", "cluster"]);
    let mut script = "set -eo pipefail\n".to_owned();
    loop {
        let line = String::from_utf8(cluster.next_line().unwrap()).unwrap();
        if line.starts_with("ready") {
            break;
        }
        if line.starts_with("  ") {
            script += &line;
        }
    }

    let output = Process::start_by(&script, home.path(), None, &[]).wait().expect_success();
    let output = String::from_utf8(output).unwrap();
    let last_numbers = "99998\n99999\n100000\n";
    assert!(output.starts_with("ledger 0"), "{output}");
    assert!(output.contains(&format!("{last_numbers}log numbers")), "{output}");
    assert!(output.ends_with(last_numbers), "{output}");
    cluster.signal(Signal::Interrupt);
    cluster.wait().expect_success();
}

#[test]
fn the_demo_draws_both_fragments() {
    let home = TempDir::new().unwrap();
    let output = Process::start(home.path(), None, &["demo"]).wait().expect_success();
    let output = String::from_utf8(output).unwrap();
    let heading = output.lines().find(|line| line.trim_start().starts_with("fragment"));
    assert!(heading.unwrap().matches("entries").count() >= 2, "{output}");
}

#[test]
fn the_demo_takes_a_file() {
    let home = TempDir::new().unwrap();
    let mut file = lines(0..2000);
    file.extend_from_slice(b"\n\xff\0 and no newline");
    fs::write(home.path().join("file"), &file).unwrap();
    Process::start(home.path(), None, &["demo", "file"]).wait().expect_success();
    fs::write(home.path().join("empty"), "").unwrap();
    Process::start(home.path(), None, &["demo", "empty"]).wait().expect_success();
    let missing = Process::start(home.path(), None, &["demo", "no-such-file"]).wait();
    let error = missing.expect_failure(1);
    assert!(error.contains("no-such-file"), "{error}");
}

#[test]
fn a_cluster_keeps_its_data_and_ports_and_can_grow() {
    let home = TempDir::new().unwrap();
    let cluster = ClusterProcess::start(home.path(), &[]);
    let config = fs::read_to_string(client_file(home.path())).unwrap();
    let ledger = cluster.cli.write(&[], lines(0..1000));
    let open = cluster.cli.write(&["--leave-open"], lines(0..100));
    cluster.process.kill();

    // Without the cluster, a command fails instead of waiting for ever.
    cluster.cli.run(&["ledger", "list"]).expect_failure(1);

    let cluster = ClusterProcess::start(home.path(), &["--bookies", "5"]);
    assert_eq!(fs::read_to_string(client_file(home.path())).unwrap(), config);
    assert!(cluster.cli.read(&ledger) == lines(0..1000), "the content differs");
    cluster.cli.recover(&open);
    assert!(cluster.cli.read(&open) == lines(0..100));
    let striped = cluster.cli.write(STRIPED, lines(0..1000));
    assert!(cluster.cli.read(&striped) == lines(0..1000), "the content differs");
    cluster.stop(Signal::Terminate);

    let fewer = ["start", "cluster", "--dir", "data", "--bookies", "3"];
    let outcome = Process::start(home.path(), None, &fewer).wait();
    assert!(matches!(outcome.status, Some(1 | 2)), "{outcome}");
    assert!(outcome.stderr.contains('5'), "{outcome}");

    let cluster = ClusterProcess::start(home.path(), &["--bookies", "5"]);
    assert!(cluster.cli.read(&ledger) == lines(0..1000), "the content differs");
    cluster.stop(Signal::Interrupt);
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_three_metastores_can_be_stopped_and_killed() {
    let home = TempDir::new().unwrap();
    let args = ["--metastores", "3"];
    let mut cluster = ClusterProcess::start(home.path(), &args);
    let metastores = cluster.metastores.clone();
    assert_eq!((metastores.len(), cluster.bookies.len()), (3, 3));
    let config = fs::read_to_string(client_file(home.path())).unwrap();
    assert!(metastores.iter().all(|m| config.contains(&m.to_string())), "{config}");
    let id = cluster.wait_healthy().cluster;
    let ledger = cluster.cli.write(&[], lines(0..100));

    let end: [fn(ClusterProcess); 3] = [
        |cluster| drop(cluster.process.kill()),
        |cluster| cluster.stop(Signal::Terminate),
        |cluster| cluster.stop(Signal::Interrupt),
    ];
    for end in end {
        end(cluster);
        cluster = ClusterProcess::start(home.path(), &args);
        assert_eq!(cluster.metastores, metastores);
        assert_eq!(fs::read_to_string(client_file(home.path())).unwrap(), config);
        assert_eq!(cluster.wait_healthy().cluster, id);
        assert!(cluster.cli.read(&ledger) == lines(0..100), "the content differs");
        let new = cluster.cli.write(&[], lines(0..10));
        assert!(cluster.cli.read(&new) == lines(0..10), "the content differs");
    }
}

#[test]
fn a_cluster_directory_is_used_by_one_process_at_a_time() {
    let home = TempDir::new().unwrap();
    let mut cluster = ClusterProcess::start(home.path(), &[]);
    let second = Process::start(home.path(), None, &["start", "cluster", "--dir", "data"]);
    second.wait().expect_failure(1);
    cluster.process.assert_running();
    let ledger = cluster.cli.write(&[], "a\n");
    assert_eq!(cluster.cli.read(&ledger), b"a\n");
}

#[test]
fn a_cluster_can_run_without_a_directory() {
    let home = TempDir::new().unwrap();
    for args in [&[][..], &["--metastores", "3", "--bookies", "1"]] {
        let args = [&["start", "cluster"], args].concat();
        let mut process = Process::start(home.path(), None, &args);
        process.wait_for_line("ready");
        process.signal(Signal::Terminate);
        process.wait().expect_success();
    }
}

#[test]
fn invalid_numbers_of_metastores_are_rejected() {
    let home = TempDir::new().unwrap();
    for number in ["0", "-1", "three", ""] {
        let args = ["start", "cluster", "--dir", "data", "--metastores", number];
        Process::start(home.path(), None, &args).wait().expect_failure(2);
        assert!(!home.path().join("data").exists(), "{number}: the directory was created");
    }
}
