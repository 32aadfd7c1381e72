//! Logs that are written, taken over, trimmed and expired while the metastore is lost and restored, and the
//! invariants that hold across a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast::{Error, Log, LogOptions, LogWriter, Replication, Retention};
use inkfast_catalog::access::{Grant, Right};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{RETRY_PAUSE, Session, connect};
use crate::cluster::security;
use crate::cluster::{Configs, Shape};
use crate::oracle::Oracle;

/// The log with a retention policy.
pub(crate) const EXPIRING: &str = "expiring";
/// The logs that all clients compete for. Each client also creates logs of its own.
const SHARED: [&str; 3] = ["orders", "payments", EXPIRING];

/// What clients and the operator were told. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Told(Arc<Mutex<History>>);

#[derive(Default)]
pub(crate) struct History {
    logs: BTreeMap<String, LogHistory>,
    epochs: BTreeSet<u64>,
    /// Writers with lower epochs are from before the last restore.
    pub(crate) fenced_below: u64,
    /// The logs for which a restore has reported a possible gap.
    pub(crate) gaps: BTreeSet<String>,
    /// Whether mirrors may be destroyed. Then a log without records may lose its next position.
    pub(crate) loses_mirrors: bool,
    /// Whether the metastore is rolled back. It may then issue an epoch again, whose writer gets nothing confirmed.
    pub(crate) is_rolled_back: bool,
}

#[derive(Default)]
struct LogHistory {
    /// The epoch and the content of each confirmed record.
    records: BTreeMap<u64, (u64, Bytes)>,
    /// The highest position that a trim was asked to keep.
    trimmed_before: u64,
}

impl Told {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock()
    }
}

/// Returns the grants of a client. The last check takes the logs of all clients over.
pub(crate) fn grants() -> Vec<Grant> {
    [
        security::grants(&SHARED, &[Right::Write, Right::Delete]),
        security::grants(&["new-*"], &[Right::Write, Right::Delete]),
        security::grants(&["steady-*"], &[Right::Write]),
    ]
    .concat()
}

/// Runs a client's process until the work is over.
pub(crate) async fn run(
    configs: Configs,
    oracle: Oracle,
    told: Told,
    machine: usize,
    shape: Shape,
) {
    let Some(client) = connect(configs.client.clone(), &oracle, machine).await else { return };
    let session = Session { client, configs, oracle, machine, shape };
    let mut tasks = JoinSet::new();
    for is_new in [false, false, true] {
        let (session, told) = (session.clone(), told.clone());
        tasks.spawn(async move {
            while !session.oracle.is_over() {
                let name = match is_new {
                    true => format!("new-{}", fastrand::u64(..)),
                    false => SHARED[fastrand::usize(..SHARED.len())].to_owned(),
                };
                if let Err(error) = lead(&session, &told, &name).await {
                    tracing::info!(name, %error, "log not written");
                }
                session.pause(if is_new { 8000 } else { 2000 }).await;
            }
        });
    }
    while !session.oracle.is_over() {
        if let Err(error) = keep_writing(&session, &told).await {
            tracing::info!(%error, "steady writer ended");
            sleep(RETRY_PAUSE).await;
        }
    }
    tasks.join_all().await;
}

/// Appends to one segment of the client's own log. That needs no metastore, so only a fence ends it.
async fn keep_writing(session: &Session, told: &Told) -> Result<(), Error> {
    let options = LogOptions::default().with_replication(Replication::new(3, 2, 2).unwrap());
    let log = session.client.log(&format!("steady-{}", session.machine)).with_options(options);
    let writer = take_over(session, told, &log).await?;
    while !session.oracle.is_over() {
        append(session, told, &log, &writer).await?;
        session.pause(200).await;
    }
    Ok(())
}

