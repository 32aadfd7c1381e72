//! The disks of a bookie are copied while it runs, and a process starts with the copies.

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// Until the registration of a bookie that cannot reach the metastore has ended.
const LEASE_SECONDS: u64 = 15;

#[test]
fn a_copy_of_a_running_bookie_loses_nothing_that_the_original_confirms() {
    simulate(
        "regressions::copied_disks::a_copy_of_a_running_bookie_loses_nothing_that_the_original_confirms",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [copied, two, without]) = scenario.create(old, Replication::DEFAULT);
            scenario.append(ledger, 10).unwrap();
            // The copy must have these entries, and the original must publish no later batch. Otherwise the comparison
            // with the metastore would show that the copy is stale.
            scenario.run_for(1);
            scenario.cut(copied, METASTORE, true);
            scenario.cluster.kill(without, None);
            let disks = vec![scenario.cluster.disk(copied, 0).copy()];
            scenario.cluster.start_copy(copied, disks);
            // Before the copy learns that the original still runs.
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(old, None);
            scenario.cluster.kill(two, None);
            // A copy that did not wait for its original would serve within this time.
            scenario.run_for(5);
            scenario.cut(copied, METASTORE, false);
            scenario.cluster.move_to_copy(copied);
            scenario.cluster.stop(scenario.cluster.shape.spare());

            // Two of three bookies lack the entries, which would be enough to end the ledger.
            scenario.cluster.start(without);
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
