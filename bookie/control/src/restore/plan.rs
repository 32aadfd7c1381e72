//! Plans the catalog of a restored metastore: the newest [`Snapshot`], rolled forward by what the bookies store.
//!
//! A restore destroys nothing. It completes only deletions that a tombstone or a later segment proves. It revises
//! an earlier restore only if that has not asked the bookies.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::Rule;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::settings::StoredOptions;
use inkfast_catalog::{CatalogError, Cookie, Key, Kind, restored};
use inkfast_metastore::state::{RowsMut, StateError};
use inkfast_protocol::log::{Link, LogMetadata, Relinked, relink};
use inkfast_protocol::messages::Holding;
use inkfast_protocol::rebuild::{Closing, End, follow_moves, label, rebuild, roll_forward};
use inkfast_protocol::{BookieId, EntryId, ForcedEnd, LedgerId, LedgerMetadata, LedgerState};
use prost::Message;

use super::doubt::Doubt;
use super::fate::{self, Evidence, Fate};
use super::relocation::Relocation;
use super::report::{InForce, Report};
use super::undo::{changed_acls, restored_from_backup, undo};

mod check;
mod histories;
mod missing;
#[cfg(test)]
mod tests;

/// The namespace of the segments that belong to no log any more.
pub const LOST_AND_FOUND: &str = "lost+found";

/// What each bookie stores of a ledger.
pub(super) type Holdings = BTreeMap<BookieId, Holding>;

/// What the bookies have reported.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// The bookies that have responded.
    pub(super) bookies: BTreeMap<BookieId, Witness>,
    /// The given addresses that have not responded.
    pub(super) silent_addresses: BTreeSet<String>,
    /// The bookies that have responded, and failed later. They may still serve writers.
    pub(super) failed: BTreeSet<BookieId>,
    /// The silent bookies of another history.
    pub(super) strangers: BTreeSet<BookieId>,
    /// The bookies that have responded although they were decommissioned. Only an undo lets them take part.
    pub(super) retired: BTreeSet<BookieId>,
    /// Whether the snapshot is a mirror, which knows where the replicas are.
    pub(super) has_mirror: bool,
    /// Whether a bookie of the snapshot's history has refused a rolled-back metastore, and no foreign one has.
    pub(super) is_original: bool,
    /// Whether the bookies have fenced all writers, and list their entries. Otherwise the ledgers are left to
    /// recoveries, and every log gets a gap.
    pub(super) can_close: bool,
    /// The ledgers.
    pub(super) ledgers: BTreeMap<LedgerId, Holdings>,
}

/// A bookie that has responded.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    /// The name in its certificate.
    pub(super) name: String,
    /// The addresses at which it has responded.
    pub(super) address: String,
    /// Whether it has every entry that it has acknowledged.
    pub(super) is_complete: bool,
    /// Whether it lists the entries of a ledger.
    pub(super) can_list: bool,
    /// Whether it has followed another history, in which the same ids may name other ledgers.
    pub(super) is_foreign: bool,
    /// The revision of its oldest mirror, since when it has had its disk.
    pub(super) oldest_mirror: Option<u64>,
}

/// The catalog of the new metastore.
pub struct Plan {
    /// Its keys, without those of `ledgers`.
    snapshot: Snapshot,
    /// All ledgers that this release can modify.
    ledgers: BTreeMap<LedgerId, LedgerMetadata>,
    /// For the ledgers that are not closed, the first entry of the last fragment that the snapshot has.
    unclosed: BTreeMap<LedgerId, EntryId>,
    /// Where those of them end that have a successor.
    ends: BTreeMap<LedgerId, End>,
    /// The ledgers whose replicas may have moved without the snapshot knowing it.
    relocations: Vec<Relocation>,
    /// The lowest ledger id since the previous restore, if there was one.
    first_since_restore: Option<LedgerId>,
    /// The logs for which that restore is undone, each with the ledger id from which its links count.
    undone: BTreeMap<LedgerId, Option<LedgerId>>,
    inventory: Inventory,
    report: Report,
    /// Whether the writers are fenced, and the operator has accepted any loss.
    may_be_written: bool,
}

/// The links that the bookies have for ledgers that the snapshot lacks, by the name of their log.
type Links = BTreeMap<String, Vec<Link>>;

