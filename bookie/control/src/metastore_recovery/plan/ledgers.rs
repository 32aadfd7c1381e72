//! Decides which ledgers a plan has: those of the snapshot that still exist, and those that only the bookies know.
//!
//! # Terms
//! - A *snapshot* is the catalog at one revision: a backup, or a bookie's mirror.
//! - A *holding* is what one bookie stores of one ledger: entries, or a tombstone. That bookie is a *holder*.
//! - A *label* is the description of a ledger that its writer sends to the bookies. That of a segment has a *link*,
//!   which names its log, its first position and the previous segment.
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down.
//! - A rollback of the metastore can split the catalog's *history* in two. A *foreign* bookie has followed the one that
//!   is not recovered.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.
//! - An *orphan* is a ledger that the recovery puts in the namespace `lost+found`, outside any log.
//! - A bookie's *standing* is the class that the recovery assigns to it, which says how far its reports can be trusted.
//! - A ledger's *fate* is the decision whether the recovery keeps it.

use std::collections::BTreeSet;

use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::Link;
use inkfast_protocol::messages::Holding;
use inkfast_protocol::rebuild::{follow_moves, label, rebuild, roll_forward};
use inkfast_protocol::{EntryId, LedgerId, LedgerMetadata, LedgerState};

use super::{LOST_AND_FOUND, Links, Plan, read_ledger};
use crate::metastore_recovery::facts::{Holdings, is_older};
use crate::metastore_recovery::fate::{self, Evidence, Fate};
use crate::metastore_recovery::standing::{Followed, Standing};
use crate::metastore_recovery::undo::Undo;

/// The bookies may store ledgers that are missing from the snapshot. This is what the plan needs to know about them to
/// extend the logs.
#[derive(Default)]
pub(super) struct NewLedgers {
    pub(super) links: Links,
    /// The highest id of the ledgers without a label.
    pub(super) highest_unlabelled: Option<LedgerId>,
}

/// What a ledger is, according to the label that its writer has sent to the bookies.
enum Purpose {
    /// The ledger is a segment of the log with this name.
    Segment { name: String, link: Link },
    /// The ledger belongs to no log.
    Plain,
    /// The ledger has no label, like all that were stored before 0.1.3. It may be a segment of any log.
    Unlabelled,
}

impl Plan {
    /// A rollback of the metastore can split the catalog's history in two: *our* history, which is recovered, and
    /// another. Makes the plan ignore the other history's replicas wherever both have used the same ledger id.
    ///
    /// Returns the names of the *forked* logs, which have a segment in the other history. Records may have been
    /// confirmed there at positions that are unused in ours.
    pub(super) fn forget_other_histories(&mut self) -> BTreeSet<String> {
        assert!(self.ledgers.is_empty(), "the ledgers must still be in the snapshot");

        let mut forked_logs = BTreeSet::new();
        let ledgers: Vec<LedgerId> = self.stored.keys().copied().collect();
        for ledger in ledgers {
            if let Some(our_writer) = self.writer_in_our_history(ledger) {
                // Both histories may have issued this id, but to different writers.
                let dropped = self.drop_replicas_of_other_writers(ledger, &our_writer);
                forked_logs.extend(log_names(ledger, &dropped));
            } else if self.is_only_in_other_history(ledger) {
                // Our history has no ledger with this id, so the replicas stay. They later go to lost+found.
                forked_logs.extend(log_names(ledger, self.holdings(ledger)));
            }
        }
        forked_logs
    }

    /// Returns whether only foreign bookies know a ledger that the snapshot lacks. If the snapshot has the ledger's
    /// deletion record, our history has had it too. The deleted ids do not count here, because they name no writer: the
    /// other history may have used the id for a segment of its own, and a needless gap is better than a missing one.
    fn is_only_in_other_history(&self, ledger: LedgerId) -> bool {
        self.have_all_holders_followed(ledger, Followed::OtherHistory)
            && !self.has(Key::Deleted(ledger))
    }

