//! Ledgers whose writers have crashed: what reads and operators are told, and `ledger recover --abandoned`.

use inkfast::ledger::CreateOptions;
use inkfast::{Config, Replication};
use serde_json::{Value, json};

use crate::crashed_writer;
use crate::harness::{Cli, Cluster, Daemon, Signal, assert_fenced, lines, wait_until};
use crate::monitoring::{get, restart_with_http, value};

fn config(cluster: &Cluster) -> Config {
    Config::from_file(cluster.home().join("client.toml")).unwrap()
}

/// Returns the report of a command that fails.
fn failing_json(cli: &Cli, args: &[&str]) -> Value {
    let outcome = cli.run(&[args, &["-o", "json"]].concat());
    assert_eq!(outcome.status, Some(1), "{outcome}");
    serde_json::from_slice(&outcome.stdout).unwrap()
}

fn run_json(cli: &Cli, args: &[&str]) -> Value {
    serde_json::from_slice(&cli.run(&[args, &["-o", "json"]].concat()).expect_success()).unwrap()
}

/// Returns a field of each object of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|object| object[field].clone()).collect()
}

fn wait_for_writers(cli: &Cli, expected: &Value) {
    wait_until("the bookies have noticed the writers", || {
        column(&run_json(cli, &["ledger", "list"]), "writer") == *expected
    });
}

#[test]
fn reads_keep_their_results_and_warn_until_the_recovery() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let ledger =
        crashed_writer::of_ledger(config(&cluster), CreateOptions::default(), 3).to_string();
    crashed_writer::of_log(config(&cluster), "orders", 3);
    let recover = format!("`inkfast ledger recover {ledger}`");
    let reads: [(&[&str], &str); 3] = [
        (&["ledger", "read", &ledger], &recover),
        (&["log", "read", "orders"], "`inkfast log roll orders`"),
        (&["log", "read", "orders", "--last", "9"], "`inkfast log roll orders`"),
    ];
    let shows = [["ledger", "show", &ledger], ["log", "show", "orders"]];

    for (read, advice) in reads {
        let outcome = cli.run(read);
        assert_eq!(outcome.stdout, lines(0..2));
        assert!(outcome.expect_failure(1).contains(advice));
        assert_eq!(
            cli.run(&[read, &["--allow-incomplete"]].concat()).expect_success(),
            lines(0..2)
        );
    }
    for (show, (_, advice)) in shows.iter().zip(reads) {
        assert_eq!(run_json(cli, show)["may_be_incomplete"], true);
        assert!(String::from_utf8(cli.run(show).expect_success()).unwrap().contains(advice));
    }

    assert!(cli.run(&["log", "list"]).stderr.contains("`inkfast log roll orders`"));

    cli.recover(&ledger);
    cli.run(&["log", "roll", "orders"]).expect_success();
    for (read, _) in reads {
        let outcome = cli.run(read);
        assert_eq!(outcome.stderr, "");
        assert_eq!(outcome.expect_success(), lines(0..3));
    }
    for show in shows {
        assert_eq!(run_json(cli, &show)["may_be_incomplete"], false);
    }
}

#[test]
fn only_abandoned_ledgers_of_the_namespace_are_recovered() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let in_wal = ["--namespace", "wal", "--leave-open"];
    let ledgers = [
        cli.write(&in_wal, lines(0..5)),
        cli.write(&in_wal, ""),
        cli.write(&["--leave-open"], "a\n"),
    ];
    let [full, empty, _other] = ledgers.map(|ledger| ledger.parse::<u64>().unwrap());
    let mut idle = cli.writer(&["--namespace", "wal"]);
    wait_for_writers(cli, &json!(["none", "none", "none", "connected"]));
    let abandoned =
        run_json(cli, &["ledger", "list", "--state", "abandoned", "--namespace", "wal"]);
    assert_eq!(column(&abandoned, "ledger"), json!([full, empty]));

    let all = cli.run(&["ledger", "recover", "--all"]);
    assert!(
        all.stderr
            .contains("3 open ledgers without a writer: run `inkfast ledger recover --abandoned`"),
        "{all}"
    );
    assert_eq!((all.status, &all.stdout[..]), (Some(1), &b"0 ledgers closed\n"[..]));
    let all = failing_json(cli, &["ledger", "recover", "--all"]);
    assert_eq!(all["left_open"], json!({"connected": 1, "none": 3, "unknown": 0}));

    let recover = ["ledger", "recover", "--abandoned", "--namespace", "wal"];
    let dry_run = run_json(cli, &[&recover[..], &["--dry-run"]].concat());
    assert_eq!(column(&dry_run["ledgers"], "result"), json!(["would_recover", "would_recover"]));
    let recovered = run_json(cli, &recover);
    assert_eq!(column(&recovered["ledgers"], "ledger"), json!([full, empty]));
    assert_eq!(column(&recovered["ledgers"], "last_entry"), json!([4, null]));
    wait_for_writers(cli, &json!([null, null, "none", "connected"]));

    idle.send(lines(0..1));
    idle.wait_confirmed(0);
    let fencing = cli.run(&["ledger", "recover", &idle.ledger]);
    assert!(fencing.stderr.starts_with("warning: the writer"), "{fencing}");
    fencing.expect_success();
    assert_fenced(idle.wait().0);
}

