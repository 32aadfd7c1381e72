//! Changes of the membership that are rejected: the error names the member, and nothing changes.

use std::time::Duration;

use crate::harness::{
    Cli, Member, MetastoreCluster, OutputEvent, Process, create_certs, create_founder, lines,
    run_server, write_config,
};

const UNKNOWN_ID: &str = "11111111-2222-4333-8444-555555555555";

/// Panics unless exactly these members exist and serve.
fn assert_unharmed(cluster: &MetastoreCluster, members: &[usize]) {
    cluster.wait_healthy(members);
    let ledger = cluster.cli.write(&[], lines(0..10));
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
}

#[test]
fn an_unknown_member_cannot_be_removed_or_lead() {
    let cluster = MetastoreCluster::start(3, 3);
    let unreachable = Member::new(cluster.home(), 9).address.to_string();
    for command in ["remove-member", "transfer-leader"] {
        for name in [UNKNOWN_ID, &unreachable, &cluster.bookies[0].address.to_string()] {
            let error = cluster.cli.run(&["metastore", command, name]).expect_failure(1);
            assert!(error.contains(name), "{error}");
        }
    }
    assert_unharmed(&cluster, &[0, 1, 2]);
}

#[test]
#[ignore = "slow"]
fn a_killed_member_cannot_lead() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let dead = cluster.followers()[0];
    cluster.members[dead].kill();
    let error = cluster.metastore_command("transfer-leader", dead).expect_failure(1);
    assert!(error.contains(&cluster.members[dead].address.to_string()), "{error}");
    assert!(error.contains("has not responded"), "{error}");
    cluster.members[dead].restart();
    assert_unharmed(&cluster, &[0, 1, 2]);
}

#[test]
fn a_removal_that_would_destroy_the_majority_is_refused() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let (dead, alive) = (followers[0], followers[1]);
    cluster.members[dead].kill();
    for member in [alive, leader] {
        let error = cluster.metastore_command("remove-member", member).expect_failure(1);
        let silent = cluster.members[dead].address.to_string();
        assert!(error.contains(&silent) && error.contains("remove them first"), "{error}");
    }
    cluster.metastore_command("remove-member", dead).expect_success();
    assert_unharmed(&cluster, &[leader, alive]);
}

#[test]
fn the_last_member_cannot_be_removed() {
    let mut cluster = MetastoreCluster::start_first(1, 3);
    let error = cluster.metastore_command("remove-member", 0).expect_failure(1);
    assert!(error.contains("last") || error.contains("only"), "{error}");
    assert_unharmed(&cluster, &[0]);
    cluster.metastore_command("transfer-leader", 0).expect_success();
    cluster.metastore_command("add-member", 0).expect_success();
    cluster.members[0].kill();
    cluster.members[0].restart();
    assert_unharmed(&cluster, &[0]);
}

#[test]
fn an_unreachable_member_is_not_added() {
    let cluster = MetastoreCluster::start(3, 3);
    let unreachable = Member::new(cluster.home(), 9).address.to_string();
    // A bookie is reachable, but not a metastore.
    for address in [&unreachable, &cluster.bookies[0].address.to_string()] {
        let error = cluster.cli.run(&["metastore", "add-member", address]).expect_failure(1);
        assert!(error.contains(address.as_str()), "{error}");
        assert_unharmed(&cluster, &[0, 1, 2]);
    }
}

#[test]
fn a_member_of_another_cluster_is_not_added() {
    let cluster = MetastoreCluster::start(3, 3);
    // The first has certificates of the same authority and differs only in the id of its cluster.
    let mut other = Member::new(cluster.home(), 9);
    other.found();
    create_certs(cluster.home(), "other-certs");
    create_founder(&cluster.home().join("foreign"));
    let args = ["metastore", "--dir", "foreign", "--certs", "other-certs"];
    let mut foreign = run_server(cluster.home(), &args, "127.0.0.1:0");
    let line = foreign.wait_for_line("ready metastore ");
    let foreign_address = line.split_whitespace().last().unwrap();
    for address in [&other.address.to_string(), foreign_address] {
        let error = cluster.cli.run(&["metastore", "add-member", address]).expect_failure(1);
        assert!(error.contains(address), "{error}");
    }
    assert_unharmed(&cluster, &[0, 1, 2]);
    other.process().assert_running();
    foreign.assert_running();
    let config = write_config(cluster.home(), "other.toml", &[other.address], "certs");
    Cli::new(cluster.home(), config).run(&["metastore", "status"]).expect_success();
}

