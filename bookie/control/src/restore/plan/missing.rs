//! The bookies whose entries a restore may be missing.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::{Rule, Site};
use inkfast_catalog::Kind;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};

use super::{Plan, Witness};
use crate::restore::doubt::{Doubt, Unsure};
use crate::restore::undo::may_have_run;

impl Plan {
    /// Finds the bookies that may have acknowledged entries which they have not reported, and the open ledgers that
    /// this concerns. `set_aside` has the mirrors by which restores are undone.
    pub(super) fn find_doubt(&mut self, set_aside: &[Snapshot]) -> Doubt {
        let restores = set_aside
            .iter()
            .flat_map(|it| [it.first_ledger_since_restore(), self.first_since_restore]);
        let restores: BTreeSet<_> = restores.flatten().collect();
        let open = Vec::from_iter(self.open_ledgers());
        let members = || {
            open.iter().flat_map(|it| it.last_fragment().ensemble.iter().map(|id| (it.ledger, *id)))
        };
        let mut absent = self.absent_bookies();
        absent.extend(members().map(|(_, id)| id).filter(|id| self.is_absent(*id)));
        let named: BTreeSet<_> = self.ledgers.values().flat_map(LedgerMetadata::bookies).collect();
        // A backup does not tell what has happened since.
        let registered = self.snapshot.registered.as_ref().filter(|_| self.inventory.has_mirror);
        let unsure = |id: BookieId| {
            let last = self.snapshot.last_registration(id);
            let is_there =
                |it: &Witness| last.iter().any(|at| at.addresses.join(", ") == it.address);
            let unsure = Unsure {
                site: last.as_ref().map(Site::of),
                was_registered: !absent.contains(&id)
                    || self.inventory.failed.contains(&id)
                    || self.inventory.strangers.contains(&id)
                    || last.is_none() && named.contains(&id)
                    || registered.is_none_or(|it| it.contains(&id)),
                has_ledgers: named.contains(&id),
                is_replaced: self.inventory.bookies.values().any(is_there),
            };
            (id, unsure)
        };
        // Such a bookie has stored nothing since, so it counts only in the ensembles that name it.
        let emptied = |(_, id): (LedgerId, BookieId)| {
            (id, Unsure { was_registered: false, is_replaced: true, ..unsure(id).1 })
        };
        let mut bookies: BTreeMap<_, _> = members()
            .filter(|(ledger, id)| self.has_lost(*id, *ledger, &restores))
            .map(emptied)
            .collect();
        bookies.extend(absent.iter().copied().chain(self.incomplete_bookies()).map(unsure));
        // The snapshot may not know the newest bookies. An idle one explains no address but its own.
        let silent = &self.inventory.silent_addresses;
        let may_be_silent = |id: &&BookieId| {
            let mut addresses =
                self.snapshot.last_registration(**id).into_iter().flat_map(|it| it.addresses);
            bookies[*id].may_have_run() || addresses.any(|it| silent.contains(&it))
        };
        let explained = absent.difference(&self.inventory.failed).filter(may_be_silent).count();
        let doubt = Doubt { bookies, unknown: silent.len().saturating_sub(explained) };
        self.report.needs_all_bookies =
            !self.inventory.can_close && absent.len() + doubt.unknown > 0;
        self.report_doubt(&doubt, |_, _| true);
        doubt
    }

    /// Widens the doubt for the logs and ledgers that an undo concerns. Its mirrors may be outdated, so every bookie
    /// that has not responded may have run before the restore, even one that is idle or decommissioned now.
    pub(super) fn find_doubt_of_undo(&mut self, mut doubt: Doubt, set_aside: &[Snapshot]) -> Doubt {
        let is_undone =
            |plan: &Self, id| plan.precedes_restore(id) && !plan.report.orphans.contains(&id);
        let is_any_undone =
            !self.undone.is_empty() || self.open_ledgers().any(|it| is_undone(self, it.ledger));
        if set_aside.is_empty() || !is_any_undone {
            return doubt;
        }
        let kinds = [Kind::Cookie, Kind::LastRegistration, Kind::Decommissioned];
        let known = set_aside.iter().chain([&self.snapshot]).flat_map(|it| bookies_of(it, &kinds));
        for bookie in known.filter(|it| !self.inventory.bookies.contains_key(it)) {
            if may_have_run(bookie, set_aside) {
                doubt.bookies.entry(bookie).or_default().was_registered = true;
            }
        }
        self.report_doubt(&doubt, is_undone);
        doubt
    }

