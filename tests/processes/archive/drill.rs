//! Follows the commands in the manual.

use std::fs;

use super::{assert_fails, assert_prints, json, write};
use crate::harness::{Cluster, lines};

const PAGE: &str = include_str!("../../../bookie/docs/archive.md");

/// Runs the first code block under a heading. The archive is in `/mnt/archive` there.
fn follow(cluster: &Cluster, heading: &str, archive: &str) -> Vec<u8> {
    let section = PAGE.split_once(&format!("\n## {heading}\n")).unwrap().1;
    let block = section.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap();
    let script = format!(
        "set -e; inkfast() {{ \"$0\" \"$@\"; }}\n{}",
        block.replace("/mnt/archive", archive)
    );
    let mut shell = cluster.cli.start_by(&script, &[]);
    shell.end_input();
    shell.wait().expect_success()
}

#[test]
fn the_recovery_drill_of_the_manual_works_after_the_loss_of_all_servers() {
    let home = tempfile::TempDir::new().unwrap();
    let archive = home.path().join("archive").display().to_string();
    let lost = Cluster::start(3);
    write(&lost, 0..1000);
    follow(&lost, "Getting started", &archive);
    assert_eq!(json(&lost, "log show orders")["retention"]["archived_by"], "archiver");
    drop(lost);

    let cluster = Cluster::start(3);
    follow(&cluster, "Recovery drill", &archive);
    assert!(fs::read(cluster.home().join("orders.txt")).unwrap() == lines(0..1000));
    write(&cluster, 0..1);
    assert_prints(&cluster, "log read orders --to 999", 0..1000);
    assert_fails(&cluster, "log read orders", "may have lost records starting at position 1000");
}
