//! Ensemble changes: a writer replaces failed bookies and continues.

use std::time::Duration;

use crate::harness::{
    Cluster, LedgerLoad, LedgerTail, STRIPED, Signal, UNSTRIPED, is_long_run, wait_until,
};

/// A silent bookie counts as hung after 3 s, and the ensemble change may take as long. Checked only
/// with INKFAST_LONG, on a machine that does nothing else.
const STALL_MAX: Duration = Duration::from_secs(6);

/// The cluster has one bookie more than the ensemble, so only one of the two can be replaced.
#[test]
fn a_killed_and_a_hung_bookie_stall_a_striped_writer_briefly() {
    let mut cluster = Cluster::start(6);
    let mut load = LedgerLoad::start(&cluster.cli, STRIPED);
    let from_the_start = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    load.append_and_wait(5000);
    // An entry that only the two failing bookies had would be unreadable.
    wait_until("all replicas are complete", || cluster.cli.run(&["status"]).status == Some(0));
    let [killed, hung, ..] = cluster.ensemble(load.ledger())[..] else { unreachable!() };
    cluster.bookies[killed].kill();
    cluster.bookies[hung].process().signal(Signal::Stop);
    let joined = LedgerTail::start(&cluster.cli, load.ledger(), load.confirmed());
    // On a busy machine, the writer may first replace a bookie that is only slow.
    wait_until("one of the two bookies is replaced", || {
        load.keep_writing(1000);
        let ensemble = cluster.ensemble(load.ledger());
        !ensemble.contains(&killed) || !ensemble.contains(&hung)
    });
    load.append_and_wait(10_000);
    eprintln!("the longest stall was {:?}", load.longest_stall);
    assert!(load.longest_stall < STALL_MAX || !is_long_run(), "{:?}", load.longest_stall);
    let ensemble = cluster.ensemble(load.ledger());
    assert!(!ensemble.contains(&killed) || !ensemble.contains(&hung), "{ensemble:?}");

    let (ledger, written) = load.close();
    from_the_start.assert_ends_with(&written);
    joined.assert_ends_with(&written);
    assert!(cluster.cli.read(&ledger) == written, "the content differs");

    // The hung bookie must not take the entries that still wait for it.
    cluster.bookies[hung].kill();
    cluster.restart_killed();
    cluster.assert_readable_after_any_loss(&[(ledger, written)]);
}

#[test]
fn a_writer_without_a_spare_bookie_continues_until_one_comes() {
    let mut cluster = Cluster::start(3);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.keep_writing(5000);
    cluster.bookies[0].kill();
    load.append_and_wait(5000);

    // The first bookie must count again: without it, only one bookie would be left.
    cluster.bookies[0].restart();
    cluster.bookies[1].kill();
    load.append_and_wait(5000);

    // The writer must replace the lost bookie even while it has nothing to append.
    let new = cluster.add_bookie();
    wait_until("the new bookie is in the ensemble", || {
        let ensemble = cluster.ensemble(load.ledger());
        ensemble.contains(&new) && !ensemble.contains(&1)
    });
    assert!(cluster.fragments(load.ledger()).last().unwrap().first_entry > 0);
    cluster.bookies[2].kill();
    load.append_and_wait(5000);

    let (ledger, written) = load.close();
    cluster.restart_killed();
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
    cluster.assert_readable_after_any_loss(&[(ledger, written)]);
}

#[test]
fn a_paused_writer_and_a_paused_tail_continue() {
    let cluster = Cluster::start(3);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let mut tail = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    load.keep_writing(5000);
    tail.wait_for(4000);
    // Longer than connections last, and than a bookie may be silent. In a long run also longer than
    // appends wait for an ack quorum.
    let paused_s = if is_long_run() { 36 } else { 8 };
    load.signal(Signal::Stop);
    tail.signal(Signal::Stop);
    std::thread::sleep(Duration::from_secs(paused_s));
    load.signal(Signal::Continue);
    tail.signal(Signal::Continue);
    load.append_and_wait(5000);
    let (ledger, written) = load.close();
    tail.assert_ends_with(&written);
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
}

/// This happens on a laptop that sleeps with appends in flight.
#[test]
fn a_writer_suspended_together_with_its_bookies_continues() {
    let mut cluster = Cluster::start(3);
    let short = cluster.cli.with_deadlines(&[("quorum", "4s")]);
    let cli = if is_long_run() { &cluster.cli } else { &short };
    let mut load = LedgerLoad::start(cli, UNSTRIPED);
    load.keep_writing(5000);
    cluster.bookies.iter_mut().for_each(|bookie| bookie.process().signal(Signal::Stop));
    // So that there are appends in flight.
    load.wait_idle(Duration::from_millis(200));
    load.signal(Signal::Stop);
    // Longer than appends wait for an ack quorum.
    std::thread::sleep(Duration::from_secs(if is_long_run() { 33 } else { 8 }));
    cluster.bookies.iter_mut().for_each(|bookie| bookie.process().signal(Signal::Continue));
    load.signal(Signal::Continue);
    load.append_and_wait(5000);
    let (ledger, written) = load.close();
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
}