impl Plan {
    /// Rolls a snapshot forward. `set_aside` has the mirrors from before restores that have not asked the bookies,
    /// the newest first. Afterwards, the [`relocations`](Self::relocations) and then the
    /// [`closings`](Self::closings) are to be carried out.
    pub(super) fn new(
        mut snapshot: Snapshot,
        set_aside: &[Snapshot],
        mut inventory: Inventory,
    ) -> Result<Self, CatalogError> {
        let mut forked = inventory.forget_other_histories(&snapshot);
        let is_deleted = |snapshot: &Snapshot, ledger| {
            let mut holdings = inventory.ledgers.get(&ledger).into_iter().flatten();
            snapshot.keys.contains_key(&Key::Deleted(ledger).to_string())
                || holdings.any(|(_, holding)| holding.deleted)
        };
        // Replicas may have moved since the restore that is undone.
        let before_undo = if set_aside.is_empty() { Snapshot::default() } else { snapshot.clone() };
        let mut undone: BTreeMap<_, _> =
            set_aside.iter().flat_map(|it| undo(&mut snapshot, it, is_deleted)).collect();
        if !set_aside.is_empty() {
            forked.append(&mut inventory.forget_other_histories(&snapshot));
        }
        for (name, log) in restored_from_backup(&snapshot) {
            // No mirror may have been newer than the backup. The later segments return, but the end stays uncertain.
            if let Entry::Vacant(entry) = undone.entry(log.id) {
                entry.insert(Some(log.last().ledger));
                forked.insert(name);
            }
        }
        let mut plan = Self {
            first_since_restore: snapshot.first_ledger_since_restore(),
            snapshot,
            ledgers: BTreeMap::new(),
            unclosed: BTreeMap::new(),
            ends: BTreeMap::new(),
            relocations: Vec::new(),
            undone,
            inventory,
            report: Report::default(),
            may_be_written: false,
        };
        plan.report.changed_acls = changed_acls(&plan.snapshot, set_aside);
        let foreign = plan.inventory.bookies.values().filter(|it| it.is_foreign);
        plan.report.foreign_bookies = foreign.map(|it| it.address.clone()).collect();
        plan.report.is_contested =
            !plan.report.foreign_bookies.is_empty() && !plan.inventory.is_original;
        plan.take_known_ledgers();
        let (links, unlabelled) = plan.add_new_ledgers();
        let mut logs = plan.relink_logs(links)?;
        // Their next positions may have been confirmed, for example in another history.
        for (_, log) in logs.iter_mut().filter(|(name, _)| forked.contains(name)) {
            log.restored |= !log.sealed;
        }
        let doubt = plan.find_doubt(set_aside);
        let doubt_of_undo = plan.find_doubt_of_undo(doubt.clone(), set_aside);
        plan.put_logs(logs, unlabelled, &doubt, &doubt_of_undo)?;
        let mirrors = Vec::from_iter(set_aside.iter().chain([&before_undo]));
        let ledgers = plan.ledgers.values().filter(|_| plan.inventory.has_mirror);
        plan.relocations = ledgers.filter_map(|it| plan.relocation(it, &mirrors)).collect();
        Ok(plan)
    }

    /// Returns the ledgers whose ensembles the bookies' entries have to confirm.
    pub(super) fn relocations(&self) -> &[Relocation] {
        &self.relocations
    }

    /// Records the outcome of a relocation.
    pub(super) fn set_relocated(&mut self, relocated: LedgerMetadata) {
        self.ledgers.insert(relocated.ledger, relocated);
    }

    /// Returns the ledgers that the bookies' entries have to close. The others are recovered later.
    pub(super) fn closings(&self) -> impl Iterator<Item = (LedgerId, Closing)> {
        let open = self.inventory.can_close.then_some(End::Open);
        self.unclosed.iter().filter_map(move |(id, known_from)| {
            let end = self.ends.get(id).copied().or(open)?;
            let metadata = self.ledgers.get(id)?.clone();
            Some((*id, Closing::new(metadata, *known_from, end, self.holdings(*id))))
        })
    }

    /// Returns what the bookies store of a ledger.
    pub(super) fn holdings(&self, ledger: LedgerId) -> &Holdings {
        static NONE: Holdings = BTreeMap::new();
        self.inventory.ledgers.get(&ledger).unwrap_or(&NONE)
    }

