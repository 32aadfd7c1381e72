//! The commands that ask whether each log could be taken over.

use serde_json::Value;

use crate::harness::{Cluster, Outcome, lines, wait_until};

fn write(cluster: &Cluster, log: &str, args: &[&str]) -> Outcome {
    let mut writer = cluster.cli.start(&[&["log", "write", log], args].concat());
    writer.send(lines(0..10));
    writer.end_input();
    writer.wait()
}

fn json(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_slice(&cluster.cli.run(&[args, &["-o", "json"]].concat()).stdout).unwrap()
}

#[test]
fn options_and_withdrawals_that_block_a_takeover_are_reported() {
    let mut cluster = Cluster::start_in_racks(&[Some("a"), Some(" a "), Some("b"), Some("")]);
    write(&cluster, "orders", &[]).expect_success();
    let outcome = cluster.cli.run(&["log", "options", "orders", "--survive-rack-loss"]);
    assert!(outcome.stderr.contains("1 without a label, 2 in rack a, 1 in rack b"), "{outcome}");
    let printed = String::from_utf8(outcome.expect_success()).unwrap();
    assert!(!printed.contains("survived"), "{printed}");
    let error = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(error.starts_with("error: 1 log (orders) cannot be taken over"), "{error}");
    assert_eq!(json(&cluster, &["status"])["blocked_logs"], 1);

    let needed = cluster.add_bookie_in(Some("c"));
    write(&cluster, "orders", &[]).expect_success();
    let address = cluster.bookies[needed].address.to_string();
    let read_only = ["bookie", "read-only", &address, "on", "--force"];
    let refusal = cluster.cli.run(&read_only[..4]).expect_failure(1);
    assert!(refusal.contains("1 log (orders) could not be taken over"), "{refusal}");
    cluster.cli.run(&read_only).expect_success();
    let error = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(
        error.contains(&format!("bookie {address} is read-only, so 1 log (orders)")),
        "{error}"
    );

    let replication = |numbers: &[&str]| {
        let options = json(&cluster, &[&["log", "options", "orders"], numbers].concat());
        ["ensemble", "write_quorum", "ack_quorum"].map(|name| options[name].clone())
    };
    assert_eq!(replication(&["--write-quorum", "5"]), [5, 5, 2]);
    assert_eq!(replication(&["--ack-quorum", "3"]), [5, 5, 3]);
    assert_eq!(replication(&["--ensemble", "2"]), [2, 2, 2]);
}

#[test]
fn an_interrupted_drain_of_a_dead_bookie_continues_once_there_is_a_spare() {
    let mut cluster = Cluster::start_with_short_leases(3);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1h"]).expect_success();
    write(&cluster, "orders", &[]).expect_success();
    let id = cluster.bookies[0].id.clone().unwrap();
    cluster.bookies[0].kill();
    let mut stopped = cluster.cli.start(&["bookie", "drain", &id]);
    stopped.wait_for_log("have no bookie to move to");
    cluster.cli.run(&["bookie", "stop-drain", &id]).expect_success();
    assert!(stopped.wait().expect_failure(1).contains("was cancelled"));

    let mut interrupted = cluster.cli.start(&["bookie", "drain", &id]);
    interrupted.wait_for_log("have no bookie to move to");
    interrupted.kill();
    cluster.add_bookie();
    wait_until("the ledgers have moved", || {
        json(&cluster, &["bookie", "show", &id])["ledgers"] == 0
    });
}

#[test]
fn takeovers_continue_while_a_decommission_waits_for_a_fourth_bookie() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "orders", &[]).expect_success();
    let id = cluster.bookies[0].id.clone().unwrap();
    cluster.bookies[0].kill();
    wait_until("the registration has expired", || {
        json(&cluster, &["bookie", "show", &id])["addresses"] == Value::Array(Vec::new())
    });
    let mut interrupted = cluster.cli.start(&["bookie", "decommission", &id]);
    interrupted.wait_for_log("have no bookie to move to");
    write(&cluster, "orders", &[]).expect_success();
    interrupted.kill();
    write(&cluster, "orders", &[]).expect_success();

    let mut waiting = cluster.cli.start(&["bookie", "decommission", &id]);
    waiting.wait_for_log("have no bookie to move to");
    // The return of the bookie gives its ledgers no target.
    cluster.bookies[0].restart();
    write(&cluster, "orders", &[]).expect_success();
    assert_eq!(json(&cluster, &["status", "--wait", "1m"])["health"], "healthy");
    cluster.bookies[0].kill();
    cluster.add_bookie();
    waiting.wait().expect_success();
    assert_eq!(json(&cluster, &["status", "--wait", "1m"])["health"], "healthy");
}
