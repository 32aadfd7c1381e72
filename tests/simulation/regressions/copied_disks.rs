//! The disks of a bookie are copied while it runs, and a process starts with the copies.

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// Until the registration of a bookie that cannot reach the metastore has ended.
const LEASE_SECONDS: u64 = 15;
const EIO: i32 = 5;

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
            scenario.run_for(LEASE_SECONDS);
            scenario.cluster.start(copied);
            scenario.run_for(5);
            assert!(!scenario.cluster.is_serving(copied), "the copy does not stay refused");
            scenario.cluster.declare_rollback(copied);
            scenario.cluster.start(copied);

            // Two of three bookies lack the entries, which would be enough to end the ledger.
            scenario.cluster.start(without);
            let recovery = scenario.begin_recovery(new, ledger);
            scenario.run_for(20);
            scenario.cluster.start(two);
            assert_eq!(scenario.finish(recovery), 20);
        },
    );
}

/// The declaration is for one start, and the second directory opens only after the next one.
#[test]
fn a_declared_rollback_holds_for_a_directory_that_opens_late() {
    simulate(
        "regressions::copied_disks::a_declared_rollback_holds_for_a_directory_that_opens_late",
        || {
            let (mut scenario, [old, new]) =
                Scenario::start_after(1, 3, |cluster| cluster.shape.bookie_dirs = 2);
            let ledgers = [(); 6].map(|()| scenario.create_ledger(old, Replication::DEFAULT));
            let [rolled_back, complete, without] = scenario.ensemble(old, ledgers[0]);
            ledgers.iter().for_each(|ledger| scenario.append(*ledger, 10).unwrap());
            scenario.run_for(1);
            // The metastore learns of no later batch, so that only the declaration shows the rollback.
            scenario.cut(rolled_back, METASTORE, true);
            scenario.cluster.kill(without, None);
            let snapshots = [0, 1].map(|dir| scenario.cluster.disk(rolled_back, dir).copy());
            ledgers.iter().for_each(|ledger| scenario.append(*ledger, 10).unwrap());
            for machine in [old, complete, rolled_back] {
                scenario.cluster.kill(machine, None);
            }
            scenario.run_for(LEASE_SECONDS);
            scenario.cut(rolled_back, METASTORE, false);
            for (dir, snapshot) in snapshots.into_iter().enumerate() {
                scenario.cluster.replace_disk(rolled_back, dir, snapshot);
            }

            let late = scenario.cluster.disk(rolled_back, 1);
            late.fail_names(Some(EIO));
            scenario.cluster.declare_rollback(rolled_back);
            for _ in 0..2 {
                scenario.cluster.kill(rolled_back, None);
                scenario.cluster.start(rolled_back);
                scenario.run_for(LEASE_SECONDS);
                assert!(scenario.cluster.is_serving(rolled_back));
            }
            late.fail_names(None);
            scenario.run_for(20);

            scenario.cluster.start(without);
            let recoveries = ledgers.map(|ledger| scenario.begin_recovery(new, ledger));
            scenario.run_for(20);
            scenario.cluster.start(complete);
            assert_eq!(recoveries.map(|recovery| scenario.finish(recovery)), [20; 6]);
            // A new ledger needs all three bookies, and one that lacks a directory takes none.
            scenario.run_for(20);
            scenario.create_ledger(new, Replication::DEFAULT);
        },
    );
}

/// The original does not notice that it was replaced, because it can reach neither the metastore nor its copy.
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
            scenario.cut(copied, scenario.cluster.shape.spare(), true);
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
