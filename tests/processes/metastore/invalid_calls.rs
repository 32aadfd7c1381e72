//! Invalid commands, and commands without a reachable metastore.

use tempfile::TempDir;

use crate::harness::{Cli, Member, Process, create_certs, write_config};

#[test]
fn invalid_arguments_have_exit_status_2() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    let unreachable = Member::new(home.path(), 0, None);
    let config = write_config(home.path(), "client.toml", &[unreachable.address], "certs");
    let cli = Cli::new(home.path(), config);
    for invalid in [
        "metastore",
        "metastore no-such-command",
        "metastore status extra",
        "metastore status -o yaml",
        "metastore add-member",
        "metastore add-member nonsense",
        "metastore add-member 127.0.0.1",
        "metastore add-member 127.0.0.1:99999",
        "metastore remove-member",
        "metastore remove-member nonsense",
        "metastore remove-member 11111111-2222-4333-8444",
        "metastore transfer-leader",
        "metastore transfer-leader nonsense",
        "metastore backup",
        "metastore restore",
        "metastore restore backup",
        "start metastore --dir m --certs certs --listen 127.0.0.1:0 --join",
        "start metastore --dir m --certs certs --listen 127.0.0.1:0 --join nonsense",
        "start metastore --dir m --certs certs --listen 127.0.0.1:0 --join ,",
        "start metastore --dir m --certs certs --listen 127.0.0.1:0 --advertise nonsense",
        "bench metastore --seconds no",
        "bench metastore --clients 0",
    ] {
        let args: Vec<_> = invalid.split_whitespace().collect();
        let outcome = cli.run(&args);
        assert_eq!(outcome.status, Some(2), "`{invalid}`: {outcome}");
        outcome.expect_failure(2);
    }
    assert!(!home.path().join("m").exists(), "a rejected command created a directory");
}

#[test]
fn an_unreachable_metastore_is_reported() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    let unreachable = Member::new(home.path(), 0, None);
    let config = write_config(home.path(), "client.toml", &[unreachable.address], "certs");
    let cli = Cli::new(home.path(), config);
    let address = unreachable.address.to_string();
    let calls = [
        &["status"][..],
        &["status", "-o", "json"],
        &["add-member", &address],
        &["remove-member", &address],
        &["transfer-leader", &address],
        &["backup", "file"],
    ];
    let calls = calls.map(|args| cli.start(&[&["metastore"], args].concat()));
    for call in calls {
        let error = call.wait().expect_failure(1);
        assert!(error.contains(&address), "{error}");
    }
}

#[test]
fn commands_need_a_configured_cluster() {
    let home = TempDir::new().unwrap();
    for args in [
        &["status"][..],
        &["add-member", "127.0.0.1:1"],
        &["remove-member", "127.0.0.1:1"],
        &["transfer-leader", "127.0.0.1:1"],
        &["backup", "file"],
    ] {
        let error = Process::start(home.path(), None, &[&["metastore"], args].concat());
        let error = error.wait().expect_failure(2);
        assert!(error.contains("--config") && error.contains("INKFAST_CONFIG"), "{error}");
    }
}
