//! The confirmations that destructive commands need.

use std::fs;

use crate::harness::{Cli, Cluster, Signal, lines};

#[test]
fn a_script_needs_yes_wherever_a_terminal_is_asked() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let ledger = cli.write(&[], "entry\n");
    for _segment in 0..2 {
        let mut write = cli.start(&["log", "write", "orders"]);
        write.send(lines(0..10));
        write.end_input();
        write.wait().expect_success();
    }

    let (status, screen) = cli.run_at_terminal(&["ledger", "delete", &ledger]);
    assert!(status == Some(1) && screen.contains("Type yes"), "{screen}");

    for command in [
        &["ledger", "delete", &ledger][..],
        &["log", "retain", "orders", "--bytes", "1B"],
        &["log", "seal", "orders"],
        &["log", "delete", "orders"],
    ] {
        let error = cli.start_by(r#"echo yes | "$0" "$@""#, command).wait().expect_failure(1);
        assert!(error.contains("pass --yes"), "{command:?}: {error}");
        cli.run(&[command, &["--yes"]].concat()).expect_success();
    }
}

#[test]
fn the_prompt_for_a_ledger_shows_its_metadata_and_announces_no_refused_deletion() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--metadata", "topic=orders"], "entry\n");
    let (_, screen) = cluster.cli.run_at_terminal(&["ledger", "delete", &ledger]);
    assert!(screen.contains("topic=orders") && screen.contains("Type yes"), "{screen}");

    let taken_over = cluster.cli.run(&["log", "write", "orders"]).expect_success();
    // The epoch is the id of the log's segment.
    let segment = String::from_utf8(taken_over).unwrap().split(' ').nth(3).unwrap().to_owned();
    let refusal = cluster.cli.run(&["ledger", "delete", &segment, "--yes"]).expect_failure(1);
    assert!(refusal.contains("belongs to log orders") && !refusal.contains("will be"), "{refusal}");
}

#[test]
fn a_script_needs_force_wherever_a_terminal_is_refused() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let id = cluster.bookies[0].id.as_ref().unwrap();
    for command in [&["read-only", id, "on"][..], &["drain", id], &["decommission", id]] {
        let error = cli.run(&[&["bookie"], command].concat()).expect_failure(1);
        assert!(error.contains("pass --force"), "{error}");
    }
    cli.run(&["bookie", "read-only", id, "on", "--force"]).expect_success();
}

#[test]
fn the_key_guard_scripts_is_accepted_and_turns_nothing_off() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], "entry\n");
    let text = fs::read_to_string(cluster.home().join("client.toml")).unwrap();
    let config = cluster.home().join("old.toml");
    fs::write(&config, format!("guard_scripts = false\n{text}")).unwrap();
    let delete = Cli::new(cluster.home(), config).run(&["ledger", "delete", &ledger]);
    assert!(delete.expect_failure(1).contains("pass --yes"));
}

#[test]
fn deleting_a_ledger_warns_unless_its_writer_is_known_to_be_gone() {
    let mut cluster = Cluster::start(3);
    let delete = |cluster: &Cluster, args: &[&str]| {
        let outcome = cluster.cli.run(&[&["ledger", "delete", "--yes"], args].concat());
        assert_eq!(outcome.status, Some(0), "{outcome}");
        outcome.stderr
    };
    let closed = cluster.cli.write(&[], "entry\n");
    assert!(!delete(&cluster, &[&closed]).contains("warning"));

    let mut writers = [(); 2].map(|()| cluster.cli.writer(&[]));
    for writer in &mut writers {
        writer.send(lines(0..1));
        writer.wait_confirmed(0);
    }
    let [first, second] = &writers;
    let stderr = delete(&cluster, &[&first.ledger]);
    assert!(stderr.starts_with("warning: the writer of ledger"), "{stderr}");

    for bookie in &mut cluster.bookies {
        bookie.process().signal(Signal::Stop);
    }
    let stderr = delete(&cluster, &[&second.ledger]);
    assert!(stderr.contains("may be connected"), "{stderr}");
}
