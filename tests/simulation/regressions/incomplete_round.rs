//! A bookie that has missed entries starts while the others are away.

use inkfast::Replication;

use crate::process::simulate;
use crate::scenario::Scenario;

#[test]
fn a_bookie_tries_again_to_complete_its_copies() {
    simulate("regressions::incomplete_round::a_bookie_tries_again_to_complete_its_copies", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let (ledger, [one, two, without]) = scenario.create(old, Replication::DEFAULT);
        // The bookie has all of this ledger, whose id is higher.
        let (complete, [_, _, _]) = scenario.create(old, Replication::DEFAULT);
        scenario.append(complete, 10).unwrap();
        assert_eq!(scenario.recover(new, complete), 10);
        scenario.cluster.kill(without, None);
        scenario.append(ledger, 10).unwrap();
        assert_eq!(scenario.recover(new, ledger), 10);

        scenario.cluster.kill(one, None);
        scenario.cluster.kill(two, None);
        scenario.cluster.start(without);
        // This is long enough for the first fetch to fail.
        scenario.run_for(30);
        scenario.cluster.start(one);
        scenario.cluster.start(two);
        scenario.run_for(60);
        scenario.cluster.kill(one, None);
        scenario.cluster.kill(two, None);
        assert_eq!(scenario.recover(new, ledger), 10);
    });
}
