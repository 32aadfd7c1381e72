//! `inkfast archive restore --replace`.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use super::restores::{GAP, Stuck, append};
use super::{archived, assert_fails, assert_notes, assert_prints, json, run, write};
use crate::harness::{Cluster, lines, wait_until};

const REPLACE: &str = "archive restore ./bucket orders --replace";

/// Returns the figures of a replacement: `first`, `next`, `added` and `removed`.
fn replace(cluster: &Cluster, options: &str) -> [u64; 4] {
    let view = json(cluster, &format!("{REPLACE} {options}"));
    ["first", "next", "added", "removed"].map(|field| view[field].as_u64().unwrap())
}

/// Returns the id of an archived log. The oldest one has the index 0.
fn id_of(cluster: &Cluster, index: usize) -> String {
    let folder = json(cluster, "archive list ./bucket")[index]["folder"].clone();
    folder.as_str().unwrap().rsplit('/').next().unwrap().to_owned()
}

fn cursor(cluster: &Cluster, name: &str) -> Value {
    let cursors = json(cluster, "log cursors orders");
    cursors.as_array().unwrap().iter().find(|it| it["cursor"] == name).unwrap()["position"].clone()
}

#[test]
fn a_wrong_trim_is_undone_with_the_settings_and_without_a_gap() {
    let (cluster, _) = archived();
    write(&cluster, 300..400);
    for line in [
        "log cursors orders --set billing 400",
        "log retain orders --age 7d",
        "log trim orders --before 200 --force",
    ] {
        run(&cluster, line).expect_success();
    }
    let mut retention = json(&cluster, "log show orders")["retention"].clone();
    retention["paused"] = true.into();

    assert_fails(&cluster, REPLACE, "pass --yes");
    assert_eq!(replace(&cluster, "--dry-run"), [0, 400, 200, 0]);
    assert_eq!(json(&cluster, "log show orders")["first"], 200);

    assert_eq!(replace(&cluster, "--yes"), [0, 400, 200, 0]);
    assert_prints(&cluster, "log read orders", 0..400);
    assert_eq!(json(&cluster, "log show orders")["retention"], retention);
    assert_eq!(cursor(&cluster, "billing"), 400);
    // The archive's cursor holds the records until the archiver has come by.
    run(&cluster, "log trim orders --before 400 --consumed").expect_success();
    assert_eq!(json(&cluster, "log show orders")["first"], 0);
    let again = json(&cluster, &format!("{REPLACE} --yes"));
    assert_eq!((&again["added"], &again["retention_paused"]), (&0.into(), &true.into()));
    assert_fails(&cluster, "log gap orders", "has no gap");
    assert_eq!(append(&cluster, "orders", 1), 401);
    assert_eq!(json(&cluster, "log list").as_array().unwrap().len(), 1);
}

#[test]
fn a_log_goes_back_to_a_position_and_forward_again() {
    let (cluster, _) = archived();
    write(&cluster, 300..400);
    run(&cluster, "log cursors orders --set ahead 350").expect_success();
    run(&cluster, "log cursors orders --set behind 50").expect_success();

    let restore_all = "archive restore ./bucket orders --all --no-settings --before 150";
    assert_fails(&cluster, restore_all, "--replace");
    assert_eq!(replace(&cluster, "--before 150 --yes"), [0, 150, 0, 250]);
    assert_prints(&cluster, "log read orders --to 149", 0..150);
    assert_eq!([cursor(&cluster, "ahead"), cursor(&cluster, "behind")], [150, 50]);
    run(&cluster, restore_all).expect_success();

    let printed = String::from_utf8(run(&cluster, "log gap orders").expect_success()).unwrap();
    let gap_end: u64 = printed.trim().parse().unwrap();
    assert!(gap_end >= 150 + GAP);
    assert_eq!(append(&cluster, "orders", 1), gap_end + 1);

    // The records that were not archived before the replacement come back too.
    assert_eq!(replace(&cluster, &format!("--id {} --yes", id_of(&cluster, 0))), [0, 400, 250, 1]);
    assert_prints(&cluster, "log read orders --to 399", 0..400);

    // Both restored logs have the first 150 records of the original one.
    let options = format!("--id {} --yes", id_of(&cluster, 1));
    assert_eq!(replace(&cluster, &options), [0, gap_end + 1, 1, 250]);
    assert_eq!(cursor(&cluster, "behind"), 50);
}

#[test]
fn nothing_is_deleted_beside_a_writer_or_without_the_archived_records() {
    let (cluster, objects) = archived();
    run(&cluster, "log trim orders --before 100 --force").expect_success();
    let mut writer = cluster.cli.start(&["log", "write", "orders"]);
    writer.send(lines(300..301));
    wait_until("the record is confirmed", || json(&cluster, "log show orders")["next"] == 301);
    assert_fails(&cluster, &format!("{REPLACE} --yes"), "has a writer");
    writer.send(lines(301..302));
    writer.end_input();
    writer.wait().expect_success();

    run(&cluster, "archive init ./other").expect_success();
    assert_fails(&cluster, "archive restore ./other orders --replace --yes", "but not in");

    let good = fs::read(&objects[0]).unwrap();
    fs::write(&objects[0], &good[..good.len() - 1]).unwrap();
    let name = objects[0].file_name().unwrap().to_str().unwrap();
    assert_fails(&cluster, &format!("{REPLACE} --yes"), name);
    assert_prints(&cluster, "log read orders", 100..302);

    // The archiver's cursor has passed these records, and the archive has lost them.
    fs::write(&objects[0], good).unwrap();
    fs::remove_file(&objects[2]).unwrap();
    assert_eq!(replace(&cluster, "--from 0 --before 150 --yes"), [0, 150, 100, 152]);
    let id = id_of(&cluster, 0);
    assert_prints(&cluster, &format!("archive read ./bucket orders --id {id}"), 0..302);
}

