//! Deadlines, windows and budgets of reads, tails and recoveries. Each scenario fails without one of them.

use std::time::Duration;

use inkfast::ledger::{CreateOptions, Entry, EntryId, LedgerReader};
use inkfast::{Budgets, Client, Config, Error, Items, Replication};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{CpuSpeed, elapsed};

const MIB: usize = 1 << 20;
/// The machine of the first bookie.
const BOOKIE: usize = 1;

/// Begins reads of a ledger of 32 MiB in a client with this budget, and takes one entry of each. Returns how many MiB
/// the bookie sends.
fn fetched_by_paused_reads(
    reads: usize,
    entry_bytes: usize,
    read_bytes: usize,
    begin: fn(&LedgerReader) -> Items<Entry>,
) -> u64 {
    let (mut scenario, [machine]) = Scenario::start(1);
    scenario.cluster.disk(BOOKIE, 0).set_capacity_bytes(None);
    // Without a limit, bursts overflow the socket, and megabytes of retransmissions would count as fetched.
    scenario.cluster.change_link(BOOKIE, machine, |link| link.bytes_per_second = Some(8 << 20));
    let budgets = Budgets::default().with_read_bytes(read_bytes);
    let config = Config { budgets, ..scenario.cluster.client_config(machine) };
    let _paused = scenario.finish(scenario.begin(machine, async move {
        let client = Client::connect(config).await.unwrap();
        let options = CreateOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
        let writer = client.create_ledger(options).await.unwrap();
        for _ in 0..32 * MIB / entry_bytes {
            drop(writer.append(vec![7; entry_bytes]).await.unwrap());
        }
        writer.flush_and_close().await.unwrap();

        let reader = client.open_ledger(writer.id()).await.unwrap();
        let mut paused = Vec::new();
        for _ in 0..reads {
            let mut entries = begin(&reader);
            entries.next().await.unwrap().unwrap();
            paused.push(entries);
        }
        (client, paused)
    }));
    scenario.run_for(5);
    scenario.cluster.bytes_between(BOOKIE, machine) / MIB as u64
}

#[test]
fn a_paused_read_fetches_only_its_window() {
    simulate("regressions::read_limits::a_paused_read_fetches_only_its_window", || {
        let fetched = fetched_by_paused_reads(1, 64 << 10, 1024 * MIB, |reader| reader.read(..));
        assert!((4..12).contains(&fetched), "{fetched} MiB");
    });
}

#[test]
fn a_paused_tail_fetches_only_its_credit() {
    simulate("regressions::read_limits::a_paused_tail_fetches_only_its_credit", || {
        let fetched =
            fetched_by_paused_reads(1, 64 << 10, 1024 * MIB, |reader| reader.tail(EntryId::FIRST));
        assert!((2..6).contains(&fetched), "{fetched} MiB");
    });
}

/// Each read may hold about 1 MiB outside of the budget.
#[test]
fn paused_reads_share_one_budget() {
    simulate("regressions::read_limits::paused_reads_share_one_budget", || {
        let fetched = fetched_by_paused_reads(10, 64 << 10, 16 * MIB, |reader| reader.read(..));
        assert!((8..16 + 10).contains(&fetched), "{fetched} MiB");
    });
}

#[test]
fn paused_reads_fetch_no_large_entry_beyond_the_budget() {
    simulate(
        "regressions::read_limits::paused_reads_fetch_no_large_entry_beyond_the_budget",
        || {
            let fetched = fetched_by_paused_reads(5, 2 * MIB, 16 * MIB, |reader| reader.read(..));
            assert_eq!(fetched, 5 * 2);
        },
    );
}

#[test]
fn paused_tails_fetch_no_large_entry_beyond_the_budget() {
    simulate(
        "regressions::read_limits::paused_tails_fetch_no_large_entry_beyond_the_budget",
        || {
            let tail = |reader: &LedgerReader| reader.tail(EntryId::FIRST);
            assert_eq!(fetched_by_paused_reads(5, 2 * MIB, 16 * MIB, tail), 5 * 2);
        },
    );
}

