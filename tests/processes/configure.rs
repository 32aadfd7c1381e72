//! `inkfast configure`. The deployment tests start daemons with its files.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::harness::{Outcome, Process};

fn run(home: &Path, line: &str) -> Outcome {
    Process::start(home, None, &Vec::from_iter(line.split(' '))).wait()
}

fn files_in(dir: &Path) -> String {
    let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names = Vec::from_iter(names);
    names.sort();
    names.join(" ")
}

#[test]
fn another_directory_begins_no_second_cluster_by_mistake() {
    let home = TempDir::new().unwrap();
    let home = home.path();
    let created = run(home, "configure n1 n2 n3 --dir prod").expect_success();
    assert!(created.starts_with(b"created a new cluster"));
    let with_variable = |line: &str| {
        let script = r#"INKFAST_CONFIG=$PWD/prod/client.toml exec "$0" "$@""#;
        Process::start_by(script, home, None, &Vec::from_iter(line.split(' '))).wait()
    };
    assert!(with_variable("configure n4").expect_failure(2).contains("unset the variable"));
    let extended = with_variable("configure n4 --dir prod").expect_success();
    assert!(extended.starts_with(b"updated the existing cluster"));

    let too_many = "a b c d e f g h i j --member";
    for machines in [too_many, "0", "::ffff:0.0.0.0", &"n".repeat(300)] {
        run(home, &format!("configure {machines}")).expect_failure(2);
    }
    assert_eq!(files_in(home).replace("prod", "").matches("toml").count(), 0);
}

#[test]
fn machines_are_added_renewed_and_removed_and_own_settings_stay() {
    let home = TempDir::new().unwrap();
    let home = home.path();
    let read = |file: &str| fs::read_to_string(home.join(file)).unwrap();
    run(home, "configure n1 n2 n3 n4").expect_success();
    let of_bookie = "bookie.key bookie.pem bookie.toml ca.pem";
    assert_eq!(files_in(&home.join("machines/n4")), of_bookie);
    let of_member = format!("{of_bookie} metastore.key metastore.pem metastore.toml");
    assert_eq!(files_in(&home.join("machines/n1")), of_member);

    let own = "# The disk is slow.\nbuffered_io = true\n";
    fs::write(home.join("machines/n1/bookie.toml"), read("machines/n1/bookie.toml") + own).unwrap();
    let (authority, certificate) = (read("certs/ca.pem"), read("machines/n1/bookie.pem"));
    run(home, "configure n4 n5 --member").expect_success();
    for file in ["client.toml", "machines/n1/bookie.toml", "machines/n4/metastore.toml"] {
        assert!(read(file).contains("n5:7000"), "{}", read(file));
    }
    assert_eq!(read("machines/n1/bookie.pem"), certificate);

    run(home, "configure n2 n3 --remove").expect_success();
    run(home, "configure --renew").expect_success();
    assert_eq!(files_in(&home.join("machines")), "n1 n4 n5");
    let edited = read("machines/n1/bookie.toml");
    assert!(edited.contains(own) && !edited.contains("n2:7000"), "{edited}");
    assert_ne!(read("machines/n1/bookie.pem"), certificate);
    assert_eq!(read("machines/n5/ca.pem"), authority);
}

#[test]
fn a_mistake_changes_no_file() {
    let home = TempDir::new().unwrap();
    let home = home.path();
    for line in [
        "configure",
        "configure n1 n1",
        "configure n1,n2",
        "configure n1:7000",
        "configure 0.0.0.0",
    ] {
        run(home, line).expect_failure(2);
        assert!(!home.join("client.toml").exists(), "{line}");
    }

    run(home, "configure n1").expect_success();
    run(home, "configure n1 --remove").expect_failure(2);
    fs::rename(home.join("client.toml"), home.join("prod.toml")).unwrap();
    run(home, "configure n2").expect_failure(2);
    fs::rename(home.join("prod.toml"), home.join("client.toml")).unwrap();
    fs::remove_dir_all(home.join("certs")).unwrap();
    run(home, "configure n2").expect_failure(1);
    assert_eq!(files_in(&home.join("machines")), "n1");
    assert!(!home.join("certs/ca.pem").exists());
}

#[test]
fn a_machine_that_is_named_late_gets_no_member_and_a_warning() {
    let home = TempDir::new().unwrap();
    run(home.path(), "configure n1 n2").expect_success();
    assert!(run(home.path(), "configure n3").stderr.contains("its only member, n1:7000"));
    assert_eq!(run(home.path(), "configure n2 n3 --member").stderr, "");
}

#[test]
fn a_role_limits_the_certificates_of_a_name() {
    let home = TempDir::new().unwrap();
    run(home.path(), "certs create --dir certs --role client --name shop").expect_success();
    assert_eq!(
        files_in(&home.path().join("certs")),
        "ca.key ca.pem client-shop.key client-shop.pem"
    );
}
