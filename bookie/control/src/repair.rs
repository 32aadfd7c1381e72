//! Plans the re-replication of the ledgers of lost and drained bookies.
//!
//! There is no coordinator. Each bookie determines which bookies are lost, and plans for the ledgers that it owns. All
//! bookies compute the owner of a ledger from the roster. While their rosters differ, a ledger may have no owner, which
//! delays its repair, or two, of whose intents the metastore accepts one.
//!
//! A round lists the ledgers of the leaving bookies, and reads only those that this bookie owns and has yet to plan.
//! It ranks a ledger again if the list shows that it may have become more urgent, as when a drained replica is marked.
//!
//! A ledger is *due* if it must be repaired.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast::ledger::LedgerId;
use inkfast_catalog::Catalog;
use inkfast_catalog::moves::{Intent, Intents};
use inkfast_catalog::roster::Roster;
use inkfast_protocol::BookieId;
use inkfast_protocol::writer::CasOutcome;
use inkfast_text::shell::CommandLine;
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::logs::Logs;
use crate::pacer;
use crate::planner::Planner;
use crate::planner::plans::{self, Targets};
use crate::topology::Topology;

use due::{Due, FailedTargets, Outages, Ranks, Roles, URGENCY_MIN};

pub use due::urgency;
pub use ranking::marked_replicas;

mod abandoned;
pub(crate) mod due;
mod owner;
mod ranking;

/// How often a bookie looks at its roster for work. That sends no request.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// How many ledgers are planned at once.
pub(crate) const LEDGERS_MAX: usize = 64;
/// About how many keys are read to rank and to plan one ledger.
const KEYS_PER_PLAN: usize = 4;

/// The repairs that one bookie plans.
struct Repairs {
    planner: Planner,
    bookie: BookieId,
    /// The ledgers that cannot be repaired before they are recovered.
    awaiting_recovery: Mutex<BTreeSet<LedgerId>>,
    /// Whether some of them were recovered since the last round of repairs.
    has_recovered: AtomicBool,
    failed_targets: Mutex<FailedTargets>,
    ranks: Mutex<Ranks>,
}

/// What the plans of one round share.
struct Round {
    roles: Roles,
    targets: Targets,
    /// The logs whose segments leave a drained bookie.
    logs: Logs,
    topology: Topology,
}

/// What a round has left to do.
struct Backlog {
    /// How many of this bookie's ledgers name a leaving bookie.
    due_count: usize,
    /// About how many keys the next round reads, if nothing changes.
    key_count: usize,
}

/// Plans repairs for as long as the bookie runs. `awaiting_end` has the ledgers whose replicas on this bookie cannot
/// be refilled without their writer or a close.
pub async fn run(
    planner: Planner,
    bookie: BookieId,
    awaiting_end: watch::Receiver<BTreeSet<LedgerId>>,
) {
    let repairs = Repairs {
        planner,
        bookie,
        awaiting_recovery: Mutex::default(),
        failed_targets: Mutex::default(),
        ranks: Mutex::default(),
        has_recovered: AtomicBool::new(false),
    };
    tokio::join!(repairs.plan_all(), repairs.recover_abandoned(awaiting_end));
}

/// Returns why a ledger does not leave a drained bookie, and what to do. Returns `None` if nothing is in its way.
pub async fn obstacle(
    catalog: &Catalog,
    ledger: LedgerId,
    bookie: BookieId,
) -> Result<Option<String>, Error> {
    if let Some(intent) = catalog.intent(ledger).await? {
        return Ok(intent.value.failure().map(|why| format!("cannot move ledger {ledger}: {why}")));
    }
    let Some(known) = catalog.existing_ledger(ledger).await? else { return Ok(None) };
    let targets = Targets::new(catalog.roster().await?, &Intents::default());
    let leaving = BTreeSet::from([bookie]);
    Ok(match plans::replace(&targets, &known.value, &leaving, &BTreeSet::new()) {
        Ok(_) => known.value.must_be_recovered(&leaving).then(|| {
            format!(
                "ledger {ledger} is open: waiting for its writer to replace the bookie, or for \
             recovery if the writer has crashed; if this persists, start a bookie in the same rack \
             and group, restart the writer, or run `{command}`",
                command = CommandLine::new("ledger recover").arg(ledger)
            )
        }),
        Err(Error::NotEnoughBookies(why)) => {
            Some(format!("{why}; the drain continues when you start another bookie"))
        }
        Err(error) => Some(error.to_string()),
    })
}