    /// Records the outcome of a closing.
    pub(super) fn set_closed(&mut self, mut closed: LedgerMetadata) {
        if self.report.uncertain_ledgers.contains(&closed.ledger) {
            let doubt = "too few bookies responded to a restore of the metastore".to_owned();
            closed.forced_end =
                Some(Box::new(ForcedEnd { by: "restore".to_owned(), at_ms: 0, doubt }));
        }
        self.ledgers.insert(closed.ledger, closed);
    }

    /// Returns what the restore has found.
    pub fn report(&self) -> Report {
        let in_force = InForce::of(&self.snapshot);
        Report { ledgers: self.ledgers.len(), in_force, ..self.report.clone() }
    }

    /// Writes the catalog to the empty state of a new metastore, and fences all earlier writers.
    ///
    /// # Panics
    /// Panics if the plan is that of a dry run, or risks a loss that was not accepted.
    pub fn write(self, rows: &mut impl RowsMut) -> Result<(), StateError> {
        assert!(self.may_be_written, "the restore is a dry run, or its loss was not accepted");
        let named = self.ledgers.values().flat_map(LedgerMetadata::bookies);
        let named = named.chain(self.known_bookies());
        // A bookie that is lost must be known, so that its ledgers are repaired.
        let mut names: BTreeMap<_, _> =
            named.map(|bookie| (bookie, Cookie::UNKNOWN_NAME.to_owned())).collect();
        names.extend(self.inventory.bookies.into_iter().map(|(id, witness)| (id, witness.name)));
        drop(self.inventory.ledgers);
        let mut snapshot = self.snapshot;
        for (bookie, name) in names {
            let known = snapshot.keys.entry(Key::Cookie(bookie).into());
            let cookie = Cookie { name, formatted_at_ms: 0 }.encode_to_vec();
            let known = known.or_insert_with(|| cookie.clone().into());
            if Cookie::decode(&known[..]).is_ok_and(|it| !it.has_name()) {
                *known = cookie.into();
            }
        }
        restored::write(snapshot, self.ledgers.into_values(), rows)
    }

    /// Moves the snapshot's ledgers out of its keys, without those that were deleted since.
    fn take_known_ledgers(&mut self) {
        let known = self.snapshot.of_kind(Kind::Ledger);
        let known = known.filter_map(|(_, value)| LedgerMetadata::decode(value).ok());
        let known: Vec<_> = known.filter(|metadata| metadata.encode().is_ok()).collect();
        let is_everyone_here =
            self.absent_bookies().is_empty() && self.incomplete_bookies().count() == 0;
        for mut metadata in known {
            let id = metadata.ledger;
            let holdings = self.holdings(id);
            let known_from = metadata.last_fragment().first;
            roll_forward(&mut metadata, holdings);
            if !self.inventory.has_mirror {
                follow_moves(&mut metadata, holdings);
            }
            let fate = fate::decide(Evidence {
                is_mirror: self.inventory.has_mirror,
                has_tombstone: self.has_tombstone(id),
                precedes_restore: self.precedes_restore(id),
                may_have_replica: self.may_have_replica(&metadata),
                has_vanished: is_everyone_here
                    && holdings.is_empty()
                    && metadata.entry_count() > Some(0),
            });
            self.snapshot.keys.remove(&Key::Ledger(id).to_string());
            self.add(metadata, known_from);
            if fate != Fate::Keep {
                self.remove(id, fate == Fate::Delete);
            }
        }
    }

    /// Returns the relocation that a ledger needs. The snapshot may be stale, or the other `mirrors` may be.
    fn relocation(&self, metadata: &LedgerMetadata, mirrors: &[&Snapshot]) -> Option<Relocation> {
        let (key, holdings) = (Key::Ledger(metadata.ledger), self.holdings(metadata.ledger));
        let versions = mirrors.iter().filter_map(|it| it.keys.get(&key.to_string()));
        let versions = versions.filter_map(|it| LedgerMetadata::decode(it).ok()).collect();
        let last = holdings.values().filter_map(|it| it.last).max().map(EntryId::new);
        let count = match self.ends.get(&metadata.ledger) {
            Some(End::Exactly(count)) => Some(*count),
            _ => None,
        };
        let end = match metadata.entry_count().or(count) {
            Some(count) => EntryId::new(count),
            None if self.inventory.can_close => EntryId::after(last),
            // A recovery has to fence the last ensemble.
            None => *self.unclosed.get(&metadata.ledger)?,
        };
        let is_sure = |bookie| {
            self.snapshot.is_decommissioned(bookie)
                || self.is_complete(bookie) && self.inventory.bookies[&bookie].can_list
        };
        Relocation::if_needed(metadata, versions, end, holdings, is_sure)
    }

