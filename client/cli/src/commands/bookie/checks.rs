//! The checks before a bookie is made read-only or drained.
//!
//! A check fails at a terminal, and only warns otherwise, because scripts for release 0.1.1 cannot pass `--force`. The
//! exceptions are the rules that those scripts do not know.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use inkfast::BookieId;
use inkfast_catalog::Catalog;
use inkfast_catalog::roster::RosterEntry;
use inkfast_control::roster::RosterWatch;
use inkfast_control::withdrawal::Withdrawal;
use tokio::time::timeout;

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::note;

/// A registered bookie that takes longer to respond counts as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a drain waits for a change of the roster, before it checks again whether its ledgers were deleted.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const ADVICE: &str = "start another bookie with the same rack and group";

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Force {
    /// Proceeds even if logs could not be created or taken over without the bookie, or if a drain would violate the
    /// placement rule of a ledger. If standard input is not a terminal, the command proceeds anyway, with a warning,
    /// unless a drain would violate --survive-rack-loss or --group
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Fails if there is a harm, unless the command is forced.
    fn refuse(self, harm: Option<&str>) -> Result<(), CommandError> {
        match harm.filter(|_| !self.force) {
            Some(harm) => {
                Err(CommandError::Failed(format!("{harm}: {ADVICE} first, or pass --force")))
            }
            None => Ok(()),
        }
    }
}

/// Checks that logs can be created and taken over without the bookie. A bookie that is down only gets a warning.
pub(super) async fn check_read_only(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    let Withdrawal { blocked, .. } =
        Withdrawal::assess(catalog, &*catalog.roster().await?, bookie).await?;
    let Some(blocked) = blocked.filter(|_| !force.force) else { return Ok(()) };
    if io::stdin().is_terminal() && is_up(catalog, bookie, config).await? {
        force.refuse(Some(&blocked))?;
    }
    warn(blocked);
    Ok(())
}

/// Checks the takeovers like [`check_read_only`], and the placement of the bookie's ledgers.
///
/// New segments keep a place for a bookie that is down, but not for one that is drained. So if takeovers need such a
/// bookie, this waits until its replicas have a target: until then, the drain could only do harm. The wish
/// is stored meanwhile, so that the ledgers move even if the command is interrupted.
pub(super) async fn check_drain(
    catalog: &Catalog,
    bookie: BookieId,
    force: Force,
    config: Option<&Path>,
) -> Result<(), CommandError> {
    let mut watch = RosterWatch::start(catalog);
    let mut is_waiting = false;
    loop {
        let roster = watch.current().await?;
        if !is_waiting && roster.select(RosterEntry::is_writable).all(|other| other == bookie) {
            return Err(CommandError::Failed(
                "no other bookie is writable: start one first".to_owned(),
            ));
        }
        if roster.bookies.get(&bookie).is_some_and(|entry| entry.is_drained) {
            return Ok(());
        }
        let found = Withdrawal::assess(catalog, &roster, bookie).await?;
        let is_up = found.blocked.is_some() && is_up(catalog, bookie, config).await?;
        let is_terminal = io::stdin().is_terminal();
        force.refuse(
            found
                .blocked
                .as_deref()
                .filter(|_| found.is_needed_for_its_rack || is_up && is_terminal),
        )?;
        force.refuse(
            found
                .misplaced
                .as_deref()
                .filter(|_| found.violates_strict_rule || found.violates_rule && is_terminal),
        )?;
        // If the bookie returns during the wait, the command has refused above, or keeps waiting.
        if found.blocked.is_none() || is_up && !is_waiting || !found.has_no_target {
            found.blocked.into_iter().chain(found.misplaced).for_each(warn);
            return Ok(());
        }
        if !is_up && !roster.bookies.get(&bookie).is_some_and(|entry| entry.awaits_drain) {
            catalog.await_drain(bookie).await?;
        }
        if !std::mem::replace(&mut is_waiting, true) {
            note(format_args!(
                "waiting: bookie {bookie} is down, and its ledgers have no bookie to move to: {ADVICE}; the drain \
                 begins only then, so that logs can be taken over meanwhile; if you interrupt this command, the ledgers \
                 still move then, unless the bookie has returned"
            ));
        }
        drop(timeout(RECHECK_INTERVAL, watch.next()).await);
    }
}

fn warn(harm: String) {
    note(format_args!("warning: {harm}: {ADVICE}"));
}

/// Returns whether a bookie is registered and responds. A killed bookie stays registered until its lease expires.
pub(super) async fn is_up(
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
