//! `inkfast log retain`, `cursors`, `roll`, `trim` and `list`.

use serde_json::{Value, json};

use crate::harness::{Cluster, Outcome, lines, wait_until};

fn log(cluster: &Cluster, args: &[&str]) -> Outcome {
    cluster.cli.run(&[&["log"], args].concat())
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn json(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_slice(&log(cluster, &[args, &["-o", "json"]].concat()).expect_success())
        .unwrap()
}

/// Returns the standard error of a command that succeeds.
fn notes(cluster: &Cluster, args: &[&str]) -> String {
    let outcome = log(cluster, args);
    let notes = outcome.stderr.clone();
    outcome.expect_success();
    notes
}

/// Writes a segment of 100 records for each number.
fn write(cluster: &Cluster, name: &str, segments: u64) {
    for segment in 0..segments {
        let mut writer = cluster.cli.start(&["log", "write", name]);
        writer.send(lines(segment * 100..(segment + 1) * 100));
        writer.end_input();
        writer.wait().expect_success();
    }
}

fn wait_for_first(cluster: &Cluster, name: &str, first: u64) {
    let is_trimmed = || json(cluster, &["show", name])["first"] == first;
    wait_until(&format!("log {name} begins at {first}"), is_trimmed);
}

#[test]
fn a_cursor_that_holds_a_policy_back_can_be_found_moved_and_deleted() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 4);
    assert!(notes(&cluster, &["cursors", "orders", "--set", "billing", "150"]).contains("created"));
    let set = json(&cluster, &["retain", "orders", "--bytes", "1B", "--yes"]);
    assert_eq!((&set["expired_records"], &set["first"]), (&json!(100), &json!(100)), "{set}");
    wait_for_first(&cluster, "orders", 100);
    for args in [&["show", "orders"][..], &["list"], &["retain", "orders"]] {
        let printed = text(log(&cluster, args).expect_success());
        let has_limit = printed.contains(if args == ["list"] { "1B" } else { "about 1 bytes" });
        assert!(printed.contains("billing") && has_limit, "{printed}");
    }
    let cursor = json!({"cursor": "billing", "position": 150, "lag": 250, "records_behind": 250, "missed": 0, "owner": "client", "holds_retention": true});
    assert_eq!(json(&cluster, &["cursors", "orders"]), json!([cursor]));

    let trimmed = notes(&cluster, &["trim", "orders", "--before", "200", "--force"]);
    assert!(trimmed.contains("past the cursor \"billing\" at 150"), "{trimmed}");
    let missing = log(&cluster, &["cursors", "orders", "--delete", "biling"]).expect_failure(1);
    assert!(missing.contains("has no cursor \"biling\""), "{missing}");
    log(&cluster, &["cursors", "orders", "--set", "billing", "soon"]).expect_failure(2);
    assert_eq!(json(&cluster, &["cursors", "orders", "--delete", "billing"]), json!([]));
    wait_for_first(&cluster, "orders", 300);
}

#[test]
fn retain_refuses_bare_numbers_and_keeps_the_limits_that_are_not_given() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 1);
    assert_eq!(notes(&cluster, &["retain", "orders", "--age", "2w"]), "");
    for (option, number, example) in
        [("--bytes", "7", "7GiB"), ("--age", "7", "7d"), ("--age", "0", "0s")]
    {
        assert!(
            log(&cluster, &["retain", "orders", option, number])
                .expect_failure(2)
                .contains(example)
        );
    }
    let both = json(&cluster, &["retain", "orders", "--bytes", "1GB"]);
    assert_eq!(
        [&both["retention"]["age_ms"], &both["retention"]["bytes"]],
        [1_209_600_000, 1_000_000_000]
    );
    assert_eq!(notes(&cluster, &["retain", "orders", "--age", "1d", "--no-bytes"]), "");
    let policy = json!({"age_ms": 86_400_000, "bytes": null, "ignores_cursors": false, "held_by": null, "paused": false});
    assert_eq!(json(&cluster, &["show", "orders"])["retention"], policy);
    assert_eq!(json(&cluster, &["retain", "orders", "--forever"])["retention"], Value::Null);
}

#[test]
fn retain_prompts_only_if_records_would_be_deleted_now() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 2);
    let retain =
        |bytes| cluster.cli.run_at_terminal(&["log", "retain", "orders", "--bytes", bytes]);
    assert_eq!(retain("1GiB").0, Some(0));
    let (status, screen) = retain("1B");
    assert!(status == Some(1) && screen.contains("deletes 100 records"), "{screen}");
    assert_eq!(json(&cluster, &["show", "orders"])["retention"]["bytes"], 1 << 30);
}

#[test]
fn trim_warns_if_it_is_meant_to_keep_no_record() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 3);
    let trim = |before| notes(&cluster, &["trim", "orders", "--before", before]);
    let error = log(&cluster, &["trim", "orders", "--before", "20270101"]).expect_failure(1);
    assert!(error.contains("--before 2027-01-01T00:00:00.000Z` for that time, or `--before 200`"));
    let preview = log(&cluster, &["trim", "orders", "--before", "0", "--dry-run"]);
    assert!(text(preview.expect_success()).ends_with("position 0\n"));
    assert_eq!(trim("100"), "");
    let understood = trim("1d");
    assert!(understood.starts_with("--before means "), "{understood}");
    assert_eq!(understood.lines().count(), 1, "{understood}");
    assert!(trim("99999999").contains("covers all its records except those of its last segment"));
    log(&cluster, &["write", "orders"]).expect_success();
    assert!(trim("0s").contains("ends before position 300, so --before covers all its records\n"));
}

#[test]
fn a_log_whose_writer_was_killed_can_be_rolled_and_trimmed() {
    let cluster = Cluster::start(3);
    let mut writer = cluster.cli.start(&["log", "write", "orders", "--confirmations"]);
    writer.send(lines(0..10));
    writer.wait_for_line("confirmed 9");
    writer.kill();
    assert!(text(log(&cluster, &["roll", "orders"]).expect_success()).ends_with("position 10\n"));
    assert!(
        text(log(&cluster, &["trim", "orders", "--before", "10"]).expect_success())
            .ends_with(" 10\n")
    );
}

#[test]
fn a_log_whose_bookies_are_down_does_not_fail_the_list() {
    let mut cluster = Cluster::start(3);
    write(&cluster, "closed", 1);
    let mut writer = cluster.cli.start(&["log", "write", "open", "--confirmations"]);
    writer.send(lines(0..1));
    writer.wait_for_line("confirmed 0");
    cluster.bookies.iter_mut().for_each(|bookie| bookie.kill());
    let logs = json(&cluster, &["list"]);
    assert_eq!((&logs[0]["next"], &logs[1]["log"]), (&json!(100), &json!("open")), "{logs}");
    assert!(logs[1]["error"].is_string(), "{logs}");
    let shown = cluster.cli.run(&["log", "show", "open", "-o", "json"]);
    let log: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!((&log["segments"], &log["next"]), (&json!(1), &Value::Null), "{log}");
    assert!(shown.expect_failure(1).contains("the end and the size of log open are unknown"));
}
