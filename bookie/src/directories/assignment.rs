//! Decides which directory stores a ledger.
//!
//! A ledger belongs to the directory that has its records; the assignment is not stored separately.
//! For a ledger without records, a directory is chosen, and the choice is kept in memory as long as
//! a request may write the first record. Concurrent requests therefore use the same directory.
//!
//! No ledger may have records in two directories, because one could miss a fence in the other. So a
//! directory is chosen only if no other can have the ledger. This is uncertain in two cases:
//! * A directory is unavailable or unresponsive. New ledgers are then refused.
//! * The index of a store has an omission. An old ledger then goes to that store, which applies its own
//!   rules, and is refused if there are two such stores.
//!
//! Rolled-back directories have lost records permanently. A ledger that is found nowhere else goes
//! to one of them, which does not report its entries as absent.
//!
//! A failed store still serves its own ledgers, and new ones go to the other stores.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_protocol::{LedgerId, Refusal};
use tokio::sync::OnceCell;

use super::open_directory::OpenDirectory;
use crate::store::Presence;

/// Directories whose free space differs by less than this part of the largest capacity get new
/// ledgers by turns.
const SPACE_PARTS: u64 = 64;

/// The number of a ledger's directory, once it is found or chosen.
pub(super) type Assignment = OnceCell<usize>;

/// The assignments that requests hold.
#[derive(Default)]
pub(super) struct Assignments {
    held: BTreeMap<LedgerId, Weak<Assignment>>,
    /// Once `held` has this many assignments, the next insertion first removes the unused ones.
    prune_at: usize,
}

impl Assignments {
    /// Returns the assignment of a ledger if a request holds it.
    pub(super) fn get(&self, ledger: LedgerId) -> Option<Arc<Assignment>> {
        self.held.get(&ledger).and_then(Weak::upgrade)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Returns the cell for the number of a ledger's directory, which is empty until a request fills it. All requests
    /// get the same cell for as long as one of them holds it.
    pub(super) fn hold(&mut self, ledger: LedgerId) -> Arc<Assignment> {
        if let Some(assignment) = self.get(ledger) {
            return assignment;
        }

        // Requests drop their assignments without notice. The limit doubles, so that pruning costs
        // little per assignment.
        if self.held.len() >= self.prune_at {
            self.held.retain(|_, assignment| assignment.strong_count() > 0);
            self.prune_at = self.held.len() * 2 + 1;
        }

        let assignment = Arc::default();
        self.held.insert(ledger, Arc::downgrade(&assignment));
        assignment
    }
}

/// Finds the directory that has records of a ledger, or else a directory whose index may lack them.
/// Returns none if no directory has any.
///
/// Refuses the ledger if several directories may have it.
///
/// `has_unavailable` says whether the bookie has further directories, which could not be opened.
pub(super) async fn find_ledger(
    directories: &[OpenDirectory],
    ledger: LedgerId,
    has_unavailable: bool,
) -> Result<Option<usize>, Refusal> {
    let lookups = directories
        .iter()
        .enumerate()
        .map(|(number, directory)| async move { (number, directory.presence(ledger).await) });
    let mut responses: FuturesUnordered<_> = lookups.collect();
    let mut last_refusal = None;
    let mut with_omission = Vec::new();
    let mut rolled_back = Vec::new();
    while let Some((number, presence)) = responses.next().await {
        match presence {
            // The other answers do not matter: a ledger is in one directory only.
            Ok(Presence::Present) => return Ok(Some(number)),
            Ok(Presence::Unknown) => with_omission.push(number),
            Ok(Presence::Lost) => rolled_back.push(number),
            Ok(Presence::Absent) => {}
            Err(refusal) => last_refusal = Some(refusal),
        }
    }
    // A directory that could not respond may have the ledger.
    if let Some(refusal) = last_refusal {
        return Err(refusal);
    }

    match with_omission.as_slice() {
        // The ledger may be in the unavailable directory, so we must not pick one that may have lost it.
        [] if has_unavailable => Ok(None),
        // If several directories may have lost the ledger, we take the lowest, so that every lookup gets the same one.
        [] => Ok(rolled_back.into_iter().min()),
        [only] if !has_unavailable => Ok(Some(*only)),
        _ => {
            let why = "the ledger may be in any of several directories with incomplete indexes; \
                       wait until they are rebuilt, or read from other bookies";
            Err(Refusal::Unknown(why.to_owned()))
        }
    }
}

/// Chooses the directory for a new ledger: the writable one with the most free space.
pub(super) fn choose(directories: &[OpenDirectory]) -> usize {
    let spaces: Vec<_> = directories.iter().map(|directory| directory.gauge.space()).collect();
    let largest_capacity =
        spaces.iter().map(|space| space.capacity_bytes).max().unwrap_or_default();
    // Free space is compared in coarse parts, so that similar directories tie and take turns: with 640 GB, a part is 10
    // GB, and 101 GB tie with 109 GB. The `max` avoids a division by zero before the first measurement.
    let part_bytes = (largest_capacity / SPACE_PARTS).max(1);

    // The lowest rank wins. Each criterion only breaks the ties of those before it.
    let rank = |number: &usize| {
        let directory = &directories[*number];
        let free_parts = spaces[*number].free_bytes / part_bytes;
        let has_failed = *directory.store.read_only().borrow();
        let new_ledgers = directory.new_ledgers();
        (has_failed, directory.gauge.level(), Reverse(free_parts), new_ledgers)
    };
    (0..directories.len()).min_by_key(rank).unwrap_or_default()
}
