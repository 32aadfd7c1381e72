//! Reads of a few entries, and what a client learns from them.

use std::ops::Range;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::ledger::{CreateOptions, Entry, EntryId, LedgerReader};
use inkfast::{Error, Items, Replication};
use inkfast_catalog::access::ALL_CLIENTS;
use inkfast_control::planner::Planner;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::placement;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::elapsed;

const ENTRIES: u64 = 300;

fn payload(id: u64) -> Vec<u8> {
    format!("{id:100}").into_bytes()
}

fn ids(ids: Range<u64>) -> Range<EntryId> {
    EntryId::new(ids.start)..EntryId::new(ids.end)
}

async fn check(entries: Items<Entry>, expected: Range<u64>) -> Result<(), Error> {
    let payloads: Vec<_> = entries.map_ok(|entry| entry.payload()).try_collect().await?;
    assert_eq!(payloads, Vec::from_iter(expected.map(payload)));
    Ok(())
}

async fn read(reader: &LedgerReader, range: Range<u64>) -> Result<(), Error> {
    check(reader.read(ids(range.clone())), range).await
}

/// Writes a ledger in runs of several lengths, and opens it. After the restart, the entries are only on the disks.
fn closed_ledger(
    scenario: &mut Scenario,
    machine: usize,
    replication: Replication,
) -> LedgerReader {
    let client = scenario.client(machine);
    let reader = scenario.finish(scenario.begin(machine, async move {
        let options = CreateOptions::default().with_replication(replication);
        let writer = client.create_ledger(options).await.unwrap();
        for id in 0..ENTRIES {
            let append = writer.append(payload(id)).await.unwrap();
            if id < 20 || id % 23 == 0 {
                append.await.unwrap();
            }
        }
        writer.close().await.unwrap();
        client.open_ledger(writer.id()).await.unwrap()
    }));
    scenario.restart_bookies();
    scenario.run_for(10);
    reader
}

/// A range read would need a task, and a read that a bookie declines a second round trip.
#[test]
fn short_reads_take_one_round_trip_and_no_task() {
    simulate("regressions::short_reads::short_reads_take_one_round_trip_and_no_task", || {
        let (mut scenario, [machine]) = Scenario::start(5);
        for (ensemble, write) in [(3, 3), (5, 2), (4, 3)] {
            let replication = Replication::new(ensemble, write, 2).unwrap();
            let reader = closed_ledger(&mut scenario, machine, replication);
            for bookie in 1..=5 {
                scenario.cluster.change_link(bookie, machine, |link| link.distance_ms = 40);
            }
            scenario.finish(scenario.begin(machine, async move {
                let ranges = || (0..20).map(|it| it * 13..it * 13 + 1 + it % 9);
                // Meanwhile the client connects, and learns the distances.
                for _ in 0..15 {
                    try_join_all(ranges().map(|range| read(&reader, range))).await.unwrap();
                    sleep(Duration::from_secs(2)).await;
                }
                for range in ranges() {
                    let (since, tasks) = (elapsed(), Handle::current().metrics().num_alive_tasks());
                    let entries = reader.read(ids(range.clone()));
                    assert_eq!(Handle::current().metrics().num_alive_tasks(), tasks, "{range:?}");
                    check(entries, range).await.unwrap();
                    assert!(
                        elapsed() - since < Duration::from_millis(80),
                        "{:?}",
                        elapsed() - since
                    );
                }
            }));
        }
    });
}