#[test]
fn a_dry_run_for_one_ledger_reports_its_writer_and_does_not_fence_it() {
    let cluster = Cluster::start(3);
    let cli = &cluster.cli;
    let mut writer = cli.writer(&[]);
    let ledger = writer.ledger.clone();
    let dry_run = ["ledger", "recover", &ledger, "--dry-run"];
    wait_until("the dry run names the writer", || {
        let text = String::from_utf8(cli.run(&dry_run).expect_success()).unwrap();
        text.ends_with("open: it would be recovered, which would fence its connected writer\n")
    });
    assert_eq!(run_json(cli, &dry_run)["would_recover"], true);
    cli.run(&[&dry_run[..], &["--accept-loss"]].concat()).expect_failure(2);

    writer.send(lines(0..1));
    writer.end_input();
    writer.wait().0.expect_success();
    let closed = run_json(cli, &dry_run);
    assert_eq!(json!([closed["would_recover"], closed["last_entry"]]), json!([false, 0]));
}

#[test]
fn a_mistyped_namespace_causes_a_warning_and_no_failure() {
    let cluster = Cluster::start(3);
    cluster.cli.write(&["--namespace", "billing"], "entry\n");
    for command in
        [&["ledger", "list", "--state", "open"][..], &["ledger", "recover", "--abandoned"]]
    {
        let notes = |namespace| {
            let outcome = cluster.cli.run(&[command, &["--namespace", namespace]].concat());
            assert_eq!(outcome.status, Some(0), "{outcome}");
            outcome.stderr
        };
        // The command selects no ledger of this namespace either.
        assert_eq!(notes("billing"), "");
        for typo in ["", "bill", "billing/", "billing\r"] {
            let notes = notes(typo);
            assert!(
                notes.starts_with(&format!("warning: the namespace {typo:?} has no")),
                "{notes}"
            );
        }
    }
}

#[test]
fn a_silent_bookie_is_no_evidence_and_a_writer_that_returns_is_spared() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(&[]);
    writer.signal(Signal::Stop);
    wait_for_writers(&cluster.cli, &json!(["none"]));

    cluster.bookies[0].process().signal(Signal::Stop);
    let unsure = failing_json(&cluster.cli, &["ledger", "recover", "--abandoned"]);
    cluster.bookies[0].process().signal(Signal::Continue);
    assert_eq!(json!([unsure["closed"], unsure["left_open"]["unknown"]]), json!([0, 1]));

    wait_for_writers(&cluster.cli, &json!(["none"]));
    let mut recovery = cluster.cli.start(&["ledger", "recover", "--abandoned"]);
    recovery.wait_for_log("checking again");
    // The command is held, so that the writer returns in time on a slow machine too.
    recovery.signal(Signal::Stop);
    writer.signal(Signal::Continue);
    writer.send(lines(0..1));
    writer.wait_confirmed(0);
    recovery.signal(Signal::Continue);
    assert_eq!(recovery.wait().expect_success(), b"0 ledgers closed\n");
}

