//! A cluster of exactly three bookies continues with two of them.

use std::ops::Range;

use futures::TryStreamExt;
use inkfast::{Client, LogOptions, LogWriter};

use crate::harness::{Cluster, Library, lines, wait_until};

/// Small, so that the log is rolled many times.
const SEGMENT_BYTES: u64 = 1000;

#[test]
#[ignore = "slow"]
fn a_log_is_taken_over_and_rolled_without_one_of_three_bookies() {
    let mut cluster = Cluster::start(3);
    let library = Library::new(cluster.home().join("certs"), vec![cluster.metastore.address]);
    let client = library.client();
    let first = library.run(take_over(&client));
    library.run(append(&first, 0..100));

    cluster.bookies[0].kill();
    wait_until_down(&cluster, 0);
    let second = library.run(take_over(&client));
    library.run(append(&second, 100..1000));
    let segments = library.run(client.log("orders").info()).unwrap().segments;
    assert!(segments > 2, "{segments} segments");
    assert_eq!(library.run(read(&client)), records(0..1000));

    // The bookie gets what it has missed, and the writer takes it back.
    let mut missed = library.ledgers().split_off(1);
    missed.pop();
    cluster.bookies[0].restart();
    library.run(append(&second, 1000..1100));
    library.run(second.close()).unwrap();
    for ledger in missed {
        let restored = format!("missing entries re-replicated ledger={ledger} ");
        cluster.bookies[0].process().wait_for_log(&restored);
    }
    for (lost, bookie) in cluster.bookies.iter_mut().enumerate() {
        bookie.kill();
        assert_eq!(library.run(read(&library.client())), records(0..1100), "without {lost}");
        bookie.restart();
    }
}

/// Repairs recover the ledgers of a lost bookie whose writer has died, and must not take this writer for
/// dead: it lives, and has only not appended yet.
#[test]
#[ignore = "slow"]
fn a_writer_that_has_not_appended_yet_is_not_fenced_by_repairs() {
    let mut cluster = Cluster::start_with_short_leases(3);
    cluster.cli.run(&["bookie", "repairs", "--delay", "1s"]).expect_success();
    let abandon = || cluster.cli.write(&["--leave-open"], lines(0..10));
    let before = abandon();
    let mut complete = cluster.cli.writer(&[]);
    let between = abandon();
    cluster.bookies[0].kill();
    wait_until_down(&cluster, 0);
    let mut incomplete = cluster.cli.writer(&[]);
    let after = cluster.cli.write(&["--leave-open"], lines(0..10));
    for abandoned in [before, between, after] {
        wait_until("the repairs have closed the abandoned ledger", || {
            cluster.cli.show(&abandoned).contains("closed")
        });
    }
    for writer in [&mut complete, &mut incomplete] {
        writer.send(lines(0..10));
        writer.wait_confirmed(9);
    }
}

#[test]
#[ignore = "slow"]
fn the_drain_of_a_killed_bookie_waits_for_a_spare_although_its_lease_lasts() {
    let mut cluster = Cluster::start(2);
    let last = cluster.add_bookie_with(&["--lease", "5m"]);
    cluster.cli.write(&[], lines(0..10));
    let address = cluster.bookies[last].address.to_string();
    cluster.bookies[last].kill();
    let mut drain = cluster.cli.start(&["bookie", "drain", &address, "--force"]);
    drain.wait_for_log("the drain begins only then");
    cluster.cli.write(&[], lines(0..10));
}

async fn take_over(client: &Client) -> LogWriter {
    let options = LogOptions::default().with_segment_bytes(SEGMENT_BYTES);
    client.log("orders").with_options(options).take_over().await.unwrap()
}

async fn append(writer: &LogWriter, numbers: Range<u64>) {
    for number in numbers {
        let position = writer.append(number.to_string()).await.unwrap().await.unwrap();
        assert_eq!(position, number);
    }
}

async fn read(client: &Client) -> Vec<String> {
    let records = client.log("orders").read(..);
    let text = records.map_ok(|record| String::from_utf8(record.bytes.to_vec()).unwrap());
    text.try_collect().await.unwrap()
}

fn records(numbers: Range<u64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

/// Waits until the metastore no longer lists a killed bookie among those that run.
fn wait_until_down(cluster: &Cluster, bookie: usize) {
    let id = cluster.bookies[bookie].id.clone().unwrap();
    wait_until("the registration has expired", || {
        let shown = cluster.cli.run(&["bookie", "show", &id]).expect_success();
        String::from_utf8(shown).unwrap().contains(", down")
    });
}
