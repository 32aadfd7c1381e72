//! Durable counters: a replicated service on a log. client/docs/replicated-service.md has the rules that it follows.
#![expect(clippy::print_stdout, reason = "an example prints its steps")]

use std::collections::BTreeMap;
use std::fmt::Write;

use futures::future::try_join_all;
use inkfast::{Error, Log, LogWriter, Records};
use inkfast_testing::Cluster;
use tokio::sync::Mutex;
use tokio::time::{Duration, sleep};

#[cfg(test)]
#[path = "replicated_service/tests.rs"]
mod tests;

/// The counters, and the number and the response of each client's last request.
type State = BTreeMap<String, i64>;
type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// How many keys a snapshot writes before it releases the lock.
const SNAPSHOT_CHUNK: usize = 100;
/// A snapshot ends by setting this key to the position at which it began.
const SNAPSHOT_KEY: &str = "snapshot";
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Identifies a request. A client numbers its requests, and repeats each until it has a response.
#[derive(Clone, Copy)]
struct RequestId {
    client: u64,
    number: i64,
}

/// The state that the records before a position give.
#[derive(Default)]
struct Replica {
    state: State,
    position: u64,
    /// The position at which the replay began.
    start: u64,
    /// An operator has accepted the gaps that end at this position or before.
    accepted_gap: u64,
    /// Whether this instance knows that the log has existed. If so, it never creates the log.
    has_seen_log: bool,
}