impl Repairs {
    async fn plan_all(&self) {
        let mut outages = Outages::default();
        let mut before = Roles::default();
        let mut due_before = 0;
        // This delays the next round while nothing gets repaired and no bookie changes its role.
        let mut backoff = Backoff::from_millis(2000, 60_000);
        let mut next_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let planned = async {
                let roster = self.planner.roster.current().await?;
                let roles = outages.on_roster(&roster, Instant::now());
                let is_new = self.cancel_obsolete(&roster, &roles).await
                    | self.has_recovered.swap(false, Ordering::Relaxed)
                    | (roles != before);
                if !is_new && Instant::now() < next_at {
                    return Ok(());
                }
                let Backlog { due_count, key_count } = self.round(&roles).await?;
                if due_count < due_before || is_new {
                    backoff.reset();
                }
                let cluster_keys = key_count.saturating_mul(roles.running.len());
                let now = Instant::now();
                next_at = pacer::REPAIR.due_at(now, cluster_keys).max(now + backoff.next_delay());
                before = roles;
                due_before = due_count;
                Ok::<_, Error>(())
            };
            if let Err(error) = planned.await {
                tracing::debug!(%error, "cannot determine the ledgers to repair, retrying");
                next_at = Instant::now();
            }
        }
    }

    /// Cancels the moves of this bookie's ledgers that cannot succeed, or are not needed any more. Returns whether
    /// there were any.
    async fn cancel_obsolete(&self, roster: &Roster, roles: &Roles) -> bool {
        let obsolete: Vec<_> = {
            let intents = self.planner.intents.borrow();
            let changed = intents.all.iter().filter_map(|(ledger, known)| {
                Some((*ledger, known.version, roles.without_obsolete(&known.value, roster)?))
            });
            changed.filter(|(ledger, ..)| roles.planner_of(*ledger) == Some(self.bookie)).collect()
        };
        let catalog = self.planner.client.catalog();
        let cancelled = stream::iter(obsolete).map(|(ledger, version, rest)| async move {
            tracing::debug!(%ledger, ?rest, "cancelling obsolete moves");
            catalog.replace_intent(ledger, version, &rest).await == Ok(true)
        });
        cancelled.buffer_unordered(LEDGERS_MAX).collect::<Vec<_>>().await.contains(&true)
    }

    /// Plans for the ledgers that this bookie owns. No plan waits for a copy, so a ledger that cannot be repaired
    /// delays no other.
    async fn round(&self, watched: &Roles) -> Result<Backlog, Error> {
        let catalog = self.planner.client.catalog();
        let listed = ranking::list(catalog, watched).await?;
        let listed_count: usize = listed.ledgers_by_bookie.values().map(Vec::len).sum();

        // The watched roster may be outdated after an outage of the metastore, so a read confirms the roles before any
        // replica moves.
        let roles = if listed_count == 0 {
            Roles::default()
        } else {
            watched.confirmed_by(&*catalog.roster().await?)
        };
        let due = roles.due(self.bookie, &listed);
        let due_count = due.len();
        self.failed_targets.lock().keep(&due);
        self.ranks.lock().keep(&due);

        let mut unplanned = self.unplanned(due, watched);
        if unplanned.is_empty() {
            self.awaiting_recovery.lock().clear();
            return Ok(Backlog { due_count, key_count: listed_count });
        }
        let targets = self.planner.targets().await?;
        let logs = ranking::rank(catalog, &targets.roster, &roles, &mut unplanned).await?;
        self.ranks.lock().note(&unplanned);
        let round = &Round { topology: Topology::running(&targets.roster), roles, targets, logs };

        let plan = |due: Due| async move { (due.ledger, self.plan(round, &due).await) };
        let mut outcomes = stream::iter(unplanned).map(plan).buffer_unordered(LEDGERS_MAX);
        let mut open = BTreeSet::new();
        let mut failed_count = 0;
        let mut first_failure = None;
        while let Some((ledger, must_be_recovered)) = outcomes.next().await {
            match must_be_recovered {
                Ok(true) => {
                    open.insert(ledger);
                }
                Ok(false) => {}
                Err(error) => {
                    failed_count += 1;
                    first_failure.get_or_insert((ledger, error));
                }
            }
        }

        let Roles { lost, drained, .. } = &round.roles;
        let [lost, drained] = [lost, drained]
            .map(|bookies| Vec::from_iter(bookies.iter().map(ToString::to_string)).join(","));
        tracing::info!(due = due_count, open = open.len(), %lost, %drained, "repairs planned");
        if let Some((ledger, error)) = first_failure {
            tracing::warn!(failed = failed_count, %ledger, %error, "repair not planned, retrying");
        }
        let key_count = listed_count + KEYS_PER_PLAN * (failed_count + open.len());
        *self.awaiting_recovery.lock() = open;
        Ok(Backlog { due_count, key_count })
    }

    /// Returns the due ledgers that their intents do not cover, or whose urgency may have risen, and this bookie's other
    /// ledgers with a failed move.
    fn unplanned(&self, mut due: Vec<Due>, watched: &Roles) -> Vec<Due> {
        let intents = self.planner.intents.borrow();
        let ranks = self.ranks.lock();
        due.retain_mut(|due| {
            let is_ranked = ranks.recall(due);
            let intent = intents.all.get(&due.ledger);
            !is_ranked || !intent.is_some_and(|intent| due.is_covered_by(&intent.value))
        });

        // The ledger of a failed move may have been deleted since. It is not due then, but its intent must go.
        let included: BTreeSet<_> = due.iter().map(|due| due.ledger).collect();
        for (&ledger, intent) in &intents.all {
            if intent.value.failure().is_some()
                && !included.contains(&ledger)
                && watched.planner_of(ledger) == Some(self.bookie)
            {
                due.push(Due {
                    ledger,
                    leaving: BTreeSet::new(),
                    lacking: BTreeSet::new(),
                    urgency: URGENCY_MIN,
                });
            }
        }
        due
    }

    /// Adds the missing moves to a ledger's intent. They replace those that have failed, or that are no repairs.
    /// Returns whether the ledger must be recovered before its repair can end.
    async fn plan(&self, round: &Round, due: &Due) -> Result<bool, Error> {
        let catalog = self.planner.client.catalog();
        let before = self.planner.intents.borrow().all.get(&due.ledger).cloned();
        let (version, before) = before.map(|it| (it.version, it.value)).unzip();
        let before = before.unwrap_or_default();
        let Some(mut known) = catalog.existing_ledger(due.ledger).await? else {
            if let Some(version) = version {
                catalog.replace_intent(due.ledger, version, &Intent::default()).await?;
            }
            return Ok(false);
        };
        if !due.leaving.is_disjoint(&round.roles.drained)
            && let Some(regrouped) = round.logs.regrouped(&known.value, &round.topology)
        {
            let version = known.version;
            let CasOutcome::Won(_) = catalog.replace(&mut known, version, regrouped).await? else {
                return Ok(false);
            };
        }
        let failed = self.failed_targets.lock().on_intent(due.ledger, &before);
        let (intent, planned) = due.plan(&round.targets, &known.value, &before, &failed);
        if intent.moves != before.moves || due.outranks(&before) {
            catalog.plan_moves(&known, version, &intent, &round.targets.roster).await?;
        }
        planned?;
        Ok(known.value.must_be_recovered(&due.leaving))
    }
}
