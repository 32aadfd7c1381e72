//! Schedules the [visits](super::visit) of logs, and remembers what they have found.
//!
//! A *visit* reads one log and enforces its retention policy. A *sweep* visits all logs that have a policy. A log is
//! *due* if it awaits a visit. An *obstacle* is the reason why a policy cannot be enforced.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::{Client, Error};
use inkfast_catalog::Kind;
use inkfast_catalog::retention::LogChanges;
use inkfast_catalog::retention::expiry::Clocks;
use inkfast_catalog::roster::Roster;
use inkfast_catalog::subscription::{Subscription, Update};
use inkfast_protocol::LedgerId;
use inkfast_protocol::messages::UnenforcedPolicy;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::visit::{Cleanup, Findings, SizeState, Visit};
use crate::clocks;
use crate::pacer;
use crate::roster::RosterWatch;

/// How long changes are collected before their logs are visited.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two visits of all logs, which also remove the keys of deleted logs.
const FULL_INTERVAL: Duration = Duration::from_secs(3600);
/// How long the visits of a log must keep failing before that is reported.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// How many such logs are reported.
const REPORTED_MAX: usize = 16;
/// How many logs share one reading of the clocks.
const BATCH_LOGS_MAX: usize = 256;
/// How many logs are visited at once. Their reads share requests.
const VISITS_MAX: usize = 128;
/// How many recoveries and deletions run beside the rounds.
const TASKS_MAX: usize = 4;

/// Does the housekeeping of all logs.
pub(super) struct Enforcer {
    client: Client,
    roster: RosterWatch,
    changes: Subscription<LogChanges>,
    sweep_at: Instant,
    /// How long the last sweep has taken.
    sweep_time: Duration,
    full_at: Instant,
    /// The logs to visit in the next round.
    due: BTreeSet<String>,
    /// The logs to visit in the next sweep, with or without a policy.
    unfinished: BTreeSet<String>,
    abandoned: BTreeMap<String, Abandoned>,
    /// The logs whose expired records a cursor keeps, each with that cursor.
    held: BTreeMap<String, String>,
    /// The logs whose policies cannot be enforced, each with the time since when and the last reason.
    failing: BTreeMap<String, (Instant, String)>,
    /// The logs that were within their size limits at their last visits.
    within_size_limit: BTreeMap<String, SizeState>,
    /// Whether the metastore has responded to the last sweep.
    is_current: bool,
    tasks: JoinSet<()>,
}

/// A log that was left in a state which needs a cleanup.
struct Abandoned {
    last: LedgerId,
    /// When that was first seen, or when the last cleanup began.
    since: Instant,
    /// How many cleanups have begun.
    tries: u32,
    /// The cleanup, if this round has found its grace period elapsed.
    due: Option<Cleanup>,
}

impl Enforcer {
    /// Creates an enforcer. The client must have the role of a bookie. The first round is a full sweep, which also
    /// visits logs without a policy.
    pub(super) fn new(client: Client, roster: RosterWatch) -> Self {
        Self {
            changes: client.catalog().subscribe_to_log_changes(),
            client,
            roster,
            sweep_at: Instant::now(),
            sweep_time: Duration::ZERO,
            full_at: Instant::now(),
            due: BTreeSet::new(),
            unfinished: BTreeSet::new(),
            abandoned: BTreeMap::new(),
            held: BTreeMap::new(),
            failing: BTreeMap::new(),
            within_size_limit: BTreeMap::new(),
            is_current: false,
            tasks: JoinSet::new(),
        }
    }

    /// Returns the number of logs whose expired records a cursor keeps, unless the metastore is unavailable.
    pub(super) fn held_logs(&self) -> Option<usize> {
        self.is_current.then_some(self.held.len())
    }

    /// Returns some of the policies that could not be enforced for a while.
    pub(super) fn unenforced(&self) -> Vec<UnenforcedPolicy> {
        let overdue = self.failing.iter().filter(|(_, (since, _))| since.elapsed() >= REPORT_AFTER);
        let report =
            overdue.map(|(log, (_, why))| UnenforcedPolicy { log: log.clone(), why: why.clone() });
        report.take(REPORTED_MAX).collect()
    }

