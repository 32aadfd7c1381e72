//! Repair: the copies of a bookie that never comes back.

use std::fs;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use inkfast::ledger::{CreateOptions, EntryId, LedgerId};
use inkfast::{Client, Error, Replication};
use serde_json::Value;

use crate::harness::{
    Cluster, LedgerLoad, Library, UNSTRIPED, assert_keeps_confirmed, is_long_run, last_entry,
    lines, run_server, wait_until,
};

/// Three bookies of seven are lost, so four are left.
const STRIPED_OVER_FOUR: &[&str] = &["--ensemble", "4", "--write-quorum", "3", "--ack-quorum", "2"];

#[test]
#[ignore = "slow"]
fn the_ledgers_of_a_lost_bookie_are_repaired() {
    let mut cluster = start_to_lose(3, 7);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s"]).expect_success();
    let mut ledgers: Vec<(String, Vec<u8>)> = (0..30)
        .map(|number| {
            let replication = if number % 2 == 0 { UNSTRIPED } else { STRIPED_OVER_FOUR };
            let content = lines(0..100 * number);
            (cluster.cli.write(replication, content.clone()), content)
        })
        .collect();
    let mut load = LedgerLoad::start(&cluster.cli, STRIPED_OVER_FOUR);
    load.append_and_wait(1000);
    let mut abandoned = cluster.cli.writer(STRIPED_OVER_FOUR);
    abandoned.send(lines(0..500));
    abandoned.wait_confirmed(499);
    let abandoned_ledger = abandoned.ledger.clone();
    let abandoned_end = abandoned.kill();

    // One after the other: without repairs, some entries would have lost all of their copies.
    for lost in [0, 1, 2] {
        cluster.bookies[lost].kill();
        load.append_and_wait(1000);
        let id = cluster.bookies[lost].id.clone().unwrap();
        // Nothing names the bookie any more once it is gone from the status.
        wait_until("the ledgers are repaired", || !is_listed(&cluster, &id));
    }
    load.append_and_wait(1000);
    ledgers.push(load.close());
    for (ledger, content) in &ledgers {
        assert!(cluster.cli.read(ledger) == *content, "ledger {ledger}: wrong bytes");
    }
    let end = cluster.cli.recover(&abandoned_ledger);
    assert_keeps_confirmed(&cluster.cli.read(&abandoned_ledger), abandoned_end, end);

    cluster.restart_killed();
    cluster.bookies[0].process().wait_for_log("removed replicas that were moved");
    for (ledger, content) in &ledgers {
        assert!(cluster.cli.read(ledger) == *content, "ledger {ledger}: wrong bytes");
    }
}

/// Meanwhile ledgers are written, deleted and abandoned.
#[test]
#[ignore = "slow"]
fn many_ledgers_are_repaired_though_a_second_bookie_is_lost() {
    let count = if is_long_run() { 2000 } else { 400 };
    let mut cluster = start_to_lose(2, 5);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s"]).expect_success();
    let library = Library::new(cluster.home().join("certs"), vec![cluster.metastore.address]);
    let client = library.client();
    let write = |number: usize| write_numbered(client.clone(), number);
    let write_all = |numbers: Range<usize>| {
        library.run(stream::iter(numbers).map(write).buffer_unordered(64).collect::<Vec<_>>())
    };
    let mut ledgers = write_all(0..count);
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.append_and_wait(1000);
    // An entry that only the two lost bookies had could not be repaired.
    wait_until("all replicas are complete", || cluster.cli.run(&["status"]).status == Some(0));
    cluster.bookies[0].kill();
    for bookie in &mut cluster.bookies[1..] {
        bookie.process().wait_for_log("repairs planned");
    }
    cluster.bookies[1].kill();
    let deleted: Vec<_> = ledgers.drain(..100).collect();
    for (ledger, _) in &deleted {
        library.run(client.delete_ledger(*ledger)).unwrap();
    }
    ledgers.extend(write_all(count..count + 100));
    load.append_and_wait(1000);

    let lost = [0, 1].map(|lost| cluster.bookies[lost].id.clone().unwrap());
    // The timeout applies to each ledger, so the speed of the repairs does not matter.
    for (ledger, _) in &ledgers {
        wait_until("the ledger is repaired", || {
            library.run(client.ledger_metadata(*ledger)).is_ok_and(|metadata| {
                metadata.bookies().iter().all(|bookie| !lost.contains(&bookie.to_string()))
            })
        });
    }
    for id in &lost {
        wait_until("the ledgers are repaired", || !is_listed(&cluster, id));
    }
    let read = |(ledger, number): (LedgerId, usize)| {
        let client = client.clone();
        async move {
            let reader = client.recover_ledger(ledger).await.unwrap();
            let entries = reader.read(EntryId::FIRST..=EntryId::new(2));
            let entries: Vec<_> = entries.try_collect().await.unwrap();
            for (entry, found) in entries.iter().enumerate() {
                assert_eq!(found.payload(), format!("entry {entry} of {number}"));
            }
        }
    };
    library.run(stream::iter(ledgers).map(read).buffer_unordered(64).count());
    for (ledger, _) in deleted {
        let found = library.run(client.ledger_metadata(ledger));
        assert!(matches!(found, Err(Error::LedgerDeleted(_))), "{found:?}");
    }
    let (ledger, content) = load.close();
    assert!(cluster.cli.read(&ledger) == content, "ledger {ledger}: wrong bytes");
}

