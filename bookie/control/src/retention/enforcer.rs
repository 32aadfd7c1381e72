//! The housekeeping of logs, which one bookie does for the whole cluster. It records when segments were closed,
//! enforces retention policies, ends the segments of logs without a writer, and finishes interrupted deletions.
//!
//! Several enforcers at once, or one that stalls, do no harm: each change is conditional on what it was decided from.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use inkfast::internal::Segments;
use inkfast::{Client, Error, Log};
use inkfast_catalog::Kind;
use inkfast_catalog::retention::expiry::Clocks;
use inkfast_catalog::retention::{CloseTimes, LogChanges, StoredPolicy};
use inkfast_catalog::rolls::RollRequest;
use inkfast_catalog::subscription::{Subscription, Update};
use inkfast_metastore::Version;
use inkfast_protocol::log::VersionedLog;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long changes are collected before their logs are visited.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The range of the interval between two sweeps over the logs with a policy.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Within that range, sweeps take one part in this many of the time.
const SWEEP_SHARE: u32 = 20;
/// The interval between two visits of all logs, which also remove the keys of deleted logs.
const FULL_INTERVAL: Duration = Duration::from_secs(3600);
/// The range of the time for which a writer must be gone before its segment is recovered. Within it, this is a
/// quarter of the policy's age. A deletion is taken as interrupted after the minimum.
const GRACE_MIN: Duration = Duration::from_secs(10);
const GRACE_MAX: Duration = Duration::from_secs(600);
/// How many logs share one reading of the clocks.
const BATCH_LOGS_MAX: usize = 256;
const VISITS_MAX: usize = 16;
/// How many recoveries and deletions run beside the rounds.
const TASKS_MAX: usize = 4;

/// Does the housekeeping of all logs.
pub(super) struct Enforcer {
    client: Client,
    changes: Subscription<LogChanges>,
    sweep_at: Instant,
    full_at: Instant,
    /// The logs to visit in the next round.
    due: BTreeSet<String>,
    /// The logs to visit in the next sweep, with or without a policy.
    unfinished: BTreeSet<String>,
    /// The logs that were left in a state, each with its last ledger and the time since when.
    abandoned: BTreeMap<String, (LedgerId, Instant)>,
    /// The logs whose expired records a cursor keeps, each with that cursor.
    held: BTreeMap<String, String>,
    tasks: JoinSet<()>,
}

/// A log as it was read.
struct Visit {
    client: Client,
    log: Log,
    segments: Segments,
    policy: Option<StoredPolicy>,
    roll: Option<(Version, RollRequest)>,
}

/// What a visit has found.
#[derive(Default)]
struct Findings {
    held_by: Option<String>,
    /// What to do if the log stays as it is, and after how long.
    abandoned: Option<(Cleanup, Duration)>,
    is_unfinished: bool,
}

#[derive(Clone, Copy)]
enum Cleanup {
    Recover(LedgerId),
    FinishDeletion { log: LedgerId, last: LedgerId },
}

impl Enforcer {
    /// Creates an enforcer. The client must have the role of a bookie.
    pub(super) fn new(client: Client) -> Self {
        let (changes, now) = (client.catalog().subscribe_to_log_changes(), Instant::now());
        let (due, unfinished, abandoned, held, tasks) = Default::default();
        Self {
            client,
            changes,
            sweep_at: now,
            full_at: now,
            due,
            unfinished,
            abandoned,
            held,
            tasks,
        }
    }

    /// Returns the number of logs whose expired records a cursor keeps.
    pub(super) fn held_logs(&self) -> usize {
        self.held.len()
    }

