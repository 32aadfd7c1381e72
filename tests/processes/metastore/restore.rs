//! The loss of all members, a restore from the bookies, and scheduled backups.

use std::fs;
use std::ops::Range;

use crate::harness::{
    Cli, Cluster, Daemon, Outcome, create_certs, lines, recover_alone, wait_until, write_config,
};
use crate::monitoring::{get, restart_with_http};

fn write(cluster: &Cluster, log: &str, numbers: Range<u64>) {
    wait_until("the log is written", || {
        let mut write = cluster.cli.start(&["log", "write", log]);
        write.send(lines(numbers.clone()));
        write.end_input();
        write.wait().status == Some(0)
    });
}

fn run(cluster: &Cluster, args: &[&str]) -> String {
    String::from_utf8(cluster.cli.run(args).expect_success()).unwrap()
}

fn assert_log(cluster: &Cluster, log: &str, numbers: Range<u64>) {
    assert_eq!(run(cluster, &["log", "read", log]).into_bytes(), lines(numbers), "log {log}");
}

/// Waits until the second bookie's mirror contains a text.
fn await_mirror(cluster: &Cluster, text: &str) {
    wait_until("the last change is mirrored", || {
        let mirror = fs::read(cluster.bookie_dir(1).join(".mirror")).unwrap_or_default();
        String::from_utf8_lossy(&mirror).contains(text)
    });
}

fn lose_metastore(cluster: &mut Cluster) {
    cluster.metastore.kill();
    fs::remove_dir_all(cluster.home().join("metastore")).unwrap();
}

/// Runs `recover` with the addresses of all bookies.
fn restore(cluster: &Cluster, args: &[&str]) -> Outcome {
    let addresses: Vec<_> = cluster.bookies.iter().map(|it| it.address.to_string()).collect();
    let options = ["--dir", "metastore", "--bookies", &addresses.join(",")];
    cluster.cli.run(&[&["metastore", "recover"], args, &options].concat())
}

#[test]
fn an_old_backup_and_two_of_three_bookies_bring_back_every_record_and_rule() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "old", 0..10);
    write(&cluster, "trimmed", 0..10);
    run(&cluster, &["log", "retain", "old", "--bytes", "1GiB", "--yes"]);
    run(&cluster, &["metastore", "backup", "backup"]);
    write(&cluster, "old", 10..20);
    write(&cluster, "trimmed", 10..20);
    write(&cluster, "new", 0..5);
    run(&cluster, &["log", "trim", "trimmed", "--before", "10"]);
    run(&cluster, &["access", "block", "intruder"]);
    await_mirror(&cluster, "intruder");
    let dry_run = restore(&cluster, &["--dry-run"]).expect_success();
    let dry_run = String::from_utf8(dry_run).unwrap();
    assert!(dry_run.contains("ACL of client intruder") && !dry_run.contains("paused"), "{dry_run}");
    assert!(
        dry_run.contains("nothing was changed: a recovery would bring back every"),
        "{dry_run}"
    );
    lose_metastore(&mut cluster);
    cluster.bookies[0].kill();

    let report = String::from_utf8(restore(&cluster, &["backup"]).expect_success()).unwrap();
    assert!(report.contains("ACL of client intruder") && !report.contains("gap"), "{report}");
    assert!(report.contains("Retention is paused"), "{report}");
    cluster.metastore.restart();
    cluster.bookies[0].restart();
    write(&cluster, "new", 5..10);
    for (log, numbers) in [("old", 0..20), ("trimmed", 10..20), ("new", 0..10)] {
        assert_log(&cluster, log, numbers);
    }
    let status = run(&cluster, &["status", "--wait", "1m"]);
    assert!(status.contains("resume-retention"), "{status}");
    assert!(run(&cluster, &["log", "show", "old"]).contains("paused"));
    run(&cluster, &["metastore", "resume-retention"]);
    assert!(!run(&cluster, &["log", "show", "old"]).contains("paused"));
    assert!(!run(&cluster, &["status", "--wait", "1m"]).contains("resume-retention"));
}

#[test]
fn logs_come_back_without_a_mirror_from_bookies_that_have_restarted() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "orders", 0..10);
    write(&cluster, "orders", 10..20);
    lose_metastore(&mut cluster);
    cluster.bookies.iter_mut().for_each(Daemon::kill);
    for bookie in 0..3 {
        // The bookie may not have written it yet.
        let _ = fs::remove_file(cluster.bookie_dir(bookie).join(".mirror"));
    }
    let starting: Vec<_> = cluster.bookies.iter_mut().map(Daemon::respawn).collect();
    let report = String::from_utf8(restore(&cluster, &[]).expect_success()).unwrap();
    assert!(report.contains("access rules, policies and cursors are unknown"), "{report}");
    assert!(report.contains("did not know (1): orders"), "{report}");
    cluster.metastore.restart();
    cluster.bookies = starting.into_iter().map(|bookie| bookie.wait_ready()).collect();
    write(&cluster, "orders", 20..30);
    assert_log(&cluster, "orders", 0..30);
}

