//! Bookies with several data directories, and with little free disk space.

use std::fs;

use crate::harness::{Cluster, Daemon, Process, last_entry, lines, run_server, wait_until};

/// The replication of a ledger with a single copy.
const SINGLE_COPY: &[&str] = &["--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
const LEDGERS: u64 = 6;

fn args<'a>(flags: &[&'a str], metastore: &'a str) -> Vec<&'a str> {
    [&["bookie", "--metastore", metastore, "--certs", "certs"], flags].concat()
}

/// Starts another bookie with these flags. Returns its index.
fn add_bookie(cluster: &mut Cluster, flags: &[&str]) -> usize {
    let metastore = cluster.metastore.address.to_string();
    cluster.bookies.push(Daemon::spawn(cluster.home(), &args(flags, &metastore)).wait_ready());
    cluster.bookies.len() - 1
}

/// Kills a bookie if it runs, and starts it at its address with these flags.
fn restart(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    let metastore = cluster.metastore.address.to_string();
    let bookie = &mut cluster.bookies[index];
    if bookie.process.is_some() {
        bookie.kill();
    }
    let address = bookie.address.to_string();
    let started = Daemon::spawn_at(cluster.home(), &args(flags, &metastore), &address).wait_ready();
    cluster.bookies[index] = started;
}

/// Starts a bookie that must fail. Returns its error.
fn start_error(cluster: &Cluster, flags: &[&str]) -> String {
    let metastore = cluster.metastore.address.to_string();
    run_server(cluster.home(), &args(flags, &metastore), "127.0.0.1:0").wait().expect_failure(1)
}

fn log(cluster: &Cluster, bookie: usize) -> String {
    cluster.bookies[bookie].process.as_ref().unwrap().log()
}

fn write_single_copy(cluster: &Cluster, flags: &[&str], input: Vec<u8>) -> String {
    cluster.cli.write(&[SINGLE_COPY, flags].concat(), input)
}

/// Panics unless `inkfast status` fails for this reason.
fn assert_unhealthy(cluster: &Cluster, why: &str) {
    let problems = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(problems.contains(why), "{problems}");
}

#[test]
fn a_bookie_that_lost_a_directory_serves_the_others() {
    let mut cluster = Cluster::start(0);
    let bookie = add_bookie(&mut cluster, &["--dir", "a", "--dir", "b"]);
    let input = |n: u64| lines(n * 1000..n * 1000 + 100);
    let ledgers: Vec<_> =
        (0..LEDGERS).map(|n| write_single_copy(&cluster, &[], input(n))).collect();
    let open: Vec<_> =
        (0..LEDGERS).map(|n| write_single_copy(&cluster, &["--leave-open"], input(n))).collect();

    restart(&mut cluster, bookie, &["--dir", "b", "--dir", "a"]);
    for (ledger, n) in ledgers.iter().zip(0..) {
        assert!(cluster.cli.read(ledger) == input(n), "the content differs");
    }

    restart(&mut cluster, bookie, &["--dir", "a"]);
    assert_unhealthy(&cluster, "is not in `dir`");
    // Reads and recoveries that need the missing directory are repeated until their deadlines.
    let cli = cluster.cli.with_deadlines(&[("quorum", "5s"), ("recovery", "5s")]);
    let start_read = |ledger: &String| cli.start(&["ledger", "read", ledger]);
    let reads: Vec<_> = ledgers.iter().map(start_read).collect();
    let mut missing = 0;
    for ((ledger, read), n) in ledgers.iter().zip(reads).zip(0..) {
        let mut read = Some(read);
        // On a busy machine, a read may reach its deadline without an answer.
        wait_until("the bookie answers", || {
            let outcome = read.take().unwrap_or_else(|| start_read(ledger)).wait();
            if outcome.status == Some(0) {
                assert!(outcome.expect_success() == input(n), "the content differs");
                return true;
            }
            let is_missing = outcome.expect_failure(1).contains("unavailable directory");
            missing += u64::from(is_missing);
            is_missing
        });
    }
    assert!(missing > 0 && missing < LEDGERS, "{missing} ledgers missing");
    // The bookie is registered, but not for new ledgers.
    cluster.cli.run(&[&["ledger", "write"], SINGLE_COPY].concat()).expect_failure(1);
    let other = add_bookie(&mut cluster, &["--dir", "other"]);
    for _ in 0..LEDGERS {
        let ledger = write_single_copy(&cluster, &[], lines(0..10));
        assert_eq!(cluster.ensemble(&ledger), [other]);
    }
    // Recovery must not take a ledger in the missing directory for an empty one.
    let recoveries = open.iter().map(|ledger| cli.start_recovery(ledger));
    for outcome in recoveries.collect::<Vec<_>>().into_iter().map(Process::wait) {
        if outcome.status == Some(0) {
            assert_eq!(last_entry(outcome), 99);
        }
    }

    // The bookie starts before the second disk is mounted.
    let [mount_point, disk] = ["b", "disk"].map(|name| cluster.home().join(name));
    fs::rename(&mount_point, &disk).unwrap();
    restart(&mut cluster, bookie, &["--dir", "a", "--dir", "b"]);
    assert_unhealthy(&cluster, "cannot use directory b: the directory is empty");
    fs::remove_dir_all(&mount_point).unwrap();
    fs::rename(&disk, &mount_point).unwrap();
    cluster.cli.run(&["status", "--wait", "2m"]).expect_success();
    for (ledger, n) in ledgers.iter().zip(0..) {
        assert!(cluster.cli.read(ledger) == input(n), "the content differs");
    }
    for (ledger, n) in open.iter().zip(0..) {
        assert_eq!(cluster.cli.recover(ledger), 99);
        assert!(cluster.cli.read(ledger) == input(n), "the content differs");
    }
    let is_chosen =
        || cluster.ensemble(&write_single_copy(&cluster, &[], lines(0..10))) == [bookie];
    wait_until("the bookie takes new ledgers", is_chosen);
}

