//! Plans the catalog of a recovered metastore: the newest [`Snapshot`], rolled forward by what the bookies store.
//!
//! A recovery destroys nothing. It completes only deletions that a tombstone or a later segment proves. It revises
//! an earlier restore only if that has not asked the bookies.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use inkfast::placement::Rule;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::settings::StoredOptions;
use inkfast_catalog::{CatalogError, Key, Kind};
use inkfast_protocol::log::{Link, LogMetadata, Relinked, RestoreCause, relink};
use inkfast_protocol::rebuild::{Closing, End, follow_moves, label, rebuild, roll_forward};
use inkfast_protocol::{BookieId, EntryId, ForcedEnd, LedgerId, LedgerMetadata, LedgerState};
use prost::Message;

use super::doubt::Doubt;
use super::facts::Holdings;
use super::fate::{self, Evidence, Fate};
use super::relocation::Relocation;
use super::report::{InForce, Report};
use super::standing::{Bookies, Followed, Standing};
use super::undo::Undo;

mod finish;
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
    report: Report,
    /// Whether the writers are fenced, and the operator has accepted any loss.
    may_be_written: bool,
}

/// The links that the bookies have for ledgers that the snapshot lacks, by the name of their log.
type Links = BTreeMap<String, Vec<Link>>;

impl Plan {
    /// Rolls a snapshot forward. Afterwards, the [`relocations`](Self::relocations) and then the
    /// [`closings`](Self::closings) are to be carried out.
    pub(super) fn new(
        snapshot: Snapshot,
        undo: &Undo<'_>,
        bookies: Bookies,
        stored: BTreeMap<LedgerId, Holdings>,
    ) -> Result<Self, CatalogError> {
        let foreign = bookies.respondents().filter(|it| it.1 == Followed::Other);
        let foreign_bookies = Vec::from_iter(foreign.map(|it| it.0.address.clone()));
        let is_contested = !foreign_bookies.is_empty() && !bookies.is_original;
        let changed_acls = undo.changed_acls.clone();
        let report = Report { foreign_bookies, is_contested, changed_acls, ..Report::default() };
        let first_since_restore = snapshot.first_ledger_since_restore();
        let mut plan =
            Self { first_since_restore, snapshot, bookies, stored, report, ..Self::default() };
        let forked = plan.forget_other_histories();
        plan.take_known_ledgers();
        let (links, unlabelled) = plan.add_new_ledgers(undo);
        let logs = plan.relink_logs(links, undo)?;
        let ledgers = plan.ledgers.values().filter(|_| plan.bookies.has_mirror);
        plan.relocations = ledgers.filter_map(|it| plan.relocation(it, &undo.catalogs)).collect();
        let has_moved = plan.relocations.iter().any(|it| it.has_moved);
        let is_as_before = undo.has_same_bookies && undo.emptied.is_empty() && !has_moved;
        let doubt = plan.find_doubt();
        plan.report.logs = logs.len();
        for (name, log) in logs {
            let keeps_gap = undo.logs.contains_key(&log.id)
                && !(is_as_before && undo.mirrored.contains(&log.id));
            let is_open = !plan.bookies.can_close || unlabelled > Some(log.last().ledger);
            let may_have_more = keeps_gap || is_open || forked.contains(&name);
            plan.put_log(name, log, may_have_more, &doubt)?;
        }
        Ok(plan)
    }

    /// Returns the ledgers whose ensembles must be checked against the entries that the bookies store.
    pub(super) fn relocations(&self) -> &[Relocation] {
        &self.relocations
    }

    /// Records the outcome of a relocation.
    pub(super) fn set_relocated(&mut self, relocated: LedgerMetadata) {
        self.ledgers.insert(relocated.ledger, relocated);
    }

    /// Returns the ledgers to close from the entries that the bookies store. Clients recover the other unclosed ones
    /// later.
    pub(super) fn closings(&self) -> impl Iterator<Item = (LedgerId, Closing)> {
        let open = self.bookies.can_close.then_some(End::Open);
        self.unclosed.iter().filter_map(move |(id, known_from)| {
            let end = self.ends.get(id).copied().or(open)?;
            let metadata = self.ledgers.get(id)?.clone();
            Some((*id, Closing::new(metadata, *known_from, end, self.holdings(*id))))
        })
    }

