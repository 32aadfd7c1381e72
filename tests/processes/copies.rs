//! Copies that lack entries: `inkfast status` fails until every one is whole.

use std::fs;

use crate::harness::{Cluster, Signal, UNSTRIPED, lines, wait_until};

/// Each disk is replaced as soon as the status says that no copy is missing. All entries survive, though no
/// original copy is left.
#[test]
#[ignore = "slow"]
fn the_disks_of_all_bookies_can_be_replaced_one_after_the_other() {
    let mut cluster = Cluster::start(3);
    let mut ledgers: Vec<(String, Vec<u8>)> = (0..6)
        .map(|number| {
            let content = lines(0..200 * number);
            (cluster.cli.write(UNSTRIPED, content.clone()), content)
        })
        .collect();
    let large = lines(0..200_000);
    let chunks = [UNSTRIPED, &["--chunk-bytes", "65536"]].concat();
    ledgers.push((cluster.cli.write(&chunks, large.clone()), large));
    wait_until_whole(&cluster);

    for bookie in 0..3 {
        let others: Vec<_> = (0..3).filter(|other| *other != bookie).collect();
        let ids: Vec<_> =
            others.iter().map(|it| cluster.bookies[*it].id.clone().unwrap()).collect();
        let id = remove_disk(&mut cluster, bookie);
        // So that the new disk cannot get any entry yet.
        for other in &others {
            cluster.bookies[*other].process().signal(Signal::Stop);
        }
        cluster.bookies[bookie].restart_with(&["--rejoin-empty", &id]);
        assert_eq!(cluster.cli.run(&["status"]).status, Some(1), "an empty disk has all copies");
        let impact = cluster.cli.run(&["bookie", "check-impact", &ids[0], &ids[1]]);
        assert_eq!(impact.status, Some(1), "the copies on an empty disk count");
        for other in &others {
            cluster.bookies[*other].process().signal(Signal::Continue);
        }
        wait_until_whole(&cluster);
    }
    for (ledger, content) in &ledgers {
        assert!(cluster.cli.read(ledger) == *content, "ledger {ledger}: wrong bytes");
    }
    let shown = cluster.cli.run(&["bookie", "show", cluster.bookies[0].id.as_ref().unwrap()]);
    let shown = String::from_utf8(shown.expect_success()).unwrap();
    assert!(!shown.contains("may be missing entries"), "{shown}");
}

/// Kills a bookie, and removes its directory. Returns its id once its registration has expired.
fn remove_disk(cluster: &mut Cluster, bookie: usize) -> String {
    let id = cluster.bookies[bookie].id.clone().unwrap();
    cluster.bookies[bookie].kill();
    fs::remove_dir_all(cluster.bookie_dir(bookie)).unwrap();
    wait_until("the registration has expired", || {
        let shown = cluster.cli.run(&["bookie", "show", &id]).expect_success();
        String::from_utf8(shown).unwrap().contains(", down")
    });
    id
}

fn wait_until_whole(cluster: &Cluster) {
    wait_until("every copy is whole", || cluster.cli.run(&["status"]).status == Some(0));
}
