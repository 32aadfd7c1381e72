//! `inkfast doctor`, on the directory of a real bookie.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::harness::{Cluster, Outcome, Process, lines};

/// Returns the content of all files of a directory.
fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap());
    files.map(|it| (it.file_name().into_string().unwrap(), fs::read(it.path()).unwrap())).collect()
}

/// Runs the doctor on the first bookie's directory.
fn doctor(cluster: &Cluster, args: &[&str]) -> Outcome {
    let dir = cluster.bookie_dir(0);
    let bookie = ["doctor", "bookie", "--dir", dir.to_str().unwrap()];
    Process::start(cluster.home(), None, &[&bookie, args].concat()).wait()
}

fn output(outcome: Outcome) -> String {
    String::from_utf8(outcome.expect_success()).unwrap()
}

/// Starts a cluster with a closed and an open ledger, and kills the first bookie. Returns the
/// closed ledger, too.
fn cluster_with_killed_bookie() -> (Cluster, String) {
    let mut cluster = Cluster::start(3);
    // With an ack quorum of all bookies, the first one has every entry.
    let ledger = cluster.cli.write(&["--ack-quorum", "3"], lines(0..1000));
    cluster.cli.write(&["--ack-quorum", "3", "--leave-open"], lines(0..1000));
    cluster.bookies[0].kill();
    (cluster, ledger)
}

#[test]
fn a_killed_bookie_is_sound_and_its_files_do_not_change() {
    let (mut cluster, ledger) = cluster_with_killed_bookie();
    let dir = cluster.bookie_dir(0);
    let before = contents(&dir);
    let shown = output(doctor(&cluster, &[]));
    assert!(shown.trim_end().ends_with("\nsound"), "{shown}");
    cluster.bookies[0].assert_named_in(&shown);
    let json: Value =
        serde_json::from_slice(&doctor(&cluster, &["-o", "json"]).expect_success()).unwrap();
    assert_eq!(json["sound"], true);
    assert_eq!(json["directories"][0]["entries"], 2000);

    let listed = output(doctor(&cluster, &["records", "--ledger", &ledger]));
    assert_eq!(listed.lines().filter(|line| line.contains(" entry ")).count(), 1000);
    assert_eq!(doctor(&cluster, &["dump", &ledger, "77"]).expect_success(), b"line 77\n");
    doctor(&cluster, &["dump", &ledger, "77", "--out", "77.txt"]).expect_success();
    assert_eq!(fs::read(cluster.home().join("77.txt")).unwrap(), b"line 77\n");
    let error = doctor(&cluster, &["dump", &ledger, "1000"]).expect_failure(1);
    assert!(error.contains("missing or corrupt"), "{error}");
    assert!(contents(&dir) == before, "the doctor changed a file");

    cluster.bookies[0].restart();
    let error = doctor(&cluster, &[]).expect_failure(1);
    assert!(error.contains("in use"), "{error}");
    doctor(&cluster, &["rebuild-index"]).expect_failure(1);
    assert!(cluster.cli.read(&ledger) == lines(0..1000));
}

#[test]
fn a_flipped_bit_and_a_missing_journal_file_are_found() {
    let (cluster, ledger) = cluster_with_killed_bookie();
    let dir = cluster.bookie_dir(0);
    let journal_file = dir.join("log-0000000000000001");
    let mut bytes = fs::read(&journal_file).unwrap();
    let line = b"line 77\n";
    let at = bytes.windows(line.len()).position(|window| window == line).unwrap();
    bytes[at] ^= 4;
    fs::write(&journal_file, &bytes).unwrap();
    let before = contents(&dir);
    let outcome = doctor(&cluster, &[]);
    let shown = String::from_utf8(outcome.stdout.clone()).unwrap();
    let error = outcome.expect_failure(1);
    assert!(shown.contains("log-0000000000000001 is corrupt: "), "{shown}");
    assert!(error.contains("the journal is corrupt"), "{error}");
    let listed = output(doctor(&cluster, &["records", "--segment", "1"]));
    assert_eq!(listed.matches("DAMAGE").count(), 1);
    doctor(&cluster, &["dump", &ledger, "77"]).expect_failure(1);
    // A run has at most 512 entries, so this one is in another record.
    assert_eq!(doctor(&cluster, &["dump", &ledger, "589"]).expect_success(), b"line 589\n");
    // Only the index still lists the lost entry.
    let error = doctor(&cluster, &["rebuild-index"]).expect_failure(1);
    assert!(error.contains("the index is kept"), "{error}");
    assert!(contents(&dir) == before, "the doctor changed a file");

    fs::remove_file(&journal_file).unwrap();
    let outcome = doctor(&cluster, &[]);
    assert_eq!(outcome.status, Some(1));
    let shown = String::from_utf8(outcome.stdout).unwrap();
    assert!(shown.contains("the journal has no files"), "{shown}");
}

#[test]
fn a_bookie_with_a_damaged_log_takes_new_ledgers() {
    let (mut cluster, ledger) = cluster_with_killed_bookie();
    let journal_file = cluster.bookie_dir(0).join("log-0000000000000001");
    let mut bytes = fs::read(&journal_file).unwrap();
    let line = b"line 77\n";
    let at = bytes.windows(line.len()).position(|window| window == line).unwrap();
    bytes[at] ^= 4;
    fs::write(&journal_file, &bytes).unwrap();
    // Without the index, the bookie does not know which entries the journal has lost.
    fs::remove_file(cluster.bookie_dir(0).join("index.redb")).unwrap();
    cluster.bookies[0].restart();
    let new = cluster.cli.write(&["--ack-quorum", "3"], lines(0..1000));
    assert!(cluster.cli.read(&ledger) == lines(0..1000));
    cluster.bookies[1].kill();
    cluster.bookies[2].kill();
    assert!(cluster.cli.read(&new) == lines(0..1000));
}

#[test]
fn a_missing_index_is_rebuilt() {
    let (mut cluster, ledger) = cluster_with_killed_bookie();
    let index = cluster.bookie_dir(0).join("index.redb");
    fs::remove_file(&index).unwrap();
    let error = doctor(&cluster, &[]).expect_failure(1);
    assert!(error.contains("no entry is lost"), "{error}");
    assert!(!index.exists());
    let rebuilt = output(doctor(&cluster, &["rebuild-index"]));
    assert!(rebuilt.contains("2000 entries in 2 ledgers"), "{rebuilt}");
    let shown = output(doctor(&cluster, &[]));
    assert!(shown.contains("sound, up to log-0000000000000001"), "{shown}");
    cluster.bookies[0].restart();
    cluster.bookies[1].kill();
    cluster.bookies[2].kill();
    assert!(cluster.cli.read(&ledger) == lines(0..1000));
}

#[test]
fn a_directory_without_a_bookie_is_rejected() {
    let cluster = Cluster::start(0);
    let examine = |dir: &str| {
        Process::start(cluster.home(), None, &["doctor", "bookie", "--dir", dir]).wait()
    };
    let error = examine("missing").expect_failure(1);
    assert!(error.contains("no such directory"), "{error}");
    assert!(!cluster.home().join("missing").exists());
    let error = examine("certs").expect_failure(1);
    assert!(error.contains("not a bookie's data directory"), "{error}");
    Process::start(cluster.home(), None, &["doctor", "bookie"]).wait().expect_failure(2);
}
