//! The console in a real browser.

use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Cli, Process};
use crate::monitoring::address_in;

const BROWSER: &str = "chromium";

/// Returns the page at an address after some seconds of its time, as the browser has it then.
fn page(home: &TempDir, url: &str) -> String {
    let profile = format!("--user-data-dir={}", home.path().join("browser").display());
    // Virtual time stands still while a request is not answered, so a busy machine does not matter.
    let args = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"];
    let args = [&args[..], &[&profile, "--virtual-time-budget=8000", "--dump-dom", url]].concat();
    let output = Command::new("timeout").args(["100", BROWSER]).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_console_shows_the_cluster_and_names_as_text() {
    let version = Command::new(BROWSER).arg("--version").output();
    if !version.is_ok_and(|version| version.status.success()) {
        eprintln!("skipped: {BROWSER} is not installed");
        return;
    }
    let home = TempDir::new().unwrap();
    let mut cluster = Process::start(home.path(), None, &["start", "cluster", "--dir", "data"]);
    cluster.wait_for_line("ready");
    let http = address_in(&cluster.log());
    let cli = Cli::new(home.path(), home.path().join("data/client.toml"));
    let name = "<img src=x onerror=alert(1)>";
    let mut write = cli.start(&["log", "write", name]);
    write.send("<b>bold</b>\n");
    write.end_input();
    write.wait().expect_success();

    // On a busy machine, a bookie may not answer in time.
    let mut overviews = (0..5).map(|_| page(&home, &format!("http://{http}/")));
    let overview = overviews.find(|page| page.contains("Healthy")).expect("a healthy page");
    assert!(overview.contains("3 of 3 writable"), "{overview}");
    assert!(overview.contains("&lt;img src=x") && !overview.contains("<img"), "{overview}");

    let url = format!("http://{http}/#log=%3Cimg%20src%3Dx%20onerror%3Dalert(1)%3E");
    let log = page(&home, &url);
    assert_eq!(log.matches("class=\"copy\"").count(), 3, "{log}");
    assert!(log.contains("&lt;b&gt;bold&lt;/b&gt;"), "{log}");
}
