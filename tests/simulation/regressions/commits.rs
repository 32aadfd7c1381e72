//! A consumer commits its position without reading its log first.

use inkfast::{Client, Consumer, Error, Start};
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{LogMetadata, LogTransaction};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::elapsed;

/// The round trip between the client and the metastore.
const ROUND_TRIP_MS: u64 = 200;

async fn open_consumer(client: &Client) -> Consumer {
    let log = client.log("orders");
    log.take_over().await.unwrap();
    log.consumer("billing", Start::Beginning).await.unwrap()
}

/// Commits a position, and returns how many whole round trips that has taken.
async fn round_trips(consumer: &mut Consumer, position: u64) -> u128 {
    let since = elapsed();
    consumer.commit_at(position).await.unwrap();
    (elapsed() - since).as_millis() / u128::from(ROUND_TRIP_MS)
}

#[test]
fn a_commit_takes_one_request() {
    simulate("regressions::commits::a_commit_takes_one_request", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        scenario.cluster.change_link(machine, METASTORE, |link| link.distance_ms = ROUND_TRIP_MS);
        let client = scenario.client(machine);
        scenario.finish(scenario.begin(machine, async move {
            let mut consumer = open_consumer(&client).await;
            assert_eq!(round_trips(&mut consumer, 1).await, 1);
            assert_eq!(round_trips(&mut consumer, 2).await, 1);

            // A takeover changes the log, which only the next commit has to read again.
            let log = client.log("orders");
            log.take_over().await.unwrap();
            consumer.commit_at(3).await.unwrap();
            assert_eq!(round_trips(&mut consumer, 4).await, 1);
            assert_eq!(log.cursors().await.unwrap()["billing"], 4);
        }));
    });
}

#[test]
fn a_commit_fails_for_a_deleted_or_replaced_log() {
    simulate("regressions::commits::a_commit_fails_for_a_deleted_or_replaced_log", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let client = scenario.client(machine);
        scenario.finish(scenario.begin(machine, async move {
            let mut consumer = open_consumer(&client).await;
            consumer.commit_at(1).await.unwrap();

            // This deletion stops after its first step, so the cursor still exists.
            let catalog = client.catalog();
            let stored = catalog.log("orders").await.unwrap().unwrap();
            client.recover_ledger(stored.value.last().ledger).await.unwrap();
            let marked = Some(LogMetadata { deleting: true, ..stored.value });
            let change =
                LogTransaction { version: Some(stored.version), log: marked, ledgers: Vec::new() };
            catalog.commit_log("orders", &change, &ChangeDetails::default()).await.unwrap();
            let outcome = consumer.commit_at(2).await;
            assert!(matches!(outcome, Err(Error::LogNotFound(_))), "{outcome:?}");

            let log = client.log("orders");
            log.delete().await.unwrap();
            let outcome = consumer.commit_at(2).await;
            assert!(matches!(outcome, Err(Error::LogNotFound(_))), "{outcome:?}");

            // The new log's cursor gets the position of the commits that have failed. That does not make it theirs.
            open_consumer(&client).await.commit_at(2).await.unwrap();
            let outcome = consumer.commit_at(3).await;
            assert!(matches!(outcome, Err(Error::CursorMoved(_))), "{outcome:?}");
            assert_eq!(log.cursors().await.unwrap()["billing"], 2);
        }));
    });
}