#[test]
fn operators_see_abandoned_and_unwritable_ledgers() {
    let mut cluster = Cluster::start_with_short_leases(3);
    let striped = CreateOptions::default().with_replication(Replication::new(3, 2, 2).unwrap());
    let ledger = crashed_writer::of_ledger(config(&cluster), striped, 3);
    let _live = cluster.cli.writer(&[]);
    wait_for_writers(&cluster.cli, &json!(["none", "connected"]));

    let remedy = "run `inkfast ledger recover --abandoned`";
    let refusal =
        cluster.cli.run(&["can-stop", &cluster.bookies[0].address.to_string()]).expect_failure(1);
    assert!(refusal.contains(remedy), "{refusal}");
    let status = String::from_utf8(cluster.cli.run(&["status"]).expect_success()).unwrap();
    assert!(status.contains(&format!("2 open, 1 without a writer: {remedy}")), "{status}");

    // The ledger can be fenced without the bookie, but its last entry cannot be written back.
    let first = cluster.bookies[0].address.to_string();
    let impact = cluster.cli.run(&["bookie", "check-impact", &first, "-o", "json"]);
    assert_eq!(impact.status, Some(1), "{impact}");
    let impact: Value = serde_json::from_slice(&impact.stdout).unwrap();
    assert_eq!(impact["unrecoverable"]["ledgers"], json!([ledger.get()]));

    // The cluster must not repair the ledger meanwhile.
    cluster.cli.run(&["bookie", "repairs", "--delay", "1h"]).expect_success();
    cluster.bookies[0].kill();
    let http = restart_with_http(&mut cluster.metastore, &[]);
    wait_until("the metrics count the ledgers", || {
        let metrics = get(&http, "/metrics").1;
        let count = |kind| value(&metrics, &format!("inkfast_cluster_{kind}_ledgers"));
        metrics.contains("\ninkfast_cluster_open_ledgers")
            && ["open", "abandoned", "unwritable", "unrecoverable", "unreadable"].map(count)
                == [2.0, 1.0, 1.0, 1.0, 0.0]
    });
    wait_until("the console lists the ledger", || {
        let listed: Value =
            serde_json::from_str(&get(&http, "/ledgers?only=unwritable").1).unwrap_or_default();
        listed["count"] == 1 && listed["ledgers"][0]["ledger"] == ledger.get()
    });
}

#[test]
fn a_failed_recovery_leaves_an_abandoned_ledger() {
    let mut cluster = Cluster::start_with_short_leases(3);
    let striped = CreateOptions::default().with_replication(Replication::new(3, 2, 2).unwrap());
    let ledger = crashed_writer::of_ledger(config(&cluster), striped, 3).get();
    cluster.bookies[..2].iter_mut().for_each(Daemon::kill);
    let impatient = cluster.cli.with_deadlines(&[("recovery", "1s")]);
    impatient.run(&["ledger", "recover", &ledger.to_string()]).expect_failure(1);

    let status = cluster.cli.run(&["status", "-o", "json"]).stdout;
    let status: Value = serde_json::from_slice(&status).unwrap();
    let count = |kind| status[format!("{kind}_ledgers")].as_u64().unwrap();
    assert_eq!(["abandoned", "unreadable", "unrecoverable", "unwritable"].map(count), [1, 1, 1, 0]);
    let listed = run_json(&cluster.cli, &["ledger", "list", "--state", "abandoned"]);
    assert_eq!(column(&listed, "ledger"), json!([ledger]));

    wait_until("the dry run knows that the bookies are down", || {
        let preview = cluster.cli.run(&["ledger", "recover", &ledger.to_string(), "--dry-run"]);
        preview.stderr.contains("the recovery of 1 ledger may fail")
    });

    // `--all` recovers the ledgers in recovery, and no other abandoned ones.
    cluster.bookies[..2].iter_mut().for_each(Daemon::restart);
    assert_eq!(run_json(&cluster.cli, &["ledger", "recover", "--all"])["closed"], 1);
}

#[test]
fn a_bookie_that_an_open_ledger_needs_is_protected() {
    let mut cluster = Cluster::start(4);
    let writer =
        cluster.cli.writer(&["--ensemble", "4", "--write-quorum", "2", "--ack-quorum", "2"]);
    let bookie = cluster.bookies[0].address.to_string();
    let harm = format!("(ledger {}) would have no ack quorum", writer.ledger);
    let read_only = ["bookie", "read-only", &bookie, "on"];
    for args in [&read_only[..], &["bookie", "drain", &bookie]] {
        assert!(cluster.cli.run(args).expect_failure(1).contains(&harm));
    }

    // A bookie that is only slow is protected too.
    cluster.bookies[0].process().signal(Signal::Stop);
    let mut command = cluster.cli.start(&read_only);
    command.wait_for_log("is registered, but does not respond");
    cluster.bookies[0].process().signal(Signal::Continue);
    assert!(command.wait().expect_failure(1).contains(&harm));
}

#[test]
fn a_recovery_that_waits_names_the_bookies_that_do_not_respond() {
    let mut cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--leave-open"], "entry\n");
    cluster.bookies[..2].iter_mut().for_each(Daemon::kill);

    let mut recovery = cluster.cli.start(&["ledger", "recover", &ledger]);
    recovery.wait_for_log("these bookies do not respond");
    cluster.bookies[0].restart();
    let outcome = recovery.wait();
    cluster.bookies[..2].iter().for_each(|bookie| bookie.assert_named_in(&outcome.stderr));
    outcome.expect_success();
    let entries = cluster.cli.run(&["ledger", "read", &ledger, "-o", "json"]).expect_success();
    assert_eq!(serde_json::from_slice::<Value>(&entries).unwrap()["text"], "entry\n");
}
