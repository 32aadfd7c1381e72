//! Backups of a running metastore and of a stopped member, and metastores restored from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use inkfast::Error;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId, LedgerWriter};
use inkfast_catalog::Catalog;

use crate::harness::{
    Cli, Cluster, Counters, Daemon, LedgerCreations, MetastoreCluster, Outcome, Process, STRIPED,
    Signal, UNSTRIPED, assert_keeps_confirmed, assert_ledgers_exist, last_entry, lines,
    recover_alone, wait_until,
};

/// A restore raises all counters by this number, so that no id is used again.
const ID_GAP: u64 = 1 << 32;

fn run_offline(cluster: &MetastoreCluster, args: &[&str]) -> Outcome {
    Process::start(cluster.home(), None, &[&["metastore"], args].concat()).wait()
}

/// Restores a backup alone, and starts it in place of the first member. The bookies are frozen meanwhile.
fn restore(cluster: &mut MetastoreCluster, file: &str) {
    let running = || cluster.bookies.iter().filter_map(|bookie| bookie.process.as_ref());
    running().for_each(|bookie| bookie.signal(Signal::Stop));
    recover_alone(cluster.home(), file, "restored").expect_success();
    running().for_each(|bookie| bookie.signal(Signal::Continue));
    cluster.members[0].use_dir("restored");
    cluster.members[0].start(&[]);
    cluster.wait_healthy(&[0]);
}

/// Writes a ledger as soon as enough bookies have registered with the new metastore. Returns its
/// id.
fn write_new_ledger(cli: &Cli, replication: &[&str]) -> u64 {
    let mut ledger = None;
    wait_until("a ledger can be written", || {
        let mut write = cli.start(&[&["ledger", "write"], replication].concat());
        write.send(lines(0..10));
        write.end_input();
        let outcome = write.wait();
        let stdout = String::from_utf8(outcome.stdout).unwrap();
        let id = stdout.lines().next().and_then(|line| line.strip_prefix("ledger "));
        ledger = id.filter(|_| outcome.status == Some(0)).map(|id| id.parse().unwrap());
        ledger.is_some()
    });
    ledger.expect("it was waited for")
}

/// Panics unless a new ledger gets a higher id than all ledgers before the restore.
fn assert_ids_not_reused(cli: &Cli, before: &BTreeSet<LedgerId>) {
    let highest = before.last().expect("there were ledgers").get();
    let new = write_new_ledger(cli, &[]);
    assert!(new >= ID_GAP && new > highest, "{new} after {highest}");
    assert!(cli.read(&new.to_string()) == lines(0..10), "the content differs");
}

#[test]
#[ignore = "slow"]
fn a_backup_taken_under_load_can_be_restored() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let written = cluster.cli.write(&[], lines(0..500));
    let open = cluster.cli.write(&["--leave-open"], lines(0..50));
    let before = cluster.wait_all_healthy();
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    creations.wait_for_more(50);
    let in_backup: BTreeSet<_> = creations.so_far().into_iter().collect();
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    creations.wait_for_more(50);
    counters.stop();
    let all = creations.stop();
    let late = cluster.cli.write(&[], lines(0..10));

    cluster.members.iter_mut().for_each(|member| member.kill());
    restore(&mut cluster, "backup");
    let after = cluster.wait_healthy(&[0]);
    assert_eq!(after.cluster, before.cluster);
    assert!(after.revision >= before.revision.map(|revision| revision + ID_GAP), "{after:?}");
    assert!(before.members.iter().all(|member| member.id != after.members[0].id), "{after:?}");
    assert_ledgers_exist(&library, &in_backup);
    assert_ids_not_reused(&cluster.cli, &all);
    assert!(cluster.cli.read(&written) == lines(0..500), "the content differs");
    assert_eq!(cluster.cli.recover(&open), 49);
    cluster.cli.run(&["ledger", "read", &late]).expect_failure(1);

    // The other members join with empty directories.
    for member in [1, 2] {
        fs::remove_dir_all(cluster.members[member].dir()).unwrap();
        cluster.join(member);
    }
    cluster.wait_healthy(&[0, 1, 2]);
    assert_ledgers_exist(&library, &in_backup);
    assert!(cluster.cli.read(&written) == lines(0..500), "the content differs");
}

