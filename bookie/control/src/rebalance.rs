//! Plans a rebalance, and hands its moves to their targets.
//!
//! An *obstacle* is the reason why a move cannot proceed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inkfast::placement::Site;
use inkfast::{Client, Error};
use inkfast_catalog::moves::{Intent, Intents};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Versioned};
use tokio::time::{Instant, sleep, timeout};

use crate::audit;
use crate::bookies::{Bookie, Bookies};
use crate::planner::Planner;
use crate::planner::plans::{self, Targets};

use plan::Disk;
pub use plan::{Move, Plan};

pub(crate) mod plan;

/// How often a move that has not ended is read, together with the roster.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the metadata may change while an intent is written.
const TRIES_MAX: usize = 16;
/// How long planning waits for the metastore, and for bookies that restart or do not respond.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the metastore may take to replay the last changes of an intent.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// What has come of an attempt to write the intent of a transfer.
enum Attempt {
    /// The ledger was deleted, or names none of the sources.
    NothingToMove,
    /// The intent was written at this revision.
    Written(u64),
    /// The ledger has another intent, for example that of a second rebalance.
    Occupied(Versioned<Intent>),
}

/// Plans a rebalance between the bookies that respond, and returns it with all bookies. Under-replicated ledgers are
/// left to the repairs. If a ledger is being moved, it counts as if it had arrived.
///
/// A plan without a bookie that is merely slow would leave the cluster uneven. So this waits up to 30 s until each
/// registered bookie responds, or its registration expires.
pub async fn prepare(client: &Client) -> Result<(Plan, Bookies), Error> {
    plan_when_up(client, |bookie| bookie.entry.is_running, &BTreeSet::new()).await
}

/// Plans what is left after some moves of an earlier plan have failed. Waits up to 30 s for the bookies of that plan,
/// and fails if one stays down: a plan without a new, empty bookie would have no moves, and pass for a success.
///
/// The same holds for the ledgers of `earlier.moves`, from which the caller removes those that were moved. A source that
/// has restarted may not have verified them yet, and a plan would leave them out.
pub async fn prepare_rest(client: &Client, earlier: &Plan) -> Result<Plan, Error> {
    let is_needed =
        |bookie: &Bookie| earlier.after.contains_key(&bookie.id) && !bookie.entry.is_withdrawn();
    let unmoved = earlier.moves.keys().copied().collect();
    let (plan, bookies) = plan_when_up(client, is_needed, &unmoved).await?;
    if let Some(missing) = bookies.iter().find(|it| is_needed(it) && !it.is_available()) {
        return Err(Error::NotEnoughBookies(format!(
            "cannot finish the rebalance: bookie {} is unavailable, and `inkfast status` shows why",
            missing.name()
        )));
    }
    if let Some(ledger) = plan.unsettled.intersection(&unmoved).next() {
        return Err(not_moved(*ledger, "it is under-replicated, or its last move has failed"));
    }
    Ok(plan)
}

