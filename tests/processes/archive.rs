//! `inkfast archive`, and what the other commands do with an archive.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::harness::{Cluster, Outcome, Signal, create_founder, lines, wait_until};
use crate::metric_names::metric_names;
use crate::monitoring::{get, value};

mod amazon;
mod buckets;
mod namesakes;
mod replacements;
mod reports;
mod restores;
mod servers;
mod warnings;

/// Runs a command line without quotes.
pub(crate) fn run(cluster: &Cluster, line: &str) -> Outcome {
    cluster.cli.run(&line.split(' ').collect::<Vec<_>>())
}

/// Returns the JSON output, whatever the exit status.
pub(crate) fn json(cluster: &Cluster, line: &str) -> Value {
    let outcome = run(cluster, &format!("{line} -o json"));
    serde_json::from_slice(&outcome.stdout).unwrap_or_else(|_| panic!("{line}: {}", outcome.stderr))
}

#[track_caller]
pub(crate) fn assert_notes(cluster: &Cluster, line: &str, expected: &str) {
    let outcome = run(cluster, line);
    assert!(outcome.stderr.contains(expected), "{line}: {}", outcome.stderr);
    outcome.expect_success();
}

#[track_caller]
pub(crate) fn assert_fails(cluster: &Cluster, line: &str, expected: &str) {
    let error = run(cluster, line).expect_failure(1);
    assert!(error.contains(expected), "{line}: {error}");
}

#[track_caller]
pub(crate) fn assert_prints(cluster: &Cluster, line: &str, numbers: Range<u64>) {
    assert!(run(cluster, line).expect_success() == lines(numbers), "{line}");
}

/// Appends these lines to the log `orders`, in a segment of their own.
fn write(cluster: &Cluster, numbers: Range<u64>) {
    let mut writer = cluster.cli.start(&["log", "write", "orders"]);
    writer.send(lines(numbers));
    writer.end_input();
    writer.wait().expect_success();
}

/// Returns a cluster whose log `orders` is archived in `./bucket`, in three objects of 100 records.
fn archived() -> (Cluster, Vec<PathBuf>) {
    let cluster = Cluster::start(3);
    (0..3).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    assert_eq!(json(&cluster, "archive init ./bucket")["created"], true);
    assert_eq!(json(&cluster, "archive copy ./bucket ord*")["records"], 300);
    let folder = cluster
        .home()
        .join("bucket")
        .join(json(&cluster, "archive list ./bucket")[0]["folder"].as_str().unwrap());
    let mut objects: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    objects.sort();
    assert_eq!(objects.len(), 3);
    (cluster, objects)
}

#[test]
fn retention_waits_for_the_archiver_and_status_says_so() {
    let cluster = Cluster::start(3);
    (0..3).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    let retain = "log retain orders --bytes 1B --ignore-cursors";
    assert_notes(
        &cluster,
        &format!("{retain} --archived-by client"),
        "has not archived log orders yet",
    );
    wait_until("status warns", || {
        json(&cluster, "status")["warnings"].to_string().contains("disks can fill up")
    });
    assert_eq!(json(&cluster, "log show orders")["first"], 0);

    run(&cluster, "archive init ./bucket").expect_success();
    let mut archiver = cluster.cli.start(&[
        "archive",
        "copy",
        "./bucket",
        "*",
        "--every",
        "200ms",
        "--http",
        "127.0.0.1:0",
    ]);
    let http = archiver.wait_for_line("ready").trim().rsplit_once("http=").unwrap().1.to_owned();
    wait_until("the log is trimmed", || json(&cluster, "log show orders")["first"] == 200);
    assert_fails(&cluster, "log read orders --from 0", "trimmed");
    assert_prints(&cluster, "log read orders --from 50 --archive ./bucket", 50..300);
    let (metrics, alerts) = (
        get(&http, "/metrics").1,
        metric_names(include_str!("../../scripts/monitoring/alerts.yml")),
    );
    assert_eq!(
        (value(&metrics, "inkfast_archiver_records_total"), get(&http, "/readyz").0),
        (300.0, 200)
    );
    let exported = metric_names(&metrics);
    assert!(
        alerts.iter().all(|it| !it.starts_with("inkfast_archiver_") || exported.contains(it)),
        "{metrics}"
    );
    archiver.signal(Signal::Terminate);
    archiver.wait().expect_success();

    write(&cluster, 300..307);
    let behind =
        json!([{"log": "orders", "archived_before": 300, "lag": 7, "unarchived_records": 7}]);
    assert_eq!(json(&cluster, "status")["archived_logs"], behind);
    assert_eq!(json(&cluster, "log stats --interval 1s")[0]["archive_lag"], 7);
    assert_notes(
        &cluster,
        "log retain orders --age 1d --no-bytes --no-ignore-cursors --no-archiver --yes",
        "no longer waits for the archiver",
    );
    assert_notes(&cluster, "log retain orders --age 2d", "from position 300 on are kept until");
    assert_notes(&cluster, "log delete orders --yes", "7 are not archived");
}