#[test]
fn a_new_member_joins_when_the_cluster_is_reachable() {
    let mut cluster = MetastoreCluster::start_first(3, 3);
    let unreachable = Member::new(cluster.home(), 9).address;
    let bookie = cluster.bookies[0].address;
    cluster.members[1].spawn(&[unreachable]);
    // A bookie rejects the request to join, so the new member does not wait.
    cluster.members[2].spawn(&[bookie]);
    let error = cluster.members[2].wait().expect_failure(1);
    assert!(error.contains(&bookie.to_string()), "{error}");
    cluster.members[1].process().wait_for_log("metastore unavailable, waiting");
    cluster.members[1].process().wait_for_log(&unreachable.to_string());
    cluster.members[1].kill();
    // Neither has founded a cluster of its own meanwhile.
    let founder = cluster.members[0].address;
    cluster.members[1].start(&[unreachable, founder]);
    assert_unharmed(&cluster, &[0, 1]);
    cluster.members[2].start(&[founder]);
    assert_unharmed(&cluster, &[0, 1, 2]);
}

#[test]
fn a_cluster_without_a_majority_adds_no_member() {
    let mut cluster = MetastoreCluster::start_first(3, 3);
    cluster.join(1);
    cluster.members[1].kill();
    let founder = cluster.members[0].address;
    cluster.members[2].spawn(&[founder]);
    let event = cluster.members[2].process().next_output(Duration::from_secs(3));
    assert!(matches!(event, OutputEvent::Timeout), "the member does not wait");
    cluster.members[1].restart();
    cluster.members[2].wait_ready();
    assert_unharmed(&cluster, &[0, 1, 2]);
}

#[test]
fn foreign_certificates_cannot_join_or_change_anything() {
    let cluster = MetastoreCluster::start(1, 3);
    create_certs(cluster.home(), "other-certs");
    let founder = cluster.members[0].address.to_string();
    let args = ["metastore", "--dir", "foreign", "--certs", "other-certs", "--join", &founder];
    run_server(cluster.home(), &args, "127.0.0.1:0").wait().expect_failure(1);
    assert_unharmed(&cluster, &[0]);

    // A client with a foreign certificate changes nothing either.
    let config = write_config(cluster.home(), "other.toml", &cluster.addresses(), "other-certs");
    let foreign = Cli::new(cluster.home(), config);
    foreign.run(&["metastore", "status"]).expect_failure(1);
    foreign.run(&["metastore", "remove-member", &founder]).expect_failure(1);
    foreign.run(&["metastore", "backup", "stolen"]).expect_failure(1);
    assert!(!cluster.home().join("stolen").exists());
    assert_unharmed(&cluster, &[0]);
}

#[test]
fn a_directory_is_used_by_one_process() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let founder = cluster.members[0].address.to_string();
    let args = ["metastore", "--dir", "metastore-1", "--certs", "certs", "--join", &founder];
    run_server(cluster.home(), &args, "127.0.0.1:0").wait().expect_failure(1);
    cluster.members[1].process().assert_running();
    assert_unharmed(&cluster, &[0, 1, 2]);
}

#[test]
fn a_member_can_change_its_address() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let moved = cluster.followers()[0];
    let id = cluster.wait_all_healthy().at(cluster.members[moved].address).id.clone();
    cluster.members[moved].kill();
    let args = ["start", "metastore", "--dir", &format!("metastore-{moved}"), "--certs", "certs"];
    let args = [&args[..], &["--listen", "127.0.0.1:0"]].concat();
    let mut process = Process::start(cluster.home(), None, &args);
    let line = process.wait_for_line("ready metastore ");
    let address = line.split_whitespace().last().unwrap().parse().unwrap();
    let mut addresses = cluster.addresses();
    addresses[moved] = address;
    let status = cluster.wait_healthy_at(&addresses);
    assert_eq!(status.at(address).id, id);
}
