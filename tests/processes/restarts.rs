//! Restarts: servers that are killed, stopped, emptied or moved.

use std::fs;
use std::path::Path;

use crate::harness::{Cli, Cluster, Daemon, Signal, UNSTRIPED, assert_keeps_confirmed, lines};

#[test]
fn a_killed_cluster_keeps_confirmed_entries_and_fences() {
    let mut cluster = Cluster::start(3);
    let closed = cluster.cli.write(&[], lines(0..3000));
    let fenced = cluster.cli.write(&["--leave-open"], lines(0..500));
    let fenced_end = cluster.cli.recover(&fenced);
    let open = cluster.cli.write(&["--leave-open"], lines(0..700));
    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..300_000));
    writer.wait_confirmed(1000);
    cluster.kill_and_restart();
    let written = writer.ledger.clone();
    let confirmed = writer.kill();

    assert!(cluster.cli.read(&closed) == lines(0..3000), "the content differs");
    assert!(cluster.cli.show(&fenced).contains("closed"));
    assert_eq!(cluster.cli.recover(&fenced), fenced_end);
    assert_keeps_confirmed(&cluster.cli.read(&fenced), Some(499), fenced_end);
    let end = cluster.cli.recover(&open);
    assert_keeps_confirmed(&cluster.cli.read(&open), Some(699), end);
    let end = cluster.cli.recover(&written);
    assert_keeps_confirmed(&cluster.cli.read(&written), confirmed, end);

    let new = cluster.cli.write(&[], lines(0..100));
    assert!(![closed, fenced, open, written].contains(&new), "an id was used again");
    assert!(cluster.cli.read(&new) == lines(0..100));
}

/// Two of three bookies have the entries. One of the two loses its data, and the other is down. If
/// the emptied bookie kept its identity, it and the third would agree that the entries never
/// existed.
#[test]
fn recovery_does_not_trust_an_emptied_bookie() {
    let mut cluster = Cluster::start(3);
    let closed = cluster.cli.write(&[], lines(0..100));
    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..10));
    writer.wait_confirmed(9);
    cluster.bookies[2].kill();
    writer.send(lines(10..1000));
    writer.wait_confirmed(999);
    let ledger = writer.ledger.clone();
    let confirmed = writer.kill();

    cluster.bookies[2].restart();
    cluster.bookies[0].kill();
    fs::remove_dir_all(cluster.bookie_dir(0)).unwrap();
    cluster.bookies[0].restart_with(&["--new-bookie"]);
    assert!(cluster.cli.read(&closed) == lines(0..100), "the other bookies have lost a copy");

    cluster.bookies[1].kill();
    impatient(&cluster).run(&["ledger", "recover", &ledger]).expect_failure(1);
    cluster.bookies[1].restart();
    let end = cluster.cli.recover(&ledger);
    assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
    // For new ledgers, the emptied bookie is like any other.
    let new = cluster.cli.write(&[], lines(0..100));
    assert!(cluster.cli.read(&new) == lines(0..100));
}

/// The restored directory lacks entries that it has acknowledged. It is sound, and so nothing in the
/// directory itself shows that.
#[test]
fn recovery_does_not_trust_a_directory_restored_from_a_backup() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    let backup = cluster.home().join("backup");
    cluster.bookies[0].kill();
    copy_dir(&cluster.bookie_dir(0), &backup);
    cluster.bookies[0].restart();

    // A new ledger, since the writer has given up the bookie that was away.
    writer.kill();
    let mut writer = cluster.cli.writer(UNSTRIPED);
    cluster.bookies[2].process().signal(Signal::Stop);
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    let ledger = writer.ledger.clone();
    let confirmed = writer.kill();
    cluster.bookies[2].process().signal(Signal::Continue);

    cluster.bookies[0].kill();
    fs::remove_dir_all(cluster.bookie_dir(0)).unwrap();
    fs::rename(&backup, cluster.bookie_dir(0)).unwrap();
    cluster.bookies[0].restart();
    cluster.bookies[1].kill();
    let refused = impatient(&cluster).run(&["ledger", "recover", &ledger]).expect_failure(1);
    assert!(refused.contains("rolled back"), "{refused}");
    cluster.bookies[1].restart();
    let end = cluster.cli.recover(&ledger);
    assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
}

/// Returns a client for recoveries that must fail: they ask the bookies again until the deadline.
fn impatient(cluster: &Cluster) -> Cli {
    cluster.cli.with_deadlines(&[("recovery", "5s")])
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn two_bookies_can_exchange_their_addresses() {
    let mut cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--leave-open"], lines(0..100));
    let [first, second, ..] = cluster.bookies.as_mut_slice() else { unreachable!() };
    first.kill();
    second.kill();
    std::mem::swap(&mut first.address, &mut second.address);
    first.restart();
    second.restart();
    let end = cluster.cli.recover(&ledger);
    assert_keeps_confirmed(&cluster.cli.read(&ledger), Some(99), end);
}

#[test]
fn servers_stop_cleanly_on_signals_and_start_again() {
    let mut cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], lines(0..100));
    for signal in [Signal::Terminate, Signal::Interrupt] {
        let Cluster { metastore, bookies, .. } = &mut cluster;
        for daemon in bookies.iter_mut().chain([metastore]) {
            let process = daemon.process.take().unwrap();
            process.signal(signal);
            let outcome = process.wait();
            let log = outcome.stderr.clone();
            outcome.expect_success();
            assert_eq!(log.matches(" stopped ").count(), 1, "{log}");
            assert!(!log.contains("ERROR") && !log.contains("connection refused"), "{log}");
        }
        cluster.metastore.restart();
        cluster.bookies.iter_mut().for_each(Daemon::restart);
        assert!(cluster.cli.read(&ledger) == lines(0..100));
    }
}
