//! Which clients may use which logs.

use crate::harness::{Cli, Cluster, Process, write_config};

/// Returns a client with a certificate of its own.
fn client(cluster: &Cluster, name: &str) -> Cli {
    let create = ["certs", "create", "--dir", "certs", "--name", name];
    Process::start(cluster.home(), None, &create).wait().expect_success();
    let file = format!("{name}.toml");
    let config = write_config(cluster.home(), &file, &[cluster.metastore.address], "certs");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, format!("identity = \"{name}\"\n{text}")).unwrap();
    Cli::new(cluster.home(), config)
}

/// Begins to write a log.
fn write(cli: &Cli, log: &str) -> Process {
    let writer = cli.start(&["log", "write", log, "--confirmations"]);
    writer.send("a record\n");
    writer
}

#[test]
fn clients_do_only_what_is_granted_in_a_closed_cluster() {
    let cluster = Cluster::start(3);
    let admin = |args: &[&str]| cluster.cli.run(&[&["access"], args].concat());
    let [shop, bank] = ["shop", "bank"].map(|name| client(&cluster, name));
    for log in ["orders-1", "bills"] {
        let mut writer = write(&shop, log);
        writer.end_input();
        writer.wait().expect_success();
    }
    let mut follower = bank.start(&["log", "tail", "bills", "--from", "0"]);
    assert_eq!(follower.next_line().unwrap(), b"a record\n");
    let refused = admin(&["close"]).expect_failure(1);
    assert!(refused.contains("no grants and would lose access: bank"), "{refused}");

    admin(&["grant", "shop", "orders-*", "--write"]).expect_success();
    admin(&["grant", "bank", "bills", "--read"]).expect_success();
    let mut writer = write(&shop, "orders-1");
    writer.wait_for_line("confirmed 1");
    // Commands that have just ended may still count as connected.
    admin(&["close", "--force"]).expect_success();
    let may = admin(&["check", "shop", "orders-2"]).expect_success();
    assert_eq!(may, b"client shop may read, write log 'orders-2'\n");
    // Both clients have the grants that they need.
    writer.send("one more\n");
    writer.end_input();
    writer.wait().expect_success();
    assert_eq!(
        shop.run(&["log", "read", "orders-1"]).expect_success(),
        b"a record\na record\none more\n"
    );
    assert_eq!(bank.run(&["log", "read", "bills"]).expect_success(), b"a record\n");

    for (cli, args) in [
        (&shop, &["log", "read", "bills"][..]),
        (&bank, &["log", "read", "orders-1"]),
        (&bank, &["log", "delete", "bills", "--yes"]),
        (&shop, &["log", "trim", "orders-1", "--before", "1"]),
    ] {
        let error = cli.run(args).expect_failure(1);
        assert!(error.contains("may not") && error.contains("inkfast access grant"), "{error}");
    }
    let mut writer = write(&bank, "bills");
    writer.end_input();
    let error = writer.wait().expect_failure(1);
    assert!(error.contains("'bank' may not write log 'bills'"), "{error}");

    // A reader gets nothing more once its grant is revoked.
    admin(&["revoke", "bank"]).expect_success();
    admin(&["grant", "client", "bills", "--write"]).expect_success();
    let mut writer = write(&cluster.cli, "bills");
    writer.end_input();
    writer.wait().expect_success();
    let error = follower.wait().expect_failure(1);
    assert!(error.contains("may not read log 'bills'"), "{error}");
    admin(&["open"]).expect_success();
    bank.run(&["log", "read", "bills"]).expect_success();
}

#[test]
fn a_blocked_client_is_shut_out_at_once() {
    let mut cluster = Cluster::start(3);
    let thief = client(&cluster, "thief");
    let mut writer = write(&thief, "orders");
    writer.wait_for_line("confirmed 0");
    cluster.cli.run(&["access", "block", "thief"]).expect_success();
    let blocked = "the certificate 'thief' is blocked";
    for bookie in &mut cluster.bookies {
        bookie.process().wait_for_log(blocked);
    }
    writer.send("another record\n");
    let error = thief.run(&["log", "read", "orders"]).expect_failure(1);
    assert!(error.contains(blocked), "{error}");

    let mut next = write(&cluster.cli, "orders");
    next.wait_for_line("confirmed 1");
    next.end_input();
    next.wait().expect_success();
    writer.kill();
    cluster.cli.run(&["access", "unblock", "thief"]).expect_success();
    assert_eq!(thief.run(&["log", "read", "orders"]).expect_success(), b"a record\na record\n");
}

#[test]
fn a_blocked_client_deletes_nothing_on_new_connections_or_after_a_restart() {
    let mut cluster = Cluster::start(3);
    let thief = client(&cluster, "thief").with_deadlines(&[("metastore", "3s")]);
    let mut writer = write(&thief, "orders");
    writer.end_input();
    writer.wait().expect_success();
    cluster.cli.run(&["access", "block", "thief"]).expect_success();
    for _ in 0..2 {
        let attempts = [
            &["log", "delete", "orders", "--yes"][..],
            &["log", "retain", "orders", "--age", "1s"],
            &["log", "list"],
        ];
        for attempt in attempts.map(|args| thief.start(args)) {
            let error = attempt.wait().expect_failure(1);
            assert!(error.contains("the certificate 'thief' is blocked"), "{error}");
        }
        cluster.metastore.kill();
        cluster.metastore.restart();
    }
    assert_eq!(cluster.cli.run(&["log", "read", "orders"]).expect_success(), b"a record\n");
}

#[test]
fn a_retention_policy_needs_the_permission_to_delete_and_is_audited() {
    let mut cluster = Cluster::start(3);
    let [shop, owner] = ["shop", "owner"].map(|name| client(&cluster, name));
    for args in [
        &["grant", "shop", "orders", "--write"][..],
        &["grant", "owner", "orders", "--write", "--delete"],
        &["close", "--force"],
    ] {
        cluster.cli.run(&[&["access"], args].concat()).expect_success();
    }
    let mut writer = write(&shop, "orders");
    writer.end_input();
    writer.wait().expect_success();
    let retain = |cli: &Cli, args: &[&str]| cli.run(&[&["log", "retain", "orders"], args].concat());
    retain(&owner, &["--age", "30d"]).expect_success();
    for args in [&["--age", "1s", "--ignore-cursors"][..], &["--forever"]] {
        let error = retain(&shop, args).expect_failure(1);
        assert!(error.contains("'shop' may not delete log 'orders'"), "{error}");
    }
    assert!(String::from_utf8(retain(&shop, &[]).expect_success()).unwrap().contains("30d"));
    retain(&owner, &["--forever"]).expect_success();
    retain(&owner, &["--bytes", "1GiB"]).expect_success();
    owner.run(&["log", "delete", "orders", "--yes"]).expect_success();
    for event in ["set the retention policy of", "remove the retention policy of", "delete"] {
        cluster.metastore.process().wait_for_log(&format!("{event} log orders"));
    }
}
