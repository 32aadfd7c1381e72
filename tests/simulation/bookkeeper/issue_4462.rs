//! A client had recovered a ledger and deleted it. Once the bookies had removed its entries, they
//! had forgotten the fence as well, and the old writer could continue.

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::CpuSpeed;

#[test]
fn a_deleted_ledger_takes_no_entries() {
    simulate("bookkeeper::issue_4462::a_deleted_ledger_takes_no_entries", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let (ledger, [_, _, _]) = scenario.create(old, Replication::DEFAULT);
        scenario.append(ledger, 1).unwrap();

        scenario.cluster.machine(old).cpu_speed = CpuSpeed::Suspended;
        assert_eq!(scenario.recover(new, ledger), 1);
        scenario.delete(new, ledger);
        scenario.run_for(5);
        scenario.lose_power(1);

        // Only the bookies can tell the old writer.
        scenario.cut(old, METASTORE, true);
        scenario.cluster.machine(old).cpu_speed = CpuSpeed::Full;
        assert!(scenario.append(ledger, 1).is_err());
    });
}
