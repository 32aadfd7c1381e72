//! Everyday work with many logs: their last records, their consumers, their settings, and their backup.

use serde_json::{Value, json};

use crate::access;
use crate::archive::{assert_fails, assert_notes, assert_prints, json, run};
use crate::harness::{Cluster, Daemon, lines, reserve_address};

const GAP: u64 = 1 << 32;

fn write(cluster: &Cluster, name: &str, from: u64, to: u64) {
    let mut writer = cluster.cli.start(&["log", "write", name]);
    writer.send(lines(from..to));
    writer.end_input();
    writer.wait().expect_success();
}

fn text(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(run(cluster, line).expect_success()).unwrap()
}

/// Returns a field of each object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[test]
fn no_count_of_records_includes_a_gap() {
    let cluster = Cluster::start(3);
    write(&cluster, "old", 0, 100);
    for line in [
        "archive init ./bucket",
        "archive copy ./bucket old",
        "archive restore ./bucket old --as orders",
    ] {
        run(&cluster, line).expect_success();
    }
    assert!(text(&cluster, "log show orders").contains("the next takeover leaves a gap"));
    run(&cluster, "archive copy ./bucket orders").expect_success();
    write(&cluster, "orders", 100, 110);

    let shown = json(&cluster, "log show orders");
    assert_eq!(
        [&shown["records"], &shown["gaps"]],
        [&json!(110), &json!([{"from": 100, "to": GAP + 100}])]
    );
    let cursor = &json(&cluster, "log cursors orders --set billing 90")[1];
    assert_eq!([&cursor["lag"], &cursor["records_behind"]], [GAP + 20, 20]);
    let stats = &json(&cluster, "log stats orders --interval 1s")[0];
    assert_eq!(
        [&stats["records"], &stats["records_behind"], &stats["unarchived_records"]],
        [110, 20, 10]
    );
    assert_eq!(json(&cluster, "status")["archived_logs"][0]["unarchived_records"], 10);
    let status = text(&cluster, "status");
    let before_health = status.lines().nth_back(1).unwrap();
    assert!(before_health.starts_with("archive   2 logs, "), "{status}");
    assert!(before_health.contains(" pass"), "{status}");
    assert_prints(&cluster, "log read orders --last 15 --allow-incomplete", 95..110);
    assert_fails(
        &cluster,
        "log read orders --last 15",
        "may have lost records starting at position 100",
    );
    run(&cluster, "log roll orders").expect_success();
    assert_notes(
        &cluster,
        &format!("log trim orders --before {} --force --dry-run", GAP + 110),
        "10 of these records",
    );
    assert_notes(&cluster, "log delete orders --yes", "110 records, of which 10 are not archived");
}

#[test]
fn a_tail_begins_with_the_last_records() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 0, 100);
    let mut tail = cluster.cli.start(&["log", "tail", "orders", "--last", "2"]);
    assert_eq!(tail.next_line().unwrap(), lines(98..99));
    write(&cluster, "orders", 100, 101);
    assert_eq!([tail.next_line().unwrap(), tail.next_line().unwrap()].concat(), lines(99..101));
    assert_prints(&cluster, "log read orders --last 1000", 0..101);
}

#[test]
fn all_consumers_are_listed_and_moved_to_a_time_or_an_end() {
    let cluster = Cluster::start(3);
    write(&cluster, "orders", 0, 100);
    write(&cluster, "refunds", 0, 7);
    for (log, cursor, target) in [
        ("orders", "audit", "start"),
        ("orders", "billing", "end"),
        ("refunds", "mail", "1h"),
        ("refunds", "search", "0s"),
    ] {
        run(&cluster, &format!("log cursors {log} --set {cursor} {target}")).expect_success();
    }
    let all = json(&cluster, "log cursors");
    assert_eq!(column(&all, "cursor"), json!(["audit", "mail", "billing", "search"]));
    assert_eq!(column(&all, "records_behind"), json!([100, 7, 0, 0]));
    let future = run(&cluster, "log cursors orders --set audit 2999-01-01");
    assert!(future.expect_failure(2).contains("in the future"));
    let of_archive = format!("log cursors orders --set archive-{} end", uuid::Uuid::nil());
    assert_fails(&cluster, &of_archive, "is the cursor of an archive");
}

