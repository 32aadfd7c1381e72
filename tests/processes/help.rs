//! `--help` of every command.

use tempfile::TempDir;

use crate::harness::Process;

#[test]
fn every_command_has_help() {
    let home = TempDir::new().unwrap();
    for command in [
        "",
        "demo",
        "start",
        "start cluster",
        "start metastore",
        "start bookie",
        "certs",
        "certs create",
        "certs show",
        "certs renew",
        "certs rotate-ca",
        "status",
        "bookie",
        "bookie list",
        "bookie show",
        "bookie check-impact",
        "bookie read-only",
        "bookie drain",
        "bookie stop-drain",
        "bookie decommission",
        "bookie repairs",
        "log",
        "log write",
        "log read",
        "log tail",
        "log trim",
        "log retain",
        "log list",
        "log show",
        "log delete",
        "ledger",
        "ledger write",
        "ledger read",
        "ledger tail",
        "ledger recover",
        "ledger show",
        "ledger list",
        "ledger delete",
        "metastore",
        "metastore status",
        "metastore add-member",
        "metastore remove-member",
        "metastore transfer-leader",
        "metastore backup",
        "doctor",
        "doctor bookie",
        "bench",
        "bench append",
        "bench read",
        "bench tail",
        "bench metastore",
        "bench baseline",
        "completions",
        "man",
    ] {
        let args: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
        let help = Process::start(home.path(), None, &args).wait().expect_success();
        assert!(help.len() > 100, "{command}");
    }
}

#[test]
fn shells_and_man_get_their_files() {
    let home = TempDir::new().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let completions = Process::start(home.path(), None, &["completions", shell]).wait();
        let completions = String::from_utf8(completions.expect_success()).unwrap();
        assert!(completions.contains("decommission"), "{completions}");
    }
    Process::start(home.path(), None, &["man", "--dir", "man1"]).wait().expect_success();
    let page = std::fs::read_to_string(home.path().join("man1/inkfast-log-write.1")).unwrap();
    assert!(page.contains("segment"), "{page}");
}
