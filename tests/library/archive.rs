//! Races of the archiver.

use std::sync::atomic::{AtomicU64, Ordering};

use inkfast::{Client, LogOptions, Replication};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Archiver, Copied};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::timeout;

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
