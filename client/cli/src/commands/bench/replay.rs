//! `inkfast bench read --logs`: writes logs together, and replays them.

use std::fmt;
use std::future::pending;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{StreamExt, TryStreamExt, iter};
use inkfast::{Client, Error, Log, LogWriter};
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};
use uuid::Uuid;

use super::cleanup::with_logs;
use super::read::{ReadArgs, ReplayArgs};
use super::{CONCURRENT_LEDGERS_MAX, LEDGERS_MAX, Latencies, Measurement, Quantiles, check_range};
use crate::error::CommandError;

/// The size of the records that `--large-every` mixes in.
const LARGE_BYTES: usize = 1 << 20;

/// What a replay has cost. The field names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct ReplayCost {
    /// The bytes that the bookies have read for any client, including headers, per byte of the records.
    read_amplification: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    append_latency_us: Option<Quantiles>,
}

impl ReplayArgs {
    /// Fills `filled_count` new logs, measures their replay, and deletes them.
    pub(super) async fn measure(
        &self,
        args: &ReadArgs,
        client: &Client,
        filled_count: usize,
    ) -> Result<Measurement, CommandError> {
        check_range("logs", filled_count, 1..=LEDGERS_MAX)?;
        check_range("replayed", self.replayed.unwrap_or(filled_count), 1..=filled_count)?;
        let mut options = args.load.replication.log_options()?;
        if let Some(bytes) = self.segment_bytes {
            options = options.with_segment_bytes(bytes);
        }

        let run_id = Uuid::new_v4().simple();
        let log = |number| client.log(&format!("bench-{run_id}-{number}")).with_options(options);
        // With `--append-rate`, one more log gets the appends during the replay.
        let log_count = if self.append_rate.is_some() { filled_count + 1 } else { filled_count };
        let logs: Vec<_> = (0..log_count).map(log).collect();

        let measurement = async {
            self.fill(args, &logs[..filled_count]).await?;
            args.drop_caches()?;
            let replayed = &logs[..self.replayed.unwrap_or(filled_count)];
            let appended_to = logs.get(filled_count);
            self.replay(args, client, replayed, appended_to).await
        };
        Box::pin(with_logs(&logs, measurement)).await
    }

    /// Fills the logs in rounds of one record each. If there are several logs, a round is confirmed before the next
    /// begins, so that their records are interleaved on disk.
    async fn fill(&self, args: &ReadArgs, logs: &[Log]) -> Result<(), Error> {
        let small = Bytes::from(vec![b'x'; args.load.entry_bytes]);
        let large = Bytes::from(vec![b'x'; LARGE_BYTES]);
        let mean_record_bytes =
            small.len() as u64 + self.large_every.map_or(0, |every| LARGE_BYTES as u64 / every);
        let records_per_log = args.entries_each(mean_record_bytes, logs.len());

        let writers = iter(logs).map(Log::take_over).buffered(CONCURRENT_LEDGERS_MAX);
        let writers: Vec<_> = writers.try_collect().await?;
        for number in 1..=records_per_log {
            let is_large = self.large_every.is_some_and(|every| number.is_multiple_of(every));
            let record = if is_large { &large } else { &small };
            let mut appends = Vec::new();
            for writer in &writers {
                appends.push(writer.append(record.clone()).await?);
            }
            // With `--segment-bytes`, even a single log waits, because a burst could exceed the size of a segment.
            if writers.len() > 1 || self.segment_bytes.is_some() {
                try_join_all(appends).await?;
            }
        }

        let mut closes =
            iter(&writers).map(LogWriter::close).buffer_unordered(CONCURRENT_LEDGERS_MAX);
        while let Some(closed) = closes.next().await {
            closed?;
        }
        Ok(())
    }

    /// Reads each log once, `--window` of them at a time. Meanwhile it measures appends to `appended_to`, if given.
    async fn replay(
        &self,
        args: &ReadArgs,
        client: &Client,
        logs: &[Log],
        appended_to: Option<&Log>,
    ) -> Result<Measurement, CommandError> {
        let mut writer_and_rate = None;
        if let Some(log) = appended_to
            && let Some(rate) = self.append_rate
        {
            writer_and_rate = Some((log.take_over().await?, rate));
        }

        let mut latencies = Latencies::default();
        let mut append_latencies = Latencies::default();
        let mut entries = 0;
        let mut bytes = 0;
        let read_bytes_before = bytes_read_by_bookies(client).await?;
        let start = Instant::now();
        let replays = iter(logs).map(|log| tokio::spawn(read_all(log.clone())));
        let replaying = async {
            let mut replays = replays.buffer_unordered(args.load.window);
            while let Some(joined) = replays.next().await {
                let outcome = joined.map_err(|error| CommandError::Failed(error.to_string()))?;
                let replayed = outcome?;
                latencies.record(replayed.elapsed);
                entries += replayed.records;
                bytes += replayed.bytes;
            }
            Ok::<_, CommandError>(())
        };
        tokio::select! {
            replayed = replaying => replayed?,
            error = keep_appending(writer_and_rate, &mut append_latencies) => return Err(error.into()),
        }

        let elapsed = start.elapsed();
        // The sum can fall if a bookie has restarted or does not respond.
        let read_bytes = bytes_read_by_bookies(client).await?.saturating_sub(read_bytes_before);
        let cost = ReplayCost {
            // The `max` avoids a division by zero if all records are empty.
            read_amplification: read_bytes as f64 / bytes.max(1) as f64,
            append_latency_us: self.append_rate.map(|_| append_latencies.quantiles()),
        };
        Ok(Measurement { latencies, elapsed, entries, bytes, replay: Some(cost) })
    }
}

struct ReplayedLog {
    elapsed: Duration,
    records: u64,
    bytes: u64,
}

/// Reads a whole log, and measures how long that takes.
async fn read_all(log: Log) -> Result<ReplayedLog, Error> {
    let since = Instant::now();
    let mut records = log.read(..);
    let mut count = 0;
    let mut bytes = 0;
    while let Some(record) = records.try_next().await? {
        count += 1;
        bytes += record.bytes.len() as u64;
    }
    Ok(ReplayedLog { elapsed: since.elapsed(), records: count, bytes })
}

/// Appends at the given rate per second until an append fails. Without a writer it never returns, so that the caller
/// can select on it in either case.
async fn keep_appending(
    writer_and_rate: Option<(LogWriter, u32)>,
    latencies: &mut Latencies,
) -> Error {
    let Some((writer, rate)) = writer_and_rate else { return pending().await };
    let mut ticks = interval(Duration::from_secs(1) / rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let since = Instant::now();
        let append = match writer.append("a small record").await {
            Ok(append) => append,
            Err(error) => return error,
        };
        match append.await {
            Ok(_) => latencies.record_since(since),
            Err(error) => return error,
        }
    }
}

/// Returns the bytes that the bookies have read since their start. Those that do not respond count as 0.
async fn bytes_read_by_bookies(client: &Client) -> Result<u64, Error> {
    let mut bytes = 0;
    for bookie in client.list_bookies().await? {
        bytes += client.bookie_load(bookie.id).await.map_or(0, |load| load.read_bytes);
    }
    Ok(bytes)
}

impl fmt::Display for ReplayCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "read       {:>12.2} bytes on the bookies per byte", self.read_amplification)?;
        if let Some(Quantiles { p99, .. }) = self.append_latency_us {
            write!(f, "\nappend-p99 {p99:>12} us")?;
        }
        Ok(())
    }
}