    /// Waits for a second, and visits the logs that are due. A failure on one log does not affect the others. Some
    /// rounds are sweeps, in which all logs with a policy are due.
    pub(super) async fn round(&mut self) -> Result<(), Error> {
        self.collect_changes().await;

        let begun_at = Instant::now();
        let is_sweep = begun_at >= self.sweep_at;
        if is_sweep {
            // If the planning fails, these two values remain: the sweep is retried soon, and what we know counts as
            // outdated until then.
            self.sweep_at = pacer::RETENTION.due_at(begun_at, 0);
            self.is_current = false;
            self.plan_sweep().await?;
            self.is_current = true;
        }

        let roster = self.roster.current().await?;
        let due: Vec<_> = mem::take(&mut self.due).into_iter().collect();
        for names in due.chunks(BATCH_LOGS_MAX) {
            self.visit(names, &roster).await;
        }

        // Remove the cleanups that have finished, and start others in their place.
        while self.tasks.try_join_next().is_some() {}
        let free_slots = TASKS_MAX - self.tasks.len();
        for (log, cleanup) in take_turns(&mut self.abandoned, free_slots) {
            self.tasks.spawn(cleanup.run(self.client.clone(), log));
        }
        if is_sweep {
            // Slow sweeps run less often: at 1 s each, every 20 s. A single slow one may only have met a stall.
            let previous_time = mem::replace(&mut self.sweep_time, begun_at.elapsed());
            let sweep_ms = pacer::milliseconds(self.sweep_time.min(previous_time));
            self.sweep_at = pacer::RETENTION.due_at(begun_at, sweep_ms);
        }
        Ok(())
    }

    /// Waits for the interval of a round, and marks the logs that change meanwhile as due.
    async fn collect_changes(&mut self) {
        let deadline = Instant::now() + ROUND_INTERVAL;
        while let Ok(update) = timeout_at(deadline, self.changes.next()).await {
            match update {
                Ok(Update::Snapshot(())) => {
                    // Changes may have been missed, so this round visits all logs.
                    self.sweep_at = deadline;
                    self.full_at = deadline;
                }
                Ok(Update::Changes(names)) => self.due.extend(names),
                Err(error) => tracing::warn!(%error, "failed to watch logs, retrying"),
            }

            // The timeout does not fire while updates are ready, so a steady stream of them needs this check.
            if Instant::now() >= deadline {
                return;
            }
        }
    }

    /// Marks as due the logs that have a policy, unfinished work or a holding cursor. Once per `FULL_INTERVAL`, adds
    /// all other logs, and removes the keys of deleted logs. A cursor holds a log if it keeps expired
    /// records from being trimmed.
    async fn plan_sweep(&mut self) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let policies = catalog.logs_with(Kind::Retention).await?;
        self.due.extend(policies.into_iter().map(|(name, _)| name));
        self.due.extend(mem::take(&mut self.unfinished));
        self.due.extend(self.held.keys().cloned());
        // The other logs no longer have a policy.
        self.within_size_limit.retain(|log, _| self.due.contains(log));

