//! Advised commands do what they say when they are pasted into a shell, whatever the names in them.

use std::ops::Range;

use serde_json::Value;

use crate::access::client;
use crate::harness::{Cluster, lines};

/// Valid names of logs. A shell that interprets them creates the file `marker`, or passes another name on.
const NAMES: [&str; 4] = ["a;touch marker", "-it's $(touch marker)", "--help", r#"~/* "b" !! \"#];

/// Appends these lines to a log, in a segment of their own.
fn write(cluster: &Cluster, name: &str, numbers: Range<u64>) {
    let mut writer = cluster.cli.start(&["log", "write", "--", name]);
    writer.send(lines(numbers));
    writer.end_input();
    writer.wait().expect_success();
}

fn cursors(cluster: &Cluster, name: &str) -> Vec<Value> {
    let listed = cluster.cli.run(&["log", "cursors", "-o", "json", "--", name]);
    serde_json::from_slice(&listed.expect_success()).unwrap()
}

/// Finds the advised command with this beginning in a message, and runs it in bash. Returns its output.
fn paste(cluster: &Cluster, message: &str, beginning: &str) -> Vec<u8> {
    let advice = message.split('`').find(|part| part.starts_with(beginning));
    let advice = advice.unwrap_or_else(|| panic!("no `{beginning}` in: {message}"));
    let script = format!("inkfast() {{ \"$0\" \"$@\"; }}\n{advice}");
    let outcome = cluster.cli.start_by(&script, &[]).wait();
    assert!(!cluster.home().join("marker").exists(), "a part of the name has run: {advice}");
    assert_eq!(outcome.status, Some(0), "{advice}: {}", outcome.stderr);
    outcome.stdout
}

#[test]
fn advice_about_an_archive_can_be_pasted_for_any_name() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let archive = "./the team's archive";
    cli.run(&["archive", "init", archive]).expect_success();
    for name in NAMES {
        write(&cluster, name, 0..10);
        write(&cluster, name, 10..20);
    }
    cli.run(&["archive", "copy", archive, "*"]).expect_success();

    for name in NAMES {
        cli.run(&["log", "trim", "--before", "10", "--", name]).expect_success();
        let read = cli.run(&["log", "read", "--since", "1h", "--archive", archive, "--", name]);
        assert_eq!(paste(&cluster, &read.stderr, "inkfast archive read"), lines(0..10), "{name}");

        assert_eq!(cursors(&cluster, name).len(), 1, "{name}");
        let retained = cli.run(&["log", "retain", "--age", "1w", "--", name]);
        paste(&cluster, &retained.stderr, "inkfast log cursors");
        assert!(cursors(&cluster, name).is_empty(), "{name}");
    }
}

#[test]
fn an_advised_grant_can_be_pasted_for_any_name() {
    let cluster = Cluster::start(3);
    let shop = client(&cluster, "shop");
    for name in NAMES {
        write(&cluster, name, 0..1);
    }
    cluster.cli.run(&["access", "close", "--force"]).expect_success();

    for name in NAMES {
        let denial = shop.run(&["log", "read", "--", name]).expect_failure(1);
        paste(&cluster, &denial, "inkfast access grant");
        let checked = cluster.cli.run(&["access", "check", "--", "shop", name]).expect_success();
        let checked = String::from_utf8(checked).unwrap();
        assert!(checked.starts_with("client shop may read log"), "{checked}");
    }
}