    /// Waits for a second, and visits the logs that are due. A failure on one log does not affect the others.
    pub(super) async fn round(&mut self) -> Result<(), Error> {
        self.collect_changes().await;
        let begun_at = Instant::now();
        let is_sweep = begun_at >= self.sweep_at;
        if is_sweep {
            self.sweep_at = begun_at + SWEEP_INTERVAL_MIN;
            self.plan_sweep().await?;
        }
        let due: Vec<_> = mem::take(&mut self.due).into_iter().collect();
        for names in due.chunks(BATCH_LOGS_MAX) {
            self.visit(names).await;
        }
        if is_sweep {
            let interval = begun_at.elapsed() * SWEEP_SHARE;
            self.sweep_at = begun_at + interval.clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX);
        }
        Ok(())
    }

    async fn collect_changes(&mut self) {
        let until = Instant::now() + ROUND_INTERVAL;
        while let Ok(update) = timeout_at(until, self.changes.next()).await {
            match update {
                Ok(Update::Snapshot(())) => (self.sweep_at, self.full_at) = (until, until),
                Ok(Update::Changes(names)) => self.due.extend(names),
                Err(error) => tracing::warn!(%error, "failed to watch logs, retrying"),
            }
            if Instant::now() >= until {
                return;
            }
        }
    }

    async fn plan_sweep(&mut self) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let policies = catalog.logs_with(Kind::Retention).await?;
        self.due.extend(policies.into_iter().map(|(name, _)| name));
        self.due
            .extend(mem::take(&mut self.unfinished).into_iter().chain(self.held.keys().cloned()));
        if Instant::now() >= self.full_at {
            self.due.append(&mut catalog.logs_to_visit().await?);
            self.full_at = Instant::now() + FULL_INTERVAL;
            catalog.remove_orphans().await?;
        }
        Ok(())
    }

    async fn visit(&mut self, names: &[String]) {
        let client = &self.client;
        let reads = names.iter().map(|name| Visit::read(client, name));
        let visits: Vec<_> =
            stream::iter(reads.collect::<Vec<_>>()).buffered(VISITS_MAX).collect().await;
        // After the logs, so that the segments were closed before these times.
        let clocks = match visits.iter().flatten().flatten().any(Visit::needs_clocks) {
            true => read_clocks(client).await,
            false => None,
        };
        let act = |visit: Result<Option<Visit>, Error>| async move {
            match visit? {
                Some(visit) => visit.act(clocks).await,
                None => Ok(Findings::default()),
            }
        };
        let acts: Vec<_> = visits.into_iter().map(act).collect();
        let outcomes: Vec<_> = stream::iter(acts).buffered(VISITS_MAX).collect().await;
        for (log, outcome) in names.iter().zip(outcomes) {
            match outcome {
                Ok(findings) => self.note(log, findings),
                Err(error) => {
                    self.abandoned.remove(log);
                    self.unfinished.insert(log.clone());
                    if error.is_conflict() {
                        tracing::debug!(log, %error, "log changed during its housekeeping");
                    } else {
                        tracing::warn!(log, %error, "failed to enforce retention, retrying later");
                    }
                }
            }
        }
    }

    fn note(&mut self, log: &str, Findings { held_by, abandoned, is_unfinished }: Findings) {
        let before = self.held.remove(log);
        if let Some(cursor) = held_by {
            if before.as_ref() != Some(&cursor) {
                tracing::info!(log, cursor, "retention held back by a cursor");
            }
            self.held.insert(log.to_owned(), cursor);
        }
        if is_unfinished || abandoned.is_some() {
            self.unfinished.insert(log.to_owned());
        }
        let before = self.abandoned.remove(log);
        let Some((cleanup, grace)) = abandoned else { return };
        let (Cleanup::Recover(last) | Cleanup::FinishDeletion { last, .. }) = cleanup;
        let since = before
            .filter(|(ledger, _)| *ledger == last)
            .map_or_else(Instant::now, |(_, since)| since);
        while self.tasks.try_join_next().is_some() {}
        if since.elapsed() >= grace && self.tasks.len() < TASKS_MAX {
            self.tasks.spawn(cleanup.run(self.client.clone(), self.client.log(log)));
        } else {
            self.abandoned.insert(log.to_owned(), (last, since));
        }
    }
}

impl Visit {
    async fn read(client: &Client, name: &str) -> Result<Option<Self>, Error> {
        let (log, catalog) = (client.log(name), client.catalog());
        let Some(known) = catalog.log(&log.name()).await? else { return Ok(None) };
        let policy = catalog.retention(&log.name(), known.value.id).await?;
        let roll = catalog.roll_request(known.value.id).await?;
        let segments = Segments::read(&log, known).await?;
        Ok(Some(Self { client: client.clone(), log, segments, policy, roll }))
    }

    fn needs_clocks(&self) -> bool {
        let has_age = self.policy.as_ref().is_some_and(|it| it.policy.age_ms.is_some());
        self.segments.needs_times() || (has_age && !self.segments.times.is_empty())
    }

    async fn act(mut self, clocks: Option<Clocks>) -> Result<Findings, Error> {
        let VersionedLog { value: known, .. } = &self.segments.log;
        if known.deleting {
            let cleanup = Cleanup::FinishDeletion { log: known.id, last: known.last().ledger };
            return Ok(Findings { abandoned: Some((cleanup, GRACE_MIN)), ..Findings::default() });
        }
        if known.restored {
            // The policy and the cursors may be older than those that were in force.
            return Ok(Findings::default());
        }
        let recorded = self.record_close_times(clocks).await;
        let held_by = self.enforce(clocks).await?;
        self.serve_roll_request().await?;
        let abandoned = self.abandoned().await;
        recorded?;
        let is_unfinished = self.segments.needs_times() || self.roll.is_some();
        Ok(Findings { held_by, abandoned, is_unfinished })
    }

    async fn record_close_times(&mut self, clocks: Option<Clocks>) -> Result<(), Error> {
        let Some(clocks) = clocks.filter(|_| self.segments.needs_times()) else { return Ok(()) };
        let (catalog, segments) = (self.client.catalog(), &mut self.segments);
        let from = catalog.begin_close_times().await?;
        segments.times = segments.closed().with_times(&segments.times, from, clocks);
        let times = CloseTimes { log: self.log.name().to_string(), times: segments.times.clone() };
        Ok(catalog.set_close_times(segments.log.value.id, segments.times_version, &times).await?)
    }

