//! Commands and daemons whose output is not read, or that are stopped as the first process of a container.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use rustix::fs::{Mode, OFlags};

use crate::harness::{Cluster, Process, Signal, lines, wait_until};

/// Ends the reader of the output at once, and exits with the status of the command.
const UNREAD: &str = r#""$0" "$@" | true; exit "${PIPESTATUS[0]}""#;
/// Makes the command the first process of a container.
const AS_FIRST_PROCESS: &str =
    r#"exec unshare --user --map-root-user --pid --fork --kill-child "$0" "$@""#;

#[test]
fn work_and_answers_do_not_depend_on_a_reader_of_the_output() {
    let cluster = Cluster::start(3);
    let mut write = cluster.cli.start_by(UNREAD, &["log", "write", "orders", "--confirmations"]);
    write.send(lines(0..20_000));
    write.end_input();
    write.wait().expect_success();
    let read = cluster.cli.run(&["log", "read", "orders"]).expect_success();
    assert!(read == lines(0..20_000), "the content differs");

    let bookies: Vec<_> = cluster.bookies.iter().map(|it| it.address.to_string()).collect();
    let bookies: Vec<&str> = bookies.iter().map(String::as_str).collect();
    let impact =
        cluster.cli.start_by(UNREAD, &[&["bookie", "check-impact"], &bookies[..]].concat());
    let harmful = impact.wait().expect_failure(1);
    assert!(harmful.contains("would become unavailable"), "{harmful}");
    // These only print.
    cluster.cli.start_by(UNREAD, &["log", "read", "orders"]).wait().expect_success();
    cluster.cli.start_by(UNREAD, &["status", "--watch"]).wait().expect_success();
}

#[test]
fn daemons_start_serve_and_stop_while_their_output_is_blocked() {
    let mut cluster = Cluster::start(2);
    cluster.metastore.kill();
    let path = cluster.home().join("pipe");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut pipe = File::from(rustix::fs::open(&path, flags, Mode::empty()).unwrap());
    while pipe.write(b"x").is_ok() {}

    let start = |options: String| {
        // The harness notices the exit by the end of its own pipe, which the daemon therefore keeps open.
        let script = format!(r#"exec "$0" start {options} --certs certs 3>&1 >pipe 2>&1"#);
        Process::start_by(&script, cluster.home(), None, &[])
    };
    let address = cluster.metastore.address;
    let member = start(format!("metastore --dir metastore --listen {address}"));
    let bookie = start(format!(
        "bookie --dir third --min-free 0 --listen 127.0.0.1:0 --metastore {address}"
    ));
    wait_until("all three bookies store a record", || {
        let mut write = cluster.cli.start(&["log", "write", "orders", "--ack-quorum", "3"]);
        write.send(lines(0..1));
        write.end_input();
        write.wait().status == Some(0)
    });
    for daemon in [bookie, member] {
        daemon.signal(Signal::Terminate);
        daemon.wait().expect_success();
    }
}

#[test]
fn a_failed_writer_says_how_many_records_are_in_the_log() {
    let cluster = Cluster::start(3);
    let mut first = cluster.cli.start(&["log", "write", "orders", "--confirmations"]);
    first.send(lines(0..1000));
    first.wait_for_line("confirmed 999");
    let mut second = cluster.cli.start(&["log", "write", "orders"]);
    second.end_input();
    second.wait().expect_success();
    let fenced = first.wait().expect_failure(1);
    assert!(fenced.contains("the first 1000 records of the input are in the log"), "{fenced}");
}

#[test]
fn the_first_process_of_a_container_can_be_stopped() {
    let cluster = Cluster::start(3);
    cluster.cli.run(&["log", "write", "orders"]).expect_success();
    let can_isolate = cluster.cli.start_by("unshare --user --map-root-user --pid --fork true", &[]);
    if can_isolate.wait().status != Some(0) {
        eprintln!("skipped: this machine does not allow process namespaces");
        return;
    }
    for (signal, status) in [("-INT", 130), ("-TERM", 143)] {
        let mut write =
            cluster.cli.start_by(AS_FIRST_PROCESS, &["log", "write", "orders", "--confirmations"]);
        write.send(lines(0..1));
        write.wait_for_line("confirmed");
        let unshare = write.pid();
        let children =
            fs::read_to_string(format!("/proc/{unshare}/task/{unshare}/children")).unwrap();
        let killed = Command::new("kill").args([signal, children.trim()]).status().unwrap();
        assert!(killed.success(), "no process {children}");
        assert_eq!(write.wait().status, Some(status));
    }
}