#[test]
#[ignore = "slow"]
fn a_restored_metastore_can_be_backed_up_and_restored() {
    let mut cluster = MetastoreCluster::start_first(1, 3);
    let ledger = cluster.cli.write(&[], lines(0..10));
    cluster.cli.run(&["metastore", "backup", "first"]).expect_success();
    cluster.members[0].kill();
    restore(&mut cluster, "first");
    let second = write_new_ledger(&cluster.cli, &[]);
    cluster.cli.run(&["metastore", "backup", "second"]).expect_success();
    cluster.members[0].kill();
    fs::remove_dir_all(cluster.home().join("restored")).unwrap();
    restore(&mut cluster, "second");
    let third = write_new_ledger(&cluster.cli, &[]);
    assert!(third >= second + ID_GAP, "{third} after {second}");
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
    assert!(cluster.cli.read(&second.to_string()) == lines(0..10), "the content differs");
}

#[test]
fn writers_from_before_a_restore_are_fenced() {
    // Enough bookies that a writer could replace every one that rejects it.
    let mut cluster = MetastoreCluster::start_first(1, 5);
    let library = cluster.library();
    let [client, other] = [library.client(), library.client()];
    let create = || library.run(client.create_ledger(CreateOptions::default())).unwrap();
    let append = |writer: &LedgerWriter| {
        library.run(async { writer.append("an entry").await?.await.map(|_| ()) })
    };
    let recovered = create();
    let open = create();
    let in_backup = [&recovered, &open];
    in_backup.iter().for_each(|writer| (0..10).for_each(|_| append(writer).unwrap()));
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    append(&open).unwrap();
    library.run(other.recover_ledger(recovered.id())).unwrap();

    let mut writers = vec![create()];
    for _ in 0..2 {
        append(writers.last().unwrap()).unwrap();
        cluster.members[0].kill();
        let _ = fs::remove_dir_all(cluster.home().join("restored"));
        restore(&mut cluster, "backup");
        let catalog = Catalog::new(library.store());
        wait_until("all bookies are registered", || {
            library.run(catalog.registrations()).unwrap().len() == 5
        });
        for writer in writers.iter().chain(in_backup) {
            let error =
                append(writer).expect_err("the bookies confirmed an entry of an old writer");
            // The ledgers that were created after the backup no longer exist.
            let is_fenced = matches!(error, Error::Fenced(_) | Error::LedgerDeleted(_));
            assert!(is_fenced, "ledger {}: {error}", writer.id());
        }
        for (writer, confirmed) in in_backup.into_iter().zip([10, 11]) {
            let reader = library.run(other.recover_ledger(writer.id())).unwrap();
            let last = library.run(reader.last_add_confirmed()).unwrap();
            assert_eq!(last, Some(EntryId::new(confirmed - 1)));
            let all = EntryId::FIRST..=EntryId::new(confirmed - 1);
            let entries = library.run(async { reader.read(all).try_collect::<Vec<_>>().await });
            assert_eq!(entries.unwrap().len() as u64, confirmed);
        }
        writers.push(create());
    }
    let ids: BTreeSet<_> = writers.iter().map(LedgerWriter::id).collect();
    assert_eq!(ids.len(), writers.len(), "an id was used twice: {ids:?}");
    append(writers.last().unwrap()).unwrap();
}

