//! Tails: readers that follow a ledger while it is written.

use std::pin::Pin;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use inkfast::ledger::{CreateOptions, Entry, EntryId, LedgerId, LedgerWriter};
use inkfast::{Client, Error, Replication};
use inkfast_testing::Cluster;

use crate::{TIMEOUT, start};

type Tail = Pin<Box<dyn Stream<Item = Result<Entry, Error>> + Send>>;

async fn create(client: &Client, replication: [usize; 3]) -> LedgerWriter {
    let replication = Replication::new(replication[0], replication[1], replication[2]).unwrap();
    client.create_ledger(CreateOptions::default().with_replication(replication)).await.unwrap()
}

/// Follows a ledger with a new client.
async fn tail(cluster: &Cluster, ledger: LedgerId, from: u64) -> Tail {
    let reader = cluster.client().await.unwrap().open_ledger(ledger).await.unwrap();
    Box::pin(reader.tail(EntryId::new(from)))
}

/// Appends entries with their number as payload, and waits until all are confirmed. The last entry
/// carries the confirmation of the others, so readers see them at once.
async fn append(writer: &LedgerWriter, numbers: std::ops::Range<u64>) {
    let last = numbers.end - 1;
    for number in numbers {
        if number == last {
            writer.flush().await.unwrap();
        }
        let append = writer.append(number.to_string()).await.unwrap();
        assert_eq!(append.entry(), EntryId::new(number));
    }
    writer.flush().await.unwrap();
}

/// Panics unless the next entries of a tail are these.
async fn assert_next(tail: &mut Tail, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let entry = tokio::time::timeout(TIMEOUT, tail.try_next()).await;
        let entry = entry.unwrap_or_else(|_| panic!("entry {number} was not delivered"));
        let entry =
            entry.unwrap().unwrap_or_else(|| panic!("the tail ended before entry {number}"));
        assert_eq!(entry.id(), EntryId::new(number));
        assert_eq!(entry.payload(), number.to_string());
    }
}

async fn assert_end(tail: &mut Tail) {
    let end = tokio::time::timeout(TIMEOUT, tail.next()).await.unwrap();
    assert!(end.is_none(), "{end:?}");
}

