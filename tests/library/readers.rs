//! Streams that resume, readers that stay open, and consumers.

use inkfast::ledger::{CreateOptions, EntryId};
use inkfast::{CursorVersion, Error, LogOptions, Start};

use crate::{append, impatient, positions, retry, start};

fn small_segments() -> LogOptions {
    LogOptions::default().with_segment_bytes(12)
}

#[tokio::test]
async fn known_records_need_no_metastore_and_other_reads_resume() {
    let (mut cluster, client) = start(3).await;
    let writer = client.log("x").with_options(small_segments()).take_over().await.unwrap();
    append(&writer, 9).await;
    writer.log().roll().await.unwrap();
    append(&writer, 1).await;
    let other = impatient(&cluster).await;
    let (log, all) = (other.log("x"), Vec::from_iter(0..10));
    let reader = log.reader();
    retry(|| futures::TryStreamExt::try_collect::<Vec<_>>(reader.read(..))).await;
    let (mut records, mut ledgers) = (log.read(..), other.list_ledgers(None));
    cluster.stop_metastore(0).await;

    assert_eq!(positions(writer.read(..)).await, all);
    assert_eq!(positions(reader.read(3..10)).await, all[3..]);
    let mut newest = reader.read(9..);
    assert_eq!(newest.next().await.unwrap().unwrap().position, 9);
    let errors = tokio::join!(newest.next(), records.next(), ledgers.next());
    assert!(errors.0.unwrap().unwrap_err().is_retryable(), "there may be further records");
    assert!(errors.1.unwrap().unwrap_err().is_retryable());
    assert!(errors.2.unwrap().unwrap_err().is_retryable());

    cluster.start_metastore(0).await.unwrap();
    let segments = retry(|| log.segments()).await;
    let mut read = Vec::new();
    while let Some(record) = records.next().await {
        read.extend(
            record.map(|record| record.position).inspect_err(|error| assert!(error.is_retryable())),
        );
    }
    assert_eq!(read, all);
    assert_eq!(ledgers.next().await.unwrap().unwrap().ledger, segments[0].ledger);
    cluster.stop().await;
}

#[tokio::test]
async fn a_read_of_a_ledger_resumes_after_a_retryable_error() {
    let (cluster, client) = start(3).await;
    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
    let mut entries = client.open_ledger(writer.id()).await.unwrap().read(..=EntryId::FIRST);
    for _ in 0..2 {
        assert!(matches!(entries.next().await, Some(Err(Error::NotConfirmed { .. }))));
    }
    writer.append("late").await.unwrap().await.unwrap();
    writer.close().await.unwrap();
    assert_eq!(entries.next().await.unwrap().unwrap().payload(), "late");
    assert!(entries.next().await.is_none());
    cluster.stop().await;
}

#[tokio::test]
async fn a_reader_follows_takeovers_but_not_a_new_log() {
    let (cluster, client) = start(3).await;
    let (log, reader) = (client.log("x"), client.log("x").reader());
    for end in [2, 4] {
        append(&log.take_over().await.unwrap(), 2).await;
        log.take_over().await.unwrap();
        assert_eq!(positions(reader.read(..)).await, Vec::from_iter(0..end));
    }
    let (start, end) = (3, 2);
    assert!(matches!(reader.read(start..end).next().await, Some(Err(Error::Invalid(_)))));
    assert!(reader.read(start..=end).next().await.is_none());
    log.delete().await.unwrap();
    append(&log.take_over().await.unwrap(), 5).await;
    assert!(matches!(reader.read(4..).next().await, Some(Err(Error::LogDeleted(_)))));
    cluster.stop().await;
}

#[tokio::test]
async fn a_consumer_starts_at_its_cursor_and_skips_nothing() {
    let (cluster, client) = start(3).await;
    let log = client.log("x");
    append(&log.take_over().await.unwrap(), 2).await;
    let writer = log.take_over().await.unwrap();
    let mut behind = log.consumer("behind", Start::Beginning).await.unwrap();
    log.trim_forced(2).await.unwrap();
    append(&writer, 1).await;
    assert_eq!(log.consumer("new", Start::End).await.unwrap().position(), 3);
    append(&writer, 1).await;
    assert_eq!(log.consumer("new", Start::End).await.unwrap().lag().await.unwrap(), 1);

    let mut first = log.consumer("all", Start::Beginning).await.unwrap();
    let mut second = log.consumer("all", Start::End).await.unwrap();
    for consumer in [&mut first, &mut second] {
        assert_eq!(consumer.next().await.unwrap().unwrap().position, 2);
    }
    first.commit().await.unwrap();
    for _ in 0..2 {
        assert!(matches!(second.commit().await, Err(Error::CursorMoved(_))));
    }
    assert_eq!(log.cursors().await.unwrap()["all"], 3);

    let mut reopened = log.consumer("behind", Start::End).await.unwrap();
    for _ in 0..2 {
        assert!(matches!(reopened.next().await, Some(Err(Error::Trimmed { first: 2, .. }))));
    }
    behind.seek(3);
    assert_eq!(writer.seal().await.unwrap(), 4);
    assert_eq!(behind.next().await.unwrap().unwrap().position, 3);
    assert!(behind.next().await.is_none());
    cluster.stop().await;
}

#[tokio::test]
async fn a_cursor_needs_a_printable_name_and_a_plausible_position() {
    let (cluster, client) = start(3).await;
    let log = client.log("x");
    log.take_over().await.unwrap();
    for (name, position) in [("", 0), ("a\nb", 0), ("a", 1 << 60)] {
        let refused = log.cursor(name).set(position, CursorVersion::UNSET).await;
        assert!(matches!(refused, Err(Error::Invalid(_))), "{name:?}: {refused:?}");
    }
    let version = u64::from(log.cursor("a").set(1, 0.into()).await.unwrap());
    log.cursor("a").set(2, version.into()).await.unwrap();
    cluster.stop().await;
}

/// Prints the time of single reads. Run it with `--ignored --nocapture`.
#[tokio::test]
#[ignore = "a measurement"]
#[expect(clippy::print_stdout, reason = "it prints figures")]
async fn measure_readers() {
    let (cluster, client) = start(3).await;
    let (log, count) = (client.log("x"), 1000);
    append(&log.take_over().await.unwrap(), count).await;
    let ledger = client.open_ledger(log.segments().await.unwrap()[0].ledger).await.unwrap();
    let reader = log.reader();
    for _ in 0..5 {
        let mut times = [std::time::Duration::ZERO; 2];
        for position in 0..count as u64 - 1 {
            let (entry, began) = (EntryId::new(position), std::time::Instant::now());
            reader.read(position..=position).next().await.unwrap().unwrap();
            let between = began.elapsed();
            ledger.read(entry..=entry).next().await.unwrap().unwrap();
            times = [times[0] + between, times[1] + began.elapsed() - between];
        }
        println!("LogReader {:?}, LedgerReader {:?}", times[0], times[1]);
    }
    cluster.stop().await;
}