    /// Returns the id of a ledger's writer, if it is known. A rollback of the metastore can split the catalog's history
    /// in two, each with a different ledger of this id. Only *our* history, the one being recovered, counts.
    fn writer_in_our_history(&self, ledger: LedgerId) -> Option<Vec<u8>> {
        if let Some(metadata) = read_ledger(&self.snapshot, ledger) {
            return Some(metadata.writer.0.as_bytes().to_vec());
        }

        // The ledger may be newer than the backup or mirror in `self.snapshot`, so we try the bookies' reports.
        for (&bookie, holding) in self.holdings(ledger) {
            let is_foreign = self.bookies.has_followed(bookie, Followed::OtherHistory);
            if !is_foreign && holding.writer.is_some() {
                return holding.writer.clone();
            }
        }
        None
    }

    /// Removes and returns the replicas of a ledger that name another writer. Replicas that name no writer stay.
    fn drop_replicas_of_other_writers(&mut self, ledger: LedgerId, our_writer: &[u8]) -> Holdings {
        let holdings = self.stored.get_mut(&ledger).expect("the ledger was listed");
        let has_other_writer =
            |holding: &Holding| holding.writer.as_ref().is_some_and(|writer| writer != our_writer);
        holdings.extract_if(.., |_, holding| has_other_writer(holding)).collect()
    }

    /// Moves the ledgers from `self.snapshot`, the encoded catalog, to `self.ledgers`, where the plan can modify them.
    /// A ledger that this release cannot decode and encode again stays in `self.snapshot`, unchanged.
    pub(super) fn move_ledgers_out_of_snapshot(&mut self) {
        let mut modifiable = Vec::new();
        for (_, value) in self.snapshot.of_kind(Kind::Ledger) {
            if let Ok(metadata) = LedgerMetadata::decode(value)
                && metadata.encode().is_ok()
            {
                modifiable.push(metadata);
            }
        }

        for metadata in modifiable {
            self.snapshot.keys.remove(&Key::Ledger(metadata.ledger).to_string());
            self.add_known_ledger(metadata);
        }
    }

    /// Adds a ledger from the backup or mirror to the plan, and applies later changes: fragments, moves or a deletion.
    ///
    /// A ledger whose deletion is likely but not proven is *forgotten*: the plan omits it, but no replica is deleted.
    fn add_known_ledger(&mut self, mut metadata: LedgerMetadata) {
        let ledger = metadata.ledger;
        // If any bookie has a mirror, the snapshot is treated as a mirror.
        let is_mirror = self.bookies.has_mirror;
        // Read this first, because `roll_forward` appends the fragments that only the bookies know.
        let last_known_fragment_start = metadata.last_fragment().first;

        let holdings = self.holdings(ledger);
        roll_forward(&mut metadata, holdings);
        // With a mirror, `find_relocations` looks for moved replicas later instead.
        if !is_mirror {
            follow_moves(&mut metadata, holdings);
        }

        let fate = fate::decide(Evidence {
            is_mirror,
            has_tombstone: self.has_tombstone(ledger),
            precedes_restore: self.precedes_restore(ledger),
            may_have_replica: self.may_have_replica(&metadata),
            has_vanished: self.has_vanished(&metadata),
        });

        // We add the ledger whatever its fate, because `delete` and `forget` take its metadata from the plan.
        self.add(metadata, last_known_fragment_start);
        match fate {
            Fate::Keep => {}
            Fate::Delete => self.delete(ledger),
            Fate::Forget => self.forget(ledger),
        }
    }

    /// Adds the ledgers that only the bookies know to the plan. Returns each new segment's *link* (its log, first
    /// position and predecessor), and the highest *unlabelled* ledger, whose writer has not told the bookies whether it
    /// is a segment.
    pub(super) fn add_new_ledgers(&mut self, undo: &Undo<'_>) -> NewLedgers {
        let new_ids_ascending: Vec<LedgerId> =
            self.stored.keys().copied().filter(|ledger| self.is_new(*ledger)).collect();
        let has_backup_or_mirror = self.snapshot.revision > 0;

        let mut new_ledgers = NewLedgers::default();
        for ledger in new_ids_ascending {
            let purpose = self.purpose(ledger);
            if self.is_abandoned(ledger, &purpose, undo) {
                self.add_to_lost_and_found(ledger);
                continue;
            }

            match purpose {
                Purpose::Segment { name, link } => {
                    new_ledgers.links.entry(name).or_default().push(link);
                    self.add_rebuilt(ledger);
                }
                Purpose::Plain => self.add_rebuilt(ledger),
                Purpose::Unlabelled => {
                    new_ledgers.highest_unlabelled = Some(ledger);
                    // The ledger may be a segment of a log that the catalog's ACLs protect. In the default namespace,
                    // the wrong clients could read it.
                    if has_backup_or_mirror {
                        self.add_to_lost_and_found(ledger);
                    } else {
                        self.add_rebuilt(ledger);
                    }
                }
            }
        }
        new_ledgers
    }

