//! A command does not wait for a bucket that it needs only for a warning.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use super::servers::run_with;
use super::{run, write};
use crate::harness::{Cluster, lines};

/// Reads the head of a request, and responds with 503.
fn respond_unavailable(mut stream: &TcpStream) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        if line.is_empty() {
            break;
        }
    }
    let response = "HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    // The command may have given up already.
    let _ = stream.write_all(response.as_bytes());
}

#[test]
fn since_does_not_wait_for_a_bucket_that_fails_or_stalls() {
    let cluster = Cluster::start(3);
    write(&cluster, 0..10);
    write(&cluster, 10..20);
    run(&cluster, "log trim orders --before 10").expect_success();
    // The tail of a sealed log exits after the last record.
    run(&cluster, "log seal orders --yes").expect_success();

    let failing = TcpListener::bind("127.0.0.1:0").unwrap();
    // The kernel accepts the connections of this listener, and nothing ever responds.
    let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [failing.local_addr().unwrap(), stalled.local_addr().unwrap()];
    thread::spawn(move || {
        for stream in failing.incoming().flatten() {
            respond_unavailable(&stream);
        }
    });

    for address in addresses {
        for verb in ["read", "tail"] {
            // A command that waits for the bucket exceeds the timeout of the harness.
            let line = format!(
                "log {verb} orders --since 1h --allow-incomplete --archive s3://bucket/archive"
            );
            let outcome = run_with(&cluster, &address.to_string(), "", &line);
            let warnings = &outcome.stderr;
            assert!(warnings.contains("the archive may have earlier records"), "{warnings}");
            assert!(!warnings.contains("waiting and retrying"), "{warnings}");
            assert_eq!(outcome.expect_success(), lines(10..20), "{line}");
        }
    }
}