    /// Returns what the bookies store of a ledger.
    pub(super) fn holdings(&self, ledger: LedgerId) -> &Holdings {
        static NONE: Holdings = BTreeMap::new();
        self.stored.get(&ledger).unwrap_or(&NONE)
    }

    /// Returns the bookies that can list the entries of a ledger, and store `entry` or a later entry.
    pub(super) fn holders(&self, ledger: LedgerId, entry: EntryId) -> Vec<BookieId> {
        let holdings = self.holdings(ledger).iter().filter(|_| self.bookies.can_close);
        holdings.filter(|it| it.1.last >= Some(entry.get())).map(|it| *it.0).collect()
    }

    /// Records the outcome of a closing.
    pub(super) fn set_closed(&mut self, mut closed: LedgerMetadata) {
        if self.report.uncertain_ledgers.contains(&closed.ledger) {
            let doubt = "too few bookies responded to a restore of the metastore".to_owned();
            closed.forced_end = Some(Box::new(ForcedEnd { by: "restore".into(), at_ms: 0, doubt }));
        }
        self.ledgers.insert(closed.ledger, closed);
    }

    /// Returns what the recovery has found.
    pub fn report(&self) -> Report {
        let in_force = InForce::of(&self.snapshot);
        Report { ledgers: self.ledgers.len(), in_force, ..self.report.clone() }
    }

    /// Drops the replicas of another history: they have the id of a ledger of this history, but another writer. Returns
    /// the logs that have records in another history, where their next positions may already have been confirmed.
    fn forget_other_histories(&mut self) -> BTreeSet<String> {
        let mut forked = BTreeSet::new();
        for (&id, holdings) in &mut self.stored {
            let value = |key: Key| self.snapshot.get(&key);
            let known = value(Key::Ledger(id)).and_then(|it| LedgerMetadata::decode(it).ok());
            let is_foreign = self.bookies.all_followed(Followed::Other, holdings.keys());
            // The snapshot may be too old to know the ledger. Then the bookies of this history tell us its writer.
            let mut of_this_history = holdings
                .iter()
                .filter(|it| !self.bookies.all_followed(Followed::Other, once(it.0)));
            let own = known.map(|it| it.writer.0.as_bytes().to_vec());
            let own = own.or_else(|| of_this_history.find_map(|it| it.1.writer.clone()));
            let is_other = |writer: &Option<_>| writer.is_some() && *writer != own;
            let others: Holdings = match own {
                Some(_) => holdings.extract_if(.., |_, it| is_other(&it.writer)).collect(),
                None if is_foreign && value(Key::Deleted(id)).is_none() => holdings.clone(),
                None => continue,
            };
            let labels = others.values().filter_map(|it| it.fragment.as_ref()?.label.as_ref());
            forked.extend(labels.filter_map(|it| Some(it.link(id)?.0.to_owned())));
        }
        forked
    }

