//! Logs that are written together, so that their records are scattered over the disks, and then replayed at once.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use inkfast::{Client, Config, Error, LogOptions, Replication};
use inkfast_catalog::access::{Grant, Right};
use tokio::time::sleep;

use crate::cluster::security;

/// One record in this many is large.
const LARGE_EVERY: u64 = 97;

/// The logs of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Logs {
    pub(crate) count: usize,
    /// The number of records in each.
    pub(crate) records: u64,
    large_bytes: usize,
    segment_bytes: u64,
    write_quorum: usize,
}

impl Logs {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let count = [24, 60, 120][random.usize(..3)];
        Self {
            count,
            records: 9600 / count as u64,
            large_bytes: [1000, 100_000][random.usize(..2)],
            segment_bytes: [40_000, 1 << 30][random.usize(..2)],
            write_quorum: [2, 3, 3][random.usize(..3)],
        }
    }

    /// Appends to all logs in turn, and closes them.
    pub(crate) async fn write(self, client: Client) -> Result<(), Error> {
        let replication = Replication::new(3, self.write_quorum, 2).unwrap();
        let options = LogOptions::default()
            .with_replication(replication)
            .with_segment_bytes(self.segment_bytes);
        let logs = (0..self.count).map(|log| client.log(&name(log)).with_options(options));
        let writers = try_join_all(logs.map(async |log| log.take_over().await)).await?;
        for position in 0..self.records {
            let mut appends = Vec::new();
            for (log, writer) in writers.iter().enumerate() {
                appends.push(writer.append(self.record(log, position)).await?);
            }
            try_join_all(appends).await?;
        }
        // The others stay open, and so do their last segments. The first one is read alone.
        try_join_all(writers.iter().step_by(2).map(|writer| writer.close())).await?;
        // The bookies learn that the last records are confirmed.
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    /// Reads some logs at once, every third one with a tail. Panics at a wrong record.
    pub(crate) async fn read(self, client: Client, logs: Range<usize>) -> Result<(), Error> {
        let read = async |log: usize| {
            let handle = client.log(&name(log));
            let all = if log % 3 == 2 { handle.tail(0) } else { handle.read(..) };
            let (mut records, mut position) = (all.take(self.records.try_into().unwrap()), 0);
            while let Some(record) = records.try_next().await? {
                assert_eq!(record.position, position, "in log {log}");
                assert!(record.bytes == self.record(log, position), "log {log} has a wrong record");
                position += 1;
            }
            assert_eq!(position, self.records, "log {log} ends early");
            Ok(())
        };
        try_join_all(logs.map(read)).await.map(drop)
    }

    fn record(&self, log: usize, position: u64) -> Vec<u8> {
        let is_large = (log as u64 + position).is_multiple_of(LARGE_EVERY);
        let mut record = format!("{log} {position}").into_bytes();
        record.resize(if is_large { self.large_bytes } else { 1000 }, b'.');
        record
    }
}

/// Appends to another log, until an append fails.
pub(crate) async fn keep_appending(config: Config, interval: Duration) -> Result<(), Error> {
    let writer = Client::connect(config).await?.log("other").take_over().await?;
    loop {
        writer.append(vec![0; 4000]).await?.await?;
        sleep(interval).await;
    }
}

/// Returns the grants of the writer, or of a reader.
pub(crate) fn grants(is_writer: bool) -> Vec<Grant> {
    if is_writer {
        security::grants(&["log-*", "other"], &[Right::Write])
    } else {
        security::grants(&["log-*"], &[Right::Read])
    }
}

fn name(log: usize) -> String {
    format!("log-{log}")
}
