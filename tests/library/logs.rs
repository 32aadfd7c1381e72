//! Named logs: takeovers, segments, readers and trims.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::ledger::{LedgerId, LedgerMetadata};
use inkfast::{Client, Error, Log, LogOptions, LogWriter, PAYLOAD_BYTES_MAX, Record, Records};
use inkfast_metastore::{Metastore, Transaction};
use inkfast_testing::Cluster;
use tokio::time::timeout;

use crate::{TIMEOUT, metastore, start};

/// Makes a segment of every few records.
const SMALL_SEGMENTS: u64 = 1000;

async fn append(writer: &LogWriter, record: &str) -> Result<u64, Error> {
    timeout(TIMEOUT, async { writer.append(record.to_owned()).await?.await }).await.unwrap()
}

async fn next(records: &mut Records) -> Record {
    timeout(TIMEOUT, records.next()).await.unwrap().unwrap().unwrap()
}

async fn read_all(log: &Log) -> Vec<Record> {
    timeout(TIMEOUT, log.read(..).try_collect()).await.unwrap().unwrap()
}

/// Returns the log with small segments.
fn small_segments(client: &Client, name: &str) -> Log {
    let options = LogOptions::default().with_segment_bytes(SMALL_SEGMENTS);
    client.log(name).with_options(options)
}

/// Appends records until the log has this many segments.
async fn fill(log: &Log, writer: &LogWriter, segments: usize) {
    let filled = async {
        while log.info().await.unwrap().segments < segments {
            append(writer, &"x".repeat(500)).await.unwrap();
        }
    };
    timeout(TIMEOUT, filled).await.unwrap();
}

#[tokio::test]
async fn a_log_continues_from_writer_to_writer() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    assert!(matches!(log.info().await, Err(Error::LogNotFound(_))));
    let first = log.take_over().await.unwrap();
    assert_eq!(append(&first, "a").await.unwrap(), 0);
    assert_eq!(append(&first, "b").await.unwrap(), 1);
    assert_eq!(first.ensure_linearizable().await.unwrap(), 2);

    let other = cluster.client().await.unwrap().log("orders");
    let second = other.take_over().await.unwrap();
    assert!(second.epoch() > first.epoch());
    assert!(matches!(append(&first, "late").await, Err(Error::Fenced(_))));
    assert!(matches!(first.ensure_linearizable().await, Err(Error::Fenced(_))));
    assert!(matches!(timeout(TIMEOUT, first.closed()).await.unwrap(), Error::Fenced(_)));
    assert_eq!(append(&second, "c").await.unwrap(), 2);
    assert_eq!(log.info().await.unwrap().bytes, 3);
    assert_eq!(second.close().await.unwrap(), 3);
    assert_eq!(second.close().await.unwrap(), 3);
    assert!(matches!(second.append("d").await, Err(Error::Closed(_))));

    let records = read_all(&log).await;
    let texts: Vec<_> = records.iter().map(|record| record.bytes.clone()).collect();
    assert_eq!(texts, ["a", "b", "c"]);
    assert_eq!(records[2].epoch, second.epoch());
    assert_eq!(log.read(1..).next().await.unwrap().unwrap(), records[1]);
    assert_eq!(log.read(..=1).count().await, 2);
    assert_eq!(log.read(3..).count().await, 0);
    drop(client.log("logs/orders").take_over().await.unwrap());
    assert_eq!(client.list_logs().await.unwrap(), ["logs/orders", "orders"]);
    cluster.stop().await;
}

/// Counts records, and fails if there is an error.
trait Count {
    async fn count(self) -> usize;
}

impl Count for Records {
    async fn count(self) -> usize {
        self.try_collect::<Vec<_>>().await.unwrap().len()
    }
}

#[tokio::test]
async fn exactly_one_of_several_takeovers_wins() {
    let (cluster, client) = start(3).await;
    append(&client.log("orders").take_over().await.unwrap(), "first").await.unwrap();
    for round in 1..4 {
        let mut clients = Vec::new();
        for _ in 0..5 {
            clients.push(cluster.client().await.unwrap().log("orders"));
        }
        let taken = timeout(TIMEOUT, join_all(clients.iter().map(Log::take_over))).await.unwrap();
        let confirmed = taken.iter().flatten().map(|writer| append(writer, "mine"));
        let confirmed = join_all(confirmed).await.into_iter().filter(Result::is_ok).count();
        assert_eq!(confirmed, 1, "{taken:?}");
        assert_eq!(read_all(&client.log("orders")).await.len(), 1 + round);
    }
    cluster.stop().await;
}

