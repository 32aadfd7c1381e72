//! Decides which logs may have confirmed records after the end that the recovery has found. Such a log gets a gap, so
//! that no position is used twice.
//!
//! # Terms
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down. The
//!   *doubt* is the set of these bookies.
//! - An *unknown* bookie is an unsure one of which we have only an address.
//! - A writer's *rule* is its quorums, and its constraints on racks and groups.
//! - A *label* is the description of a ledger that its writer sends to the bookies.
//! - A *forked* log has a segment in another history of the catalog, which a rollback of the metastore can cause.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.
//! - An *orphan* is a ledger that the recovery puts in the namespace `lost+found`, outside any log.

use std::collections::BTreeSet;

use inkfast::placement::Rule;
use inkfast_catalog::settings::StoredOptions;
use inkfast_catalog::{CatalogError, Key};
use inkfast_protocol::log::{LogMetadata, RestoreCause};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use super::Plan;
use crate::metastore_recovery::doubt::{Doubt, Presence};
use crate::metastore_recovery::facts::is_older;
use crate::metastore_recovery::undo::Undo;

/// The findings that can make the end of a log uncertain.
pub(super) struct GapCauses {
    /// The bookies that may have entries which they have not reported.
    pub(super) doubt: Doubt,
    /// The names of the logs that have a segment in another history.
    pub(super) forked_logs: BTreeSet<String>,
    /// The ids of the logs of which an undo may not have found all records.
    pub(super) inexactly_undone_logs: BTreeSet<LedgerId>,
    /// The highest id of the new ledgers without a label.
    pub(super) highest_unlabelled: Option<LedgerId>,
}

impl Plan {
    /// Returns the ledgers that may have had a writer until now: they are not closed, and no segment follows them.
    fn open_ledgers(&self) -> impl Iterator<Item = &LedgerMetadata> {
        let open = self.unclosed.keys().filter(|ledger| !self.ends.contains_key(ledger));
        open.map(|ledger| &self.ledgers[ledger])
    }

    /// Finds the unsure bookies, which may have entries that they have not reported.
    pub(super) fn find_doubt(&self) -> Doubt {
        let in_any_ledger = self.ledgers.values().flat_map(LedgerMetadata::bookies).collect();
        let in_open_ledger = self.bookies_of_open_ledgers();
        self.bookies.doubt(&self.snapshot, &in_any_ledger, &in_open_ledger)
    }

    /// Returns the bookies in the last ensembles of open ledgers. The recovery needs them to find the last entries.
    fn bookies_of_open_ledgers(&self) -> BTreeSet<BookieId> {
        let orphans = BTreeSet::from_iter(&self.report.orphans);
        let mut in_open_ledger = BTreeSet::new();
        for metadata in self.open_ledgers() {
            let is_in_lost_and_found = orphans.contains(&metadata.ledger);
            for &bookie in &metadata.last_fragment().ensemble {
                // A decommissioned bookie will never respond, so the ledger's last entries may be missed. A log needs
                // a gap for that, but a ledger in lost+found is in no log.
                if is_in_lost_and_found && self.snapshot.is_decommissioned(bookie) {
                    continue;
                }
                in_open_ledger.insert(bookie);
            }
        }
        in_open_ledger
    }

    /// Reports the *unsure* bookies in `doubt`, which may have entries that they have not reported. Also reports the
    /// ledgers whose last entries may be only on these bookies.
    pub(super) fn report_doubt(&mut self, doubt: &Doubt) {
        for (&id, bookie) in &doubt.bookies {
            let was_in_use = bookie.presence == Presence::Registered || bookie.has_ledgers;
            if was_in_use {
                self.report.unsure_bookies.insert(id, self.snapshot.address_of(id));
            }
        }
        self.report.unsure_count = self.report.unsure_bookies.len() + doubt.unknown_count;
        self.report.uncertain_ledgers = self.uncertain_ledgers(doubt);
    }

    /// Returns the open ledgers whose last confirmed entries may be only on unsure bookies.
    fn uncertain_ledgers(&self, doubt: &Doubt) -> BTreeSet<LedgerId> {
        let mut uncertain = BTreeSet::new();
        for metadata in self.open_ledgers() {
            if doubt.may_hide(Rule::of(metadata), &metadata.last_fragment().ensemble) {
                uncertain.insert(metadata.ledger);
            }
        }
        uncertain
    }