/// Takes a log over, appends some records, and may trim it.
async fn lead(session: &Session, told: &Told, name: &str) -> Result<(), Error> {
    let replication = Replication::new(3, fastrand::usize(2..=3), 2).unwrap();
    let options = LogOptions::default()
        .with_replication(replication)
        .with_segment_bytes(fastrand::u64(50..1000));
    let log = session.client.log(name).with_options(options);
    let writer = take_over(session, told, &log).await?;
    if name == EXPIRING {
        log.set_retention(Retention::default().with_bytes(200)).await?;
    }
    for _ in 0..fastrand::usize(..20) {
        append(session, told, &log, &writer).await?;
        session.pause(300).await;
    }
    if fastrand::u8(..4) == 0 && name != EXPIRING {
        let before = {
            let mut history = told.history();
            let is_last_kept = history.loses_mirrors;
            let known = history.logs.entry(name.to_owned()).or_default();
            let last = known.records.keys().next_back().copied().unwrap_or_default();
            let end = last + u64::from(!is_last_kept);
            let before = [fastrand::u64(..=end), end][fastrand::usize(..2)];
            known.trimmed_before = known.trimmed_before.max(before);
            before
        };
        log.roll().await?;
        log.trim_forced(before).await?;
        session.oracle.count("logs trimmed");
    }
    if fastrand::bool() { writer.close().await.map(drop) } else { Ok(()) }
}

async fn take_over(session: &Session, told: &Told, log: &Log) -> Result<LogWriter, Error> {
    let writer = log.take_over().await?;
    let mut history = told.history();
    if !history.epochs.insert(writer.epoch()) && !history.is_rolled_back {
        session.oracle.violation(format!("epoch {} was given out twice", writer.epoch()));
    }
    Ok(writer)
}

/// Appends a few records at once, so that a roll leaves unconfirmed entries behind.
async fn append(
    session: &Session,
    told: &Told,
    log: &Log,
    writer: &LogWriter,
) -> Result<(), Error> {
    let (name, epoch, mut appends) = (log.name(), writer.epoch(), Vec::new());
    let is_fenced = epoch < told.history().fenced_below;
    for _ in 0..fastrand::usize(1..6) {
        let content = Bytes::from(format!("record {}", fastrand::u64(..)));
        appends.push((writer.append(content.clone()).await?, content));
    }
    for (append, content) in appends {
        let position = append.await?;
        let mut history = told.history();
        let records = &mut history.logs.entry(name.to_owned()).or_default().records;
        if records.insert(position, (epoch, content)).is_some() {
            session
                .oracle
                .violation(format!("position {position} of log {name} was given out twice"));
        }
        if is_fenced {
            session.oracle.violation(format!("a writer of log {name} has outlived a restore"));
        }
        session.oracle.count("records confirmed");
    }
    Ok(())
}

/// Checks that every log has all confirmed records that were not trimmed or expired. With `appends`, first takes
/// it over and appends to it.
pub(crate) async fn check(session: Session, told: Told, appends: bool) {
    let names: Vec<_> = told.history().logs.keys().cloned().collect();
    for name in names {
        let log = session.client.log(&name);
        let attempt = async || {
            if appends {
                let writer = take_over(&session, &told, &log).await?;
                append(&session, &told, &log, &writer).await?;
                writer.close().await?;
            }
            read(&told, &log).await
        };
        let mut outcome = attempt().await;
        for _ in 0..3 {
            if outcome.is_err() {
                sleep(RETRY_PAUSE + Duration::from_secs(2)).await;
                outcome = attempt().await;
            }
        }
        match outcome {
            Ok(None) => session.oracle.count("restored logs checked"),
            Ok(Some(wrong)) => session.oracle.violation(format!("log {name}: {wrong}")),
            Err(error) => session.oracle.violation(format!("log {name} is unusable: {error}")),
        }
    }
}

/// Reads a log, and returns what is wrong with it.
async fn read(told: &Told, log: &Log) -> Result<Option<String>, Error> {
    let first = log.info().await?.first;
    let (mut records, mut found) = (log.read(first..), BTreeMap::new());
    while let Some(record) = records.next().await {
        match record {
            Ok(record) => drop(found.insert(record.position, (record.epoch, record.bytes))),
            Err(Error::Lost { to, .. }) if told.history().gaps.contains(log.name()) => {
                records = log.read(to..);
            }
            Err(error) => return Err(error),
        }
    }
    let history = told.history();
    let known = &history.logs[log.name()];
    let kept_from = if log.name() == EXPIRING { first } else { known.trimmed_before };
    let mut kept = known.records.range(kept_from.min(first)..);
    let lost = kept.find(|(position, record)| found.get(position) != Some(record));
    Ok(lost
        .map(|(position, record)| format!("{record:?} at {position} is {:?}", found.get(position))))
}
