//! Restoring a log from an archive.

use std::time::Duration;

use inkfast::Client;
use inkfast_archive::Archive;
use inkfast_archive::internal::{Archiver, Restore, Target};
use inkfast_protocol::log::GAP;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{TIMEOUT, append, retry, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_has_lost_its_bookies_leaves_a_gap() {
    let ((mut cluster, client), home) = (start(3).await, TempDir::new().unwrap());
    let original = client.log("orders").take_over().await.unwrap();
    append(&original, 3).await;
    original.close().await.unwrap();
    let archive = Archive::open(home.path().to_str().unwrap()).unwrap();
    archive.init().await.unwrap();
    let archiver = Archiver::new(client.clone(), archive.clone(), vec!["*".parse().unwrap()], 0);
    archiver.unwrap().pass(None, &|_| {}).await.unwrap();
    let index = archive.index(archive.logs(None).await.unwrap().remove(0)).await.unwrap();
    let restore = Restore::plan(index, None, None).unwrap();

    let admin = Client::connect(cluster.admin_config()).await.unwrap();
    let log = admin.log("copy");
    let mut target = Target { writer: log.take_over().await.unwrap(), client: admin, log };
    for bookie in 0..2 {
        cluster.pause_bookie(bookie).await;
    }
    drop(target.writer.append("record").await.unwrap());
    let marked = async {
        while !client.catalog().log("copy").await.unwrap().unwrap().value.restored {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        left = restore.leave_gap(&mut target) => panic!("the writer cannot close, but: {left:?}"),
        marked = timeout(TIMEOUT, marked) => marked.unwrap(),
    }
    (0..2).for_each(|bookie| cluster.resume_bookie(bookie));
    let writer = retry(|| target.log.take_over()).await;
    assert!(writer.append("new").await.unwrap().await.unwrap() >= GAP);
}
