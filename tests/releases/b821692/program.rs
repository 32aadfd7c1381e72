//! A program that uses what `inkfast` and `inkfast-testing` added in this release. The programs of the
//! earlier releases use the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::admin::{ForcedEnd, Impact, Remains};
use inkfast::ledger::{
    BookieId, CreateOptions, Entry, EntryAppend, EntryId, Fragment, LedgerId, LedgerMetadata,
    LedgerReader, LedgerState, LedgerWriter, RecoveryError, Refusal, UnreadableEntry, Uuid,
};
use inkfast::{
    BatchWriter, Bytes, Client, CommandAppend, CommandPosition, Config, Deadlines, Error,
    ErrorKind, Items, Leader, Log, LogInfo, LogOptions, LogWriter, Records, Retention, TakeOver,
    WriterStatus, blocking,
};
use inkfast_testing::Cluster;

type Outcome = Result<(), Box<dyn std::error::Error>>;

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main]
pub(crate) async fn main() -> Outcome {
    let cluster = Cluster::start(3).await?;
    let client = Client::connect(config(&cluster)).await?;
    fail_over(&client.log("service")).await?;
    write_batches(&client.log("batches")).await?;
    retain(&client.log("batches")).await?;
    use_ledgers(&Client::connect(cluster.admin_config()).await?).await?;
    let config = config(&cluster);
    tokio::task::spawn_blocking(|| block(config)).await??;
    cluster.stop().await;
    Ok(())
}

fn config(cluster: &Cluster) -> Config {
    let mut config = cluster.config();
    config.deadlines = Deadlines::default()
        .with_add(MINUTE)
        .with_read(MINUTE)
        .with_metastore(MINUTE)
        .with_quorum(MINUTE)
        .with_close(MINUTE)
        .with_recovery(MINUTE);
    config
}

async fn fail_over(log: &Log) -> Outcome {
    let mut leaders: Items<Leader> = log.leaders();
    let Leader { epoch, announcement, .. } = leaders.next().await.ok_or("no item")??;
    assert_eq!((epoch, announcement), (None, None));
    let take_over: TakeOver = log.take_over().after(epoch).announce("first").with_lease(MINUTE);
    let first: LogWriter = take_over.await?;
    log.created().await?;
    let leader = leaders.next().await.ok_or("no item")??;
    assert_eq!((leader.epoch, leader.announcement), (Some(first.epoch()), Some("first".into())));

    let mut new: Records = first.log().tail_new();
    let record = loop {
        // The stream begins at its first poll.
        tokio::select! {
            record = new.next() => break record.ok_or("the tail has ended")??,
            appended = first.append("new").await? => appended?,
        };
    };
    assert_eq!(record.bytes, "new");
    let end = first.flush().await?;
    assert_eq!(first.ensure_linearizable().await?, end);
    assert_idle(first.status(), end);
    let LogInfo { writer, announcement, deleted_segments, .. } = log.info().await?;
    assert!(writer == "client" && announcement == Some("first".into()) && deleted_segments == 0);

    let second = log.take_over().after(first.epoch()).await?;
    let error: Error = first.closed().await;
    assert!(!error.has_ended() && advice(&error) == "stop");
    let late = log.take_over().after(first.epoch()).await.err().ok_or("not fenced")?;
    assert_eq!(late.kind(), ErrorKind::Fenced);
    assert_eq!((second.close().await?, log.info().await?.end), (end, end));
    Ok(())
}

fn assert_idle(status: WriterStatus, next: u64) {
    let WriterStatus { unconfirmed_records, unconfirmed_bytes, oldest_unconfirmed, .. } = status;
    assert_eq!((unconfirmed_records, unconfirmed_bytes, oldest_unconfirmed), (0, 0, None));
    let WriterStatus { end, latency, bookies, missing_bookies, bookie_failures, .. } = status;
    let _: (Duration, usize, u64) = (latency, missing_bookies, bookie_failures);
    let bookies: Vec<BookieId> = bookies;
    assert_eq!((end, bookies.len()), (next, 3));
}

