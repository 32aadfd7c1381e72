//! The clients of the run about alarms: an application that writes some logs, and a monitor that samples the health.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use inkfast::{Client, Config, Error, Log, LogOptions};
use inkfast_control::health::Health;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{RETRY_PAUSE, connect, metastore};
use crate::invariants::no_false_alarms::Alarms;
use crate::oracle::Oracle;
use crate::world::elapsed;

pub(crate) const LOGS: [&str; 4] = ["pay-0", "pay-1", "pay-2", "pay-3"];
pub(crate) const PATTERN: &str = "pay-*";
/// The longest pause between two records of each log. The last one is mostly idle.
const APPEND_PAUSES_MAX_MS: [u64; 4] = [200, 500, 2000, 60_000];
const RECORD_BYTES: usize = 1000;
const SEGMENT_BYTES: u64 = 64 << 10;
/// A sample may wait for seconds, so several overlap.
const SAMPLERS: usize = 4;
const SAMPLE_PAUSE_MAX_MS: u64 = 2500;

/// Takes over all logs, and writes them until the process is killed.
pub(crate) async fn write(config: Config, oracle: Oracle, machine: usize) {
    let Some(client) = connect(config, &oracle, machine).await else { return };
    let keep_writing = async |number: usize| {
        let options = LogOptions::default().with_segment_bytes(SEGMENT_BYTES);
        let log = client.log(LOGS[number]).with_options(options);
        while let Err(error) = lead(&log, APPEND_PAUSES_MAX_MS[number], &oracle, machine).await {
            tracing::info!(target: "client", %error, "the writer has failed");
            sleep(RETRY_PAUSE).await;
        }
    };
    join_all((0..LOGS.len()).map(keep_writing)).await;
}

async fn lead(log: &Log, pause_max_ms: u64, oracle: &Oracle, machine: usize) -> Result<(), Error> {
    let writer = log.take_over().await?;
    loop {
        writer.append(vec![7; RECORD_BYTES]).await?.await?;
        oracle.note_progress(machine);
        sleep(Duration::from_millis(fastrand::u64(..pause_max_ms))).await;
    }
}

/// Samples the health until the process is killed.
pub(crate) async fn monitor(config: Config, oracle: Oracle, alarms: Arc<Mutex<Alarms>>) {
    let keep_sampling = async |number: usize| {
        let mut connections = None;
        loop {
            sleep(Duration::from_millis(fastrand::u64(..SAMPLE_PAUSE_MAX_MS))).await;
            let began = elapsed();
            // The first sampler connects each time, as `inkfast status` does. The others are like a member's monitor.
            if number == 0 || connections.is_none() {
                let store = metastore::connect(&config, config.metastore.clone());
                connections = Client::connect(config.clone()).await.ok().map(|it| (it, store));
            }
            let Some((client, store)) = &connections else { continue };
            match Health::read(client, store).await {
                Ok(health) => {
                    alarms.lock().check_advice(&health);
                    alarms.lock().record(began, Some(health));
                    oracle.count("samples of the health");
                }
                Err(error) => {
                    tracing::info!(target: "client", %error, "the status has failed");
                    alarms.lock().record(began, None);
                }
            }
        }
    };
    join_all((0..SAMPLERS).map(keep_sampling)).await;
}