    /// Returns whether the bookies have entries of a ledger that the snapshot lacks, and that was not deleted.
    fn is_new(&self, ledger: LedgerId) -> bool {
        let is_known = self.ledgers.contains_key(&ledger) || self.has(Key::Ledger(ledger));
        let has_entries = self.holdings(ledger).values().any(|holding| holding.last.is_some());
        has_entries && !is_known && !self.is_deleted(ledger)
    }

    /// Reads from a ledger's label whether it is a segment of a log.
    fn purpose(&self, ledger: LedgerId) -> Purpose {
        let Some(label) = label(self.holdings(ledger)) else { return Purpose::Unlabelled };
        match label.link(ledger) {
            Some((name, link)) => Purpose::Segment { name: name.to_owned(), link },
            None => Purpose::Plain,
        }
    }

    /// Returns whether a ledger that only the bookies know must go to lost+found instead of its log or namespace.
    fn is_abandoned(&self, ledger: LedgerId, purpose: &Purpose, undo: &Undo<'_>) -> bool {
        // An earlier restore has dropped the ledger from the catalog, and this recovery does not undo that.
        if self.stays_left_out(ledger, purpose, undo) {
            return true;
        }

        // A rollback has split the catalog's history, and the ledger is only in the branch that is not recovered.
        if self.have_all_holders_followed(ledger, Followed::OtherHistory) {
            return true;
        }

        // Suppose that the ledger was created on b1 after the last restore, and b1 was then decommissioned. If the
        // ledger was deleted later, b1 was not told. So replicas on such bookies do not prove that the ledger still
        // exists. The first check has decided about ledgers from before a restore. Without a restore, all are newer.
        let is_newer_than_restore = !self.precedes_restore(ledger);
        is_newer_than_restore
            && self.have_all_holders_followed(ledger, Followed::OursUntilDecommission)
    }

    /// Returns whether an earlier restore has left a ledger out of the catalog, and `undo` does not bring the ledger
    /// back. Call this only for a ledger that the bookies have and the catalog lacks.
    fn stays_left_out(&self, ledger: LedgerId, purpose: &Purpose, undo: &Undo<'_>) -> bool {
        if let Purpose::Segment { link, .. } = purpose
            && let Some(undone_log) = undo.logs.get(&link.log)
        {
            return undone_log.abandons(ledger);
        }

        // The undo does not cover this ledger. If it is older than the restore, that restore has left it out.
        self.precedes_restore(ledger)
    }

    /// Adds a new ledger as its replicas describe it.
    fn add_rebuilt(&mut self, ledger: LedgerId) {
        if let Some(metadata) = self.rebuild_or_report(ledger) {
            self.add(metadata, EntryId::FIRST);
        }
    }

    /// Adds a new ledger to lost+found, outside any log.
    fn add_to_lost_and_found(&mut self, ledger: LedgerId) {
        if let Some(mut metadata) = self.rebuild_or_report(ledger) {
            metadata.log = None;
            metadata.namespace = LOST_AND_FOUND.to_owned();
            self.report.orphans.push(ledger);
            self.add(metadata, EntryId::FIRST);
        }
    }

    /// Rebuilds the metadata of a new ledger from its replicas. If that fails, reports the ledger as unknown.
    fn rebuild_or_report(&mut self, ledger: LedgerId) -> Option<LedgerMetadata> {
        assert!(!self.ledgers.contains_key(&ledger), "ledger {ledger} already has metadata");
        let rebuilt = rebuild(ledger, self.holdings(ledger));
        if rebuilt.is_none() {
            self.report.unknown_ledgers.push(ledger);
        }
        rebuilt
    }

    /// Adds a ledger to the plan. If it is not closed, it is put in recovery, so that its writer cannot continue.
    /// `last_known_fragment_start` is the first entry of the last fragment that the snapshot has.
    fn add(&mut self, mut metadata: LedgerMetadata, last_known_fragment_start: EntryId) {
        let is_closed = metadata.entry_count().is_some();
        if !is_closed {
            metadata.state = LedgerState::InRecovery;
            self.unclosed.insert(metadata.ledger, last_known_fragment_start);
        }
        self.ledgers.insert(metadata.ledger, metadata);
    }

