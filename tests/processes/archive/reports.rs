//! What the commands say about times, about files that they do not understand, and about backups that have stopped.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;
use time::OffsetDateTime;

use super::{archived, assert_fails, assert_notes, assert_prints, json, run, write};
use crate::harness::{Cluster, lines, wait_until};

/// Returns the time of an archived record of the log `orders`, as an argument.
fn time_of(cluster: &Cluster, position: u64) -> (u64, String) {
    let line = format!("archive read ./bucket orders --from {position} -n 1 --json");
    let record: Value = serde_json::from_slice(&run(cluster, &line).expect_success()).unwrap();
    let time_ms = record["time_ms"].as_u64().unwrap();
    let time = OffsetDateTime::from(UNIX_EPOCH + Duration::from_millis(time_ms));
    let (hour, minute, second, ms) = time.to_hms_milli();
    (time_ms, format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", time.date()))
}

#[test]
fn records_are_found_by_their_original_times() {
    let (cluster, _) = archived();
    let [first, since, until, last] =
        [0, 100, 200, 299].map(|position| time_of(&cluster, position));
    let listed = &json(&cluster, "archive list ./bucket")[0];
    assert_eq!(
        (&listed["first_time_ms"], &listed["last_time_ms"]),
        (&json!(first.0), &json!(last.0))
    );
    run(&cluster, "log trim orders --before 200").expect_success();
    let read = run(&cluster, "log read orders --since 1h --archive ./bucket");
    let advice = read.stderr.split('`').nth(1).unwrap().strip_prefix("inkfast ").unwrap();
    assert_prints(&cluster, advice, 0..200);
    assert!(read.status == Some(1) && read.stdout == lines(200..300), "{read}");

    let period = format!("--since {} --until {}", since.1, until.1);
    run(&cluster, "log delete orders --yes").expect_success();
    let restored = json(&cluster, &format!("archive restore ./bucket orders {period}"));
    assert_eq!((&restored["first"], &restored["next"]), (&json!(100), &json!(200)));
    run(&cluster, "archive copy ./bucket orders").expect_success();
    assert_prints(&cluster, &format!("archive read ./bucket orders {period}"), 100..200);
    let listed = json(&cluster, "archive list ./bucket");
    assert_eq!([&listed[0]["newest"], &listed[1]["newest"]], [false, true]);
    assert_eq!(listed[1]["origin"], listed[0]["id"]);
}

#[test]
fn every_option_takes_a_date_and_a_trim_refuses_the_future() {
    let (cluster, _) = archived();
    run(&cluster, "log seal orders --yes").expect_success();
    for option in [
        "log read orders --since",
        "log tail orders --since",
        "log trim orders --before",
        "log cursors orders --set billing",
        "archive read ./bucket orders --since",
        "archive restore ./bucket --all --no-settings --dry-run --until",
    ] {
        let outcome = run(&cluster, &format!("{option} 2020-01-01T12:00+0100"));
        assert!(outcome.stderr.contains("means 2020-01-01T11:00:00.000Z"), "{option}: {outcome}");
    }
    let unquoted = run(&cluster, "archive restore ./bucket orders --until 2h ago");
    assert!(unquoted.expect_failure(2).contains("needs quotes"));
    let future = run(&cluster, "log trim orders --before 2999-01-01");
    assert!(future.expect_failure(2).contains("in the future"));
    let ambiguous = run(&cluster, "log trim orders --before 2020-01-01+08:00");
    assert!(ambiguous.expect_failure(2).contains("or a date and time such as"));

    let (_, at_100) = time_of(&cluster, 100);
    assert_prints(&cluster, &format!("log read orders --since {at_100}"), 100..300);
    run(&cluster, &format!("log trim orders --before {at_100} --force")).expect_success();
    assert_prints(&cluster, "log read orders", 100..300);
}

#[test]
fn a_time_before_a_restore_leads_to_the_original_records_or_a_warning() {
    let (cluster, objects) = archived();
    let [at_100, at_200] = [100, 200].map(|position| time_of(&cluster, position).1);
    run(&cluster, "log delete orders --yes").expect_success();
    let restore = "archive restore ./bucket orders";
    assert_notes(
        &cluster,
        &format!("{restore} --all --no-settings --dry-run --until 2999-01-01"),
        "in the future",
    );
    assert_notes(&cluster, &format!("{restore} --from 150 --until 2999-01-01"), "in the future");
    run(&cluster, "archive copy ./bucket orders").expect_success();

    assert_prints(&cluster, &format!("archive read ./bucket orders --until {at_100}"), 0..100);
    let earlier = json(&cluster, &format!("{restore} --as earlier --until {at_100}"));
    assert_eq!((&earlier["first"], &earlier["next"]), (&json!(0), &json!(100)));
    assert_fails(&cluster, &format!("{restore} --as none --until 2020-01-01"), "before --until");

    let warning = "have the time of its restore";
    assert_notes(&cluster, "log read orders --since 1h -n 1 --allow-incomplete", warning);
    let assert_sets = |log: &str, arguments: &str, position: u64, warns: bool| {
        let outcome = run(&cluster, &format!("log cursors {log} --set replay {arguments} -o json"));
        assert_eq!(outcome.stderr.contains(warning), warns, "{arguments}: {outcome}");
        let cursors: Vec<Value> = serde_json::from_slice(&outcome.expect_success()).unwrap();
        let cursor = cursors.iter().find(|it| it["cursor"] == "replay").unwrap();
        assert_eq!(cursor["position"], position, "{arguments}");
    };
    assert_sets("orders", &format!("{at_200} --archive ./bucket"), 200, false);
    // The cursor stays within the restored records.
    assert_sets("orders", &format!("{at_100} --archive ./bucket"), 150, false);
    assert_sets("earlier", &format!("{at_200} --archive ./bucket"), 100, false);
    assert_sets("orders", "0s", 300, false);
    assert_sets("orders", &at_200, 150, true);
    assert_sets("orders", &format!("{at_200} --archive ./unmounted"), 150, true);
    run(&cluster, &format!("log cursors orders --set replay {at_200} --archive ftp://invalid"))
        .expect_failure(2);
    fs::remove_file(&objects[1]).unwrap();
    assert_sets("orders", &format!("{at_200} --archive ./bucket"), 150, true);
}

#[test]
fn what_is_not_understood_is_reported_and_ends_no_listing() {
    let (cluster, objects) = archived();
    assert_fails(&cluster, "archive copy ./bucket orders *-eu", "a * counts only at the end");
    assert_notes(&cluster, "archive copy ./bucket orders --rate 64", "64 bytes per second");
    let logs = cluster.home().join("bucket/logs");
    let id = objects[0].parent().unwrap().file_name().unwrap();
    for foreign in ["lost+found", "orders/@eaDir"] {
        fs::create_dir(logs.join(foreign)).unwrap();
        fs::write(logs.join(foreign).join(id).with_extension("attributes"), "").unwrap();
    }
    assert_notes(&cluster, "archive check ./bucket", "2 files in logs not understood");
    let cut = logs.join(format!("{}=-{}", "a".repeat(180), "0".repeat(64))).join(id);
    fs::create_dir_all(&cut).unwrap();
    fs::write(cut.join(objects[0].file_name().unwrap()), "truncated").unwrap();
    let listed = run(&cluster, "archive list ./bucket");
    assert!(String::from_utf8_lossy(&listed.stdout).contains("orders"), "{listed}");
    assert!(listed.expect_failure(1).contains("lacks the name of its log"));

    let moved = logs.join("%3D41/orders").join(id);
    fs::create_dir_all(&moved).unwrap();
    fs::copy(&objects[0], moved.join(objects[0].file_name().unwrap())).unwrap();
    objects.iter().for_each(|object| fs::rename(object, object.with_extension("gz")).unwrap());
    let checked = json(&cluster, "archive check ./bucket");
    let kinds =
        Vec::from_iter(checked["problems"].as_array().unwrap().iter().map(|it| &it["kind"]));
    assert_eq!((kinds, &checked["ignored"]), (vec![&json!("unreadable"); 3], &json!(5)));
    assert_fails(&cluster, "archive read ./bucket orders", "undo their renaming");
}

#[test]
fn status_shows_how_far_the_archive_is_behind_and_names_a_cursor_that_was_left() {
    let (cluster, _) = archived();
    assert_eq!(json(&cluster, "status")["archive_lag_ms"], Value::Null);
    (3..5).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    assert!(json(&cluster, "status")["archive_lag_ms"].is_u64());

    let left = json(&cluster, "log cursors orders")[0]["cursor"].as_str().unwrap().to_owned();
    fs::remove_file(cluster.home().join("bucket/archive")).unwrap();
    assert_notes(&cluster, "archive init ./bucket", "delete the cursor of the earlier id");
    run(&cluster, "archive copy ./bucket orders").expect_success();
    run(&cluster, "log retain orders --bytes 1B --yes").expect_success();
    wait_until("status names the cursor", || {
        let warnings = json(&cluster, "status")["warnings"].to_string();
        warnings.contains(&format!("inkfast log cursors LOG --delete {left}"))
    });
    run(&cluster, "status").expect_success();
}