#[test]
fn a_tail_reports_a_confirmed_entry_that_no_bookie_sends() {
    let test = "regressions::read_limits::a_tail_reports_a_confirmed_entry_that_no_bookie_sends";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(1);
        let ledger = scenario.create_ledger(machine, Replication::new(1, 1, 1).unwrap());
        scenario.append(ledger, 1).unwrap();
        scenario.recover(machine, ledger);
        scenario.cluster.machine(BOOKIE).cpu_speed = CpuSpeed::Suspended;

        let client = scenario.client(machine);
        let since = elapsed();
        let first = scenario.finish(scenario.begin(machine, async move {
            client.open_ledger(ledger).await.unwrap().tail(EntryId::FIRST).next().await.unwrap()
        }));
        assert!(matches!(first, Err(Error::Unreadable { .. })), "{:?}", first.err());
        assert!((30..40).contains(&(elapsed() - since).as_secs()), "{:?}", elapsed() - since);
    });
}

#[test]
fn a_tail_reports_a_hanging_disk_after_a_short_deadline() {
    simulate(
        "regressions::read_limits::a_tail_reports_a_hanging_disk_after_a_short_deadline",
        || {
            let (mut scenario, [machine]) = Scenario::start(1);
            let ledger = scenario.create_ledger(machine, Replication::new(1, 1, 1).unwrap());
            scenario.append(ledger, 1).unwrap();
            scenario.recover(machine, ledger);
            scenario.restart_bookies();
            scenario.cluster.machine(BOOKIE).disks.set_read_latency(Duration::from_secs(1000));

            let mut config = scenario.cluster.client_config(machine);
            config.deadlines.quorum = Duration::from_secs(2);
            let since = elapsed();
            let first = scenario.finish(scenario.begin(machine, async move {
                let client = Client::connect(config).await.unwrap();
                client.open_ledger(ledger).await.unwrap().tail(EntryId::FIRST).next().await.unwrap()
            }));
            assert!(matches!(first, Err(Error::Unreadable { .. })), "{:?}", first.err());
            assert!(elapsed() - since < Duration::from_secs(15), "{:?}", elapsed() - since);
        },
    );
}

#[test]
fn a_recovery_outlasts_a_disk_that_is_slower_than_the_read_deadline() {
    let test = "regressions::read_limits::a_recovery_outlasts_a_disk_that_is_slower_than_the_read_deadline";
    simulate(test, || {
        let (mut scenario, [old, new]) = Scenario::start(1);
        let ledger = scenario.create_ledger(old, Replication::new(1, 1, 1).unwrap());
        scenario.append(ledger, 1).unwrap();
        scenario.cluster.kill(old, None);
        // After the restart, the entry is only on the disk, and the bookie does not know that it is confirmed.
        scenario.restart_bookies();
        scenario.cluster.machine(BOOKIE).disks.set_read_latency(Duration::from_millis(1500));

        let client = scenario.client(new);
        let since = elapsed();
        let recovery =
            async move { client.recover_ledger(ledger).await?.last_add_confirmed().await };
        assert_eq!(scenario.finish(scenario.begin(new, recovery)).unwrap(), Some(EntryId::FIRST));
        assert!(elapsed() - since > Duration::from_secs(2), "no read has timed out");
    });
}

#[test]
fn a_read_outlasts_a_round_trip_that_exceeds_the_read_deadline() {
    let test =
        "regressions::read_limits::a_read_outlasts_a_round_trip_that_exceeds_the_read_deadline";
    simulate(test, || {
        let (mut scenario, [writing, reading]) = Scenario::start(1);
        let ledger = scenario.create_ledger(writing, Replication::new(1, 1, 1).unwrap());
        scenario.append(ledger, 1).unwrap();
        scenario.recover(writing, ledger);
        scenario.cluster.change_link(BOOKIE, reading, |link| link.distance_ms = 400);

        let mut config = scenario.cluster.client_config(reading);
        config.deadlines.read = Duration::from_millis(200);
        let first = scenario.finish(scenario.begin(reading, async move {
            let client = Client::connect(config).await.unwrap();
            client.open_ledger(ledger).await.unwrap().read(..).next().await.unwrap()
        }));
        assert_eq!(first.unwrap().id(), EntryId::FIRST);
    });
}
