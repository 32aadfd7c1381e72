//! The second step of a recovery: decides from the facts alone.
//!
//! # Terms
//! - A *snapshot* is the catalog at one revision: a backup, or a bookie's mirror.
//! - An *inventory* is what all responding bookies store of each ledger: their *holdings*.
//! - A bookie's *survey* is what it has reported about its state.
//! - The *first number* is the lowest ledger id and revision that the new metastore may issue. Fencing all ledgers
//!   below it stops every earlier writer.
//! - A *complete* bookie still has every entry that it has acknowledged.
//! - A rollback of the metastore can split the catalog's *history* in two. A *foreign* bookie has followed the one that
//!   is not recovered.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.
//! - A mirror is *set aside* if its bookie has kept it when an older backup was restored.

use std::collections::BTreeSet;

use inkfast::Error;
use inkfast_catalog::deleted_ids::DeletedIds;
use inkfast_catalog::{Key, Kind};
use inkfast_metastore::state::LEAP;
use inkfast_protocol::{BookieId, LedgerId};

use super::facts::{ClusterInventory, Facts, Need};
use super::plan::Plan;
use super::sources::Sources;
use super::standing::Bookies;
use super::undo::Undo;
use super::{Prepared, Recovery, Request};

/// What a recovery does next.
pub(super) enum Step {
    /// Fetch another fact, and decide again.
    Gather(Need),
    /// The decision is final. The plan of a dry run, or one with an unaccepted risk of loss, serves only as a report.
    Done(Recovery),
}

/// Returns the next step, or a refusal. The caller repeats the call with each fact that a step has asked for.
///
/// A plan that [risks a loss](super::Report::risks_loss) is returned for its report, and cannot be written unless the
/// operator accepts that.
///
/// `inventory` has the ledgers that each bookie stores. It is `None` unless the previous step has asked for it.
pub(super) fn decide(
    request: &Request,
    facts: &Facts,
    inventory: Option<ClusterInventory>,
) -> Result<Step, Error> {
    // 1. Reach the bookies, and choose the catalog to start from.
    let sources = match Sources::choose(request, facts) {
        Ok(sources) => sources,
        Err(need) => return Ok(Step::Gather(need)),
    };
    if facts.responses.is_empty() {
        return decide_without_bookies(request, facts).map(Step::Done);
    }
    if inventory.as_ref().is_some_and(|inventory| inventory.bookies().count() == 0) {
        return Err(Error::NotEnoughBookies(format!(
            "all bookies have failed while they listed their ledgers ({}): repeat the command",
            describe_failures(facts)
        )));
    }
    if !request.is_dry_run {
        check_no_metastore_runs(facts)?;
    }

    // 2. Choose the lowest ledger id and revision that the new metastore may issue.
    let proposed_first_number =
        raise_above(request.first_number, highest_number_seen(&sources, facts))?;

    // 3. Ask the bookies what they store. Once they have responded, plan the new catalog.
    match inventory {
        None => Ok(ask_for_first_inventory(request, &sources, facts, proposed_first_number)),
        Some(inventory) => {
            decide_from_inventory(request, &sources, facts, inventory, proposed_first_number)
        }
    }
}

/// Returns the step that makes the bookies list their ledgers for the first time. The step may also fence all ledgers
/// below `proposed_first_number`, the lowest id that the new metastore is to issue.
fn ask_for_first_inventory(
    request: &Request,
    sources: &Sources<'_>,
    facts: &Facts,
    proposed_first_number: u64,
) -> Step {
    let bookies = participants(sources, facts);
    let should_fence = should_fence_at_once(request, sources, facts, &bookies);
    let fence_below = if should_fence { Some(proposed_first_number) } else { None };
    Step::Gather(Need::Inventory { bookies, fence_below })
}

