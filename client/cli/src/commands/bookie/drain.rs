//! `inkfast bookie drain` and `decommission`: taking a bookie out of service.
//!
//! An *obstacle* is the reason why a drain cannot proceed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use inkfast::ledger::{BookieId, LedgerId};
use inkfast_catalog::Catalog;
use inkfast_catalog::repair::decommissioned;
use inkfast_control::audit::audited_bookies;
use inkfast_control::repair;
use inkfast_text::shell::CommandLine;
use tokio::time::{Instant, sleep};

use super::checks::{
    Force, Liveness, REGISTRATION_INTERVAL, REGISTRATION_TIMEOUT, cancelled, check_drain, liveness,
};
use crate::config::{self, User};
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{Progress, counted, print_line};

/// How often the progress of a drain is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Drains a bookie, and removes it once it is not registered.
pub(super) async fn decommission(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    drain(catalog, &[bookie], force, config).await?;

    if liveness(catalog, bookie, config).await? != Liveness::Down {
        return Err(CommandError::Failed(format!(
            "bookie {bookie} is drained but still running: stop it, and repeat the command; if it was \
             killed, wait for its lease to expire"
        )));
    }

    // Check again, because a client may have placed a new ledger on the bookie while it was still registered.
    if !catalog.ledgers_of(bookie, None).await?.is_empty() {
        watch_drain(bookie, config).await?;
    }
    Ok(catalog.remove_bookie(bookie).await?)
}

/// Decommissions a bookie that is down, without waiting for its ledgers. Removes it if it has none.
pub(super) async fn give_up(
    catalog: &Catalog,
    bookie: BookieId,
    skip_prompt: bool,
) -> Result<(), CommandError> {
    let running_error = || {
        CommandError::Failed(format!(
            "bookie {bookie} is running: decommission it without --accept-loss; if it was killed, wait for its \
             lease to expire"
        ))
    };
    if catalog.registration(bookie).await?.is_some() {
        return Err(running_error());
    }

    let ledgers = counted(catalog.all_ledgers_of(bookie).await?.len(), "ledger");
    confirm(
        format_args!(
            "bookie {bookie} has {ledgers}, and will never be able to start again: entries without another \
             replica will be permanently lost"
        ),
        skip_prompt,
    )?;
    let is_given_up = catalog.give_up_bookie(bookie).await?;
    // The catalog refuses if the bookie has registered since the check above.
    if !is_given_up {
        return Err(running_error());
    }

    if catalog.ledgers_of(bookie, None).await?.is_empty() {
        catalog.remove_bookie(bookie).await?;
        return Ok(print_line(format_args!("bookie {bookie} removed"))?);
    }
    Ok(print_line(format_args!(
        "bookie {bookie} is decommissioned: `inkfast status` names the ledgers that have lost entries; once you \
         have accepted their loss, `{command}` removes the bookie",
        command = CommandLine::new("bookie decommission").arg(bookie)
    ))?)
}

/// Waits until a bookie is registered as read-only, or is down. Until then, clients still choose it for new ledgers.
/// A timeout is no error.
async fn wait_until_read_only(catalog: &Catalog, bookie: BookieId) -> Result<(), CommandError> {
    let deadline = Instant::now() + REGISTRATION_TIMEOUT;
    while let Some(registration) = catalog.registration(bookie).await?
        && registration.read_only.is_none()
        && Instant::now() < deadline
    {
        sleep(REGISTRATION_INTERVAL).await;
    }
    Ok(())
}

/// Moves the ledgers of some bookies to others, and returns when they have none. If the drain of one is refused, none begins.
pub(super) async fn drain(
    catalog: &Catalog,
    bookies: &[BookieId],
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    check_drain(catalog, bookies, force, config).await?;
    for &bookie in bookies {
        catalog.set_drained(bookie, true).await?;
    }
    for &bookie in bookies {
        wait_until_read_only(catalog, bookie).await?;
        watch_drain(bookie, config).await?;
    }
    Ok(())
}

/// Cancels a drain.
pub(super) async fn stop_drain(catalog: &Catalog, bookie: BookieId) -> Result<(), CommandError> {
    if catalog.is_decommissioned(bookie).await? {
        return Err(CommandError::Failed(decommissioned(bookie)));
    }
    catalog.set_drained(bookie, false).await?;
    Ok(print_line(format_args!("bookie {bookie} is no longer being drained"))?)
}

/// Shows the progress of a drain until the bookie has no ledgers and their new replicas are
/// complete. If the drain stalls, prints why one ledger has not moved.
async fn watch_drain(bookie: BookieId, config: Option<&Path>) -> Result<(), CommandError> {
    let client = config::connect(User::Client, config).await?;
    let progress = Progress::bar("moving ledgers");
    let mut previously_remaining = None;
    // All ledgers that the bookie has had during the drain.
    let mut all_ledgers = BTreeSet::new();
    let mut printed_obstacle = String::new();
    loop {
        let bookies = audited_bookies(&client).await?;
        let ledgers = bookies.get(bookie).map(|status| &status.ledgers[..]).unwrap_or_default();
        let is_cancelled = bookies.get(bookie).is_some_and(|status| !status.entry.is_drained);
        if is_cancelled && !ledgers.is_empty() {
            return Err(cancelled(bookie));
        }

        all_ledgers.extend(ledgers);
        let remaining = ledgers.len();
        let incomplete = bookies.incomplete(|_| true);
        // A ledger is unfinished while it is on this bookie, or any bookie is missing entries of it.
        let is_unfinished = |ledger: &&LedgerId| {
            ledgers.binary_search(ledger).is_ok() || incomplete.contains_key(ledger)
        };
        let unfinished = all_ledgers.iter().filter(is_unfinished).count();
        progress.set(all_ledgers.len() - unfinished, all_ledgers.len());

        let Some(&first_ledger) = ledgers.first() else {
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
            print_line(format_args!("{} left", counted(remaining, "ledger")))?;
        }

        let has_stalled = previously_remaining == Some(remaining);
        previously_remaining = Some(remaining);
        // The obstacle is only a hint, so a failure to determine it is ignored.
        if has_stalled
            && let Ok(Some(obstacle)) =
                repair::obstacle(client.catalog(), first_ledger, bookie).await
            && obstacle != printed_obstacle
        {
            print_line(&obstacle)?;
            printed_obstacle = obstacle;
        }
        sleep(PROGRESS_INTERVAL).await;
    }
}
