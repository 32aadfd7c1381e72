//! The real SlateDB, with its objects in local files and its write-ahead log on a real cluster.

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use inkfast::ledger::{LedgerId, LedgerState};
use inkfast::{Client, Config, PAYLOAD_BYTES_MAX};
use inkfast_slatedb::InkfastWal;
use inkfast_testing::Cluster;
use slatedb::admin::Admin;
use slatedb::config::{
    FlushOptions, FlushType, GarbageCollectorDirectoryOptions, GarbageCollectorOptions,
};
use slatedb::object_store::ObjectStore;
use slatedb::object_store::local::LocalFileSystem;
use slatedb::wal::{WalError, WriterInit, WriterInitResult, WriterManifest};
use slatedb::{CloseReason, Db, DbReader, DbReaderMode, ErrorKind};
use tempfile::TempDir;
use tokio::sync::Notify;
use tokio::time::timeout;

mod disasters;
mod latency;
/// Its unit tests run here: another program with SlateDB in it would take as long to build.
#[path = "../../src/record.rs"]
mod record;

const PATH: &str = "tenants/accounts";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The client's configuration file and the directory of the objects, for the process that is killed.
const CONFIG: &str = "INKFAST_CONFIG";
const OBJECTS: &str = "INKFAST_TEST_OBJECTS";

type Outcome = Result<(), Box<dyn Error>>;

/// A cluster and an object store.
struct Setup {
    cluster: Cluster,
    objects: TempDir,
    wal: InkfastWal,
}

impl Setup {
    async fn new(bookies: usize) -> Result<Self, Box<dyn Error>> {
        let cluster = Cluster::start(bookies).await?;
        let wal = InkfastWal::new(cluster.client().await?);
        Ok(Self { cluster, objects: TempDir::new()?, wal })
    }

    fn store(&self) -> Result<Arc<dyn ObjectStore>, Box<dyn Error>> {
        Ok(Arc::new(LocalFileSystem::new_with_prefix(self.objects.path())?))
    }

    async fn open(&self) -> Result<Db, Box<dyn Error>> {
        Ok(Db::builder(PATH, self.store()?).with_wal_writer(self.wal.writer(PATH)).build().await?)
    }
}