    /// Deletes what has expired. Returns the cursor that keeps the rest.
    async fn enforce(&self, clocks: Option<Clocks>) -> Result<Option<String>, Error> {
        let Self { log, segments, policy: Some(StoredPolicy { policy, unchanged }), .. } = self
        else {
            return Ok(None);
        };
        // This reads the cursors, after the policy.
        let expiry = segments.expiry(log, policy, clocks).await?;
        let known = &segments.log;
        // A restore changes the version of the policy, on which the deletion is conditional.
        if expiry.delete_before > known.value.first()
            && self.client.catalog().is_retention_paused().await?
        {
            return Ok(expiry.held_by);
        }
        if let Some(last) =
            segments.last.as_ref().filter(|_| expiry.delete_before > known.value.last().first)
        {
            log.end_closed_segment(known, last).await?;
        }
        if expiry.delete_before > known.value.first() {
            let trimmed =
                log.trim_provided(known.value.id, expiry.delete_before, unchanged.clone());
            if let Some(first) = trimmed.await? {
                tracing::info!(log = %log.name(), first, "log trimmed by its retention policy");
            }
        }
        Ok(expiry.held_by)
    }

    /// Ends a closed segment if that is requested, and removes the request once nothing is left to do.
    async fn serve_roll_request(&self) -> Result<(), Error> {
        let Self { log, segments: Segments { log: known, last, .. }, roll, .. } = self;
        // A request for a later ledger was made after the log was read.
        let is_known = |(_, it): &&(_, RollRequest)| it.ledger <= known.value.last().ledger.get();
        let Some((version, request)) = roll.as_ref().filter(is_known) else { return Ok(()) };
        match last.as_ref().filter(|last| last.value.ledger.get() == request.ledger) {
            Some(last) if last.value.entry_count().is_none() => Ok(()),
            Some(last) if last.value.entry_count() != Some(0) => {
                log.end_closed_segment(known, last).await
            }
            _ => Ok(self.client.catalog().remove_roll_request(known.value.id, *version).await?),
        }
    }

    /// Returns the recovery of the last segment, if it has to end and its writer is gone.
    async fn abandoned(&self) -> Option<(Cleanup, Duration)> {
        let last =
            &self.segments.last.as_ref().filter(|last| last.value.entry_count().is_none())?.value;
        let is_requested = self.roll.as_ref().is_some_and(|(_, it)| it.ledger == last.ledger.get());
        let grace = match is_requested {
            true => GRACE_MIN,
            false => self.policy.as_ref()?.policy.segment_limits().age.unwrap_or(GRACE_MAX),
        };
        let has_records = without_writer(&self.client, last).await?;
        (has_records || is_requested)
            .then_some((Cleanup::Recover(last.ledger), grace.clamp(GRACE_MIN, GRACE_MAX)))
    }
}

impl Cleanup {
    async fn run(self, client: Client, log: Log) {
        let done = match self {
            Self::Recover(ledger) => {
                tracing::info!(log = %log.name(), %ledger, "recovering a segment that has no writer");
                client.recover_ledger(ledger).await.map(drop)
            }
            Self::FinishDeletion { log: id, .. } => {
                tracing::info!(log = %log.name(), "finishing an interrupted deletion");
                log.finish_deletion(id).await
            }
        };
        if let Err(error) = done {
            tracing::warn!(log = %log.name(), %error, "log housekeeping failed, retrying later");
        }
    }
}

/// Returns whether a ledger may have entries; none unless all its bookies that can tell report that it has no writer.
async fn without_writer(client: &Client, ledger: &LedgerMetadata) -> Option<bool> {
    if ledger.state == LedgerState::InRecovery {
        return Some(true);
    }
    let (connections, catalog) = (client.bookies().connections(), client.catalog());
    // These end the sessions of live writers too.
    let mut withdrawn = catalog.read_only_bookies().await.ok()?;
    withdrawn.extend(catalog.drained_bookies().await.ok()?);
    let ensemble = ledger.last_fragment().ensemble.iter().filter(|it| !withdrawn.contains(it));
    let running = ensemble.filter(|bookie| connections.registry().registration(**bookie).is_some());
    let deadline = connections.deadlines().add;
    let asked = running.map(|bookie| connections.status(*bookie, ledger.ledger, false, deadline));
    let statuses = join_all(asked).await.into_iter().collect::<Result<Vec<_>, _>>().ok()?;
    let is_gone = !statuses.is_empty() && statuses.iter().all(|status| status.has_no_writer);
    is_gone.then(|| ledger.fragments.len() > 1 || statuses.iter().any(|it| it.last_entry.is_some()))
}

/// Returns the range of the bookies' clocks; none if too few have responded.
async fn read_clocks(client: &Client) -> Option<Clocks> {
    let clocks = crate::clocks::read(client).await.map_err(|error| error.to_string());
    let clocks = clocks.and_then(|all| {
        let readings: Vec<_> = all.into_values().collect();
        Clocks::of(&readings).ok_or_else(|| "too few bookies have reported their clocks".to_owned())
    });
    clocks.inspect_err(|why| tracing::warn!(why, "retention by age is paused")).ok()
}