#[test]
fn a_missing_mount_or_another_bucket_moves_no_cursor() {
    let (cluster, _) = archived();
    write(&cluster, 300..400);
    let before = json(&cluster, "log cursors orders");
    fs::rename(cluster.home().join("bucket"), cluster.home().join("elsewhere")).unwrap();
    fs::create_dir(cluster.home().join("bucket")).unwrap();
    assert_fails(&cluster, "archive copy ./bucket orders", "is mounted");
    assert_fails(&cluster, "archive init ./no/bucket", "is it mounted");
    assert_eq!(json(&cluster, "log cursors orders"), before);

    run(&cluster, "archive init ./bucket").expect_success();
    assert_eq!(json(&cluster, "archive copy ./bucket orders")["records"], 400);
    assert!(json(&cluster, "log cursors orders").as_array().unwrap().contains(&before[0]));
    assert_eq!(json(&cluster, "archive init ./elsewhere")["created"], false);
    assert_eq!(json(&cluster, "archive copy ./elsewhere orders")["records"], 100);
    assert_fails(&cluster, "archive copy ./bucket order", "no log matches");
}

#[test]
fn a_corrupt_or_missing_object_is_an_error_and_never_a_silent_hole() {
    let (cluster, objects) = archived();
    let (good, name) =
        (fs::read(&objects[1]).unwrap(), objects[1].file_name().unwrap().to_str().unwrap());
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for bad in [&flipped[..], &good[..good.len() / 2], &[]] {
        fs::write(&objects[1], bad).unwrap();
        assert_fails(&cluster, "archive read ./bucket orders", name);
        assert_eq!(json(&cluster, "archive check ./bucket")["problems"][0]["kind"], "corrupt");
    }
    assert_fails(
        &cluster,
        "archive restore ./bucket orders --as broken",
        "log broken is incomplete",
    );
    assert_prints(&cluster, "log read broken --to 99", 0..100);
    assert_fails(&cluster, "log read broken", "lost records starting at position 100");
    // The records are copied again, with other boundaries.
    let cursor = json(&cluster, "log cursors orders")[0]["cursor"].as_str().unwrap().to_owned();
    run(&cluster, &format!("log cursors orders --set {cursor} 110")).expect_success();
    assert_eq!(json(&cluster, "archive copy ./bucket orders")["records"], 190);
    assert_prints(&cluster, "archive read ./bucket orders --from 110", 110..300);

    fs::remove_file(&objects[1]).unwrap();
    assert_fails(&cluster, "archive read ./bucket orders", "--from 110");
    assert_fails(&cluster, "archive check ./bucket", "1 problem");
    run(&cluster, "archive check ./bucket --allow-holes").expect_success();
    assert_eq!(json(&cluster, "archive restore ./bucket orders --as part")["next"], 100);
    let warning = "only positions 0 to 99; for the newest records, press Ctrl-C, delete log old, and \
        repeat the command with --from 110";
    assert_fails(&cluster, "archive restore ./bucket orders --as old", warning);
    run(&cluster, "log trim orders --before 200 --force").expect_success();
    assert_fails(
        &cluster,
        "log read orders --from 0 --archive ./bucket",
        "position 100; it continues at 110",
    );
}

