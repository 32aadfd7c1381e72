//! `inkfast metastore init`.

use tempfile::TempDir;

use crate::harness::{Cli, Cluster, Member, create_certs, write_config};

#[test]
fn waiting_members_say_so_and_two_commands_found_one_cluster() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    let mut members = [0, 1, 2].map(|index| Member::new(home.path(), index));
    let addresses = members.each_ref().map(|member| member.address);
    let cli = Cli::new(home.path(), write_config(home.path(), "client.toml", &addresses, "certs"));
    for member in &mut members {
        member.spawn(&addresses);
    }
    for member in &mut members {
        member.process().wait_for_log("inkfast metastore init");
    }
    let error = cli.run(&["metastore", "status"]).expect_failure(1);
    assert!(error.contains("inkfast metastore init"), "{error}");

    let init = || cli.start(&["metastore", "init"]);
    let printed = [init(), init()].map(|it| String::from_utf8(it.wait().expect_success()).unwrap());
    members.iter_mut().for_each(Member::wait_ready);
    let repeated = String::from_utf8(init().wait().expect_success()).unwrap();
    let (cluster, _) = repeated.split_once("exists already").unwrap();
    assert!(printed.iter().all(|it| it.starts_with(cluster)), "{printed:?} {repeated}");
    assert!(repeated.contains("access is denied by default"), "{repeated}");
}

#[test]
fn a_repetition_closes_only_a_cluster_that_has_issued_no_ledger_id() {
    // An interrupted command leaves such a cluster.
    let Cluster { cli, .. } = &Cluster::start(0);
    let init = || String::from_utf8(cli.run(&["metastore", "init"]).expect_success()).unwrap();
    assert!(init().ends_with("denied by default\n"));
    // The command has taken an id itself.
    cli.run(&["access", "open"]).expect_success();
    assert!(init().ends_with("enforces the ACLs)\n"));
}
