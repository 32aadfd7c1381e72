//! Ensemble changes: a writer replaces failed bookies and continues.

use std::time::{Duration, Instant};

use crate::harness::{
    Cluster, LedgerLoad, LedgerTail, STRIPED, Signal, UNSTRIPED, assert_fenced,
    assert_keeps_confirmed, is_long_run, last_entry, wait_until,
};

/// A silent bookie counts as hung after 3 s, and the ensemble change may take as long. Checked only
/// with INKFAST_LONG, on a machine that does nothing else.
const STALL_MAX: Duration = Duration::from_secs(6);

/// How long a writer writes before the next one does.
const PAUSE: Duration = Duration::from_millis(5);

#[test]
fn a_killed_and_a_hung_bookie_stall_a_writer_briefly() {
    lose_a_killed_and_a_hung_bookie(4, UNSTRIPED);
}

#[test]
fn a_killed_and_a_hung_bookie_stall_a_striped_writer_briefly() {
    lose_a_killed_and_a_hung_bookie(6, STRIPED);
}

/// Takes one bookie more than the ensemble has, so that only one of the two can be replaced.
fn lose_a_killed_and_a_hung_bookie(bookies: usize, replication: &[&str]) {
    let mut cluster = Cluster::start(bookies);
    let mut load = LedgerLoad::start(&cluster.cli, replication);
    let from_the_start = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    load.keep_writing(5000);
    let [killed, hung, ..] = cluster.ensemble(load.ledger())[..] else { unreachable!() };
    cluster.bookies[killed].kill();
    cluster.bookies[hung].process().signal(Signal::Stop);
    let joined = LedgerTail::start(&cluster.cli, load.ledger(), load.confirmed());
    wait_until("the ensemble is changed", || {
        load.keep_writing(1000);
        cluster.fragments(load.ledger()).len() > 1
    });
    load.append_and_wait(10_000);
    eprintln!("{bookies} bookies: the longest stall was {:?}", load.longest_stall);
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
#[ignore = "slow"]
fn every_bookie_of_the_first_ensemble_can_be_replaced() {
    let mut cluster = Cluster::start(5);
    let mut loads =
        [UNSTRIPED, STRIPED].map(|replication| LedgerLoad::start(&cluster.cli, replication));
    let mut tails = loads.each_ref().map(|load| LedgerTail::start(&cluster.cli, load.ledger(), 0));
    loads.iter_mut().for_each(|load| load.keep_writing(5000));
    let first = cluster.bookies.len();
    // Each bookie is killed after its predecessor was replaced.
    for old in 0..first {
        cluster.add_bookie();
        cluster.bookies[old].kill();
        for (load, tail) in loads.iter_mut().zip(&mut tails) {
            wait_until("the killed bookie is replaced", || {
                load.append_and_wait(500);
                tail.wait_for(load.confirmed() - 1);
                !cluster.ensemble(load.ledger()).contains(&old)
            });
        }
    }
    for (mut load, tail) in loads.into_iter().zip(tails) {
        wait_until("the ensemble has only new bookies", || {
            load.append_and_wait(500);
            cluster.ensemble(load.ledger()).iter().all(|&bookie| bookie >= first)
        });
        let (ledger, written) = load.close();
        tail.assert_ends_with(&written);

        // The first entries are only on the killed bookies.
        cluster.restart_killed();
        assert!(cluster.cli.read(&ledger) == written, "the content differs");
        let fragments = cluster.fragments(&ledger);
        assert!(fragments.is_sorted_by(|a, b| a.first_entry < b.first_entry));
    }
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
fn a_writer_without_an_ack_quorum_waits_and_then_fails() {
    let mut cluster = Cluster::start(3);
    // A long run waits for the default deadline.
    let short = cluster.cli.with_deadlines(&[("quorum", "10s")]);
    let (cli, quorum_s) = if is_long_run() { (&cluster.cli, 30) } else { (&short, 10) };
    let mut load = LedgerLoad::start(cli, UNSTRIPED);
    load.append_and_wait(5000);
    cluster.bookies[0].kill();
    cluster.bookies[2].kill();
    // Long enough for the writer to count both as failed.
    load.wait_idle(Duration::from_secs(4));
    cluster.bookies[0].restart();
    load.append_and_wait(5000);
    cluster.bookies[2].restart();
    load.append_and_wait(5000);

    let lost = [0, 1];
    lost.into_iter().for_each(|bookie| cluster.bookies[bookie].kill());
    let since = Instant::now();
    let (ledger, outcome, confirmed) = load.wait_for_exit();
    let waited = since.elapsed();
    let error = outcome.expect_failure(1);
    assert!(waited > Duration::from_secs(quorum_s - 2), "{waited:?}: {error}");
    // The log lines before it may name the bookies, too.
    let error = error.find("error").map_or("", |start| &error[start..]);
    lost.into_iter().for_each(|bookie| cluster.bookies[bookie].assert_named_in(error));
    cluster.restart_killed();
    let end = cluster.cli.recover(&ledger);
    let bytes = cluster.cli.read(&ledger);
    assert_keeps_confirmed(&bytes, confirmed, end);
    cluster.assert_readable_after_any_loss(&[(ledger, bytes)]);
}

#[test]
fn writer_and_tail_survive_a_rolling_restart() {
    let mut cluster = Cluster::start(3);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let tail = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    // First without a pause, so that the next bookie is killed before the writer has noticed the
    // first restart. Then with time to notice.
    for pause in [Duration::ZERO, Duration::from_secs(1)] {
        for bookie in &mut cluster.bookies {
            load.keep_writing(3000);
            bookie.kill();
            load.keep_writing_for(pause);
            bookie.restart();
            load.keep_writing_for(pause);
        }
    }
    eprintln!("rolling restart: the longest stall was {:?}", load.longest_stall);
    let (ledger, written) = load.close();
    tail.assert_ends_with(&written);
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

/// One bookie is killed and another hangs when the writer dies.
#[test]
fn recovery_replaces_failed_bookies() {
    let mut cluster = Cluster::start(5);
    let mut recovered = Vec::new();
    // With an ack quorum of 2, one bookie of the ensemble and one spare fail. With an ack quorum of
    // 3, recovery has to replace every failed bookie. The numbers 0 to 2 are places of the
    // ensemble, 3 and 4 are the spares.
    let all = ["--ensemble", "3", "--write-quorum", "3", "--ack-quorum", "3"];
    for (replication, killed, hung) in
        [(UNSTRIPED, 0, 3), (UNSTRIPED, 3, 0), (&all, 0, 1), (&all, 0, 3)]
    {
        let mut load = LedgerLoad::start(&cluster.cli, replication);
        load.keep_writing(5000);
        let mut bookies = cluster.ensemble(load.ledger());
        let spares: Vec<_> = (0..5).filter(|bookie| !bookies.contains(bookie)).collect();
        bookies.extend(spares);
        cluster.bookies[bookies[killed]].kill();
        cluster.bookies[bookies[hung]].process().signal(Signal::Stop);
        let (ledger, confirmed) = load.kill();

        let since = Instant::now();
        let end = cluster.cli.recover(&ledger);
        eprintln!("recovered in {:?}", since.elapsed());
        let bytes = cluster.cli.read(&ledger);
        assert_keeps_confirmed(&bytes, confirmed, end);
        cluster.bookies[bookies[hung]].kill();
        cluster.restart_killed();
        recovered.push((ledger, bytes));
    }
    cluster.assert_readable_after_any_loss(&recovered);
}

/// A writer counts a killed bookie as failed after 3 s. So the recoveries start before, during and
/// after the ensemble change.
#[test]
fn a_recovery_during_an_ensemble_change_fences_the_writer() {
    let mut cluster = Cluster::start(4);
    for delays_ms in [[0, 2900, 3050], [1500, 2950, 3300]] {
        let mut loads = delays_ms.map(|_| LedgerLoad::start(&cluster.cli, UNSTRIPED));
        loads.iter_mut().for_each(|load| load.keep_writing(2000));
        // Each ensemble lacks one bookie of four, so one bookie is in all three ensembles.
        let ensembles = loads.each_ref().map(|load| cluster.ensemble(load.ledger()));
        let is_in_all = |bookie: &usize| ensembles.iter().all(|e| e.contains(bookie));
        let common = (0..4).find(is_in_all).unwrap();
        cluster.bookies[common].kill();
        let since = Instant::now();
        let mut recoveries = Vec::new();
        for delay in delays_ms.map(Duration::from_millis) {
            // The writers that are not being recovered yet keep writing.
            let writing = &mut loads[recoveries.len()..];
            while since.elapsed() < delay {
                writing.iter_mut().for_each(|load| load.keep_writing_for(PAUSE));
            }
            // So that the recovery finds appends in flight.
            writing[0].keep_writing(1);
            recoveries.push(cluster.cli.start_recovery(writing[0].ledger()));
        }
        let ends: Vec<_> = recoveries.into_iter().map(|r| last_entry(r.wait())).collect();
        for (load, end) in loads.into_iter().zip(ends) {
            let (ledger, outcome, confirmed) = load.wait_for_exit();
            assert_fenced(outcome);
            assert_keeps_confirmed(&cluster.cli.read(&ledger), confirmed, end);
            assert_eq!(cluster.cli.recover(&ledger), end);
        }
        cluster.bookies[common].restart();
    }
}
