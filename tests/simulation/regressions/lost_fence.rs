//! All disks that have a fence are replaced or rolled back, while the fenced writer stays idle and connected.

use inkfast::{Error, Replication};

use crate::process::simulate;
use crate::scenario::Scenario;

/// Until a lease has expired, or a bookie has refilled its disk and the writer has reconnected.
const STEP_SECONDS: u64 = 20;

#[test]
fn a_fenced_writer_stays_fenced_when_all_disks_are_replaced() {
    let test = "regressions::lost_fence::a_fenced_writer_stays_fenced_when_all_disks_are_replaced";
    simulate(test, || lose_all_fences(false));
}

#[test]
fn a_fenced_writer_stays_fenced_when_all_disks_are_rolled_back() {
    let test =
        "regressions::lost_fence::a_fenced_writer_stays_fenced_when_all_disks_are_rolled_back";
    simulate(test, || lose_all_fences(true));
}

fn lose_all_fences(is_rollback: bool) {
    let (mut scenario, [old, new]) = Scenario::start(3);
    let (ledger, machines): (_, [usize; 3]) = scenario.create(old, Replication::DEFAULT);
    scenario.append(ledger, 1).unwrap();
    let copies = machines.map(|machine| scenario.cluster.disk(machine, 0).copy());
    assert_eq!(scenario.recover(new, ledger), 1);

    for (machine, copy) in machines.into_iter().zip(copies) {
        scenario.run_for(STEP_SECONDS);
        scenario.cluster.kill(machine, None);
        if is_rollback {
            scenario.cluster.replace_disk(machine, 0, copy);
        } else {
            scenario.run_for(STEP_SECONDS);
            scenario.cluster.empty_disks(machine);
        }
        scenario.cluster.start(machine);
    }
    scenario.run_for(STEP_SECONDS);
    assert!(matches!(scenario.append(ledger, 1), Err(Error::Fenced(_))));
    assert_eq!(scenario.recover(new, ledger), 1);
}
