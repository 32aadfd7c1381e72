//! Which clients may use which logs.

use inkfast_catalog::access::Grant;
use inkfast_catalog::{Catalog, Key};
use inkfast_metastore::Transaction;

use crate::harness::{Cli, Cluster, Library, Process, Signal, lines, write_config};

/// Returns a client with a certificate of its own.
pub(crate) fn client(cluster: &Cluster, name: &str) -> Cli {
    let create = ["certs", "create", "--dir", "certs", "--name", name];
    Process::start(cluster.home(), None, &create).wait().expect_success();
    assert!(!cluster.home().join(format!("certs/admin-{name}.key")).exists());
    let file = format!("{name}.toml");
    let config = write_config(cluster.home(), &file, &[cluster.metastore.address], "certs");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, format!("identity = \"{name}\"\n{text}")).unwrap();
    Cli::new(cluster.home(), config)
}

fn library(cluster: &Cluster) -> Library {
    Library::new(cluster.home().join("certs"), vec![cluster.metastore.address])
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
    for ended in [writer.wait(), thief.run(&["log", "read", "orders"])] {
        let error = ended.expect_failure(1);
        assert!(error.contains(&format!("permission denied: {blocked}")), "{error}");
        assert!(!error.contains("check that the cluster is running"), "{error}");
    }
    let refused = format!("connection refused: {blocked}");
    for server in [cluster.metastore.process(), cluster.bookies[0].process()] {
        server.wait_for_log(&refused);
        let log = server.log();
        let lines: Vec<_> = log.lines().filter(|line| line.contains(&refused)).collect();
        assert!(
            matches!(lines[..], [line] if line.contains("inkfast_audit") && line.contains("role=client")),
            "{log}"
        );
    }

    let mut next = write(&cluster.cli, "orders");
    next.wait_for_line("confirmed 1");
    next.end_input();
    next.wait().expect_success();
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

#[test]
fn a_grant_says_what_it_removes_and_the_advice_keeps_it() {
    let cluster = Cluster::start(1);
    let grant = |args: &[&str]| {
        let outcome = cluster.cli.run(&[&["access", "grant", "shop"], args].concat());
        let warning = outcome.stderr.clone();
        (String::from_utf8(outcome.expect_success()).unwrap(), warning)
    };
    assert!(grant(&["orders", "--read"]).1.contains("no effect yet: access is allowed by default"));
    let is_open = || {
        let status = cluster.cli.run(&["status"]).stdout;
        String::from_utf8(status).unwrap().contains("access    open")
    };
    assert!(is_open());
    cluster.cli.run(&["access", "close", "--force"]).expect_success();
    assert!(!is_open());
    assert_eq!(
        grant(&["orders", "--write"]),
        ("client shop may write log orders\n".into(), String::new())
    );
    assert_eq!(grant(&["orders", "--namespace", "--read"]).1, "");
    let (granted, warning) = grant(&["orders", "--delete"]);
    assert_eq!(granted, "client shop may delete log orders\n");
    assert!(warning.contains("removes these permissions: read, write;"), "{warning}");
    assert!(warning.contains("`inkfast access grant shop 'orders' --write --delete`"), "{warning}");
    assert_eq!(grant(&["orders", "--write", "--delete"]).1, "");
    assert_eq!(grant(&["*", "--read"]).1, "");
    assert!(grant(&["*-eu", "--read"]).1.contains("matches only itself"));
}

#[test]
fn names_and_patterns_that_never_match_are_refused_but_can_be_removed() {
    let cluster = Cluster::start(1);
    let access = |args: &[&str]| cluster.cli.run(&[&["access"], args].concat());
    for (args, advice) in [
        (&["block", "Shop"][..], "did you mean 'shop'?"),
        (&["block", "shop.client.inkfast.inkfast"], "use only the first label: 'shop'"),
        (&["block", "b1.bookie.inkfast.inkfast"], "do not apply to the role bookie"),
        (&["grant", "shop*", "orders", "--read"], "inkfast certs create --name"),
        (&["check", "", "orders"], "no certificate can have this name"),
        (&["grant", "shop", "a:*", "--read"], "colon"),
        (&["grant", "shop", "", "--read"], "empty"),
        (&["grant", "shop", "a/b", "--namespace", "--read"], "slash"),
        (&["check", "shop", "a:b"], "colon"),
    ] {
        let error = access(args).expect_failure(2);
        assert!(error.contains(advice), "{error}");
    }
    let empty = access(&["list"]).expect_success();
    let library = library(&cluster);
    let catalog = Catalog::new(library.store());
    let stored = catalog.change_access("Shop", |access| {
        access.is_blocked = true;
        access.grants = vec![Grant { pattern: "a:b".into(), read: true, ..Grant::default() }];
    });
    library.run(stored).unwrap();
    assert_ne!(access(&["list"]).expect_success(), empty);
    access(&["revoke", "Shop", "a:b"]).expect_success();
    access(&["unblock", "Shop"]).expect_success();
    assert_eq!(access(&["list"]).expect_success(), empty);
}

#[test]
fn the_command_is_the_admin_only_where_the_client_is_restricted() {
    let cluster = Cluster::start(3);
    let (cli, shop) = (&cluster.cli, client(&cluster, "shop"));
    let owner = || {
        let shown = cli.run(&["ledger", "show", &cli.write(&[], lines(0..1)), "-o", "json"]);
        serde_json::from_slice::<serde_json::Value>(&shown.expect_success()).unwrap()["owner"]
            .clone()
    };
    assert_eq!(owner(), "client");
    cli.run(&["access", "block", "client"]).expect_success();
    assert!(cli.run(&["ledger", "list"]).expect_failure(1).contains("'client' is blocked"));

    cli.run(&["access", "close", "--force"]).expect_success();
    assert_eq!(owner(), "admin");
    cli.run(&["access", "list"]).expect_success();
    cli.run(&["access", "unblock", "client"]).expect_success();
    let mut writer = write(cli, "payroll");
    writer.end_input();
    writer.wait().expect_success();
    let read = ["log", "read", "payroll"];
    assert_eq!(cli.run(&read).expect_success(), b"a record\n");
    assert!(shop.run(&read).expect_failure(1).contains("'shop' may not read"));
    std::fs::remove_file(cluster.home().join("certs/admin.pem")).unwrap();
    assert!(cli.run(&read).expect_failure(1).contains("'client' may not read"));
}

#[test]
fn the_list_of_a_namespace_fails_once_its_grant_is_revoked() {
    let cluster = Cluster::start(3);
    let admin = |args: &[&str]| cluster.cli.run(&[&["access"], args].concat()).expect_success();
    let shop = client(&cluster, "shop");
    admin(&["grant", "shop", "billing", "--write"]);
    admin(&["grant", "shop", "billing", "--write", "--namespace"]);
    admin(&["close", "--force"]);
    shop.write(&["--namespace", "billing"], lines(0..1));
    let list = || shop.run(&["ledger", "list", "--namespace", "billing", "-o", "json"]);
    assert_eq!(list().stderr, "");

    admin(&["revoke", "shop", "billing", "--namespace"]);
    assert!(list().expect_failure(1).contains("may not read"));
    shop.run(&["ledger", "recover", "--abandoned", "--namespace", "billing"]).expect_failure(1);
    let mut writer = write(&shop, "billing");
    writer.end_input();
    writer.wait().expect_success();
}

#[test]
fn an_undecodable_ledger_is_skipped_with_a_warning() {
    let cluster = Cluster::start(3);
    let [corrupt, intact] = [(); 2].map(|()| cluster.cli.write(&[], lines(0..1)));
    let (library, key) = (library(&cluster), Key::Ledger(corrupt.parse().unwrap()).to_string());
    library.run(library.store().commit(Transaction::new().put(key.clone(), "corrupt"))).unwrap();
    for (args, expected) in [
        (&["list"][..], format!(" {intact}  closed")),
        (&["list", "--namespace", "default"], format!(" {intact}  closed")),
        (&["recover", "--all"], "0 ledgers closed".to_owned()),
    ] {
        let outcome = cluster.cli.run(&[&["ledger"], args].concat());
        assert!(
            outcome.stderr.contains(&format!("skipping a ledger: metastore key {key}")),
            "{outcome}"
        );
        let output = String::from_utf8(outcome.expect_success()).unwrap();
        assert!(output.contains(&expected), "{output}");
    }
}

#[test]
fn overviews_cause_no_denial_for_the_logs_of_others() {
    let mut cluster = Cluster::start(3);
    let shop = client(&cluster, "shop");
    cluster.cli.run(&["access", "close", "--force"]).expect_success();
    cluster.cli.run(&["access", "grant", "shop", "orders", "--read"]).expect_success();
    let mut writer = write(&cluster.cli, "bills");
    writer.wait_for_line("confirmed");
    let check_impact = format!("bookie check-impact {}", cluster.bookies[0].address);
    for line in [
        "status --wait 1m",
        "log list",
        "log stats",
        "log cursors",
        "ledger list",
        "bookie list",
        &check_impact,
    ] {
        shop.run(&Vec::from_iter(line.split(' '))).expect_success();
    }
    for server in cluster.bookies.iter_mut().chain([&mut cluster.metastore]) {
        server.process().signal(Signal::Terminate);
        let log = server.process.take().unwrap().wait().stderr;
        assert!(!log.contains("may not"), "{log}");
    }
}
