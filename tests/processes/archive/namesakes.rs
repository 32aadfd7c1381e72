//! A restore that passes over the wanted log prints the command that gets it.

use std::fs;

use super::{archived, assert_prints, json, run, write};
use crate::harness::Cluster;

const RESTORE: &str = "archive restore ./bucket --all orders --settings backups";

/// Returns a cluster whose log `orders` was deleted after a backup.
fn after_a_deletion() -> Cluster {
    let (cluster, _) = archived();
    fs::create_dir(cluster.home().join("backups")).unwrap();
    for line in [
        "metastore backup backups/oldest.backup",
        "log cursors orders --set billing 150",
        "metastore backup backups/before.backup",
        "log delete orders --yes",
    ] {
        run(&cluster, line).expect_success();
    }
    cluster
}

/// Runs the command that a warning advises, and checks that it restores the records and the latest settings.
fn follow(cluster: &Cluster, warning: &str) {
    let (_, advice) = warning.split_once("run `inkfast ").expect(warning);
    let (command, _) = advice.split_once('`').unwrap();
    run(cluster, command).expect_success();
    assert_prints(cluster, "log read orders --to 299", 0..300);
    assert_eq!(json(cluster, "log cursors orders")[0]["position"], 150);
}

#[test]
fn a_log_that_a_standby_has_created_does_not_pass_for_the_deleted_one() {
    let cluster = after_a_deletion();
    write(&cluster, 0..1);
    run(&cluster, "archive copy ./bucket orders").expect_success();
    let error = run(&cluster, RESTORE).expect_failure(1);
    assert!(error.contains("delete that log"), "{error}");
    run(&cluster, "log delete orders --yes").expect_success();
    follow(&cluster, &error);
}

#[test]
fn a_restore_by_name_finds_the_last_backup_before_the_deletion() {
    let cluster = after_a_deletion();
    run(&cluster, "metastore backup backups/after.backup").expect_success();
    let by_pattern = run(&cluster, &RESTORE.replace("orders", "ord*"));
    assert!(!by_pattern.stderr.contains("--id"), "{by_pattern}");

    let by_name = run(&cluster, RESTORE);
    assert_eq!(by_name.status, Some(0), "{by_name}");
    assert_eq!(json(&cluster, "log list"), json!([]));
    follow(&cluster, &by_name.stderr);
}
