//! Races of the archiver, and trims that wait for it.

use std::time::SystemTime;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use inkfast::{Client, Error, LogOptions, Replication, Retention};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Archiver, Copied, Lineage, Restore, RestorePlan, folder_id};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout};

use crate::{TIMEOUT, append, start};

#[tokio::test(flavor = "multi_thread")]
async fn an_archiver_returns_to_a_cursor_that_was_moved_back_during_its_pass() {
    let ((cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    // Each epoch gets an object.
    for _ in 0..2 {
        let writer = client.log("orders").take_over().await.unwrap();
        append(&writer, 3).await;
        writer.close().await.unwrap();
    }
    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let id = admin.catalog().log("orders").await.unwrap().unwrap().value.id;
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let copied = AtomicU64::new(0);
    let report = |event: Copied<'_>| {
        if let Copied::Object { records, .. } = event
            && copied.fetch_add(records, Ordering::Relaxed) == 0
        {
            let rewind = admin.catalog().rewind_archives(id, 0);
            block_in_place(|| Handle::current().block_on(rewind)).unwrap();
        }
    };
    let archiver = Archiver::new(client, archive, vec!["*".parse().unwrap()], 0).unwrap();
    assert!(archiver.pass(None, &report).await.unwrap().failed.is_empty());
    assert_eq!(copied.into_inner(), 3 + 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_forced_trim_deletes_what_the_archiver_or_a_consumer_needs() {
    let ((cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let log = client.log("orders");
    let write_segment = async || {
        let writer = log.take_over().await.unwrap();
        append(&writer, 3).await;
        writer.close().await.unwrap();
    };
    write_segment().await;
    write_segment().await;
    log.set_retention(Retention::default().with_archiver("client".parse().unwrap())).await.unwrap();
    assert_eq!(log.trim(6).await.unwrap(), 0);

    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client.clone(), archive, vec!["*".parse().unwrap()], 0).unwrap();
    assert!(archiver.pass(None, &|_| {}).await.unwrap().failed.is_empty());
    write_segment().await;
    write_segment().await;
    let cursor = log.cursor("billing");
    cursor.set(4, cursor.get().await.unwrap().1).await.unwrap();
    assert_eq!(log.trim_older(SystemTime::now()).await.unwrap(), 3);
    cursor.delete().await.unwrap();
    assert_eq!(log.trim(9).await.unwrap(), 6);
    assert_eq!(log.trim_forced(9).await.unwrap(), 9);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archiver_reports_records_that_stay_unconfirmed() {
    let ((mut cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let options = LogOptions::default().with_replication(Replication::new(3, 3, 3).unwrap());
    let writer = client.log("orders").with_options(options).take_over().await.unwrap();
    append(&writer, 1).await;
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client, archive, vec!["*".parse().unwrap()], 0).unwrap();
    let unconfirmed = async || archiver.pass(None, &|_| {}).await.unwrap().unconfirmed;
    assert!(unconfirmed().await.is_empty());

    cluster.pause_bookie(0).await;
    drop(writer.append("on two bookies").await.unwrap());
    timeout(TIMEOUT, async { while !unconfirmed().await.contains("orders") {} }).await.unwrap();
    cluster.resume_bookie(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_is_noted_once_and_only_with_the_end_of_all_stored_records() {
    let ((mut cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let options = LogOptions::default().with_replication(Replication::new(3, 3, 3).unwrap());
    let log = client.log("orders").with_options(options);
    append(&log.take_over().await.unwrap(), 3).await;
    let writer = log.take_over().await.unwrap();
    append(&writer, 1).await;
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    // Each pass has a new archiver, which remembers nothing.
    let notes_after_pass = async || {
        let patterns = vec!["*".parse().unwrap()];
        let archiver = Archiver::new(client.clone(), archive.clone(), patterns, 0).unwrap();
        let pass = archiver.pass(None, &|_| {}).await.unwrap();
        assert!(pass.failed.is_empty(), "{pass:?}");
        let id = folder_id(&archive.logs("orders").await.unwrap()[0]);
        let files = fs::read_dir(home.path().join("trims/orders").join(id)).unwrap();
        BTreeSet::from_iter(files.map(|file| file.unwrap().file_name().into_string().unwrap()))
    };
    let note = |first: u64, end: u64| format!("{first:020}-{end:020}");

    cluster.pause_bookie(0).await;
    drop(writer.append("on two bookies").await.unwrap());
    let is_stored = async { while !log.end_and_unconfirmed().await.unwrap().1 {} };
    timeout(TIMEOUT, is_stored).await.unwrap();
    log.trim(3).await.unwrap();
    assert_eq!(notes_after_pass().await, [note(0, 0)].into());

    cluster.resume_bookie(0);
    assert_eq!(log.take_over().await.unwrap().close().await.unwrap(), 5);
    assert_eq!(notes_after_pass().await, [note(0, 0), note(3, 5)].into());
    let writer = log.take_over().await.unwrap();
    append(&writer, 1).await;
    assert_eq!(notes_after_pass().await, [note(0, 0), note(3, 5)].into());
}

/// Writes the log `orders`, and copies it to a new archive in a directory.
async fn archive_orders(client: &Client, home: &TempDir) -> Archive {
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, 3).await;
    writer.close().await.unwrap();
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client.clone(), archive.clone(), vec!["*".parse().unwrap()], 0);
    assert!(archiver.unwrap().pass(None, &|_| {}).await.unwrap().failed.is_empty());
    archive
}

async fn restore_orders(admin: &Client, archive: &Archive, name: &str) -> Result<(), Error> {
    let archived = archive.logs("orders").await?;
    let lineage = Lineage::read(archive, &archived).await?;
    let mut plan = RestorePlan::new(&lineage, &archived[0], None, (None, None))?;
    plan.avoid(archive.noted_position(name).await?);
    let mut restore = Restore::begin(admin, archive, admin.log(name), plan, None).await?.unwrap();
    restore.run(archive, drop, std::future::pending::<()>()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_confirm_no_position_twice_although_no_archiver_runs() {
    let ((cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let archive = archive_orders(&client, &home).await;
    let log = client.log("orders");
    let mut confirmed = 2;
    for _ in 0..3 {
        log.delete().await.unwrap();
        restore_orders(&admin, &archive, "orders").await.unwrap();
        let writer = log.take_over().await.unwrap();
        let position = writer.append("new").await.unwrap().await.unwrap();
        assert!(position > confirmed, "{position} follows {confirmed}");
        confirmed = position;
    }

    // Without its note, a restore creates nothing.
    fs::write(home.path().join("trims/copy"), "").unwrap();
    restore_orders(&admin, &archive, "copy").await.unwrap_err();
    assert_eq!(client.list_logs().await.unwrap(), ["orders"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_successor_continues_the_archive_of_another_cluster() {
    let ((_lost, client), home) = (start(3).await, TempDir::new().unwrap());
    let archive = archive_orders(&client, &home).await;
    let (cluster, client) = start(3).await;
    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let archiver = Archiver::new(client, archive.clone(), vec!["*".parse().unwrap()], 0).unwrap();

    restore_orders(&admin, &archive, "drill").await.unwrap();
    let refusal = archiver.pass(None, &|_| {}).await.unwrap_err();
    assert!(refusal.to_string().contains("belongs to the cluster"), "{refusal}");
    assert_eq!(archive.logs("drill").await.unwrap(), []);

    restore_orders(&admin, &archive, "orders").await.unwrap();
    assert!(archiver.pass(None, &|_| {}).await.unwrap().failed.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_note_is_stored_by_a_later_pass() {
    let ((_cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, 1).await;
    writer.close().await.unwrap();
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client, archive, vec!["*".parse().unwrap()], 0).unwrap();

    let trims = home.path().join("trims");
    fs::write(&trims, "").unwrap();
    let pass = archiver.pass(None, &|_| {}).await.unwrap();
    assert!(pass.failed.contains_key("orders"), "{pass:?}");

    fs::remove_file(&trims).unwrap();
    let pass = archiver.pass(None, &|_| {}).await.unwrap();
    assert!(trims.join("orders").exists(), "{pass:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_pass_waits_for_logs_whose_bookie_hangs() {
    let ((mut cluster, client), home) = (start(2).await, TempDir::new().unwrap());
    let options = LogOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
    let mut by_bookie = BTreeMap::<_, BTreeSet<_>>::new();
    for name in (0..40).map(|number| format!("log-{number}")) {
        let writer = client.log(&name).with_options(options).take_over().await.unwrap();
        append(&writer, 1).await;
        by_bookie.entry(writer.status().bookies[0]).or_default().insert(name);
        writer.close().await.unwrap();
    }
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client, archive.clone(), vec!["*".parse().unwrap()], 0).unwrap();
    let pass =
        async || archiver.pass(Some(Instant::now() + TIMEOUT), &|_| {}).await.unwrap().failed;

    cluster.pause_bookie(0).await;
    // A read that fails takes 30 s, so these errors show that the pass has not waited for one.
    let failed = pass().await;
    assert!(
        failed.values().all(|error| error.to_string().contains("not returned the record")),
        "{failed:?}"
    );
    let is_one_bookies =
        |failed: BTreeMap<String, _>| by_bookie.values().any(|it| failed.keys().eq(it));
    timeout(TIMEOUT, async { while !is_one_bookies(pass().await) {} }).await.unwrap();
    cluster.resume_bookie(0);
    timeout(TIMEOUT, async { while !pass().await.is_empty() {} }).await.unwrap();
    assert_eq!(archive.contents(None).await.unwrap().logs.len(), 40);
}
