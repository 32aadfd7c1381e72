//! A damaged part of the log was reported as an entry that does not exist. A recovery believed it,
//! and closed the ledger before entries that other bookies still had.

use inkfast::Replication;
use inkfast::ledger::EntryId;

use crate::process::simulate;
use crate::scenario::Scenario;

#[test]
fn a_damaged_entry_is_not_taken_for_a_missing_one() {
    simulate("bookkeeper::issue_2908::a_damaged_entry_is_not_taken_for_a_missing_one", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let (ledger, [damaged, down, without]) = scenario.create(old, Replication::DEFAULT);
        scenario.cut(old, without, true);
        scenario.append(ledger, 10).unwrap();
        scenario.cluster.kill(old, None);
        // Damage at the very end of a log would be no damage, but a write that was never finished.
        let (other, [_, _, _]) = scenario.create(new, Replication::DEFAULT);
        scenario.append(other, 10).unwrap();
        scenario.run_for(1);

        // One of the two copies is damaged, and the other one is away for a while.
        scenario.cluster.kill(damaged, None);
        scenario.damage(damaged, ledger, EntryId::new(9));
        scenario.cluster.start(damaged);
        scenario.cluster.kill(down, None);
        let recovery = scenario.begin_recovery(new, ledger);
        scenario.run_for(5);
        scenario.cluster.start(down);
        assert_eq!(scenario.finish(recovery), 10);
    });
}
