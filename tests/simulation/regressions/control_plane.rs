//! The cost of an idle cluster, and retention that something keeps from working.

use std::time::Duration;

use futures::future::join_all;
use inkfast::{Client, Log, Retention};
use inkfast_control::health::Health;
use tokio::time::{sleep, timeout};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

/// A bookie renews its lease and reads its registration every 3 s. Most of its datagrams are the keep-alives of QUIC.
#[test]
fn an_idle_bookie_of_a_large_cluster_does_not_poll() {
    simulate("regressions::control_plane::an_idle_bookie_of_a_large_cluster_does_not_poll", || {
        const BOOKIES: u64 = 30;
        const SECONDS: u64 = 30;
        let (mut scenario, []) = Scenario::start(usize::try_from(BOOKIES).unwrap());
        scenario.run_for(15);
        let (before, _) = scenario.cluster.world.network.fingerprint();
        scenario.run_for(SECONDS);
        let (after, _) = scenario.cluster.world.network.fingerprint();
        let datagrams = (after - before) / BOOKIES / SECONDS;
        assert!(datagrams <= 12, "{datagrams} datagrams a second for each bookie");
    });
}

/// Creates a log whose closed segments begin at 0, 10 and 20, and whose open one at 30.
async fn three_segments(client: &Client) -> Log {
    let log = client.log("orders");
    for _ in 0..3 {
        let writer = log.take_over().await.unwrap();
        for _ in 0..10 {
            writer.append("record").await.unwrap().await.unwrap();
        }
    }
    log.take_over().await.unwrap();
    log
}

/// Moves a cursor between two positions without end, with a backoff before each move.
async fn retry_forever(log: &Log, name: usize, positions: [u64; 2], backoff_ms: u64) {
    let cursor = log.cursor(&name.to_string());
    let (_, mut version) = cursor.get().await.unwrap();
    for position in positions.into_iter().cycle() {
        sleep(Duration::from_millis(backoff_ms)).await;
        version = cursor.set(position, version).await.unwrap();
    }
}

async fn trim_beside_consumers(client: Client) {
    // The cursors stay in a closed segment, cross the end of one, or are ignored.
    for (consumers, positions, backoff_ms, ignores_cursors, first) in
        [(4, [25, 24], 0, false, 20), (1, [21, 19], 50, false, 10), (4, [30, 0], 0, true, 30)]
    {
        let log = three_segments(&client).await;
        let retrying = (0..consumers).map(|name| retry_forever(&log, name, positions, backoff_ms));
        let trimmed = async {
            sleep(Duration::from_millis(200)).await;
            let policy = Retention::default().with_age(Duration::from_millis(1));
            log.set_retention(policy.with_ignored_cursors(ignores_cursors)).await.unwrap();
            let mut versions = client.catalog().subscribe_to_log(log.name());
            while versions.next().await.unwrap().unwrap().value.first() < first {}
        };
        tokio::select! {
            _ = join_all(retrying) => {}
            done = timeout(Duration::from_secs(12), trimmed) => assert!(done.is_ok(), "{positions:?}"),
        }
        log.delete().await.unwrap();
    }
}

#[test]
fn consumers_that_move_back_and_forth_do_not_starve_retention() {
    simulate(
        "regressions::control_plane::consumers_that_move_back_and_forth_do_not_starve_retention",
        || {
            let (mut scenario, [machine]) = Scenario::start(3);
            let client = scenario.client(machine);
            scenario.finish(scenario.begin(machine, trim_beside_consumers(client)));
        },
    );
}

#[test]
fn a_policy_that_cannot_be_enforced_is_reported() {
    simulate("regressions::control_plane::a_policy_that_cannot_be_enforced_is_reported", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let client = scenario.client(machine);
        let policy = Retention::default().with_age(Duration::from_secs(3600));
        scenario.finish(scenario.begin(machine, async move {
            three_segments(&client).await.set_retention(policy).await.unwrap();
        }));
        let is_reported = |scenario: &mut Scenario| {
            let client = scenario.client(machine);
            let config = scenario.cluster.client_config(machine);
            scenario.finish(scenario.begin(machine, async move {
                let health = Health::read(&client, &connect(&config, config.metastore.clone()))
                    .await
                    .unwrap();
                let expected =
                    "the retention policy of log orders is not enforced: too few bookies report";
                health.findings.iter().any(|finding| finding.text.starts_with(expected))
            }))
        };
        let stopped = scenario.cluster.shape.bookies().skip(1);
        stopped.clone().for_each(|bookie| scenario.cluster.stop(bookie));
        scenario.run_for(50);
        assert!(is_reported(&mut scenario));
        stopped.for_each(|bookie| scenario.cluster.start(bookie));
        scenario.run_for(15);
        assert!(!is_reported(&mut scenario));
    });
}

#[test]
fn sweeps_read_sizes_only_after_a_change() {
    simulate("regressions::control_plane::sweeps_read_sizes_only_after_a_change", || {
        const SEGMENTS: u64 = 100;
        const SWEEPS: u64 = 6;
        let (mut scenario, []) = Scenario::start(3);
        let operator = scenario.cluster.shape.operator();
        scenario.as_admin(operator, async |client| {
            for _ in 0..SEGMENTS {
                let writer = client.log("orders").take_over().await.unwrap();
                writer.append("record").await.unwrap().await.unwrap();
                writer.close().await.unwrap();
            }
        });

        let sent_bytes = |scenario: &Scenario| -> u64 {
            let cluster = &scenario.cluster;
            cluster.shape.bookies().map(|bookie| cluster.bytes_between(0, bookie)).sum()
        };
        let mut bytes_of_sweeps = |policy: Retention| {
            scenario.as_admin(operator, async move |client| {
                client.log("orders").set_retention(policy).await.unwrap();
            });
            scenario.run_for(10);
            let before = sent_bytes(&scenario);
            scenario.run_for(5 * SWEEPS);
            sent_bytes(&scenario) - before
        };
        let by_age = bytes_of_sweeps(Retention::default().with_age(Duration::from_secs(3600)));
        let by_size = bytes_of_sweeps(Retention::default().with_bytes(1 << 30));
        // A ledger's metadata takes over 100 bytes.
        assert!(by_size < by_age + SWEEPS * SEGMENTS * 30, "{by_size} bytes, and {by_age} by age");

        // A lower limit and the close of a segment both leave the log's metadata unchanged.
        scenario.as_admin(operator, async |client| {
            let log = client.log("orders");
            log.set_retention(Retention::default().with_bytes(1)).await.unwrap();
            sleep(Duration::from_secs(3)).await;
            assert_eq!(log.first().await.unwrap(), SEGMENTS - 1);

            let writer = log.take_over().await.unwrap();
            writer.append("record").await.unwrap().await.unwrap();
            sleep(Duration::from_secs(3)).await;
            writer.close().await.unwrap();
            sleep(Duration::from_secs(3)).await;
            assert_eq!(log.first().await.unwrap(), SEGMENTS);
        });
    });
}
