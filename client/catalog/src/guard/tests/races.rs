//! A write that loses a race must fail a condition. If its conditions held, the guard would deny it.

use inkfast_protocol::log::{Deletion, TakeOver};

use super::fixture::Cluster;
use crate::retention::{CloseTime, CloseTimes, CloseTimesOutcome};

/// Reads a log, lets `change` happen, and then sets the close times. Asserts that the outcome matches what is stored.
async fn set_close_times_after(change: impl AsyncFnOnce(&Cluster)) -> CloseTimesOutcome {
    let cluster = Cluster::new("app").await;
    let catalog = cluster.unrecorded_catalog();
    let log = cluster.log().await;
    let (version, _) = catalog.close_times(cluster.id).await.unwrap();

    change(&cluster).await;

    let times = CloseTimes { log: "app".into(), times: vec![CloseTime { end: 6, time_ms: 1 }] };
    let outcome = catalog.set_close_times(&log, version, &times).await.unwrap();
    let (_, stored) = catalog.close_times(cluster.id).await.unwrap();
    assert_eq!(stored == times.times, outcome == CloseTimesOutcome::Stored);
    outcome
}

async fn begin_deletion(cluster: &Cluster) {
    cluster.change_log(|log| log.deleting = true).await;
}

async fn delete(cluster: &Cluster) {
    cluster.run(Deletion::new()).await.unwrap();
}

#[tokio::test]
async fn close_times_are_not_written_once_a_deletion_has_begun() {
    assert_eq!(set_close_times_after(begin_deletion).await, CloseTimesOutcome::LogDeleted);
    assert_eq!(set_close_times_after(delete).await, CloseTimesOutcome::LogDeleted);
}

#[tokio::test]
async fn close_times_are_not_written_if_another_log_has_the_name() {
    let recreate = async |cluster: &Cluster| {
        delete(cluster).await;
        cluster.run(TakeOver::new()).await.unwrap();
    };
    assert_eq!(set_close_times_after(recreate).await, CloseTimesOutcome::LogDeleted);
}

#[tokio::test]
async fn close_times_are_written_despite_a_roll() {
    let roll = async |cluster: &Cluster| cluster.roll(3).await;
    assert_eq!(set_close_times_after(roll).await, CloseTimesOutcome::Stored);
}