#[test]
fn a_restored_log_continues_behind_a_gap() {
    let mut cluster = MetastoreCluster::start(1, 3);
    let write = |cli: &Cli, numbers| {
        let mut write = cli.start(&["log", "write", "orders"]);
        write.send(lines(numbers));
        write.end_input();
        write.wait()
    };
    write(&cluster.cli, 0..10).expect_success();
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    write(&cluster.cli, 10..15).expect_success();
    cluster.members[0].kill();
    restore(&mut cluster, "backup");

    // Until all bookies have registered, one of them may still accept the writer from before.
    wait_until("the log can be written", || write(&cluster.cli, 20..25).status == Some(0));
    let read = cluster.cli.run(&["log", "read", "orders"]);
    assert!(read.stdout == lines(0..10), "{read}");
    assert!(read.expect_failure(1).contains("may have lost records starting at position 10;"));
    let from = (ID_GAP + 10).to_string();
    let read = cluster.cli.run(&["log", "read", "orders", "--from", &from]).expect_success();
    assert!(read == lines(20..25), "the content differs");
}

/// The old members are a majority of the old cluster, and have its id.
#[test]
#[ignore = "slow"]
fn members_from_before_a_restore_are_left_alone() {
    const REFUSED: &str = "data from before a restore";
    let mut cluster = MetastoreCluster::start(3, 1);
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    cluster.members.iter_mut().for_each(|member| member.kill());
    restore(&mut cluster, "backup");
    let single = ["--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
    let ledger = write_new_ledger(&cluster.cli, &single).to_string();

    for old in [1, 2] {
        cluster.members[old].restart();
    }
    // One of them leads, and meets the restored member at the address of the first.
    wait_until("an old member has noticed the restore", || {
        [1, 2].iter().any(|&old| cluster.members[old].process().log().contains(REFUSED))
    });
    cluster.cli.run(&["ledger", "show", &ledger]).expect_success();

    // Without the restored member, clients and bookies wait instead of going back.
    cluster.members[0].kill();
    let old = cluster.cli.run(&["ledger", "list"]).expect_failure(1);
    assert!(old.contains(REFUSED), "{old}");
    cluster.bookies[0].kill();
    let mut bookie = cluster.bookies[0].respawn();
    bookie.wait_for_log(REFUSED);
    cluster.members[0].restart();
    cluster.bookies[0] = bookie.wait_ready();
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
}

#[test]
fn the_status_names_the_bookies_that_are_missing_after_a_restore() {
    let mut cluster = MetastoreCluster::start(1, 2);
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    cluster.bookies[1].kill();
    cluster.members[0].kill();
    restore(&mut cluster, "backup");
    let mut problem = String::new();
    let is_named = |problem: &str, bookie: &Daemon| problem.contains(bookie.id.as_ref().unwrap());
    wait_until("the running bookie has registered", || {
        problem = cluster.cli.run(&["status"]).expect_failure(1);
        !is_named(&problem, &cluster.bookies[0])
    });
    assert!(is_named(&problem, &cluster.bookies[1]), "{problem}");
    assert!(
        problem.contains("Disaster recovery") && !problem.contains("decommission"),
        "{problem}"
    );

    cluster.bookies[1].restart();
    cluster.cli.run(&["status"]).expect_success();
    // It has no ledgers, and may be away from now on.
    cluster.bookies[1].process().signal(Signal::Terminate);
    cluster.bookies[1].process.take().unwrap().wait().expect_success();
    cluster.cli.run(&["status"]).expect_success();
}

/// A new disk and a bookie that has missed the entries must not end the ledger before them.
#[test]
fn a_restore_during_a_refill_loses_no_entry() {
    let mut cluster = MetastoreCluster::start(1, 3);
    let mut writer = cluster.cli.writer(UNSTRIPED);
    let ledger = writer.ledger.clone();
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    cluster.bookies[2].kill();
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    writer.kill();
    cluster.bookies[1].kill();
    cluster.bookies[0].replace_disk();
    cluster.bookies[2].restart();

    cluster.members[0].kill();
    restore(&mut cluster, "backup");
    cluster.bookies[0].process().wait_for_log("recovering an under-replicated ledger");
    cluster.bookies[1].restart();
    assert_eq!(cluster.cli.recover(&ledger), 99);
}

#[test]
#[ignore = "slow"]
fn the_last_of_three_members_can_be_restored_from_its_directory() {
    let mut cluster = MetastoreCluster::start(3, 3);
    let library = cluster.library();
    let creations = LedgerCreations::start(&library, 2);
    let counters = Counters::start(&library, 2);
    creations.wait_for_more(100);
    counters.stop();
    let created = creations.stop();
    let written = cluster.cli.write(&[], lines(0..100));
    cluster.wait_all_healthy();

    // The leader and a follower are lost with their disks.
    let followers = cluster.followers();
    let lost = [cluster.leader(), followers[0]];
    let left = followers[1];
    lost.iter().for_each(|&member| cluster.members[member].kill());
    for member in lost {
        fs::remove_dir_all(cluster.members[member].dir()).unwrap();
    }
    let dir = cluster.members[left].dir();
    let dir = dir.to_str().unwrap();
    // The directory of a running member is rejected.
    let error = run_offline(&cluster, &["backup", "too-early", "--dir", dir]).expect_failure(1);
    assert!(error.contains(dir), "{error}");
    cluster.members[left].process().assert_running();
    cluster.members[left].kill();
    let output = run_offline(&cluster, &["backup", "backup", "--dir", dir]).expect_success();
    let output = String::from_utf8(output).unwrap();
    assert!(output.contains("\nlog ends at term ") && output.contains(", entry "), "{output}");
    restore(&mut cluster, "backup");
    assert_ledgers_exist(&library, &created);
    assert_ids_not_reused(&cluster.cli, &created);
    assert!(cluster.cli.read(&written) == lines(0..100), "the content differs");
    // The backup only read the old directory, which is not used by the new member.
    run_offline(&cluster, &["backup", "again", "--dir", dir]).expect_success();
}

#[test]
fn a_restore_overwrites_nothing() {
    let mut cluster = MetastoreCluster::start_first(1, 3);
    let ledger = cluster.cli.write(&[], lines(0..10));
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    cluster.members[0].kill();
    let home = cluster.home().to_owned();
    fs::create_dir(home.join("other")).unwrap();
    fs::write(home.join("other/file"), "not a backup").unwrap();
    for dir in ["metastore-0", "bookie-0", "other"] {
        let before = contents(&home.join(dir));
        let error = recover_alone(cluster.home(), "backup", dir).expect_failure(1);
        assert!(error.contains(dir), "{error}");
        assert!(contents(&home.join(dir)) == before, "{dir} was changed");
    }
    // The target must be a directory.
    recover_alone(cluster.home(), "backup", "backup").expect_failure(1);
    cluster.members[0].restart();
    assert!(cluster.cli.read(&ledger) == lines(0..10), "the content differs");
    recover_alone(cluster.home(), "backup", "metastore-0").expect_failure(1);
    cluster.members[0].process().assert_running();

    cluster.bookies.iter_mut().for_each(Daemon::kill);
    fs::create_dir(home.join("empty")).unwrap();
    recover_alone(cluster.home(), "backup", "empty").expect_success();
    recover_alone(cluster.home(), "backup", "empty").expect_failure(1);
}

#[test]
fn a_damaged_backup_is_rejected() {
    let mut cluster = MetastoreCluster::start_first(1, 3);
    cluster.cli.write(&[], lines(0..10));
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_success();
    let good = fs::read(cluster.home().join("backup")).unwrap();
    let bytes = good.len();
    let assert_rejected = |damage: &str, bad: &[u8]| {
        fs::write(cluster.home().join("damaged"), bad).unwrap();
        let error = recover_alone(cluster.home(), "damaged", "restored").expect_failure(1);
        assert!(error.contains("the backup damaged cannot be used"), "{damage}: {error}");
        let mut left = contents(&cluster.home().join("restored"));
        // The lock file stays.
        left.retain(|path, _| !path.ends_with("metastore.lock"));
        assert!(left.is_empty(), "{damage}: the restore left {:?}", left.keys());
    };
    for place in (0..bytes).step_by((bytes / 16).max(1)).chain([1, bytes / 2 + 1, bytes - 1]) {
        let mut bad = good.clone();
        bad[place] ^= 0x10;
        assert_rejected(&format!("a flipped bit in byte {place} of {bytes}"), &bad);
    }
    for end in [0, 1, 16, bytes / 2, bytes - 1] {
        assert_rejected(&format!("an end after byte {end} of {bytes}"), &good[..end]);
    }
    assert_rejected("a byte too many", &[&good[..], b"x"].concat());
    assert_rejected("twice the same", &[&good[..], &good[..]].concat());
    assert_rejected("a text", b"this is not a backup\n");

    cluster.members[0].kill();
    restore(&mut cluster, "backup");
}

#[test]
fn a_failed_backup_leaves_no_file() {
    let mut cluster = MetastoreCluster::start_first(1, 0);
    let home = cluster.home().to_owned();
    let error = cluster.cli.run(&["metastore", "backup", "no-such-dir/backup"]).expect_failure(1);
    assert!(error.contains("no-such-dir"), "{error}");
    cluster.cli.run(&["metastore", "backup", "certs"]).expect_failure(1);
    assert!(home.join("certs/ca.pem").exists());

    // Only the directory of a metastore can be backed up.
    fs::create_dir(home.join("empty")).unwrap();
    for dir in ["no-such-dir", "empty", "certs"] {
        let error = run_offline(&cluster, &["backup", "backup", "--dir", dir]).expect_failure(1);
        assert!(error.contains(dir), "{error}");
    }
    assert!(!home.join("no-such-dir").exists() && contents(&home.join("empty")).is_empty());
    cluster.members[0].kill();
    cluster.cli.run(&["metastore", "backup", "backup"]).expect_failure(1);
    assert!(!home.join("backup").exists(), "the failed backup left a file");
    let error = recover_alone(cluster.home(), "no-such-file", "restored");
    assert!(error.stderr.contains("no-such-file") && error.status != Some(0), "{error}");
}

/// Returns the content of all files below a directory. Empty if there is no such directory.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            contents.extend(self::contents(&path));
        } else {
            contents.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    contents
}