/// Starts a cluster in which only the first bookies, which the test kills, have short leases. On a busy machine, the
/// others would lose such leases too.
fn start_to_lose(lost: usize, bookies: usize) -> Cluster {
    let mut cluster = Cluster::start(0);
    for bookie in 0..bookies {
        let flags: &[&str] = if bookie < lost { &["--lease", "3s"] } else { &[] };
        cluster.add_bookie_with(flags);
    }
    cluster
}

/// Writes a ledger whose three entries contain a number. Returns the ledger and the number.
async fn write_numbered(client: Client, number: usize) -> (LedgerId, usize) {
    // Every tenth one is left without its writer. With two bookies lost, only entries that all three
    // have acknowledged can be recovered.
    let is_abandoned = number.is_multiple_of(10);
    let acks = if is_abandoned { 3 } else { 2 };
    let replication = Replication::new(3, 3, acks).unwrap();
    let options = CreateOptions::default().with_replication(replication);
    let writer = client.create_ledger(options).await.unwrap();
    let ledger = writer.id();
    for entry in 0..3 {
        writer.append(format!("entry {entry} of {number}")).await.unwrap().await.unwrap();
    }
    if !is_abandoned {
        writer.close().await.unwrap();
    }
    (ledger, number)
}

/// Entry N is on places N and N+1 of three. Two bookies are lost, and so is every third entry.
#[test]
fn a_ledger_without_enough_copies_can_be_closed_by_force() {
    let mut cluster = Cluster::start_with_short_leases(3);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s"]).expect_success();
    let two_copies = ["--ensemble", "3", "--write-quorum", "2", "--ack-quorum", "2"];
    let args = [&["--leave-open"], &two_copies[..]].concat();
    let ledger = cluster.cli.write(&args, lines(0..100));
    let ensemble = cluster.ensemble(&ledger);
    ensemble[..2].iter().for_each(|lost| cluster.bookies[*lost].kill());

    // The lost bookies are asked until the deadlines.
    let cli = cluster.cli.with_deadlines(&[("quorum", "5s"), ("recovery", "5s")]);
    let recover = ["ledger", "recover", &ledger, "--accept-loss", "--yes", "-o", "json"];
    let forced = cli.run(&recover);
    assert!(forced.stderr.starts_with("trying an ordinary recovery"), "{forced}");
    assert_eq!(last_entry(forced), 98, "the last one on the third bookie");
    let shown = cluster.cli.show(&ledger);
    assert!(shown.contains("force-closed by admin; entries may be lost"), "{shown}");
    let read = |entry| cli.run(&["ledger", "read", &ledger, "--from", entry, "--to", entry]);
    assert_eq!(read("98").expect_success(), lines(98..99));
    let lost = read("96").expect_failure(1);
    assert!(lost.contains("entry 96 cannot be read"), "{lost}");

    // What is left gets its copies again.
    cluster.add_bookie();
    cluster.add_bookie();
    wait_until("the ledger is repaired", || cluster.cli.run(&["status"]).status == Some(0));
    cluster.bookies[ensemble[2]].kill();
    let read = ["ledger", "read", &ledger, "--from", "98", "--to", "98"];
    assert_eq!(cluster.cli.run(&read).expect_success(), lines(98..99));
}

