//! A client belongs to the runtime in which it was connected. Any thread and any runtime may call it.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake};
use std::thread::{self, Thread};

use futures::FutureExt;
use inkfast::ledger::LedgerWriter;
use inkfast::{BatchWriter, Client, Error, LogWriter, blocking};
use inkfast_testing::Cluster;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::TIMEOUT;

/// A cluster with a runtime of its own.
fn start() -> (Runtime, Cluster) {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start(3)).unwrap();
    (servers, cluster)
}

/// Runs a future to its end without a runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(thread::current())).into();
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        thread::park();
    }
}

async fn append(writer: &LogWriter, record: &'static str) -> Result<u64, Error> {
    writer.append(record).await?.await
}

/// Returns the errors of all kinds of calls.
async fn call_all(client: &Client, writer: &LogWriter, ledger: &LedgerWriter) -> Vec<Error> {
    let log = client.log("x");
    vec![
        append(writer, "late").await.unwrap_err(),
        writer.try_append("late").unwrap_err(),
        writer.ensure_linearizable().await.unwrap_err(),
        writer.close().await.unwrap_err(),
        writer.closed().await,
        log.take_over().await.unwrap_err(),
        log.trim(1).await.unwrap_err(),
        log.delete().await.unwrap_err(),
        log.end().await.unwrap_err(),
        log.info().await.unwrap_err(),
        log.cursor("c").get().await.unwrap_err(),
        log.cursors().await.unwrap_err(),
        log.created().await.unwrap_err(),
        log.leaders().next().await.unwrap().unwrap_err(),
        log.read(..).next().await.unwrap().unwrap_err(),
        log.tail(0).next().await.unwrap().unwrap_err(),
        client.list_logs().await.unwrap_err(),
        client.list_ledgers(None).next().await.unwrap().unwrap_err(),
        client.open_ledger(ledger.id()).await.unwrap_err(),
        ledger.append("late").await.unwrap_err(),
        ledger.close().await.unwrap_err(),
    ]
}

#[test]
fn a_writer_ends_with_a_runtime_that_has_never_run_its_tasks() {
    let (servers, cluster) = start();
    let own = Builder::new_current_thread().enable_all().build().unwrap();
    let client = own.block_on(cluster.client()).unwrap();
    let writer = own.block_on(client.create_ledger(Default::default())).unwrap();
    drop(own);
    let error = block_on(writer.append("late")).unwrap_err();
    assert!(error.has_ended() && !error.may_have_happened(), "{error}");
    servers.block_on(cluster.stop());
}

#[test]
fn calls_fail_once_the_runtime_of_the_client_has_ended() {
    let (servers, mut cluster) = start();
    let own = Runtime::new().unwrap();
    let (client, writer, ledger, mut tail) = own.block_on(async {
        let client = cluster.client().await.unwrap();
        let writer = client.log("x").take_over().await.unwrap();
        append(&writer, "first").await.unwrap();
        let mut tail = client.log("x").tail(0);
        tail.next().await.unwrap().unwrap();
        let ledger = client.create_ledger(Default::default()).await.unwrap();
        (client, writer, ledger, tail)
    });
    servers.block_on(async {
        for bookie in 0..3 {
            cluster.pause_bookie(bookie).await;
        }
    });
    let (in_flight, in_ledger) = own.block_on(async {
        let in_flight = writer.append("in flight").await.unwrap();
        (in_flight, ledger.append("in flight").await.unwrap())
    });
    let tail = servers.spawn(async move { tail.next().await.unwrap().unwrap_err() });
    drop(own);

    let calls = async {
        assert!(matches!(in_flight.await, Err(Error::Unknown { position: 1, .. })));
        let in_ledger = in_ledger.await.unwrap_err();
        assert!(in_ledger.has_ended() && in_ledger.may_have_happened(), "{in_ledger}");
        let mut errors = call_all(&client, &writer, &ledger).await;
        errors.push(tail.await.unwrap());
        errors
    };
    let errors = servers.block_on(async { timeout(TIMEOUT, calls).await });
    for (call, error) in errors.expect("no call hangs").iter().enumerate() {
        assert!(error.has_ended() && !error.may_have_happened(), "call {call}: {error}");
    }
    servers.block_on(cluster.stop());
}

#[test]
fn what_was_on_its_way_when_the_runtime_ended_may_have_happened() {
    let (servers, mut cluster) = start();
    let own = Runtime::new().unwrap();
    let (log, writer, mut leaders) = own.block_on(async {
        let log = cluster.client().await.unwrap().log("x");
        let writer = BatchWriter::new(log.take_over().await.unwrap());
        let mut leaders = log.leaders();
        leaders.next().await.unwrap().unwrap();
        (log, writer, leaders)
    });
    servers.block_on(async {
        for bookie in 0..3 {
            cluster.pause_bookie(bookie).await;
        }
        cluster.pause_metastore(0).await;
    });
    let command = own.block_on(writer.append("in flight")).unwrap();
    own.block_on(async {
        while writer.writer().status().unconfirmed_records == 0 {
            tokio::task::yield_now().await;
        }
    });
    let mut deletion = Box::pin(log.delete());
    assert!((&mut deletion).now_or_never().is_none(), "the metastore is paused");
    drop(own);

    servers.block_on(async {
        let error = timeout(TIMEOUT, command).await.unwrap().unwrap_err();
        assert!(error.may_have_happened(), "the command: {error:?}");
        let error = timeout(TIMEOUT, deletion).await.unwrap().unwrap_err();
        assert!(error.may_have_happened(), "the deletion: {error:?}");
        // A stream ends with its error.
        let ended = timeout(TIMEOUT, leaders.next()).await.unwrap();
        assert!(ended.unwrap().unwrap_err().has_ended());
        assert!(leaders.next().await.is_none());
        cluster.resume_metastore(0);
        cluster.stop().await;
    });
}

#[test]
fn a_client_can_be_called_from_any_runtime_and_from_none() {
    let (servers, cluster) = start();
    let client = servers.block_on(cluster.client()).unwrap();
    let call = || Runtime::new().unwrap();
    let writer = call().block_on(client.log("x").take_over()).unwrap();
    let appended = call().block_on(async { timeout(TIMEOUT, append(&writer, "a")).await });
    assert_eq!(appended.expect("the writer outlives the runtime that made it").unwrap(), 0);

    let log = client.log("y");
    let writer = block_on(log.take_over()).unwrap();
    block_on(append(&writer, "b")).unwrap();
    assert_eq!(block_on(log.read(..).next()).unwrap().unwrap().bytes, "b");
    assert_eq!(block_on(writer.close()).unwrap(), 1);
    servers.block_on(cluster.stop());
}

#[test]
fn a_blocking_client_can_be_dropped_in_an_async_function() {
    let (servers, cluster) = start();
    let client = blocking::Client::connect(cluster.config()).unwrap();
    let writer = client.log("x").take_over().unwrap();
    writer.append("a").unwrap();
    servers.block_on(async move {
        drop(client);
        drop(writer);
    });
    servers.block_on(cluster.stop());
}
