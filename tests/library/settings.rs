//! What is stored with a log: its options, its properties and its seal.

use std::time::Duration;

use inkfast::{Error, LogOptions, Replication, Retention};
use inkfast_metastore::{Metastore, Scan, Transaction};
use tokio::time::timeout;

use crate::{TIMEOUT, append, metastore, positions, start};

#[tokio::test]
async fn options_and_properties_stay_until_the_log_is_deleted() {
    let (cluster, client) = start(3).await;
    let log = client.log("x");
    let all = LogOptions::default()
        .with_replication(Replication::new(3, 3, 3).unwrap())
        .with_segment_bytes(999);
    append(&log.clone().with_options(all).take_over().await.unwrap(), 1).await;
    append(&log.take_over().await.unwrap(), 1).await;
    assert_eq!(log.options().await.unwrap(), all);
    log.set_options(LogOptions::default().with_replication(Replication::DEFAULT)).await.unwrap();
    log.take_over().await.unwrap();
    let segments = log.segments().await.unwrap().into_iter();
    let segments: Vec<_> = segments
        .map(|it| (it.first, it.end, it.metadata.unwrap().replication.ack_quorum()))
        .collect();
    assert_eq!(segments, [(0, Some(1), 3), (1, Some(2), 3), (2, None, 2)]);

    let mut stale = log.properties().await.unwrap();
    let mut properties = stale.clone();
    for value in ["1", "2"] {
        properties.values.insert("schema".to_owned(), value.into());
        log.set_properties(&mut properties).await.unwrap();
    }
    assert!(matches!(log.set_properties(&mut stale).await, Err(Error::PropertiesChanged(_))));
    assert_eq!(log.properties().await.unwrap(), properties);
    properties.values.insert("large".to_owned(), vec![0; 16 << 10].into());
    assert!(matches!(log.set_properties(&mut properties).await, Err(Error::Invalid(_))));

    log.delete().await.unwrap();
    for prefix in ["options/", "properties/"] {
        assert_eq!(metastore(&cluster).scan(Scan::new(prefix)).await.unwrap().entries, []);
    }
    log.take_over().await.unwrap();
    assert!(matches!(log.set_properties(&mut stale).await, Err(Error::LogDeleted(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn settings_that_are_not_given_stay() {
    let (cluster, client) = start(3).await;
    let (log, none) = (client.log("x"), LogOptions::default());
    let minute = Duration::from_secs(60);
    let replicated = none.with_replication(Replication::new(3, 3, 3).unwrap());
    log.clone().with_options(replicated).take_over().await.unwrap();
    log.clone().with_options(none.with_segment_age(minute)).take_over().await.unwrap();
    let mut assigned = none;
    assigned.segment_bytes = 999;
    let (one, other) =
        tokio::join!(log.set_options(assigned), log.set_options(none.with_strict_racks(true)));
    one.and(other).unwrap();
    let mut stored = log.options().await.unwrap();
    assert_eq!(
        stored,
        replicated.with_segment_age(minute).with_segment_bytes(999).with_strict_racks(true)
    );
    // In options that were read, every field counts.
    stored.strict_racks = false;
    log.set_options(stored).await.unwrap();
    assert_eq!(log.options().await.unwrap(), stored);

    let none = Retention::default();
    assert!(matches!(
        log.set_retention(none.with_ignored_cursors(false)).await,
        Err(Error::Invalid(_))
    ));
    let archived = none.with_archiver("archiver".parse().unwrap());
    for (change, expected) in [
        (archived, archived),
        (none.with_age(minute), archived.with_age(minute)),
        (none.without_age().with_bytes(5), archived.with_bytes(5)),
        (none.without_archiver(), none.with_bytes(5)),
        (none, none),
    ] {
        log.set_retention(change).await.unwrap();
        assert_eq!(log.retention().await.unwrap(), expected, "{change:?}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_settings_of_another_log_with_the_same_id_do_not_count() {
    let (cluster, client) = start(3).await;
    let (log, other, store) = (client.log("x"), client.log("other"), metastore(&cluster));
    let id = log.take_over().await.unwrap().epoch();
    let single = LogOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
    other.with_options(single).take_over().await.unwrap();
    let forged = store.scan(Scan::new("options/")).await.unwrap().entries.remove(0).value;
    store.commit(Transaction::new().put(format!("options/{id:016}"), forged)).await.unwrap();
    assert_eq!(log.options().await.unwrap(), LogOptions::default());
    cluster.stop().await;
}

#[tokio::test]
async fn a_seal_ends_writers_tails_and_campaigns_but_not_retention() {
    let (cluster, client) = start(3).await;
    let log = client.log("x");
    let writer = log.campaign("leader").await.unwrap();
    let (tail, standby) =
        (tokio::spawn(positions(log.tail(0))), tokio::spawn(log.campaign("standby")));
    append(&writer, 2).await;
    for _ in 0..2 {
        assert_eq!(log.seal().await.unwrap(), 2);
    }
    assert!(writer.closed().await.is_fenced() && writer.is_closed());
    assert_eq!(tail.await.unwrap(), [0, 1]);
    assert!(matches!(standby.await.unwrap(), Err(Error::Sealed(_))));
    assert!(matches!(log.take_over().await, Err(Error::Sealed(_))));
    assert!(log.tail_new().next().await.is_none());

    let mut changes = client.catalog().subscribe_to_log("x");
    log.set_retention(Retention::default().with_age(Duration::from_millis(1))).await.unwrap();
    while timeout(TIMEOUT, changes.next()).await.unwrap().unwrap().unwrap().value.first() < 2 {}
    let info = log.info().await.unwrap();
    assert_eq!((info.first, info.end, info.bytes, info.is_sealed), (2, 2, 0, true));
    log.delete().await.unwrap();
    log.take_over().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn bookies_are_listed_whether_they_run_or_not() {
    let (mut cluster, client) = start(3).await;
    let (stopped, _) = cluster.bookies().next().unwrap();
    cluster.stop_bookie(0).await;
    let bookies = client.list_bookies().await.unwrap();
    assert_eq!(bookies.len(), 3);
    for bookie in bookies {
        assert_eq!(
            (bookie.is_running, bookie.addresses.is_empty()),
            (bookie.id != stopped, bookie.id == stopped)
        );
    }
    cluster.stop().await;
}
