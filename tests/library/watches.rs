//! Streams and waiting calls continue after a restart of the metastore, and after its restore from a backup.
//! Both end all watches.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use inkfast::ledger::{CreateOptions, EntryId};
use inkfast::{Client, Error, Items, Leader, Log, LogWriter, Replication};
use inkfast_catalog::restored::fence_writers;
use inkfast_metastore::{Metastore, Transaction};
use inkfast_testing::Cluster;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::{TIMEOUT, metastore, start};

/// Longer than any test: an announcement with this lease does not expire.
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outage {
    Restart,
    Restore,
}

impl Outage {
    async fn happen(self, cluster: &mut Cluster) {
        // A change that no watch has seen, and that the metastore forgets.
        metastore(cluster).commit(Transaction::new().put("other", "value")).await.unwrap();
        match self {
            Self::Restart => {
                cluster.stop_metastore(0).await;
                cluster.start_metastore(0).await.unwrap();
            }
            Self::Restore => {
                let backup = back_up(cluster).await;
                restore(cluster, backup).await;
            }
        }
    }
}

async fn back_up(cluster: &Cluster) -> PathBuf {
    let store = metastore(cluster);
    let (mut backup, mut bytes) = (store.backup().await.unwrap(), Vec::new());
    while let Some(piece) = backup.next().await.unwrap() {
        bytes.extend(piece);
    }
    let file = cluster.dir().join("backup");
    fs::write(&file, bytes).unwrap();
    file
}

/// Restores the metastore, and waits until the running bookies have registered again.
async fn restore(cluster: &mut Cluster, backup: PathBuf) {
    let running = registered(&cluster.client().await.unwrap()).await;
    cluster.stop_metastore(0).await;
    let dir = cluster.dir().join("metastore");
    fs::remove_dir_all(&dir).unwrap();
    inkfast_metastore_server::restore(&backup, &dir, |rows| fence_writers(rows)).await.unwrap();
    cluster.start_metastore(0).await.unwrap();
    let client = cluster.client().await.unwrap();
    until(async || registered(&client).await == running).await;
}

async fn registered(client: &Client) -> usize {
    client.catalog().registrations().await.unwrap().len()
}

async fn until(condition: impl AsyncFn() -> bool) {
    soon(async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.unwrap()
}

/// A stream that a task polls all the time, so that it waits in its watch.
struct Polled<T>(mpsc::Receiver<Option<Result<T, Error>>>);

impl<T: Send + 'static> Polled<T> {
    fn new(mut items: Items<T>) -> Self {
        let (sender, receiver) = mpsc::channel(16);
        tokio::spawn(async move { while sender.send(items.next().await).await.is_ok() {} });
        Self(receiver)
    }

    async fn next(&mut self) -> Option<Result<T, Error>> {
        soon(self.0.recv()).await.unwrap()
    }

    async fn item(&mut self) -> T {
        self.next().await.unwrap().unwrap()
    }
}

impl Polled<Leader> {
    /// Skips items up to this one.
    async fn reach(&mut self, epoch: Option<u64>, announcement: Option<&'static str>) {
        loop {
            let leader = self.item().await;
            if (leader.epoch, leader.announcement) == (epoch, announcement.map(Bytes::from)) {
                return;
            }
        }
    }
}

/// Takes a log over and appends a record.
async fn write(log: &Log, record: &'static str) -> (LogWriter, u64) {
    let writer = log.take_over().await.unwrap();
    let position = writer.append(record).await.unwrap().await.unwrap();
    (writer, position)
}

/// Declares two tests: one with a restart, and one with a restore.
macro_rules! across_outages {
    ($($name:ident),*) => {$(
        mod $name {
            #[tokio::test]
            async fn after_a_restart() {
                Box::pin(super::$name(super::Outage::Restart)).await;
            }

            #[tokio::test]
            async fn after_a_restore() {
                Box::pin(super::$name(super::Outage::Restore)).await;
            }
        }
    )*};
}

across_outages!(
    leaders_continue,
    log_tails_continue,
    a_new_log_is_noticed,
    a_ledger_tail_ends_with_its_ledger,
    an_idle_writer_learns_that_it_is_fenced,
    a_writer_finds_a_new_bookie,
    bookies_delete_the_entries_of_deleted_ledgers
);

async fn leaders_continue(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let log = client.log("service");
    let first = log.take_over().announce("first").with_lease(HOUR).await.unwrap();
    let (mut polled, mut idle) = (Polled::new(log.leaders()), log.leaders());
    polled.reach(Some(first.epoch()), Some("first")).await;
    soon(idle.next()).await.unwrap().unwrap();

    outage.happen(&mut cluster).await;
    let epoch = first.epoch();
    drop(first);
    polled.reach(Some(epoch), None).await;
    let second = log.take_over().after(epoch).announce("second").await.unwrap();
    polled.reach(Some(second.epoch()), Some("second")).await;
    assert_eq!(soon(idle.next()).await.unwrap().unwrap().epoch, Some(second.epoch()));
    cluster.stop().await;
}

async fn log_tails_continue(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let (open, closed) = (client.log("open"), client.log("closed"));
    let _idle = write(&open, "first").await;
    write(&closed, "first").await.0.close().await.unwrap();
    let mut tails = [open, closed].map(|log| (Polled::new(log.tail(0)), log));
    for (tail, _) in &mut tails {
        assert_eq!(tail.item().await.bytes, "first");
    }

    outage.happen(&mut cluster).await;
    for (mut tail, log) in tails {
        // After a restore, this takeover leaves a gap.
        crate::retry(|| log.take_over().into_future()).await;
        assert_eq!(crate::retry(|| log.last()).await.unwrap().bytes, "first");
        let (_writer, position) = write(&log, "second").await;
        match (outage, tail.next().await.unwrap()) {
            (Outage::Restart, Ok(record)) => assert_eq!(record.bytes, "second"),
            (Outage::Restore, Err(Error::Lost { from: 1, to, .. })) => assert_eq!(to, position),
            (_, other) => panic!("{other:?}"),
        }
    }
    cluster.stop().await;
}