    /// Reports the bookies of a doubt, and the open ledgers whose entries they may hide, among those that it concerns.
    fn report_doubt(&mut self, doubt: &Doubt, concerns: impl Fn(&Self, LedgerId) -> bool) {
        let is_uncertain = |it: &&LedgerMetadata| {
            self.inventory.can_close
                && concerns(self, it.ledger)
                && doubt.may_hide(Rule::of(it), &it.last_fragment().ensemble)
        };
        let uncertain =
            Vec::from_iter(self.open_ledgers().filter(is_uncertain).map(|it| it.ledger));
        let (report, snapshot) = (&mut self.report, &self.snapshot);
        report.uncertain_ledgers.extend(uncertain);
        let relevant = doubt.bookies.iter().filter(|(_, it)| it.was_registered || it.has_ledgers);
        report.unsure_bookies = relevant.map(|(id, _)| (*id, snapshot.address_of(*id))).collect();
        report.unsure_count = report.unsure_bookies.len() + doubt.unknown;
    }

    /// Returns the ledgers whose end neither the snapshot nor a successor tells.
    fn open_ledgers(&self) -> impl Iterator<Item = &LedgerMetadata> {
        let open = self.unclosed.keys().filter(|id| !self.ends.contains_key(id));
        open.filter_map(|id| self.ledgers.get(id))
    }

    /// Returns whether a bookie's replica of an open ledger may be gone, without a refill or a move.
    ///
    /// An admin has given the bookie up, or it has got a new disk while a restored backup did not know the ledger.
    /// `restores` has the first ledger id of each restore that is undone.
    fn has_lost(&self, bookie: BookieId, ledger: LedgerId, restores: &BTreeSet<LedgerId>) -> bool {
        let restored_at = restores.iter().find(|first| ledger < **first);
        let has_new_disk = |(witness, restored_at): (&Witness, &LedgerId)| {
            witness.oldest_mirror.is_none_or(|revision| revision >= restored_at.get())
        };
        let is_gone = self.snapshot.is_decommissioned(bookie)
            || self.inventory.bookies.get(&bookie).zip(restored_at).is_some_and(has_new_disk);
        // No log continues after an orphan.
        is_gone && !self.report.orphans.contains(&ledger)
    }

    /// Returns the bookies of the snapshot, and those of other sources, that have not responded.
    pub(super) fn absent_bookies(&self) -> BTreeSet<BookieId> {
        let others = self.inventory.failed.union(&self.inventory.strangers).copied();
        self.known_bookies().chain(others).filter(|it| self.is_absent(*it)).collect()
    }

    /// Returns the bookies of the snapshot. Up to 0.1.3, one that a restored backup lacks has no cookie until it restarts.
    pub(super) fn known_bookies(&self) -> impl Iterator<Item = BookieId> {
        bookies_of(&self.snapshot, &[Kind::Cookie, Kind::LastRegistration])
    }

    fn is_absent(&self, bookie: BookieId) -> bool {
        !self.inventory.bookies.contains_key(&bookie) && !self.snapshot.is_decommissioned(bookie)
    }

    pub(super) fn incomplete_bookies(&self) -> impl Iterator<Item = BookieId> {
        self.inventory.bookies.iter().filter(|(_, witness)| !witness.is_complete).map(|(id, _)| *id)
    }
}

/// Returns the bookies that have a key of one of these kinds.
fn bookies_of(snapshot: &Snapshot, kinds: &[Kind]) -> impl Iterator<Item = BookieId> {
    kinds.iter().flat_map(|kind| snapshot.of_kind(*kind)).filter_map(|(key, _)| key.bookie())
}
