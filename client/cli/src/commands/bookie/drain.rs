//! `inkfast bookie drain` and `decommission`: taking a bookie out of service.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use inkfast::{BookieId, LedgerId, Replication};
use inkfast_catalog::{Catalog, CatalogError, Registration};
use inkfast_control::health::{Bookies, topology};
use inkfast_control::mover::Repaired;
use inkfast_control::topology::Misplacement;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Progress, counted, note, print_line};

/// How often the progress of a drain is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A registered bookie that takes longer to respond counts as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a bookie may take to register as read-only, or the default lease of a killed one to expire.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the registration is read meanwhile.
const REGISTRATION_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Force {
    /// Proceeds even if too few writable bookies would remain for new logs, or if a drain would worsen the
    /// placement of ledgers. If standard input is not a terminal, the command proceeds anyway, with a warning,
    /// unless a ledger would violate its --survive-rack-loss or --group
    #[arg(long)]
    force: bool,
}

/// Drains a bookie, and removes it once it is not registered.
pub(super) async fn decommission(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    drain(catalog, bookie, force, config).await?;
    if is_up(catalog, bookie, config).await?
        || !wait_for_registration(catalog, bookie, |found| found.is_none()).await?
    {
        return Err(CommandError::Failed(format!(
            "bookie {bookie} is drained but still running: stop it, and repeat the command; if it was \
             killed, wait for its lease to expire"
        )));
    }
    // A client may have chosen the bookie until its registration ended.
    if !catalog.ledgers_of(bookie, None).await?.is_empty() {
        watch_drain(bookie, config).await?;
    }
    Ok(catalog.remove_bookie(bookie).await?)
}

/// Waits until a bookie's registration meets a condition. Returns false after a timeout.
async fn wait_for_registration(
    catalog: &Catalog,
    bookie: BookieId,
    is_met: fn(Option<Registration>) -> bool,
) -> Result<bool, CommandError> {
    let began = Instant::now();
    while !is_met(catalog.registration(bookie).await?) {
        if began.elapsed() >= REGISTRATION_TIMEOUT {
            return Ok(false);
        }
        sleep(REGISTRATION_INTERVAL).await;
    }
    Ok(true)
}

/// Moves the ledgers of a bookie to others, and returns when it has none.
pub(super) async fn drain(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    check_others(catalog, bookie).await?;
    check_dispensable(catalog, bookie, force, config).await?;
    check_placement(catalog, bookie, force).await?;
    catalog.set_drained(bookie, true).await?;
    // Clients choose the bookie for new ledgers as long as it is registered as writable.
    wait_for_registration(catalog, bookie, |it| it.is_none_or(|it| it.read_only.is_some())).await?;
    watch_drain(bookie, config).await
}

/// Fails if no other bookie could take the ledgers.
async fn check_others(catalog: &Catalog, bookie: BookieId) -> Result<(), CommandError> {
    if writable_without(catalog, bookie).await? > 0 {
        return Ok(());
    }
    let why = "no other bookie is writable: start one first";
    Err(CommandError::Failed(why.to_owned()))
}

/// Reports the ledgers whose placement would be worse without a bookie.
///
/// Fails at a terminal, and warns otherwise, unless a rule that no released script knows would be violated.
async fn check_placement(
    catalog: &Catalog,
    bookie: BookieId,
    Force { force }: Force,
) -> Result<(), CommandError> {
    if catalog.drained_bookies().await?.contains(&bookie) {
        return Ok(());
    }
    let (mut topology, mut ledgers) = (topology(catalog).await?, catalog.ledgers(None));
    let (known, mut others) = (topology.clone(), topology.clone());
    others.retain_targets(|id| *id != bookie);
    let running = catalog.registrations().await?;
    topology.retain_targets(|id| {
        running.iter().any(|(other, it)| other == id && it.read_only.is_none())
    });
    let (mut harmed, mut is_strict) = (BTreeMap::<_, Vec<_>>::new(), false);
    let mut rules = HashSet::new();
    while let Some(ledger) = ledgers.next().await {
        let ledger = match ledger {
            Err(CatalogError::Corrupt { .. }) => continue,
            ledger => ledger?,
        };
        // A bookie that is down still stands for its rack in new segments.
        if let Some(log) = ledger.log.as_ref().filter(|_| ledger.placement().survive_rack_loss)
            && !force
            && rules.insert((ledger.replication, ledger.placement()))
            && known.can_follow(&ledger)
            && !others.can_follow(&ledger)
        {
            return Err(CommandError::Failed(format!(
                "without bookie {bookie}, log {log} could not be taken over, because --survive-rack-loss needs its \
                 rack: start another bookie with the same rack and group first, or pass --force"
            )));
        }
        let (Some(harm), rule) = (topology.without(&ledger, bookie), ledger.placement()) else {
            continue;
        };
        is_strict |=
            harm == Misplacement::Violation && (rule.survive_rack_loss || rule.group.is_some());
        harmed.entry(harm).or_default().push(ledger.ledger);
    }
    let Some((harm, ledgers)) = harmed.pop_first() else { return Ok(()) };
    let effect = match harm {
        Misplacement::Violation => "violate the placement rule",
        Misplacement::Improvable => "worsen the spread over racks",
    };
    let (count, first) = (counted(ledgers.len(), "ledger"), ledgers[0]);
    let why = format!("draining bookie {bookie} would {effect} of {count}, such as ledger {first}");
    if !force && (is_strict || io::stdin().is_terminal()) {
        let advice = "start another bookie with the same rack and group first, or pass --force";
        return Err(CommandError::Failed(format!("{why}: {advice}")));
    }
    note(format_args!("warning: {why}: start another bookie with the same rack and group"));
    Ok(())
}