    /// Removes a ledger from the plan, and records its deletion, so that the bookies delete what they still have of it.
    pub(super) fn delete(&mut self, ledger: LedgerId) {
        let Some(metadata) = self.remove(ledger) else { return };
        let Ok(encoded) = metadata.encode() else {
            // `Key::Deleted` needs the encoded metadata as its value. Without that, we can only forget the ledger.
            self.report.vanished_ledgers.insert(ledger);
            return;
        };
        self.snapshot.keys.insert(Key::Deleted(ledger).into(), encoded);
        self.report.deleted_ledgers.push(ledger);
    }

    /// Removes a ledger from the plan, without making any bookie delete it.
    fn forget(&mut self, ledger: LedgerId) {
        self.remove(ledger).expect("the ledger is in the plan");
        self.report.vanished_ledgers.insert(ledger);
    }

    /// Removes a ledger and the keys that refer to it. Returns its metadata, or `None` if the plan lacks the ledger.
    fn remove(&mut self, ledger: LedgerId) -> Option<LedgerMetadata> {
        let metadata = self.ledgers.remove(&ledger)?;
        self.unclosed.remove(&ledger);
        if let Some(request) = metadata.request {
            self.snapshot.keys.remove(&Key::Request(request).to_string());
        }
        self.snapshot.keys.remove(&Key::namespace_of(&metadata).to_string());
        Some(metadata)
    }

    /// Returns whether the snapshot or a bookie records the deletion of a ledger. A bookie's tombstone does not count
    /// if the plan has decided to keep the ledger.
    pub(super) fn is_deleted(&self, ledger: LedgerId) -> bool {
        if self.has(Key::Deleted(ledger)) {
            return true;
        }
        let is_kept = self.ledgers.contains_key(&ledger);
        self.has_tombstone(ledger) && !is_kept
    }

    /// Returns whether any bookie has a tombstone of a ledger, or may have forgotten one.
    fn has_tombstone(&self, ledger: LedgerId) -> bool {
        self.deleted_ids.contains(ledger)
            || self.holdings(ledger).values().any(|holding| holding.deleted)
    }

    /// Returns whether there was an earlier restore, and the ledger is older.
    fn precedes_restore(&self, ledger: LedgerId) -> bool {
        self.first_since_restore.is_some_and(|first| is_older(ledger, first))
    }

    /// Returns whether every bookie that has listed a ledger has followed `history`.
    fn have_all_holders_followed(&self, ledger: LedgerId, history: Followed) -> bool {
        self.holdings(ledger).keys().all(|bookie| self.bookies.has_followed(*bookie, history))
    }

    /// Returns whether a ledger was closed with entries, and yet it is certain that no bookie has anything of it.
    fn has_vanished(&self, metadata: &LedgerMetadata) -> bool {
        let had_entries = metadata.entry_count().is_some_and(|count| count > 0);
        had_entries
            && self.holdings(metadata.ledger).is_empty()
            && !self.bookies.standings.values().any(Standing::is_unsure)
    }

    /// Returns whether a bookie has entries of a ledger, or may have some that it has not reported.
    fn may_have_replica(&self, metadata: &LedgerMetadata) -> bool {
        let holdings = self.holdings(metadata.ledger);
        let has_reported_entries =
            holdings.values().any(|holding| !holding.deleted && holding.last.is_some());
        if has_reported_entries {
            return true;
        }

        // A bookie whose report is missing or incomplete is *unsure*. Only a tombstone rules out a replica there.
        metadata.bookies().into_iter().any(|bookie| {
            let is_unsure = self.bookies.standing(bookie).is_unsure();
            let has_tombstone = holdings.get(&bookie).is_some_and(|holding| holding.deleted);
            is_unsure && !has_tombstone
        })
    }
}

/// Returns the names of the logs of which a ledger is a segment, according to these replicas.
fn log_names(ledger: LedgerId, replicas: &Holdings) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for replica in replicas.values() {
        // The label is the writer's description of the ledger. `link` returns `None` unless it describes a segment.
        if let Some(fragment) = &replica.fragment
            && let Some(label) = &fragment.label
            && let Some((name, _)) = label.link(ledger)
        {
            names.insert(name.to_owned());
        }
    }
    names
}
