//! What a writer and a client report about their calls.

use std::sync::Arc;
use std::thread;

use futures::stream::{self, StreamExt};
use inkfast::{Budgets, Client, Error, LogOptions, Outcome, Replication};
use tokio::time::timeout;

use crate::{TIMEOUT, append, impatient, retry, start};

#[tokio::test]
async fn an_outcome_is_undecided_until_the_next_takeover() {
    let (mut cluster, client) = start(3).await;
    let log = client.log("x");
    let writer = log.take_over().await.unwrap();
    let epoch = writer.epoch();
    append(&writer, 1).await;
    assert_eq!(log.outcome(epoch, 0).await.unwrap(), Outcome::InLog);
    for bookie in 0..2 {
        cluster.pause_bookie(bookie).await;
    }
    let unconfirmed = writer.append("unconfirmed").await.unwrap();
    drop(writer);
    assert!(matches!(unconfirmed.await, Err(Error::Unknown { position: 1, .. })));
    (0..2).for_each(|bookie| cluster.resume_bookie(bookie));
    assert_eq!(retry(|| log.outcome(epoch, 1)).await, Outcome::Undecided);

    let next = log.take_over().await.unwrap();
    let end = next.flush().await.unwrap();
    append(&next, 1).await;
    assert_eq!(
        log.outcome(epoch, 1).await.unwrap(),
        if end == 2 { Outcome::InLog } else { Outcome::NotInLog }
    );
    assert_eq!(log.outcome(epoch, end).await.unwrap(), Outcome::NotInLog);
    log.trim(end).await.unwrap();
    assert_eq!(log.outcome(epoch, 0).await.unwrap(), Outcome::Trimmed);
    log.delete().await.unwrap();
    log.take_over().await.unwrap();
    assert!(matches!(log.outcome(epoch, 0).await, Err(Error::LogDeleted(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn a_close_that_has_timed_out_can_be_retried() {
    let (mut cluster, _) = start(3).await;
    let client = impatient(&cluster).await;
    let log = client.log("x");
    let writer = retry(|| log.take_over()).await;
    append(&writer, 1).await;
    cluster.stop_metastore(0).await;
    // By the third call, the request and the read after it have both timed out.
    for _ in 0..3 {
        assert!(writer.close().await.unwrap_err().is_retryable());
    }
    assert!(writer.is_closed());
    cluster.start_metastore(0).await.unwrap();
    assert_eq!(retry(|| writer.close()).await, 1);
    assert!(!retry(|| log.info()).await.is_open);
    cluster.stop().await;
}

#[tokio::test]
async fn threads_do_not_fill_the_budget_for_each_other() {
    let (cluster, client) = start(3).await;
    let writer = Arc::new(client.log("x").take_over().await.unwrap());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..1000).for_each(|_| drop(writer.try_append("record").unwrap())));
        }
    });
    let (first, second) = tokio::join!(writer.confirmed(3999), writer.confirmed(3999));
    assert_eq!((first.unwrap(), second.unwrap()), (4000, 4000));
    assert!(matches!(writer.confirmed(4000).await, Err(Error::Invalid(_))));

    let [used, late] =
        [writer.reserve(9).await.unwrap().detach(), writer.reserve(9).await.unwrap().detach()];
    assert_eq!(used.append("detached").unwrap().await.unwrap(), 4000);
    drop(writer);
    assert!(matches!(late.append("late"), Err(Error::Closed(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn stalled_logs_do_not_stall_the_others() {
    let (mut cluster, _) = start(3).await;
    let mut config = cluster.config();
    config.budgets = Budgets::default().with_unconfirmed_bytes(2 << 20);
    let client = Client::connect(config).await.unwrap();
    let all = LogOptions::default().with_replication(Replication::new(3, 3, 3).unwrap());
    let (healthy, mut stalled) = (client.log("healthy").take_over().await.unwrap(), Vec::new());
    for number in 0..16 {
        stalled.push(
            client.log(&format!("stalled-{number}")).with_options(all).take_over().await.unwrap(),
        );
    }
    cluster.kill_bookie(0).await;
    for writer in &stalled {
        while writer.try_append("record").is_ok() {}
    }
    healthy.try_append(vec![0; 100_000]).unwrap().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_takeover_that_is_not_polled_holds_up_no_other() {
    let (cluster, client) = start(3).await;
    let take_over = |name: String| client.log(&name).take_over().announce("address");
    let mut writers =
        stream::iter(0..16).map(|number| take_over(format!("log-{number}"))).buffer_unordered(8);
    while let Some(writer) = writers.next().await {
        timeout(TIMEOUT, take_over(format!("{}-index", writer.unwrap().log().name())))
            .await
            .unwrap()
            .unwrap();
    }
    cluster.stop().await;
}

#[tokio::test]
async fn an_unused_reservation_holds_up_no_append() {
    let (cluster, _) = start(3).await;
    let mut config = cluster.config();
    config.budgets = Budgets::default().with_unconfirmed_bytes(2 << 20);
    let client = Client::connect(config).await.unwrap();
    let [first, second, third] = ["a", "b", "c"].map(|name| client.log(name).take_over());
    let (first, second, third) = tokio::try_join!(first, second, third).unwrap();
    let _unused = first.reserve(1).await.unwrap();
    let others = (second.reserve(1 << 20).await.unwrap(), third.reserve(1000 << 10).await.unwrap());
    let (appended, ()) = tokio::join!(biased; timeout(TIMEOUT, first.append(vec![0; 100_000])), async { drop(others) });
    assert_eq!(appended.unwrap().unwrap().await.unwrap(), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn closing_a_client_ends_its_calls_and_its_announcements() {
    let (cluster, client) = start(3).await;
    let log = client.log("x");
    let writer = log.campaign("address").with_lease(10 * TIMEOUT).await.unwrap();
    append(&writer, 1).await;
    let mut tail = log.tail(0);
    tail.next().await.unwrap().unwrap();
    client.close().await;
    assert!(matches!(tail.next().await, Some(Err(Error::RuntimeEnded { .. }))));
    assert!(matches!(writer.closed().await, Error::RuntimeEnded { .. }));
    assert!(matches!(log.info().await, Err(Error::RuntimeEnded { .. })));
    client.close().await;

    let standby = cluster.client().await.unwrap().log("x").campaign("other");
    assert_eq!(timeout(TIMEOUT, standby).await.unwrap().unwrap().flush().await.unwrap(), 1);
    cluster.stop().await;
}
