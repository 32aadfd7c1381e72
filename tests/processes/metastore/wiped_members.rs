//! A member that lost its data is a new member, also at the same address.

use std::fs;

use crate::harness::{
    Counters, LedgerCreations, LedgerLoad, MetastoreCluster, MetastoreStatus, UNSTRIPED,
    assert_ledgers_exist, lines, wait_until,
};

#[test]
fn a_wiped_member_has_no_vote() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let ours = cluster.wait_all_healthy();
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.keep_writing(100);
    let wiped = cluster.followers()[0];
    let others: Vec<_> = (0..3).filter(|&member| member != wiped).collect();
    let id = ours.at(cluster.members[wiped].address).id.clone();
    cluster.members[wiped].kill();
    fs::remove_dir_all(cluster.members[wiped].dir()).unwrap();

    // Started without --join, it founds a cluster of its own, which the others reject.
    cluster.members[wiped].start(&[]);
    let own = MetastoreStatus::ask(&cluster.cli_of(&[wiped])).expect("the member is reachable");
    assert!(own.cluster != ours.cluster && own.members.len() == 1, "{own:?}");
    assert_ne!(own.members[0].id, id);
    let old = MetastoreStatus::ask(&cluster.cli_of(&others)).expect("the others are reachable");
    assert!(!old.at(cluster.members[wiped].address).reachable, "{old:?}");
    assert!(old.cluster == ours.cluster && old.leader().is_some(), "{old:?}");

    // Its vote does not count: when another member is killed, there is no majority.
    let cli = cluster.cli_of(&others);
    let ledger = cli.write(&[], lines(0..10));
    cluster.members[others[0]].kill();
    cli.run(&["ledger", "show", &ledger]).expect_failure(1);
    cluster.members[others[0]].restart();
    wait_until("the majority serves again", || {
        cli.run(&["ledger", "show", &ledger]).status == Some(0)
    });
    cluster.members[wiped].process().assert_running();
    let (written, bytes) = load.close();
    assert!(cli.read(&written) == bytes, "the content differs");
}

#[test]
fn a_founder_that_lost_its_disk_does_not_replace_its_cluster() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let ledger = cluster.cli.write(&[], lines(0..10));
    cluster.members[0].kill();
    fs::remove_dir_all(cluster.members[0].dir()).unwrap();
    cluster.members[0].start(&[]);

    // Clients ask the first member first. On a busy machine, the others may answer too late for one of them.
    wait_until("clients find the old cluster", || {
        cluster.cli.run(&["ledger", "read", &ledger]).stdout == lines(0..10)
    });
    // A bookie knows its cluster.
    cluster.bookies[0].kill();
    cluster.bookies[0].restart();
    assert!(cluster.cli_of(&[1, 2]).read(&ledger) == lines(0..10), "the content differs");

    cluster.members[0].kill();
    fs::remove_dir_all(cluster.members[0].dir()).unwrap();
    cluster.join(0);
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
}

#[test]
#[ignore = "slow"]
fn a_wiped_member_joins_as_a_new_one() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    let before = cluster.wait_all_healthy();
    let wiped = cluster.followers()[0];
    let address = cluster.members[wiped].address;
    let old = before.at(address).id.clone();
    cluster.members[wiped].kill();
    fs::remove_dir_all(cluster.members[wiped].dir()).unwrap();
    cluster.join(wiped);

    let status = MetastoreStatus::ask(&cluster.cli).expect("the cluster is reachable");
    assert_eq!(status.members.len(), 4, "{status:?}");
    let (past, present): (Vec<_>, Vec<_>) = status
        .members
        .iter()
        .filter(|member| member.address == address)
        .partition(|member| member.id == old);
    assert!(past.len() == 1 && present.len() == 1, "{status:?}");
    assert!(!past[0].reachable && present[0].reachable, "{status:?}");
    creations.wait_for_more(20);

    // The address belongs to two members.
    for command in ["remove-member", "transfer-leader"] {
        let error = cluster.metastore_command(command, wiped).expect_failure(1);
        let new = &present[0].id;
        assert!(error.contains(&format!("{old} (unreachable)")), "{error}");
        assert!(error.contains(&format!("{new} (reachable)")), "{error}");
    }
    assert_eq!(MetastoreStatus::ask(&cluster.cli).map(|status| status.members.len()), Some(4));

    cluster.cli.run(&["metastore", "remove-member", &old]).expect_success();
    let after = cluster.wait_all_healthy();
    assert_ne!(after.at(address).id, old);
    cluster.cli.run(&["metastore", "remove-member", &old]).expect_failure(1);
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn two_members_can_be_wiped_one_after_the_other() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    for _ in 0..2 {
        let before = cluster.wait_all_healthy();
        let wiped = cluster.leader();
        let old = before.at(cluster.members[wiped].address).id.clone();
        cluster.members[wiped].kill();
        cluster.cli.run(&["metastore", "remove-member", &old]).expect_success();
        fs::remove_dir_all(cluster.members[wiped].dir()).unwrap();
        cluster.join(wiped);
    }
    cluster.wait_all_healthy();
    assert_ledgers_exist(&library, &creations.stop());
}
