//! Invalid input is reported with an error text and the right exit status, and nothing is lost.

use std::fs;

use serde_json::{Deserializer, Value};
use tempfile::TempDir;

use crate::harness::{Cluster, Process, assert_keeps_confirmed, create_certs, lines};

#[test]
fn invalid_quorums_are_a_usage_error() {
    let cluster = Cluster::start(0);
    for (ensemble, write_quorum, ack_quorum) in
        [("3", "4", "2"), ("3", "3", "4"), ("3", "2", "3"), ("3", "3", "0"), ("0", "0", "0")]
    {
        for command in [&["ledger", "write"], &["bench", "append"]] {
            let replication = [
                "--ensemble",
                ensemble,
                "--write-quorum",
                write_quorum,
                "--ack-quorum",
                ack_quorum,
            ];
            cluster.cli.run(&[&command[..], &replication[..]].concat()).expect_failure(2);
        }
    }
}

#[test]
fn an_ensemble_larger_than_the_cluster_is_rejected() {
    let cluster = Cluster::start(3);
    let error = cluster.cli.run(&["ledger", "write", "--ensemble", "4"]).expect_failure(1);
    assert!(error.contains("bookies"), "{error}");
}

#[test]
fn an_entry_over_the_limit_fails_the_writer_and_keeps_the_entries_before() {
    let cluster = Cluster::start(3);
    for too_large in [vec![b'x'; (16 << 20) + 1], [vec![b'x'; 18 << 20], b"\n".to_vec()].concat()] {
        let writer = cluster.cli.writer(&[]);
        writer.send(lines(0..10));
        writer.send(too_large);
        // The input stays open, and the first of the large lines has no newline yet.
        let ledger = writer.ledger.clone();
        let (outcome, confirmed) = writer.wait();
        let error = outcome.expect_failure(1);
        assert!(error.contains("16777216"), "{error}");
        assert_eq!(confirmed, Some(9));

        assert!(cluster.cli.show(&ledger).contains("open"));
        let end = cluster.cli.recover(&ledger);
        assert_keeps_confirmed(&cluster.cli.read(&ledger), Some(9), end);
    }
}

#[test]
fn missing_ledgers_and_ranges_are_reported() {
    let cluster = Cluster::start(3);
    for command in ["read", "tail", "recover", "show", "delete"] {
        let error = cluster.cli.run(&["ledger", command, "987654321"]).expect_failure(1);
        assert!(error.contains("987654321"), "{error}");
    }

    let ledger = cluster.cli.write(&[], lines(0..5));
    for range in [&["--from", "2", "--to", "5"][..], &["--from", "100"], &["--to", "100"]] {
        let outcome = cluster.cli.run(&[&["ledger", "read", &ledger], range].concat());
        assert_eq!(outcome.stdout, b"");
        outcome.expect_failure(1);
    }
}

#[test]
fn only_decimal_ids_are_accepted() {
    let cluster = Cluster::start(0);
    for id in ["0x10", "ten", "1e3", "1.5", "", "99999999999999999999999"] {
        for command in ["read", "tail", "recover", "show", "delete"] {
            cluster.cli.run(&["ledger", command, id]).expect_failure(2);
        }
        for command in ["read", "tail"] {
            cluster.cli.run(&["ledger", command, "1", "--from", id]).expect_failure(2);
        }
    }
    cluster.cli.run(&["ledger", "read", "-1"]).expect_failure(2);
    cluster.cli.run(&["ledger", "write", "--chunk-bytes", "0"]).expect_failure(2);
    cluster.cli.run(&["no-such-command"]).expect_failure(2);
    cluster.cli.run(&[]).expect_failure(2);
}

