//! Racks and groups of bookies, and rebalancing.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::harness::{
    Cluster, LedgerLoad, Process, Random, STRIPED, UNSTRIPED, lines, seed, wait_until,
};

const RACKS: [&str; 3] = ["a", "b", "c"];

fn json(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_slice(&cluster.cli.run(&[args, &["-o", "json"]].concat()).stdout).unwrap()
}

fn misplaced(cluster: &Cluster) -> usize {
    json(cluster, &["ledger", "list", "--state", "misplaced"]).as_array().unwrap().len()
}

/// Runs `bookie rebalance` and returns its plan.
fn rebalance(cluster: &Cluster, flags: &[&str]) -> Value {
    let args = [&["bookie", "rebalance", "-o", "json"], flags].concat();
    serde_json::from_slice(&cluster.cli.run(&args).expect_success()).unwrap()
}

/// Adds a bookie to each rack. The rack of a bookie is its index modulo three.
fn grow(cluster: &mut Cluster) {
    for rack in RACKS {
        cluster.add_bookie_with(&["--rack", rack, "--lease", "3s"]);
    }
}

#[test]
fn strict_racks_reject_a_cluster_with_one_rack() {
    let mut cluster = Cluster::start_in_racks(&[Some("r1"); 3]);
    let error = cluster.cli.run(&["ledger", "write", "--strict-racks"]).expect_failure(1);
    assert!(error.contains("3 in rack r1;"), "{error}");

    // Six ledgers, since a random choice could use the other rack once.
    let other = cluster.add_bookie_in(Some("r2"));
    for _ in 0..6 {
        let ledger = cluster.cli.write(&["--strict-racks"], lines(0..5));
        assert!(cluster.ensemble(&ledger).contains(&other));
    }
}

#[test]
#[ignore = "slow"]
fn every_write_set_has_copies_in_two_racks() {
    let racks = ["a", "a", "a", "b", "b", "b"];
    let mut cluster = Cluster::start_in_racks(&racks.map(Some));
    let assert_spread = |ensemble: &[usize], write_quorum: usize| {
        for first in 0..ensemble.len() {
            let rack = |n| racks[ensemble[(first + n) % ensemble.len()]];
            let is_spread = (1..write_quorum).any(|n| rack(n) != rack(0));
            assert!(is_spread, "place {first} of {ensemble:?}");
        }
    };
    for _ in 0..4 {
        let plain = cluster.cli.write(UNSTRIPED, lines(0..1));
        assert_spread(&cluster.ensemble(&plain), 3);
        let striped = cluster.cli.write(STRIPED, lines(0..1));
        assert_spread(&cluster.ensemble(&striped), 3);
    }

    // The same holds when the only bookie of a rack is replaced.
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.append_and_wait(100);
    let ensemble = cluster.ensemble(load.ledger());
    let is_alone = |&&bookie: &&usize| {
        ensemble.iter().filter(|&&other| racks[other] == racks[bookie]).count() == 1
    };
    let alone = *ensemble.iter().find(is_alone).unwrap();
    cluster.bookies[alone].kill();
    wait_until("the killed bookie is replaced", || {
        load.append_and_wait(100);
        !cluster.ensemble(load.ledger()).contains(&alone)
    });
    assert_spread(&cluster.ensemble(load.ledger()), 3);
    let (ledger, written) = load.close();
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
}

