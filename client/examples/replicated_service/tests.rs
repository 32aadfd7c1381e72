//! Runs the example through failovers.

use super::*;
use gaps::lose;

#[path = "../support/gaps.rs"]
mod gaps;

const fn id(client: u64, number: i64) -> RequestId {
    RequestId { client, number }
}

#[test]
fn example_runs() {
    main().unwrap();
}

#[tokio::test]
async fn a_snapshot_keeps_request_ids_and_a_lagging_standby_forgets_deleted_counters() {
    let cluster = Cluster::start(3).await.unwrap();
    let log = cluster.client().await.unwrap().log("counters");
    let first = Leader::elect(&log, "first", Replica::default()).await.unwrap();
    let mut lagging = Replica::default();
    first.add(id(0, 1), "deleted", 1).await.unwrap();
    lagging.follow(&log, |position| first.writer.read(position..)).await.unwrap();
    first.delete(id(0, 2), "deleted").await.unwrap();
    first.add(id(1, 1), "kept=\n", 5).await.unwrap();
    first.add(id(0, 3), "kept=\n", 1).await.unwrap();
    first.snapshot().await.unwrap();
    assert_eq!(log.info().await.unwrap().first, 4);
    drop(first);

    let second = Leader::elect(&log, "second", lagging).await.unwrap();
    assert_eq!(second.add(id(1, 1), "kept=\n", 5).await.unwrap(), 5);
    let outdated = second.add(id(0, 1), "kept=\n", 1).await.unwrap_err();
    assert!(outdated.to_string().contains("outdated"), "{outdated}");
    assert_eq!(second.get("kept=\n").await.unwrap(), Some(6));
    assert_eq!(second.get("deleted").await.unwrap(), None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_gap_stops_the_service_until_it_is_accepted() {
    let cluster = Cluster::start(3).await.unwrap();
    let log = cluster.client().await.unwrap().log("counters");
    let first = Leader::elect(&log, "first", Replica::default()).await.unwrap();
    for (number, name) in (1..).zip(["before", "lost", "after"]) {
        first.add(id(0, number), name, 1).await.unwrap();
        log.roll().await.unwrap();
    }
    first.writer.close().await.unwrap();
    lose(&cluster, log.segments().await.unwrap()[1].ledger).await;
    let refusal = Leader::elect(&log, "refused", Replica::default()).await.err();
    let Some(Error::Lost { to, .. }) = refusal else { panic!("{refusal:?}") };

    let accepting = Replica { accepted_gap: to, ..Replica::default() };
    Leader::elect(&log, "second", accepting).await.unwrap().writer.close().await.unwrap();
    let third = Leader::elect(&log, "third", Replica::default()).await.unwrap();
    for (name, value) in [("before", Some(1)), ("lost", None), ("after", Some(1))] {
        assert_eq!(third.get(name).await.unwrap(), value);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_standby_does_not_replace_a_deleted_log() {
    let cluster = Cluster::start(3).await.unwrap();
    let log = cluster.client().await.unwrap().log("counters");
    let first = Leader::elect(&log, "first", Replica::default()).await.unwrap();
    let mut standby = Replica::default();
    standby.follow(&log, |position| first.writer.read(position..)).await.unwrap();
    log.delete().await.unwrap();

    let refusal = Leader::elect(&log, "second", standby).await.err();
    assert!(matches!(refusal, Some(Error::LogNotFound(_))), "{refusal:?}");
    assert!(matches!(log.first().await, Err(Error::LogNotFound(_))));
    cluster.stop().await;
}
