//! Plans the moves of misplaced ledgers to better racks, or to their group.
//!
//! One bookie does this for the cluster. It scans the metadata of all ledgers when it gets that role, when a rack or
//! group becomes writable, and otherwise rarely. Only its writer can move the fragment that is being written. A log
//! is also asked to roll, because a roll can reorder a striped ensemble.
//!
//! A fragment moves only if all its bookies are running. Without a rack rule, they must also all have a rack label, so
//! a cluster can be labelled during a rolling restart.
//!
//! A correction is *due* if a scan has found it necessary.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast_catalog::logs::WARNING_SEGMENTS;
use inkfast_catalog::moves::Intent;
use inkfast_catalog::roster::Roster;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, VersionedLedger};
use inkfast_wire::Backoff;
use tokio::time::{Instant, sleep, timeout};

use crate::pacer;
use crate::planner::Planner;
use crate::planner::plans::{self, Targets};
use crate::repair::{INTERVAL, LEDGERS_MAX};
use crate::topology::{Misplacement, Topology};

/// The backoff between requests to roll one log. Its writer may be unable to reach the better bookies.
const ROLL_BACKOFF: Backoff = Backoff::from_millis(20_000, 3_600_000);
/// How long a writer gets to roll its log. It is shorter than the time after which a bookie would fence the writer.
const ROLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The most logs that are asked to roll between two scans.
const ROLLS_MAX: usize = 2000;

struct Corrections {
    planner: Planner,
    /// For each log that was asked to roll and is still misplaced, when to ask again.
    rolls: BTreeMap<String, (Instant, Backoff)>,
}

/// The corrections that a scan has found necessary.
#[derive(Debug, Default)]
pub(crate) struct Due {
    ledger_count: usize,
    pub(crate) moves: Vec<LedgerId>,
    /// The last segment of each log that should roll.
    pub(crate) rolls: BTreeMap<String, (LedgerId, Misplacement)>,
}

/// Corrects placement for as long as the bookie runs.
pub async fn run(planner: Planner, bookie: BookieId) {
    let mut corrections = Corrections { planner, rolls: BTreeMap::new() };
    let mut sites = Vec::new();
    let mut next_scan_at = Instant::now();
    loop {
        sleep(INTERVAL).await;

        // If the roster cannot be read, the next iteration tries again.
        let Ok(roster) = corrections.planner.roster.current().await else { continue };
        if !is_scanner(&roster, bookie) {
            // If this bookie gets the role, all sites count as new, because its predecessor may have missed them.
            sites.clear();
            continue;
        }
        let topology = Topology::running(&roster);

        // A site is a rack and a group. It is useful if replicas could move there from another site, so without one a
        // scan could correct nothing.
        let previous_sites = std::mem::replace(&mut sites, topology.useful_sites());
        let has_new_site = sites.iter().any(|site| !previous_sites.contains(site));
        let is_scan_due = || !sites.is_empty() && Instant::now() >= next_scan_at;
        if has_new_site || is_scan_due() {
            next_scan_at = corrections.round(&topology).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot determine the misplaced ledgers, retrying");
                pacer::PLACEMENT.due_at(Instant::now(), 0)
            });
        }
    }
}

/// Returns whether a bookie corrects the placement: it has the highest id among the running bookies.
///
/// If two bookies disagree about that and plan for one ledger, the metastore accepts one intent.
fn is_scanner(roster: &Roster, bookie: BookieId) -> bool {
    roster.select(|entry| entry.is_running).max() == Some(bookie)
}

impl Due {
    /// Decides what a ledger needs.
    pub(crate) fn observe(&mut self, topology: &Topology, ledger: &LedgerMetadata) {
        self.ledger_count += 1;
        let Some(misplacement) = topology.misplacement(ledger) else { return };

        // A fragment is fixed once it cannot grow any more.
        let can_move =
            ledger.fixed_fragments().any(|(fragment, _)| topology.can_improve(ledger, fragment));
        if can_move {
            self.moves.push(ledger.ledger);
        }

        // Only a writer moves the fragment that is being written, so its log should roll, if a new segment is possible.
        if let Some(log) = &ledger.log
            && ledger.entry_count().is_none()
            && topology.can_improve(ledger, ledger.last_fragment())
            && topology.can_follow(ledger)
        {
            self.rolls.insert(log.clone(), (ledger.ledger, misplacement));
        }
    }
}