#[test]
fn a_rack_may_stop_only_if_the_others_can_do_without_it() {
    let mut cluster = Cluster::start_in_racks(&["a", "a", "b"].map(Some));
    let crowded = cluster.cli.write(&[], lines(0..5));
    let refused = cluster.cli.run(&["ledger", "write", "--survive-rack-loss"]).expect_failure(1);
    assert!(refused.contains("at most 1 of its bookies in each rack"), "{refused}");
    let can_stop = |cluster: &Cluster, rack| json(cluster, &["can-stop", "--rack", rack]);
    // The metastore has no label, and shares its host with all racks.
    assert_eq!(can_stop(&cluster, "b")["members"].as_array().unwrap().len(), 1);
    cluster.metastore.kill();
    cluster.metastore = cluster.metastore.respawn_with(&["--rack", "m"]).wait_ready();
    wait_until("rack b may stop", || can_stop(&cluster, "b")["can_stop"] == true);
    assert_eq!(["a", "m"].map(|rack| can_stop(&cluster, rack)["can_stop"] == false), [true; 2]);
    let unknown = cluster.cli.run(&["can-stop", "--rack", "c"]).expect_failure(1);
    assert!(unknown.contains("the cluster has a, b, m"), "{unknown}");

    // The ledger spreads to a new rack, and the bookie that it leaves frees the replica.
    let new = cluster.add_bookie_in(Some("c"));
    wait_until("rack a may stop", || can_stop(&cluster, "a")["can_stop"] == true);
    let ensemble = cluster.ensemble(&crowded);
    assert!(ensemble.contains(&new) && misplaced(&cluster) == 0, "{ensemble:?}");
    let left = usize::from(ensemble.contains(&0));
    cluster.bookies[left].process().wait_for_log("removed replicas that were moved");

    let strict = cluster.cli.write(&["--survive-rack-loss"], lines(0..5));
    let address = cluster.bookies[new].address.to_string();
    let refused = cluster.cli.run(&["bookie", "drain", &address]).expect_failure(1);
    assert!(
        refused.contains(&format!("violate the placement rule of 1 ledger (ledger {strict})")),
        "{refused}"
    );
    cluster.cli.run(&["bookie", "drain", &address, "--force"]).expect_success();
    let status = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(status.contains("the placement rule is violated for 1 ledger"), "{status}");
    assert_eq!(
        (misplaced(&cluster), &json(&cluster, &["status"])["misplaced_ledgers"]),
        (1, &1.into())
    );
}

/// Starts a cluster whose fourth bookie is empty, and whose moves are slow.
fn uneven_cluster() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.cli.run(&["bookie", "repairs", "--rate", "1"]).expect_success();
    let content = [&[b'x'; 9999][..], b"\n"].concat().repeat(400);
    (0..8).for_each(|_| drop(cluster.cli.write(&[], content.clone())));
    cluster.add_bookie();
    cluster.cli.run(&["status", "--wait", "1m"]).expect_success();
    cluster
}

#[test]
#[ignore = "slow"]
fn a_rebalance_outlasts_a_restart_of_its_target() {
    let mut cluster = uneven_cluster();
    let mut command = cluster.cli.start(&["bookie", "rebalance"]);
    command.wait_for_line("   NOW MiB");
    cluster.bookies[3].kill();
    // The target stays down until an attempt to plan has failed too.
    command.wait_for_log("planning again");
    command.wait_for_log("planning again: cannot finish the rebalance");
    cluster.cli.run(&["bookie", "repairs", "--rate", "100"]).expect_success();
    cluster.bookies[3].restart();
    command.wait().expect_success();
    assert_eq!(rebalance(&cluster, &["--dry-run"])["ledgers"], 0);
}

#[test]
#[ignore = "slow"]
fn a_rebalance_can_be_cancelled_between_two_plans() {
    let mut cluster = uneven_cluster();
    let mut command = cluster.cli.start(&["bookie", "rebalance"]);
    command.wait_for_line("   NOW MiB");
    cluster.bookies[3].kill();
    command.wait_for_log("planning again");
    cluster.cli.run(&["bookie", "rebalance", "--cancel"]).expect_success();
    assert!(command.wait().expect_failure(1).contains("the rebalance was cancelled"));
}

#[test]
fn a_rebalance_can_be_left_to_the_bookies_and_cancelled() {
    let cluster = uneven_cluster();
    let progress = || json(&cluster, &["status"])["rebalance"].clone();
    let plan = rebalance(&cluster, &["--no-wait"]);
    assert_eq!(progress()["planned_bytes"], plan["bytes"]);
    cluster.cli.run(&["bookie", "rebalance", "--cancel"]).expect_success();
    assert_eq!(progress(), Value::Null);

    assert_ne!(rebalance(&cluster, &["--no-wait"])["ledgers"], 0);
    cluster.cli.run(&["bookie", "repairs", "--rate", "100"]).expect_success();
    wait_until("the bookies finish the rebalance", || progress().is_null());
    assert_eq!(rebalance(&cluster, &["--dry-run"])["ledgers"], 0);
}