    /// Returns the ids of the logs that may still lack records after an earlier restore is undone. A log is certainly
    /// complete only if a mirror has it, and no bookie, disk or location of a replica has changed since that restore.
    pub(super) fn inexactly_undone_logs(&self, undo: &Undo<'_>) -> BTreeSet<LedgerId> {
        let has_replica_moved = self.relocations.iter().any(|relocation| relocation.has_moved);
        let is_cluster_unchanged = undo.has_same_bookies
            && undo.bookies_with_changed_disks.is_empty()
            && !has_replica_moved;

        let mut inexact = BTreeSet::new();
        for (&id, log) in &undo.logs {
            let is_exact = log.is_mirrored && is_cluster_unchanged;
            if !is_exact {
                inexact.insert(id);
            }
        }
        inexact
    }

    /// Stores a log in the planned catalog. If its last records may be missing, sets `log.restored`, which makes its
    /// next writer leave a gap.
    ///
    /// An *unsure* bookie may have entries that it has not reported, for example because it is down.
    pub(super) fn put_log(
        &mut self,
        name: String,
        mut log: LogMetadata,
        causes: &GapCauses,
    ) -> Result<(), CatalogError> {
        let depends_on_unsure_bookies = self.may_continue_on_unsure_bookies(&log, &causes.doubt);
        if depends_on_unsure_bookies && !log.deleting {
            self.report.uncertain_logs.push(name.clone());
        }

        let is_end_uncertain =
            depends_on_unsure_bookies || self.may_continue_elsewhere(&name, &log, causes);
        log.restored = cause_of_gap(log.restored, is_end_uncertain);

        let lacks_last_segment = !self.ledgers.contains_key(&log.last().ledger);
        let has_gap = log.restored.is_some() || lacks_last_segment;
        if has_gap && !log.deleting {
            self.report.gaps.insert(name.clone());
        }

        self.snapshot.keys.insert(Key::Log(name).into(), log.encode()?.into());
        Ok(())
    }

    /// Returns whether a log may have records beyond its recovered end that only the *unsure* bookies in `doubt` store.
    /// These may have entries that they have not reported, for example because they are down.
    fn may_continue_on_unsure_bookies(&self, log: &LogMetadata, doubt: &Doubt) -> bool {
        if log.sealed {
            return false;
        }
        let last_ledger = log.last().ledger;
        if self.report.uncertain_ledgers.contains(&last_ledger) {
            return true;
        }

        // A whole later segment may be only on unsure bookies. Whether they could have confirmed its entries depends on
        // its `Rule`: its quorums, racks and group. We try the rule of the last segment and that of the log's options.
        let unknown_ensemble = &[];
        let may_hide_segment = |rule: Rule| doubt.may_hide(rule, unknown_ensemble);
        let last_rule = self.ledgers.get(&last_ledger).map(Rule::of);
        let stored_rule = self.stored_rule(log);
        last_rule.is_some_and(may_hide_segment) || stored_rule.is_some_and(may_hide_segment)
    }

    /// Returns the quorums and the placement in a log's stored options, if it has valid ones.
    fn stored_rule(&self, log: &LogMetadata) -> Option<Rule> {
        let value = self.snapshot.get(&Key::Options(log.id))?;
        let options = StoredOptions::decode(&value[..]).ok()?;
        Rule::of_stored(&options)
    }

    /// Returns whether a log may have records beyond its recovered end, even if every bookie has reported all entries.
    fn may_continue_elsewhere(&self, name: &str, log: &LogMetadata, causes: &GapCauses) -> bool {
        if log.sealed {
            return false;
        }

        // A rollback has split the catalog's history, and the log has a segment in the branch that is not recovered.
        let is_forked = causes.forked_logs.contains(name);
        // Undoing an earlier restore may not have brought back all records.
        let is_undone_inexactly = causes.inexactly_undone_logs.contains(&log.id);
        // The writer of an unlabelled ledger has not told the bookies which log it is in. If ledger 9 is unlabelled, it
        // may continue any log whose last segment is ledger 8 or lower.
        let may_have_unlabelled_segment = causes
            .highest_unlabelled
            .is_some_and(|unlabelled| is_older(log.last().ledger, unlabelled));

        is_forked || is_undone_inexactly || may_have_unlabelled_segment
    }
}

/// Returns why a log's next writer must leave a gap, if it must. `earlier_cause` comes from an earlier restore.
const fn cause_of_gap(
    earlier_cause: Option<RestoreCause>,
    is_end_uncertain: bool,
) -> Option<RestoreCause> {
    match earlier_cause {
        // The earlier restore did not ask the bookies. Only the current recovery could have removed its gap, by undoing
        // that restore. The gap is still there, so it becomes permanent.
        Some(RestoreCause::BackupAlone) => Some(RestoreCause::UncertainEnd),
        Some(cause) => Some(cause),
        None if is_end_uncertain => Some(RestoreCause::UncertainEnd),
        None => None,
    }
}