        if Instant::now() >= self.full_at {
            self.due.append(&mut catalog.logs_to_visit().await?);
            self.full_at = Instant::now() + FULL_INTERVAL;
            catalog.remove_orphans().await?;
        }
        Ok(())
    }

    /// Reads some logs, reads the clocks once for all of them, acts on each log, and remembers the outcomes.
    async fn visit(&mut self, names: &[String], roster: &Roster) {
        let client = &self.client;
        let reads = names
            .iter()
            .map(|name| Visit::read(client, name, self.within_size_limit.get(name).copied()));
        let visits: Vec<_> =
            stream::iter(reads.collect::<Vec<_>>()).buffered(VISITS_MAX).collect().await;

        // The clocks are read after the logs, so that the segments were closed before these times.
        let needs_clocks =
            visits.iter().any(|read| matches!(read, Ok(Some(visit)) if visit.needs_clocks()));
        let clocks = if needs_clocks { read_clocks(client, roster).await } else { None };

        let act = |visit: Result<Option<Visit>, Error>| async move {
            match visit? {
                Some(visit) => visit.act(roster, clocks).await,
                // The log no longer exists. Empty findings clear what we remember of it.
                None => Ok(Findings::default()),
            }
        };
        let acts: Vec<_> = visits.into_iter().map(act).collect();
        let outcomes: Vec<_> = stream::iter(acts).buffered(VISITS_MAX).collect().await;

        for (log, outcome) in names.iter().zip(outcomes) {
            match outcome {
                Ok(findings) => self.note_findings(log, findings),
                Err(error) => self.note_error(log, &error),
            }
        }
    }

    /// Remembers that the visit of a log has failed, so that the next sweep visits it again.
    fn note_error(&mut self, log: &str, error: &Error) {
        // The visit has not confirmed that the log still needs a cleanup, so that grace period starts again.
        self.abandoned.remove(log);

        // The visit has already retried a trim that conflicts, so we name the likely cause of repeated conflicts.
        let why = if error.is_conflict() {
            tracing::debug!(log, %error, "log changed during its housekeeping");
            "cursors are created or moved back into closed segments all the time; see `inkfast log cursors`".to_owned()
        } else {
            tracing::warn!(log, %error, "failed to enforce retention, retrying later");
            error.to_string()
        };
        self.note_obstacle(log, Some(why));
    }

    /// Records why a log's policy cannot be enforced, and keeps the time of the first failure. `None` clears the
    /// record.
    fn note_obstacle(&mut self, log: &str, obstacle: Option<String>) {
        let before = self.failing.remove(log);
        if let Some(why) = obstacle {
            let since = before.map_or_else(Instant::now, |(since, _)| since);
            self.failing.insert(log.to_owned(), (since, why));
            self.unfinished.insert(log.to_owned());
        }
    }

    /// Remembers what the visit of a log has found. A cleanup becomes due once it has been needed for its grace period.
    fn note_findings(
        &mut self,
        log: &str,
        Findings { held_by, abandoned, is_unfinished, obstacle, within_size_limit }: Findings,
    ) {
        self.note_obstacle(log, obstacle);
        match within_size_limit {
            Some(state) => self.within_size_limit.insert(log.to_owned(), state),
            None => self.within_size_limit.remove(log),
        };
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
        // The grace period starts again if the log has another last segment now.
        let (since, tries) = match before {
            Some(before) if before.last == last => (before.since, before.tries),
            _ => (Instant::now(), 0),
        };
        let due = (since.elapsed() >= grace).then_some(cleanup);
        self.abandoned.insert(log.to_owned(), Abandoned { last, since, tries, due });
    }
}

/// Returns some of the due cleanups, those with the fewest tries first. So cleanups that keep failing delay no other.
fn take_turns(
    abandoned: &mut BTreeMap<String, Abandoned>,
    count_max: usize,
) -> Vec<(String, Cleanup)> {
    // A cleanup that is not chosen becomes due again at the next visit of its log.
    let mut due = Vec::new();
    for (log, state) in abandoned {
        if let Some(cleanup) = state.due.take() {
            due.push((log, cleanup, state));
        }
    }
    due.sort_by_key(|(_, _, state)| state.tries);

    let mut chosen = Vec::new();
    for (log, cleanup, state) in due.into_iter().take(count_max) {
        // The grace period starts again, which gives this try time before the next one.
        state.since = Instant::now();
        state.tries = state.tries.saturating_add(1);
        chosen.push((log.clone(), cleanup));
    }
    chosen
}

/// Returns the range of the bookies' clocks; none if too few have responded.
async fn read_clocks(client: &Client, roster: &Roster) -> Option<Clocks> {
    let readings = clocks::readings(roster, &clocks::loads(client, roster).await);
    let range = Clocks::of(&Vec::from_iter(readings.into_values()));
    if range.is_none() {
        tracing::warn!("retention by age is paused: too few bookies have reported their clocks");
    }
    range
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleanups_that_keep_failing_delay_no_other() {
        let last = LedgerId::new(1).unwrap();
        let log = |name: &str| {
            (name.to_owned(), Abandoned { last, since: Instant::now(), tries: 0, due: None })
        };
        let mut abandoned = BTreeMap::from(["a", "b", "c"].map(log));
        let mut round = || {
            abandoned.values_mut().for_each(|it| it.due = Some(Cleanup::Recover(last)));
            Vec::from_iter(take_turns(&mut abandoned, 2).into_iter().map(|(log, _)| log))
        };
        assert_eq!([round(), round()], [["a", "b"], ["c", "a"]]);
    }
}
