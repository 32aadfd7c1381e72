//! The loss of members: without a majority nothing is decided, and with one the metastore recovers.

use std::time::Duration;

use inkfast_metastore::{Error, Transaction};

use crate::harness::{
    Counters, LedgerCreations, LedgerLoad, MetastoreCluster, UNSTRIPED, assert_ledgers_exist,
    lines, rounds, wait_until,
};

#[test]
fn without_a_majority_requests_fail_and_writers_continue() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let closed = cluster.cli.write(&[], lines(0..10));
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.keep_writing(1000);
    let dead = cluster.followers();
    dead.iter().for_each(|&follower| cluster.members[follower].kill());

    let impatient = cluster.cli.with_deadlines(&[("metastore", "3s")]);
    for command in [&["ledger", "write"][..], &["ledger", "show", &closed], &["ledger", "list"]] {
        let error = impatient.run(command).expect_failure(1);
        assert!(error.contains("metastore"), "{error}");
    }
    for command in ["remove-member", "transfer-leader"] {
        let address = cluster.members[dead[0]].address.to_string();
        impatient.run(&["metastore", command, &address]).expect_failure(1);
    }
    // The survivor has not been acknowledged for seconds, and no longer claims to lead.
    impatient.run(&["metastore", "status"]).expect_failure(1);
    load.keep_writing_for(Duration::from_secs(2));

    cluster.members[dead[0]].restart();
    wait_until("requests succeed", || cluster.cli.run(&["ledger", "list"]).status == Some(0));
    cluster.members[dead[1]].restart();
    cluster.wait_all_healthy();
    let (ledger, written) = load.close();
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
    assert!(cluster.cli.read(&closed) == lines(0..10), "the content differs");
}

#[test]
fn all_members_can_be_killed_under_load() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    for _ in 0..rounds(5) {
        creations.wait_for_more(20);
        cluster.members.iter_mut().for_each(|member| member.kill());
        cluster.members.iter_mut().for_each(|member| member.respawn());
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        cluster.wait_all_healthy();
    }
    // No request failed: the members restart within the time that a client retries.
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
fn a_change_is_audited_although_its_connection_ends_first() {
    let mut cluster = MetastoreCluster::start(2, 0);
    let library = cluster.library();
    // A leader proposes nothing once it has missed its majority for half a second.
    wait_until("a change is proposed without a majority", || {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let store = library.store_of(&[cluster.members[leader].address], Duration::from_secs(2));
        let put = |key| library.run(store.commit(Transaction::new().put(key, "")));
        if put("first").is_err() {
            return false;
        }
        cluster.members[follower].kill();
        let is_proposed = matches!(put("unconfirmed"), Err(Error::TimedOut { .. }));
        drop(store);
        match is_proposed {
            true => cluster.members[leader].process().wait_for_log("write 'unconfirmed'"),
            false => cluster.members[follower].restart(),
        }
        is_proposed
    });
}

#[test]
#[ignore = "slow"]
fn followers_can_be_killed_one_after_the_other() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    for _ in 0..rounds(5) {
        for follower in cluster.followers() {
            cluster.members[follower].kill();
            creations.wait_for_more(20);
            cluster.members[follower].restart();
            cluster.wait_all_healthy();
        }
    }
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}
