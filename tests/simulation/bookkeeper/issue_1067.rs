//! A recovery waited until every bookie had said whether it has the next entry. One that hung kept
//! the ledger from being closed, though the others had settled its end.

use std::time::Duration;

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{CpuSpeed, elapsed};

#[test]
fn a_hung_bookie_does_not_delay_a_recovery() {
    simulate("bookkeeper::issue_1067::a_hung_bookie_does_not_delay_a_recovery", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let (ledger, [hung, _, _]) = scenario.create(old, Replication::DEFAULT);
        scenario.append(ledger, 10).unwrap();

        scenario.cluster.machine(hung).cpu_speed = CpuSpeed::Suspended;
        // One read may still wait for it.
        let begun = elapsed();
        assert_eq!(scenario.recover(new, ledger), 10);
        assert!(elapsed() - begun < Duration::from_secs(2));
    });
}