    /// Adds the ledgers that only the bookies know. Also returns the highest id of those without a label: a writer
    /// of an earlier release may have appended any of them to any log.
    fn add_new_ledgers(&mut self) -> (Links, Option<LedgerId>) {
        let mut links = Links::new();
        let mut unlabelled = None;
        let mut new = Vec::new();
        for (id, holdings) in &self.inventory.ledgers {
            let is_known = self.ledgers.contains_key(id) || self.has(Key::Ledger(*id));
            if is_known || self.is_deleted(*id) || holdings.values().all(|it| it.last.is_none()) {
                continue;
            }
            let label = label(holdings);
            let link = label.map(|label| label.link(*id));
            // It is of another history, or an earlier restore has left it out and its log has continued without it.
            // A readmitted bookie has missed the deletions since that restore.
            let undone = link.flatten().and_then(|(_, link)| self.undone.get(&link.log));
            let is_abandoned = Some(*id) < *undone.unwrap_or(&self.first_since_restore)
                || self.inventory.is_foreign(holdings)
                || !self.precedes_restore(*id)
                    && holdings.keys().all(|it| self.inventory.retired.contains(it));
            match link {
                _ if is_abandoned => {}
                Some(Some((name, link))) => links.entry(name.to_owned()).or_default().push(link),
                Some(None) => {}
                None => unlabelled = Some(*id),
            }
            match rebuild(*id, holdings) {
                // It may be a segment, which the ACL of the default namespace must not expose.
                Some(metadata) if is_abandoned || label.is_none() && self.snapshot.revision > 0 => {
                    self.report.orphans.push(*id);
                    let namespace = LOST_AND_FOUND.to_owned();
                    new.push(LedgerMetadata { namespace, log: None, ..metadata });
                }
                Some(metadata) => new.push(metadata),
                None => self.report.unknown_ledgers.push(*id),
            }
        }
        new.into_iter().for_each(|metadata| self.add(metadata, EntryId::FIRST));
        (links, unlabelled)
    }

    /// Returns all logs, each with its name.
    fn relink_logs(
        &mut self,
        mut links: Links,
    ) -> Result<Vec<(String, LogMetadata)>, CatalogError> {
        let mut known = BTreeMap::new();
        let mut logs = Vec::new();
        for (key, value) in self.snapshot.of_kind(Kind::Log) {
            if let Key::Log(name) = key {
                let log = LogMetadata::decode(value)?;
                links.entry(name.clone()).or_default();
                known.insert(name, log);
            }
        }
        for (name, links) in links {
            let known = known.remove(&name);
            let before = known.as_ref().map(|log| (log.id, log.last().ledger));
            let is_deleted = |id| self.is_deleted(id) || self.report.vanished_ledgers.contains(&id);
            let Some(Relinked { log, ends, replaced, has_holes }) =
                relink((known, self.snapshot.revision), links, is_deleted)
            else {
                continue;
            };
            match before.filter(|(id, _)| *id == log.id) {
                None => self.report.new_logs.push(name.clone()),
                Some((id, last))
                    if last != log.last().ledger
                        || self.undone.contains_key(&id) && !log.restored =>
                {
                    self.report.rolled_forward.push(name.clone())
                }
                Some(_) => {}
            }
            if has_holes {
                self.report.gaps.insert(name.clone());
            }
            replaced.into_iter().for_each(|ledger| self.remove(ledger, true));
            self.ends.extend(ends);
            logs.push((name, log));
        }
        self.keep_orphans(&logs);
        Ok(logs)
    }

    /// Turns the segments that are in no log into plain ledgers, which an operator can read and delete.
    fn keep_orphans(&mut self, logs: &[(String, LogMetadata)]) {
        let linked = logs.iter().flat_map(|(_, log)| &log.segments).map(|segment| segment.ledger);
        let linked: BTreeSet<_> = linked.collect();
        for orphan in
            self.ledgers.values_mut().filter(|it| it.log.is_some() && !linked.contains(&it.ledger))
        {
            self.snapshot.keys.remove(&Key::namespace_of(orphan).to_string());
            (orphan.log, orphan.namespace) = (None, LOST_AND_FOUND.to_owned());
            self.report.orphans.push(orphan.ledger);
        }
    }