fn key(number: u64) -> String {
    format!("key-{number:06}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_opened_again_with_everything_that_was_flushed() -> Outcome {
    let setup = Setup::new(3).await?;
    let db = setup.open().await?;
    for number in 0..500 {
        db.put(key(number), number.to_string()).await?;
    }
    db.delete(key(7)).await?;
    db.flush().await?;
    // Without closing, as a crash would leave it.
    drop(db);

    let db = setup.open().await?;
    assert_eq!(db.get(key(0)).await?.as_deref(), Some(&b"0"[..]));
    assert_eq!(db.get(key(7)).await?, None);
    let mut rows = db.scan(key(0)..).await?;
    let mut count = 0;
    while rows.next().await?.is_some() {
        count += 1;
    }
    assert_eq!(count, 499);
    db.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_instance_fences_the_first_and_a_reader_follows_both() -> Outcome {
    let setup = Setup::new(3).await?;
    let first = setup.open().await?;
    first.put("a", "1").await?;
    first.flush().await?;
    let reader = DbReader::builder(PATH, setup.store()?)
        .with_wal_reader(setup.wal.reader(PATH))
        .with_reader_mode(DbReaderMode::FollowLatest)
        .build()
        .await?;
    assert_eq!(reader.get("a").await?.as_deref(), Some(&b"1"[..]));

    let second = setup.open().await?;
    assert_eq!(second.get("a").await?.as_deref(), Some(&b"1"[..]));
    second.put("a", "2").await?;
    second.flush().await?;
    let late = async { first.put("a", "3").await.map(drop).and(first.flush().await) };
    let fenced = timeout(TIMEOUT, late).await?.expect_err("the first instance continues");
    assert_eq!(fenced.kind(), ErrorKind::Closed(CloseReason::Fenced));

    let followed = async {
        while reader.get("a").await?.as_deref() != Some(b"2") {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok::<_, slatedb::Error>(())
    };
    timeout(TIMEOUT, followed).await??;
    reader.close().await?;
    second.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

/// Takes the log over only when the test lets it, as a process does that was suspended.
struct LateOpener {
    opener: Box<dyn WriterInit>,
    begun: Arc<Notify>,
    go_on: Arc<Notify>,
}

#[async_trait]
impl WriterInit for LateOpener {
    async fn fence_and_init(
        &self,
        manifest: &mut WriterManifest,
    ) -> Result<WriterInitResult, WalError> {
        self.begun.notify_one();
        self.go_on.notified().await;
        self.opener.fence_and_init(manifest).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_instance_that_opens_late_leaves_the_log_to_the_newer_one() -> Outcome {
    let setup = Setup::new(3).await?;
    let [begun, go_on] = [(); 2].map(|()| Arc::new(Notify::new()));
    let opener = setup.wal.writer(PATH);
    let late = LateOpener { opener, begun: begun.clone(), go_on: go_on.clone() };
    let older = Db::builder(PATH, setup.store()?).with_wal_writer(Box::new(late)).build();
    let older = tokio::spawn(older);
    timeout(TIMEOUT, begun.notified()).await?;

    let newer = setup.open().await?;
    newer.put("a", "1").await?;
    newer.flush().await?;
    go_on.notify_one();
    let fenced = timeout(TIMEOUT, older).await??.err().expect("the older instance has opened");
    assert_eq!(fenced.kind(), ErrorKind::Closed(CloseReason::Fenced));
    newer.put("a", "2").await?;
    newer.flush().await?;
    newer.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_instance_opens_although_an_older_one_takes_the_log_from_it() -> Outcome {
    let mut setup = Setup::new(3).await?;
    let client = setup.cluster.client().await?;
    let log = client.log(PATH);
    let ledger = LedgerId::new(log.take_over().await?.epoch()).expect("an epoch is a ledger's id");
    // With one bookie, the newest instance gets no further than the recovery of this ledger.
    for bookie in [0, 1] {
        setup.cluster.pause_bookie(bookie).await;
    }
    let newest = Db::builder(PATH, setup.store()?).with_wal_writer(setup.wal.writer(PATH)).build();
    let mut newest = pin!(newest);
    let begun = async {
        while client.ledger_metadata(ledger).await?.state == LedgerState::Open {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, inkfast::Error>(())
    };
    tokio::select! {
        _ = &mut newest => panic!("the instance has opened without a quorum"),
        begun = timeout(TIMEOUT, begun) => begun??,
    }
    // Its takeover runs in a background task. Nothing polls the instance now, so it is fenced before it uses the log.
    for bookie in [0, 1] {
        setup.cluster.resume_bookie(bookie);
    }
    let mut leaders = log.leaders();
    while timeout(TIMEOUT, leaders.next()).await?.expect("leaders never end")?.epoch
        == Some(ledger.get())
    {}
    let _older = timeout(TIMEOUT, log.take_over()).await??;

    let newest = timeout(TIMEOUT, newest).await??;
    newest.put("a", "1").await?;
    newest.flush().await?;
    newest.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_may_be_larger_than_a_record_and_half_of_one_is_not_applied() -> Outcome {
    let setup = Setup::new(3).await?;
    let large = vec![b'x'; PAYLOAD_BYTES_MAX + 1];
    let db = setup.open().await?;
    db.put("large", &large).await?;
    db.put("small", "1").await?;
    db.flush().await?;
    // Without closing, so that the log is replayed.
    drop(db);
    let db = setup.open().await?;
    assert!(db.get("large").await?.is_some_and(|value| value == large));
    assert_eq!(db.get("small").await?.as_deref(), Some(&b"1"[..]));
    db.delete("large").await?;
    db.flush_with_options(FlushOptions { flush_type: FlushType::MemTable }).await?;
    drop(db);

    // As if an instance had died after the first record of a large batch.
    let log = setup.cluster.client().await?.log(PATH);
    let first = log.read(..).next().await.expect("the log is empty")?;
    log.take_over().await?.append(first.bytes.slice(..100)).await?.await?;
    let db = setup.open().await?;
    db.put("small", "2").await?;
    db.flush().await?;
    drop(db);
    let db = setup.open().await?;
    assert_eq!(db.get("large").await?, None);
    assert_eq!(db.get("small").await?.as_deref(), Some(&b"2"[..]));
    db.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bookies_may_die_while_the_database_is_written() -> Outcome {
    let mut setup = Setup::new(5).await?;
    let db = setup.open().await?;
    for bookie in 0..5 {
        setup.cluster.stop_bookie(bookie).await;
        for number in 0..20 {
            db.put(key(bookie as u64 * 20 + number), "x").await?;
            timeout(TIMEOUT, db.flush()).await??;
        }
        setup.cluster.start_bookie(bookie).await?;
    }
    drop(db);
    let db = setup.open().await?;
    for number in 0..100 {
        assert!(db.get(key(number)).await?.is_some(), "{number}");
    }
    db.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_trimmed_when_its_rows_are_stored_elsewhere() -> Outcome {
    let setup = Setup::new(3).await?;
    let log = setup.cluster.client().await?.log(PATH);
    for round in 0..3 {
        // Each instance begins a segment of the log.
        let db = setup.open().await?;
        db.put(key(round), vec![b'x'; 10_000]).await?;
        db.flush_with_options(FlushOptions { flush_type: FlushType::MemTable }).await?;
        db.close().await?;
    }
    assert_eq!(log.info().await?.first, 0);
    let wal = GarbageCollectorDirectoryOptions {
        interval: None,
        min_age: Duration::ZERO,
        dry_run: false,
    };
    let admin = Admin::builder(PATH, setup.store()?).with_wal_admin(Arc::new(setup.wal.clone()));
    let options = GarbageCollectorOptions { wal_options: Some(wal), ..Default::default() };
    admin.build().run_gc_once(options).await?;
    assert!(log.info().await?.first > 0, "nothing was trimmed");

    let db = setup.open().await?;
    for round in 0..3 {
        assert!(db.get(key(round)).await?.is_some(), "{round}");
    }
    db.close().await?;
    setup.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_process_loses_nothing_that_it_has_flushed() -> Outcome {
    let setup = Setup::new(3).await?;
    let mut flushed = 0;
    for round in 0..5 {
        let mut writer = Command::new(std::env::current_exe()?)
            .args(["--exact", "writes_until_it_is_killed", "--nocapture"])
            .env(CONFIG, setup.cluster.client_file())
            .env(OBJECTS, setup.objects.path())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(writer.stdout.take().expect("a pipe"));
        let numbers = output.lines().map_while(Result::ok);
        for number in numbers.filter_map(|line| line.strip_prefix("flushed ")?.parse::<u64>().ok())
        {
            assert_eq!(number, flushed, "the process has lost something");
            flushed += 1;
            if flushed == (round + 1) * 60 {
                break;
            }
        }
        // SIGKILL, while it continues writing.
        writer.kill()?;
        writer.wait()?;
        assert_eq!(flushed, (round + 1) * 60, "the process has ended by itself");
        // It may have flushed more than it was asked for.
        let db = setup.open().await?;
        let mut found = 0;
        while db.get(key(found)).await?.is_some() {
            found += 1;
        }
        assert!(found >= flushed, "{found} of {flushed} are left");
        for number in flushed..found {
            db.delete(key(number)).await?;
        }
        db.flush().await?;
        db.close().await?;
    }
    setup.cluster.stop().await;
    Ok(())
}

/// The process of the test above. By itself it does nothing.
#[tokio::test(flavor = "multi_thread")]
async fn writes_until_it_is_killed() -> Outcome {
    let Some(objects) = std::env::var_os(OBJECTS) else { return Ok(()) };
    let wal = InkfastWal::new(Client::connect(Config::from_env()?).await?);
    let store = Arc::new(LocalFileSystem::new_with_prefix(objects)?);
    let db = Db::builder(PATH, store).with_wal_writer(wal.writer(PATH)).build().await?;
    let mut next = 0;
    while db.get(key(next)).await?.is_some() {
        next += 1;
    }
    loop {
        db.put(key(next), next.to_string()).await?;
        db.flush().await?;
        println!("flushed {next}");
        next += 1;
    }
}
