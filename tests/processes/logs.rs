//! `inkfast log`: logs on the command line, with writers that are killed.

use crate::harness::{Cluster, Process, lines};

/// A running `inkfast log write --confirmations`.
struct Writer {
    process: Process,
    /// The position of the next record that is to be confirmed.
    next: u64,
}

impl Writer {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let args = [&["log", "write", "orders", "--confirmations"], args].concat();
        let mut process = cluster.cli.start(&args);
        let line = process.wait_for_line("log orders epoch ");
        let position = line.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
        Self { process, next: position }
    }

    /// Waits until a record is confirmed.
    fn wait_confirmed(&mut self, position: u64) {
        while self.next <= position {
            let line = self.process.wait_for_line("confirmed ");
            assert_eq!(line.trim_end(), format!("confirmed {}", self.next));
            self.next += 1;
        }
    }
}

#[test]
fn a_log_continues_from_process_to_process() {
    let cluster = Cluster::start(3);
    let run = |args: &[&str]| cluster.cli.run(&[&["log"], args].concat()).expect_success();
    let missing = cluster.cli.run(&["log", "tail", "orders"]).expect_failure(1);
    assert!(missing.contains("log orders does not exist"), "{missing}");

    let mut first = Writer::start(&cluster, &["--segment-bytes", "2000"]);
    first.process.send(lines(0..1000));
    first.wait_confirmed(999);
    let mut tail = cluster.cli.start(&["log", "tail", "orders", "--from", "999"]);
    // Until a recovery, readers do not see what a writer confirmed in the moment before its death.
    assert_eq!(tail.next_line().unwrap(), lines(999..1000));
    first.process.kill();

    let mut second = Writer::start(&cluster, &[]);
    assert_eq!(second.next, 1000);
    second.process.send(lines(1000..1500));
    second.wait_confirmed(1499);
    for number in 1000..1500 {
        assert_eq!(tail.next_line().unwrap(), lines(number..number + 1));
    }
    let mut third = Writer::start(&cluster, &[]);
    let fenced = second.process.wait().expect_failure(1);
    assert!(fenced.contains("fenced"), "{fenced}");
    third.process.end_input();
    third.process.wait().expect_success();

    assert!(run(&["read", "orders"]) == lines(0..1500), "the content differs");
    assert!(run(&["read", "orders", "--from", "7", "--to", "20"]) == lines(7..21));
    let trimmed = String::from_utf8(run(&["trim", "orders", "--before", "1200"])).unwrap();
    let first: u64 = trimmed.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
    assert!(first > 0 && first <= 1200, "{trimmed}");
    let by_age = String::from_utf8(run(&["trim", "orders", "--before", "1d"])).unwrap();
    assert_eq!(by_age, trimmed, "nothing is that old");
    assert!(run(&["read", "orders"]) == lines(first..1500), "the content differs");
    let refused = cluster.cli.run(&["log", "read", "orders", "--from", "0"]).expect_failure(1);
    assert!(refused.contains("trimmed"), "{refused}");
    let list = String::from_utf8(run(&["list"])).unwrap();
    assert!(list.contains("orders") && list.contains("1500"), "{list}");
    run(&["delete", "orders", "--yes"]);
    let gone = cluster.cli.run(&["log", "show", "orders"]).expect_failure(1);
    assert!(gone.contains("log orders does not exist"), "{gone}");
}