#[test]
fn a_restore_is_refused_while_the_metastore_runs_or_too_many_bookies_are_down() {
    let mut cluster = Cluster::start(3);
    write(&cluster, "orders", 0..10);
    let first = cluster.bookies[0].address.to_string();
    let beside = ["metastore", "recover", "--dir", "other", "--bookies", &first];
    let refusal = cluster.cli.run(&beside).stderr;
    assert!(refusal.contains("still reaches a metastore"), "{refusal}");
    lose_metastore(&mut cluster);
    cluster.bookies[1..].iter_mut().for_each(Daemon::kill);
    let refusal = restore(&cluster, &[]).expect_failure(1);
    assert!(refusal.contains("2 bookies may have the only replicas"), "{refusal}");
    let report = restore(&cluster, &["--accept-loss"]).expect_success();
    assert!(String::from_utf8(report).unwrap().contains("possible gap (1): orders"));
}

#[test]
fn the_operator_and_the_readers_learn_of_every_ledger_that_may_lose_entries() {
    let mut cluster = Cluster::start(3);
    let ids = Vec::from_iter((0..21).map(|id| id.to_string()));
    for _ in &ids {
        run(&cluster, &["ledger", "write", "--leave-open"]);
    }
    run(&cluster, &["access", "block", "intruder"]);
    await_mirror(&cluster, "intruder");
    lose_metastore(&mut cluster);
    cluster.bookies[0].kill();
    cluster.bookies[2].kill();
    let report = restore(&cluster, &["--accept-loss"]).expect_success();
    let report = String::from_utf8(report).unwrap();
    let list = format!("may lose confirmed entries (21): {}\n", ids.join(", "));
    assert!(report.contains(&list), "{report}");

    cluster.metastore.restart();
    let shown = cluster.cli.show("0");
    assert!(shown.contains("force-closed by restore; entries may be lost"), "{shown}");
    for command in ["read", "tail"] {
        let read = cluster.cli.run(&["ledger", command, "0"]);
        assert!(read.status == Some(1) && read.stderr.contains("0 was force-closed"), "{read}");
    }
}

#[test]
fn bookies_refuse_the_directory_of_an_earlier_restore() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "orders", 0..10);
    await_mirror(&cluster, "logs/orders:");
    lose_metastore(&mut cluster);
    restore(&cluster, &[]).expect_success();
    let bookies: Vec<_> = cluster.bookies.iter().map(|it| it.address.to_string()).collect();
    run(&cluster, &["metastore", "recover", "--dir", "later", "--bookies", &bookies.join(",")]);
    cluster.metastore.restart();
    cluster.bookies[0].process().wait_for_log("data from before a restore");
    wait_until("the status names the cause", || {
        let status = cluster.cli.run(&["status"]).expect_failure(1);
        status.contains("data from before a restore") && !status.contains("decommission")
    });
    cluster.bookies[1].kill();
    cluster.bookies[1].respawn().wait_for_log("data from before a restore");
}

#[test]
fn a_restore_from_a_backup_alone_can_be_undone_for_the_logs_that_were_not_taken_over() {
    let mut cluster = Cluster::start_with_short_leases(3);
    ["orders", "taken"].into_iter().for_each(|log| write(&cluster, log, 0..10));
    run(&cluster, &["metastore", "backup", "backup"]);
    ["orders", "taken", "new"].into_iter().for_each(|log| write(&cluster, log, 10..20));
    await_mirror(&cluster, "logs/new:");
    lose_metastore(&mut cluster);
    // Bookies that refuse the command's certificate are not lost.
    create_certs(cluster.home(), "other-certs");
    let other =
        write_config(cluster.home(), "other.toml", &[cluster.metastore.address], "other-certs");
    let recover = ["metastore", "recover", "backup", "--dir", "metastore", "--accept-loss"];
    let refusal = Cli::new(cluster.home(), other).run(&recover).expect_failure(1);
    assert!(refusal.contains("some may be running"), "{refusal}");

    cluster.bookies.iter_mut().for_each(Daemon::kill);
    recover_alone(cluster.home(), "backup", "metastore").expect_success();
    cluster.metastore.restart();
    cluster.bookies.iter_mut().for_each(Daemon::restart);
    let lost = cluster.cli.run(&["log", "read", "orders"]).expect_failure(1);
    assert!(lost.contains("may have lost records starting at position 10"), "{lost}");
    write(&cluster, "taken", 20..30);
    // The last segment of a log is not archived while a recovery can replace it.
    run(&cluster, &["archive", "init", "./bucket"]);
    let archive = |cluster: &Cluster, log| {
        let copied = cluster.cli.run(&["archive", "copy", "./bucket", log, "-o", "json"]);
        let json: serde_json::Value = serde_json::from_slice(&copied.stdout).unwrap();
        (copied.status.unwrap(), json["records"].as_u64().unwrap())
    };
    assert_eq!([archive(&cluster, "orders"), archive(&cluster, "taken")], [(1, 0), (0, 20)]);
    wait_until("the status says what can be recovered", || {
        run(&cluster, &["status", "--wait", "1m"]).contains("later records of 1 log (orders)")
    });

    cluster.metastore.kill();
    fs::rename(cluster.home().join("metastore"), cluster.home().join("old")).unwrap();
    let report = run(&cluster, &["metastore", "recover", "--dir", "metastore", "old", "backup"]);
    assert!(report.contains("lost+found (1)") && report.contains("next steps"), "{report}");
    cluster.metastore.restart();
    write(&cluster, "orders", 20..30);
    assert_log(&cluster, "orders", 0..30);
    assert_eq!(archive(&cluster, "orders"), (0, 30));
    assert_log(&cluster, "new", 10..20);
    let taken = ["log", "read", "taken", "--from", "4294967306"];
    assert_eq!(run(&cluster, &taken).into_bytes(), lines(20..30));
}

