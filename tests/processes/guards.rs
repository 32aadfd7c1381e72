//! The prompts and refusals of a terminal, in scripts whose configuration has `guard_scripts`.

use std::fs;

use crate::harness::{Cli, Cluster, Signal, lines};

/// Returns a client of the cluster whose configuration has the key.
fn guarded(cluster: &Cluster) -> Cli {
    let text = fs::read_to_string(cluster.home().join("client.toml")).unwrap();
    let config = cluster.home().join("guarded.toml");
    fs::write(&config, format!("guard_scripts = true\n{text}")).unwrap();
    Cli::new(cluster.home(), config)
}

#[test]
fn a_guarded_script_needs_yes_wherever_a_terminal_is_asked() {
    let cluster = Cluster::start(3);
    let cli = guarded(&cluster);
    let ledger = cli.write(&[], "entry\n");
    for _segment in 0..2 {
        let mut write = cli.start(&["log", "write", "orders"]);
        write.send(lines(0..10));
        write.end_input();
        write.wait().expect_success();
    }

    // A terminal is still asked.
    let (status, screen) = cli.run_at_terminal(&["ledger", "delete", &ledger]);
    assert!(status == Some(1) && screen.contains("Type yes"), "{screen}");

    for command in [
        &["ledger", "delete", &ledger][..],
        &["log", "retain", "orders", "--bytes", "1B"],
        &["log", "seal", "orders"],
        &["log", "delete", "orders"],
    ] {
        let error = cli.start_by(r#"echo yes | "$0" "$@""#, command).wait().expect_failure(1);
        assert!(error.contains("so pass --yes"), "{command:?}: {error}");
        cli.run(&[command, &["--yes"]].concat()).expect_success();
    }
}

#[test]
fn a_guarded_script_needs_force_wherever_a_terminal_is_refused() {
    let cluster = Cluster::start(3);
    let cli = guarded(&cluster);
    let id = cluster.bookies[0].id.as_ref().unwrap();
    for command in [&["read-only", id, "on"][..], &["drain", id], &["decommission", id]] {
        let error = cli.run(&[&["bookie"], command].concat()).expect_failure(1);
        assert!(error.contains("pass --force"), "{error}");
    }
    cli.run(&["bookie", "read-only", id, "on", "--force"]).expect_success();
}

#[test]
fn the_key_is_found_in_a_configuration_that_can_be_read_only_once() {
    let cluster = Cluster::start(3);
    let cli = guarded(&cluster);
    let ledger = cli.write(&[], "entry\n");
    let delete = |file: &str| {
        let script = format!(r#"cat {file} | "$0" --config /dev/stdin "$@""#);
        cli.start_by(&script, &["ledger", "delete", &ledger]).wait()
    };
    let refusal = delete("guarded.toml");
    assert!(refusal.stderr.contains("so pass --yes"), "{refusal}");
    delete("client.toml").expect_success();
}

#[test]
fn deleting_a_ledger_warns_unless_its_writer_is_known_to_be_gone() {
    let mut cluster = Cluster::start(3);
    let delete = |cluster: &Cluster, args: &[&str]| {
        let outcome = cluster.cli.run(&[&["ledger", "delete"], args].concat());
        assert_eq!(outcome.status, Some(0), "{outcome}");
        outcome.stderr
    };
    let closed = cluster.cli.write(&[], "entry\n");
    assert!(!delete(&cluster, &[&closed]).contains("warning"));

    let mut writers = [(); 3].map(|()| cluster.cli.writer(&[]));
    for writer in &mut writers {
        writer.send(lines(0..1));
        writer.wait_confirmed(0);
    }
    let [first, second, third] = &writers;
    for args in [&[first.ledger.as_str()][..], &[&second.ledger, "--yes"]] {
        let stderr = delete(&cluster, args);
        assert!(stderr.starts_with("warning: the writer of ledger"), "{stderr}");
    }

    for bookie in &mut cluster.bookies {
        bookie.process().signal(Signal::Stop);
    }
    let stderr = delete(&cluster, &[&third.ledger]);
    assert!(stderr.contains("may be connected"), "{stderr}");
}