#[test]
fn a_takeover_warns_of_a_low_replication_that_nobody_has_set_for_it() {
    let cluster = Cluster::start(3);
    let warns = |command: &str, flags: &[&str]| {
        let outcome = cluster.cli.run(&[&["log", command, "orders"], flags].concat());
        assert_eq!(outcome.status, Some(0), "{outcome}");
        outcome.stderr.contains("warning: log orders inherits the replication")
    };
    let single = ["--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
    assert!(!warns("write", &[]) && !warns("write", &single));
    assert!(warns("write", &[]) && warns("write", &["--segment-bytes", "1000"]));
    let script = r#"RUST_LOG=warn exec "$0" log write orders </dev/null"#;
    let logged = cluster.cli.start_by(script, &[]).wait().stderr;
    assert!(logged.contains("inkfast::log::new_writer: log orders inherits"), "{logged}");

    assert!(!warns("options", &["--segment-age", "1h"]) && warns("write", &[]));
    assert!(!warns("options", &single));
    assert!(!warns("write", &["--segment-bytes", "2000"]) && !warns("write", &[]));
    assert!(!warns("write", &["--write-quorum", "2"]) && warns("write", &[]));
}

#[test]
fn killed_writers_lose_no_confirmed_record() {
    let cluster = Cluster::start(3);
    let mut written = 0;
    for round in 0..5 {
        let mut writer = Writer::start(&cluster, &["--segment-bytes", "20000"]);
        assert!(writer.next >= written, "{} of {written} records are left", writer.next);
        written = writer.next;
        writer.process.send(lines(written..written + 20_000));
        writer.wait_confirmed(written + 3000 * round);
        written = writer.next;
        writer.process.kill();
    }
    cluster.cli.run(&["log", "roll", "orders"]).expect_success();
    let read = cluster.cli.run(&["log", "read", "orders"]).expect_success();
    let count = read.iter().filter(|byte| **byte == b'\n').count() as u64;
    assert!(count >= written, "{count} of {written} records are left");
    assert!(read == lines(0..count), "the content differs");
}

#[test]
fn logs_are_listed_by_name_size_or_time() {
    let cluster = Cluster::start(3);
    let write = |log: &str, count| {
        let mut writer = cluster.cli.start(&["log", "write", log]);
        writer.send(lines(0..count));
        writer.end_input();
        writer.wait().expect_success();
    };
    write("b", 2);
    write("a", 1000);
    write("c", 100);
    let list = |order: &[&str]| {
        let args = [&["log", "list"], order].concat();
        let table = String::from_utf8(cluster.cli.run(&args).expect_success()).unwrap();
        let logs = table.lines().skip(1).map(|row| row.rsplit(' ').next().unwrap().to_owned());
        logs.collect::<String>()
    };
    assert_eq!(list(&[]), "abc");
    assert_eq!(list(&["--sort", "name"]), "abc");
    assert_eq!(list(&["--sort", "size"]), "acb");
    assert_eq!(list(&["--sort", "time"]), "cab");
}

#[test]
fn a_line_that_is_too_long_is_named() {
    let cluster = Cluster::start(3);
    let writer = cluster.cli.start(&["log", "write", "orders"]);
    writer.send([lines(0..3), vec![b'x'; 17 << 20], b"\n".to_vec(), lines(4..5)].concat());
    let error = writer.wait().expect_failure(1);
    assert!(error.contains("line 4 is longer than the limit"), "{error}");
    assert!(error.contains("--chunk-bytes") && error.contains("the first 3 records"), "{error}");
}

#[test]
fn a_log_keeps_its_options_and_can_be_sealed() {
    let cluster = Cluster::start(3);
    let run = |args: &[&str]| cluster.cli.run(&[&["log"], args].concat());
    let json = |args: &[&str]| -> serde_json::Value {
        serde_json::from_slice(&run(&[args, &["--output", "json"]].concat()).expect_success())
            .unwrap()
    };
    // Each record is a batch of the commands `a` and `bc`.
    for args in [&["--ack-quorum", "3"][..], &["--segment-age", "2h"], &[]] {
        let mut writer = Writer::start(&cluster, &[args, &["--chunk-bytes", "7"]].concat());
        writer.process.send("\n\x01a\n\x02bc");
        writer.process.end_input();
        writer.process.wait().expect_success();
    }
    let options = json(&["options", "orders", "--segment-bytes", "5000"]);
    assert_eq!(options, json(&["options", "orders"]));
    assert_eq!(
        ["ack_quorum", "segment_age_ms", "segment_bytes"].map(|it| &options[it]),
        [3, 7_200_000, 5000]
    );
    assert_eq!(
        run(&["read", "orders", "--commands", "-n", "2"]).expect_success(),
        b"a\nbc\na\nbc\n"
    );

    let mut writer = Writer::start(&cluster, &[]);
    writer.process.send("text\n");
    writer.wait_confirmed(3);
    let tail = cluster.cli.start(&["log", "tail", "orders", "--from", "3"]);
    run(&["seal", "orders", "--yes"]).expect_success();
    assert_eq!(tail.wait().expect_success(), b"text\n");
    assert!(writer.process.wait().expect_failure(1).contains("fenced"));
    assert!(run(&["write", "orders"]).expect_failure(1).contains("is sealed"));
    assert!(
        run(&["read", "orders", "--commands"])
            .expect_failure(1)
            .contains("record 3 is not a batch")
    );
    assert_eq!(json(&["list"])[0], json(&["show", "orders"]));
    assert_eq!(json(&["list"])[0]["sealed"], true);
}
