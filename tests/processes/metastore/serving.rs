//! A metastore of three members serves clients through any of them.

use crate::harness::{Cli, MetastoreCluster, MetastoreStatus, lines, wait_until};

#[test]
#[ignore = "slow"]
fn every_member_serves_all_commands() {
    let cluster = MetastoreCluster::start(3, 3);
    let settled = cluster.wait_all_healthy();
    assert!(settled.term > 0 && settled.revision.is_some(), "{settled:?}");
    assert!(settled.members.iter().all(|m| m.term.is_some() && m.log >= m.applied), "{settled:?}");
    assert_all_commands_work(&cluster.cli);
    for member in 0..3 {
        assert_all_commands_work(&cluster.cli_of(&[member]));
    }
    // A change through one member is visible through the next.
    for member in 0..3 {
        let one = cluster.cli_of(&[member]);
        let next = cluster.cli_of(&[(member + 1) % 3]);
        let ledger = one.write(&[], lines(0..10));
        assert!(next.show(&ledger).contains("closed"));
        next.run(&["ledger", "delete", "--yes", &ledger]).expect_success();
        one.run(&["ledger", "read", &ledger]).expect_failure(1);
    }
}

#[test]
fn two_members_can_join_at_the_same_time() {
    let mut cluster = MetastoreCluster::start_first(3, 3);
    let founder = [cluster.members[0].address];
    cluster.members[1].spawn(&founder);
    cluster.members[2].spawn(&founder);
    cluster.members[1].wait_ready();
    cluster.members[2].wait_ready();
    cluster.wait_healthy(&[0, 1, 2]);
    assert_all_commands_work(&cluster.cli);
}

#[test]
#[ignore = "slow"]
fn a_killed_metastore_serves_again_with_a_majority() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let ledger = cluster.cli.write(&[], lines(0..100));
    let before = cluster.wait_all_healthy();
    let impatient = cluster.cli.with_deadlines(&[("metastore", "3s")]);
    cluster.members.iter_mut().for_each(|member| member.kill());
    impatient.run(&["ledger", "show", &ledger]).expect_failure(1);
    cluster.cli.run(&["metastore", "status"]).expect_failure(1);

    // A single member answers, but has no majority.
    cluster.members[2].restart();
    let status = MetastoreStatus::ask(&cluster.cli_of(&[2])).expect("the member is reachable");
    assert!(status.cluster == before.cluster && status.members.len() == 3, "{status:?}");
    assert!(status.leader().is_none(), "{status:?}");
    impatient.run(&["ledger", "show", &ledger]).expect_failure(1);

    cluster.members[0].restart();
    wait_until("two members serve", || {
        cluster.cli.run(&["ledger", "show", &ledger]).status == Some(0)
    });
    cluster.members[1].restart();
    let after = cluster.wait_all_healthy();
    for address in cluster.addresses() {
        assert_eq!(before.at(address).id, after.at(address).id, "the id of a member changed");
    }
    assert!(after.revision >= before.revision && after.term > before.term, "{after:?}");
    assert!(cluster.cli.read(&ledger) == lines(0..100), "the content differs");
    wait_until("a ledger can be written", || {
        let mut write = cluster.cli.start(&["ledger", "write"]);
        write.end_input();
        write.wait().status == Some(0)
    });
    assert_all_commands_work(&cluster.cli);
}

#[test]
fn the_status_table_has_all_members() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let settled = cluster.wait_all_healthy();
    let table = |cli: &Cli| {
        let outcome = cli.run(&["metastore", "status"]);
        (outcome.status, String::from_utf8(outcome.stdout).unwrap())
    };
    let (status, shown) = table(&cluster.cli);
    assert_eq!(status, Some(0), "{shown}");
    for member in &settled.members {
        let is_of_member = |line: &&str| line.contains(&member.address.to_string());
        let line = shown.lines().find(is_of_member).unwrap_or_else(|| panic!("{shown}"));
        assert!(line.contains(&member.role) && line.contains(&member.id), "{shown}");
    }
    // Without a leader, the last known members are printed.
    let leader = cluster.leader();
    let left = cluster.followers()[0];
    for member in (0..3).filter(|&member| member != left) {
        cluster.members[member].kill();
    }
    let left = cluster.cli_of(&[left]);
    wait_until("the member has no leader", || table(&left).0 == Some(1));
    let (_, shown) = table(&left);
    assert!(shown.contains(&cluster.members[leader].address.to_string()), "{shown}");
}

/// Panics unless ledgers can be written, read, recovered, shown, listed and deleted.
fn assert_all_commands_work(cli: &Cli) {
    let ledger = cli.write(&[], lines(0..200));
    assert!(cli.read(&ledger) == lines(0..200), "the content differs");
    let open = cli.write(&["--leave-open"], lines(0..50));
    assert_eq!(cli.recover(&open), 49);
    assert!(cli.show(&open).contains("closed"));
    let list = || String::from_utf8(cli.run(&["ledger", "list"]).expect_success()).unwrap();
    let is_listed =
        |ledger| list().lines().any(|line| line.split_whitespace().next() == Some(ledger));
    assert!(is_listed(&ledger) && is_listed(&open), "{}", list());
    cli.run(&["ledger", "delete", "--yes", &ledger]).expect_success();
    assert!(!is_listed(&ledger), "{}", list());
    cli.run(&["ledger", "read", &ledger]).expect_failure(1);
}
