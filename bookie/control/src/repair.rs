//! Plans the re-replication of the ledgers of lost and drained bookies.
//!
//! There is no coordinator. Each bookie determines which bookies are lost, and plans for the ledgers that it owns. All
//! bookies compute the owner of a ledger from the roster. While their rosters differ, a ledger may have no owner, which
//! delays its repair, or two, of whose intents the metastore accepts one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::{Error, LedgerId};
use inkfast_catalog::Catalog;
use inkfast_catalog::moves::{Intent, Intents};
use inkfast_catalog::roster::Roster;
use inkfast_protocol::BookieId;
use inkfast_protocol::writer::CasOutcome;
use inkfast_wire::Backoff;
use inkfast_wire::shell::CommandLine;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::bookies::Bookies;
use crate::logs::Logs;
use crate::planner::Planner;
use crate::planner::plans::{self, Targets};
use crate::topology::Topology;

use due::{Due, FailedTargets, Outages, Roles};
use owner::owner;

mod abandoned;
pub(crate) mod due;
pub(crate) mod owner;

/// How often a bookie looks at its roster for work. That sends no request.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// How many ledgers are planned at once.
pub(crate) const LEDGERS_MAX: usize = 64;

/// The repairs that one bookie plans.
struct Repairs {
    planner: Planner,
    bookie: BookieId,
    /// The ledgers that cannot be repaired before they are recovered.
    awaiting_recovery: Mutex<BTreeSet<LedgerId>>,
    failed_targets: Mutex<FailedTargets>,
    /// Whether some of them were recovered since the last round of repairs.
    has_recovered: AtomicBool,
}

/// What the plans of one round share.
struct Round {
    roles: Roles,
    targets: Targets,
    /// The logs, if a bookie is drained.
    logs: Logs,
    topology: Topology,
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
        let (mut before, mut due_before) = (Roles::default(), 0);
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
                let due = self.round(&roles).await?;
                if due < due_before || is_new {
                    backoff.reset();
                }
                next_at = Instant::now() + backoff.next_delay();
                (before, due_before) = (roles, due);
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
            changed
                .filter(|(ledger, ..)| owner(*ledger, &roles.running) == Some(self.bookie))
                .collect()
        };
        let catalog = self.planner.client.catalog();
        let cancelled = stream::iter(obsolete).map(|(ledger, version, rest)| async move {
            tracing::debug!(%ledger, ?rest, "cancelling obsolete moves");
            catalog.replace_intent(ledger, version, &rest).await == Ok(true)
        });
        cancelled.buffer_unordered(LEDGERS_MAX).collect::<Vec<_>>().await.contains(&true)
    }

    /// Plans for the ledgers that this bookie owns, and returns how many are due. No plan waits for a copy, so a
    /// ledger that cannot be repaired delays no other.
    async fn round(&self, watched: &Roles) -> Result<usize, Error> {
        let (roles, mut due) = self.find_due(watched).await?;
        let count = due.len();
        self.failed_targets.lock().keep(&due);
        let mut failed: BTreeSet<_> = {
            let intents = self.planner.intents.borrow();
            let failed = intents.all.iter().filter(|(_, it)| it.value.failure().is_some());
            let failed = failed.map(|(ledger, _)| *ledger).collect();
            due.retain(|due| {
                !intents.all.get(&due.ledger).is_some_and(|it| due.is_covered_by(&it.value))
            });
            failed
        };
        // The ledger of a failed move may have been deleted since.
        due.iter().for_each(|due| _ = failed.remove(&due.ledger));
        let failed =
            failed.into_iter().filter(|it| owner(*it, &watched.running) == Some(self.bookie));
        due.extend(failed.map(|ledger| Due { ledger, leaving: BTreeSet::new(), urgency: 1 }));
        if due.is_empty() {
            self.awaiting_recovery.lock().clear();
            return Ok(count);
        }
        let catalog = self.planner.client.catalog();
        let logs =
            if roles.drained.is_empty() { Logs::default() } else { Logs::read(catalog).await? };
        let targets = self.planner.targets().await?;
        let round = &Round { topology: Topology::running(&targets.roster), roles, targets, logs };
        let planned = stream::iter(due).map(|due| async move {
            let mut is_open = false;
            let planned = self.plan(round, &due, &mut is_open).await;
            (due.ledger, is_open, planned)
        });
        let (mut open, mut failures) = (BTreeSet::new(), BTreeMap::new());
        for (ledger, is_open, planned) in
            planned.buffer_unordered(LEDGERS_MAX).collect::<Vec<_>>().await
        {
            open.extend((is_open && planned.is_ok()).then_some(ledger));
            failures.extend(planned.err().map(|error| (ledger, error)));
        }
        let Roles { lost, drained, .. } = &round.roles;
        let [lost, drained] = [lost, drained]
            .map(|bookies| Vec::from_iter(bookies.iter().map(ToString::to_string)).join(","));
        tracing::info!(due = count, open = open.len(), %lost, %drained, "repairs planned");
        if let Some((ledger, error)) = failures.first_key_value() {
            tracing::warn!(failed = failures.len(), %ledger, %error, "repair not planned, retrying");
        }
        *self.awaiting_recovery.lock() = open;
        Ok(count)
    }

    /// Returns the ledgers to repair. The watched roster may be outdated after an outage of the metastore, so a read
    /// confirms the roles before any replica moves.
    async fn find_due(&self, watched: &Roles) -> Result<(Roles, Vec<Due>), Error> {
        let catalog = self.planner.client.catalog();
        for bookie in watched.leaving() {
            if !catalog.ledgers_of(bookie, None).await?.is_empty() {
                let bookies = Bookies::read(catalog).await?;
                let roles = watched.confirmed_by(&bookies.roster());
                let due = roles.due(self.bookie, &bookies);
                return Ok((roles, due));
            }
        }
        Ok(Default::default())
    }

    /// Adds the missing moves to a ledger's intent. They replace those that have failed, or that are no repairs.
    async fn plan(&self, round: &Round, due: &Due, is_open: &mut bool) -> Result<(), Error> {
        let catalog = self.planner.client.catalog();
        let before = self.planner.intents.borrow().all.get(&due.ledger).cloned();
        let (version, before) = before.map(|it| (it.version, it.value)).unzip();
        let before = before.unwrap_or_default();
        let Some(mut known) = catalog.existing_ledger(due.ledger).await? else {
            if let Some(version) = version {
                catalog.replace_intent(due.ledger, version, &Intent::default()).await?;
            }
            return Ok(());
        };
        if !due.leaving.is_disjoint(&round.roles.drained)
            && let Some(regrouped) = round.logs.regrouped(&known.value, &round.topology)
        {
            let version = known.version;
            let CasOutcome::Won(_) = catalog.replace(&mut known, version, regrouped).await? else {
                return Ok(());
            };
        }
        *is_open = known.value.must_be_recovered(&due.leaving);
        let failed = self.failed_targets.lock().on_intent(due.ledger, &before);
        let (intent, planned) = due.plan(&round.targets, &known.value, &before, &failed);
        if intent.moves != before.moves {
            catalog.plan_moves(&known, version, &intent, &round.targets.roster).await?;
        }
        planned
    }
}
