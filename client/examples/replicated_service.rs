//! Durable counters: a replicated service on a log.
#![expect(clippy::print_stdout, reason = "an example prints its steps")]

use std::collections::BTreeMap;

use futures::future::try_join_all;
use inkfast::{BatchWriter, Error, Log, LogOptions, LogWriter};
use inkfast_testing::Cluster;
use tokio::sync::Mutex;

/// The service's state: the result of all changes in the log.
type Counters = BTreeMap<String, i64>;

/// How many counters a snapshot writes before it releases the lock.
const SNAPSHOT_CHUNK: usize = 100;

/// The instance that serves clients. Its methods can be called concurrently.
struct Leader {
    writer: BatchWriter,
    /// Includes changes that are not confirmed yet.
    counters: Mutex<Counters>,
}

impl Leader {
    /// Waits until this instance is the leader, and replays the log.
    async fn elect(log: &Log, address: &'static str) -> Result<Self, Error> {
        let writer = log.campaign(address).await?;
        let counters = Mutex::new(replay(&writer).await?);
        Ok(Self { writer: BatchWriter::new(writer), counters })
    }

    /// Adds to a counter, and returns the new value once it is durable.
    async fn add(&self, name: &str, amount: i64) -> Result<i64, Error> {
        let mut counters = self.counters.lock().await;
        let value = counters.get(name).unwrap_or(&0) + amount;
        // Log the result, in execution order.
        let append = self.writer.append(change(name, value)).await?;
        counters.insert(name.to_owned(), value);
        drop(counters);
        append.await?;
        Ok(value)
    }

    /// Returns the current value of a counter, as a linearizable read.
    async fn get(&self, name: &str) -> Result<Option<i64>, Error> {
        let value = self.counters.lock().await.get(name).copied();
        self.writer.ensure_linearizable().await?;
        Ok(value)
    }

    /// Appends all counters again without blocking updates for long, and trims the earlier records.
    async fn snapshot(&self) -> Result<(), Error> {
        let begin = self.writer.flush().await?;
        let names: Vec<_> = self.counters.lock().await.keys().cloned().collect();
        for names in names.chunks(SNAPSHOT_CHUNK) {
            let counters = self.counters.lock().await;
            for name in names {
                // Not awaited: `flush` below waits for all appends.
                drop(self.writer.append(change(name, counters[name])).await?);
            }
        }
        self.writer.flush().await?;
        self.writer.writer().log().trim(begin).await.map(drop)
    }
}

/// Computes the counters from the records before the new writer's.
async fn replay(writer: &LogWriter) -> Result<Counters, Error> {
    let (mut counters, mut records) = (Counters::new(), writer.read(..));
    while let Some(record) = records.next().await {
        match record {
            Ok(record) => counters.extend(record.commands()?.iter().filter_map(|it| parse(it))),
            // The previous leader trimmed the log concurrently. The remaining records hold the full state.
            Err(Error::Trimmed { .. }) => (counters, records) = (Counters::new(), writer.read(..)),
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(counters)
}

fn change(name: &str, value: i64) -> String {
    format!("{name}={value}")
}

fn parse(change: &[u8]) -> Option<(String, i64)> {
    let (name, value) = std::str::from_utf8(change).ok()?.split_once('=')?;
    Some((name.to_owned(), value.parse().ok()?))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(3).await?;
    // Small segments, so that this short log can be trimmed, too.
    let options = LogOptions::default().with_segment_bytes(4096);
    let log = cluster.client().await?.log("counters").with_options(options);
    let first = Leader::elect(&log, "10.0.0.1:8080").await?;
    let standby = cluster.client().await?.log("counters");
    let standby = tokio::spawn(async move { Leader::elect(&standby, "10.0.0.2:8080").await });
    for _ in 0..20 {
        try_join_all((0..100).map(|_| first.add("visits", 1))).await?;
        first.snapshot().await?;
    }
    assert!(log.info().await?.first > 0, "the snapshots have replaced the first records");

    // The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
    first.writer.close().await?;
    let second = standby.await??;
    assert_eq!(second.add("visits", 1).await?, 2001);
    assert!(first.get("visits").await.is_err(), "a former leader serves nothing");
    println!("the second leader has counted {:?} visits", second.get("visits").await?);
    cluster.stop().await;
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
