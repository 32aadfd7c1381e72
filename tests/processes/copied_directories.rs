//! Data directories that are copied while their bookie runs, as by the snapshot of a volume. Nothing in the
//! copy tells it from the original.

use serde_json::Value;

use crate::harness::{
    Cluster, Daemon, Process, Signal, StartingDaemon, UNSTRIPED, assert_keeps_confirmed,
    last_entry, lines, wait_until,
};
use crate::restarts::copy_dir;

/// Logged by a bookie that waits for the end of another process with its identity.
const WAITS: &str = "another process is registered with this bookie id";

/// Copies the directory of a bookie while it runs, and starts a bookie with the copy.
fn start_copy(cluster: &Cluster, bookie: usize) -> StartingDaemon {
    copy_dir(&cluster.bookie_dir(bookie), &cluster.home().join("copy"));
    restart_copy(cluster)
}

fn restart_copy(cluster: &Cluster) -> StartingDaemon {
    let metastore = cluster.metastore.address.to_string();
    let args = ["bookie", "--dir", "copy", "--metastore", &metastore, "--certs", "certs"];
    Daemon::spawn(cluster.home(), &[&args[..], &["--min-free", "0"]].concat())
}

/// Waits until a bookie is registered at its address.
fn wait_registered(cluster: &Cluster, bookie: &Daemon) {
    let id = bookie.id.as_deref().unwrap();
    let address = Value::from(bookie.address.to_string());
    wait_until("the bookie is registered", || {
        let shown = cluster.cli.run(&["bookie", "list", "-o", "json"]).expect_success();
        let shown: Value = serde_json::from_slice(&shown).unwrap();
        let mut bookies = shown.as_array().unwrap().iter();
        bookies.any(|found| found["id"] == id && found["address"] == address)
    });
}

/// The original confirms records after its copy was started, and is stopped when the move looks complete.
/// If the copy had served at once, it and the bookie that was away would agree that these records never
/// existed.
#[test]
fn a_copy_that_has_met_its_original_serves_only_as_a_rollback() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    cluster.bookies[2].kill();
    assert!(start_copy(&cluster, 1).wait().expect_failure(2).contains("it is a copy"));

    writer.send(lines(100..200));
    writer.wait_confirmed(199);
    let ledger = writer.ledger.clone();
    let confirmed = writer.kill();
    let original = cluster.bookies[1].process.take().unwrap();
    original.signal(Signal::Terminate);
    original.wait().expect_success();
    assert!(restart_copy(&cluster).wait().expect_failure(2).contains("it is a copy"));
    let prepare = ["bookie", "prepare", "--rolled-back", "--dir", "copy"];
    Process::start(cluster.home(), None, &prepare).wait().expect_success();
    let copy = restart_copy(&cluster).wait_ready();
    assert_eq!(copy.id, cluster.bookies[1].id);
    cluster.bookies[1] = copy;

    cluster.bookies[0].kill();
    cluster.bookies[2].restart();
    let recovery = cluster.cli.start_recovery(&ledger);
    cluster.bookies[0].restart();
    let end = last_entry(recovery.wait());
    assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
}

/// The original is suspended until its registration has ended, and resumed when the copy has its place.
#[test]
fn an_original_that_was_replaced_ends_and_leaves_the_registration_to_the_copy() {
    let mut cluster = Cluster::start(1);
    cluster.bookies[0].process().signal(Signal::Stop);
    let copy = start_copy(&cluster, 0).wait_ready();
    assert_eq!(copy.id, cluster.bookies[0].id);

    let original = cluster.bookies[0].process.take().unwrap();
    original.signal(Signal::Continue);
    let error = original.wait().expect_failure(1);
    assert!(error.contains("taken over this bookie id with a copy"), "{error}");
    wait_registered(&cluster, &copy);

    // A supervisor starts it again. It must not push out the copy, which is the newer one.
    assert!(cluster.bookies[0].respawn().wait().expect_failure(2).contains("it is a copy"));
    wait_registered(&cluster, &copy);
}

#[test]
fn a_bookie_that_is_restarted_in_place_waits_for_nothing() {
    let mut cluster = Cluster::start(1);
    for _ in 0..2 {
        cluster.bookies[0].kill();
        cluster.bookies[0].restart();
        let log = cluster.bookies[0].process().log();
        assert!(!log.contains(WAITS), "{log}");
    }
}
