//! Recovery and fencing: writers that are killed or paused.

use crate::harness::{
    Cli, Cluster, Process, Signal, assert_fenced, assert_keeps_confirmed, last_entry, lines,
};

/// Enough lines that the writer is still busy when its first entries are confirmed.
const MANY: u64 = 300_000;

#[test]
fn recovery_keeps_what_a_killed_writer_confirmed() {
    let cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..MANY));
    writer.wait_confirmed(2000);
    let ledger = writer.ledger.clone();
    let confirmed = writer.kill();

    let end = recover_three_times_at_once(&cluster.cli, &ledger);
    assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
    assert_eq!(cluster.cli.recover(&ledger), end, "a later recovery found another end");
}

#[test]
fn a_paused_writer_confirms_nothing_after_its_recovery() {
    let cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..MANY));
    writer.wait_confirmed(100);
    writer.signal(Signal::Stop);
    let end = cluster.cli.recover(&writer.ledger);
    writer.signal(Signal::Continue);
    writer.send(lines(MANY..MANY + 1));
    let ledger = writer.ledger.clone();
    let (outcome, confirmed) = writer.wait();
    assert_fenced(outcome);
    assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
}

/// Returns the last entry. Panics unless all three recoveries found the same.
fn recover_three_times_at_once(cli: &Cli, ledger: &str) -> u64 {
    let recoveries = [(); 3].map(|()| cli.start_recovery(ledger));
    let [first, second, third] = recoveries.map(Process::wait).map(last_entry);
    assert!(first == second && second == third, "{first}, {second}, {third}");
    first
}