#[test]
fn configuration_errors_name_the_file() {
    let home = TempDir::new().unwrap();
    let run = |args: &[&str]| {
        let mut process = Process::start(home.path(), None, args);
        process.end_input();
        let outcome = process.wait();
        assert!(matches!(outcome.status, Some(1 | 2)), "{outcome}");
        let Some(status) = outcome.status else { unreachable!() };
        outcome.expect_failure(status)
    };
    for command in ["list", "write"] {
        let error = run(&["ledger", command]);
        assert!(error.contains("--config") && error.contains("INKFAST_CONFIG"), "{error}");
    }
    let error = run(&["ledger", "list", "--config", "absent.toml"]);
    assert!(error.contains("absent.toml"), "{error}");

    for text in ["metastore = [", "metastore = 7", "", "metastroe = []", "metastore = []"] {
        fs::write(home.path().join("broken.toml"), text).unwrap();
        let error = run(&["ledger", "list", "--config", "broken.toml"]);
        assert!(error.contains("broken.toml"), "{error}");
    }
    let text = "metastore = [\"127.0.0.1:1\"]\ncerts = \"no-such-dir\"\n";
    fs::write(home.path().join("no-certs.toml"), text).unwrap();
    let error = run(&["ledger", "list", "--config", "no-certs.toml"]);
    assert!(error.contains("no-such-dir"), "{error}");
}

#[test]
fn files_from_windows_work_and_a_skipped_certificate_is_reported() {
    let cluster = Cluster::start(0);
    for name in ["client.toml", "certs/ca.pem", "certs/client.pem", "certs/client.key"] {
        let path = cluster.home().join(name);
        let text = fs::read_to_string(&path).unwrap().replace('\n', "\r\n  ");
        let trusted =
            "-----BEGIN TRUSTED CERTIFICATE-----\r\nAAAA\r\n-----END TRUSTED CERTIFICATE-----";
        let text = format!("\u{feff}{text}{}", if name == "certs/ca.pem" { trusted } else { "" });
        fs::write(path, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    }
    let outcome = cluster.cli.run(&["log", "list"]);
    assert!(outcome.stderr.contains("ignoring a PEM block"), "{outcome}");
    outcome.expect_success();
}

#[test]
fn control_characters_in_names_are_escaped() {
    let cluster = Cluster::start(0);
    let grant = ["access", "grant", "shop", "a\x1b[2J\u{202e}", "--namespace", "--read"];
    let unknown = ["log", "a\u{202e}"];
    for args in [&grant[..], &["access", "list"], &["log", "show", "a\u{202e}"], &unknown] {
        let outcome = cluster.cli.run(args);
        let printed = String::from_utf8_lossy(&outcome.stdout) + outcome.stderr.as_str();
        assert!(
            printed.is_ascii() && printed.contains("202e") && !printed.contains('\x1b'),
            "{printed:?}"
        );
    }
}

#[test]
fn json_output_has_the_ledger_id() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--leave-open"], lines(0..5));
    let number: u64 = ledger.parse().unwrap();
    for args in [&["recover", &ledger][..], &["show", &ledger], &["list"]] {
        let args = [&["ledger"], args, &["-o", "json"]].concat();
        let stdout = cluster.cli.run(&args).expect_success();
        let values: Result<Vec<Value>, _> = Deserializer::from_slice(&stdout).into_iter().collect();
        let values = Value::Array(values.unwrap());
        assert!(contains(&values, &Value::from(number)), "{args:?}: {values}");
    }
}

/// Returns whether a JSON value contains another at any depth.
fn contains(value: &Value, wanted: &Value) -> bool {
    value == wanted
        || match value {
            Value::Array(values) => values.iter().any(|value| contains(value, wanted)),
            Value::Object(fields) => fields.values().any(|value| contains(value, wanted)),
            _ => false,
        }
}

#[test]
fn a_key_in_place_of_a_path_or_a_name_is_not_quoted() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    let key = fs::read_to_string(home.path().join("certs/client.key")).unwrap();
    let run = |config: &str, args: &[&str]| {
        let outcome = Process::start(home.path(), Some(config.as_ref()), args).wait();
        let error = outcome.expect_failure(2);
        assert!(error.contains("contains a private key"), "{error}");
        assert!(!error.contains(key.lines().nth(1).unwrap()), "{error}");
    };
    run(&key, &["status"]);
    run("client.toml", &["status", "--config", &key]);
    let configure = |keys: String| {
        let text = format!("metastore = ['127.0.0.1:0']\n{keys}");
        fs::write(home.path().join("client.toml"), text).unwrap();
    };
    configure(format!("certs = '''{key}'''"));
    run("client.toml", &["log", "list"]);
    run("client.toml", &["access", "close"]);
    configure(format!("certs = 'certs'\ndeadlines = '''{key}'''"));
    run("client.toml", &["log", "list"]);
    configure(format!("certs = 'certs'\nidentity = '''{key}'''"));
    run("client.toml", &["log", "list"]);
}
