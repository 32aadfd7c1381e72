//! While the metastore had not answered yet that a bookie was replaced, the new one failed too, and
//! the writer took the first one back. Then it no longer knew what its ensemble was.

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::CpuSpeed;

#[test]
fn a_replacement_may_fail_before_it_is_confirmed() {
    simulate("bookkeeper::issue_1886::a_replacement_may_fail_before_it_is_confirmed", || {
        let (mut scenario, [old, new]) = Scenario::start(5);
        let (ledger, [one, _, three]) = scenario.create(old, Replication::DEFAULT);

        // A bookie hangs, and the writer asks a slow metastore for another one.
        scenario.cluster.machine(METASTORE).cpu_speed = CpuSpeed::Suspended;
        scenario.cluster.machine(one).cpu_speed = CpuSpeed::Suspended;
        scenario.append(ledger, 10).unwrap();
        scenario.run_for(4);

        // That one fails too, whichever it is, and the first one answers again.
        for bookie in scenario.cluster.shape.bookies().filter(|it| ![one, three].contains(it)) {
            scenario.cluster.kill(bookie, None);
        }
        scenario.cluster.machine(one).cpu_speed = CpuSpeed::Full;
        let appends = scenario.begin_append(ledger, 100);
        scenario.run_for(4);
        scenario.cluster.machine(METASTORE).cpu_speed = CpuSpeed::Full;
        scenario.finish(appends).unwrap();

        // The entries are where the metadata says, so one bookie may be missing.
        scenario.cluster.shape.bookies().for_each(|bookie| scenario.cluster.start(bookie));
        scenario.cluster.kill(three, None);
        assert_eq!(scenario.recover(new, ledger), 110);
    });
}
