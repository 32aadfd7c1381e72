//! Backups to a file that already exists.

use std::fs;
use std::os::unix::fs::symlink;

use crate::harness::Cluster;

/// Changes the metadata.
fn change(cluster: &Cluster, delay: &str) {
    cluster.cli.run(&["bookie", "repairs", "--delay", delay]).expect_success();
}

fn back_up(cluster: &Cluster, file: &str) -> Vec<u8> {
    cluster.cli.run(&["metastore", "backup", file]).expect_success();
    fs::read(cluster.home().join(file)).unwrap()
}

fn assert_refused(cluster: &Cluster, file: &str, why: &str) {
    let before = fs::read(cluster.home().join(file)).unwrap();
    let error = cluster.cli.run(&["metastore", "backup", file]).expect_failure(1);
    assert!(error.contains(why), "{error}");
    assert!(fs::read(cluster.home().join(file)).unwrap() == before, "{file} was changed");
    let names = fs::read_dir(cluster.home()).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(names.filter(|name| name.extension() == Some("part".as_ref())).count(), 0);
}

#[test]
fn a_backup_replaces_an_earlier_one_also_after_a_restore() {
    let mut cluster = Cluster::start(0);
    change(&cluster, "1m");
    let first = back_up(&cluster, "nightly");
    // Nothing has changed.
    back_up(&cluster, "nightly");
    fs::write(cluster.home().join("first"), &first).unwrap();
    for delay in ["2m", "3m", "4m", "5m", "6m", "7m"] {
        change(&cluster, delay);
    }
    let second = back_up(&cluster, "nightly");
    assert!(second != first, "the file was not replaced");

    // The restored member has a shorter Raft log than the second backup.
    cluster.metastore.kill();
    fs::remove_dir_all(cluster.home().join("metastore")).unwrap();
    crate::harness::recover_alone(cluster.home(), "first", "metastore").expect_success();
    cluster.metastore.restart();
    assert!(back_up(&cluster, "nightly") != second, "the file was not replaced");
    let files = fs::read_dir(cluster.home()).unwrap().map(|entry| entry.unwrap().path());
    let kept = files.filter(|path| path.to_string_lossy().contains("nightly.before-restore-"));
    assert!(kept.map(|path| fs::read(path).unwrap()).eq([second]), "the newer backup is lost");
}

#[test]
fn a_backup_replaces_nothing_else() {
    let mut cluster = Cluster::start(0);
    let home = cluster.home().to_owned();
    change(&cluster, "1m");
    let own = back_up(&cluster, "own");
    let other = Cluster::start(0);
    change(&other, "1m");
    for (content, why) in [
        (b"notes".to_vec(), "not a metastore backup"),
        (own[..own.len() - 1].to_vec(), "truncated"),
        (back_up(&other, "other"), "a backup of cluster"),
    ] {
        fs::write(home.join("file"), content).unwrap();
        assert_refused(&cluster, "file", why);
    }
    symlink("own", home.join("link")).unwrap();
    assert_refused(&cluster, "link", "not a regular file");

    // The member's directory is rolled back, as by a snapshot of its disk.
    cluster.metastore.kill();
    fs::create_dir(home.join("old")).unwrap();
    for entry in fs::read_dir(home.join("metastore")).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), home.join("old").join(entry.file_name())).unwrap();
    }
    cluster.metastore.restart();
    change(&cluster, "2m");
    back_up(&cluster, "own");
    cluster.metastore.kill();
    fs::remove_dir_all(home.join("metastore")).unwrap();
    fs::rename(home.join("old"), home.join("metastore")).unwrap();
    cluster.metastore.restart();
    assert_refused(&cluster, "own", "newer than");
}
