//! Deletes the records of deleted ledgers, and refuses late adds.
//!
//! A ledger is collected only if, at a single revision, the metastore has a deletion record for it
//! and does not list it. Either alone proves nothing: a metastore that was restored from a backup
//! has forgotten ledgers, and a record may have been written by mistake. The metastore must also have the
//! bookie's [history](crate::cluster::history), and the entries must be those of the record's writer. A record that was
//! [folded](inkfast_catalog::deleted_ids) names no writer, and so counts only for a ledger since the last restore.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use inkfast_catalog::deleted_ids::is_unambiguous;
use inkfast_catalog::deletions::DeletedLedger;
use inkfast_metastore::Version;
use inkfast_protocol::{LedgerId, LedgerIdentity, Refusal};
use tokio::time::timeout;

use super::{BATCH_LEDGERS, Collector};
use crate::cluster::moved_replicas::Failure;
use crate::cluster::store_timeout::in_time;
use crate::directories::LedgerDirectories;
use crate::store::{Presence, Store};

/// How long a deletion waits for the mirror of the catalog. After an outage, all bookies scan the catalog at once.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

impl Collector {
    /// Deletes what this bookie has of those of some ledgers that were deleted. Returns the ledgers that have a deletion
    /// record.
    pub(super) async fn collect_deleted(
        &mut self,
        ledgers: &[LedgerId],
    ) -> Result<BTreeSet<LedgerId>, Failure> {
        let mut recorded = BTreeSet::new();
        let mut due = Vec::new();
        for batch in ledgers.chunks(BATCH_LEDGERS) {
            let deleted = self.bookie.catalog.deletions_among(batch).await?;
            recorded.extend(deleted.iter().map(|deleted| deleted.ledger));
            due.extend(self.due(deleted).await);
        }

        // One wait covers all batches, so a mirror that hangs costs only one timeout.
        if let Some(version) = due.iter().map(|deleted| deleted.version).max() {
            self.wait_for_mirror(version).await;
        }
        for batch in due.chunks(BATCH_LEDGERS) {
            let mut confirmed = self.bookie.catalog.confirm_deletions(batch).await?;
            let history = self.bookie.history.verify().await?;
            let first_since_restore = LedgerId::new(history.point().first_ledger);
            for DeletedLedger { ledger, record, .. } in batch {
                if record.is_none() && !is_unambiguous(*ledger, first_since_restore) {
                    confirmed.retain(|other| other != ledger);
                }
            }
            self.delete(confirmed).await;
        }
        Ok(recorded)
    }

    /// Waits until the mirror of the catalog has a deletion, because a tombstone alone does not tell a restore
    /// whether a log was trimmed or deleted. A mirror that fails ends the wait, and the timeout ends the wait for one
    /// that hangs, so that a full disk is still freed.
    async fn wait_for_mirror(&self, version: Version) {
        let _ =
            timeout(MIRROR_TIMEOUT, self.bookie.directories.until_mirrored(version.get())).await;
    }

