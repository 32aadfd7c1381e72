//! Certificates and their authority change while a cluster works.

use std::{fs, path::Path, time::Duration};

use inkfast::ledger::CreateOptions;
use inkfast_wire::{CertificateAuthority, Role};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, LedgerLoad, Library, Outcome, Process, UNSTRIPED, wait_until};

fn certs(cluster: &Cluster, args: &[&str]) -> Outcome {
    Process::start(cluster.home(), None, &[&["certs"], args].concat()).wait()
}

/// Copies files from the operator's directory to that of all other processes, as a manual says.
fn copy(cluster: &Cluster, is_copied: impl Fn(&str) -> bool) {
    for file in fs::read_dir(cluster.home().join("operator")).unwrap().map(Result::unwrap) {
        if is_copied(file.file_name().to_str().unwrap()) {
            fs::copy(file.path(), cluster.home().join("certs").join(file.file_name())).unwrap();
        }
    }
}

/// Replaces certificates by ones that are in the last third of their lifetime, which began yesterday.
pub(crate) fn make_due(dir: &Path, roles: &[Role], name: Option<&str>) {
    let authority = CertificateAuthority::open(dir).unwrap().with_validity(Duration::from_hours(6));
    roles.iter().for_each(|role| authority.renew(*role, name).unwrap());
}

#[test]
fn certificates_and_their_authority_change_under_load() {
    let mut cluster = Cluster::start(3);
    fs::create_dir(cluster.home().join("operator")).unwrap();
    let files = fs::read_dir(cluster.home().join("certs")).unwrap().map(Result::unwrap);
    for file in files {
        fs::copy(file.path(), cluster.home().join("operator").join(file.file_name())).unwrap();
    }
    let program = Library::new(cluster.home().join("certs"), vec![cluster.metastore.address]);
    let client = program.client();
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let mut works = |cluster: &Cluster| {
        load.append_and_wait(500);
        cluster.cli.write(&[], "a new client connects to all\n");
    };
    works(&cluster);

    let is_pair = |file: &str| !file.starts_with("ca.");
    make_due(&cluster.home().join("operator"), &Role::ALL, None);
    copy(&cluster, is_pair);
    works(&cluster);
    wait_until("all servers warn", || {
        cluster.cli.run(&["status"]).stderr.matches("expires on 2").count() == 4
    });
    certs(&cluster, &["renew", "--dir", "operator"]).expect_success();
    copy(&cluster, is_pair);
    works(&cluster);
    wait_until("no server warns", || cluster.cli.run(&["status"]).status == Some(0));

    certs(&cluster, &["rotate-ca", "--dir", "operator"]).expect_success();
    copy(&cluster, |file| file == "ca.pem");
    works(&cluster);
    certs(&cluster, &["renew", "--dir", "operator"]).expect_success();
    copy(&cluster, is_pair);
    works(&cluster);
    certs(&cluster, &["rotate-ca", "--dir", "operator", "--finish"]).expect_success();
    copy(&cluster, |file| file == "ca.pem");
    works(&cluster);
    load.close();

    // A program from before all that connects again, to servers that know only the new authority.
    cluster.kill_and_restart();
    program.run(client.create_ledger(CreateOptions::default())).unwrap();
    certs(&cluster, &["show"]).expect_success();
}

#[test]
fn certs_say_what_they_have_made() {
    let home = TempDir::new().unwrap();
    let certs =
        |args: &[&str]| Process::start(home.path(), None, &[&["certs"], args].concat()).wait();
    let text = |outcome: Outcome| String::from_utf8(outcome.expect_success()).unwrap();
    let made = text(certs(&["create", "--dir", "certs", "--cluster", "prod"]));
    assert_eq!((made.matches(", created\n").count(), made.matches(", kept\n").count()), (5, 0));
    fs::remove_file(home.path().join("certs/bookie.pem")).unwrap();
    // The authority knows its cluster.
    let made = text(certs(&["create", "--dir", "certs"]));
    assert_eq!((made.matches(", created\n").count(), made.matches(", kept\n").count()), (1, 4));

    certs(&["create", "--dir", "certs", "--name", "b1", "--days", "1"]).expect_success();
    certs(&["show"]).expect_success();
    make_due(&home.path().join("certs"), &Role::ALL, Some("b1"));
    let shown = certs(&["show", "-o", "json"]);
    let list: Value = serde_json::from_slice(&shown.stdout).unwrap();
    let error = &shown.stderr;
    assert_eq!(shown.status, Some(1));
    assert_eq!(error.matches("-b1.pem expires on 2").count(), 4, "{error}");
    let list = list.as_array().unwrap();
    let bookie = list.iter().find(|it| it["file"] == "bookie-b1.pem").unwrap();
    for (field, expected) in
        [("role", "bookie"), ("name", "b1"), ("cluster", "prod"), ("issuer", "ca.prod.inkfast")]
    {
        assert_eq!(bookie[field], expected);
    }
    certs(&["renew", "--dir", "certs", "--name", "b2"]).expect_failure(1);
    let renewed = text(certs(&["renew", "--dir", "certs", "--name", "b1"]));
    assert_eq!(renewed.matches(", renewed\n").count(), 4, "{renewed}");
    certs(&["show"]).expect_success();
}
