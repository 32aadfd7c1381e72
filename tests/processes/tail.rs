//! `inkfast ledger tail` prints entries as soon as they are confirmed, to the end of the ledger.

use std::time::Duration;

use crate::harness::{
    Cluster, LedgerLoad, LedgerTail, Signal, UNSTRIPED, assert_keeps_confirmed, lines,
};

#[test]
fn the_tail_of_a_closed_ledger_ends_at_its_last_entry() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], lines(0..3000));
    for from in [0, 1, 2990, 2999] {
        LedgerTail::start(&cluster.cli, &ledger, from).assert_ends_with(&lines(0..3000));
    }
    let beyond = LedgerTail::start(&cluster.cli, &ledger, 100_000).wait();
    assert_eq!(beyond.stdout, b"");

    let empty = cluster.cli.write(&[], "");
    LedgerTail::start(&cluster.cli, &empty, 0).assert_ends_with(b"");

    let data: Vec<u8> = (0..30_000_u32).flat_map(u32::to_le_bytes).collect();
    let binary = cluster.cli.write(&["--chunk-bytes", "1000"], data.as_slice());
    let printed = LedgerTail::start(&cluster.cli, &binary, 0).wait().expect_success();
    assert!(printed == data, "the content differs");
}

#[test]
fn a_tail_fails_when_its_ledger_is_deleted() {
    let cluster = Cluster::start(3);
    let writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..10));
    let mut tail = LedgerTail::start(&cluster.cli, &writer.ledger, 0);
    tail.wait_for(9);
    let ledger = writer.ledger.clone();
    writer.kill();
    cluster.cli.run(&["ledger", "delete", "--yes", &ledger]).expect_success();
    let error = tail.wait().expect_failure(1);
    assert!(error.contains(&format!("ledger {ledger} was deleted")), "{error}");
}

#[test]
fn a_signal_stops_a_tail_and_not_its_writer() {
    let cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..10));
    writer.wait_confirmed(9);
    // Not SIGINT: a shell lets its background processes ignore it.
    let mut tail = LedgerTail::start(&cluster.cli, &writer.ledger, 0);
    tail.wait_for(9);
    tail.signal(Signal::Terminate);
    let outcome = tail.wait();
    assert!(!outcome.stderr.contains("panicked"), "{outcome}");
    writer.send(lines(10..20));
    writer.wait_confirmed(19);
}

#[test]
fn a_tail_switches_from_a_hung_bookie_to_another() {
    let mut cluster = Cluster::start(3);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let mut tail = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    load.append_and_wait(1000);
    for bookie in &mut cluster.bookies {
        bookie.process().signal(Signal::Stop);
        load.append_and_wait(1000);
        tail.wait_for(load.confirmed() - 1);
        bookie.process().signal(Signal::Continue);
    }
    let (_, written) = load.close();
    tail.assert_ends_with(&written);
}

#[test]
fn a_tail_ends_with_the_recovery_of_its_ledger() {
    let cluster = Cluster::start(3);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let mut idle = cluster.cli.writer(UNSTRIPED);
    idle.send(lines(0..10));
    idle.wait_confirmed(9);
    let mut tail = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    let mut tail_of_idle = LedgerTail::start(&cluster.cli, &idle.ledger, 0);
    load.keep_writing(10_000);
    let (ledger, confirmed) = load.kill();
    let idle_ledger = idle.ledger.clone();
    idle.kill();
    // The tails wait until another client recovers the ledgers.
    tail.wait_idle(Duration::from_secs(2));
    tail_of_idle.wait_idle(Duration::from_secs(2));

    let end = cluster.cli.recover(&ledger);
    let bytes = cluster.cli.read(&ledger);
    assert_keeps_confirmed(&bytes, confirmed, end);
    tail.assert_ends_with(&bytes);
    assert_eq!(cluster.cli.recover(&idle_ledger), 9);
    tail_of_idle.assert_ends_with(&lines(0..10));
}
