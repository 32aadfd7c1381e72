//! A bookie was replaced when its connection broke, and again when its last requests timed out. The
//! second change had nothing to replace, and the entry that waited for its end was never confirmed.

use std::time::Duration;

use inkfast::Replication;
use inkfast::ledger::LedgerId;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::CpuSpeed;

#[test]
fn a_writer_continues_though_a_bookie_fails_twice() {
    simulate("bookkeeper::issue_4261::a_writer_continues_though_a_bookie_fails_twice", || {
        let (mut scenario, [old, new]) = Scenario::start(4);
        // Each entry needs all bookies of its ensemble.
        let replication = Replication::new(3, 3, 3).unwrap();
        let (ledger, [_, _, _]) = scenario.create(old, replication);
        for _ in 0..3 {
            // One of its bookies answers no longer, then it is gone, then it is back.
            let [failing, _, _] = scenario.ensemble(new, ledger);
            scenario.cluster.machine(failing).cpu_speed = CpuSpeed::Suspended;
            one_by_one(&mut scenario, ledger);
            scenario.cluster.kill(failing, None);
            scenario.cluster.machine(failing).cpu_speed = CpuSpeed::Full;
            one_by_one(&mut scenario, ledger);
            scenario.cluster.start(failing);
            one_by_one(&mut scenario, ledger);
        }
        assert_eq!(scenario.recover(new, ledger), 90);
    });
}

/// Appends entries for a few seconds, each after the confirmation of the one before.
fn one_by_one(scenario: &mut Scenario, ledger: LedgerId) {
    for _ in 0..10 {
        scenario.append(ledger, 1).unwrap();
        scenario.cluster.run_for(Duration::from_millis(400));
    }
}