/// The split brain of Flavio Junqueira's talk "Towards consensus on distributed consensus": six replicas
/// of a service are cut into two halves, and each half believes that it is the service.
#[tokio::test]
async fn of_two_halves_only_one_continues() {
    const REPLICAS: usize = 6;
    let (cluster, client) = start(3).await;
    let before = client.log("service").take_over().await.unwrap();
    append(&before, "a command before the split").await.unwrap();
    // Each half has chosen a leader, which counts three followers with itself, and so no majority. The log
    // decides instead, and the followers learn the commands from it.
    let mut halves = Vec::new();
    for half in ["left", "right"] {
        let mut logs = Vec::new();
        for _ in 0..REPLICAS / 2 {
            logs.push(cluster.client().await.unwrap().log("service"));
        }
        halves.push((half, logs));
    }
    let lead = async |(half, logs): &(&str, Vec<Log>)| {
        let writer = logs[0].take_over().await.ok()?;
        let mut confirmed = Vec::new();
        for number in 0..20 {
            let command = format!("{half} {number}");
            match append(&writer, &command).await {
                Ok(_) => confirmed.push(command),
                Err(error) => assert!(error.is_fenced(), "{error}"),
            }
        }
        Some((writer.ensure_linearizable().await.is_ok(), confirmed))
    };
    let (left, right) = tokio::join!(lead(&halves[0]), lead(&halves[1]));
    let led: Vec<_> = [left, right].into_iter().flatten().collect();
    assert_eq!(led.iter().filter(|(is_current, _)| *is_current).count(), 1, "{led:?}");
    // Whatever either half has confirmed is in the one log, which all replicas see.
    let confirmed: usize = led.iter().map(|(_, commands)| commands.len()).sum();
    for log in halves.iter().flat_map(|(_, logs)| logs) {
        let commands: Vec<_> = read_all(log).await.into_iter().map(|record| record.bytes).collect();
        assert_eq!(commands.len(), 1 + confirmed);
        for command in led.iter().flat_map(|(_, commands)| commands) {
            assert!(commands.iter().any(|found| found == command), "{command} is lost");
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_record_may_have_16_mib_and_small_budgets_still_send_it() {
    let (cluster, client) = start(3).await;
    let mut config = cluster.config();
    config.budgets = config.budgets.with_unconfirmed_bytes(4 << 20);
    let log = Client::connect(config).await.unwrap().log("orders");
    let writer = log.take_over().await.unwrap();
    let largest = vec![b'x'; PAYLOAD_BYTES_MAX];
    let too_large = writer.append(vec![0; PAYLOAD_BYTES_MAX + 1]).await;
    assert!(matches!(too_large, Err(Error::EntryTooLarge(_))));
    let appends = writer.append_all([b"small".to_vec(), largest.clone(), b"last".to_vec()]).await;
    for append in appends.unwrap() {
        timeout(TIMEOUT, append).await.unwrap().unwrap();
    }
    let records = read_all(&client.log("orders")).await;
    assert_eq!(records.len(), 3);
    assert!(records[1].bytes == largest, "the content differs");
    let mut tail = client.log("orders").tail(1);
    assert_eq!(next(&mut tail).await.bytes.len(), PAYLOAD_BYTES_MAX);
    cluster.stop().await;
}

#[tokio::test]
async fn appends_can_be_refused_or_reserved_instead_of_waiting() {
    let (mut cluster, _) = start(3).await;
    let mut config = cluster.config();
    config.budgets = config.budgets.with_unconfirmed_bytes(2 << 20);
    let writer = Client::connect(config).await.unwrap().log("orders").take_over().await.unwrap();
    // Nothing is confirmed while two of three bookies are paused.
    cluster.pause_bookie(0).await;
    cluster.pause_bookie(1).await;
    let mut appends = Vec::new();
    let refused = loop {
        match writer.try_append(vec![0; 100_000]) {
            Ok(append) => appends.push(append),
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, Error::BudgetFull), "{refused}");
    assert!(!appends.is_empty() && appends.len() <= 10, "{}", appends.len());
    cluster.resume_bookie(0);
    cluster.resume_bookie(1);
    let reserved = timeout(TIMEOUT, writer.reserve(10)).await.unwrap().unwrap();
    let append = reserved.append("reserved").unwrap();
    assert_eq!(timeout(TIMEOUT, append).await.unwrap().unwrap(), appends.len() as u64);
    let too_large = timeout(TIMEOUT, writer.reserve(3)).await.unwrap().unwrap().append("four");
    assert!(matches!(too_large, Err(Error::Invalid(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn records_keep_their_order_and_positions_while_the_log_is_rolled() {
    let (cluster, client) = start(3).await;
    let log = small_segments(&client, "orders");
    let writer = log.take_over().await.unwrap();
    let mut tail = log.tail(0);
    let mut appended = 0;
    // Some records are always unconfirmed while the log is rolled.
    while log.info().await.unwrap().segments < 5 {
        let mut appends = Vec::new();
        for _ in 0..200 {
            let append = writer.append(appended.to_string()).await.unwrap();
            assert_eq!(append.position(), appended);
            appends.push(append);
            appended += 1;
        }
        for append in appends {
            let position = append.position();
            assert_eq!(timeout(TIMEOUT, append).await.unwrap().unwrap(), position);
        }
    }
    for number in 0..appended {
        let record = next(&mut tail).await;
        assert_eq!((record.position, &record.bytes[..]), (number, number.to_string().as_bytes()));
    }
    let info = log.info().await.unwrap();
    assert_eq!((info.first, info.end, info.is_open), (0, appended, true));
    assert_eq!(read_all(&log).await.len() as u64, appended);
    cluster.stop().await;
}

#[tokio::test]
async fn a_log_continues_in_another_ledger_when_too_few_bookies_have_answered() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let mut config = cluster.config();
    config.deadlines.quorum = Duration::from_secs(9);
    let log = Client::connect(config).await.unwrap().log("orders");
    let writer = log.take_over().await.unwrap();
    // An empty segment would be replaced by the next one.
    append(&writer, "0").await.unwrap();
    let mut appended = 1;
    while log.info().await.unwrap().segments == 1 {
        for bookie in [0, 1] {
            cluster.stop_bookie(bookie).await;
        }
        let append = writer.append(appended.to_string()).await.unwrap();
        // Longer than the writer waits for its ledger, and shorter than the appends wait.
        tokio::time::sleep(Duration::from_secs(7)).await;
        for bookie in [0, 1] {
            cluster.start_bookie(bookie).await.unwrap();
        }
        assert_eq!(timeout(TIMEOUT, append).await.unwrap().unwrap(), appended);
        appended += 1;
    }
    assert_eq!(read_all(&log).await.len() as u64, appended);
    cluster.stop().await;
}

#[tokio::test]
async fn appends_fail_with_the_reason_why_there_is_no_next_ledger() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let mut config = cluster.config();
    let deadlines = &mut config.deadlines;
    for deadline in [&mut deadlines.quorum, &mut deadlines.recovery, &mut deadlines.metastore] {
        *deadline = Duration::from_secs(1);
    }
    let log = Client::connect(config).await.unwrap().log("orders");
    let writer = log.take_over().await.unwrap();
    cluster.stop_metastore(0).await;
    for bookie in [0, 1] {
        cluster.kill_bookie(bookie).await;
    }
    append(&writer, "unknown").await.unwrap_err();
    let refused = append(&writer, "refused").await.unwrap_err();
    assert!(refused.has_ended() && !refused.may_have_happened(), "{refused:?}");
    let said = refused.to_string();
    assert!(said.contains("next ledger") && said.contains("metastore"), "{said}");
    cluster.stop().await;
}

#[tokio::test]
async fn an_idle_writer_replaces_a_lost_bookie() {
    let (mut cluster, client) = start(4).await;
    let writer = client.log("orders").take_over().await.unwrap();
    let ledgers: Vec<_> = client.list_ledgers(None).try_collect().await.unwrap();
    let lost = ledgers[0].last_fragment().ensemble[0];
    let index = cluster.bookies().position(|(id, _)| id == lost).unwrap();
    cluster.kill_bookie(index).await;
    let replaced = async {
        let has_lost = async || {
            let metadata = client.ledger_metadata(ledgers[0].ledger).await.unwrap();
            metadata.last_fragment().ensemble.contains(&lost)
        };
        while has_lost().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, replaced).await.unwrap();
    assert_eq!(append(&writer, "first").await.unwrap(), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn a_failed_writer_is_told_so_before_its_records_are_settled() {
    let (mut cluster, _) = start(3).await;
    let mut config = cluster.config();
    config.deadlines.quorum = Duration::from_millis(100);
    config.deadlines.metastore = Duration::from_millis(500);
    let client = Client::connect(config).await.unwrap();
    let writer = client.log("orders").take_over().await.unwrap();
    append(&writer, "first").await.unwrap();
    for bookie in 0..3 {
        cluster.pause_bookie(bookie).await;
    }
    cluster.pause_metastore(0).await;
    let mut unsettled = writer.append("second").await.unwrap();
    let ended = timeout(TIMEOUT, writer.closed()).await.unwrap();
    assert!(ended.has_ended() && !ended.is_retryable(), "{ended}");
    // Without the metastore, it is unknown whether the second record is in the log.
    for _ in 0..3 {
        tokio::select! {
            current = writer.ensure_linearizable() => assert!(current.is_err(), "{current:?}"),
            settled = &mut unsettled => panic!("{settled:?}"),
        }
    }
    drop(writer);
    cluster.resume_metastore(0);
    (0..3).for_each(|bookie| cluster.resume_bookie(bookie));
    cluster.stop().await;
}

#[tokio::test]
async fn a_reader_does_not_wait_for_a_silent_bookie() {
    let (mut cluster, client) = start(3).await;
    let log = small_segments(&client, "orders");
    let writer = log.take_over().await.unwrap();
    fill(&log, &writer, 8).await;
    let next = writer.close().await.unwrap();
    cluster.pause_bookie(0).await;
    let mut config = cluster.config();
    config.deadlines.read = Duration::from_secs(3600);
    let client = Client::connect(config).await.unwrap();
    let records = timeout(TIMEOUT, read_all(&client.log("orders"))).await.unwrap();
    assert_eq!(records.len() as u64, next);
    cluster.resume_bookie(0);
    cluster.stop().await;
}

#[tokio::test]
async fn a_trim_removes_whole_segments_and_readers_are_told() {
    let (cluster, client) = start(3).await;
    let log = small_segments(&client, "orders");
    let writer = log.take_over().await.unwrap();
    fill(&log, &writer, 4).await;
    let next = writer.ensure_linearizable().await.unwrap();
    assert_eq!(log.trim(0).await.unwrap(), 0);
    let first = log.trim(next).await.unwrap();
    assert!(first > 0 && first <= next, "{first} of {next}");
    let trimmed = log.read(..first).next().await;
    assert!(matches!(trimmed, Some(Err(Error::Trimmed { .. }))), "{trimmed:?}");
    assert_eq!(log.info().await.unwrap().segments, 1);
    let trimmed = log.read(0..).next().await;
    assert!(matches!(trimmed, Some(Err(Error::Trimmed { first: left, .. })) if left == first));
    assert_eq!(read_all(&log).await.first().map_or(first, |record| record.position), first);
    assert_eq!(append(&writer, "on").await.unwrap(), next);
    cluster.stop().await;
}

#[tokio::test]
async fn a_deleted_log_fences_its_writer_and_leaves_nothing() {
    let (cluster, client) = start(3).await;
    let log = small_segments(&client, "orders");
    let writer = log.take_over().await.unwrap();
    fill(&log, &writer, 2).await;
    let cursor = log.cursor("billing");
    let (position, version) = cursor.get().await.unwrap();
    assert_eq!(position, 0);
    let version = cursor.set(7, version).await.unwrap();
    assert_eq!(cursor.get().await.unwrap(), (7, version));
    let ledgers: Vec<_> = client.list_ledgers(None).try_collect().await.unwrap();
    let refused = client.delete_ledger(ledgers[0].ledger).await;
    assert!(matches!(&refused, Err(Error::Invalid(why)) if why.contains("orders")), "{refused:?}");

    let mut tail = log.tail(position);
    next(&mut tail).await;
    log.delete().await.unwrap();
    assert!(append(&writer, "late").await.is_err());
    let end = timeout(TIMEOUT, async { while tail.next().await.unwrap().is_ok() {} }).await;
    end.unwrap();
    let left: Vec<_> = client.list_ledgers(None).try_collect().await.unwrap();
    assert!(left.is_empty(), "{left:?}");
    assert!(matches!(log.delete().await, Err(Error::LogNotFound(_))));

    let again = log.take_over().await.unwrap();
    assert!(again.epoch() > writer.epoch());
    assert_eq!(append(&again, "new").await.unwrap(), 0);
    assert_eq!(cursor.get().await.unwrap().0, 0);
    cluster.stop().await;
}

/// Deletes a segment's ledger as a client of the first release does, which does not know of the log.
async fn delete_without_its_log(cluster: &Cluster, client: &Client, ledger: LedgerId) {
    let metadata = client.ledger_metadata(ledger).await.unwrap();
    let without_log = LedgerMetadata { log: None, ..metadata }.encode().unwrap();
    let key = format!("ledgers/{:016}", ledger.get());
    metastore(cluster).commit(Transaction::new().put(key, without_log)).await.unwrap();
    client.delete_ledger(ledger).await.unwrap();
}

#[tokio::test]
async fn a_segment_whose_ledger_was_deleted_is_a_gap() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    for record in ["a", "b"] {
        let writer = log.take_over().await.unwrap();
        append(&writer, record).await.unwrap();
        writer.close().await.unwrap();
    }
    let ledgers: Vec<_> = client.list_ledgers(None).try_collect().await.unwrap();
    delete_without_its_log(&cluster, &client, ledgers[1].ledger).await;

    let mut records = log.read(..);
    assert_eq!(next(&mut records).await.bytes, "a");
    let lost = timeout(TIMEOUT, records.next()).await.unwrap().unwrap();
    let Err(Error::Lost { from: 1, to, .. }) = lost else { panic!("{lost:?}") };
    assert!(timeout(TIMEOUT, log.read(to..).next()).await.unwrap().is_none());
    let info = log.info().await.unwrap();
    assert_eq!((info.segments, info.deleted_segments, info.end), (2, 1, to));
    assert_eq!(log.end().await.unwrap(), to);
    let warnings = crate::events::Warnings::start();
    assert_eq!(log.last().await.unwrap().unwrap().bytes, "a");
    assert_eq!(warnings.take("the log ends with a gap").len(), 1);

    let mut tail = log.tail(to);
    let writer = timeout(TIMEOUT, log.take_over()).await.unwrap().unwrap();
    assert_eq!(append(&writer, "c").await.unwrap(), to);
    assert_eq!(next(&mut tail).await.bytes, "c");
    delete_without_its_log(&cluster, &client, ledgers[0].ledger).await;
    timeout(TIMEOUT, log.delete()).await.unwrap().unwrap();
    assert!(matches!(log.info().await, Err(Error::LogNotFound(_))));
    cluster.stop().await;
}

#[tokio::test]
async fn records_are_found_by_their_time() {
    let (cluster, client) = start(3).await;
    let log = client.log("orders");
    let writer = log.take_over().await.unwrap();
    let mut times = Vec::new();
    for _ in 0..5 {
        append(&writer, "x").await.unwrap();
        // The clock of records counts milliseconds.
        tokio::time::sleep(Duration::from_millis(3)).await;
        times.push(std::time::SystemTime::now());
    }
    for (before, time) in times.into_iter().enumerate() {
        assert_eq!(log.position_at(time).await.unwrap(), before as u64 + 1);
    }
    assert_eq!(log.position_at(std::time::UNIX_EPOCH).await.unwrap(), 0);
    cluster.stop().await;
}