    /// Moves the snapshot's ledgers out of its keys, without those that were deleted since.
    fn take_known_ledgers(&mut self) {
        let known = self.snapshot.of_kind(Kind::Ledger);
        let known = known.filter_map(|(_, value)| LedgerMetadata::decode(value).ok());
        let known: Vec<_> = known.filter(|metadata| metadata.encode().is_ok()).collect();
        let is_everyone_here = self.bookies.standings.values().all(Standing::is_sure);
        for mut metadata in known {
            let (id, known_from) = (metadata.ledger, metadata.last_fragment().first);
            let holdings = self.holdings(id);
            roll_forward(&mut metadata, holdings);
            if !self.bookies.has_mirror {
                follow_moves(&mut metadata, holdings);
            }
            let fate = fate::decide(Evidence {
                is_mirror: self.bookies.has_mirror,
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

    /// Returns the relocation that a ledger needs, if any. Either the snapshot or the other `mirrors` may have missed a
    /// move.
    fn relocation(&self, metadata: &LedgerMetadata, mirrors: &[&Snapshot]) -> Option<Relocation> {
        let (key, holdings) = (Key::Ledger(metadata.ledger), self.holdings(metadata.ledger));
        let versions = mirrors.iter().filter_map(|it| it.get(&key));
        let versions = versions.filter_map(|it| LedgerMetadata::decode(it).ok()).collect();
        let last = holdings.values().filter_map(|it| it.last).max().map(EntryId::new);
        let end = match (metadata.entry_count(), self.ends.get(&metadata.ledger)) {
            (Some(count), _) | (None, Some(&End::Exactly(count))) => EntryId::new(count),
            _ => EntryId::after(last),
        };
        let is_sure = |bookie| self.bookies.standing(bookie).is_sure();
        Relocation::if_needed(metadata, versions, end, holdings, is_sure)
    }

    /// Adds the ledgers that only the bookies know. Also returns the highest id of those without a label: a writer
    /// of an earlier release may have appended any of them to any log.
    fn add_new_ledgers(&mut self, undo: &Undo<'_>) -> (Links, Option<LedgerId>) {
        let (mut links, mut unlabelled, mut new) = (Links::new(), None, Vec::new());
        for (id, holdings) in &self.stored {
            let is_known = self.ledgers.contains_key(id) || self.has(Key::Ledger(*id));
            if is_known || self.is_deleted(*id) || holdings.values().all(|it| it.last.is_none()) {
                continue;
            }
            let label = label(holdings);
            let link = label.map(|label| label.link(*id));
            // A ledger is abandoned, and joins no log, if it belongs to another history, or if an earlier restore has
            // left it out and its log has continued without it. If only decommissioned bookies have it, they may have
            // missed its deletion.
            let undone = link.flatten().and_then(|(_, link)| undo.logs.get(&link.log));
            let is_abandoned = Some(*id) < *undone.unwrap_or(&self.first_since_restore)
                || self.bookies.all_followed(Followed::Other, holdings.keys())
                || !self.precedes_restore(*id)
                    && self.bookies.all_followed(Followed::Partly, holdings.keys());
            match link {
                _ if is_abandoned => {}
                Some(Some((name, link))) => links.entry(name.to_owned()).or_default().push(link),
                Some(None) => {}
                None => unlabelled = Some(*id),
            }
            match rebuild(*id, holdings) {
                // Such a ledger may be a segment of a protected log. It goes to lost+found, because in the default
                // namespace the wrong clients could read it.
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
        undo: &Undo<'_>,
    ) -> Result<Vec<(String, LogMetadata)>, CatalogError> {
        let (mut known, mut logs) = (BTreeMap::new(), Vec::new());
        for (key, value) in self.snapshot.of_kind(Kind::Log) {
            if let Key::Log(name) = key {
                links.entry(name.clone()).or_default();
                known.insert(name, LogMetadata::decode(value)?);
            }
        }
        for (name, links) in links {
            let known = known.remove(&name);
            let before = known.as_ref().map(|log| (log.id, log.last().ledger));
            let is_deleted = |id| self.is_deleted(id) || self.report.vanished_ledgers.contains(&id);
            let relinked = relink((known, self.snapshot.revision), links, is_deleted);
            let Some(Relinked { log, ends, replaced, lacks_segment }) = relinked else { continue };
            match before.filter(|(id, _)| *id == log.id) {
                None => self.report.new_logs.push(name.clone()),
                Some((id, last)) if last != log.last().ledger || undo.mirrored.contains(&id) => {
                    self.report.rolled_forward.push(name.clone())
                }
                Some(_) => {}
            }
            self.report.gaps.extend(lacks_segment.then(|| name.clone()));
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
        let segments = self.ledgers.values_mut().filter(|it| it.log.is_some());
        for orphan in segments.filter(|it| !linked.contains(&it.ledger)) {
            self.snapshot.keys.remove(&Key::namespace_of(orphan).to_string());
            (orphan.log, orphan.namespace) = (None, LOST_AND_FOUND.to_owned());
            self.report.orphans.push(orphan.ledger);
        }
    }

    /// Finds the bookies that may have entries which they have not reported, and the open ledgers that this affects.
    fn find_doubt(&mut self) -> Doubt {
        let Self { bookies, report, ledgers, snapshot, .. } = self;
        let open = self.unclosed.keys().filter(|id| !self.ends.contains_key(id));
        let open = open.filter_map(|id| ledgers.get(id));
        let mut members = BTreeSet::new();
        for ledger in open.clone() {
            // An orphan is in no log, so a wrong end cannot make a log reuse positions. Its decommissioned bookies
            // therefore raise no doubt.
            let is_orphan = report.orphans.contains(&ledger.ledger);
            let ensemble = ledger.last_fragment().ensemble.iter();
            members.extend(ensemble.filter(|id| !(is_orphan && snapshot.is_decommissioned(**id))));
        }
        let named = ledgers.values().flat_map(LedgerMetadata::bookies).collect();
        let doubt = bookies.doubt(snapshot, &named, &members);
        let closed = open.filter(|_| bookies.can_close);
        let hidden = closed.filter(|it| doubt.may_hide(Rule::of(it), &it.last_fragment().ensemble));
        report.uncertain_ledgers = hidden.map(|it| it.ledger).collect();
        let relevant = doubt.bookies.iter().filter(|(_, it)| it.was_registered || it.has_ledgers);
        report.unsure_bookies = relevant.map(|(id, _)| (*id, snapshot.address_of(*id))).collect();
        report.unsure_count = report.unsure_bookies.len() + doubt.unknown;
        let is_anyone_down = doubt.bookies.keys().any(|id| !bookies.standing(*id).is_sure());
        report.needs_all_bookies = !bookies.can_close && (is_anyone_down || doubt.unknown > 0);
        doubt
    }

    /// Stores a log. If its last records may be missing, it gets a gap at its next takeover.
    fn put_log(
        &mut self,
        name: String,
        mut log: LogMetadata,
        may_have_more: bool,
        doubt: &Doubt,
    ) -> Result<(), CatalogError> {
        let last = self.ledgers.get(&log.last().ledger);
        // Even after a closed segment, there may be another one that only the unsure bookies know.
        let stored = self.snapshot.get(&Key::Options(log.id));
        let stored = stored.and_then(|it| Rule::of_stored(&StoredOptions::decode(&it[..]).ok()?));
        let mut rules = last.map(Rule::of).into_iter().chain(stored);
        let may_miss_entries = !log.sealed
            && (self.report.uncertain_ledgers.contains(&log.last().ledger)
                || rules.any(|rule| doubt.may_hide(rule, &[])));
        if may_miss_entries && self.bookies.can_close && !log.deleting {
            self.report.uncertain_logs.push(name.clone());
        }
        let is_uncertain = may_miss_entries || may_have_more && !log.sealed;
        if log.restored.map_or(is_uncertain, |cause| cause == RestoreCause::BackupAlone) {
            log.restored = Some(RestoreCause::UncertainEnd);
        }
        if (log.restored.is_some() || last.is_none()) && !log.deleting {
            self.report.gaps.insert(name.clone());
        }
        self.snapshot.keys.insert(Key::Log(name).into(), log.encode()?.into());
        Ok(())
    }

    fn add(&mut self, mut metadata: LedgerMetadata, known_from: EntryId) {
        if metadata.entry_count().is_none() {
            metadata.state = LedgerState::InRecovery;
            self.unclosed.insert(metadata.ledger, known_from);
        }
        self.ledgers.insert(metadata.ledger, metadata);
    }

    /// Removes a ledger from the plan. If `is_deleted` is set, the bookies also delete what they still have of it.
    fn remove(&mut self, id: LedgerId, is_deleted: bool) {
        let Some(metadata) = self.ledgers.remove(&id) else { return };
        self.unclosed.remove(&id);
        let keys = [metadata.request.map(Key::Request), Some(Key::namespace_of(&metadata))];
        keys.iter().flatten().for_each(|key| drop(self.snapshot.keys.remove(&key.to_string())));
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

    /// Returns whether a bookie has entries of a ledger, or may have some that it has not reported.
    fn may_have_replica(&self, metadata: &LedgerMetadata) -> bool {
        let holdings = self.holdings(metadata.ledger);
        let is_unsure = |bookie: BookieId| {
            let has_tombstone = holdings.get(&bookie).is_some_and(|it| it.deleted);
            !has_tombstone && !self.bookies.standing(bookie).is_sure()
        };
        holdings.values().any(|it| !it.deleted && it.last.is_some())
            || metadata.bookies().into_iter().any(is_unsure)
    }
}