impl Corrections {
    /// Scans all ledgers, rolls the misplaced logs, and plans the moves of the misplaced ledgers.
    /// Returns when the next round is due.
    async fn round(&mut self, topology: &Topology) -> Result<Instant, Error> {
        let mut due = Due::default();
        let mut observe = |versioned: VersionedLedger| due.observe(topology, &versioned.value);
        self.planner.client.catalog().for_each_ledger(&mut observe).await?;
        let Due { ledger_count, moves, rolls } = due;
        let rolled = self.roll_all(rolls).await;

        let targets = &self.planner.targets().await?;

        // Each future below gets a copy of this shared reference.
        let this = &*self;
        let planning = stream::iter(moves).map(|ledger| async move {
            this.plan(targets, ledger).await.inspect_err(
                |error| tracing::warn!(%ledger, %error, "cannot move a misplaced ledger, retrying"),
            )
        });
        let outcomes: Vec<_> = planning.buffer_unordered(LEDGERS_MAX).collect().await;
        let planned = outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count();
        if planned + rolled > 0 {
            tracing::info!(planned, rolled, "correcting the placement of ledgers");
        }

        // The segments that have just ended can move now, so we scan again at once.
        if rolled > 0 {
            return Ok(Instant::now());
        }
        Ok(pacer::PLACEMENT.due_at(Instant::now(), ledger_count))
    }

    /// Writes the intent of a ledger, unless it has one. Returns whether it has written one.
    async fn plan(&self, targets: &Targets, ledger: LedgerId) -> Result<bool, Error> {
        let catalog = self.planner.client.catalog();
        if self.planner.intents.borrow().all.contains_key(&ledger) {
            return Ok(false);
        }

        let Some(versioned) = catalog.existing_ledger(ledger).await? else { return Ok(false) };
        let intent =
            Intent { moves: plans::improve(targets, &versioned.value), ..Intent::default() };

        let mut pruned_intent = intent.clone();
        pruned_intent.prune(&versioned.value);
        // We write the plan only if all its moves are still possible, because a part of it may not improve the
        // placement.
        if intent.moves.is_empty() || pruned_intent != intent {
            return Ok(false);
        }

        let replaced_intent = None;
        let written =
            catalog.plan_moves(&versioned, replaced_intent, &intent, &targets.roster).await?;
        Ok(written.is_some())
    }

    /// Asks the logs to roll whose backoff has elapsed. Returns how many have rolled. `due` has the open segment of
    /// each misplaced log, by the log's name.
    async fn roll_all(&mut self, mut due: BTreeMap<String, (LedgerId, Misplacement)>) -> usize {
        let now = Instant::now();

        // A log that no longer needs to roll loses its backoff.
        self.rolls.retain(|log, _| due.contains_key(log));
        due.retain(|log, _| self.rolls.get(log).is_none_or(|(retry_at, _)| *retry_at <= now));

        // Logs that were never asked come first, and then those that have been due the longest.
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|(log, _)| self.rolls.get(log).map(|(retry_at, _)| *retry_at));
        due.truncate(ROLLS_MAX);
        for (log, _) in &due {
            let (retry_at, backoff) = self.rolls.entry(log.clone()).or_insert((now, ROLL_BACKOFF));
            *retry_at = now + backoff.next_delay();
        }

        let catalog = self.planner.client.catalog();
        let rolling = stream::iter(due).map(|(log, (ledger, misplacement))| async move {
            let rolled = roll(catalog, &log, ledger, misplacement).await;
            rolled.inspect_err(|error| tracing::debug!(log, %error, "cannot roll a misplaced log"))
        });
        let outcomes: Vec<_> = rolling.buffer_unordered(LEDGERS_MAX).collect().await;
        outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count()
    }
}

/// Asks a log to end a segment, and returns whether it has.
///
/// Bookies recover a segment whose request is pending and whose writer is not connected. That would also fence a
/// writer that is only paused or cut off, so the request remains only if a rule is violated.
async fn roll(
    catalog: &Catalog,
    name: &str,
    ledger: LedgerId,
    misplacement: Misplacement,
) -> Result<bool, CatalogError> {
    let Some(log) = catalog.log(name).await? else { return Ok(false) };

    // The log may have rolled since the scan. We also leave it alone if it awaits a takeover after a restore, is being
    // deleted, or has too many segments already.
    let may_roll = log.value.last().ledger == ledger
        && log.value.restored.is_none()
        && !log.value.deleting
        && log.value.segments.len() < WARNING_SEGMENTS;
    if !may_roll {
        return Ok(false);
    }

    // An existing request may be somebody else's, which we must not replace and then remove.
    let pending = catalog.roll_request(log.value.id).await?;
    if pending.is_some_and(|(_, request)| request.ledger == ledger.get()) {
        return Ok(false);
    }

    let version = catalog.request_roll(name, &log).await?;
    let mut is_pending = catalog.subscribe_to_roll(name, &log);
    let until_rolled = async { while is_pending.next().await != Ok(false) {} };
    let has_rolled = timeout(ROLL_TIMEOUT, until_rolled).await.is_ok();
    if !has_rolled && misplacement == Misplacement::Improvable {
        catalog.remove_roll_request(log.value.id, version).await?;
    }
    Ok(has_rolled)
}

#[cfg(test)]
mod tests;