#[test]
fn a_sealed_log_stays_sealed_and_a_restored_one_is_sealed_with_its_gap() {
    let (cluster, _) = archived();
    run(&cluster, "archive restore ./bucket orders --as copy").expect_success();
    run(&cluster, "log seal copy --accept-gap --yes").expect_success();
    assert_eq!(json(&cluster, "log show copy")["next"], 300 + GAP);

    run(&cluster, "log seal orders --yes").expect_success();
    run(&cluster, "log trim orders --before 100 --force").expect_success();
    assert_eq!(replace(&cluster, "--yes"), [0, 300, 100, 0]);
    assert_fails(&cluster, "log write orders", "sealed");
}

/// Returns a cluster in which the replacement of a log by its records 0..250 was killed after the swap.
fn with_killed_replacement() -> (Cluster, Vec<PathBuf>) {
    let (cluster, objects) = archived();
    run(&cluster, "log trim orders --before 200 --force").expect_success();
    let stuck = Stuck::new(&objects[1]);
    let line = format!("{REPLACE} --from 0 --before 250 --yes");
    let killed = cluster.cli.start(&Vec::from_iter(line.split(' ')));
    // The first read of the object precedes the swap. The second one hangs.
    stuck.serve_once();
    wait_until("the first object is restored", || {
        let shown = run(&cluster, "log show orders -o json").stdout;
        serde_json::from_slice(&shown).is_ok_and(|it: Value| it["restore"]["copied"] == 100)
    });
    killed.kill();
    stuck.repair();
    (cluster, objects)
}

#[test]
fn only_an_admin_deletes_an_unfinished_replacement() {
    let (cluster, _) = with_killed_replacement();
    let admin_key = cluster.home().join("certs/admin.key");
    let key = fs::read(&admin_key).unwrap();
    fs::remove_file(&admin_key).unwrap();
    assert_fails(&cluster, "log delete orders --yes", "only an admin");
    fs::write(&admin_key, key).unwrap();
    run(&cluster, "log delete orders --yes").expect_success();
    assert_eq!(json(&cluster, "ledger list"), serde_json::json!([]));
}

#[test]
fn a_killed_replacement_is_finished_by_repeating_it() {
    let (cluster, _) = with_killed_replacement();
    assert_fails(&cluster, "log write orders", "is being restored");

    for all in ["", " --all --no-settings", " --from 0 --before 250"] {
        let outcome = run(&cluster, &format!("archive restore ./bucket orders{all}"));
        assert!(outcome.expect_failure(1).contains("--replace --from 0 --before 250"), "{all}");
    }
    assert_eq!(replace(&cluster, "--before 250 --yes")[..2], [0, 250]);
    assert_prints(&cluster, "log read orders --to 249", 0..250);
    assert!(append(&cluster, "orders", 1) > 250 + GAP);
}

#[test]
fn a_replacement_ends_although_objects_have_expired() {
    // The log has got the first of the three objects.
    for (expired, kept) in [(0..1, 0..250), (0..2, 200..250), (0..3, 250..250), (2..3, 0..200)] {
        let (cluster, objects) = with_killed_replacement();
        objects[expired].iter().for_each(|object| fs::remove_file(object).unwrap());
        let mut finish = format!("{REPLACE} --before 250 --yes");
        if kept != (0..250) {
            let positions = format!("--from {} --before {}", kept.start, kept.end);
            assert_fails(&cluster, &finish, &format!("--replace {positions}"));
            finish = format!("{REPLACE} {positions} --yes");
        }
        run(&cluster, &finish).expect_success();
        if !kept.is_empty() {
            let read = format!("log read orders --to {}", kept.end - 1);
            assert_prints(&cluster, &read, kept.clone());
        }
        assert_eq!(json(&cluster, "log show orders")["first"], kept.start);
        assert!(append(&cluster, "orders", 1) > 250 + GAP);
    }
}

#[test]
fn an_epoch_must_exist_and_rewinds_no_cursor_in_its_own_history() {
    let (cluster, _) = archived();
    run(&cluster, "log cursors orders --set billing 250").expect_success();
    run(&cluster, "log trim orders --before 200 --force").expect_success();
    assert_fails(&cluster, &format!("{REPLACE} --epoch 999 --yes"), "with the epoch 999");
    let epoch = json(&cluster, "log show orders")["epoch"].clone();
    assert_eq!(replace(&cluster, &format!("--epoch {epoch} --yes"))[..2], [0, 300]);
    assert_eq!(cursor(&cluster, "billing"), 250);
}

#[test]
fn a_hole_before_the_first_record_is_named() {
    let (cluster, _) = archived();
    write(&cluster, 300..400);
    write(&cluster, 400..500);
    run(&cluster, "log trim orders --before 400 --force").expect_success();
    assert_notes(
        &cluster,
        &format!("{REPLACE} --yes"),
        "lacks the records just before position 400",
    );
}