    /// Returns the deletions that this bookie has not carried out: it has live records of the
    /// ledger, or would still accept adds to it.
    async fn due(&mut self, mut deleted: Vec<DeletedLedger>) -> Vec<DeletedLedger> {
        let ledgers: Vec<LedgerId> = deleted.iter().map(|deleted| deleted.ledger).collect();
        let mut due = BTreeSet::new();
        // These ids may belong to another ledger in at least one store.
        let mut ambiguous = BTreeSet::new();
        for state in &mut self.stores {
            let live = BTreeSet::from_iter(state.live_ledgers(&ledgers).await);
            let live_deletions = deleted.iter().filter(|deletion| live.contains(&deletion.ledger));
            let comparisons = live_deletions.map(|deletion| is_same(&state.store, deletion));
            for (ledger, is_same) in join_all(comparisons).await {
                if state.unless_failed(is_same) == Some(true) {
                    due.insert(ledger);
                } else {
                    ambiguous.insert(ledger);
                }
            }
        }

        // A bookie of the ledger that has no record of it needs a tombstone, which refuses late adds.
        let mut has_failed = self.stores.iter().any(|state| state.has_failed);
        for DeletedLedger { ledger, record, .. } in &deleted {
            // A folded record no longer tells which bookies the ledger had.
            let may_be_named =
                record.as_ref().is_none_or(|it| it.bookies.contains(&self.bookie.id));
            let expects_adds = may_be_named || self.bookie.writers.is_connected(*ledger);
            if due.contains(ledger) || !expects_adds {
                continue;
            }
            // Each further question would wait for the same store.
            if !has_failed {
                match is_absent(&self.bookie.directories, *ledger).await {
                    Ok(true) => {
                        due.insert(*ledger);
                    }
                    Ok(false) => {}
                    Err(_) => has_failed = true,
                }
            }
            if has_failed {
                self.do_without_tombstone(*ledger);
            }
        }
        deleted.retain(|deleted| {
            due.contains(&deleted.ledger) && !ambiguous.contains(&deleted.ledger)
        });
        deleted
    }

    /// Deletes ledgers from each store that has them, and writes tombstones for those that no store has.
    async fn delete(&mut self, ledgers: Vec<LedgerId>) {
        let mut unknown = BTreeSet::from_iter(ledgers.iter().copied());
        for state in &mut self.stores {
            let live = state.live_ledgers(&ledgers).await;
            if live.is_empty() {
                continue;
            }
            for ledger in &live {
                unknown.remove(ledger);
            }
            state.has_unindexed_deletions = true;
            let deletions = try_join_all(live.iter().map(|ledger| state.store.delete(*ledger)));
            let deleted = in_time(deletions).await;
            if state.unless_failed(deleted).is_some() {
                tracing::info!(ledgers = live.len(), "garbage-collected deleted ledgers");
            }
        }

        let mut has_failed = false;
        for ledger in unknown {
            // Each further tombstone would wait for the same store.
            if !has_failed && let Err(refusal) = in_time(self.refuse_late_adds(ledger)).await {
                tracing::debug!(%ledger, %refusal, "cannot write a tombstone");
                has_failed = true;
            }
            if has_failed {
                self.do_without_tombstone(ledger);
            }
        }
    }

    /// Lets the admission refuse the writer of a deleted ledger that gets no tombstone. If that writer is connected
    /// already, the next round tries the tombstone again.
    fn do_without_tombstone(&mut self, ledger: LedgerId) {
        if !self.bookie.writers.forget(ledger) {
            self.departed.insert(ledger);
        }
    }

    /// Writes the tombstone of a deleted ledger that the bookie has no record of.
    async fn refuse_late_adds(&self, ledger: LedgerId) -> Result<(), Refusal> {
        let store = self.bookie.directories.assign_by_id(ledger).await?;
        if store.presence(ledger).await? != Presence::Absent {
            return Ok(());
        }
        store.delete(ledger).await
    }
}

/// Returns whether the bookie certainly has no record of a ledger, not even its tombstone. While a store is uncertain
/// about that, it refuses the writer of the ledger anyway.
async fn is_absent(directories: &LedgerDirectories, ledger: LedgerId) -> Result<bool, Refusal> {
    let presence = async { directories.find_by_id(ledger).await?.presence(ledger).await };
    Ok(in_time(presence).await? == Presence::Absent)
}

/// Returns whether a store's records belong to the deleted ledger, as far as the deletion record tells, and not to
/// another one with the same id.
async fn is_same(store: &Store, deleted: &DeletedLedger) -> (LedgerId, Result<bool, Refusal>) {
    let Some(record) = &deleted.record else { return (deleted.ledger, Ok(true)) };
    let ledger = LedgerIdentity { id: deleted.ledger, creation: record.writer };
    let is_same = match in_time(store.verify(ledger)).await {
        Ok(()) => Ok(true),
        Err(Refusal::OtherWriter) => Ok(false),
        Err(refusal) => Err(refusal),
    };
    (deleted.ledger, is_same)
}
