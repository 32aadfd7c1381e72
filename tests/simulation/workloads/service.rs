//! A replicated job queue that follows the library's documentation to the letter: the service guide, and the table
//! of errors. Wrong advice duplicates or loses a job here.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::{Client, Config, Error, Log, LogOptions, Replication};
use inkfast_catalog::access::{Grant, Right};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{RETRY_PAUSE, connect};
use crate::cluster::security;
use crate::oracle::Oracle;
pub(crate) use history::History;

mod history;
mod leader;
mod readers;

/// The lease of the announcements.
const LEASE: Duration = Duration::from_secs(2);
/// With this many idle watches, a client's further watches share one.
const WATCHES: usize = 130;

/// The logs of the service by name, and what is known about each.
pub(crate) type Histories = [(&'static str, Arc<Mutex<History>>); 2];

/// One process's part of the service, for one log.
#[derive(Clone)]
struct Instance {
    log: Log,
    history: Arc<Mutex<History>>,
    oracle: Oracle,
    machine: usize,
}

/// The options with which the logs are created. All later takeovers have none.
fn options() -> LogOptions {
    LogOptions::default()
        .with_replication(Replication::new(3, 2, 2).unwrap())
        .with_segment_bytes(300)
}

/// Returns the grants of an instance. It takes no snapshots, so it needs no permission to delete.
pub(crate) fn grants(machine: usize) -> Vec<Grant> {
    [
        security::grants(&["jobs-*", &format!("own-{machine}")], &[Right::Write]),
        security::grants(&["never"], &[Right::Read]),
    ]
    .concat()
}

/// Runs a client's process, until all logs are sealed and consumed.
pub(crate) async fn run(mut config: Config, oracle: Oracle, histories: Histories, machine: usize) {
    // So that the calls fail during faults, instead of waiting for their end.
    let deadlines = &mut config.deadlines;
    [deadlines.metastore, deadlines.add, deadlines.quorum, deadlines.close, deadlines.recovery] =
        [1, 1, 2, 2, 3].map(Duration::from_secs);
    let Some(client) = connect(config, &oracle, machine).await else { return };
    let (mut tasks, mut idle) = (JoinSet::new(), JoinSet::new());
    // It keeps the shared lease alive, so that a forgotten announcement would never expire.
    let own = client.log(&format!("own-{machine}"));
    idle.spawn(async move {
        while let Ok(writer) = own.campaign("address").with_lease(LEASE).await {
            writer.closed().await;
        }
    });
    for _ in 0..[0, 0, WATCHES][fastrand::usize(..3)] {
        let log = client.log("never");
        idle.spawn(async move { drop(log.created().await) });
    }
    for (name, history) in histories {
        let instance = Instance { log: client.log(name), history, oracle: oracle.clone(), machine };
        // It is fenced if the log exists.
        drop(
            instance
                .retry(|| client.log(name).with_options(options()).take_over().after(None))
                .await,
        );
        tasks.spawn(instance.clone().stand_by());
        tasks.spawn(instance.clone().interfere());
        tasks.spawn(instance.clone().read_ranges());
        tasks.spawn(instance.consume());
    }
    tasks.join_all().await;
}

/// Checks the sealed logs, and a takeover that cannot succeed. No server fails meanwhile.
pub(crate) async fn check(
    config: Config,
    histories: Histories,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let client = Client::connect(config).await?;
    for (name, history) in histories {
        let log = client.log(name);
        let records: Vec<_> = log.read(..).try_collect().await?;
        history.lock().check(&records).map_err(|why| format!("log {name}: {why}"))?;
        let segments = log.segments().await?.into_iter().filter_map(|segment| segment.metadata);
        let replications: Vec<_> = segments.map(|ledger| ledger.replication).collect();
        if log.options().await? != options()
            || replications.iter().any(|it| *it != options().replication)
        {
            return Err(format!("log {name} has lost its options: {replications:?}").into());
        }
    }
    let writer = client.log("last").take_over().await?;
    let impossible = LogOptions::default().with_replication(Replication::new(9, 9, 5)?);
    let refused = client.log("last").with_options(impossible).take_over().await;
    let Err(Error::NotEnoughBookies(_)) = refused else {
        return Err(format!("{refused:?}").into());
    };
    writer.append("the writer was not fenced").await?.await?;
    Ok(())
}

impl Instance {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    fn violation(&self, what: impl Display) {
        self.oracle.violation(format!("log {}: {what}", self.log.name()));
    }

    fn note(&self, note: impl FnOnce(&mut History) -> Result<(), String>) {
        let noted = note(&mut self.history());
        noted.unwrap_or_else(|why| self.violation(why));
    }

    /// Repeats a call while its error is retryable.
    async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        loop {
            match call().await {
                Err(error) if error.is_retryable() => self.oracle.count("calls retried"),
                done => return done,
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
