//! Waits for the logs whose bookies do not respond, so that no pass waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use futures::future::join_all;
use inkfast::{Error, Log};
use inkfast_wire::sync::Mutex;
use tokio::task::JoinSet;

/// The reads that run in the background, by the name of the log. There is at most one for each.
#[derive(Default)]
pub(super) struct Probes(Mutex<BTreeMap<String, Probe>>);

struct Probe {
    position: u64,
    task: JoinSet<Result<(), Error>>,
}

impl Probes {
    /// Starts a background read of the record at a position. Returns the error to report for the log until it succeeds.
    pub(super) fn start(&self, log: Log, position: u64) -> Error {
        let (name, mut task) = (log.name().to_owned(), JoinSet::new());
        task.spawn(async move { probe(&log, position).await });
        self.0.lock().insert(name, Probe { position, task });
        stalled(position)
    }

    /// Returns true if the log's probe has succeeded, and false if the log has no probe. Fails while the probe is
    /// running, and restarts a probe that has failed.
    pub(super) fn check(&self, log: &Log) -> Result<bool, Error> {
        let mut probes = self.0.lock();
        let Some(Probe { position, task }) = probes.get_mut(log.name()) else { return Ok(false) };
        let (position, outcome) =
            (*position, task.try_join_next().ok_or_else(|| stalled(*position))?);
        probes.remove(log.name());
        drop(probes);
        let outcome = outcome.unwrap_or(Err(Error::RuntimeEnded { begun: true }));
        outcome.map(|()| true).inspect_err(|_| drop(self.start(log.clone(), position)))
    }

    /// Waits for all reads, and returns their outcomes.
    pub(super) async fn finish(&self) -> Vec<(String, Result<(), Error>)> {
        let finish = async |(name, mut probe): (String, Probe)| {
            let outcome = probe.task.join_next().await.and_then(Result::ok);
            (name, outcome.unwrap_or(Err(Error::RuntimeEnded { begun: true })))
        };
        let probes = mem::take(&mut *self.0.lock());
        join_all(probes.into_iter().map(finish)).await
    }

    pub(super) fn retain(&self, names: &BTreeSet<String>) {
        self.0.lock().retain(|name, _| names.contains(name));
    }
}

/// Waits until a log's end is known, and its record at a position can be read or is known to be gone.
pub(super) async fn probe(log: &Log, position: u64) -> Result<(), Error> {
    let read = async {
        log.end_and_unconfirmed().await?;
        log.read(position..position.saturating_add(1)).next().await.transpose()
    };
    // A permanent error, such as `Trimmed`, counts as a success here. The copy gets the same error and handles it.
    read.await.map(drop).or_else(|error| if error.is_retryable() { Err(error) } else { Ok(()) })
}

fn stalled(position: u64) -> Error {
    Error::TimedOut {
        what: format!("the bookies have not returned the record at position {position} yet"),
    }
}