impl Replica {
    /// Applies the records from `position` on.
    async fn follow(&mut self, log: &Log, read: impl Fn(u64) -> Records) -> Result<(), Error> {
        self.skip_trimmed(log).await?;
        let mut records = read(self.position);
        while let Some(record) = records.next().await {
            match record {
                Ok(record) => {
                    apply(&mut self.state, &String::from_utf8_lossy(&record.bytes));
                    self.position = record.position + 1;
                }
                Err(error) if error.is_retryable() => {}
                // With an archive, trimmed records are lost only if it lacks them.
                Err(Error::Trimmed { .. } | Error::Lost { .. })
                    if self.skip_trimmed(log).await? =>
                {
                    records = read(self.position);
                }
                Err(Error::Lost { to, .. }) if to <= self.accepted_gap => {
                    (self.position, records) = (to, read(to));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Starts again at the log's first position if the next record was trimmed. Returns whether it was.
    async fn skip_trimmed(&mut self, log: &Log) -> Result<bool, Error> {
        let first = loop {
            match log.first().await {
                Err(error) if error.is_retryable() => sleep(RETRY_DELAY).await,
                first => break first?,
            }
        };
        self.has_seen_log = true;
        let is_trimmed = self.position < first;
        if is_trimmed {
            // The trimmed records may have deleted keys. The remaining ones hold the whole state.
            (self.state, self.position, self.start) = (State::new(), first, first);
        }
        Ok(is_trimmed)
    }
}

/// The instance that serves clients. Its methods can be called concurrently.
struct Leader {
    writer: LogWriter,
    /// It includes changes that are not confirmed yet, so it is discarded with the writer.
    state: Mutex<State>,
}

impl Leader {
    /// Follows the log as a warm standby, until this instance is the leader.
    async fn elect(log: &Log, address: &'static str, mut replica: Replica) -> Result<Self, Error> {
        if !replica.has_seen_log {
            create_if_missing(log).await?;
        }
        let writer = tokio::select! {
            writer = log.campaign(address).only_existing() => writer?,
            Err(error) = replica.follow(log, |position| log.tail(position)) => return Err(error),
        };
        if replica.position > writer.flush().await? {
            // The log was deleted, and another program has created one with its name.
            return Err(Error::LogDeleted(log.name().to_owned()));
        }
        replica.follow(log, |position| writer.read(position..)).await?;
        let last_snapshot = replica.state.get(SNAPSHOT_KEY).map_or(0, |it| it.cast_unsigned());
        if replica.accepted_gap > 0 && last_snapshot < replica.start {
            let why = "the log has no complete snapshot: restore it from an earlier position";
            return Err(Error::Invalid(why.to_owned()));
        }
        let leader = Self { writer, state: Mutex::new(replica.state) };
        if replica.accepted_gap > 0 {
            // Its trim deletes the gap, unless a cursor has not passed that yet.
            leader.snapshot().await?;
        }
        Ok(leader)
    }

    /// Adds to a counter, and returns the new value once it is durable.
    async fn add(&self, id: RequestId, name: &str, amount: i64) -> Result<i64, AnyError> {
        self.update(id, name, |value| Some(value + amount)).await
    }

    async fn delete(&self, id: RequestId, name: &str) -> Result<(), AnyError> {
        self.update(id, name, |_| None).await.map(drop)
    }

    /// Executes a request, unless it has been executed already.
    async fn update(
        &self,
        RequestId { client, number }: RequestId,
        name: &str,
        compute: impl FnOnce(i64) -> Option<i64>,
    ) -> Result<i64, AnyError> {
        let counter = counter_key(name);
        let (last_number, last_response) =
            (format!("number/{client}"), format!("response/{client}"));
        let mut state = self.state.lock().await;
        let current = |key: &str| state.get(key).copied().unwrap_or(0);
        if state.get(&last_number).is_some_and(|last| number < *last) {
            return Err("the request is outdated: a client that restarts needs a new id".into());
        }
        let record = if state.get(&last_number) != Some(&number) {
            let value = compute(current(&counter));
            let response = Some(value.unwrap_or(0));
            encode([(&counter, value), (&last_number, Some(number)), (&last_response, response)])
        } else {
            // A repeated request appends its response again, so it too waits until the first attempt is confirmed.
            encode([(&last_response, Some(current(&last_response)))])
        };
        let append = self.writer.append(record.clone()).await?;
        apply(&mut state, &record);
        let response = state[&last_response];
        drop(state);
        append.await?;
        Ok(response)
    }

    /// Returns the current value of a counter, as a linearizable read.
    async fn get(&self, name: &str) -> Result<Option<i64>, Error> {
        let value = self.state.lock().await.get(&counter_key(name)).copied();
        self.writer.ensure_linearizable().await?;
        Ok(value)
    }

    /// Appends the whole state again without blocking updates for long, and trims the earlier records.
    async fn snapshot(&self) -> Result<(), Error> {
        // A trim deletes only whole segments, so the snapshot starts a new one.
        let begin = self.writer.log().roll().await?;
        let keys: Vec<_> = self.state.lock().await.keys().cloned().collect();
        for keys in keys.chunks(SNAPSHOT_CHUNK) {
            let state = self.state.lock().await;
            // A key that was deleted in the meantime is written as a deletion.
            let record = encode(keys.iter().map(|key| (key, state.get(key).copied())));
            // `ensure_linearizable` waits for the confirmation.
            drop(self.writer.append(record).await?);
        }
        let end = format!("{SNAPSHOT_KEY}={begin}\n");
        apply(&mut *self.state.lock().await, &end);
        drop(self.writer.append(end).await?);
        self.writer.ensure_linearizable().await?;
        self.writer.log().trim(begin).await.map(drop)
    }
}

/// Creates the log at the service's first start. It fences no writer.
async fn create_if_missing(log: &Log) -> Result<(), Error> {
    loop {
        let create = async { log.take_over().after(None).await?.close().await };
        match create.await {
            // The log exists already.
            Err(error) if error.is_fenced() => return Ok(()),
            Err(error) if error.is_retryable() => {
                println!("retrying to create the log: {error}");
                sleep(Duration::from_secs(1)).await;
            }
            outcome => return outcome.map(drop),
        }
    }
}

/// Escapes the name, so that the key has no line break.
fn counter_key(name: &str) -> String {
    format!("counter/{}", name.escape_default())
}

/// Returns a record with one line for each change: `KEY=VALUE`, or `KEY=deleted`.
fn encode<'a>(changes: impl IntoIterator<Item = (&'a String, Option<i64>)>) -> String {
    let mut record = String::new();
    for (key, value) in changes {
        let _ = match value {
            Some(value) => writeln!(record, "{key}={value}"),
            None => writeln!(record, "{key}=deleted"),
        };
    }
    record
}

fn apply(state: &mut State, record: &str) {
    for (key, value) in record.lines().filter_map(|change| change.rsplit_once('=')) {
        match value.parse() {
            Ok(value) => state.insert(key.to_owned(), value),
            Err(_) => state.remove(key),
        };
    }
}

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let cluster = Cluster::start(3).await?;
    let log = cluster.client().await?.log("counters");
    let first = Leader::elect(&log, "10.0.0.1:8080", Replica::default()).await?;
    let log = cluster.client().await?.log("counters");
    let standby =
        tokio::spawn(async move { Leader::elect(&log, "10.0.0.2:8080", Replica::default()).await });
    for number in 1..=20 {
        let visits = (0..100).map(|client| first.add(RequestId { client, number }, "visits", 1));
        try_join_all(visits).await?;
        first.snapshot().await?;
    }

    // The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
    first.writer.close().await?;
    let second = standby.await??;
    // The new leader recognises a repeated request, and executes only the next one.
    second.add(RequestId { client: 0, number: 20 }, "visits", 1).await?;
    assert_eq!(second.add(RequestId { client: 0, number: 21 }, "visits", 1).await?, 2001);
    assert!(first.get("visits").await.is_err(), "a former leader serves nothing");
    println!("the second leader has counted {:?} visits", second.get("visits").await?);
    second.delete(RequestId { client: 0, number: 22 }, "visits").await?;
    cluster.stop().await;
    Ok(())
}
