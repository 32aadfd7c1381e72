//! A writer waits for bookies, because too few are running.

use inkfast::Replication;

use crate::invariants::denials_are_intended;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads;

#[test]
fn a_writer_that_waits_uses_a_bookie_that_returns() {
    simulate(
        "regressions::returned_bookie::a_writer_that_waits_uses_a_bookie_that_returns",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [one, two, _]) = scenario.create(old, Replication::DEFAULT);
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(one, None);
            scenario.cluster.kill(two, None);
            let appends = scenario.begin_append(ledger, 10);
            // Until their registrations have ended too.
            scenario.run_for(15);
            scenario.cluster.start(one);
            scenario.finish(appends).unwrap();
            assert_eq!(scenario.recover(new, ledger), 20);
        },
    );
}

#[test]
fn a_writer_with_grants_takes_a_restarted_bookie_back() {
    simulate(
        "regressions::returned_bookie::a_writer_with_grants_takes_a_restarted_bookie_back",
        || {
            let (mut scenario, [writer]) =
                Scenario::start_after(1, 3, |cluster| cluster.secure(workloads::grants));
            let (ledger, [bookie, _, _]) =
                scenario.create(writer, Replication::new(3, 3, 3).unwrap());
            scenario.append(ledger, 10).unwrap();
            // The bookie is back before its registration expires.
            scenario.cluster.kill(bookie, None);
            scenario.cluster.start(bookie);
            scenario.append(ledger, 10).unwrap();
            denials_are_intended::check().unwrap();
        },
    );
}
