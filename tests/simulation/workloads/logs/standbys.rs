//! Standbys follow the leaders of a log, and take it over when there is none. A leader resigns, is fenced,
//! or dies with its process.
//!
//! Two invariants hold for a stream of leaders: its epochs never decrease, and it does not differ for long from
//! the first item of a new stream, while the metastore responds.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join;
use inkfast::{Error, Leader, Log, LogWriter};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::workloads::{RETRY_PAUSE, Session};

/// The time between two comparisons with a new stream, and the longest time that a new stream may take for
/// the metastore to count as responding.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After this many consecutive differences, a stream without a new item is stale. A watch notices a lost
/// leader of the metastore within 6 s, and a backoff takes at most 5 s.
const DIFFERENCES_MAX: usize = 15;
/// The turns of a standby after the work is over, when all servers have just restarted.
const LAST_TURNS: usize = 2;

/// The latest item of a stream of leaders; none while the stream is not polled.
type Latest = watch::Receiver<Option<Leader>>;

/// Stands by for a log that often changes hands, and for one that seldom does. The streams of the second
/// wait long enough for the metastore to forget their revisions.
pub(crate) async fn stand_by(session: Session) {
    let busy = Box::pin(run(&session, "busy-service", 2000));
    join(busy, Box::pin(run(&session, "quiet-service", 200_000))).await;
}

/// Takes turns after pauses of up to `pause_ms`.
async fn run(session: &Session, name: &str, pause_ms: u64) {
    let log = session.client.log(name);
    let (sender, latest) = watch::channel(None);
    let work = async {
        while !session.oracle.is_over() {
            session.pause(pause_ms).await;
            take_turn(session, &log, &latest).await;
        }
        for _ in 0..LAST_TURNS {
            take_turn(session, &log, &latest).await;
        }
        check_fresh(session, &log, latest.clone()).await;
    };
    let check = async {
        loop {
            check_fresh(session, &log, latest.clone()).await;
            sleep(PROBE_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        Err(error) = follow(session, &log, &sender, pause_ms) => {
            session.oracle.violation(format!("the stream of leaders has failed: {error}"));
        }
        () = work => {}
        () = check => {}
    }
}

/// Returns whether the log is deleted in this run. A new log may have a lower epoch than a deleted one.
const fn has_deletions(session: &Session) -> bool {
    session.shape.bookies.is_multiple_of(2)
}

/// Publishes each item of one stream, and checks it against the previous one. After some items the stream is
/// not polled for up to `pause_ms`, as that of a busy program.
async fn follow(
    session: &Session,
    log: &Log,
    latest: &watch::Sender<Option<Leader>>,
    pause_ms: u64,
) -> Result<Infallible, Error> {
    let mut leaders = log.leaders();
    loop {
        let leader = leaders.next().await.expect("only an error ends the stream")?;
        if let Some(before) = latest.send_replace(Some(leader.clone()))
            && (before == leader || (leader.epoch < before.epoch && !has_deletions(session)))
        {
            session.oracle.violation(format!("{leader:?} came after {before:?}"));
        }
        session.oracle.count("leaders followed");
        if fastrand::bool() {
            latest.send_replace(None);
            session.pause(pause_ms).await;
            latest.send_replace(Some(leader));
        }
    }
}

/// Waits until the stream has a new item or agrees with a new stream, or the metastore is slow.
async fn check_fresh(session: &Session, log: &Log, mut latest: Latest) {
    let Some(known) = latest.borrow_and_update().clone() else { return };
    for _ in 0..DIFFERENCES_MAX {
        let Ok(Some(Ok(fresh))) = timeout(PROBE_INTERVAL, log.leaders().next()).await else {
            return;
        };
        if known == fresh || timeout(PROBE_INTERVAL, latest.changed()).await.is_ok() {
            return;
        }
    }
    session.oracle.violation(format!("a stream of leaders is stale: it is still at {known:?}"));
}

/// Leads for a while if there is no leader. Now and then acts as a client that is no standby instead.
async fn take_turn(session: &Session, log: &Log, latest: &Latest) {
    sleep(RETRY_PAUSE).await;
    let leader = latest.borrow().clone();
    // Errors are ignored: calls may fail during faults, and another standby may be faster.
    match (fastrand::u8(..8), leader) {
        (0 | 1, _) => drop(session.call("log.writer", 90, log.take_over()).await),
        (2, _) if has_deletions(session) => {
            drop(session.call("log.delete", 90, log.delete()).await)
        }
        (_, Some(Leader { epoch, announcement: None, .. })) => {
            let lease = Duration::from_millis(fastrand::u64(500..5000));
            let name = format!("machine {}", session.machine);
            let take_over = log.take_over().after(epoch).announce(name).with_lease(lease);
            if let Ok(writer) = session.call("log.writer", 90, take_over).await {
                session.oracle.count("takeovers by standbys");
                lead(session, writer).await;
            }
        }
        _ => {}
    }
}

/// Leads until the writer is fenced or resigns, with or without closing its segment.
async fn lead(session: &Session, writer: LogWriter) {
    tokio::select! {
        biased;
        _ = writer.closed() => return,
        () = session.pause(10_000) => {}
    }
    if fastrand::bool() {
        drop(session.call("log.close", 130, writer.close()).await);
    }
}
