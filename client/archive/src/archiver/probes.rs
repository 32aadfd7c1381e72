//! Waits for the logs whose bookies do not respond, so that no pass waits for them.
//!
//! A *probe* is a background read of the record at which the copy of a log has stalled.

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

/// Why a log may be copied now.
pub(super) enum Probed {
    /// The log has no probe.
    NotNeeded,
    /// The log had stalled, and its probe has succeeded.
    Succeeded,
}

impl Probes {
    /// Starts a background read of the record at a position. Returns the error to report for the log until it succeeds.
    pub(super) fn start(&self, log: Log, position: u64) -> Error {
        let name = log.name().to_owned();
        let mut task = JoinSet::new();
        task.spawn(async move { probe(&log, position).await });
        self.0.lock().insert(name, Probe { position, task });
        stalled(position)
    }

    /// Fails while the log's probe is running. If the probe has failed, restarts it and returns its error.
    pub(super) fn check(&self, log: &Log) -> Result<Probed, Error> {
        let mut probes = self.0.lock();
        let Some(probe) = probes.get_mut(log.name()) else { return Ok(Probed::NotNeeded) };
        let position = probe.position;
        let Some(outcome) = probe.task.try_join_next() else { return Err(stalled(position)) };
        probes.remove(log.name());
        // `start` takes the lock again.
        drop(probes);

        // The task has no result if it was cancelled or has panicked.
        let outcome = outcome.unwrap_or(Err(Error::RuntimeEnded { begun: true }));
        if let Err(error) = outcome {
            self.start(log.clone(), position);
            return Err(error);
        }
        Ok(Probed::Succeeded)
    }

    /// Removes all probes, waits for them, and returns each outcome with the name of its log.
    pub(super) async fn finish(&self) -> Vec<(String, Result<Probed, Error>)> {
        let wait_for_probe = async |(name, mut probe): (String, Probe)| {
            let outcome = match probe.task.join_next().await {
                Some(Ok(read)) => read.map(|()| Probed::Succeeded),
                // The task was cancelled or has panicked.
                Some(Err(_)) | None => Err(Error::RuntimeEnded { begun: true }),
            };
            (name, outcome)
        };
        let probes = mem::take(&mut *self.0.lock());
        join_all(probes.into_iter().map(wait_for_probe)).await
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
    match read.await {
        Err(error) if error.is_retryable() => Err(error),
        _ => Ok(()),
    }
}

fn stalled(position: u64) -> Error {
    Error::TimedOut {
        what: format!("the bookies have not returned the record at position {position} yet"),
    }
}
