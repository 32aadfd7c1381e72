//! Plans the catalog of a recovered metastore: the newest [`Snapshot`], rolled forward by what the bookies store.
//!
//! A recovery destroys nothing. It completes only deletions that a tombstone or a later segment proves. It revises
//! an earlier restore only if that has not asked the bookies.
//!
//! # Terms
//! - A *snapshot* is the catalog at one revision: a backup, or a bookie's mirror.
//! - A *holding* is what one bookie stores of one ledger: entries, or a tombstone.
//! - A *label* is the description of a ledger that its writer sends to the bookies. That of a segment has a *link*,
//!   which names its log, its first position and the previous segment.
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down.
//! - A rollback of the metastore can split the catalog's *history* in two. A *foreign* bookie has followed the one that
//!   is not recovered.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.
//! - An *orphan* is a ledger that the recovery puts in the namespace `lost+found`, outside any log.
//! - A *relocation* corrects a ledger's ensembles, so that they name the bookies which store its entries.
//! - A *closing* finds the end of an unclosed ledger.
//! - The *doubt* of a recovery is the set of bookies that are down, or may have lost entries.

use std::collections::BTreeMap;

use inkfast_catalog::deleted_ids::DeletedIds;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{CatalogError, Key};
use inkfast_protocol::log::Link;
use inkfast_protocol::rebuild::{Closing, End};
use inkfast_protocol::{BookieId, EntryId, ForcedEnd, LedgerId, LedgerMetadata};

use super::facts::Holdings;
use super::relocation::Relocation;
use super::report::{InForce, Report};
use super::standing::Bookies;
use super::undo::Undo;

use gaps::GapCauses;
use ledgers::NewLedgers;

mod finish;
mod gaps;
mod ledgers;
mod logs;
#[cfg(test)]
mod tests;

/// The namespace of the segments that belong to no log any more.
pub const LOST_AND_FOUND: &str = "lost+found";

/// The catalog of the new metastore.
#[derive(Default)]
pub struct Plan {
    /// The keys of the catalog, except those of the ledgers in `ledgers`.
    snapshot: Snapshot,
    /// All ledgers that this release can modify.
    ledgers: BTreeMap<LedgerId, LedgerMetadata>,
    /// For the ledgers that are not closed, the first entry of the last fragment that the snapshot has.
    unclosed: BTreeMap<LedgerId, EntryId>,
    /// The end of each unclosed ledger that is followed by another segment of its log.
    ends: BTreeMap<LedgerId, End>,
    /// The ledgers whose replicas may have moved without the snapshot knowing it.
    relocations: Vec<Relocation>,
    /// The lowest ledger id since the previous restore, if there was one.
    first_since_restore: Option<LedgerId>,
    bookies: Bookies,
    /// What the bookies store of each ledger.
    stored: BTreeMap<LedgerId, Holdings>,
    /// The deleted ledgers whose tombstones the bookies may have forgotten.
    deleted_ids: DeletedIds,
    report: Report,
    /// Whether the writers are fenced, and the operator has accepted any loss.
    may_be_written: bool,
}

/// The links that the bookies have for ledgers that the snapshot lacks, by the name of their log.
type Links = BTreeMap<String, Vec<Link>>;

impl Plan {
    /// Plans the recovered catalog: `snapshot`, a backup or mirror of the catalog, updated with what the bookies store.
    ///
    /// Suppose that the snapshot has the log `orders` with ledger 5, and that the bookies also store ledger 7, whose
    /// label names `orders`. Step 1 adds ledger 7, and step 2 makes it the log's last segment. If two of its three
    /// bookies are down, step 4 finds that they may have later entries, and step 5 gives the log a gap.
    ///
    /// The caller must then correct the ensembles of the [`relocations`](Self::relocations), and finally close the
    /// ledgers in [`closings`](Self::closings).
    pub(super) fn new(
        snapshot: Snapshot,
        undo: &Undo<'_>,
        bookies: Bookies,
        stored: BTreeMap<LedgerId, Holdings>,
    ) -> Result<Self, CatalogError> {
        let mut plan = Self {
            first_since_restore: snapshot.first_ledger_since_restore(),
            deleted_ids: DeletedIds::of(&snapshot),
            snapshot,
            bookies,
            stored,
            ..Self::default()
        };
        plan.report.changed_acls = undo.changed_acls.clone();
        plan.report_foreign_bookies();

        // 1. Decide which ledgers exist: those of the snapshot, and those that only the bookies know.
        let forked_logs = plan.forget_other_histories();
        plan.move_ledgers_out_of_snapshot();
        let NewLedgers { links, highest_unlabelled } = plan.add_new_ledgers(undo);

        // 2. Add the new segments to their logs.
        let logs = plan.relink_logs(links, undo)?;
        plan.move_orphans_to_lost_and_found(&logs);
        plan.report.logs = logs.len();

        // 3. Find the replicas that may have moved. Without a mirror, step 1 has already corrected the ensembles.
        if plan.bookies.has_mirror {
            plan.relocations = plan.find_relocations(&undo.catalogs);
        }

        // 4. Find out where records may be missing. That depends on the ledgers and the moves from the steps above.
        let causes = GapCauses {
            doubt: plan.find_doubt(),
            forked_logs,
            inexactly_undone_logs: plan.inexactly_undone_logs(undo),
            highest_unlabelled,
        };
        plan.report_doubt(&causes.doubt);

        // 5. Store the logs, each with a gap if one of these causes concerns it.
        for (name, log) in logs {
            plan.put_log(name, log, &causes)?;
        }
        Ok(plan)
    }