#[test]
fn a_manual_trim_leaves_a_hole_and_a_later_log_has_its_own_folder() {
    let (cluster, _) = archived();
    write(&cluster, 300..400);
    write(&cluster, 400..500);
    assert_notes(
        &cluster,
        "log trim orders --before 400 --force",
        "100 trimmed records were not archived",
    );
    let skipped = json!([{"log": "orders", "from": 300, "to": 400}]);
    let copied = run(&cluster, "archive copy ./bucket orders -o json");
    assert_eq!(serde_json::from_slice::<Value>(&copied.stdout).unwrap()["skipped"], skipped);
    assert!(copied.expect_failure(1).contains("no longer has the positions from 300"));

    assert_fails(&cluster, "archive restore ./bucket orders", "log orders exists");
    assert_notes(&cluster, "log delete orders --yes", "logs/orders/");
    run(&cluster, "archive restore ./bucket orders --from 50 --before 250 --no-gap")
        .expect_success();
    write(&cluster, 250..260);
    assert_prints(&cluster, "log read orders", 50..260);
    run(&cluster, "archive copy ./bucket orders").expect_success();
    let id = json(&cluster, "archive list ./bucket orders")[1]["id"].as_str().unwrap().to_owned();
    run(&cluster, "log delete orders --yes").expect_success();
    write(&cluster, 0..1);
    run(&cluster, "archive copy ./bucket orders").expect_success();
    assert_fails(&cluster, "archive read ./bucket orders", "--id");
    assert_prints(&cluster, &format!("archive read ./bucket orders --id {id}"), 50..260);
}

#[test]
fn a_trim_of_consumed_records_waits_for_the_archiver_and_for_cursors() {
    let cluster = Cluster::start(3);
    (0..3).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    let first = || json(&cluster, "log show orders")["first"].clone();
    let trim = "log trim orders --before 200";
    let policy = json(&cluster, "log retain orders --archived-by client");
    assert_eq!(policy["retention"]["archived_by"], "client");
    assert_notes(
        &cluster,
        &format!("{trim} --force --dry-run"),
        "200 of these records are not archived",
    );
    assert_notes(&cluster, trim, "has not begun to copy the log");
    assert_eq!(first(), 0);

    run(&cluster, "archive init ./bucket").expect_success();
    run(&cluster, "archive copy ./bucket orders").expect_success();
    run(&cluster, "log cursors orders --set billing 150").expect_success();
    let planned = run(&cluster, &format!("{trim} --consumed --dry-run")).expect_success();
    assert_eq!(
        (&planned[..], first()),
        (&b"log orders would begin at position 100\n"[..], json!(0))
    );
    assert_notes(&cluster, "log trim orders --before 0s --consumed", "cursor \"billing\" at 150");
    assert_eq!(first(), 100);
}

#[test]
fn records_that_were_given_up_are_read_from_the_archive() {
    let mut cluster = Cluster::start_with_short_leases(1);
    run(&cluster, "log write orders --ensemble 1 --write-quorum 1 --ack-quorum 1").expect_success();
    write(&cluster, 0..100);
    run(&cluster, "archive init ./bucket").expect_success();
    run(&cluster, "archive copy ./bucket orders").expect_success();
    write(&cluster, 100..200);
    let ledgers = json(&cluster, "ledger list");
    let id = cluster.bookies[0].id.clone().unwrap();
    cluster.add_bookie();
    cluster.bookies[0].kill();
    let give_up = format!("bookie decommission {id} --accept-loss --yes");
    wait_until("the bookie is given up", || run(&cluster, &give_up).status == Some(0));
    let status = run(&cluster, "status").expect_failure(1);
    assert_eq!(status.matches("readers with the archive").count(), 1, "{status}");
    for ledger in ledgers.as_array().unwrap().iter().map(|ledger| &ledger["ledger"]) {
        run(&cluster, &format!("ledger recover {ledger} --accept-loss --yes")).expect_success();
    }
    write(&cluster, 200..300);
    assert_fails(&cluster, "log read orders", "lost records starting at position 0");
    let read = run(&cluster, "log read orders --archive ./bucket");
    assert!(read.stdout == lines(0..100), "{read}");
    assert!(read.expect_failure(1).contains("position 100; it continues at 200"));
    assert_prints(&cluster, "log read orders --from 10 --to 19 --archive ./bucket", 10..20);
}