/// Plans the new catalog from `inventory`, the ledgers that each bookie stores. If the plan is to be written, but a
/// writer was not fenced before the inventory, asks the bookies to fence and list again: that writer may have confirmed
/// more entries.
///
/// The *first number* is the lowest id that the new metastore may issue. All ledgers below it must be fenced.
///
/// For example, the bookies have fenced the ledgers below 1000, and then list ledger 1200. We raise the first number
/// above 1200, and have them fence and list again. If that reveals no higher ledger, the next call returns the plan.
fn decide_from_inventory(
    request: &Request,
    sources: &Sources<'_>,
    facts: &Facts,
    inventory: ClusterInventory,
    proposed_first_number: u64,
) -> Result<Step, Error> {
    let existing_fence = inventory.fenced_below;
    if request.is_dry_run {
        assert!(existing_fence.is_none(), "a dry run has fenced the writers");
    }
    let plan = make_plan(request, sources, facts, inventory)?;

    // An existing fence is at the first number that the previous step has chosen.
    let first_number_so_far = existing_fence.unwrap_or(proposed_first_number);
    let first_number = raise_above(first_number_so_far, plan.highest_ledger())?;

    let needed_fence = Some(first_number);
    let are_all_writers_fenced = existing_fence == needed_fence;
    if plan.may_proceed(request) && !are_all_writers_fenced {
        let bookies = participants(sources, facts);
        return Ok(Step::Gather(Need::Inventory { bookies, fence_below: needed_fence }));
    }

    Ok(Step::Done(Recovery::WithBookies(Box::new(Prepared {
        plan,
        first_number,
        mirror: sources.mirror_bookie.map(|bookie| bookie.address.clone()),
        source_revision: sources.catalog.revision,
        has_foreign_source: has_foreign_source(request, sources),
        failures: facts.failures.clone(),
    }))))
}

/// Decides a recovery in which no bookie has responded. Silence does not show that the bookies are lost, and only they
/// know what has happened since the backup. So the backup is restored alone only if the operator accepts a loss.
fn decide_without_bookies(request: &Request, facts: &Facts) -> Result<Recovery, Error> {
    if facts.was_refused {
        return Err(Error::Invalid(format!(
            "no bookie has answered, but some may be running ({}): check the certificates, or stop the bookies that \
             have replaced lost ones at these addresses",
            describe_failures(facts)
        )));
    }
    let has_backup = request.backup.revision > 0;
    if has_backup && request.accepts_loss {
        let failures = facts.failures.clone();
        return Ok(Recovery::BackupAlone { revision: request.backup.revision, failures });
    }

    // With neither a response nor a failure, no bookie was asked.
    let problem = if facts.failures.is_empty() {
        "no source has the address of a bookie: pass --bookies".to_owned()
    } else {
        format!("no bookie responds ({}): start them", describe_failures(facts))
    };
    Err(Error::NotEnoughBookies(format!(
        "{problem}; if all bookies are lost, only `inkfast archive restore --all` can bring logs back, into a new \
         cluster; to get just the metadata of a backup, pass that backup and --accept-loss"
    )))
}

fn describe_failures(facts: &Facts) -> String {
    let failures: Vec<_> =
        facts.failures.iter().map(|(address, error)| format!("{address}: {error}")).collect();
    failures.join("; ")
}

/// Refuses a recovery while any bookie still reaches a metastore.
fn check_no_metastore_runs(facts: &Facts) -> Result<(), Error> {
    for response in facts.responses.values() {
        if response.survey.has_metastore {
            return Err(Error::Invalid(format!(
                "bookie {} still reaches a metastore: stop all its members first, or pass --dry-run",
                response.peer.address
            )));
        }
    }
    Ok(())
}

/// Returns the responding bookies that are to list their ledgers. A decommissioned bookie takes part only if it may
/// have records from before a restore that is undone.
fn participants(sources: &Sources<'_>, facts: &Facts) -> BTreeSet<BookieId> {
    let mut participants = BTreeSet::new();
    for &bookie in facts.responses.keys() {
        let is_in_service = !sources.catalog.is_decommissioned(bookie);
        if is_in_service || sources.may_have_run_before_restore(bookie) {
            participants.insert(bookie);
        }
    }
    participants
}

/// Returns whether the first inventory should already fence the writers, which saves a second inventory. A recovery that
/// ends in a refusal should not have fenced any writer, so this is true only if no refusal is expected.
fn should_fence_at_once(
    request: &Request,
    sources: &Sources<'_>,
    facts: &Facts,
    participants: &BTreeSet<BookieId>,
) -> bool {
    if request.is_dry_run {
        return false;
    }
    // The checks below predict a refusal because of a possible loss, which cannot occur if a loss is accepted.
    if request.accepts_loss {
        return true;
    }

    // A failed bookie can lead to a refusal. So can any undo, because it may also need decommissioned bookies.
    let is_undo = !sources.mirrors_before_restores.is_empty();
    let has_bookie_failed = !facts.failures.is_empty();
    if is_undo || has_bookie_failed {
        return false;
    }

    // A bookie that may have lost entries can lead to a refusal too.
    participants.iter().all(|bookie| {
        let response = &facts.responses[bookie];
        response.survey.is_complete && !response.has_truncated_journal(sources.catalog)
    })
}

