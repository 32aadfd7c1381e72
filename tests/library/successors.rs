//! What a client finds after the crash of a writer: warnings before a recovery, and the last record.

use futures::{FutureExt, TryStreamExt};
use inkfast::ledger::{CreateOptions, EntryId, LedgerMetadata, LedgerState};
use inkfast::{Client, Error, Log, Replication};
use tokio::task::spawn_blocking;
use tokio::time::{Duration, timeout};

use crate::events::Warnings;
use crate::{TIMEOUT, append, crashed_writer, positions, start};

async fn last_position(log: &Log) -> Option<u64> {
    log.last().await.unwrap().map(|record| record.position)
}

#[tokio::test]
async fn each_call_that_may_miss_confirmed_entries_names_the_recovery() {
    let warnings = Warnings::start();
    let (cluster, client) = start(5).await;
    let config = cluster.config();
    let options = CreateOptions::default().with_replication(Replication::new(5, 3, 2).unwrap());
    let crash = move || crashed_writer::of_ledger(config, options, 7);
    let ledger = spawn_blocking(crash).await.unwrap();
    let advice = format!("`recover_ledger` or `inkfast ledger recover {ledger}`");

    let reader = client.open_ledger(ledger).await.unwrap();
    for _ in 0..2 {
        assert_eq!(reader.read(..).try_collect::<Vec<_>>().await.unwrap().len(), 6);
        assert_eq!(warnings.take(&advice).len(), 1);
    }
    assert_eq!(reader.last_add_confirmed().await.unwrap(), Some(EntryId::new(5)));
    assert_eq!(warnings.take(&advice).len(), 1);

    let mut known = reader.read(..EntryId::new(6));
    assert_eq!((&mut known).try_collect::<Vec<_>>().await.unwrap().len(), 6);
    assert!(!known.may_be_incomplete() && warnings.take(&advice).is_empty());
    cluster.stop().await;
}

#[tokio::test]
async fn a_read_to_a_forced_end_warns() {
    let warnings = Warnings::start();
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    for _ in 0..3 {
        writer.append("entry").await.unwrap().await.unwrap();
    }
    let ledger = writer.id();
    let warned = || warnings.take(&format!("at its end: see `inkfast ledger show {ledger}`")).len();
    // A client warns only once about a ledger, so each read has its own.
    let open = async || cluster.client().await.unwrap().open_ledger(ledger).await.unwrap();
    let tail = open().await.tail(EntryId::FIRST);

    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let mut known = admin.catalog().ledger(ledger).await.unwrap();
    let version = known.version;
    let in_recovery = LedgerMetadata { state: LedgerState::InRecovery, ..known.value.clone() };
    admin.catalog().replace(&mut known, version, in_recovery).await.unwrap();
    let remains = admin.examine_remains(ledger).await.unwrap();
    admin.force_end(&remains, "a test".to_owned()).await.unwrap();
    assert_eq!((tail.try_collect::<Vec<_>>().await.unwrap().len(), warned()), (3, 1));

    let last = EntryId::new(2);
    assert_eq!(open().await.read(..last).try_collect::<Vec<_>>().await.unwrap().len(), 2);
    assert_eq!(warned(), 0);
    assert_eq!(open().await.read(last..=last).try_collect::<Vec<_>>().await.unwrap().len(), 1);
    assert_eq!(warned(), 1);
    let beyond = open().await.read(..=last.next()).try_collect::<Vec<_>>().await;
    assert!(matches!(beyond, Err(Error::BeyondEnd { .. })) && warned() == 1);
    let mut all = open().await.read(..);
    assert_eq!((&mut all).try_collect::<Vec<_>>().await.unwrap().len(), 3);
    assert_eq!((all.may_be_incomplete(), warned()), (false, 1));
    cluster.stop().await;
}

#[tokio::test]
async fn each_call_that_may_miss_confirmed_records_names_the_takeover() {
    let warnings = Warnings::start();
    let (cluster, client) = start(3).await;
    let config = cluster.config();
    spawn_blocking(move || crashed_writer::of_log(config, "orders", 3)).await.unwrap();
    let log = client.log("orders");
    let warned = || warnings.take("`take_over` or `inkfast log roll orders`").len();

    assert_eq!((positions(log.read(..)).await, warned()), (vec![0, 1], 1));
    assert_eq!((positions(log.read(2..100)).await, warned()), (vec![], 1));
    assert_eq!((positions(log.read(..2)).await, warned()), (vec![0, 1], 0));
    assert_eq!((last_position(&log).await, warned()), (Some(1), 1));
    assert_eq!((log.end().await.unwrap(), warned()), (2, 1));

    let _successor = log.take_over().await.unwrap();
    assert_eq!((last_position(&log).await, warned()), (Some(2), 0));
    cluster.stop().await;
}

#[tokio::test]
async fn the_last_record_is_found_behind_empty_segments_until_it_is_trimmed() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let first = log.take_over().await.unwrap();
    append(&first, 2).await;
    log.roll().await.unwrap();
    let second = log.take_over().await.unwrap();

    let last = log.last().await.unwrap().unwrap();
    assert_eq!(log.read(1..).try_collect::<Vec<_>>().await.unwrap(), [last]);
    assert_eq!(log.trim(second.status().end).await.unwrap(), 2);
    assert_eq!(last_position(&log).await, None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_lease_below_the_minimum_warns() {
    let warnings = Warnings::start();
    let (cluster, client) = start(3).await;
    for (lease_ms, count) in [(500, 0), (499, 1)] {
        let campaign = client.log(&lease_ms.to_string()).campaign("here");
        campaign.with_lease(Duration::from_millis(lease_ms)).await.unwrap();
        assert_eq!(warnings.take("lease below the minimum").len(), count);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn concurrent_closes_of_a_client_tell_the_bookies_what_is_confirmed() {
    let (cluster, client) = start(3).await;
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, 1).await;
    tokio::join!(client.close(), client.close());

    assert_eq!(positions(cluster.client().await.unwrap().log("orders").read(..)).await, [0]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_close_that_is_dropped_still_ends_the_writers() {
    let (cluster, client) = start(3).await;
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, 1).await;
    assert_eq!(client.close().now_or_never(), None);

    let ended = timeout(TIMEOUT, writer.closed()).await.unwrap();
    assert!(matches!(ended, Error::RuntimeEnded { .. }), "{ended:?}");
    cluster.stop().await;
}
