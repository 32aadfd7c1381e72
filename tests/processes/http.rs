//! To whom the HTTP server of a daemon responds, and with what.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::harness::{Cluster, Signal, run_server, wait_until};
use crate::monitoring::{get, request, restart_with_http};

#[test]
fn records_are_served_only_with_the_option() {
    let mut cluster = Cluster::start(3);
    let mut write = cluster.cli.start(&["log", "write", "orders"]);
    write.send("secret\n");
    write.end_input();
    write.wait().expect_success();
    let closed = restart_with_http(&mut cluster.bookies[0], &[]);
    let open = restart_with_http(&mut cluster.bookies[1], &["--http-records"]);

    let (status, why) = get(&closed, "/records?name=orders");
    assert!(status == 403 && why.contains("--http-records"), "{status} {why}");
    for path in ["/", "/status", "/metrics", "/log"] {
        let (status, body) = get(&closed, &format!("{path}?name=orders"));
        assert!(status == 200 && !body.contains("secret"), "{path}: {status} {body}");
    }
    let (status, records) = get(&open, "/records?name=orders");
    assert!(status == 200 && records.contains("secret"), "{status} {records}");
}

#[test]
fn the_console_is_served_under_advertised_and_configured_names() {
    let mut cluster = Cluster::start(1);
    let address = cluster.bookies[0].address.to_string();
    let names = ["--http-host", "one.test", "--http-host", "two.test:443"];
    let args = [&names[..], &["--advertise", &address, "bookie.localhost:1"]].concat();
    let http = restart_with_http(&mut cluster.bookies[0], &args);
    for host in ["one.test", "One.Test.:8080", "two.test", "bookie.localhost:7101", "[::1]:80"] {
        assert_eq!(request(&http, "GET", "/", host).0, 200, "{host}");
    }
    for host in ["three.test", "one.test.example", "\u{e9}.test"] {
        let (status, why) = request(&http, "GET", "/", host);
        assert!(status == 421 && why.contains("--http-host"), "{host}: {status} {why}");
        assert_eq!(request(&http, "GET", "/healthz", host).0, 200);
    }
    let args = ["metastore", "--dir", "new", "--certs", "certs", "--http-host", "https://one.test"];
    let error = run_server(cluster.home(), &args, "127.0.0.1:0").wait().expect_failure(2);
    assert!(error.contains("is not a host name"), "{error}");
}

#[test]
fn a_members_console_reads_from_the_bookies() {
    let mut cluster = Cluster::start(2);
    let http = restart_with_http(&mut cluster.metastore, &[]);
    wait_until("both bookies report their load", || {
        cluster.bookies.iter().all(|bookie| {
            let path = format!("/bookie?id={}", bookie.id.as_deref().unwrap());
            let details: Value = serde_json::from_str(&get(&http, &path).1).unwrap_or_default();
            details["load"].is_object()
        })
    });
}

#[test]
fn idle_and_slow_connections_do_not_starve_the_probes() {
    let mut cluster = Cluster::start(1);
    let http = restart_with_http(&mut cluster.bookies[0], &[]);
    // Requests about the cluster now wait for their timeout.
    cluster.metastore.process().signal(Signal::Stop);
    let connect = |sent: &str| {
        let mut stream = TcpStream::connect(&http).unwrap();
        stream.write_all(sent.as_bytes()).unwrap();
        stream
    };
    for sent in [
        "",
        "GET / HTTP/1.1\r\nHo",
        "GET /status HTTP/1.1\r\n\r\n",
        "GET /log?name=a HTTP/1.1\r\n\r\n",
    ] {
        // More than the server's limit.
        let streams: Vec<_> = (0..150).map(|_| connect(sent)).collect();
        assert_eq!(get(&http, "/healthz").0, 200);
        assert_eq!(get(&http, "/metrics").0, 200);
        assert_ne!(get(&http, "/readyz").1, "");
        // Some were closed to make room. Most are still open, so the probes have waited for no timeout.
        let is_open = |mut stream: &TcpStream| {
            stream.set_nonblocking(true).unwrap();
            let read = stream.read(&mut [0]).map_err(|error| error.kind());
            matches!(read, Ok(1) | Err(ErrorKind::WouldBlock))
        };
        let open = streams.iter().filter(|stream| is_open(stream)).count();
        assert!((100..150).contains(&open), "{sent:?}: {open} connections are open");
    }
}
