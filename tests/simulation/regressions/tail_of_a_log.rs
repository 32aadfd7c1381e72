//! A client follows a log, and loses its watch or falls far behind.

use std::ops::Range;
use std::time::Duration;

use inkfast::{LogWriter, Records, Replication};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::elapsed;

const BOOKIES: [usize; 3] = [1, 2, 3];
const RECORD_BYTES: usize = 64 << 10;
/// These records have 24 MiB, of which a bookie pushes the first 4 MiB.
const BACKLOG_RECORDS: u64 = 384;

#[test]
fn a_tail_continues_after_a_restart_of_the_metastore() {
    simulate(
        "regressions::tail_of_a_log::a_tail_continues_after_a_restart_of_the_metastore",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(3);
            write(&mut scenario, writer, "first");
            let log = scenario.client(reader).log("orders");
            let tail = scenario.begin(reader, async move {
                let mut records = log.tail(0);
                let mut contents = Vec::new();
                while contents.len() < 2 {
                    contents.push(records.next().await.unwrap().unwrap().bytes);
                }
                contents
            });
            scenario.run_for(2);

            // The metastore forgets the changes that the tail has missed.
            scenario.cut(reader, METASTORE, true);
            let _ = scenario.create::<3>(writer, Replication::DEFAULT);
            scenario.cluster.stop(METASTORE);
            scenario.run_for(2);
            scenario.cluster.start(METASTORE);
            scenario.run_for(2);
            scenario.cut(reader, METASTORE, false);
            scenario.run_for(10);
            write(&mut scenario, writer, "second");
            assert_eq!(scenario.finish(tail), ["first", "second"]);
        },
    );
}

/// Takes the log over, appends a record and closes the log.
fn write(scenario: &mut Scenario, client: usize, record: &'static str) {
    let log = scenario.client(client).log("orders");
    let written = scenario.begin(client, async move {
        let writer = log.take_over().await.unwrap();
        writer.append(record).await.unwrap().await.unwrap();
        writer.close().await.unwrap();
        // Its ledger is closed before the next step.
        tokio::time::sleep(Duration::from_millis(1)).await;
    });
    scenario.finish(written);
}

/// Writes a backlog to a segment that stays open. Returns the client's machine and its writer.
fn start_with_backlog() -> (Scenario, usize, LogWriter) {
    let (mut scenario, [machine]) = Scenario::start(3);
    let log = scenario.client(machine).log("orders");
    let writer = scenario.finish(scenario.begin(machine, async move {
        let writer = log.take_over().await.unwrap();
        for _ in 0..BACKLOG_RECORDS {
            writer.append(vec![7; RECORD_BYTES]).await.unwrap().await.unwrap();
        }
        writer
    }));
    scenario.run_for(2);
    (scenario, machine, writer)
}

/// Takes the next records from a tail, which must have these positions.
async fn take(mut tail: Records, positions: Range<u64>) -> Records {
    for position in positions {
        assert_eq!(tail.next().await.unwrap().unwrap().position, position);
    }
    tail
}

#[test]
fn a_late_tail_reads_from_all_replicas() {
    simulate("regressions::tail_of_a_log::a_late_tail_reads_from_all_replicas", || {
        let (mut scenario, machine, writer) = start_with_backlog();
        let log = scenario.client(machine).log("orders");
        scenario.finish(scenario.begin(machine, take(log.tail(0), 0..BACKLOG_RECORDS)));

        let sent = scenario.as_admin(machine, async |admin| {
            let segment = admin.log("orders").segments().await.unwrap().remove(0);
            let mut sent = Vec::new();
            for bookie in segment.metadata.unwrap().bookies() {
                sent.push(admin.bookie_load(bookie).await.unwrap().read_bytes);
            }
            sent
        });
        let backlog_bytes = BACKLOG_RECORDS * RECORD_BYTES as u64;
        println!("the bookies sent {sent:?} for {backlog_bytes} bytes");
        assert!(sent.iter().all(|bytes| *bytes > backlog_bytes / 5));
        assert!(sent.iter().sum::<u64>() < backlog_bytes * 101 / 100, "records were sent twice");

        // Another tail waits for the bookie that pushes only before its range read, and not again after it.
        let pusher = BOOKIES.into_iter().max_by_key(|bookie| scenario.cluster.sent_bytes(*bookie));
        scenario.cut(machine, pusher.unwrap(), true);
        let delay = scenario.finish(scenario.begin(machine, async move {
            let tail = take(log.tail(0), 0..BACKLOG_RECORDS).await;
            let since = elapsed();
            writer.append("new").await.unwrap().await.unwrap();
            take(tail, BACKLOG_RECORDS..BACKLOG_RECORDS + 1).await;
            elapsed() - since
        }));
        assert!(delay < Duration::from_millis(500), "{delay:?}");
    });
}

#[test]
fn a_late_tail_waits_while_all_servers_are_unreachable() {
    let test = "regressions::tail_of_a_log::a_late_tail_waits_while_all_servers_are_unreachable";
    simulate(test, || {
        let (mut scenario, machine, _writer) = start_with_backlog();
        let log = scenario.client(machine).log("orders");
        // The tail stops in the middle of its range read.
        let tail = scenario.finish(scenario.begin(machine, take(log.tail(0), 0..100)));
        for server in METASTORE..=BOOKIES[2] {
            scenario.cut(machine, server, true);
        }
        let rest = scenario.begin(machine, take(tail, 100..BACKLOG_RECORDS));
        scenario.run_for(120);
        assert!(!rest.is_finished());
        // The metastore stays unreachable. If it were back before the bookies, the record would count as unreadable.
        for bookie in BOOKIES {
            scenario.cut(machine, bookie, false);
        }
        scenario.finish(rest);
    });
}