#[test]
fn a_destroyed_bookie_with_the_only_replica_can_be_given_up() {
    let mut cluster = Cluster::start_with_short_leases(2);
    let alone = ["--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
    let ledger = cluster.cli.write(&alone, lines(0..100));
    let holder = cluster.ensemble(&ledger)[0];
    let striped = ["--ensemble", "2", "--write-quorum", "1", "--ack-quorum", "1", "--leave-open"];
    let open = cluster.cli.write(&striped, lines(0..100));
    let id = cluster.bookies[holder].id.clone().unwrap();
    let give_up = ["bookie", "decommission", &id, "--accept-loss", "--yes"];
    assert!(cluster.cli.run(&give_up).expect_failure(1).contains("is running"));
    cluster.bookies[holder].kill();
    let recover = ["ledger", "recover", &ledger, "--accept-loss", "--yes"];
    let awaited = cluster.cli.run(&recover);
    assert!(awaited.status == Some(0) && awaited.stderr.contains("are not given up"), "{awaited}");

    wait_until("the bookie is given up", || cluster.cli.run(&give_up).status == Some(0));
    let status = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(status.contains(&format!("entries 0 to 99 of ledger {ledger}")), "{status}");
    let shown = cluster.cli.run(&recover[..4]);
    assert!(shown.status == Some(1) && shown.stderr.contains("entries 0 to 99"), "{shown}");
    assert!(shown.stderr.contains("pass --yes") && !shown.stderr.contains("ordinary"), "{shown}");
    assert!(!cluster.cli.show(&ledger).contains("100 of the entries"));
    cluster.cli.run(&recover).expect_success();
    assert!(cluster.cli.show(&ledger).contains("100 of the entries 0 to 99"));

    // The open ledger has lost one of its stripes.
    let cli = cluster.cli.with_deadlines(&[("quorum", "5s"), ("recovery", "5s")]);
    wait_until("the open ledger is closed by force", || {
        cli.run(&["ledger", "recover", "--lost", "--accept-loss", "--yes"]).expect_success();
        cli.show(&open).contains("force-closed")
    });
    cli.run(&["ledger", "delete", &open, "--yes"]).expect_success();
    cluster.cli.run(&["bookie", "decommission", &id]).expect_success();
}

#[test]
fn one_list_has_the_lost_ledgers_and_one_command_accepts_their_loss() {
    let mut cluster = Cluster::start_with_short_leases(1);
    let alone = ["--ensemble", "1", "--write-quorum", "1", "--ack-quorum", "1"];
    let write = |cluster: &Cluster, more: &[&str]| {
        cluster.cli.write(&[&alone, more].concat(), lines(0..100))
    };
    let closed = write(&cluster, &["--metadata", "topic=orders"]);
    let open = write(&cluster, &["--leave-open"]);
    let cli = cluster.cli.with_deadlines(&[("quorum", "5s"), ("recovery", "5s")]);
    let run = |line: &str| cli.run(&Vec::from_iter(line.split(' ')));
    let lost = || {
        let list = run("ledger list --state lost --column topic").expect_success();
        let cells = |row: &str| {
            let mut cells = row.split_whitespace();
            format!("{} {}", cells.next().unwrap(), cells.last().unwrap())
        };
        Vec::from_iter(String::from_utf8(list).unwrap().lines().skip(1).map(cells))
    };

    cluster.bookies[0].kill();
    assert_eq!(lost(), [""; 0], "an outage is no loss");
    fs::remove_dir_all(cluster.bookie_dir(0)).unwrap();
    let id = cluster.bookies[0].id.clone().unwrap();
    let shown = || String::from_utf8(run(&format!("bookie show {id}")).expect_success()).unwrap();
    wait_until("the registration has expired", || shown().contains(", down"));
    cluster.bookies[0].restart_with(&["--rejoin-empty", &id]);
    let intact = write(&cluster, &["--leave-open"]);
    let expected = [format!("{closed} orders"), format!("{open} -")];
    wait_until("both ledgers are listed", || lost() == expected);

    let accept = "ledger recover --lost --accept-loss";
    let preview = String::from_utf8(run(&format!("{accept} --dry-run")).expect_success()).unwrap();
    assert!(preview.contains("entries 0 to 99") && preview.contains("of 2 ledgers"), "{preview}");
    assert!(run(accept).expect_failure(1).contains("pass --yes"));
    assert_eq!(lost(), expected);
    run(&format!("{accept} --yes")).expect_success();
    assert_eq!(lost(), [""; 0]);
    assert!(cluster.cli.show(&open).contains("force-closed"));
    assert_eq!(cluster.cli.recover(&intact), 99);
    run("status --wait 2m").expect_success();
}

#[test]
fn a_bookie_can_rejoin_with_an_empty_directory() {
    let mut cluster = Cluster::start_with_short_leases(3);
    let content = lines(0..1000);
    let closed = cluster.cli.write(UNSTRIPED, content.clone());
    let open = cluster.cli.write(&["--leave-open"], content.clone());
    let id = cluster.bookies[0].id.clone().unwrap();
    let metastore = cluster.metastore.address.to_string();
    let start = |id: &str| {
        let args = ["bookie", "--dir", "new", "--metastore", &metastore, "--certs", "certs"];
        let args = [&args[..], &["--rejoin-empty", id]].concat();
        run_server(cluster.home(), &args, "127.0.0.1:0").wait().expect_failure(1)
    };
    let refused = start(&id);
    assert!(refused.contains("is still registered at"), "{refused}");
    let refused = start("00000000-0000-0000-0000-000000000001");
    assert!(refused.contains("no bookie has this id"), "{refused}");

    cluster.bookies[0].kill();
    fs::remove_dir_all(cluster.bookie_dir(0)).unwrap();
    let show = ["bookie", "show", &id];
    let shown = || String::from_utf8(cluster.cli.run(&show).expect_success()).unwrap();
    wait_until("the registration has expired", || shown().contains(", down"));
    cluster.bookies[0].restart_with(&["--rejoin-empty", &id]);
    assert_eq!(cluster.bookies[0].id.as_ref(), Some(&id));
    // It does not call the entries of the open ledger absent.
    cluster.bookies[1].kill();
    let recovery = cluster.cli.start_recovery(&open);
    cluster.bookies[1].restart();
    assert_eq!(last_entry(recovery.wait()), 999);

    let refilled = format!("missing entries re-replicated ledger={closed} ");
    cluster.bookies[0].process().wait_for_log(&refilled);
    let log = cluster.bookies[0].process().log();
    let is_own = |line: &str| line.contains("replica unreadable") && line.contains(&id);
    assert!(!log.lines().any(is_own), "it warns of its own answers: {log}");
    cluster.bookies[1].kill();
    cluster.bookies[2].kill();
    assert!(cluster.cli.read(&closed) == content, "the bookie lacks entries");
}

#[test]
fn operators_see_and_steer_bookies() {
    let cluster = Cluster::start(3);
    let closed = cluster.cli.write(&[], lines(0..10));
    let open = cluster.cli.write(&["--leave-open"], lines(0..10));
    wait_until("all replicas are complete", || cluster.cli.run(&["status"]).status == Some(0));
    let ids: Vec<&str> =
        cluster.bookies.iter().map(|bookie| bookie.id.as_deref().unwrap()).collect();
    let impact = |ids: &[&str], status| {
        let args = [&["bookie", "check-impact", "-o", "json"], ids].concat();
        let outcome = cluster.cli.run(&args);
        assert_eq!(outcome.status, Some(status));
        let impact: Value = serde_json::from_slice(&outcome.stdout).unwrap();
        ["unreadable", "unrecoverable", "under_replicated"].map(|it| impact[it]["count"].clone())
    };
    assert_eq!(impact(&ids[..1], 0), [0, 0, 2]);
    assert_eq!(impact(&ids[..2], 1), [0, 1, 1]);
    assert_eq!(impact(&ids, 1), [2, 0, 0]);

    let list = |state| {
        let listed = cluster.cli.run(&["ledger", "list", "-o", "json", "--state", state]);
        let listed: Vec<Value> = serde_json::from_slice(&listed.expect_success()).unwrap();
        listed.iter().map(|ledger| ledger["ledger"].to_string()).collect::<Vec<_>>()
    };
    assert_eq!(list("open"), [open.as_str()]);
    assert_eq!(list("under-replicated"), [""; 0]);
    cluster.cli.run(&["ledger", "delete", &closed, "--yes"]).expect_success();
    cluster.cli.run(&["ledger", "show", &closed]).expect_failure(1);

    let address = cluster.bookies[0].address.to_string();
    cluster.cli.run(&["bookie", "read-only", &address, "on", "--force"]).expect_success();
    wait_until("a new ledger is refused, with the reason", || {
        let outcome = cluster.cli.run(&["ledger", "write"]);
        outcome.status != Some(0) && {
            let error = outcome.expect_failure(1);
            cluster.bookies[0].assert_named_in(&error);
            error.contains("an operator has made it read-only")
        }
    });
    let problems = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(problems.contains("new logs cannot be created"), "{problems}");
    let printed = cluster.cli.run(&["status", "-o", "json"]).stdout;
    let status: Value = serde_json::from_slice(&printed).unwrap();
    let findings = status["findings"].as_array().unwrap();
    let finding = findings.iter().find(|it| it["code"] == "needed_bookie_withdrawn").unwrap();
    assert_eq!(finding["severity"], "unhealthy");
    assert!(status["problems"].as_array().unwrap().contains(&finding["text"]), "{status}");
    cluster.cli.run(&["bookie", "read-only", &address, "off"]).expect_success();
    wait_until("the bookie takes ledgers", || {
        cluster.cli.run(&["ledger", "write"]).status == Some(0)
    });
}

/// Returns whether the status of the cluster lists a bookie.
fn is_listed(cluster: &Cluster, id: &str) -> bool {
    let outcome = cluster.cli.run(&["status", "-o", "json"]);
    let status: Value =
        serde_json::from_slice(&outcome.stdout).unwrap_or_else(|_| panic!("{outcome}"));
    status["bookies"].as_array().unwrap().iter().any(|bookie| bookie["id"] == id)
}

#[test]
fn a_drained_bookie_can_be_removed() {
    let mut cluster = Cluster::start_with_short_leases(4);
    let content = lines(0..1000);
    let ledgers: Vec<String> =
        (0..8).map(|_| cluster.cli.write(UNSTRIPED, content.clone())).collect();
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    load.append_and_wait(1000);
    let drained = cluster.ensemble(load.ledger())[0];
    let id = cluster.bookies[drained].id.clone().unwrap();
    let address = cluster.bookies[drained].address.to_string();

    let drain = cluster.cli.start(&["bookie", "drain", &address]);
    // The writer replaces the bookie when that refuses its entries.
    wait_until("the writer has left the bookie", || {
        load.append_and_wait(10);
        !cluster.ensemble(load.ledger()).contains(&drained)
    });
    drain.wait().expect_success();
    let decommission = ["bookie", "decommission", &id];
    let refused = cluster.cli.run(&decommission).expect_failure(1);
    assert!(refused.contains("stop it"), "{refused}");
    cluster.bookies[drained].kill();
    wait_until("the registration has expired", || cluster.cli.run(&decommission).status == Some(0));
    assert!(!is_listed(&cluster, &id));
    for ledger in &ledgers {
        assert!(cluster.cli.read(ledger) == content, "ledger {ledger}: wrong bytes");
    }
    let (ledger, content) = load.close();
    assert!(cluster.cli.read(&ledger) == content, "ledger {ledger}: wrong bytes");
}
