//! Invalid commands and requests, and commands without a reachable metastore.

use std::time::Duration;

use inkfast_metastore::{Error, Metastore, Scan, Transaction, Version};
use tempfile::TempDir;

use crate::harness::{Cli, Member, MetastoreCluster, Process, create_certs, write_config};

#[test]
fn invalid_arguments_have_exit_status_2() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    let unreachable = Member::new(home.path(), 0);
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
        "metastore recover",
        "metastore recover backup",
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
    let unreachable = Member::new(home.path(), 0);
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

#[test]
fn every_member_rejects_invalid_requests() {
    let cluster = MetastoreCluster::start(3, 0);
    let library = cluster.library();
    for member in &cluster.members {
        let store = library.store_of(&[member.address], inkfast_metastore::DEFAULT_TIMEOUT);
        library.run(assert_rejects_invalid_requests(store.as_ref()));
    }
    cluster.wait_all_healthy();
}

async fn assert_rejects_invalid_requests(store: &dyn Metastore) {
    let assert_bad_request = |outcome: Result<Version, Error>| {
        assert!(matches!(outcome, Err(Error::BadRequest { .. })), "{outcome:?}");
    };
    let key = "k".repeat(inkfast_metastore::KEY_BYTES_MAX + 1);
    assert_bad_request(store.commit(Transaction::new().put(key, "")).await);
    let value = vec![0; inkfast_metastore::VALUE_BYTES_MAX + 1];
    assert_bad_request(store.commit(Transaction::new().put("bad/large", value)).await);
    assert_bad_request(store.commit(Transaction::new().put("", "")).await);
    assert_eq!(store.get("bad/large").await, Ok(None));

    let never = Version::new(u64::MAX >> 1);
    let outcome = store.commit(Transaction::new().replace("bad/absent", never, "")).await;
    assert!(matches!(outcome, Err(Error::Conflict { found: None, .. })), "{outcome:?}");
    let outcome = store.watch("bad/", never).await;
    assert!(matches!(outcome, Err(Error::BadRequest { .. })), "{outcome:?}");
    let lease = store.grant_lease(Duration::from_secs(10)).await.unwrap();
    store.end_lease(lease).await.unwrap();
    let outcome = store.commit(Transaction::new().put_leased("bad/leased", "", lease)).await;
    assert_eq!(outcome, Err(Error::LeaseNotFound));
    let page = store.scan(Scan::new("bad/")).await.unwrap();
    assert!(page.entries.is_empty(), "{page:?}");
}