#[test]
fn the_archiver_of_a_cluster_that_was_replaced_exits() {
    let (mut cluster, _) = archived();
    let impatient = cluster.cli.with_deadlines(&[("metastore", "2s")]);
    let mut archiver = impatient.start(&["archive", "copy", "./bucket", "*", "--every", "200ms"]);
    archiver.wait_for_line("ready");
    cluster.bookies.iter_mut().for_each(|bookie| bookie.kill());
    cluster.metastore.kill();
    archiver.wait_for_log("retrying later");
    fs::remove_dir_all(cluster.home().join("metastore")).unwrap();
    create_founder(&cluster.home().join("metastore"));
    cluster.metastore.restart();
    assert!(archiver.wait().expect_failure(1).contains("was replaced by the cluster"));
}

#[test]
fn a_log_that_fails_does_not_stop_the_others() {
    let (cluster, _) = archived();
    let long = "\u{e4}".repeat(120);
    let mut writer = cluster.cli.start(&["log", "write", &long]);
    writer.send(lines(0..1));
    writer.end_input();
    writer.wait().expect_success();
    let cursor = json(&cluster, "log cursors orders")[0]["cursor"].as_str().unwrap().to_owned();
    run(&cluster, "certs create --dir certs --name reader").expect_success();
    let config = fs::read_to_string(cluster.home().join("client.toml")).unwrap();
    fs::write(cluster.home().join("reader.toml"), config + "identity = 'reader'\n").unwrap();
    let forge = format!("--config reader.toml log cursors orders --set {cursor} 200");
    assert_fails(&cluster, &forge, "belongs to the archiver 'client'");
    run(&cluster, &format!("log cursors orders --delete {cursor}")).expect_success();
    run(&cluster, &forge).expect_success();
    run(&cluster, "log retain orders --age 1d --archived-by client").expect_success();
    assert_notes(
        &cluster,
        "log trim orders --before 100 --force",
        "100 trimmed records were not archived",
    );
    assert_fails(&cluster, "archive copy ./bucket *", "belongs to the client 'reader'");
    assert_eq!(json(&cluster, "archive list ./bucket")[1]["log"], long);
}

#[test]
fn a_copy_of_an_archive_gets_the_records_that_it_lacks() {
    let (cluster, objects) = archived();
    fs::remove_file(&objects[2]).unwrap();
    write(&cluster, 300..400);
    assert_eq!(json(&cluster, "archive copy ./bucket orders")["records"], 200);
    assert_prints(&cluster, "archive read ./bucket orders", 0..400);
}

#[test]
fn a_restore_keeps_the_gaps_of_a_log_and_reuses_no_position() {
    const AFTER_GAP: u64 = 300 + (1 << 32);
    let (cluster, _) = archived();
    run(&cluster, "archive restore ./bucket orders --as gapped").expect_success();
    let append = |name| {
        let mut writer = cluster.cli.start(&["log", "write", name]);
        writer.send(lines(0..5));
        writer.end_input();
        writer.wait().expect_success();
        json(&cluster, &format!("log show {name}"))["next"].as_u64().unwrap()
    };
    assert_eq!(append("gapped"), AFTER_GAP + 5);
    run(&cluster, "archive copy ./bucket gapped").expect_success();
    run(&cluster, "archive check ./bucket").expect_success();
    run(&cluster, "archive restore ./bucket gapped --as part --before 300").expect_success();
    assert_fails(&cluster, "log seal part --yes", "take it over first");
    assert!(append("part") > AFTER_GAP + 10);
    run(&cluster, "archive copy ./bucket part").expect_success();
    run(&cluster, "archive restore ./bucket part --as start --before 300").expect_success();
    assert_eq!(append("start"), 305 + (3 << 32));
    assert_eq!(
        json(&cluster, "archive restore ./bucket gapped --as whole --no-gap")["records"],
        305
    );
    assert_fails(&cluster, "log read whole", &format!("position 300; it continues at {AFTER_GAP}"));
    assert_prints(&cluster, &format!("log read whole --from {AFTER_GAP}"), 0..5);
    // The archive has records of an earlier log of this name after the first gap.
    run(&cluster, "log delete gapped --yes").expect_success();
    run(&cluster, "archive restore ./bucket orders --as gapped").expect_success();
    assert_eq!(append("gapped"), 305 + (2 << 32));
}
