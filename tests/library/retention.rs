//! Retention policies, and the ending of segments from outside their writer.

use std::time::SystemTime;

use inkfast::ledger::LedgerId;
use inkfast::{Log, LogOptions, LogWriter, Replication, Retention};
use inkfast_catalog::Key;
use inkfast_metastore::{Metastore, Transaction};

use super::*;

/// Small, so that a log has many segments.
const SEGMENT_BYTES: u64 = 10_000;
const SHORT: Duration = Duration::from_millis(1);

/// Waits until the first position of a log is at least this one, and returns it.
async fn trimmed_to(client: &Client, log: &Log, position: u64) -> u64 {
    let mut versions = client.catalog().subscribe_to_log(log.name());
    let trimmed = async {
        loop {
            let first = versions.next().await.unwrap().unwrap().value.first();
            if first >= position {
                return first;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, trimmed).await.expect("the log was not trimmed")
}

async fn append(writer: &LogWriter, count: usize, bytes: usize) {
    for _ in 0..count {
        writer.append(vec![7; bytes]).await.unwrap().await.unwrap();
    }
}

async fn set_cursor(log: &Log, name: &str, position: u64) {
    let cursor = log.cursor(name);
    cursor.set(position, cursor.get().await.unwrap().1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_keeps_its_bytes_and_what_cursors_need() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    for _ in 0..5 {
        append(&log.take_over().await.unwrap(), 10, 1000).await;
    }
    let writer = log.take_over().await.unwrap();
    set_cursor(&log, "billing", 15).await;
    let policy = Retention::default().with_bytes(2 * SEGMENT_BYTES);
    let status = log.retention_status(policy).await.unwrap();
    assert_eq!((status.first, status.records, status.bytes), (10, 10, SEGMENT_BYTES));
    assert_eq!(status.held_by.as_deref(), Some("billing"));

    log.set_retention(policy).await.unwrap();
    assert_eq!(log.retention().await.unwrap(), policy);
    assert_eq!(trimmed_to(&client, &log, 1).await, 10);
    log.set_retention(policy.with_ignored_cursors(true)).await.unwrap();
    assert_eq!(trimmed_to(&client, &log, 11).await, 30);

    // Another log with this name is not concerned.
    drop(writer);
    log.delete().await.unwrap();
    log.take_over().await.unwrap();
    assert_eq!(log.retention().await.unwrap(), Retention::default());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_by_a_policy_fails_if_the_policy_has_changed() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    append(&log.take_over().await.unwrap(), 3, 10).await;
    let _writer = log.take_over().await.unwrap();
    let id = client.catalog().log("orders").await.unwrap().unwrap().value.id;
    log.set_retention(Retention::default().with_bytes(1 << 20)).await.unwrap();
    let stored = client.catalog().retention("orders", id).await.unwrap().unwrap();
    log.set_retention(Retention::default().with_bytes(1 << 30)).await.unwrap();
    log.trim_provided(id, 3, stored.unchanged).await.unwrap_err();
    assert_eq!(log.first().await.unwrap(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_of_consumed_records_waits_while_retention_is_paused() {
    let (cluster, client) = start(3).await;
    let (log, store) = (client.log("orders"), metastore(&cluster));
    append(&log.take_over().await.unwrap(), 3, 10).await;
    let _writer = log.take_over().await.unwrap();
    store.commit(Transaction::new().put(Key::RetentionPaused, "")).await.unwrap();
    assert_eq!(log.trim_consumed(3).await.unwrap(), 0);
    store.commit(Transaction::new().delete(Key::RetentionPaused)).await.unwrap();
    assert_eq!(log.trim_consumed(3).await.unwrap(), 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_writer_follows_a_new_policy_while_it_is_idle() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let writer = log.take_over().await.unwrap();
    append(&writer, 3, 100_000).await;
    log.set_retention(Retention::default().with_bytes(200_000)).await.unwrap();
    // The open segment exceeds a quarter of the limit, and so does each further record.
    let mut versions = client.catalog().subscribe_to_log("orders");
    for end in 3..6 {
        while versions.next().await.unwrap().unwrap().value.last().first < end {}
        append(&writer, 1, 100_000).await;
    }
    assert!((3..=4).contains(&trimmed_to(&client, &log, 3).await));

    append(&writer, 1, 1).await;
    log.set_retention(Retention::default().with_age(SHORT)).await.unwrap();
    assert_eq!(trimmed_to(&client, &log, 7).await, 7);
    assert_eq!(writer.append("not fenced").await.unwrap().await.unwrap(), 7);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_records_expire_when_the_writer_has_closed_the_log_or_is_gone() {
    let (cluster, client) = start(3).await;
    let logs = ["closed", "gone"].map(|name| client.log(name));
    let mut epochs = Vec::new();
    for log in &logs {
        let writer = log.take_over().await.unwrap();
        append(&writer, 3, 10).await;
        epochs.push(writer.epoch());
        if log.name() == "closed" {
            writer.close().await.unwrap();
        }
        drop(writer);
        log.set_retention(Retention::default().with_age(SHORT)).await.unwrap();
    }
    for (log, epoch) in logs.iter().zip(epochs) {
        assert_eq!(trimmed_to(&client, log, 1).await, 3);
        let info = log.info().await.unwrap();
        assert_eq!((info.end, info.bytes, info.epoch), (3, 0, epoch));
        let writer = log.take_over().after(epoch).await.unwrap();
        assert_eq!(writer.append("next").await.unwrap().await.unwrap(), 3);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_roll_makes_the_current_segment_trimmable_and_fences_no_writer() {
    let (cluster, client) = start(3).await;
    let options = LogOptions::default().with_segment_bytes(SEGMENT_BYTES);
    let writer = client.log("orders").with_options(options).take_over().await.unwrap();
    let log = cluster.client().await.unwrap().log("orders");
    append(&writer, 3, 10).await;
    assert_eq!(log.trim(3).await.unwrap(), 0);
    assert_eq!(log.roll().await.unwrap(), 3);
    assert_eq!(log.trim(3).await.unwrap(), 3);
    assert_eq!(log.roll().await.unwrap(), 3, "the segment is empty");

    append(&writer, 2, 10).await;
    assert_eq!(writer.close().await.unwrap(), 5);
    assert_eq!(log.roll().await.unwrap(), 5);
    assert_eq!(log.roll().await.unwrap(), 5, "the segment is empty and closed");
    assert_eq!(log.trim(5).await.unwrap(), 5);
    assert!(log.read(..).next().await.is_none());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_ends_while_it_is_unreadable_keeps_the_times_of_its_records() {
    let (mut cluster, client) = start(2).await;
    let options = LogOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
    let log = client.log("orders").with_options(options);
    let writer = log.take_over().await.unwrap();
    append(&writer, 1, 10).await;
    let created_at = log.info().await.unwrap().segment_created_at;
    let between = created_at + Duration::from_millis(1);
    while SystemTime::now() < between + Duration::from_millis(1) {
        append(&writer, 1, 10).await;
    }
    append(&writer, 1, 10).await;
    let end = writer.close().await.unwrap();
    let ledger = client.ledger_metadata(LedgerId::new(writer.epoch()).unwrap()).await.unwrap();
    let holder = cluster.bookies().position(|(id, _)| ledger.bookies().contains(&id)).unwrap();

    cluster.stop_bookie(holder).await;
    assert_eq!(log.roll().await.unwrap(), end);
    cluster.start_bookie(holder).await.unwrap();
    assert_eq!(log.trim_older(between).await.unwrap(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_roll_does_not_fence_a_writer_whose_bookies_an_operator_has_made_read_only() {
    let (cluster, client) = start(3).await;
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, 1, 10).await;
    let mut config = cluster.admin_config();
    // Longer than bookies wait before they recover the segment of a writer that is gone.
    config.deadlines.recovery = Duration::from_secs(28);
    let admin = Client::connect(config).await.unwrap();
    for (bookie, _) in cluster.bookies() {
        admin.catalog().set_read_only(bookie, true).await.unwrap();
    }
    let mut updates = admin.catalog().subscribe_to_registrations();
    while admin
        .catalog()
        .registrations()
        .await
        .unwrap()
        .iter()
        .any(|(_, it)| it.read_only.is_none())
    {
        updates.next().await.unwrap();
    }
    let rolled = admin.log("orders").roll().await;
    assert!(matches!(rolled, Err(inkfast::Error::TimedOut { .. })), "{rolled:?}");
    assert_eq!(writer.ensure_linearizable().await.unwrap(), 1);
    cluster.stop().await;
}
