//! The timestamps of entries: this machine's time, unless that is far ahead of the bookies' clocks.
//!
//! Times never decrease within a log. So one timestamp that is a year ahead would be that of all records for a year.

use std::sync::Arc;
use std::time::SystemTime;

use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_protocol::BookieId;
use inkfast_protocol::messages::{GetLoad, Load, kind};
use inkfast_wire::Frame;
use inkfast_wire::sync::Mutex;
use tokio::time::{Duration, Instant, timeout};

use super::Connections;
use crate::clock::{to_unix_ms, unix_time_ms};
use crate::warnings::{Cause, warn_once};

/// How far a clock may be ahead of another before it counts as wrong.
const SKEW_MAX_MS: u64 = 60_000;
/// A new ledger gets a new reading of the bookies' clocks if the last one is older than this.
const READING_AGE_MAX: Duration = Duration::from_secs(60);
/// The same while this machine's clock disagrees. It may be the reading that is wrong, because this machine was
/// suspended, or the bookies' clocks were set.
const DISPUTED_READING_AGE_MAX: Duration = Duration::from_secs(1);

/// What a client knows about the clocks of the bookies. Clones share it.
#[derive(Clone, Default)]
pub(super) struct BookieClocks {
    latest: Arc<Mutex<Option<Reading>>>,
    /// Whoever reads the clocks holds this lock, which has the time of the last attempt.
    attempted_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

/// The bookies' time at one instant.
#[derive(Clone, Copy)]
struct Reading {
    time_ms: u64,
    at: Instant,
}

impl BookieClocks {
    /// Reads the clocks of these bookies, unless some were read recently.
    pub(super) async fn refresh(&self, connections: &Connections, bookies: &[BookieId]) {
        let mut attempted_at = self.attempted_at.lock().await;
        if self.is_due(*attempted_at) {
            self.read(connections, bookies).await;
            *attempted_at = Some(Instant::now());
        }
    }

    /// Returns the timestamp for an entry that is written to these bookies, when this machine's clock shows `own_ms`.
    pub(super) fn timestamp(
        &self,
        connections: &Connections,
        bookies: &[BookieId],
        own_ms: u64,
    ) -> u64 {
        let correction = self.correction(own_ms);
        if correction.is_some() || self.latest.lock().is_none() {
            self.refresh_in_background(connections, bookies);
        }

        let Some(bookies_ms) = correction else { return own_ms };
        let ahead_seconds = (own_ms - bookies_ms) / 1000;
        warn_once!(
            connections,
            Cause::Clock,
            ahead_seconds,
            "this machine's clock is ahead of the bookies, so records get their time: check NTP"
        );
        bookies_ms
    }

    fn refresh_in_background(&self, connections: &Connections, bookies: &[BookieId]) {
        let Ok(mut attempted_at) = Arc::clone(&self.attempted_at).try_lock_owned() else { return };
        if !self.is_due(*attempted_at) {
            return;
        }
        let clocks = self.clone();
        let bookies = bookies.to_vec();
        let runtime = connections.runtime();
        let connections = connections.clone();
        runtime.spawn(async move {
            clocks.read(&connections, &bookies).await;
            *attempted_at = Some(Instant::now());
        });
    }

    fn is_due(&self, attempted_at: Option<Instant>) -> bool {
        let is_disputed = self.correction(unix_time_ms()).is_some();
        let age_max = if is_disputed { DISPUTED_READING_AGE_MAX } else { READING_AGE_MAX };
        attempted_at.is_none_or(|at| at.elapsed() > age_max)
    }

    /// Returns the bookies' present time if `own_ms` is far ahead of it.
    fn correction(&self, own_ms: u64) -> Option<u64> {
        let Reading { time_ms, at } = (*self.latest.lock())?;
        let elapsed_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let bookies_ms = time_ms.saturating_add(elapsed_ms);
        is_far_ahead(own_ms, bookies_ms).then_some(bookies_ms)
    }

    /// Asks bookies for their time, until two of them agree.
    async fn read(&self, connections: &Connections, bookies: &[BookieId]) {
        let mut bookies = bookies.to_vec();
        if let [only] = bookies[..] {
            let running = connections.registry().candidates(&[]).into_iter();
            bookies
                .extend(running.map(|other| other.bookie).filter(|other| *other != only).take(2));
        }

        let mut responses = FuturesUnordered::new();
        for bookie in bookies {
            let request = Frame::message(kind::GET_LOAD, &GetLoad {});
            let call = connections.call::<Load>(bookie, request, kind::LOAD);
            responses.push(timeout(connections.deadlines().read, call));
        }

        let mut times_ms = Vec::new();
        while let Some(response) = responses.next().await {
            let Ok(Ok(Load { time_ms: Some(time_ms), .. })) = response else { continue };
            if is_seconded(time_ms, &times_ms) {
                *self.latest.lock() = Some(Reading { time_ms, at: Instant::now() });
                return;
            }
            times_ms.push(time_ms);
        }
    }
}

/// Returns whether another bookie has about the same time. One alone may be as wrong as the writer.
fn is_seconded(time_ms: u64, others_ms: &[u64]) -> bool {
    others_ms.iter().any(|other_ms| other_ms.abs_diff(time_ms) <= SKEW_MAX_MS / 2)
}

const fn is_far_ahead(time_ms: u64, now_ms: u64) -> bool {
    time_ms.saturating_sub(now_ms) > SKEW_MAX_MS
}

/// Warns if a record of a log has a time in the future, as a writer with a wrong clock can have left it.
pub fn warn_of_future_time(log: &str, time: SystemTime) {
    let time_ms = to_unix_ms(time);
    let now_ms = unix_time_ms();
    if is_far_ahead(time_ms, now_ms) {
        let ahead_seconds = (time_ms - now_ms) / 1000;
        tracing::warn!(
            log,
            ahead_seconds,
            "the log's time is in the future, so reads, trims and restores by time take its later records for newer \
             than they are: check this machine's clock, and use positions instead"
        );
    }
}