#[test]
fn settings_are_changed_by_pattern_and_found_in_a_backup() {
    let cluster = Cluster::start(3);
    for name in ["orders-eu", "orders-us", "refunds"] {
        write(&cluster, name, 0, 10);
    }
    let ages =
        || column(&column(&json(&cluster, "log retain --matching *"), "retention"), "age_ms");
    let week = 7 * 24 * 3_600_000;
    assert_eq!(
        column(&json(&cluster, "log retain --matching orders-* --age 7d --dry-run"), "log"),
        json!(["orders-eu", "orders-us"])
    );
    assert_fails(
        &cluster,
        "log retain --matching orders-* --matching typo* --age 7d",
        "no log matches",
    );
    assert_eq!(ages(), json!([null, null, null]));
    run(&cluster, "log retain --matching orders-* --age 7d --archived-by archiver")
        .expect_success();
    assert_fails(&cluster, "log retain --matching * --age 1d --no-archiver", "pass --yes");
    assert_fails(&cluster, "log retain --matching * --age 1d --archived-by other", "pass --yes");
    assert_eq!(ages(), json!([week, week, null]));
    let too_large = format!("log options refunds --dry-run --property a={}", "x".repeat(17_000));
    assert_fails(&cluster, &too_large, "exceed the limit");
    assert_fails(&cluster, "log retain orders-* --age 1d", "take a pattern with --matching");
    for command in ["log list", "log stats --interval 1s"] {
        let listed = json(&cluster, &format!("{command} --matching orders-e* --matching refunds"));
        assert_eq!(column(&listed, "log"), json!(["orders-eu", "refunds"]), "{command}");
    }
    assert_notes(&cluster, "log list --matching typo*", "no log matches");
    assert_notes(&cluster, "log stats orders-* --interval 1s", "pass a pattern with --matching");

    run(&cluster, "log options --matching * --segment-bytes 5MB --property schema=6 --dry-run")
        .expect_success();
    run(
        &cluster,
        "log options --matching orders-* --segment-bytes 7MB --property schema=7 --property a=b",
    )
    .expect_success();
    run(&cluster, "log options orders-us --delete-property a").expect_success();
    let options = json(&cluster, "log options --matching *");
    assert_eq!(column(&options, "segment_bytes"), json!([7_000_000, 7_000_000, 1 << 30]));
    assert_eq!(
        [&options[1]["properties"], &options[2]["properties"]],
        [&json!({"schema": {"text": "7"}}), &json!({})]
    );

    run(&cluster, "log cursors orders-us --set billing 4").expect_success();
    run(&cluster, "metastore backup meta.backup").expect_success();
    let saved = &json(&cluster, "metastore backup meta.backup --inspect")["logs"][1];
    assert_eq!(
        [&saved["known_end"], &saved["cursors"]["billing"], &saved["retention"]["age_ms"]],
        [10, 4, week]
    );
    assert_eq!(
        [&saved["properties"], &saved["options"]["segment_bytes"]],
        [&options[1]["properties"], &json!(7_000_000)]
    );
    assert_fails(&cluster, "metastore backup client.toml --inspect", "client.toml");
}

#[test]
fn a_host_is_drained_as_a_whole_or_not_at_all() {
    let cluster = Cluster::start(2);
    assert_fails(&cluster, "bookie drain 127.0.0.2", "no other bookie is writable");
    assert!(!text(&cluster, "bookie list").contains("drain"));
    assert_fails(&cluster, "bookie show 127.0.0.2", "several bookies");
    let one = format!("bookie drain {}", cluster.bookies[0].address);
    assert!(text(&cluster, &one).contains("has no ledgers left"));
    assert_eq!(text(&cluster, "bookie stop-drain 127.0.0.2").lines().count(), 2);
}

#[test]
fn the_drain_of_a_dead_host_waits_for_a_spare_with_all_its_bookies() {
    let cluster = Cluster::start_with_short_leases(2);
    let metastore = cluster.metastore.address.to_string();
    let ports = [reserve_address(), reserve_address()];
    let mut host = [("first", &ports[0]), ("second", &ports[1])].map(|(dir, (address, _))| {
        let args = [
            "bookie",
            "--dir",
            dir,
            "--certs",
            "certs",
            "--metastore",
            &metastore,
            "--lease",
            "3s",
        ];
        Daemon::spawn_at(cluster.home(), &args, &format!("127.0.0.3:{}", address.port()))
            .wait_ready()
    });
    write(&cluster, "orders", 0, 10);
    host.iter_mut().for_each(Daemon::kill);
    let mut interrupted = cluster.cli.start(&["bookie", "drain", "127.0.0.3"]);
    interrupted.wait_for_log("have no bookie to move to");
    interrupted.kill();
    host.iter_mut().for_each(Daemon::restart);
    assert_eq!(column(&json(&cluster, "bookie list"), "state"), json!(["running"; 4].to_vec()));
}

#[test]
fn a_dry_run_and_the_lag_need_only_the_permissions_of_the_real_command() {
    let cluster = Cluster::start(3);
    let janitor = access::client(&cluster, "janitor");
    for line in ["access grant janitor orders --delete", "access close --force"] {
        run(&cluster, line).expect_success();
    }
    let mut writer = cluster.cli.start(&["log", "write", "orders", "--confirmations"]);
    writer.send("a record\n");
    assert!(writer.next_line().is_some());
    let set = janitor.run(&["log", "cursors", "orders", "--set", "billing", "0", "-o", "json"]);
    let cursors: Value = serde_json::from_slice(&set.expect_success()).unwrap();
    assert!(cursors[0]["lag"].is_u64(), "{cursors}");
    let preview = janitor.run(&["log", "options", "orders", "--property", "a=b", "--dry-run"]);
    assert!(preview.expect_failure(1).contains("permission denied"));
}

#[test]
fn a_bookie_that_restarts_without_its_rack_warns() {
    let mut cluster = Cluster::start_in_racks(&[Some("a")]);
    cluster.bookies[0].kill();
    let metastore = cluster.metastore.address.to_string();
    let args = ["bookie", "--dir", "bookie-0", "--certs", "certs", "--metastore", &metastore];
    Daemon::spawn(cluster.home(), &args).wait_for_log("was in rack a");
}