/// Plans until none of the awaited bookies is down or waits for the metastore, and none of the awaited ledgers is
/// unsettled. After `PLANNING_TIMEOUT`, returns the last result.
async fn plan_when_up(
    client: &Client,
    is_awaited: impl Fn(&Bookie) -> bool,
    awaited_ledgers: &BTreeSet<LedgerId>,
) -> Result<(Plan, Bookies), Error> {
    let deadline = Instant::now() + PLANNING_TIMEOUT;
    loop {
        // In a large cluster, the first scan alone can outlast the deadline. It is still repeated once.
        let is_last_try = Instant::now() >= deadline;
        let planned = plan_now(client).await;
        let may_improve = match &planned {
            Ok((plan, bookies)) => {
                bookies.iter().any(|it| is_awaited(it) && (it.is_down() || it.awaits_metastore))
                    || !plan.unsettled.is_disjoint(awaited_ledgers)
            }
            Err(error) => error.is_retryable(),
        };
        if is_last_try || !may_improve {
            return planned;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Scans the ledgers once, and plans with the bookies that respond.
async fn plan_now(client: &Client) -> Result<(Plan, Bookies), Error> {
    let mut bookies = Bookies::read(client.catalog()).await?;
    let intents = client.catalog().intents().await?;

    let mut ledgers = Vec::new();
    // We record each ledger as it will be after all its planned moves.
    let mut observe = |ledger: &LedgerMetadata| {
        let mut intent =
            intents.all.get(&ledger.ledger).map(|it| it.value.clone()).unwrap_or_default();

        // Pruning drops the moves that are no longer possible.
        intent.prune(ledger);
        // Every remaining move counts as ready.
        ledgers.push(intent.apply(ledger, |_| true));
    };
    // The audit shows us every ledger, and notes the incomplete replicas in `bookies`.
    audit::run(client, &mut bookies, &mut observe).await?;

    // Pinned ledgers count towards the usage of their bookies, but the plan does not move them.
    let unproven = bookies.unproven();
    let pinned = unproven.keys().copied().chain(intents.all.keys().copied()).collect();
    let targets = Targets::new(bookies.roster().into(), &intents);

    let mut disks = BTreeMap::new();
    for bookie in bookies.iter() {
        let Some(registration) = bookie.registration() else { continue };
        let capacity_bytes = registration.capacity_bytes;
        if bookie.is_available() && !bookie.entry.is_drained && capacity_bytes > 0 {
            // A bookie that cannot be a target gets no room, but replicas may still leave it.
            let room_bytes = targets.room(bookie.id).unwrap_or(0);
            let disk = Disk { site: Site::of(registration), capacity_bytes, room_bytes };
            disks.insert(bookie.id, disk);
        }
    }

    let mut plan = plan::plan(&ledgers, &pinned, &disks);
    let failed = intents.all.iter().filter(|(_, intent)| intent.value.failure().is_some());
    plan.unsettled = unproven.into_keys().chain(failed.map(|(ledger, _)| *ledger)).collect();
    Ok((plan, bookies))
}

impl Planner {
    /// Moves the replicas of a closed ledger from some bookies to others, and waits for that. Fails if it would harm
    /// the ledger's placement, if one of the bookies is unavailable, or if a target gives up. `targets` maps each
    /// source bookie to its target. The error is retryable if a new plan may help, and not if the move was cancelled.
    ///
    /// If the ledger is already being moved, this waits for that move, and then makes the moves that are left.
    pub async fn transfer(
        &self,
        ledger: LedgerId,
        targets: &BTreeMap<BookieId, BookieId>,
    ) -> Result<(), Error> {
        for _ in 0..TRIES_MAX {
            match self.write_intent(ledger, targets, 0).await? {
                Attempt::NothingToMove => return Ok(()),
                Attempt::Written(revision) => {
                    return self.await_own(ledger, targets, revision).await;
                }
                Attempt::Occupied(other) => self.await_other(ledger, &other).await?,
            }
        }
        Err(not_moved(ledger, "other moves keep getting in first"))
    }

    /// Waits while a ledger is being moved. A move continues if its transfer has failed with a timeout of the metastore.
    pub async fn await_moves(&self, ledger: LedgerId) -> Result<(), Error> {
        for _ in 0..TRIES_MAX {
            let Some(intent) = self.client.catalog().intent(ledger).await? else { return Ok(()) };
            self.await_other(ledger, &intent).await?;
        }
        Err(not_moved(ledger, "other moves keep getting in first"))
    }

    /// Waits until the intent of another planner has changed or is gone. Fails if it makes no progress any more.
    async fn await_other(&self, ledger: LedgerId, other: &Versioned<Intent>) -> Result<(), Error> {
        let mut intents = self.intents.clone();
        let has_changed = |watched: &Intents| {
            watched.revision >= other.version.0
                && watched.all.get(&ledger).is_none_or(|intent| intent.version != other.version)
        };
        loop {
            // The watch only shortens the wait. The read below decides, so a timeout is no error.
            let _ = timeout(CHECK_INTERVAL, intents.wait_for(has_changed)).await;
            let current = self.client.catalog().intent(ledger).await?;
            if current.is_none_or(|intent| intent.version != other.version) {
                return Ok(());
            }
            if let Some(obstacle) = self.obstacle(&other.value).await? {
                return Err(not_moved(ledger, &format!("another move is stuck: {obstacle}")));
            }
        }
    }

    /// Returns why an intent is not carried out: a target has given up, or is down.
    async fn obstacle(&self, intent: &Intent) -> Result<Option<String>, Error> {
        if let Some(failure) = intent.failure() {
            return Ok(Some(failure.to_owned()));
        }
        let roster = self.roster.current().await?;
        let stalled_move = intent.moves.iter().find(|it| !roster.is_running(it.target));
        Ok(stalled_move.map(|it| format!("bookie {} is down", it.target)))
    }

    /// Waits for the end of the intent that a transfer has written, and fails unless its moves were made.
    async fn await_own(
        &self,
        ledger: LedgerId,
        targets: &BTreeMap<BookieId, BookieId>,
        written_revision: u64,
    ) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let mut intents = self.intents.clone();

        // The intent of a single transfer is marked as a rebalance of 0 bytes.
        let is_ours = |intent: &Intent| intent.rebalance_bytes == Some(0);
        let has_failed = |intent: &Intent| !is_ours(intent) || intent.failure().is_some();
        let has_ended = |watched: &Intents| {
            let intent = watched.all.get(&ledger).map(|it| &it.value);

            // Until the watch has reached our write, the absence of the intent means nothing.
            watched.revision >= written_revision && intent.is_none_or(has_failed)
        };

        // Wait until the intent is gone, and cancel it if a target has given up or is down.
        let mut failure_reason = None;
        let mut last_seen_revision = written_revision;
        loop {
            // The watch only shortens the wait. The read below decides, so a timeout is no error.
            let _ = timeout(CHECK_INTERVAL, intents.wait_for(has_ended)).await;
            let (current, revision) = catalog.intent_with_revision(ledger).await?;
            let Some(intent) = current.filter(|it| is_ours(&it.value)) else { break };
            last_seen_revision = revision;

            if let Some(obstacle) = self.obstacle(&intent.value).await? {
                failure_reason = Some(obstacle);
                // An empty intent cancels the moves.
                catalog.replace_intent(ledger, intent.version, &Intent::default()).await?;
            }
        }

        // Only the metadata tells whether the moves were made. A deleted ledger has nothing left to move.
        let Some(versioned) = catalog.existing_ledger(ledger).await? else { return Ok(()) };
        let still_names_a_source =
            versioned.value.bookies().iter().any(|bookie| targets.contains_key(bookie));
        if !still_names_a_source {
            return Ok(());
        }
        if let Some(reason) = failure_reason {
            return Err(not_moved(ledger, &reason));
        }

        // The bookies soon remove an intent that has failed. Our reads and the shared watch show only the latest state,
        // so they may both have missed that.
        let replay = catalog.find_later_intent(ledger, last_seen_revision, has_failed);
        let Ok(Ok(failed)) = timeout(REPLAY_TIMEOUT, replay).await else {
            return Err(not_moved(ledger, "the metastore cannot tell why the move has ended"));
        };
        if let Some(failed) = failed {
            let why = failed.failure().unwrap_or("another move has replaced this one");
            return Err(not_moved(ledger, why));
        }

        // The bookies also remove a move that has become impossible, for example because its target is drained. If the
        // move is still possible, we assume that an operator has cancelled it.
        let bookies = Targets::new(catalog.roster().await?, &Intents::default());
        plans::transfer(&bookies, &versioned.value, targets)
            .map_err(|why| not_moved(ledger, &why))?;
        Err(Error::Invalid(format!("cannot move ledger {ledger}: the move was cancelled")))
    }

    /// Writes the intent of a [transfer](Self::transfer), as part of a rebalance of this size. Returns its revision,
    /// unless nothing is left to move, or another intent already moves the ledger from all these sources.
    pub async fn begin_transfer(
        &self,
        ledger: LedgerId,
        targets: &BTreeMap<BookieId, BookieId>,
        rebalance_bytes: u64,
    ) -> Result<Option<u64>, Error> {
        match self.write_intent(ledger, targets, rebalance_bytes).await? {
            Attempt::NothingToMove => Ok(None),
            Attempt::Written(revision) => Ok(Some(revision)),
            Attempt::Occupied(Versioned { value: other, .. }) => {
                let is_leaving =
                    |source: &BookieId| other.moves.iter().any(|it| it.source == *source);
                if other.failure().is_none() && targets.keys().all(is_leaving) {
                    return Ok(None);
                }
                Err(not_moved(ledger, "another move is in progress"))
            }
        }
    }

    /// Plans the moves of a transfer from the current metadata, and writes them unless the ledger has an intent.
    async fn write_intent(
        &self,
        ledger: LedgerId,
        targets: &BTreeMap<BookieId, BookieId>,
        rebalance_bytes: u64,
    ) -> Result<Attempt, Error> {
        let catalog = self.client.catalog();
        for _ in 0..TRIES_MAX {
            let Some(versioned) = catalog.existing_ledger(ledger).await? else {
                return Ok(Attempt::NothingToMove);
            };
            // We pass no intents, because the plan has already allowed for the room that they take.
            let bookies = Targets::new(self.roster.current().await?, &Intents::default());
            let moves = plans::transfer(&bookies, &versioned.value, targets);
            let moves = moves.map_err(|why| not_moved(ledger, &why))?;
            if moves.is_empty() {
                return Ok(Attempt::NothingToMove);
            }

            let intent = Intent { moves, urgency: 0, rebalance_bytes: Some(rebalance_bytes) };
            let replaced_intent = None;
            // Nothing is written after a conflict, such as a change of the ledger. Then we plan again.
            if let Some(version) =
                catalog.plan_moves(&versioned, replaced_intent, &intent, &bookies.roster).await?
            {
                return Ok(Attempt::Written(version.0));
            }
            if let Some(other) = catalog.intent(ledger).await? {
                return Ok(Attempt::Occupied(other));
            }
        }
        Err(not_moved(ledger, "its metadata keeps changing, or a target is being drained"))
    }
}

fn not_moved(ledger: LedgerId, why: &str) -> Error {
    Error::NotEnoughBookies(format!("cannot move ledger {ledger}: {why}"))
}
