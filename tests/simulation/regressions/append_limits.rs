//! Deadlines, windows and budgets of appends. Each scenario fails without one of them.

use std::collections::VecDeque;
use std::time::Duration;

use inkfast::ledger::CreateOptions;
use inkfast::{Budgets, Client, Config, Deadlines, LogOptions, LogWriter, Replication};
use tokio::time::sleep;

use super::mass_failover::deny_by_default;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::{CpuSpeed, VolumeLimits, elapsed};

const MIB: usize = 1 << 20;
/// The machine of the first bookie.
const BOOKIE: usize = 1;

/// Starts a cluster with large disks. Returns a client with this budget for unconfirmed entries, and its machine.
fn start(bookies: usize, unconfirmed_bytes: usize) -> (Scenario, usize, Client) {
    let (mut scenario, [machine]) = Scenario::start(bookies);
    for disk in scenario.cluster.disks() {
        disk.set_capacity_bytes(None);
    }
    let budgets = Budgets::default().with_unconfirmed_bytes(unconfirmed_bytes);
    let config = Config { budgets, ..scenario.cluster.client_config(machine) };
    let client = scenario.finish(scenario.begin(machine, Client::connect(config))).unwrap();
    (scenario, machine, client)
}

/// Takes over a log that has a replica on each bookie.
fn take_over(scenario: &mut Scenario, machine: usize, client: &Client, name: &str) -> LogWriter {
    let bookies = scenario.cluster.shape.bookies;
    let replication = Replication::new(bookies, bookies, bookies / 2 + 1).unwrap();
    let log = client.log(name).with_options(LogOptions::default().with_replication(replication));
    scenario.finish(scenario.begin(machine, log.take_over())).unwrap()
}

/// The suspension is longer than an append may wait.
#[test]
fn an_append_outlasts_a_suspension_of_its_client() {
    simulate("regressions::append_limits::an_append_outlasts_a_suspension_of_its_client", || {
        let (mut scenario, machine, client) = start(1, 32 * MIB);
        let writer = take_over(&mut scenario, machine, &client, "orders");
        scenario.cut(machine, BOOKIE, true);
        let append = scenario.begin(machine, async move { writer.append("record").await?.await });
        scenario.cluster.run_for(Duration::from_millis(100));

        scenario.cluster.machine(machine).cpu_speed = CpuSpeed::Suspended;
        scenario.run_for(40);
        scenario.cut(machine, BOOKIE, false);
        scenario.cluster.machine(machine).cpu_speed = CpuSpeed::Full;
        assert_eq!(scenario.finish(append).unwrap(), 0);
    });
}

/// The bookie responds to every probe, and fails again about 4 s after each return. Its rests take 5, 10 and 20 s.
#[test]
fn a_slow_bookie_is_taken_back_less_and_less_often() {
    simulate("regressions::append_limits::a_slow_bookie_is_taken_back_less_and_less_often", || {
        let (mut scenario, machine, client) = start(3, 32 * MIB);
        let writer = take_over(&mut scenario, machine, &client, "orders");
        scenario.cluster.change_link(machine, BOOKIE, |link| link.bytes_per_second = Some(100_000));
        let failures = scenario.finish(scenario.begin(machine, async move {
            for _ in 0..2000 {
                drop(writer.append(vec![7; 10_000]).await.unwrap());
                sleep(Duration::from_millis(20)).await;
            }
            writer.status().bookie_failures
        }));
        assert!((2..=3).contains(&failures), "{failures} failures");
    });
}

/// The `close` deadline is shorter than that of a request to the metastore.
#[test]
fn a_close_fails_by_its_deadline() {
    simulate("regressions::append_limits::a_close_fails_by_its_deadline", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let deadlines = Deadlines::default().with_close(Duration::from_secs(2));
        let config = Config { deadlines, ..scenario.cluster.client_config(machine) };
        let (_client, writer) = scenario.finish(scenario.begin(machine, async move {
            let client = Client::connect(config).await.unwrap();
            let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
            (client, writer)
        }));

        scenario.cut(machine, METASTORE, true);
        let since = elapsed();
        let close = scenario.begin(machine, async move { writer.close().await });
        let error = scenario.finish(close).unwrap_err();
        assert!(error.is_retryable(), "{error}");
        assert_eq!((elapsed() - since).as_secs(), 2);
    });
}

/// Both logs share one stream, so the small record waits for all that the import has sent ahead of it.
#[test]
fn an_import_to_a_slow_disk_delays_the_other_logs_of_its_client_little() {
    let test = "regressions::append_limits::an_import_to_a_slow_disk_delays_the_other_logs_of_its_client_little";
    simulate(test, || {
        let (mut scenario, machine, client) = start(1, 32 * MIB);
        let latency = Duration::from_millis(2);
        let volume = VolumeLimits { latency, bytes_per_second: 25_000_000, iops: 3000 };
        scenario.cluster.machine(BOOKIE).disks.set_limits(volume);
        let bulk = take_over(&mut scenario, machine, &client, "bulk");
        let quiet = take_over(&mut scenario, machine, &client, "quiet");
        scenario.begin(machine, async move {
            let mut in_flight = VecDeque::new();
            loop {
                while in_flight.len() < 192 {
                    in_flight.push_back(bulk.append(vec![7; 64 << 10]).await.unwrap());
                }
                in_flight.pop_front().unwrap().await.unwrap();
            }
        });
        scenario.run_for(2);

        let since = elapsed();
        scenario.finish(scenario.begin(machine, async move {
            for _ in 0..10 {
                quiet.append("record").await.unwrap().await.unwrap();
            }
        }));
        let mean = (elapsed() - since) / 10;
        assert!(mean < Duration::from_millis(180), "{mean:?}");
    });
}

/// The bookie holds 8 MiB of these entries, and QUIC buffers up to 8 MiB more.
#[test]
fn a_bookie_takes_few_entries_while_it_looks_up_their_permission() {
    let test =
        "regressions::append_limits::a_bookie_takes_few_entries_while_it_looks_up_their_permission";
    simulate(test, || {
        let (mut scenario, machine, client) = start(1, 128 * MIB);
        deny_by_default(&mut scenario, machine, "*");
        scenario.run_for(1);
        scenario.cut(METASTORE, BOOKIE, true);
        let writer = take_over(&mut scenario, machine, &client, "orders");
        let import = scenario.begin(machine, async move {
            drop(writer.append_all(vec![vec![7; 64 << 10]; 640]).await?);
            writer.flush().await
        });
        scenario.run_for(2);
        let sent = scenario.cluster.bytes_between(machine, BOOKIE) / MIB as u64;
        assert!((8..20).contains(&sent), "{sent} MiB");

        scenario.cut(METASTORE, BOOKIE, false);
        assert_eq!(scenario.finish(import).unwrap(), 640);
    });
}
