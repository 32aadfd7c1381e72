//! The disks of a bookie are copied while it runs, and a process starts with the copies.

use std::time::Duration;

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::elapsed;

/// Until the registration of a bookie that cannot reach the metastore has ended.
const LEASE_SECONDS: u64 = 15;

/// Also returns after `timeout`, because a copy must not serve while its original does.
fn run_until_the_copy_serves(scenario: &mut Scenario, timeout: Duration) {
    let deadline = elapsed() + timeout;
    let cluster = &mut scenario.cluster;
    while !cluster.is_serving(cluster.shape.spare()) && elapsed() < deadline {
        cluster.run_for(Duration::from_millis(10));
    }
}

#[test]
fn a_copy_of_a_running_bookie_loses_nothing_that_the_original_confirms() {
    simulate(
        "regressions::copied_disks::a_copy_of_a_running_bookie_loses_nothing_that_the_original_confirms",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [copied, two, without]) = scenario.create(old, Replication::DEFAULT);
            scenario.append(ledger, 10).unwrap();
            scenario.cut(old, without, true);
            let disks = vec![scenario.cluster.disk(copied, 0).copy()];
            scenario.cluster.start_copy(copied, disks);
            // A copy that serves too early has checked its directories when these entries arrive, so it cannot find out
            // that it lacks them. The original has not noticed it yet.
            run_until_the_copy_serves(&mut scenario, Duration::from_secs(5));
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(old, None);
            scenario.run_for(1);
            scenario.cluster.kill(two, None);
            scenario.cluster.move_to_copy(copied);
            scenario.cluster.stop(scenario.cluster.shape.spare());

            // Two of three bookies lack the entries, which would be enough to end the ledger.
            let recovery = scenario.begin_recovery(new, ledger);
            scenario.run_for(20);
            scenario.cluster.start(two);
            assert_eq!(scenario.finish(recovery), 20);
        },
    );
}

/// The original does not notice that it was replaced, because it cannot reach the metastore.
#[test]
fn new_ledgers_are_written_to_the_copy_that_has_replaced_its_original() {
    simulate(
        "regressions::copied_disks::new_ledgers_are_written_to_the_copy_that_has_replaced_its_original",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [copied, _, _]) = scenario.create(old, Replication::DEFAULT);
            scenario.append(ledger, 10).unwrap();
            let disks = vec![scenario.cluster.disk(copied, 0).copy()];
            scenario.cluster.start_copy(copied, disks);
            scenario.run_for(1);
            scenario.cut(copied, METASTORE, true);
            scenario.run_for(LEASE_SECONDS);
            assert!(scenario.cluster.is_serving(scenario.cluster.shape.spare()));

            scenario.cluster.move_to_copy(copied);
            let (ledger, ensemble) = scenario.create::<3>(old, Replication::DEFAULT);
            let others: Vec<_> = ensemble.into_iter().filter(|bookie| *bookie != copied).collect();
            scenario.cut(old, others[0], true);
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(old, None);
            scenario.cluster.kill(scenario.cluster.shape.spare(), None);
            scenario.cluster.kill(others[1], None);
            let recovery = scenario.begin_recovery(new, ledger);
            scenario.run_for(20);
            scenario.cluster.start(others[1]);
            assert_eq!(scenario.finish(recovery), 10);
        },
    );
}
