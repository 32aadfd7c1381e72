//! Servers with as many clients as `--max-clients` allows.

use tempfile::TempDir;

use crate::harness::{Cli, Daemon, Library, create_certs, create_founder, write_config};

#[test]
fn a_refused_client_learns_the_option_and_admins_and_health_checks_are_served() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    create_founder(&home.path().join("m"));
    let args = ["metastore", "--dir", "m", "--certs", "certs", "--max-clients", "1"];
    let metastore = Daemon::spawn(home.path(), &args).wait_ready();
    let cli = Cli::new(
        home.path(),
        write_config(home.path(), "client.toml", &[metastore.address], "certs"),
    );
    let library = Library::new(home.path().join("certs"), vec![metastore.address]);
    let client = library.client();
    let error = cli.run(&["log", "list"]).expect_failure(1);
    assert!(error.contains("--max-clients 1"), "{error}");
    cli.run(&["metastore", "backup", "file"]).expect_success();
    cli.run(&["status"]).expect_success();
    let refusal = cli.run(&["can-stop", &metastore.address.to_string()]).expect_failure(1);
    assert!(refusal.contains("would lose its majority"), "{refusal}");
    drop(client);
}

#[test]
fn a_bookie_refuses_a_limit_per_name_that_permits_no_takeover() {
    let home = TempDir::new().unwrap();
    let cli = Cli::new(home.path(), home.path().join("client.toml"));
    let error = cli.run(&["start", "bookie", "--max-clients-per-name", "1"]).expect_failure(2);
    assert!(error.contains("must be at least 2"), "{error}");
}