async fn a_new_log_is_noticed(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let log = client.log("late");
    let mut new = Polled::new(log.tail_new());
    let created = tokio::spawn({
        let log = log.clone();
        async move { log.created().await }
    });
    // Meanwhile, both calls begin to wait.
    write(&client.log("other"), "record").await;

    outage.happen(&mut cluster).await;
    assert!(!created.is_finished());
    let _writer = write(&log, "first").await;
    soon(created).await.unwrap().unwrap();
    assert_eq!(new.item().await.bytes, "first");
    cluster.stop().await;
}

async fn a_ledger_tail_ends_with_its_ledger(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("first").await.unwrap().await.unwrap();
    let reader = client.open_ledger(writer.id()).await.unwrap();
    let mut tail = Polled::new(reader.tail(EntryId::FIRST));
    assert_eq!(tail.item().await.payload(), "first");

    outage.happen(&mut cluster).await;
    client.recover_ledger(writer.id()).await.unwrap();
    assert!(tail.next().await.is_none());
    cluster.stop().await;
}

async fn an_idle_writer_learns_that_it_is_fenced(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let writer = client.log("orders").take_over().await.unwrap();
    let closed = tokio::spawn(async move { writer.closed().await });
    write(&client.log("other"), "record").await;

    outage.happen(&mut cluster).await;
    // A restore fences all writers.
    if outage == Outage::Restart {
        assert!(!closed.is_finished());
        cluster.client().await.unwrap().log("orders").take_over().await.unwrap();
    }
    let error = soon(closed).await.unwrap();
    assert!(error.is_fenced(), "{error}");
    cluster.stop().await;
}

/// Only the client's watch on the registrations tells a writer which bookies can replace another.
async fn a_writer_finds_a_new_bookie(outage: Outage) {
    let (mut cluster, _) = start(3).await;
    cluster.stop_bookie(2).await;
    let client = cluster.client().await.unwrap();
    let options = CreateOptions::default().with_replication(Replication::new(2, 2, 2).unwrap());
    client.create_ledger(options.clone()).await.unwrap();

    outage.happen(&mut cluster).await;
    let writer = client.create_ledger(options).await.unwrap();
    writer.append("first").await.unwrap().await.unwrap();
    cluster.start_bookie(2).await.unwrap();
    cluster.stop_bookie(0).await;
    soon(writer.append("second").await.unwrap()).await.unwrap();
    cluster.stop().await;
}

async fn bookies_delete_the_entries_of_deleted_ledgers(outage: Outage) {
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("first").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    // It keeps the metadata, and reads from the bookies.
    let reader = client.open_ledger(writer.id()).await.unwrap();

    outage.happen(&mut cluster).await;
    reader.read(..).next().await.unwrap().unwrap();
    client.delete_ledger(writer.id()).await.unwrap();
    until(async || reader.read(..).next().await.unwrap().is_err()).await;
    cluster.stop().await;
}

#[tokio::test]
async fn all_that_waits_for_a_log_learns_that_the_backup_lacks_it() {
    let (mut cluster, client) = start(3).await;
    let backup = back_up(&cluster).await;
    let log = client.log("orders");
    let writer = log.take_over().announce("first").with_lease(HOUR).await.unwrap();
    writer.append("first").await.unwrap().await.unwrap();
    let (mut leaders, mut tail) = (Polled::new(log.leaders()), Polled::new(log.tail(0)));
    leaders.reach(Some(writer.epoch()), Some("first")).await;
    tail.item().await;

    restore(&mut cluster, backup).await;
    leaders.reach(None, None).await;
    let error = tail.next().await.unwrap().unwrap_err();
    assert!(matches!(error, Error::LogDeleted(_)), "{error}");
    assert!(tail.next().await.is_none() && tail.next().await.is_none());
    let error = soon(writer.closed()).await;
    assert!(error.is_fenced(), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn leaders_report_takeovers_without_an_announcement_and_deletions() {
    let (cluster, client) = start(3).await;
    let log = client.log("service");
    let mut leaders = Polled::new(log.leaders());
    leaders.reach(None, None).await;
    for _ in 0..2 {
        let writer = log.take_over().await.unwrap();
        leaders.reach(Some(writer.epoch()), None).await;
    }
    log.delete().await.unwrap();
    leaders.reach(None, None).await;

    // The announcement of a dead writer outlives the log.
    let epoch = lead_and_die(&cluster).await;
    leaders.reach(Some(epoch), Some("dead")).await;
    log.delete().await.unwrap();
    leaders.reach(None, None).await;
    cluster.stop().await;
}

/// Takes the log `service` over in a runtime that then shuts down. Returns the epoch.
async fn lead_and_die(cluster: &Cluster) -> u64 {
    let config = cluster.config();
    let process = tokio::task::spawn_blocking(|| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let writer = runtime.block_on(async {
            let log = Client::connect(config).await.unwrap().log("service");
            log.take_over().announce("dead").with_lease(HOUR).await.unwrap()
        });
        drop(runtime);
        writer.epoch()
    });
    process.await.unwrap()
}
