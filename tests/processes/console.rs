//! The console of each daemon in a real browser. `tests/console` tests the interaction with its pages.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Cli, Cluster, Process, ReverseProxy, wait_until};
use crate::monitoring::{address_in, restart_with_http};

const BROWSER: &str = "chromium";
/// The name of the proxy. The browser resolves names below `localhost` to loopback.
const PROXY_HOST: &str = "proxy.localhost";

fn has_browser() -> bool {
    let version = Command::new(BROWSER).arg("--version").output();
    let is_installed = version.is_ok_and(|version| version.status.success());
    if !is_installed {
        eprintln!("skipped: {BROWSER} is not installed");
    }
    is_installed
}

/// Returns the page at an address after some seconds of its time, as the browser has it then.
fn page(home: &Path, url: &str) -> String {
    let profile = format!("--user-data-dir={}", home.join("browser").display());
    // Virtual time stands still while a request is not answered, so a busy machine does not matter.
    let args = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"];
    let args = [&args[..], &[&profile, "--virtual-time-budget=8000", "--dump-dom", url]].concat();
    let output = Command::new("timeout").args(["100", BROWSER]).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn the_console_shows_the_cluster_and_names_as_text() {
    if !has_browser() {
        return;
    }
    let home = TempDir::new().unwrap();
    let mut cluster =
        Process::start(home.path(), None, &["start", "cluster", "--dir", "data", "--http-records"]);
    cluster.wait_for_line("ready");
    let http = address_in(&cluster.log());
    let cli = Cli::new(home.path(), home.path().join("data/client.toml"));
    let name = "<img src=x onerror=alert(1)>";
    let mut write = cli.start(&["log", "write", name]);
    write.send("<b>bold</b>\n");
    write.end_input();
    write.wait().expect_success();

    // On a busy machine, a bookie may not answer in time.
    let mut overview = String::new();
    wait_until("the page shows a healthy cluster with the log", || {
        overview = page(home.path(), &format!("http://{http}/"));
        overview.contains("Healthy") && overview.contains("#log=")
    });
    assert!(overview.contains("3 of 3 writable"), "{overview}");
    assert!(overview.contains("&lt;img src=x") && !overview.contains("<img"), "{overview}");

    let url = format!("http://{http}/#log=%3Cimg%20src%3Dx%20onerror%3Dalert(1)%3E");
    let log = page(home.path(), &url);
    assert_eq!(log.matches("class=\"copy\"").count(), 3, "{log}");
    assert!(log.contains("&lt;b&gt;bold&lt;/b&gt;"), "{log}");
}

#[test]
#[ignore = "slow"]
fn the_console_of_each_daemon_works_behind_a_proxy_with_a_prefix() {
    if !has_browser() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let member =
        restart_with_http(&mut cluster.metastore, &["--http-host", PROXY_HOST, "--http-records"]);
    let bookie = restart_with_http(&mut cluster.bookies[0], &["--http-host", PROXY_HOST]);
    // Only the bookies know the end of an open log.
    let mut write = cluster.cli.start(&["log", "write", "orders", "--confirmations"]);
    write.send("secret\n");
    write.wait_for_line("confirmed");

    for (http, records) in [(member, "secret"), (bookie, "with --http-records")] {
        let proxy = ReverseProxy::start("/tools/inkfast", &http);
        let url = format!("http://{PROXY_HOST}:{}/tools/inkfast", proxy.address.port());
        // On a busy machine, a bookie may not respond in time.
        wait_until("the page shows a healthy cluster", || {
            let overview = page(cluster.home(), &format!("{url}/"));
            eprintln!("{overview}");
            ["Healthy", "3 of 3 writable", "#log=orders"].iter().all(|it| overview.contains(it))
                && overview.matches(">running</span>").count() == 3
        });
        // Without the trailing slash.
        let log = page(cluster.home(), &format!("{url}#log=orders"));
        assert!(log.contains("positions 0 to 0") && log.contains(records), "{log}");
        assert_eq!(log.contains("secret"), records == "secret", "{log}");
    }
}