/// Checks that enough writable bookies remain for new logs without this one.
///
/// If not, fails at a terminal, and warns otherwise: scripts for release 0.1.1 cannot pass `--force`.
/// A bookie that is down only gets the warning. Nothing is reported if an operator has already taken
/// the bookie out of service, or if the cluster is too small for the default ensemble anyway.
pub(super) async fn check_dispensable(
    catalog: &Catalog,
    bookie: BookieId,
    Force { force }: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    let needed = Replication::DEFAULT.ensemble();
    let left = writable_without(catalog, bookie).await?;
    if force
        || left >= needed
        || catalog.drained_bookies().await?.contains(&bookie)
        || catalog.read_only_bookies().await?.contains(&bookie)
        || Bookies::read(catalog, catalog.replication_status().await?).await?.in_use().count()
            < needed
    {
        return Ok(());
    }
    let shortage = format!(
        "new logs need {needed} writable bookies by default, and only {left} would be left without \
         bookie {bookie}"
    );
    if io::stdin().is_terminal() && is_up(catalog, bookie, config).await? {
        let why = format!("{shortage}: start another bookie first, or pass --force");
        return Err(CommandError::Failed(why));
    }
    note(format_args!("warning: {shortage}: start another bookie"));
    Ok(())
}

/// Returns whether a bookie is registered and responds. A killed bookie stays registered until its
/// lease expires.
async fn is_up(
    catalog: &Catalog,
    bookie: BookieId,
    config: Option<&Path>,
) -> Result<bool, CommandError> {
    if catalog.registration(bookie).await?.is_none() {
        return Ok(false);
    }
    let client = config::connect(User::Admin, config).await?;
    Ok(matches!(timeout(RESPONSE_TIMEOUT, client.bookie_load(bookie)).await, Ok(Ok(_))))
}

/// Returns how many other bookies are writable.
async fn writable_without(catalog: &Catalog, bookie: BookieId) -> Result<usize, CommandError> {
    // These may take some seconds to register as read-only.
    let mut others_taken = catalog.drained_bookies().await?;
    others_taken.extend(catalog.read_only_bookies().await?);
    let running = catalog.registrations().await?;
    let is_writable = |(other, found): &&(BookieId, Registration)| {
        *other != bookie && found.read_only.is_none() && !others_taken.contains(other)
    };
    Ok(running.iter().filter(is_writable).count())
}

/// Shows the progress of a drain until the bookie has no ledgers and their new replicas are
/// complete. If the drain stalls, prints why one ledger has not moved.
async fn watch_drain(bookie: BookieId, config: Option<&Path>) -> Result<(), CommandError> {
    let client = config::connect(User::Client, config).await?;
    let progress = Progress::bar("moving ledgers");
    let mut before = None;
    let mut moved = BTreeSet::new();
    let mut reported = String::new();
    loop {
        let status = inkfast_control::audit::replication_status(&client).await?;
        let ledgers = status.bookies.get(&bookie).map(|replicas| &replicas.ledgers[..]);
        let ledgers = ledgers.unwrap_or_default();
        moved.extend(ledgers);
        let count = ledgers.len();
        let incomplete = status.incomplete();
        let is_unfinished = |ledger: &&LedgerId| {
            ledgers.binary_search(ledger).is_ok() || incomplete.contains_key(ledger)
        };
        let unfinished = moved.iter().filter(is_unfinished).count();
        progress.set(moved.len() - unfinished, moved.len());
        let Some(&first) = ledgers.first() else {
            if unfinished == 0 {
                return Ok(print_line(format_args!("bookie {bookie} has no ledgers left"))?);
            }
            if !progress.replaces_lines() {
                let ledgers = counted(unfinished, "ledger");
                print_line(format_args!("other bookies are still missing entries of {ledgers}"))?;
            }
            sleep(PROGRESS_INTERVAL).await;
            continue;
        };
        if !progress.replaces_lines() {
            print_line(format_args!("{count} ledgers are left"))?;
        }
        if before.replace(count) == Some(count) {
            let drained = BTreeSet::from([bookie]);
            let obstacle = match inkfast_control::mover::Mover::new(&client)
                .repair(first, &BTreeSet::new(), &drained)
                .await
            {
                Ok(Repaired::Complete) => continue,
                Ok(Repaired::AwaitsRecovery) => format!(
                    "ledger {first} is open: waiting for its writer to replace the bookie, or for \
                     recovery if the writer has crashed; if this persists, start a bookie in the same rack \
                     and group, restart the writer, or run `inkfast ledger recover {first}`"
                ),
                Err(inkfast::Error::NotEnoughBookies(why)) => {
                    format!("{why}; the drain continues when you start another bookie")
                }
                Err(error) => error.to_string(),
            };
            if obstacle != reported {
                print_line(&obstacle)?;
                reported = obstacle;
            }
        }
        sleep(PROGRESS_INTERVAL).await;
    }
}