/// Plans the new catalog from the chosen sources and from what the bookies store.
fn make_plan(
    request: &Request,
    sources: &Sources<'_>,
    facts: &Facts,
    mut inventory: ClusterInventory,
) -> Result<Plan, Error> {
    // Start from the backup, because only it has the keys outside the catalog, which programs have written to the
    // metastore directly. `update` replaces only the keys of the catalog.
    let mut snapshot = request.backup.clone();
    snapshot.update(sources.catalog.clone());

    ignore_foreign_tombstones(&mut inventory, sources);
    // The deleted ids stand in for the tombstones that the bookies have forgotten. A restore from a backup alone has lost
    // those since the backup.
    inventory.deleted_ids = DeletedIds::of(&snapshot);
    for mirror in &sources.mirrors_before_restores {
        inventory.deleted_ids.add_snapshot(mirror);
    }
    inventory.deleted_ids.write(&mut snapshot);

    let undo = Undo::apply(&mut snapshot, sources, facts, &inventory);
    let bookies = Bookies::classify(&snapshot, sources, &undo, facts, &inventory);
    Ok(Plan::new(snapshot, &undo, bookies, inventory.ledgers)?)
}

/// Removes the tombstones of foreign bookies from the inventory. A rollback of the metastore can split the catalog's
/// history in two, and a bookie is *foreign* if it has followed the history that we do not recover.
///
/// Suppose that a foreign bookie has deleted ledger 7, which the recovered catalog still has. The deletion does not
/// count. Instead, the bookie is marked as incomplete, because it has lost a replica. It may also have forgotten the
/// tombstone since, if ledger 7 is among the deleted ids of its history.
fn ignore_foreign_tombstones(inventory: &mut ClusterInventory, sources: &Sources<'_>) {
    for (key, _) in sources.catalog.of_kind(Kind::Ledger) {
        if let Key::Ledger(ledger) = key
            && sources.deleted_by_foreign.contains(ledger)
        {
            let holdings = inventory.ledgers.get(&ledger);
            for (bookie, is_complete) in &mut inventory.is_complete {
                let has_holding = holdings.is_some_and(|holdings| holdings.contains_key(bookie));
                if sources.foreign.contains(bookie) && !has_holding {
                    *is_complete = false;
                }
            }
        }
    }

    for &bookie in &sources.foreign {
        for (&ledger, holdings) in &mut inventory.ledgers {
            let has_tombstone = holdings.get(&bookie).is_some_and(|holding| holding.deleted);
            if !has_tombstone {
                continue;
            }

            holdings.remove(&bookie);
            let still_exists = sources.catalog.get(&Key::Ledger(ledger)).is_some();
            if still_exists {
                inventory.is_complete.insert(bookie, false);
            }
        }
    }
}

/// Returns whether the operator has passed a source with changes that are not part of the recovered history.
fn has_foreign_source(request: &Request, sources: &Sources<'_>) -> bool {
    let history = sources.catalog.history();
    let is_backup_foreign = !history.includes(request.backup.history().point());
    is_backup_foreign || request.summaries.iter().any(|summary| !history.includes(summary.point))
}

/// Returns the highest revision or generation that the chosen catalog or any responding bookie has seen.
fn highest_number_seen(sources: &Sources<'_>, facts: &Facts) -> u64 {
    let mut highest = sources.catalog.revision;
    for response in facts.responses.values() {
        highest = highest.max(response.survey.generation);
        highest = highest.max(response.survey.mirror_revision);
    }
    highest
}

/// Returns `proposed` if it is above `issued`, a number that the old metastore has used. Otherwise returns a number
/// well above `issued`. Fails if the result is too large for a ledger id.
fn raise_above(proposed: u64, issued: u64) -> Result<u64, Error> {
    let raised = if proposed > issued { proposed } else { issued.saturating_add(LEAP) };
    if LedgerId::new(raised).is_none() {
        return Err(Error::Invalid(format!(
            "a bookie has seen the id {issued}, and no higher one is left"
        )));
    }
    Ok(raised)
}
