//! A member that lost its data is a new member, also at the same address. One that lost a part is detected.

use std::fs;
use std::time::{Duration, Instant};

use inkfast_metastore::Transaction;

use crate::harness::{
    Counters, LedgerCreations, LedgerLoad, Member, MetastoreCluster, MetastoreStatus, Process,
    UNSTRIPED, assert_ledgers_exist, lines, wait_until,
};
use crate::restarts::copy_dir;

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

    // It founds a cluster of its own, which the others reject.
    cluster.members[wiped].found();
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
    cluster.members[0].found();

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
    cluster.replace(0);
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
}

#[test]
fn a_member_without_its_disk_keeps_its_place_until_it_is_removed() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let (addresses, member) = (cluster.addresses(), cluster.followers()[0]);
    let id_in = |status: MetastoreStatus| status.at(addresses[member]).id.clone();
    let original = id_in(cluster.wait_all_healthy());
    let disk = format!("metastore-{member}");
    let restart_on = |cluster: &mut MetastoreCluster, dir: &str, join| {
        cluster.members[member].kill();
        cluster.members[member].use_dir(dir);
        cluster.members[member].spawn(join);
    };

    for (join, advice) in [(&[][..], "metastore init"), (&addresses, "mount its disk")] {
        restart_on(&mut cluster, "mount-point", join);
        cluster.members[member].process().wait_for_log(advice);
    }
    restart_on(&mut cluster, &disk, &addresses);
    assert_eq!(id_in(cluster.wait_all_healthy()), original);

    restart_on(&mut cluster, "mount-point", &addresses);
    cluster.members[member].process().wait_for_log(&format!("remove-member {original}"));
    cluster.cli.run(&["metastore", "remove-member", &original]).expect_success();
    cluster.members[member].wait_ready();
    assert_ne!(id_in(cluster.wait_all_healthy()), original);

    restart_on(&mut cluster, &disk, &addresses);
    assert!(cluster.members[member].wait().expect_failure(2).contains("was removed"));
}

#[test]
fn a_copy_of_a_running_member_stays_refused() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let original = cluster.followers()[0];
    cluster.members[original].kill();
    let mut copy = Member::new(cluster.home(), 9);
    copy_dir(&cluster.members[original].dir(), &copy.dir());
    cluster.members[original].restart();

    copy.spawn(&cluster.addresses());
    assert!(copy.wait().expect_failure(2).contains("copy"));
    cluster.wait_all_healthy();
    cluster.members[original].kill();
    copy.respawn();
    assert!(copy.wait().expect_failure(2).contains("copy"));
}

#[test]
#[ignore = "slow"]
fn a_wiped_member_replaces_the_one_at_its_address() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 1);
    let counters = Counters::start(&library, 1);
    for wiped in [cluster.followers()[0], cluster.leader()] {
        let address = cluster.members[wiped].address;
        let old = cluster.wait_all_healthy().at(address).id.clone();
        cluster.members[wiped].kill();
        fs::remove_dir_all(cluster.members[wiped].dir()).unwrap();
        cluster.replace(wiped);
        let after = cluster.wait_all_healthy();
        assert_eq!(after.members.len(), 3, "{after:?}");
        assert_ne!(after.at(address).id, old);
        creations.wait_for_more(20);
    }
    counters.stop();
    assert_ledgers_exist(&library, &creations.stop());
}

#[test]
fn a_member_stops_if_the_leader_lacks_what_it_has_applied() {
    let mut cluster = MetastoreCluster::start(3, 0);
    let library = cluster.library();
    let write = |key| library.run(library.store().commit(Transaction::new().put(key, ""))).unwrap();
    let (survivor, followers) = (cluster.leader(), cluster.followers());
    let (restored, behind) = (followers[0], followers[1]);
    cluster.members[behind].kill();
    cluster.members[restored].kill();
    copy_dir(&cluster.members[restored].dir(), &cluster.home().join("snapshot"));
    cluster.members[restored].restart();
    write("confirmed");
    // The state is not synced, and a member records what it has applied within 100 ms.
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(1) {
        write("confirmed");
    }
    cluster.members[survivor].kill();
    cluster.members[restored].kill();

    cluster.members[restored].use_dir("snapshot");
    cluster.members[restored].restart();
    cluster.members[behind].restart();
    write("after the rollback");
    for _ in 0..2 {
        cluster.members[survivor].respawn();
        let error = cluster.members[survivor].wait().expect_failure(1);
        assert!(error.contains("has diverged") && error.contains("metastore recover"), "{error}");
    }
    let dir = format!("metastore-{survivor}");
    let backup = ["metastore", "backup", "saved", "--dir", &dir];
    Process::start(cluster.home(), None, &backup).wait().expect_success();
    fs::remove_dir_all(cluster.members[survivor].dir()).unwrap();
    cluster.replace(survivor);
    cluster.wait_all_healthy();
}
