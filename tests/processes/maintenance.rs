//! Disks are replaced and bookies drained while writers are idle or busy, and `status` tells when that is
//! safe.

use std::fs;

use crate::harness::{Cluster, Daemon, Process, Signal, UNSTRIPED, lines, wait_until};

#[test]
#[ignore = "slow"]
fn idle_writers_resume_on_replaced_disks_as_often_as_needed() {
    let mut cluster = Cluster::start(3);
    let mut ledger = cluster.cli.writer(UNSTRIPED);
    ledger.send(lines(0..100));
    ledger.wait_confirmed(99);
    let mut log = cluster.cli.start(&["log", "write", "empty", "--confirmations"]);
    log.wait_for_line("log empty");
    for bookie in [0, 1, 2, 0] {
        replace_disk(&mut cluster, bookie);
    }
    ledger.send(lines(100..200));
    ledger.wait_confirmed(199);
    log.send(lines(0..1));
    log.wait_for_line("confirmed 0");
    let id = ledger.ledger.clone();
    ledger.kill();
    assert_eq!(cluster.cli.recover(&id), 199);
    assert_only_copy_is_complete(&mut cluster, 0, &id, &lines(0..200));
}

#[test]
fn one_of_three_bookies_is_decommissioned_without_force_once_it_is_down() {
    let mut cluster = Cluster::start_with_short_leases(3);
    let id = cluster.bookies[0].id.clone().unwrap();
    cluster.bookies[0].kill();
    wait_until("the registration has expired", || {
        let shown = cluster.cli.run(&["bookie", "show", &id]).expect_success();
        String::from_utf8(shown).unwrap().contains(", down")
    });
    cluster.cli.run(&["bookie", "decommission", &id]).expect_success();
}

#[test]
fn a_terminal_is_refused_the_third_bookie_unless_forced_or_the_bookie_is_down() {
    let mut cluster = Cluster::start(3);
    let id = cluster.bookies[0].id.clone().unwrap();
    for command in [&["read-only", &id, "on"][..], &["drain", &id], &["decommission", &id]] {
        let (status, screen) = at_terminal(&cluster, command);
        assert!(status == Some(1) && screen.contains("new logs could not be created"), "{screen}");
    }
    let (status, screen) = at_terminal(&cluster, &["drain", &id, "--force"]);
    assert!(status == Some(0) && screen.contains("moving ledgers ["), "{screen}");
    cluster.cli.run(&["bookie", "stop-drain", &id]).expect_success();

    cluster.bookies[0].kill();
    let (status, screen) = at_terminal(&cluster, &["read-only", &id, "on"]);
    assert!(status == Some(0) && screen.contains("warning: "), "{screen}");
}

fn at_terminal(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    cluster.cli.run_at_terminal(&[&["bookie"], args].concat())
}

#[test]
fn a_drain_that_worsens_the_spread_is_refused_only_if_it_violates_a_stored_rule() {
    let cluster = Cluster::start_in_racks(&["a", "a", "a", "b"].map(Some));
    let id = cluster.bookies[3].id.as_ref().unwrap();
    cluster.cli.write(UNSTRIPED, lines(0..10));
    let strict = cluster.cli.write(&["--strict-racks"], lines(0..10));
    let (status, screen) = at_terminal(&cluster, &["drain", id]);
    assert!(status == Some(1) && screen.contains("placement rule of 1 ledger"), "{screen}");
    cluster.cli.run(&["ledger", "delete", &strict, "--yes"]).expect_success();
    let (status, screen) = at_terminal(&cluster, &["drain", id]);
    assert!(status == Some(0) && screen.contains("would worsen the spread"), "{screen}");
}

#[test]
fn an_idle_writer_does_not_hold_up_a_drain() {
    let cluster = Cluster::start(4);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..10));
    writer.wait_confirmed(9);
    let drained = cluster.ensemble(&writer.ledger)[0];
    let id = cluster.bookies[drained].id.as_ref().unwrap();
    cluster.cli.run(&["bookie", "drain", id]).expect_success();
    writer.send(lines(10..20));
    writer.wait_confirmed(19);
}

#[test]
fn a_writer_that_has_never_appended_follows_one_drain_after_another() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    for drained in [0, 3] {
        cluster.add_bookie();
        let id = cluster.bookies[drained].id.as_ref().unwrap();
        cluster.cli.run(&["bookie", "drain", id]).expect_success();
    }
    writer.send(lines(0..1));
    writer.wait_confirmed(0);
}

