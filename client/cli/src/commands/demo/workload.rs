//! The writers and consumers of the demo's logs.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::{join, join_all};
use inkfast::{Client, Config, Error, Log, LogOptions, LogWriter, Retention, Start};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// A short retention limits the disk usage, and the time of a repair.
const SEGMENT_AGE: Duration = Duration::from_secs(20);
const RETENTION_AGE: Duration = Duration::from_secs(180);
/// How often a writer appends the records that are due. Few, larger batches suit a build that is not optimised.
const TICK: Duration = Duration::from_millis(250);
/// How long a standby waits before it takes over, and a consumer before it retries.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);

pub(super) static WORKLOADS: [Workload; 4] = [
    Workload {
        log: "orders",
        rate: 120.0,
        record: order,
        consumers: &[("billing", 1), ("warehouse", 20)],
    },
    Workload { log: "payments", rate: 45.0, record: payment, consumers: &[("fraud-check", 3)] },
    Workload { log: "clickstream", rate: 300.0, record: click, consumers: &[("analytics", 10)] },
    Workload { log: "audit", rate: 5.0, record: audit, consumers: &[] },
];

pub(super) struct Workload {
    pub(super) log: &'static str,
    /// The mean number of records per second.
    rate: f64,
    /// Makes the record for a position.
    record: fn(u64) -> String,
    /// The names of the cursors, each with the seconds between its commits.
    consumers: &'static [(&'static str, u64)],
}

impl Workload {
    /// Writes and consumes the log forever. `crash` drops the writer and its client, without closing the log.
    pub(super) async fn run(&self, config: &Config, reader: &Client, crash: &Notify) {
        let log = reader.log(self.log);
        let consumers =
            self.consumers.iter().map(|(cursor, seconds)| consume(&log, cursor, *seconds));
        let writers = async {
            // Two instances of a service take turns as the writer: when one fails, the other takes over.
            for instance in (1..=2).cycle() {
                tokio::select! {
                    Err(error) = self.write(config, instance) => {
                        tracing::warn!(log = self.log, %error, "the demo's writer has failed");
                    }
                    () = crash.notified() => {}
                }
                sleep(FAILOVER_DELAY).await;
            }
        };
        join(writers, join_all(consumers)).await;
    }

    async fn write(&self, config: &Config, instance: u32) -> Result<Infallible, Error> {
        let options = LogOptions::default().with_segment_age(SEGMENT_AGE);
        let log = Client::connect(config.clone()).await?.log(self.log).with_options(options);
        let writer = log.take_over().announce(format!("{}-service-{instance}", self.log)).await?;
        let archiver = config.identity.name().name.parse()?;
        log.set_retention(Retention::default().with_age(RETENTION_AGE).with_archiver(archiver))
            .await?;
        self.append(&writer).await
    }

    /// Appends generated records at about the workload's rate, until the writer fails.
    async fn append(&self, writer: &LogWriter) -> Result<Infallible, Error> {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let start = Instant::now();
        // The number of records that are due. A fraction is carried over to the next tick.
        let mut records_due = 0.0;
        // The flush returns the position of the next record.
        let mut position = writer.flush().await?;
        loop {
            ticks.tick().await;
            // The rate swings by 25 % around its mean, about once a minute. Adding `self.rate` gives each log its
            // own phase.
            let wave = (start.elapsed().as_secs_f64() / 9.0 + self.rate).sin();
            records_due += self.rate * TICK.as_secs_f64() * 0.25_f64.mul_add(wave, 1.0);
            while records_due >= 1.0 {
                // The confirmation is not awaited: if this append fails, the next one returns the error.
                drop(writer.append((self.record)(position) + "\n").await?);
                position += 1;
                records_due -= 1.0;
            }
        }
    }
}

/// Reads a log forever, and commits its cursor at an interval.
async fn consume(log: &Log, cursor: &str, commit_seconds: u64) {
    let follow = async || -> Result<(), Error> {
        // The consumer may start before the writer has created the log.
        log.created().await?;
        let mut consumer = log.consumer(cursor, Start::Beginning).await?;
        let mut committed_at = Instant::now();
        while let Some(record) = consumer.next().await {
            record?;
            if committed_at.elapsed().as_secs() >= commit_seconds {
                consumer.commit().await?;
                committed_at = Instant::now();
            }
        }
        Ok(())
    };
    loop {
        if let Err(error) = follow().await {
            tracing::warn!(log = log.name(), cursor, %error, "the demo's consumer has failed");
        }
        sleep(FAILOVER_DELAY).await;
    }
}

fn pick(choices: &[&'static str]) -> &'static str {
    choices[fastrand::usize(..choices.len())]
}

fn order(position: u64) -> String {
    let item =
        json!({"sku": pick(&["ink", "nib", "paper", "quill"]), "quantity": fastrand::u32(1..9)});
    json!({"order": position, "customer": fastrand::u32(1000..9999), "items": [item], "express": fastrand::bool()}).to_string()
}

fn payment(position: u64) -> String {
    json!({"payment": position, "cents": fastrand::u32(100..50_000), "currency": pick(&["EUR", "USD", "JPY"])}).to_string()
}

fn click(_: u64) -> String {
    json!({"session": format!("{:08x}", fastrand::u32(..)), "path": pick(&["/", "/cart", "/search", "/checkout"])}).to_string()
}

fn audit(_: u64) -> String {
    format!(
        "user {} {}",
        fastrand::u32(1000..9999),
        pick(&["signed in", "signed out", "changed the password"])
    )
}