#[tokio::test]
async fn a_tail_follows_a_writer_to_its_close() {
    let (cluster, client) = start(5).await;
    for replication in [[3, 3, 2], [5, 3, 2], [1, 1, 1]] {
        let writer = create(&client, replication).await;
        let mut early = tail(&cluster, writer.id(), 0).await;
        let mut middle = tail(&cluster, writer.id(), 1234).await;
        let mut never = tail(&cluster, writer.id(), 9999).await;
        append(&writer, 0..500).await;
        assert_next(&mut early, 0..499).await;
        append(&writer, 500..2000).await;
        let mut late = tail(&cluster, writer.id(), 0).await;
        assert_next(&mut late, 0..1999).await;
        assert_next(&mut early, 499..1999).await;
        assert_next(&mut middle, 1234..1999).await;
        let ledger = writer.id();
        writer.close().await.unwrap();
        for tail in [&mut early, &mut middle, &mut late] {
            assert_next(tail, 1999..2000).await;
            assert_end(tail).await;
        }
        assert_end(&mut never).await;

        let mut closed = tail(&cluster, ledger, 7).await;
        assert_next(&mut closed, 7..2000).await;
        assert_end(&mut closed).await;
        assert_end(&mut tail(&cluster, ledger, 2000).await).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_tail_survives_the_loss_of_a_bookie() {
    let (mut cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let mut tail = tail(&cluster, writer.id(), 0).await;
    append(&writer, 0..100).await;
    assert_next(&mut tail, 0..99).await;
    cluster.stop_bookie(0).await;
    append(&writer, 100..1000).await;
    assert_next(&mut tail, 99..999).await;
    // A new tail has to skip the stopped bookie.
    let mut late = self::tail(&cluster, writer.id(), 50).await;
    assert_next(&mut late, 50..999).await;
    writer.close().await.unwrap();
    for tail in [&mut tail, &mut late] {
        assert_next(tail, 999..1000).await;
        assert_end(tail).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_tail_ends_when_another_client_has_recovered_the_ledger() {
    let (cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let mut tail = tail(&cluster, writer.id(), 0).await;
    append(&writer, 0..100).await;
    client.recover_ledger(writer.id()).await.unwrap();
    assert_next(&mut tail, 0..100).await;
    assert_end(&mut tail).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_tail_ends_with_an_error_when_the_ledger_is_deleted() {
    let (cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let mut tail = tail(&cluster, writer.id(), 0).await;
    append(&writer, 0..2).await;
    assert_next(&mut tail, 0..2).await;
    client.delete_ledger(writer.id()).await.unwrap();
    let end = tokio::time::timeout(TIMEOUT, tail.next()).await.unwrap();
    assert!(matches!(end, Some(Err(Error::LedgerDeleted(id))) if id == writer.id()), "{end:?}");
    assert!(tail.next().await.is_none());
    cluster.stop().await;
}

#[tokio::test]
async fn tails_that_are_not_polled_do_not_block_their_client() {
    let (cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let other = cluster.client().await.unwrap();
    let reader = other.open_ledger(writer.id()).await.unwrap();
    // Without flow control for each tail, these would fill the windows of the connections.
    let unpolled: Vec<_> = (0..20).map(|_| Box::pin(reader.tail(EntryId::FIRST))).collect();
    let payload = vec![b'x'; 100_000];
    for _ in 0..200 {
        writer.append(payload.clone()).await.unwrap().await.unwrap();
    }
    let reading = async {
        let mut tail = Box::pin(reader.tail(EntryId::FIRST));
        for id in 0..199 {
            assert_eq!(tail.try_next().await.unwrap().unwrap().id(), EntryId::new(id));
        }
        let read = reader.read(EntryId::FIRST..=EntryId::new(100));
        assert_eq!(read.try_collect::<Vec<_>>().await.unwrap().len(), 101);
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap();
    writer.close().await.unwrap();
    // The other tails have lost no entry.
    for mut tail in unpolled.into_iter().take(3) {
        let rest = async {
            for id in 0..200 {
                assert_eq!(tail.try_next().await.unwrap().unwrap().id(), EntryId::new(id));
            }
            assert!(tail.next().await.is_none());
        };
        tokio::time::timeout(TIMEOUT, rest).await.unwrap();
    }
    cluster.stop().await;
}

#[tokio::test]
async fn an_entry_that_a_tail_has_delivered_stays_readable() {
    let (mut cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let reader = cluster.client().await.unwrap().open_ledger(writer.id()).await.unwrap();
    let mut tail: Tail = Box::pin(reader.tail(EntryId::FIRST));
    append(&writer, 0..2).await;
    assert_next(&mut tail, 0..2).await;
    drop((tail, writer, client));
    // Restarted bookies no longer know that the last entry is confirmed.
    for number in 0..3 {
        cluster.stop_bookie(number).await;
        cluster.start_bookie(number).await.unwrap();
    }
    let mut read: Tail = Box::pin(reader.read(EntryId::FIRST..=EntryId::new(1)));
    assert_next(&mut read, 0..2).await;
    assert_end(&mut read).await;
    cluster.stop().await;
}

#[tokio::test]
async fn reads_that_are_not_polled_do_not_block_others() {
    let (cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    let ledger = writer.id();
    let count = 40;
    for _ in 0..count {
        drop(writer.append(vec![b'x'; 1_000_000]).await.unwrap());
    }
    writer.flush().await.unwrap();
    writer.close().await.unwrap();
    let reader = client.open_ledger(ledger).await.unwrap();
    let all = || reader.read(EntryId::FIRST..=EntryId::new(count - 1));
    let unpolled: Vec<_> = (0..3).map(|_| Box::pin(all())).collect();
    // Meanwhile the other reads have received all that fits into their buffers.
    let entries = tokio::time::timeout(TIMEOUT, all().try_collect::<Vec<_>>()).await.unwrap();
    assert_eq!(entries.unwrap().len() as u64, count);
    for mut read in unpolled {
        for id in 0..count {
            let entry = tokio::time::timeout(TIMEOUT, read.try_next()).await.unwrap();
            assert_eq!(entry.unwrap().unwrap().id(), EntryId::new(id));
        }
        assert!(read.next().await.is_none());
    }
    cluster.stop().await;
}

#[tokio::test]
async fn without_the_metastore_an_unreadable_entry_is_not_reported_lost() {
    let (cluster, client) = start(3).await;
    let writer = create(&client, [3, 3, 2]).await;
    append(&writer, 0..10).await;
    let ledger = writer.id();
    writer.close().await.unwrap();
    let mut config = cluster.config();
    config.deadlines.metastore = Duration::from_secs(1);
    config.deadlines.quorum = Duration::from_secs(3);
    let reader = Client::connect(config).await.unwrap().open_ledger(ledger).await.unwrap();
    cluster.stop().await;
    let mut read = Box::pin(reader.read(EntryId::FIRST..=EntryId::new(9)));
    let end = tokio::time::timeout(TIMEOUT, read.next()).await.unwrap();
    assert!(matches!(end, Some(Err(Error::Metastore(_)))), "{end:?}");
}