    /// Stores the logs. A log whose last records may be missing gets a gap at its next takeover.
    fn put_logs(
        &mut self,
        logs: Vec<(String, LogMetadata)>,
        unlabelled: Option<LedgerId>,
        doubt: &Doubt,
        doubt_of_undo: &Doubt,
    ) -> Result<(), CatalogError> {
        self.report.logs = logs.len();
        for (name, mut log) in logs {
            let last = self.ledgers.get(&log.last().ledger);
            // Even after a closed segment, there may be another one that only the unsure bookies know.
            let stored = self.snapshot.keys.get(&Key::Options(log.id).to_string());
            let stored =
                stored.and_then(|it| Rule::of_stored(&StoredOptions::decode(&it[..]).ok()?));
            let mut rules = last.map(Rule::of).into_iter().chain(stored);
            let doubt = if self.undone.contains_key(&log.id) { doubt_of_undo } else { doubt };
            let may_miss_entries = !log.sealed
                && (self.report.uncertain_ledgers.contains(&log.last().ledger)
                    || rules.any(|rule| doubt.may_hide(rule, &[])));
            if may_miss_entries && self.inventory.can_close && !log.deleting {
                self.report.uncertain_logs.push(name.clone());
            }
            let is_uncertain = may_miss_entries
                || !self.inventory.can_close
                || unlabelled > Some(log.last().ledger);
            log.restored |= is_uncertain && !log.sealed;
            if (log.restored || last.is_none()) && !log.deleting {
                self.report.gaps.insert(name.clone());
            }
            self.snapshot.keys.insert(Key::Log(name).into(), log.encode()?.into());
        }
        Ok(())
    }

    fn add(&mut self, mut metadata: LedgerMetadata, known_from: EntryId) {
        if metadata.entry_count().is_none() {
            metadata.state = LedgerState::InRecovery;
            self.unclosed.insert(metadata.ledger, known_from);
        }
        self.ledgers.insert(metadata.ledger, metadata);
    }

    /// Removes a ledger. Only if it `is_deleted` do the bookies delete what they still have of it.
    fn remove(&mut self, id: LedgerId, is_deleted: bool) {
        let Some(metadata) = self.ledgers.remove(&id) else { return };
        self.unclosed.remove(&id);
        for key in [Some(Key::namespace_of(&metadata)), metadata.request.map(Key::Request)]
            .iter()
            .flatten()
        {
            self.snapshot.keys.remove(&key.to_string());
        }
        match metadata.encode() {
            Ok(value) if is_deleted => {
                self.snapshot.keys.insert(Key::Deleted(id).into(), value);
                self.report.deleted_ledgers.push(id);
            }
            _ => drop(self.report.vanished_ledgers.insert(id)),
        }
    }

    fn has(&self, key: Key) -> bool {
        self.snapshot.keys.contains_key(&key.to_string())
    }

    fn is_deleted(&self, ledger: LedgerId) -> bool {
        let has_tombstone = !self.ledgers.contains_key(&ledger) && self.has_tombstone(ledger);
        has_tombstone || self.has(Key::Deleted(ledger))
    }

    fn has_tombstone(&self, ledger: LedgerId) -> bool {
        self.holdings(ledger).values().any(|holding| holding.deleted)
    }

    fn precedes_restore(&self, ledger: LedgerId) -> bool {
        Some(ledger) < self.first_since_restore
    }

    /// Returns whether a bookie has responded, and has every entry that it has acknowledged.
    fn is_complete(&self, bookie: BookieId) -> bool {
        self.inventory.bookies.get(&bookie).is_some_and(|it| it.is_complete)
    }

    /// Returns whether a bookie has entries of a ledger, or may have some that it has not reported.
    fn may_have_replica(&self, metadata: &LedgerMetadata) -> bool {
        let holdings = self.holdings(metadata.ledger);
        let is_unsure = |bookie: BookieId| {
            let has_tombstone = holdings.get(&bookie).is_some_and(|it| it.deleted);
            !has_tombstone && !self.is_complete(bookie) && !self.snapshot.is_decommissioned(bookie)
        };
        holdings.values().any(|it| !it.deleted && it.last.is_some())
            || metadata.bookies().into_iter().any(is_unsure)
    }
}
