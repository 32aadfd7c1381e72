//! A bookie starts with an old or empty disk, and the servers that know better are slow.

use inkfast::{EntryId, Replication};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

#[test]
fn a_stale_bookie_answers_nothing_before_it_knows_that() {
    simulate(
        "regressions::stale_bookie::a_stale_bookie_answers_nothing_before_it_knows_that",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [stale, two, without]) = scenario.create(old, Replication::DEFAULT);
            scenario.cluster.kill(stale, None);
            let copy = scenario.cluster.disk(stale, 0).copy();
            scenario.cluster.start(stale);
            scenario.run_for(2);

            scenario.cut(old, without, true);
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(old, None);
            scenario.cluster.kill(two, None);
            scenario.cluster.kill(stale, None);
            scenario.cluster.replace_disk(stale, 0, copy);
            scenario.cluster.change_link(stale, METASTORE, |link| link.distance_ms = 500);
            scenario.cluster.start(stale);

            // Two of three bookies lack the entries, which would be enough to end the ledger.
            let recovery = scenario.begin_recovery(new, ledger);
            scenario.run_for(20);
            scenario.cluster.start(two);
            assert_eq!(scenario.finish(recovery), 10);
        },
    );
}

#[test]
fn an_empty_bookie_does_not_shorten_an_open_ledger() {
    simulate("regressions::stale_bookie::an_empty_bookie_does_not_shorten_an_open_ledger", || {
        let (mut scenario, [writer, reader]) = Scenario::start(3);
        let (ledger, [emptied, complete, without]) = scenario.create(writer, Replication::DEFAULT);
        for other in [writer, complete, emptied] {
            scenario.cut(without, other, true);
        }
        scenario.cut(complete, emptied, true);
        scenario.append(ledger, 10).unwrap();
        scenario.run_for(1);
        scenario.cut(writer, emptied, true);
        scenario.cluster.kill(emptied, None);
        scenario.run_for(20);
        scenario.cluster.empty_disks(emptied);
        scenario.cluster.start(emptied);
        scenario.run_for(2);
        assert!(scenario.cluster.is_serving(emptied));

        // The two bookies without entries respond first.
        scenario.cluster.change_link(complete, reader, |link| link.distance_ms = 100);
        let client = scenario.client(reader);
        let end = scenario.begin(reader, async move {
            client.open_ledger(ledger).await.unwrap().last_add_confirmed().await.unwrap()
        });
        assert_eq!(scenario.finish(end), Some(EntryId::new(9)));
    });
}