#[test]
fn a_lost_metastore_is_rebuilt_from_the_bookies() {
    let mut cluster = Cluster::start(5);
    let closed = cluster.cli.write(UNSTRIPED, lines(0..1000));
    let striped = cluster.cli.write(STRIPED, lines(0..1000));
    let deleted = cluster.cli.write(STRIPED, lines(0..10));
    cluster.cli.run(&["ledger", "delete", "--yes", &deleted]).expect_success();
    cluster
        .bookies
        .iter_mut()
        .for_each(|it| it.process().wait_for_log("collected deleted ledgers"));
    // The ensemble changes while it is written.
    let mut writer = cluster.cli.writer(UNSTRIPED);
    writer.send(lines(0..500));
    writer.wait_confirmed(499);
    let replaced = cluster.ensemble(&writer.ledger)[0];
    cluster.bookies[replaced].kill();
    writer.send(lines(500..1000));
    writer.wait_confirmed(999);
    cluster.bookies[replaced].restart();

    cluster.metastore.kill();
    fs::remove_dir_all(cluster.home().join("metastore")).unwrap();
    let addresses: Vec<_> = cluster.bookies.iter().map(|it| it.address.to_string()).collect();
    let rebuild = ["metastore", "recover", "--dir", "metastore", "--bookies", &addresses.join(",")];
    let output = String::from_utf8(cluster.cli.run(&rebuild).expect_success()).unwrap();
    assert!(output.contains("with 3 ledgers"), "{output}");
    cluster.metastore.restart();
    wait_until("all ledgers are closed", || {
        cluster.cli.run(&["ledger", "recover", "--all"]).status == Some(0)
    });
    for ledger in [&closed, &striped] {
        assert!(cluster.cli.read(ledger) == lines(0..1000), "ledger {ledger}: wrong bytes");
    }
    let end = last_entry(cluster.cli.start_recovery(&writer.ledger).wait());
    assert_keeps_confirmed(&cluster.cli.read(&writer.ledger), Some(999), end);
    let new = cluster.cli.write(&[], lines(0..10));
    assert!(cluster.cli.read(&new) == lines(0..10));
}
