//! The checks before a bookie is made read-only or drained.
//!
//! A *withdrawal* describes the harm if a bookie stops accepting writes: `blocked` names the ledgers and logs whose
//! writers could not continue, and `misplaced` the ledgers that would be placed worse.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use inkfast::ledger::BookieId;
use inkfast_catalog::Catalog;
use inkfast_catalog::roster::RosterEntry;
use inkfast_control::roster::RosterWatch;
use inkfast_control::text::ADD_SPARE;
use inkfast_control::withdrawal::Withdrawal;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::note;

/// How long a bookie has to respond, before its registration is read again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a bookie may take to register as read-only, or the default lease of a killed one to expire.
pub(super) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the registration is read meanwhile.
pub(super) const REGISTRATION_INTERVAL: Duration = Duration::from_millis(200);
/// How long a drain waits for a change of the roster, before it checks again whether its ledgers were deleted.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// What is known about a bookie's process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Liveness {
    Responding,
    /// The bookie is slow, or was killed and has a long lease. So it is protected like one that runs, and its drain waits
    /// for a spare like that of one that is down.
    Silent,
    /// The bookie is not registered.
    Down,
}

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Force {
    /// Proceeds even if open ledgers or logs need the bookie, or if a drain would violate the placement rule of a ledger
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Fails if there is a harm, unless the command is forced.
    fn refuse(self, harm: Option<&str>) -> Result<(), CommandError> {
        if let Some(harm) = harm
            && !self.force
        {
            return Err(CommandError::Failed(format!(
                "{harm}: {ADD_SPARE} first, or pass --force"
            )));
        }
        Ok(())
    }

    /// Fails if a drain would block writers or misplace ledgers, in the cases that `bookie drain --help` lists.
    fn refuse_drain(self, withdrawal: &Withdrawal, is_down: bool) -> Result<(), CommandError> {
        // A bookie that `--survive-rack-loss` needs is always protected, and any other only while it is up.
        let protects_writers = withdrawal.is_needed_for_its_rack || !is_down;
        if protects_writers {
            self.refuse(withdrawal.blocked.as_deref())?;
        }

        if withdrawal.violates_rule {
            self.refuse(withdrawal.misplaced.as_deref())?;
        }
        Ok(())
    }
}

/// Checks that the writers of ledgers and logs can do without the bookie. A bookie that is down only gets a warning.
pub(super) async fn check_read_only(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    let roster = catalog.roster().await?;
    let withdrawal = Withdrawal::assess(catalog, &roster, bookie, &[bookie]).await?;
    let Some(blocked) = withdrawal.blocked else { return Ok(()) };
    if force.force {
        return Ok(());
    }

    if liveness(catalog, bookie, config).await? != Liveness::Down {
        // The command is not forced, so this fails.
        force.refuse(Some(&blocked))?;
    }
    warn(blocked);
    Ok(())
}

