//! Changes of the membership under load.

use std::collections::BTreeSet;
use std::time::Instant;

use inkfast_metastore::DEFAULT_TIMEOUT;

use crate::harness::{
    Counters, LedgerCreations, MetastoreCluster, MetastoreStatus, assert_ledgers_exist, wait_until,
};

#[test]
#[ignore = "slow"]
fn the_metastore_grows_from_one_to_five_members_and_shrinks_again() {
    let mut cluster = MetastoreCluster::start_first(5, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    cluster.join(1);
    cluster.join(2);
    cluster.wait_healthy(&[0, 1, 2]);
    creations.wait_for_more(20);
    cluster.join(3);
    cluster.join(4);
    cluster.wait_healthy(&[0, 1, 2, 3, 4]);
    creations.wait_for_more(20);

    // The removed members include the first one and, sooner or later, the leader.
    let mut left = vec![0, 1, 2, 3, 4];
    for removed in [4, 0, 1, 3] {
        cluster.metastore_command("remove-member", removed).expect_success();
        left.retain(|&member| member != removed);
        cluster.wait_healthy(&left);
        cluster.members[removed].kill();
        creations.wait_for_more(20);
    }
    counters.stop();
    let created = creations.stop();
    assert_ledgers_exist(&library, &created);

    // The last member has all data on its own disk.
    cluster.members[2].kill();
    cluster.members[2].restart();
    cluster.wait_healthy(&[2]);
    assert_ledgers_exist(&library, &created);
}

#[test]
#[ignore = "slow"]
fn a_removed_leader_exits_and_an_empty_member_takes_its_place() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    for by_id in [true, false] {
        let leader = cluster.leader();
        let address = cluster.members[leader].address;
        let id = cluster.wait_all_healthy().at(address).id.clone();
        let name = if by_id { id.clone() } else { address.to_string() };
        cluster.cli.run(&["metastore", "remove-member", &name]).expect_success();
        let since = Instant::now();
        let others: Vec<_> = (0..3).filter(|&member| member != leader).collect();
        cluster.wait_healthy(&others);
        creations.first_started_after(since);
        creations.wait_for_more(20);
        let refusal = cluster.members[leader].wait().expect_failure(2);
        assert!(refusal.contains("removed"), "{refusal}");
        cluster.wait_healthy(&others);

        cluster.members[leader].use_dir(&format!("after-{id}"));
        cluster.join(leader);
        assert_ne!(cluster.wait_all_healthy().at(address).id, id);
        // Adding a voter again succeeds.
        cluster.metastore_command("add-member", leader).expect_success();
    }
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn a_removed_member_that_restarts_does_not_disturb_the_others() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    let dead = cluster.followers()[0];
    cluster.members[dead].kill();
    creations.wait_for_more(20);
    // On a busy machine, a change of the members can take longer than the default deadline.
    let patient = cluster.cli.with_deadlines(&[("metastore", "60s")]);
    let address = cluster.members[dead].address.to_string();
    patient.run(&["metastore", "remove-member", &address]).expect_success();
    cluster.wait_all_healthy();

    // The member learns only from the others that it was removed.
    cluster.members[dead].respawn();
    let refusal = cluster.members[dead].wait().expect_failure(2);
    assert!(refusal.contains("removed"), "{refusal}");
    let others: Vec<_> = (0..3).filter(|&member| member != dead).collect();
    creations.wait_for_more(100);
    cluster.wait_healthy(&others);
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn a_killed_leader_can_be_removed() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 1);
    let dead = cluster.leader();
    cluster.members[dead].kill();
    cluster.metastore_command("remove-member", dead).expect_success();
    cluster.wait_all_healthy();
    creations.wait_for_more(20);
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn leadership_can_be_transferred_to_any_member() {
    let cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    for round in 0..6 {
        let next = round % 3;
        let address = cluster.members[next].address;
        let id = cluster.wait_all_healthy().at(address).id.clone();
        let name = if round < 3 { id.clone() } else { address.to_string() };
        cluster.cli.run(&["metastore", "transfer-leader", &name]).expect_success();
        let settled = cluster.wait_all_healthy();
        assert_eq!(settled.leader().unwrap().id, id, "{settled:?}");
        cluster.cli.run(&["metastore", "transfer-leader", &name]).expect_success();
        creations.wait_for_more(10);
    }
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn a_member_killed_while_it_joins_continues_after_a_restart() {
    let mut cluster = MetastoreCluster::start_first(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    creations.wait_for_more(50);
    for joiner in [1, 2] {
        let running = cluster.running().map(|member| cluster.members[member].address);
        let running: Vec<_> = running.collect();
        cluster.members[joiner].spawn(&running);
        // The first is killed when it has an identity, the second when the others know it.
        let log = cluster.members[joiner].dir().join("log.redb");
        let address = cluster.members[joiner].address;
        let is_known =
            |status: MetastoreStatus| status.members.iter().any(|it| it.address == address);
        wait_until("the member has started to join", || match joiner {
            1 => log.exists(),
            _ => MetastoreStatus::ask(&cluster.cli).is_some_and(is_known),
        });
        cluster.members[joiner].kill();
        cluster.members[joiner].restart();
        cluster.metastore_command("add-member", joiner).expect_success();
        cluster.wait_healthy(&(0..=joiner).collect::<Vec<_>>());
    }
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
#[ignore = "slow"]
fn members_that_have_all_moved_find_each_other() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let ids = |status: MetastoreStatus| {
        status.members.into_iter().map(|member| member.id).collect::<BTreeSet<_>>()
    };
    let before = ids(cluster.wait_all_healthy());
    for member in &mut cluster.members {
        member.kill();
        member.change_address();
    }
    let addresses = cluster.addresses();
    for member in &mut cluster.members {
        member.spawn(&addresses);
    }
    assert_eq!(ids(cluster.wait_all_healthy()), before);

    // From then on, they need no hint.
    let library = cluster.library();
    let expected: BTreeSet<_> = addresses.iter().map(ToString::to_string).collect();
    wait_until("every member knows the new addresses", || {
        // A new client each time: one that has learned an old address asks there for ever.
        let remote = library.remote(&addresses, DEFAULT_TIMEOUT);
        library.run(remote.status()).into_iter().all(|(_, status)| {
            let known = status.into_iter().flat_map(|status| status.members);
            known.map(|member| member.address).collect::<BTreeSet<_>>() == expected
        })
    });
}