#[test]
fn a_rebalance_fills_new_bookies_within_their_group() {
    let mut cluster = Cluster::start(3);
    let ledgers: Vec<_> =
        (0..8).map(|_| (cluster.cli.write(&[], lines(0..100)), lines(0..100))).collect();
    let (new, fast) = (cluster.add_bookie(), cluster.add_bookie_with(&["--group", "fast"]));
    let alone = ["--group", "fast", "--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
    assert_eq!(cluster.ensemble(&cluster.cli.write(&alone, lines(0..1))), [fast]);
    let count = |cluster: &Cluster, bookie| {
        ledgers.iter().filter(|(it, _)| cluster.ensemble(it).contains(&bookie)).count()
    };
    cluster.cli.run(&["status", "--wait", "1m"]).expect_success();
    assert_eq!(rebalance(&cluster, &["--dry-run"])["ledgers"], 6);
    assert_eq!(count(&cluster, new), 0);
    rebalance(&cluster, &[]);
    assert_eq!([0, new, fast].map(|bookie| count(&cluster, bookie)), [6, 6, 0]);
    assert_eq!(rebalance(&cluster, &[])["ledgers"], 0);
    // Each ledger had these two, and has at least one other.
    cluster.bookies[..2].iter_mut().for_each(|bookie| bookie.kill());
    for (ledger, content) in &ledgers {
        assert!(cluster.cli.read(ledger) == *content, "ledger {ledger}: wrong bytes");
    }
}

#[test]
#[ignore = "slow"]
fn a_rack_is_lost_during_a_rebalance_and_replaced() {
    let mut random = Random::new(seed());
    let mut cluster = Cluster::start(0);
    (0..=random.below(2)).for_each(|_| grow(&mut cluster));
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s", "--rate", "1"]).expect_success();
    let write = |cluster: &Cluster, log, numbers| {
        let options = ["--survive-rack-loss", "--segment-bytes", "50000", "--confirmations"];
        let writer = cluster.cli.start(&[&["log", "write", log], &options[..]].concat());
        writer.send(lines(numbers));
        writer
    };
    let confirm =
        |writer: &mut Process, last: u64| drop(writer.wait_for_line(&format!("confirmed {last}")));
    let mut writers = RACKS.map(|log| write(&cluster, log, 0..20_000));
    writers.iter_mut().for_each(|writer| confirm(writer, 19_999));
    grow(&mut cluster);
    let mut rebalance = cluster.cli.start(&["bookie", "rebalance"]);
    rebalance.wait_for_line("   NOW MiB");
    let (rack, count) = (random.pick(&[0, 1, 2]), cluster.bookies.len());
    cluster.bookies.iter_mut().skip(rack).step_by(3).for_each(|bookie| bookie.kill());
    drop(writers.map(Process::kill));

    let mut writers = RACKS.map(|log| write(&cluster, log, 20_000..20_100));
    writers.iter_mut().for_each(|writer| confirm(writer, 20_099));
    wait_until("repairs have misplaced ledgers", || misplaced(&cluster) > 0);
    // The command waits for the lost bookies in five further plans, which take up to 30 s and a backoff each.
    drop(rebalance.wait_within(Duration::from_secs(240)));
    let new = cluster.add_bookie_with(&["--rack", RACKS[rack], "--new-bookie"]);
    cluster.cli.run(&["bookie", "repairs", "--rate", "32"]).expect_success();
    wait_until("the placement is correct", || cluster.cli.run(&["status"]).status == Some(0));
    for ledger in json(&cluster, &["ledger", "list"]).as_array().unwrap() {
        for fragment in cluster.fragments(&ledger["ledger"].to_string()) {
            let racks = fragment.bookies.iter().map(|it| if *it == new { rack } else { it % 3 });
            assert_eq!(BTreeSet::from_iter(racks).len(), 3, "{ledger}");
        }
    }
    for mut writer in writers {
        writer.end_input();
        writer.wait().expect_success();
    }
    cluster.cli.run(&["status", "--wait", "1m"]).expect_success();
    (0..count).filter(|it| it % 3 != rack).for_each(|bookie| cluster.bookies[bookie].kill());
    for log in RACKS {
        assert!(
            cluster.cli.run(&["log", "read", log]).expect_success() == lines(0..20_100),
            "log {log} differs"
        );
    }
}

#[test]
fn the_last_bookie_of_a_lost_rack_is_kept_for_takeovers() {
    let mut cluster = Cluster::start_in_racks(&["a", "b", "a"].map(Some));
    let lost = cluster.add_bookie_with(&["--rack", "c", "--lease", "3s"]);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s"]).expect_success();
    cluster.cli.run(&["log", "write", "orders", "--survive-rack-loss"]).expect_success();
    cluster.bookies[lost].kill();
    wait_until("the ledger is repaired", || misplaced(&cluster) == 1);
    let address = cluster.bookies[lost].address.to_string();
    let refused = cluster.cli.run(&["bookie", "decommission", &address]).expect_failure(1);
    assert!(refused.contains("1 log (orders) could not be taken over"), "{refused}");
    cluster.cli.run(&["log", "write", "orders"]).expect_success();
}
