//! Reads, tails and recoveries of a client behind a slow link.

use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::ledger::{CreateOptions, EntryId, LedgerReader};
use inkfast::{PAYLOAD_BYTES_MAX, Replication};
use inkfast_control::metastore_recovery::{Request, prepare};
use inkfast_metastore_server::first_number;
use inkfast_wire::Endpoint;
use uuid::Uuid;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{CpuSpeed, elapsed};

/// 5 Mbit/s.
const BYTES_PER_SECOND: u64 = 625_000;
const MIB: usize = 1 << 20;

/// Starts a cluster with a client on a fast link, and one on a slow link.
fn start(bookies: usize) -> (Scenario, [usize; 2]) {
    let (scenario, [fast, slow]) = Scenario::start(bookies);
    for disk in scenario.cluster.disks() {
        disk.set_capacity_bytes(None);
    }
    scenario.cluster.limit_link(slow, Some(BYTES_PER_SECOND));
    (scenario, [fast, slow])
}

/// Writes a ledger to all bookies, and opens it behind the slow link.
fn ledger_of(
    replication: Replication,
    count: usize,
    bytes: usize,
) -> (Scenario, usize, LedgerReader) {
    let (mut scenario, [fast, slow]) = start(replication.ensemble());
    let client = scenario.client(fast);
    let ledger = scenario.finish(scenario.begin(fast, async move {
        let options = CreateOptions::default().with_replication(replication);
        let writer = client.create_ledger(options).await.unwrap();
        for _ in 0..count {
            writer.append(vec![7; bytes]).await.unwrap().await.unwrap();
        }
        let ledger = writer.id();
        writer.close().await.unwrap();
        ledger
    }));
    scenario.run_for(2);
    let client = scenario.client(slow);
    let reader =
        scenario.finish(scenario.begin(slow, async move { client.open_ledger(ledger).await }));
    (scenario, slow, reader.unwrap())
}

/// Asserts that no more time has passed than the link needs for this many bytes.
fn assert_within_link_time(since: Duration, bytes: usize) {
    let took = elapsed() - since;
    let limit = Duration::from_secs(bytes as u64 / BYTES_PER_SECOND);
    println!("took {took:?} of {limit:?}");
    assert!(took < limit);
}

/// Takes over a log whose records only one bookie has, so that all are read and written back.
fn take_over_unconfirmed(count: usize, bytes: usize) {
    let (mut scenario, [old, new]) = start(3);
    let log = scenario.client(old).log("orders");
    let writer =
        scenario.finish(scenario.begin(old, async move { log.take_over().await.unwrap() }));
    scenario.cut(old, 2, true);
    scenario.cut(old, 3, true);
    let _writer = scenario.begin(old, async move {
        for _ in 0..count {
            drop(writer.append(vec![7; bytes]).await.unwrap());
        }
        writer
    });
    scenario.run_for(3);
    scenario.cluster.kill(old, None);
    // Two bookies without the records would prove that they were never confirmed.
    scenario.cut(new, 3, true);
    // At half the rate, two write-backs take longer than the `recovery` deadline.
    scenario.cluster.limit_link(new, Some(BYTES_PER_SECOND / 2));

    let log = scenario.client(new).log("orders");
    let since = elapsed();
    let end = scenario.begin(new, async move { log.take_over().await?.flush().await });
    assert_eq!(scenario.finish(end).unwrap(), count as u64);
    assert_within_link_time(since, 8 * count * bytes);
}

/// Reads a ledger that three bookies have, in little more time than the link needs for one copy.
fn read_behind_queue(queue: Duration, count: usize, bytes: usize) {
    let (mut scenario, slow, reader) = ledger_of(Replication::DEFAULT, count, bytes);
    scenario.cluster.set_downlink_queue(slow, queue);
    let since = elapsed();
    let read = async move { reader.read(..).try_collect::<Vec<_>>().await };
    assert_eq!(scenario.finish(scenario.begin(slow, read)).unwrap().len(), count);
    assert_within_link_time(since, count * bytes * 7 / 5);
}

#[test]
fn a_read_behind_a_short_queue_fetches_one_copy() {
    simulate("regressions::slow_reads::a_read_behind_a_short_queue_fetches_one_copy", || {
        read_behind_queue(Duration::from_millis(50), 448, 16 << 10);
    });
}

#[test]
fn a_read_behind_a_long_queue_fetches_one_copy() {
    simulate("regressions::slow_reads::a_read_behind_a_long_queue_fetches_one_copy", || {
        read_behind_queue(Duration::from_secs(2), 448, 16 << 10);
    });
}

#[test]
fn a_read_of_the_largest_entry_fetches_one_copy() {
    simulate("regressions::slow_reads::a_read_of_the_largest_entry_fetches_one_copy", || {
        read_behind_queue(Duration::from_millis(50), 1, PAYLOAD_BYTES_MAX);
    });
}