async fn write_batches(log: &Log) -> Outcome {
    let batches = BatchWriter::new(log.take_over().await?);
    let append: CommandAppend = batches.append("set x 1").await?;
    let CommandPosition { record, index, .. } = append.await?;
    batches.ensure_linearizable().await?;
    batches.writer().close().await?;
    let commands: Vec<Bytes> = log.read(record..).next().await.ok_or("no record")??.commands()?;
    assert_eq!(commands[index], "set x 1");
    Ok(())
}

async fn retain(log: &Log) -> Outcome {
    let retention =
        Retention::default().with_age(60 * MINUTE).with_bytes(1 << 30).with_ignored_cursors(true);
    log.set_retention(retention).await?;
    let Retention { age, bytes, ignores_cursors, .. } = log.retention().await?;
    assert_eq!((age, bytes, ignores_cursors), (Some(60 * MINUTE), Some(1 << 30), true));

    let cursor = log.cursor("billing");
    cursor.set(1, cursor.get().await?.1).await?;
    assert_eq!(log.cursors().await?, BTreeMap::from([("billing".to_owned(), 1)]));
    cursor.delete().await?;
    assert!(log.cursors().await?.is_empty());
    Ok(())
}

async fn use_ledgers(client: &Client) -> Outcome {
    let options = CreateOptions::default().with_request(Uuid::from_u128(1));
    let writer: LedgerWriter = client.create_ledger(options).await?;
    let append: EntryAppend = writer.append("first").await?;
    append.await?;
    let ledger: LedgerId = writer.id();
    let reader: LedgerReader = client.recover_ledger(ledger).await?;
    let entry: Entry = reader.read(EntryId::FIRST..).next().await.ok_or("no entry")??;
    let metadata: LedgerMetadata = reader.metadata();
    let fragments: &[Fragment] = &metadata.fragments;
    assert!(entry.payload() == "first" && fragments[0].first == EntryId::FIRST);
    assert!(matches!(metadata.state, LedgerState::Closed { .. }));
    // These types have new paths.
    let _: Option<(ForcedEnd, Impact, Remains, RecoveryError, Refusal, UnreadableEntry)> = None;
    Ok(())
}

fn block(config: Config) -> Result<(), Error> {
    let client = blocking::Client::connect(config)?;
    let log: blocking::Log = client.log("blocking").with_options(LogOptions::default());
    let writer: blocking::LogWriter = log.take_over()?;
    assert_eq!(writer.append("first")?, 0);
    writer.append_all(["second", "third"])?;
    assert_eq!((writer.ensure_linearizable()?, writer.close()?), (3, 3));
    let records: blocking::RecordIter = log.read(1..);
    assert_eq!(records.collect::<Result<Vec<_>, _>>()?.len(), 2);
    assert_eq!(log.tail(2).next().transpose()?.map(|record| record.position), Some(2));
    assert_eq!((log.trim(0)?, log.info()?.epoch), (0, writer.epoch()));
    assert!(client.block_on(client.client().list_logs())?.contains(&"blocking".to_owned()));
    log.delete()
}

/// Matches the new errors, with the types of their fields, and all kinds.
fn advice(error: &Error) -> &'static str {
    match (error, error.kind()) {
        (Error::WriterEnded { writer: String { .. }, why: String { .. } }, _) => "take over",
        (Error::RuntimeEnded { begun: true | false }, _) => "connect again",
        (_, ErrorKind::Unavailable) => "retry",
        (_, ErrorKind::Fenced | ErrorKind::Ended) => "stop",
        (_, ErrorKind::Unknown) => "look",
        (_, ErrorKind::NotFound | ErrorKind::Invalid) => "read the text",
        _ => "upgrade this program",
    }
}
