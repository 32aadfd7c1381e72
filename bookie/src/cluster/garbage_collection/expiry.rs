//! Removes what deletions leave behind: their records in the metastore, and their tombstones on this bookie.
//!
//! Suppose that ledger 7 is deleted at 9:20, and all bookies pass here on the hour. At 11:00, one of them
//! [folds](inkfast_catalog::deleted_ids) the record into the deleted ids. By 12:00, each bookie has found 7 among these
//! ids, and forgotten its tombstone. The ids then do what the tombstone did:
//! * The old writer is refused, because it needs the [consent](inkfast_protocol::admission) of the metastore.
//! * Entries that come back, from a late repair or a rebuild of the index, are collected by the next comparison.
//! * A recovery of the metastore finds the deletion in the bookie's mirror.

use std::time::Duration;

use inkfast_catalog::CatalogError;
use inkfast_catalog::deleted_ids::{FoldBound, is_unambiguous};
use inkfast_catalog::roster::Roster;
use inkfast_metastore::Version;
use inkfast_protocol::{BookieId, LedgerId};
use tokio::time::{sleep, timeout};

use super::CollectedBookie;
use crate::cluster::moved_replicas::Failure;
use crate::cluster::store_timeout::in_time;
use crate::directories::numbers::{FORGOTTEN_AT, FORGOTTEN_BELOW};
use crate::directories::open_directory::OpenDirectory;

/// The time between two passes, and the least age of a record that is folded. Until then, the record tells the bookies
/// of the ledger whose entries to delete, and stops a creation that arrives late.
pub(super) const INTERVAL: Duration = Duration::from_secs(3600);
/// About how many tombstones one checkpoint removes.
const FORGOTTEN_MAX: usize = 20_000;
/// How long a directory may take for that.
const FORGET_TIMEOUT: Duration = Duration::from_secs(60);

/// A tombstone, and what the bookie knows about its ledger, which is among the deleted ids.
#[derive(Clone, Copy, Debug)]
struct Tombstone {
    ledger: LedgerId,
    /// Whether the bookie's mirror has the ledger among its deleted ids too.
    is_mirrored: bool,
    /// Whether the store's index has a ledger with a higher id.
    has_successor: bool,
}

impl Tombstone {
    /// Decides whether the deleted ids can replace the tombstone.
    ///
    /// They cannot for a ledger from before a restore, which that restore may have brought back. The highest ledger
    /// stays, so that a recovery of the metastore finds it, whichever mirror that uses, and issues no id again.
    fn is_replaceable(self, first_since_restore: Option<LedgerId>) -> bool {
        self.is_mirrored && self.has_successor && is_unambiguous(self.ledger, first_since_restore)
    }
}

/// Makes a pass every hour, for as long as the bookie runs.
pub(super) async fn run(bookie: CollectedBookie) {
    loop {
        let bound = take_bound(&bookie).await;
        sleep(INTERVAL).await;
        // If the metastore was unavailable an hour ago, the records wait for the next pass.
        if let Ok(Some(bound)) = bound
            && let Err(error) = fold_records(&bookie, bound).await
        {
            tracing::warn!(%error, "cannot fold deletion records, retrying in an hour");
        }
        for directory in bookie.directories.open_directories() {
            if let Err(error) = forget_tombstones(&bookie, directory).await {
                let dir = directory.path().display();
                tracing::warn!(%dir, %error, "cannot remove tombstones, retrying in an hour");
            }
        }
    }
}

/// Returns whether a bookie is the one that folds the records, because no running bookie has a lower id.
fn is_responsible(roster: &Roster, bookie: BookieId) -> bool {
    roster.select(|entry| entry.is_running).all(|other| bookie <= other)
}

/// Decides whether all bookies mirror the deleted ids, including those that are down.
///
/// Suppose that a bookie of 0.1.8 is down while ledger 7 is deleted, folded and forgotten. It returns with its entries of
/// 7, and mirrors everything except the deleted ids. A recovery from that mirror would lose all these ids, and list 7 again.
fn do_all_mirror_deleted_ids(roster: &Roster) -> bool {
    roster.bookies.values().all(|entry| {
        entry.registration.release.as_ref().is_some_and(|release| !release.starts_with("0.1."))
    })
}