    /// Reports the bookies that have followed another history, after a rollback of the metastore. The choice between
    /// the two histories is contested, unless a bookie has seen that the other one is the rolled-back one.
    fn report_foreign_bookies(&mut self) {
        self.report.foreign_bookies = self.bookies.foreign_addresses();
        let has_two_histories = !self.report.foreign_bookies.is_empty();
        self.report.is_contested = has_two_histories && !self.bookies.is_original;
    }

    /// Returns the ledgers whose ensembles must be checked against the entries that the bookies store.
    pub(super) fn relocations(&self) -> &[Relocation] {
        &self.relocations
    }

    /// Records the outcome of a relocation.
    pub(super) fn set_relocated(&mut self, relocated: LedgerMetadata) {
        assert!(self.ledgers.contains_key(&relocated.ledger), "an unknown ledger was relocated");
        self.ledgers.insert(relocated.ledger, relocated);
    }

    /// Returns the unclosed ledgers, each with a `Closing`, which finds its last entry.
    pub(super) fn closings(&self) -> Vec<(LedgerId, Closing)> {
        let mut closings = Vec::new();
        for (&ledger, &last_known_fragment_start) in &self.unclosed {
            // The next segment of its log may tell where the ledger ends. Otherwise the stored entries must tell.
            let end = self.ends.get(&ledger).copied().unwrap_or(End::Open);
            let metadata = self.ledgers[&ledger].clone();
            let holdings = self.holdings(ledger);
            let closing = Closing::new(metadata, last_known_fragment_start, end, holdings);
            closings.push((ledger, closing));
        }
        closings
    }

    /// Returns what the bookies store of a ledger.
    pub(super) fn holdings(&self, ledger: LedgerId) -> &Holdings {
        static NONE: Holdings = BTreeMap::new();
        self.stored.get(&ledger).unwrap_or(&NONE)
    }

    /// Returns the bookies to ask for the entries of a ledger: those that store `entry` or a later entry.
    pub(super) fn holders(&self, ledger: LedgerId, entry: EntryId) -> Vec<BookieId> {
        let mut holders = Vec::new();
        for (&bookie, holding) in self.holdings(ledger) {
            if holding.last.is_some_and(|last| last >= entry.get()) {
                holders.push(bookie);
            }
        }
        holders
    }

    /// Records the outcome of a closing. If unsure bookies may have later entries, the end is marked as forced at
    /// the Unix time `at_ms`.
    pub(super) fn set_closed(&mut self, mut closed: LedgerMetadata, at_ms: u64) {
        assert!(self.unclosed.contains_key(&closed.ledger), "the ledger needed no closing");
        if self.report.uncertain_ledgers.contains(&closed.ledger) {
            let doubt =
                "the metastore was recovered without bookies that may have had later entries"
                    .to_owned();
            closed.forced_end = Some(Box::new(ForcedEnd { by: "restore".into(), at_ms, doubt }));
        }
        self.ledgers.insert(closed.ledger, closed);
    }

    /// Returns what the recovery has found.
    pub fn report(&self) -> Report {
        let in_force = InForce::of(&self.snapshot);
        Report { ledgers: self.ledgers.len(), in_force, ..self.report.clone() }
    }

    /// Returns a task to correct the ensembles of each ledger whose replicas may be on other bookies than its metadata
    /// says. `other_catalogs` are further copies of the catalog, which may record moves that the plan lacks.
    fn find_relocations(&self, other_catalogs: &[&Snapshot]) -> Vec<Relocation> {
        let mut relocations = Vec::new();
        for (&ledger, metadata) in &self.ledgers {
            let metadata_in_other_catalogs =
                other_catalogs.iter().filter_map(|catalog| read_ledger(catalog, ledger)).collect();
            let end = self.end_of_entries(metadata);
            let holdings = self.holdings(ledger);
            if let Some(relocation) = Relocation::if_needed(
                metadata,
                metadata_in_other_catalogs,
                end,
                holdings,
                &self.bookies,
            ) {
                relocations.push(relocation);
            }
        }
        relocations
    }

    /// Returns the id after the last entry of a ledger. If its end is not known yet, the last stored entry counts.
    fn end_of_entries(&self, metadata: &LedgerMetadata) -> EntryId {
        // Only a closed ledger has a count. Ids start at 0, so with 5 entries the id after the last one is 5.
        if let Some(count) = metadata.entry_count() {
            return EntryId::new(count);
        }
        // The next segment of its log may tell where an unclosed ledger ends.
        if let Some(End::Exactly(count)) = self.ends.get(&metadata.ledger) {
            return EntryId::new(*count);
        }

        let holdings = self.holdings(metadata.ledger);
        let last_stored = holdings.values().filter_map(|holding| holding.last).max();
        EntryId::after(last_stored.map(EntryId::new))
    }

    /// Returns whether the snapshot has a key.
    fn has(&self, key: Key) -> bool {
        self.snapshot.get(&key).is_some()
    }
}

/// Returns the metadata of a ledger, if the catalog has it and it can be decoded.
fn read_ledger(catalog: &Snapshot, ledger: LedgerId) -> Option<LedgerMetadata> {
    let value = catalog.get(&Key::Ledger(ledger))?;
    LedgerMetadata::decode(value).ok()
}