#[test]
fn a_read_of_a_large_entry_leaves_slow_bookies() {
    simulate("regressions::slow_reads::a_read_of_a_large_entry_leaves_slow_bookies", || {
        let (mut scenario, client, reader) = ledger_of(Replication::DEFAULT, 1, 8 * MIB);
        scenario.cluster.limit_link(client, None);
        for fast in 1..=3 {
            for bookie in 1..=3 {
                scenario.cluster.limit_link(bookie, (bookie != fast).then_some(BYTES_PER_SECOND));
            }
            let reader = reader.clone();
            let since = elapsed();
            let read = async move { reader.read(..).try_collect::<Vec<_>>().await };
            assert_eq!(scenario.finish(scenario.begin(client, read)).unwrap().len(), 1);
            assert_within_link_time(since, 3 * MIB);
            scenario.run_for(3);
        }
    });
}

#[test]
fn a_takeover_recovers_many_records() {
    simulate("regressions::slow_reads::a_takeover_recovers_many_records", || {
        take_over_unconfirmed(768, 16 << 10);
    });
}

#[test]
fn a_takeover_recovers_the_largest_record() {
    simulate("regressions::slow_reads::a_takeover_recovers_the_largest_record", || {
        take_over_unconfirmed(1, PAYLOAD_BYTES_MAX);
    });
}

#[test]
fn a_tail_receives_the_largest_entry() {
    simulate("regressions::slow_reads::a_tail_receives_the_largest_entry", || {
        let (mut scenario, slow, reader) = ledger_of(Replication::DEFAULT, 1, PAYLOAD_BYTES_MAX);
        let since = elapsed();
        let tail = async move { reader.tail(EntryId::FIRST).try_collect::<Vec<_>>().await };
        assert_eq!(scenario.finish(scenario.begin(slow, tail)).unwrap().len(), 1);
        assert_within_link_time(since, 24 * MIB);
    });
}

#[test]
fn a_read_keeps_a_partial_entry_while_a_slow_link_stalls() {
    let test = "regressions::slow_reads::a_read_keeps_a_partial_entry_while_a_slow_link_stalls";
    simulate(test, || {
        let (mut scenario, slow, reader) =
            ledger_of(Replication::new(1, 1, 1).unwrap(), 1, 4 * MIB);
        let sent_before = scenario.cluster.sent_bytes(1);
        let read =
            scenario.begin(slow, async move { reader.read(..).try_collect::<Vec<_>>().await });
        scenario.run_for(5);
        scenario.cluster.machine(1).cpu_speed = CpuSpeed::Suspended;
        scenario.run_for(2);
        scenario.cluster.machine(1).cpu_speed = CpuSpeed::Full;
        assert_eq!(scenario.finish(read).unwrap().len(), 1);
        let sent = scenario.cluster.sent_bytes(1) - sent_before;
        assert!(sent < 6 * MIB as u64, "{sent} bytes");
    });
}

#[test]
fn reads_and_tails_queue_for_longer_than_any_deadline() {
    simulate("regressions::slow_reads::reads_and_tails_queue_for_longer_than_any_deadline", || {
        let (mut scenario, slow, reader) =
            ledger_of(Replication::new(1, 1, 1).unwrap(), 1, 2 * MIB);
        let since = elapsed();
        // Together they exceed both the send window and the bookie's memory for the connection.
        let all = scenario.begin(slow, async move {
            let streams = (0..12).flat_map(|_| [reader.read(..), reader.tail(EntryId::FIRST)]);
            try_join_all(streams.map(|entries| entries.map_ok(drop).try_collect::<Vec<_>>())).await
        });
        assert_eq!(scenario.finish(all).unwrap().concat().len(), 24);
        assert_within_link_time(since, 64 * MIB);
    });
}

#[test]
fn a_recovery_of_the_metastore_repeats_requests_whose_connection_is_lost() {
    let test = "regressions::slow_reads::a_recovery_of_the_metastore_repeats_requests_whose_connection_is_lost";
    simulate(test, || {
        let (mut scenario, [_]) = Scenario::start(1);
        scenario.run_for(5);
        scenario.cluster.destroy_metastore();
        scenario.run_for(20);
        // The bookie's first response takes 2 s, in which it looks for a metastore.
        let operator = scenario.cluster.shape.operator();
        let config = scenario.cluster.configs(operator).admin;
        let request = Request {
            bookies: vec![scenario.cluster.address(1)],
            first_number: first_number(SystemTime::now()).unwrap(),
            ..Request::default()
        };
        let prepared = scenario.begin(operator, async move {
            let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None);
            prepare(&endpoint.unwrap(), request).await
        });
        scenario.run_for(1);
        assert!(!prepared.is_finished());
        scenario.cut(operator, 1, true);
        scenario.run_for(8);
        scenario.cut(operator, 1, false);
        let prepared = scenario.finish(prepared).unwrap().with_bookies().unwrap();
        assert!(!prepared.plan.report().risks_loss());
    });
}
