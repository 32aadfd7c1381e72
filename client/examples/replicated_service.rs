//! Durable counters: a replicated service on a log.
#![expect(clippy::print_stdout, reason = "an example prints its steps")]

use std::collections::BTreeMap;

use futures::future::try_join_all;
use inkfast::{BatchWriter, Error, Log, LogOptions};
use inkfast_testing::Cluster;
use tokio::sync::Mutex;

/// The service's state: the result of all changes in the log.
type Counters = BTreeMap<String, i64>;

/// How many counters a snapshot writes before it releases the lock.
const SNAPSHOT_CHUNK: usize = 100;

/// The instance that serves clients. Its methods can be called concurrently.
struct Leader {
    log: Log,
    writer: BatchWriter,
    /// Includes changes that are not confirmed yet.
    counters: Mutex<Counters>,
}

impl Leader {
    /// Takes over from the leader with this epoch, and fences it in case it is still alive.
    async fn take_over(log: &Log, after: Option<u64>, address: &str) -> Result<Self, Error> {
        let writer = log.take_over().after(after).announce(address.to_owned()).await?;
        // No other instance can write now, so this is the end of the log.
        let end = writer.ensure_linearizable().await?;
        let counters = Mutex::new(replay(log, end).await?);
        Ok(Self { log: log.clone(), writer: BatchWriter::new(writer), counters })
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
        let begin = self.writer.writer().ensure_linearizable().await?;
        let names: Vec<_> = self.counters.lock().await.keys().cloned().collect();
        for names in names.chunks(SNAPSHOT_CHUNK) {
            let counters = self.counters.lock().await;
            for name in names {
                // Not awaited: `ensure_linearizable` below waits for all appends.
                drop(self.writer.append(change(name, counters[name])).await?);
            }
        }
        self.writer.ensure_linearizable().await?;
        self.log.trim(begin).await?;
        Ok(())
    }
}

/// Computes the counters from the log.
async fn replay(log: &Log, end: u64) -> Result<Counters, Error> {
    'again: loop {
        let mut counters = Counters::new();
        let mut records = log.read(log.info().await?.first..end);
        while let Some(record) = records.next().await {
            match record {
                Ok(record) => counters.extend(record.commands()?.iter().filter_map(|it| parse(it))),
                // The previous leader trimmed the log concurrently. The remaining records hold the full state.
                Err(Error::Trimmed { .. }) => continue 'again,
                Err(error) => return Err(error),
            }
        }
        return Ok(counters);
    }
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
    let first = Leader::take_over(&log, None, "10.0.0.1:8080").await?;
    for _ in 0..20 {
        try_join_all((0..100).map(|_| first.add("visits", 1))).await?;
        first.snapshot().await?;
    }
    println!("the first leader has counted {:?} visits", first.get("visits").await?);
    assert!(log.info().await?.first > 0, "the snapshots have replaced the first records");

    // A standby watches the leaders, and takes over when there is none or on an operator's request.
    let standby = cluster.client().await?.log("counters");
    let leader = standby.leaders().next().await.ok_or("the stream of leaders closed")??;
    println!("the leader is at {:?}", leader.announcement);
    let second = Leader::take_over(&standby, leader.epoch, "10.0.0.2:8080").await?;
    assert_eq!(second.get("visits").await?, Some(2000));
    assert_eq!(second.add("visits", 1).await?, 2001);

    // The first leader is still alive, but can serve neither writes nor reads.
    for late in [first.add("visits", 1).await.err(), first.get("visits").await.err()] {
        assert!(late.is_some_and(|error| error.is_fenced()));
    }
    println!("the second leader has counted {:?} visits", second.get("visits").await?);
    cluster.stop().await;
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
