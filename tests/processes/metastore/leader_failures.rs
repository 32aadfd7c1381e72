//! Leaders that are killed or hang: another member leads soon, and no change is lost.

use std::time::{Duration, Instant};

use crate::harness::{
    Counters, LedgerCreations, MetastoreCluster, Signal, assert_ledgers_exist, is_long_run,
};

/// The longest time from the pause of a leader to the creation of a ledger by the next one. Only a long run checks
/// it. The simulation checks the same limit for a killed leader.
const NEW_LEADER_MAX: Duration = Duration::from_secs(2);

#[test]
fn a_killed_leader_is_replaced() {
    let kills = if is_long_run() { 100 } else { 2 };
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 1);
    for _ in 0..kills {
        cluster.wait_all_healthy();
        let leader = cluster.leader();
        cluster.members[leader].kill();
        creations.first_started_after(Instant::now());
        cluster.members[leader].restart();
    }
    cluster.wait_all_healthy();
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
fn a_hung_leader_is_replaced_and_then_follows() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    let hung = cluster.leader();
    let since = Instant::now();
    cluster.members[hung].signal(Signal::Stop);
    let took = creations.first_started_after(Instant::now()).duration_since(since);
    eprintln!("a ledger was created {took:?} after the leader was stopped");
    assert!(!is_long_run() || took < NEW_LEADER_MAX, "{took:?}");
    while since.elapsed() < Duration::from_secs(5) {
        creations.wait_for_more(1);
    }
    cluster.members[hung].signal(Signal::Continue);
    cluster.wait_all_healthy();
    creations.wait_for_more(20);
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
fn a_leader_that_is_stopped_by_a_signal_is_replaced() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    for signal in [Signal::Terminate, Signal::Interrupt] {
        let leader = cluster.leader();
        cluster.members[leader].signal(signal);
        let outcome = cluster.members[leader].wait();
        assert!(!outcome.stderr.contains("ERROR"), "{}", outcome.stderr);
        outcome.expect_success();
        creations.first_started_after(Instant::now());
        cluster.members[leader].restart();
        cluster.wait_all_healthy();
    }
    assert_ledgers_exist(&library, &creations.stop());
}
