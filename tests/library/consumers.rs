//! What consumers of a log need: tails that begin early or late, and cursors.

use std::future::poll_fn;
use std::task::Poll;

use futures::FutureExt;
use inkfast::{Error, Start};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Archiver, Lineage, Restore, RestorePlan};
use tokio::time::timeout;

use crate::{TIMEOUT, start};

#[tokio::test]
async fn a_tail_can_wait_for_its_log() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let consumer = tokio::spawn({
        let log = log.clone();
        async move {
            log.created().await?;
            log.tail(0).next().await.unwrap()
        }
    });
    let writer = log.take_over().await.unwrap();
    writer.append("a").await.unwrap().await.unwrap();
    let first = timeout(TIMEOUT, consumer).await.unwrap().unwrap().unwrap();
    assert_eq!((first.position, first.bytes), (0, "a".into()));
    cluster.stop().await;
}

#[tokio::test]
async fn a_tail_that_waits_for_a_restore_gets_only_new_records() {
    let (cluster, client) = start(3).await;
    let first_new_record = |name| {
        let mut tail = client.log(name).tail_new();
        tokio::spawn(async move { tail.next().await.unwrap() })
    };
    let before_restore = ["gap", "no-gap"].map(|name| (name, first_new_record(name)));

    // Meanwhile, these tails begin to wait.
    let writer = client.log("orders").take_over().await.unwrap();
    writer.append("old").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    let home = tempfile::TempDir::new().unwrap();
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client.clone(), archive.clone(), vec!["*".parse().unwrap()], 0);
    archiver.unwrap().pass(None, &|_| {}).await.unwrap();
    let archived = archive.logs("orders").await.unwrap();
    let lineage = Lineage::read(&archive, &archived).await.unwrap();
    let admin = inkfast::Client::connect(cluster.admin_config()).await.unwrap();

    for (name, before_restore) in before_restore {
        let mut plan = RestorePlan::new(&lineage, &archived[0], None, (None, None)).unwrap();
        if name == "no-gap" {
            plan.leave_no_gap();
        }
        let restore = Restore::begin(&admin, &archive, admin.log(name), plan, None).await.unwrap();
        let during_restore = first_new_record(name);
        client.log(name).end().await.unwrap_err();
        restore.unwrap().run(&archive, |_| {}, std::future::pending::<()>()).await.unwrap();

        let writer = client.log(name).take_over().await.unwrap();
        writer.append("new").await.unwrap().await.unwrap();
        for tail in [before_restore, during_restore] {
            let record = timeout(TIMEOUT, tail).await.unwrap().unwrap();
            assert_eq!(record.unwrap().bytes, "new", "{name}");
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_tail_can_begin_at_the_end() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let writer = log.take_over().await.unwrap();
    writer.append("old").await.unwrap().await.unwrap();
    let mut tail = log.tail_new();
    let first = tail.next();
    tokio::pin!(first);
    // It does not say when it has begun, so there are records until it gets one.
    let first = timeout(TIMEOUT, async {
        loop {
            writer.append("new").await.unwrap().await.unwrap();
            if let Some(first) = (&mut first).now_or_never() {
                return first.unwrap().unwrap();
            }
        }
    });
    assert_eq!(first.await.unwrap().bytes, "new");
    cluster.stop().await;
}

#[tokio::test]
async fn a_cursor_moves_only_for_one_consumer() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let _writer = log.take_over().await.unwrap();
    let [first, second] = [log.cursor("billing"), log.cursor("billing")];
    let (_, version) = first.get().await.unwrap();
    let moved = first.set(5, version).await.unwrap();
    assert!(matches!(second.set(3, version).await, Err(Error::CursorMoved(_))));
    second.set(6, moved).await.unwrap();
    assert!(matches!(first.set(7, moved).await, Err(Error::CursorMoved(_))));
    assert_eq!(first.get().await.unwrap().0, 6);
    cluster.stop().await;
}

#[tokio::test]
async fn cursors_can_be_listed_and_deleted() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let _writer = log.take_over().await.unwrap();
    assert!(log.cursors().await.unwrap().is_empty());
    for (name, position) in [("billing", 7), ("audit", 3)] {
        let cursor = log.cursor(name);
        let (_, version) = cursor.get().await.unwrap();
        cursor.set(position, version).await.unwrap();
    }
    let cursors = log.cursors().await.unwrap();
    assert_eq!(cursors, [("audit".to_owned(), 3), ("billing".to_owned(), 7)].into());
    log.cursor("audit").delete().await.unwrap();
    log.cursor("audit").delete().await.unwrap();
    assert_eq!(log.cursors().await.unwrap().into_keys().collect::<Vec<_>>(), ["billing"]);
    assert_eq!(log.cursor("audit").get().await.unwrap().0, 0);
    cluster.stop().await;
}

/// The log is replaced after each of the steps in which the consumer is opened.
#[tokio::test]
async fn a_consumer_never_puts_its_start_on_a_later_log() {
    let (cluster, client) = start(3).await;
    for steps in 1.. {
        let log = client.log(&format!("orders-{steps}"));
        log.take_over().await.unwrap().append("a").await.unwrap().await.unwrap();
        log.take_over().await.unwrap();
        assert_eq!(log.trim(1).await.unwrap(), 1);
        let (mut opening, mut polls) = (Box::pin(log.consumer("billing", Start::Beginning)), 0);
        let paused = poll_fn(|context| {
            polls += 1;
            if polls > steps { Poll::Ready(None) } else { opening.poll_unpin(context).map(Some) }
        });
        if let Some(opened) = paused.await {
            assert!(steps > 2 && opened.unwrap().position() == 1);
            break;
        }
        log.delete().await.unwrap();
        log.take_over().await.unwrap();
        let opened = opening.await;
        assert_ne!(
            log.cursors().await.unwrap().get("billing"),
            Some(&1),
            "after {steps} steps: {opened:?}"
        );
    }
    cluster.stop().await;
}