#[test]
fn a_writer_returns_to_a_bookie_whose_corrupt_disk_was_replaced() {
    let mut cluster = Cluster::start(3);
    let write = ["ledger", "write", "--confirmations"];
    let mut writer = cluster.cli.start_by(r#"RUST_LOG=info exec "$0" "$@""#, &write);
    let mut entries = 0..;
    let mut append = |writer: &mut Process| {
        let entry = entries.next().unwrap();
        writer.send(format!("entry {entry:03} {}\n", "x".repeat(3000)));
        writer.wait_for_line(&format!("confirmed {entry}"));
    };
    (0..30).for_each(|_| append(&mut writer));
    wait_until_healthy(&cluster);
    cluster.bookies[0].kill();
    let dir = cluster.bookie_dir(0);
    fs::remove_file(dir.join("index.redb")).unwrap();
    let journal = dir.join("log-0000000000000001");
    let mut bytes = fs::read(&journal).unwrap();
    let first = bytes.windows(9).position(|text| text == b"entry 000").unwrap();
    bytes[first..first + 1000].fill(0xa5);
    bytes[first - 64..first].fill(0xa5);
    fs::write(journal, bytes).unwrap();
    cluster.bookies[0].restart();
    wait_until("the bookie refuses the writer", || {
        append(&mut writer);
        writer.log().contains("corrupt")
    });
    cluster.bookies[0].replace_disk();
    wait_until_healthy(&cluster);
}

#[test]
fn an_entry_that_is_corrupt_on_all_bookies_blocks_no_takeover_and_the_status_has_the_remedy() {
    let mut cluster = Cluster::start(3);
    let ledger = cluster.cli.write(UNSTRIPED, lines(0..100));
    cluster.cli.run(&["log", "write", "orders"]).expect_success();
    wait_until_healthy(&cluster);
    for bookie in 0..3 {
        cluster.bookies[bookie].process().signal(Signal::Terminate);
        cluster.bookies[bookie].process.take().unwrap().wait().expect_success();
        let journal = cluster.bookie_dir(bookie).join("log-0000000000000001");
        let mut bytes = fs::read(&journal).unwrap();
        let at = bytes.windows(8).position(|text| text == b"line 10\n").unwrap();
        bytes[at] ^= 1;
        fs::write(journal, bytes).unwrap();
    }
    cluster.restart_killed();
    let impatient = cluster.cli.with_deadlines(&[("quorum", "2s")]);
    let remedy = format!("`inkfast ledger recover {ledger} --accept-loss`");
    wait_until("the status names the ledger for each bookie, and nothing else", || {
        impatient.run(&["ledger", "read", &ledger]).expect_failure(1);
        let problems = cluster.cli.run(&["status"]).stderr;
        problems.matches(&remedy).count() >= 3
            && problems.contains("(among entries ")
            && !problems.contains("taken over")
    });
    cluster.cli.run(&["ledger", "recover", &ledger, "--accept-loss", "--yes"]).expect_success();
    wait_until_healthy(&cluster);
}

#[test]
fn a_bookie_that_hangs_at_a_close_does_not_count_until_it_has_all_entries() {
    let mut cluster = Cluster::start(3);
    cluster.bookies[0].process().signal(Signal::Stop);
    let ledger = cluster.cli.write(UNSTRIPED, lines(0..5000));
    let others: Vec<_> = cluster.bookies[1..].iter().map(|it| it.id.clone().unwrap()).collect();
    cluster.cli.run(&["bookie", "check-impact", &others[0], &others[1]]).expect_failure(1);
    cluster.bookies[0].process().signal(Signal::Continue);
    assert_only_copy_is_complete(&mut cluster, 0, &ledger, &lines(0..5000));
}

#[test]
fn entries_that_a_bookie_has_missed_of_an_open_ledger_count_and_are_fetched() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..1));
    writer.wait_confirmed(0);
    wait_until_healthy(&cluster);
    cluster.bookies[0].kill();
    writer.send(lines(1..600));
    writer.wait_confirmed(599);
    cluster.bookies[0].restart();
    wait_until_healthy(&cluster);
    cluster.bookies[1..].iter_mut().for_each(Daemon::kill);
    cluster.bookies[0].kill();
    let dir = cluster.bookie_dir(0);
    let dump = ["doctor", "bookie", "--dir", dir.to_str().unwrap()];
    let report = String::from_utf8(cluster.cli.run(&dump).expect_success()).unwrap();
    assert!(report.contains("entries    600\n"), "{report}");
}

/// Follows the manual: stops a bookie, starts it with an empty disk, and waits for the status.
fn replace_disk(cluster: &mut Cluster, bookie: usize) {
    wait_until_healthy(cluster);
    cluster.bookies[bookie].replace_disk();
    wait_until_healthy(cluster);
}

/// Waits for a healthy status, kills all other bookies, and reads a closed ledger.
fn assert_only_copy_is_complete(cluster: &mut Cluster, kept: usize, ledger: &str, content: &[u8]) {
    wait_until_healthy(cluster);
    (0..3).filter(|bookie| *bookie != kept).for_each(|bookie| cluster.bookies[bookie].kill());
    assert!(cluster.cli.read(ledger) == content, "the replica is incomplete");
}

fn wait_until_healthy(cluster: &Cluster) {
    wait_until("the cluster is healthy", || cluster.cli.run(&["status"]).status == Some(0));
}
