//! An application that keeps one client, one writer and one tail for a whole run, whatever the network does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::{Client, Config, Error, Log, LogWriter};
use inkfast_catalog::access::{Grant, Right};
use tokio::time::sleep;

use crate::cluster::security;
use crate::oracle::Oracle;

/// The interval between the appends of the quiet log, and the size of its records.
const QUIET_INTERVAL: Duration = Duration::from_millis(200);
const QUIET_RECORD_BYTES: usize = 100;
/// The size of a burst. Its three replicas take 15 s at 5 Mbit/s, which is five times the `add` deadline.
pub(crate) const BURST_BYTES: usize = 3 << 20;

/// The application on one machine. Clones share it.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) client: Client,
    pub(crate) machine: usize,
    /// How many appends to the quiet log have begun.
    appended: Arc<AtomicU64>,
    /// How many records the tail of the quiet log has returned.
    tailed: Arc<AtomicU64>,
}

/// Returns the grants of a client's machine.
pub(crate) fn grants(machine: usize) -> Vec<Grant> {
    security::grants(&[&format!("app-{machine}-*")], &[Right::Write])
}

impl Application {
    /// Connects, and begins to write and to tail a quiet log. Any later error of either is a violation.
    pub(crate) async fn start(
        config: Config,
        machine: usize,
        oracle: Oracle,
    ) -> Result<Self, Error> {
        let client = Client::connect(config).await?;
        let application =
            Self { client, machine, appended: Arc::default(), tailed: Arc::default() };
        let writer = application.log("quiet").take_over().await?;
        let running = application.clone();
        tokio::spawn(async move {
            let (part, end) = tokio::select! {
                end = running.keep_appending(&writer) => ("writer", end),
                end = running.keep_tailing() => ("tail", end),
            };
            oracle.violation(format!("the {part} of the quiet log has ended: {end:?}"));
        });
        Ok(application)
    }

    /// Returns one of this application's logs.
    pub(crate) fn log(&self, purpose: &str) -> Log {
        self.client.log(&format!("app-{}-{purpose}", self.machine))
    }

    /// Waits until the tail has returned a record whose append began after this call.
    pub(crate) async fn next_quiet_record(&self) {
        let appended = self.appended.load(Ordering::Relaxed);
        while self.tailed.load(Ordering::Relaxed) <= appended {
            sleep(QUIET_INTERVAL).await;
        }
    }

    /// Appends a burst to a new log all at once, and reads it. Panics at a wrong record.
    pub(crate) async fn burst(&self, record_bytes: usize) -> Result<(), Error> {
        let log = self.log("burst");
        let writer = log.take_over().await?;
        let count = (BURST_BYTES / record_bytes) as u64;
        let mut appends = Vec::new();
        for position in 0..count {
            appends.push(writer.append(record(position, record_bytes)).await?);
        }
        try_join_all(appends).await?;
        writer.close().await?;

        let mut records = log.read(..);
        let mut position = 0;
        while let Some(found) = records.try_next().await? {
            assert!(found.bytes == record(position, record_bytes), "record {position} is wrong");
            position += 1;
        }
        assert_eq!(position, count);
        Ok(())
    }

    async fn keep_appending(&self, writer: &LogWriter) -> Result<(), Error> {
        loop {
            let position = self.appended.fetch_add(1, Ordering::Relaxed);
            assert_eq!(writer.append(record(position, QUIET_RECORD_BYTES)).await?.await?, position);
            sleep(QUIET_INTERVAL).await;
        }
    }

    async fn keep_tailing(&self) -> Result<(), Error> {
        let mut records = self.log("quiet").tail(0);
        while let Some(found) = records.try_next().await? {
            let position = self.tailed.fetch_add(1, Ordering::Relaxed);
            assert_eq!(found.bytes, record(position, QUIET_RECORD_BYTES));
        }
        Ok(())
    }
}

/// Returns the record of a position.
fn record(position: u64, bytes: usize) -> Bytes {
    let mut record = vec![0; bytes];
    fastrand::Rng::with_seed(position).fill(&mut record);
    record.into()
}
