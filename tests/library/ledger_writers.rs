//! What the writer of a ledger tells its application: its length, its entries, and the outcome of a close.

use futures::TryStreamExt;
use inkfast::ledger::{CreateOptions, Entry, EntryId, LedgerState};
use inkfast::{Bytes, Error, Replication, blocking};
use inkfast_testing::Cluster;
use tokio::runtime::Runtime;

use crate::events::Warnings;
use crate::{impatient, payloads, start};

async fn pause_bookies(cluster: &mut Cluster) {
    for bookie in 0..3 {
        cluster.pause_bookie(bookie).await;
    }
}

fn resume_bookies(cluster: &mut Cluster) {
    for bookie in 0..3 {
        cluster.resume_bookie(bookie);
    }
}

#[tokio::test]
async fn a_close_that_fails_appends_warns_of_them() {
    let warnings = Warnings::start();
    let (mut cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("kept").await.unwrap().await.unwrap();
    pause_bookies(&mut cluster).await;
    let pending = writer.append_all(["a", "b"]).await.unwrap();
    assert_eq!(writer.length(), 6);

    assert_eq!(writer.close_at_last_add_confirmed().await.unwrap(), Some(EntryId::FIRST));
    writer.close_at_last_add_confirmed().await.unwrap();
    let [warning] = &warnings.take("without its unconfirmed")[..] else {
        panic!("not one warning")
    };
    assert!(warning.contains("entries=2"), "{warning}");
    for append in pending {
        assert!(matches!(append.await, Err(Error::Closed(_))));
    }
    assert_eq!(writer.length(), 4);
    resume_bookies(&mut cluster);
    cluster.stop().await;
}

#[tokio::test]
async fn a_close_keeps_the_pending_appends() {
    let warnings = Warnings::start();
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let _pending = ["a", "b"].map(|payload| writer.try_append(payload).unwrap());
    assert_eq!(writer.last_add_confirmed(), None);

    assert_eq!(writer.close().await.unwrap(), Some(EntryId::new(1)));
    assert_eq!(payloads(&client.open_ledger(writer.id()).await.unwrap()).await, ["a", "b"]);
    assert_eq!(warnings.take("without its unconfirmed"), [""; 0]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_close_reports_a_failed_append_and_closes_the_ledger_before_it() {
    let (mut cluster, client) = start(3).await;
    let writer = impatient(&cluster).await.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("kept").await.unwrap().await.unwrap();
    pause_bookies(&mut cluster).await;
    let failed = writer.append("failed").await.unwrap().await.unwrap_err();
    assert!(failed.may_have_happened(), "{failed:?}");

    let closed = writer.close().await;
    assert!(matches!(closed, Err(Error::WriterEnded { .. })), "{closed:?}");
    let end = LedgerState::Closed { last: Some(EntryId::FIRST), length: 4 };
    assert_eq!(client.ledger_metadata(writer.id()).await.unwrap().state, end);
    resume_bookies(&mut cluster);
    cluster.stop().await;
}

#[tokio::test]
async fn a_writer_reads_its_confirmed_entries_without_the_metastore() -> Result<(), Error> {
    let (mut cluster, client) = start(4).await;
    let options = CreateOptions::default().with_replication(Replication::new(4, 3, 2)?);
    let writer = client.create_ledger(options).await?;
    writer.append_all(["a", "b", "c"]).await?.pop().unwrap().await?;
    cluster.pause_metastore(0).await;

    let _unconfirmed = writer.try_append("d")?;
    let [all, beyond] = [1, 7].map(|first| writer.read(EntryId::new(first)..EntryId::new(9)));
    let all: Vec<Bytes> = all.map_ok(|entry| entry.payload()).try_collect().await?;
    assert_eq!(all, ["b", "c"]);
    assert_eq!(beyond.try_collect::<Vec<_>>().await?, []);
    cluster.resume_metastore(0);
    cluster.stop().await;
    Ok(())
}

#[test]
fn a_blocking_program_writes_recovers_reads_and_deletes_a_ledger() {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start(3)).unwrap();
    let client = blocking::Client::connect(cluster.config()).unwrap();
    let payloads = |entries: blocking::ItemIter<Entry>| {
        entries.map(|entry| entry.unwrap().payload()).collect::<Vec<_>>()
    };

    let writer = client.create_ledger(CreateOptions::default().with_namespace("wal")).unwrap();
    let tail = client.open_ledger(writer.id()).unwrap().tail(EntryId::new(1));
    assert_eq!(writer.append("a").unwrap(), EntryId::FIRST);
    assert_eq!(writer.append_all(["b", "c"]).unwrap(), Some(EntryId::new(2)));
    let too_large = writer.append_all([vec![0], vec![0; 17 << 20]]).unwrap_err();
    assert!(matches!(too_large, Error::EntryTooLarge { .. }), "{too_large:?}");
    assert_eq!((writer.length(), writer.last_add_confirmed()), (3, Some(EntryId::new(2))));
    assert_eq!(payloads(writer.read(..)), ["a", "b", "c"]);

    let reader = client.recover_ledger(writer.id()).unwrap();
    assert_eq!(reader.last_add_confirmed().unwrap(), Some(EntryId::new(2)));
    assert_eq!(payloads(reader.read(..EntryId::new(2))), ["a", "b"]);
    assert_eq!(payloads(tail), ["b", "c"]);
    let late = writer.append("late").unwrap_err();
    assert!(late.is_fenced() && late.may_have_happened() && writer.is_closed(), "{late:?}");

    let listed: Vec<_> = client.list_ledgers(Some("wal")).map(Result::unwrap).collect();
    assert_eq!(listed, [reader.metadata()]);
    client.delete_ledger(reader.id()).unwrap();
    assert_eq!(client.list_ledgers(None).count(), 0);
    servers.block_on(cluster.stop());
}