/// Returns the bound of the records that this bookie folds in its next pass, if there are any.
async fn take_bound(bookie: &CollectedBookie) -> Result<Option<FoldBound>, CatalogError> {
    let roster = bookie.catalog.roster().await?;
    if is_responsible(&roster, bookie.id) { bookie.catalog.fold_bound().await } else { Ok(None) }
}

/// Folds the deletion records within a bound, if this bookie is still responsible for that.
async fn fold_records(bookie: &CollectedBookie, bound: FoldBound) -> Result<(), Failure> {
    let roster = bookie.catalog.roster().await?;
    if is_responsible(&roster, bookie.id) && do_all_mirror_deleted_ids(&roster) {
        // A metastore that was rolled back may have issued an id twice, and only the record names the writer.
        bookie.history.verify().await?;
        let records = bookie.catalog.fold_deletions(bound).await?;
        if records > 0 {
            tracing::info!(records, "folded deletion records");
        }
    } else if is_responsible(&roster, bookie.id) {
        tracing::warn!(
            "deletion records kept: upgrade or decommission each bookie that has not run 0.2.0 or later"
        );
    }
    Ok(())
}

/// Forgets the tombstones of a directory that the deleted ids can replace.
async fn forget_tombstones(
    bookie: &CollectedBookie,
    directory: &OpenDirectory,
) -> Result<(), Failure> {
    let store = &directory.store;
    let mut candidates = Vec::new();
    let mut after = None;
    loop {
        let (tombstones, next_after) = in_time(store.indexed_tombstones(after)).await?;
        // The candidates are from the earlier pages. An empty page is the end.
        let highest = next_after.or(after);
        if next_after.is_none() || candidates.len() >= FORGOTTEN_MAX {
            let forgetting = forget(bookie, directory, &candidates, highest);
            timeout(FORGET_TIMEOUT, forgetting).await??;
            candidates.clear();
        }
        if next_after.is_none() {
            return Ok(());
        }
        candidates.extend(bookie.catalog.deleted_ids_among(&tombstones).await?);
        after = next_after;
    }
}

/// Forgets what it may of some tombstones whose ledgers are among the deleted ids. Each comes with the version of these
/// ids. `highest` is the highest ledger that is known to be in the index.
async fn forget(
    bookie: &CollectedBookie,
    directory: &OpenDirectory,
    candidates: &[(LedgerId, Version)],
    highest: Option<LedgerId>,
) -> Result<(), Failure> {
    if candidates.is_empty() {
        return Ok(());
    }
    let history = bookie.history.verify().await?;
    let first_since_restore = LedgerId::new(history.point().first_ledger);

    let mut ledgers = Vec::new();
    let mut revision = 0;
    for &(ledger, version) in candidates {
        let is_mirrored = bookie.directories.has_mirrored(version.get());
        let tombstone = Tombstone { ledger, is_mirrored, has_successor: Some(ledger) < highest };
        if tombstone.is_replaceable(first_since_restore) && bookie.writers.forget(ledger) {
            ledgers.push(ledger);
            revision = revision.max(version.get());
        }
    }
    let Some(highest_forgotten) = ledgers.iter().max() else { return Ok(()) };
    let mut bound = highest_forgotten.get() + 1;

    // The lost value of a corrupt file may be higher than that of these ledgers, but not higher than the metastore's.
    if directory.on_disk(|disk| FORGOTTEN_BELOW.is_unreadable(&*disk)).await {
        bound = bookie.catalog.next_ledger_id().await?.get();
    }
    if directory.on_disk(|disk| FORGOTTEN_AT.is_unreadable(&*disk)).await {
        revision = history.revision;
    }

    // The bounds must be durable before any tombstone is gone.
    directory.on_disk(move |disk| FORGOTTEN_BELOW.raise(&*disk, bound)).await?;
    directory.on_disk(move |disk| FORGOTTEN_AT.raise(&*disk, revision)).await?;
    let tombstones = ledgers.len();
    directory.store.forget_tombstones(ledgers).await?;
    tracing::info!(tombstones, "removed tombstones");
    Ok(())
}