#[test]
fn a_members_directory_is_opened_without_bookies_only_if_the_loss_is_accepted() {
    let mut cluster = Cluster::start(1);
    run(&cluster, &["access", "block", "intruder"]);
    cluster.bookies[0].kill();
    cluster.metastore.kill();
    fs::rename(cluster.home().join("metastore"), cluster.home().join("old")).unwrap();
    let refusal = restore(&cluster, &["old"]).expect_failure(1);
    assert!(
        refusal.contains("no bookie responds") && refusal.contains("--accept-loss"),
        "{refusal}"
    );

    let recovered = restore(&cluster, &["old", "--accept-loss"]);
    assert!(recovered.stderr.contains("all changes after the backup are lost"), "{recovered}");
    recovered.expect_success();
    cluster.metastore.restart();
    assert!(run(&cluster, &["access", "list"]).contains("intruder"));
}

#[test]
fn a_bookie_refills_a_directory_that_is_declared_rolled_back() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "orders", 0..10);
    cluster.bookies[0].kill();
    cluster.bookies[0].restart_with(&["--rolled-back"]);
    cluster.bookies[0].process().wait_for_log("data directories refilled");
}

#[test]
fn an_empty_bookie_rejoins_at_its_own_address_and_warns_of_that_of_another() {
    let mut cluster = Cluster::start_with_short_leases(3);
    write(&cluster, "orders", 0..10);
    let id = cluster.bookies[1].id.clone();
    cluster.bookies[1].kill();
    fs::remove_dir_all(cluster.bookie_dir(1)).unwrap();
    cluster.bookies[1].restart_with(&["--rejoin-empty"]);
    assert_eq!(cluster.bookies[1].id, id);
    cluster.bookies[..2].iter_mut().for_each(Daemon::kill);
    fs::remove_dir_all(cluster.bookie_dir(0)).unwrap();
    let other = cluster.bookies[1].address.to_string();
    cluster.bookies[0]
        .respawn_with(&["--rejoin-empty", &other])
        .wait_for_log("stop now and omit the address");
}

#[test]
fn a_member_runs_without_its_backup_directory_and_the_status_warns() {
    let mut cluster = Cluster::start(3);
    fs::write(cluster.home().join("share"), "").unwrap();
    cluster.metastore.kill();
    cluster.metastore.restart_with(&["--backup-dir", "share/backups", "--backup-interval", "1s"]);
    let warns = || run(&cluster, &["status", "--wait", "1m"]).contains("check its --backup-dir");
    wait_until("the status warns", warns);
    fs::remove_file(cluster.home().join("share")).unwrap();
    wait_until("the warning ends", || !warns());
}

#[test]
fn a_member_writes_backups_on_a_schedule_and_keeps_the_last_ones() {
    let mut cluster = Cluster::start(3);
    let dir = cluster.home().join("backups");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("manual.backup"), "").unwrap();
    let options = ["--backup-dir", "backups", "--backup-interval", "1s", "--backup-keep", "2"];
    let http = restart_with_http(&mut cluster.metastore, &options);
    let backups = || {
        let names =
            fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(".backup") && name.contains('-')).collect::<Vec<_>>()
    };
    wait_until("there is a backup", || !backups().is_empty());
    let first = backups().remove(0);
    wait_until("the first backup is deleted", || {
        cluster.cli.write(&[], lines(0..1));
        !backups().contains(&first)
    });
    let metrics = get(&http, "/metrics").1;
    assert!(metrics.contains("\ninkfast_backup_interval_seconds 1\n"), "{metrics}");
    assert!(metrics.contains("\ninkfast_backup_age_seconds "), "{metrics}");
    let status = run(&cluster, &["status", "--wait", "1m", "--output", "json"]);
    assert!(
        status.contains("\"backup_age_ms\":") && !status.contains("\"backup_age_ms\":null"),
        "{status}"
    );
    lose_metastore(&mut cluster);
    assert!((2..=3).contains(&backups().len()) && dir.join("manual.backup").exists());
    let newest = format!("backups/{}", backups().into_iter().max().unwrap());
    restore(&cluster, &[&newest]).expect_success();
}
