//! What the daemons tell over HTTP: metrics, health and status.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use tempfile::TempDir;

use crate::harness::{Cli, Cluster, Daemon, Process, TIMEOUT, lines, wait_until};
use crate::metric_names::metric_names;

/// The beginning of the address in the line that a server logs about HTTP.
const ADDRESS: &str = "over HTTP address=";

/// Returns the status and the body of an answer.
pub(crate) fn request(address: &str, method: &str, path: &str, host: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{answer}"));
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

pub(crate) fn get(address: &str, path: &str) -> (u16, String) {
    request(address, "GET", path, address)
}

/// Returns where a server serves HTTP.
pub(crate) fn address_in(log: &str) -> String {
    let (_, rest) = log.split_once(ADDRESS).unwrap_or_else(|| panic!("no address in {log}"));
    rest.split_whitespace().next().unwrap().to_owned()
}

/// Restarts a daemon with HTTP and further arguments, and returns its HTTP address.
pub(crate) fn restart_with_http(daemon: &mut Daemon, args: &[&str]) -> String {
    daemon.restart_with(&[&["--http", "127.0.0.1:0"], args].concat());
    let log = daemon.process().log();
    address_in(&log)
}

/// Returns the value of a metric, summed over its labels.
pub(crate) fn value(metrics: &str, name: &str) -> f64 {
    let samples = metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[test]
fn a_cluster_exports_every_metric_of_the_alerts_and_of_the_dashboard() {
    let home = TempDir::new().unwrap();
    let mut cluster = Process::start(home.path(), None, &["start", "cluster", "--dir", "data"]);
    cluster.wait_for_line("ready");
    let http = address_in(&cluster.log());
    let cli = Cli::new(home.path(), home.path().join("data/client.toml"));
    // With a smaller ack quorum, the slowest bookie may get some entries later, or twice.
    let ledger = cli.write(&["--ack-quorum", "3"], lines(0..1000));
    cli.read(&ledger);

    // Those of the whole cluster are measured from time to time.
    let mut metrics = String::new();
    wait_until("the cluster is measured", || {
        metrics = get(&http, "/metrics").1;
        value(&metrics, "inkfast_cluster_bookies") == 3.0
            && metrics.contains("inkfast_bookie_logs_held_by_cursors")
    });
    for name in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(metrics.contains(&format!("# HELP {name} ")), "{name} has no help text");
    }
    // The tests of scheduled backups and of the archiver check their metrics.
    let of_programs = |name: &String| {
        ["inkfast_client_", "inkfast_backup_", "inkfast_archiver_"]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let exported = metric_names(&metrics);
    let used = metric_names(include_str!("../../scripts/monitoring/alerts.yml"));
    let used = used
        .union(&metric_names(include_str!("../../scripts/monitoring/dashboard.json")))
        .cloned()
        .collect::<BTreeSet<_>>();
    assert!(used.len() > 20, "{used:?}");
    let missing: Vec<_> = used.difference(&exported).filter(|name| !of_programs(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let documented = metric_names(include_str!("../../bookie/docs/reference/metrics.md"));
    assert!(exported.is_subset(&documented), "{:?}", exported.difference(&documented));
    assert_eq!(value(&metrics, "inkfast_bookie_added_entries_total"), 3000.0);
    assert_eq!(value(&metrics, "inkfast_metastore_leading"), 1.0);
    assert!(value(&metrics, "inkfast_bookie_add_seconds_count") >= 3.0);

    let (status, json) = get(&http, "/status");
    assert_eq!(status, 200, "{json}");
    assert_eq!(json.matches("\"address\"").count(), 4, "{json}");
}

#[test]
fn a_bookie_is_ready_once_it_has_registered() {
    let mut cluster = Cluster::start(1);
    cluster.metastore.kill();
    cluster.bookies[0].kill();
    let mut bookie = cluster.bookies[0].respawn_with(&["--http", "127.0.0.1:0"]);
    bookie.wait_for_log(ADDRESS);
    let http = address_in(&bookie.log());
    assert_eq!(get(&http, "/healthz").0, 200);
    assert_eq!(get(&http, "/readyz").0, 503);
    assert_eq!(get(&http, "/status").0, 503);
    cluster.metastore.restart();
    cluster.bookies[0] = bookie.wait_ready();
    wait_until("the bookie is ready", || get(&http, "/readyz").0 == 200);
    assert_eq!(get(&http, "/status").0, 200);

    assert_eq!(get(&http, "/else").0, 404);
    assert_eq!(request(&http, "POST", "/status", &http).0, 405);
    // A page in a browser whose name was redirected to this address.
    assert_eq!(request(&http, "GET", "/status", "elsewhere.example").0, 421);
    assert_eq!(request(&http, "GET", "/status", "localhost:1").0, 200);
}

#[test]
fn a_missing_directory_is_not_writable() {
    let mut cluster = Cluster::start(1);
    cluster.bookies[0].restart_with(&["--dir", "second"]);
    cluster.bookies[0].kill();
    fs::remove_dir_all(cluster.home().join("second")).unwrap();
    let http = restart_with_http(&mut cluster.bookies[0], &[]);
    let (_, metrics) = get(&http, "/metrics");
    for sample in [r#"{directory="bookie-0"} 1"#, r#"{directory="second"} 0"#] {
        assert!(metrics.contains(&format!("inkfast_bookie_writable{sample}")), "{metrics}");
    }
    assert!(!metrics.contains(r#"inkfast_bookie_free_bytes{directory="second"}"#), "{metrics}");
}

#[test]
fn an_address_that_is_in_use_is_refused_at_the_start() {
    let home = TempDir::new().unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let cluster = Process::start(home.path(), None, &["start", "cluster", "--http", &address]);
    let error = cluster.wait().expect_failure(1);
    assert!(error.contains(&address), "{error}");
}