#[test]
fn short_reads_end_with_the_permission_and_with_the_ledger() {
    let test = "regressions::short_reads::short_reads_end_with_the_permission_and_with_the_ledger";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let reader = closed_ledger(&mut scenario, machine, Replication::DEFAULT);
        scenario.as_admin(machine, async move |admin| {
            // The pauses are too short for the stream to end.
            let read_later = async || {
                sleep(Duration::from_secs(3)).await;
                read(&reader, 5..6).await
            };
            let set_needs_grants = async |needs_grants| {
                let catalog = admin.catalog();
                catalog.change_access(ALL_CLIENTS, |it| it.needs_grants = needs_grants).await
            };
            read_later().await.unwrap();
            set_needs_grants(true).await.unwrap();
            // The bookie looks the ledger up for the first read, and knows it for the second.
            for _ in 0..2 {
                assert!(read_later().await.unwrap_err().is_permission_denied());
            }
            set_needs_grants(false).await.unwrap();
            read_later().await.unwrap();
            admin.delete_ledger(reader.id()).await.unwrap();
            let deleted = read_later().await;
            assert!(matches!(deleted, Err(Error::LedgerDeleted(_))), "{deleted:?}");
        });
    });
}

#[test]
fn dropped_short_reads_are_not_sent() {
    simulate("regressions::short_reads::dropped_short_reads_are_not_sent", || {
        let (mut scenario, [machine]) = Scenario::start(1);
        let reader = closed_ledger(&mut scenario, machine, Replication::new(1, 1, 1).unwrap());
        // A new connection first receives the large packets that probe its path.
        let connecting = reader.clone();
        scenario
            .finish(scenario.begin(machine, async move { read(&connecting, 0..1).await }))
            .unwrap();
        scenario.run_for(2);
        let before = scenario.cluster.bytes_between(1, machine);
        scenario.finish(scenario.begin(machine, async move {
            (0..1000).for_each(|_| drop(reader.read(ids(0..ENTRIES))));
            read(&reader, 0..1).await.unwrap();
        }));
        let received = scenario.cluster.bytes_between(1, machine) - before;
        assert!(received < 20_000, "{received} bytes");
    });
}

#[test]
fn reads_learn_to_avoid_a_slow_disk() {
    simulate("regressions::short_reads::reads_learn_to_avoid_a_slow_disk", || {
        const LATENCY: Duration = Duration::from_millis(80);
        let (mut scenario, [machine]) = Scenario::start(2);
        for slow in [1, 2] {
            let reader = closed_ledger(&mut scenario, machine, Replication::new(2, 2, 2).unwrap());
            let disks = scenario.cluster.machine(slow).disks.clone();
            disks.set_read_latency(LATENCY);
            let delayed = scenario.finish(scenario.begin(machine, async move {
                let mut delayed = 0;
                for first in (0..ENTRIES).step_by(10) {
                    let since = elapsed();
                    read(&reader, first..first + 10).await.unwrap();
                    delayed += usize::from(elapsed() - since >= LATENCY);
                }
                delayed
            }));
            assert!(delayed <= 1, "{delayed} reads have waited for the disk of machine {slow}");
            disks.set_read_latency(Duration::ZERO);
            scenario.run_for(60);
        }
    });
}

#[test]
fn a_writer_remembers_where_its_entries_have_moved() {
    simulate("regressions::short_reads::a_writer_remembers_where_its_entries_have_moved", || {
        let (mut scenario, machine, bookies) = placement::start(&[(None, None); 2]);
        let writer = scenario.as_admin(machine, async move |client| {
            let replication = Replication::new(1, 1, 1).unwrap();
            let options = CreateOptions::default().with_replication(replication);
            let writer = client.create_ledger(options).await.unwrap();
            writer.append(payload(0)).await.unwrap().await.unwrap();
            writer.close().await.unwrap();
            let first = writer.metadata().last_fragment().ensemble[0];
            let spare = bookies.into_values().find(|bookie| *bookie != first).unwrap();
            Planner::new(&client).transfer(writer.id(), &[(first, spare)].into()).await.unwrap();
            // The first bookie erases its replica meanwhile.
            sleep(Duration::from_secs(120)).await;
            check(writer.read(..), 0..1).await.unwrap();
            writer
        });
        scenario.cut(machine, METASTORE, true);
        let again = scenario.begin(machine, async move { check(writer.read(..), 0..1).await });
        scenario.finish(again).unwrap();
    });
}