/// Checks the writers like [`check_read_only`], and the placement of the ledgers, for bookies that are drained together.
///
/// A new ledger keeps a place for a bookie that is down, but not for one that is drained. So if writers need such a
/// bookie, an early drain could only do harm, and this function waits until the replicas have a target. It stores the
/// request meanwhile, so that the ledgers move even if the command is interrupted.
pub(super) async fn check_drain(
    catalog: &Catalog,
    bookies: &[BookieId],
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    let mut watch = RosterWatch::start(catalog);
    // The bookies that were down in the previous round.
    let mut previously_down = BTreeSet::new();
    // The bookies whose drain request this command has seen in the metastore.
    let mut requested = BTreeSet::new();
    let mut is_waiting = false;
    loop {
        let roster = watch.current().await?;
        let drains_all_writable =
            roster.select(RosterEntry::is_writable).all(|id| bookies.contains(&id));
        if !is_waiting && drains_all_writable {
            return Err(CommandError::Failed(
                "no other bookie is writable: start one first".to_owned(),
            ));
        }

        let mut warnings = Vec::new();
        let mut down = BTreeSet::new();
        let mut blocks_writers = false;
        let mut has_no_target = false;
        for (index, &bookie) in bookies.iter().enumerate() {
            if requested.contains(&bookie) && was_stopped(catalog, bookie).await? {
                return Err(cancelled(bookie));
            }
            // A bookie that was removed, or whose drain has begun, needs no check.
            if roster.bookies.get(&bookie).is_none_or(|it| it.is_drained) {
                continue;
            }

            // Judge each bookie as if the earlier ones were drained already.
            let earlier = &bookies[..index];
            let roster_by_then = roster.with(|id, entry| entry.is_drained |= earlier.contains(&id));
            let withdrawal = Withdrawal::assess(catalog, &roster_by_then, bookie, bookies).await?;
            // Whether the bookie is down matters only if its drain, or that of another one, blocks writers.
            let may_matter = withdrawal.blocked.is_some() || bookies.len() > 1;
            let liveness = if may_matter {
                liveness(catalog, bookie, config).await?
            } else {
                Liveness::Responding
            };
            // If the bookie returns while the command waits for a spare, the wait continues, and harms nobody.
            let keeps_waiting = is_waiting && withdrawal.without_target.is_some();
            force.refuse_drain(&withdrawal, liveness == Liveness::Down || keeps_waiting)?;

            if liveness != Liveness::Responding {
                down.insert(bookie);
            }
            blocks_writers |= withdrawal.blocked.is_some();
            has_no_target |= withdrawal.without_target.is_some();
            if let Some(blocked) = withdrawal.blocked {
                warnings.push(blocked);
            }
            if let Some(misplaced) = withdrawal.misplaced {
                warnings.push(misplaced);
            }
            if let Some(without_target) = withdrawal.without_target {
                warnings.push(without_target);
            }
        }

        // Running bookies are drained at once. But if a bookie has returned during the wait, the command keeps waiting.
        let needs_spare = blocks_writers && has_no_target;
        let must_wait = needs_spare && (is_waiting || !down.is_empty());
        if !must_wait {
            for warning in warnings {
                warn(warning);
            }
            return Ok(());
        }

        // Store the request only once for each outage, so that it does not overwrite a concurrent `stop-drain`.
        for &bookie in down.difference(&previously_down) {
            catalog.await_drain(bookie).await?;
            if catalog.has_drain_request(bookie).await? {
                requested.insert(bookie);
            }
            note(format_args!(
                "waiting: bookie {bookie} is down, and its ledgers have no bookie to move to: {ADD_SPARE}; the drain \
                 begins only then, so that ledgers can be created and logs taken over meanwhile; if you interrupt this command, the ledgers \
                 still move then, unless the bookie has returned"
            ));
        }
        for bookie in previously_down.difference(&down).filter(|it| roster.is_running(**it)) {
            note(format_args!(
                "bookie {bookie} has returned: interrupt this command to keep it, or it is drained once there is a spare"
            ));
        }

        is_waiting = true;
        previously_down = down;
        // The timeout is no error: deleted ledgers can end the wait without a change of the roster.
        let _ = timeout(RECHECK_INTERVAL, watch.next()).await;
    }
}

/// Returns whether `stop-drain` has deleted the request for a bookie. Another drain, or a removal, deletes it too.
async fn was_stopped(catalog: &Catalog, bookie: BookieId) -> Result<bool, CommandError> {
    if catalog.has_drain_request(bookie).await? {
        return Ok(false);
    }
    let roster = catalog.roster().await?;
    Ok(roster.bookies.get(&bookie).is_some_and(|entry| !entry.is_drained))
}

pub(super) fn cancelled(bookie: BookieId) -> CommandError {
    CommandError::Failed(format!("the drain of bookie {bookie} was cancelled"))
}

fn warn(harm: String) {
    note(format_args!("warning: {harm}: {ADD_SPARE}"));
}

/// Finds out whether a bookie is running. A timeout does not tell a slow bookie from a killed one, so this waits for a while
/// until the bookie responds, or its lease expires.
pub(super) async fn liveness(
    catalog: &Catalog,
    bookie: BookieId,
    config: Option<&Path>,
) -> Result<Liveness, CommandError> {
    let deadline = Instant::now() + REGISTRATION_TIMEOUT;
    let mut has_waited = false;
    while catalog.registration(bookie).await?.is_some() {
        let client = config::connect(User::Admin, config).await?;
        // The request for the load only serves as a ping.
        let response = timeout(RESPONSE_TIMEOUT, client.bookie_load(bookie)).await;
        if matches!(response, Ok(Ok(_))) {
            return Ok(Liveness::Responding);
        }
        if Instant::now() >= deadline {
            return Ok(Liveness::Silent);
        }
        if !has_waited {
            note(format_args!("waiting: bookie {bookie} is registered, but does not respond"));
            has_waited = true;
        }
        sleep(REGISTRATION_INTERVAL).await;
    }
    Ok(Liveness::Down)
}
