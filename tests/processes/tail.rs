//! `inkfast ledger tail` prints entries as soon as they are confirmed, to the end of the ledger.

use crate::harness::{Cluster, LedgerLoad, LedgerTail, Signal, UNSTRIPED, lines};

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