#[test]
fn directories_of_different_bookies_are_rejected() {
    let mut cluster = Cluster::start(0);
    let first = add_bookie(&mut cluster, &["--dir", "a", "--dir", "b"]);
    let second = add_bookie(&mut cluster, &["--dir", "c"]);
    // The empty directory does not become a new bookie.
    let error = start_error(&cluster, &["--dir", "d", "--dir", "b"]);
    assert!(error.contains("in use"), "{error}");
    cluster.bookies[first].kill();
    cluster.bookies[second].kill();
    let error = start_error(&cluster, &["--dir", "a", "--dir", "c"]);
    assert!(error.contains("belongs to bookie"), "{error}");
    let error = start_error(&cluster, &["--dir", "a", "--dir", "./a"]);
    assert!(error.contains("twice"), "{error}");
    fs::create_dir(cluster.home().join("photos")).unwrap();
    fs::write(cluster.home().join("photos/1.jpg"), "").unwrap();
    let error = start_error(&cluster, &["--dir", "a", "--dir", "b", "--dir", "photos"]);
    assert!(error.contains("1.jpg"), "{error}");
    restart(&mut cluster, first, &["--dir", "a", "--dir", "b", "--dir", "new"]);
    restart(&mut cluster, second, &["--dir", "c"]);
    let ledger = write_single_copy(&cluster, &[], lines(0..100));
    assert!(cluster.cli.read(&ledger) == lines(0..100));
}

#[test]
fn a_bookie_with_little_free_space_gets_no_new_ledgers() {
    let mut cluster = Cluster::start(0);
    let low = add_bookie(&mut cluster, &["--dir", "a", "--min-free", "0"]);
    let ledger = write_single_copy(&cluster, &[], lines(0..100));
    let other = add_bookie(&mut cluster, &["--dir", "b", "--min-free", "0"]);
    restart(&mut cluster, low, &["--dir", "a", "--min-free", "100%"]);
    assert_unhealthy(&cluster, "the disk of a is nearly full: delete ledgers, or trim logs");
    assert!(cluster.cli.read(&ledger) == lines(0..100));
    for _ in 0..LEDGERS {
        let ledger = write_single_copy(&cluster, &[], lines(0..100));
        assert_eq!(cluster.ensemble(&ledger), [other]);
    }
    restart(&mut cluster, low, &["--dir", "a", "--min-free", "0"]);
    let is_chosen = || cluster.ensemble(&write_single_copy(&cluster, &[], lines(0..10))) == [low];
    wait_until("the bookie takes new ledgers", is_chosen);
}

#[test]
fn a_ledger_is_recovered_on_a_full_disk_that_has_its_entries() {
    let mut cluster = Cluster::start(0);
    let bookie = add_bookie(&mut cluster, &["--dir", "a", "--min-free", "0"]);
    let mut writer = cluster.cli.writer(SINGLE_COPY);
    let ledger = writer.ledger.clone();
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    writer.kill();
    // The bookie forgets that the last entry was confirmed, so the recovery writes it back.
    restart(&mut cluster, bookie, &["--dir", "a", "--min-free", "1000TiB"]);
    assert_eq!(cluster.cli.recover(&ledger), 99);
}

#[test]
fn a_bookie_whose_directory_was_removed_rejects_writes() {
    let mut cluster = Cluster::start(0);
    let removed = add_bookie(&mut cluster, &["--dir", "a"]);
    let ledger = write_single_copy(&cluster, &[], lines(0..100));
    let other = add_bookie(&mut cluster, &["--dir", "b"]);
    fs::remove_dir_all(cluster.home().join("a")).unwrap();
    // The bookie must not use a new directory of the same name.
    fs::create_dir(cluster.home().join("a")).unwrap();
    wait_until("the removal is logged", || log(&cluster, removed).contains("removed or replaced"));
    wait_until("the status fails", || cluster.cli.run(&["status"]).status == Some(1));
    assert_unhealthy(&cluster, "the data directory a is not writable");
    for _ in 0..LEDGERS {
        let ledger = write_single_copy(&cluster, &[], lines(0..100));
        assert_eq!(cluster.ensemble(&ledger), [other]);
    }
    assert!(cluster.cli.read(&ledger) == lines(0..100), "the open files are still served");
}

#[test]
fn unknown_files_in_a_directory_are_ignored() {
    let mut cluster = Cluster::start(0);
    let dir = cluster.home().join("a");
    fs::create_dir_all(dir.join("lost+found")).unwrap();
    let bookie = add_bookie(&mut cluster, &["--dir", "a"]);
    let ledger = write_single_copy(&cluster, &[], lines(0..100));
    let foreign = ["log-old", "log-0000000000000001~", "spare-key", ".DS_Store"];
    for name in foreign {
        fs::write(dir.join(name), name).unwrap();
    }
    restart(&mut cluster, bookie, &["--dir", "a"]);
    wait_until("the unknown files are logged", || {
        log(&cluster, bookie).contains("unknown file ignored")
    });
    assert!(cluster.cli.read(&ledger) == lines(0..100), "the content differs");
    for name in foreign {
        assert_eq!(fs::read(dir.join(name)).unwrap(), name.as_bytes());
    }
}
