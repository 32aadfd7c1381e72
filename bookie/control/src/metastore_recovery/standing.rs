//! Classifies each bookie of a recovery, and finds those that may hide confirmed entries.
//!
//! A bookie counts as missing if it is down or refilling, if it was given up while it had an open ledger, if it has got
//! a new disk since a restore that is undone, or if its disk does not finish its earlier writes within 2 s of the
//! fence. So does one whose journal ends before the position that it has last published as durable. A shorter rollback
//! of a disk cannot be detected: such a bookie must be stopped, or started with `--rolled-back`.
//!
//! One bookie that was running when the metastore was lost must respond, with its disks intact, and an undo needs one
//! for each loss. Older mirrors do not show the bookies that started later, so these are not known to be missing, and
//! the positions of their records are confirmed again. So are those of a log that only missing bookies know.
//!
//! # Terms
//! - A bookie first *responds* with its own state, and later *lists* its ledgers. The *inventory* has all these lists.
//! - A *respondent* is a bookie that has both responded and listed its ledgers.
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down.
//! - A rollback of the metastore leaves two *histories*. A *foreign* bookie has followed the one that is not recovered.
//! - An *undo* brings back what an earlier restore from a backup has left out.
//! - A *silent* address is one that the operator has given, and at which no bookie has responded.
//! - A bookie's *standing* is the class that the recovery assigns to it, which says how far its reports can be trusted.
//! - The *doubt* of a recovery is the set of bookies that are down, or may have lost entries.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::Site;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::doubt::{Doubt, Presence, Unsure};
use super::facts::{ClusterInventory, Facts, Peer, Response};
use super::sources::Sources;
use super::undo::{Undo, known_bookies};

/// What a bookie can contribute to a recovery.
#[derive(Clone, Debug)]
pub(super) enum Standing {
    /// It has responded, and has every entry that it has acknowledged.
    Complete(Respondent),
    /// It has responded. But it is refilling, its journal has lost its end, or it has got a new disk since the restore
    /// that is undone.
    Incomplete(Respondent),
    /// It has responded, and failed later. It may still serve writers.
    Failed,
    /// It does not respond, and may have run since the catalog was mirrored.
    Missing,
    /// It does not respond, and was not registered when the catalog was mirrored.
    Stopped,
    /// An admin has given it up.
    Decommissioned,
}

/// A bookie that has listed its ledgers.
#[derive(Clone, Debug)]
pub(super) struct Respondent {
    pub(super) peer: Peer,
    pub(super) followed: Followed,
}

/// The history that a bookie has followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Followed {
    /// It has followed the recovered history.
    OurHistory,
    /// It was decommissioned since the restore that is undone, and has missed the deletions since then.
    OursUntilDecommission,
    /// It has followed another history, in which the same ids may name other ledgers.
    OtherHistory,
}

/// All bookies of a recovery.
#[derive(Debug, Default)]
pub(super) struct Bookies {
    pub(super) standings: BTreeMap<BookieId, Standing>,
    /// The given addresses that have not responded.
    silent_addresses: BTreeSet<String>,
    /// Whether any responding bookie has a mirror.
    pub(super) has_mirror: bool,
    /// Whether a bookie of the recovered history has refused a rolled-back metastore, and no other bookie has.
    pub(super) is_original: bool,
}

/// Everything that the standing of a bookie depends on.
struct Classifier<'a> {
    /// The catalog after the undo.
    snapshot: &'a Snapshot,
    sources: &'a Sources<'a>,
    undo: &'a Undo<'a>,
    facts: &'a Facts,
    inventory: &'a ClusterInventory,
}

impl Classifier<'_> {
    /// Returns what a bookie can contribute to the recovery.
    fn standing(&self, bookie: BookieId) -> Standing {
        if self.snapshot.is_decommissioned(bookie) {
            return Standing::Decommissioned;
        }

        let Some(response) = self.facts.responses.get(&bookie) else {
            // A rollback of the metastore can split the catalog's history in two. A bookie that was stopped in the
            // history that we recover may still have run in the other one.
            let is_in_other_history = self.sources.named_by_other_history.contains(&bookie);
            if self.was_stopped(bookie) && !is_in_other_history {
                return Standing::Stopped;
            }
            return Standing::Missing;
        };

        // A bookie that has responded but has not listed its ledgers has failed in between.
        if !self.inventory.has_bookie(bookie) {
            return Standing::Failed;
        }

        let respondent =
            Respondent { peer: response.peer.clone(), followed: self.followed(bookie) };
        if self.has_all_entries(response) {
            Standing::Complete(respondent)
        } else {
            Standing::Incomplete(respondent)
        }
    }

    /// Returns whether we know that a bookie was not running when the metastore was lost.
    fn was_stopped(&self, bookie: BookieId) -> bool {
        // Without a mirror we have at most a backup, and any bookie may have started after the backup was made.
        if !self.facts.has_mirror() {
            return false;
        }
        // An undo brings back records from before a restore, and a bookie that is stopped now may have run then.
        if self.undo.can_return_records && self.sources.may_have_run_before_restore(bookie) {
            return false;
        }

        // The mirrors of release 0.1.3 do not record which bookies were registered.
        let Some(registered) = &self.snapshot.registered else { return false };
        !registered.contains(&bookie)
    }

    /// Returns which history of the catalog a responding bookie has followed. A rollback of the metastore can split the
    /// history in two, and ours is the one that we recover.
    fn followed(&self, bookie: BookieId) -> Followed {
        assert!(!self.snapshot.is_decommissioned(bookie), "bookie {bookie} takes no part");
        if self.sources.foreign.contains(&bookie) {
            Followed::OtherHistory
        } else if self.sources.catalog.is_decommissioned(bookie) {
            // The bookie is decommissioned in `sources.catalog`, but not in `self.snapshot`, the same catalog after the
            // undo of a restore. So the undo has readmitted the bookie.
            Followed::OursUntilDecommission
        } else {
            Followed::OurHistory
        }
    }

    /// Returns whether a bookie that has listed its ledgers still has every entry that it has acknowledged.
    fn has_all_entries(&self, response: &Response) -> bool {
        let bookie = response.peer.id;
        let is_listed_as_complete = self.inventory.is_complete[&bookie];
        // If the bookie has got a new disk after a restore, it has refilled only the ledgers of the restored catalog.
        // So it lacks the records that the undo of that restore brings back.
        let lacks_returning_records =
            self.undo.can_return_records && self.undo.bookies_with_changed_disks.contains(&bookie);
        let is_truncated = response.has_truncated_journal(self.sources.catalog);

        is_listed_as_complete && !lacks_returning_records && !is_truncated
    }

    /// Returns whether we know that the history which we recover is the original one, and not one that a rollback of
    /// the metastore has split off. The bookies in `sources.foreign` have followed the history that we do not recover.
    ///
    /// A bookie that has refused a rolled-back metastore has the original history. But it may still remember a refusal
    /// from an earlier rollback. So if bookies of both histories report a refusal, neither counts as the original.
    fn is_our_history_original(&self) -> bool {
        let mut refusers = BTreeSet::new();
        for bookie in self.inventory.bookies() {
            if self.facts.responses[&bookie].survey.has_refused_rollback {
                refusers.insert(bookie);
            }
        }
        !refusers.is_empty() && refusers.is_disjoint(&self.sources.foreign)
    }
}

impl Bookies {
    /// Determines what each bookie can contribute to the recovery. `snapshot` is the catalog with `undo` applied.
    pub(super) fn classify(
        snapshot: &Snapshot,
        sources: &Sources<'_>,
        undo: &Undo<'_>,
        facts: &Facts,
        inventory: &ClusterInventory,
    ) -> Self {
        for bookie in inventory.bookies() {
            assert!(facts.responses.contains_key(&bookie), "bookie {bookie} has not responded");
        }

        // The catalog lacks the bookies that have joined after it was copied. If a rollback has split its history, it
        // also lacks those that have joined only in the history that we do not recover.
        let mut ids = known_bookies(snapshot);
        ids.extend(facts.responses.keys());
        ids.extend(&sources.named_by_other_history);

        let classifier = Classifier { snapshot, sources, undo, facts, inventory };
        Self {
            standings: ids.into_iter().map(|id| (id, classifier.standing(id))).collect(),
            silent_addresses: facts.silent_given_addresses(),
            has_mirror: facts.has_mirror(),
            is_original: classifier.is_our_history_original(),
        }
    }

    /// Returns the standing of a bookie. A bookie that is known only from a ledger's ensemble counts as missing.
    pub(super) fn standing(&self, id: BookieId) -> &Standing {
        self.standings.get(&id).unwrap_or(&Standing::Missing)
    }

    /// Returns the bookies that have listed their ledgers.
    pub(super) fn respondents(&self) -> impl Iterator<Item = &Respondent> {
        self.standings.values().filter_map(Standing::respondent)
    }

    /// Returns the addresses of the respondents that have followed another history.
    pub(super) fn foreign_addresses(&self) -> Vec<String> {
        let foreign = self.respondents().filter(|bookie| bookie.followed == Followed::OtherHistory);
        foreign.map(|bookie| bookie.peer.address.clone()).collect()
    }

    /// Returns whether a bookie has listed its ledgers, and has followed `history`.
    pub(super) fn has_followed(&self, id: BookieId, history: Followed) -> bool {
        self.standing(id).respondent().is_some_and(|bookie| bookie.followed == history)
    }

    /// Returns the bookies that may have acknowledged entries which they have not reported. `in_any_ledger` has the
    /// bookies that any ledger names, and `in_open_ledger` those in the last ensemble of an open ledger.
    pub(super) fn doubt(
        &self,
        snapshot: &Snapshot,
        in_any_ledger: &BTreeSet<BookieId>,
        in_open_ledger: &BTreeSet<BookieId>,
    ) -> Doubt {
        // An open ledger may name a bookie that was not classified. Such a bookie counts as missing.
        let mut ids = in_open_ledger.clone();
        ids.extend(self.standings.keys());

        let mut unsure = BTreeMap::new();
        for id in ids {
            let is_unsure = match self.standing(id) {
                Standing::Complete(_) => false,
                // A decommissioned bookie gets no new ledgers, so it matters only for open ledgers that still name it.
                Standing::Decommissioned => in_open_ledger.contains(&id),
                Standing::Incomplete(_)
                | Standing::Failed
                | Standing::Missing
                | Standing::Stopped => true,
            };
            if is_unsure {
                let bookie = Unsure {
                    site: snapshot.last_registration(id).as_ref().map(Site::of),
                    presence: self.presence(id, snapshot),
                    has_ledgers: in_any_ledger.contains(&id),
                };
                unsure.insert(id, bookie);
            }
        }

        let unknown_count = self.count_unknown_bookies(&unsure, snapshot);
        Doubt { bookies: unsure, unknown_count }
    }

    /// Returns whether an unsure bookie was in the cluster when the catalog was last mirrored. We infer that from its
    /// standing, which says how it has responded to this recovery.
    fn presence(&self, id: BookieId, snapshot: &Snapshot) -> Presence {
        match self.standing(id) {
            // Nothing shows that these bookies had stopped by then, so they count as registered.
            Standing::Incomplete(_) | Standing::Failed | Standing::Missing => Presence::Registered,
            Standing::Stopped if self.is_replaced(id, snapshot) => Presence::Replaced,
            Standing::Stopped => Presence::Stopped,
            Standing::Decommissioned => Presence::Decommissioned,
            Standing::Complete(_) => unreachable!("a complete bookie is never unsure"),
        }
    }

    /// Returns whether another bookie responds at the addresses of a stopped one.
    fn is_replaced(&self, stopped: BookieId, snapshot: &Snapshot) -> bool {
        // A peer's `address` is a list that is joined in the same way.
        let address = last_addresses(snapshot, stopped).join(", ");
        self.respondents().any(|respondent| respondent.peer.address == address)
    }

    /// Counts the bookies that do not respond and may be too new for the catalog. `unsure` has the known bookies that
    /// may have acknowledged entries which they have not reported.
    ///
    /// Suppose that three of the operator's addresses do not respond, and the catalog knows two bookies that are down.
    /// These explain two of the addresses, so the third counts as an unknown bookie.
    fn count_unknown_bookies(
        &self,
        unsure: &BTreeMap<BookieId, Unsure>,
        catalog: &Snapshot,
    ) -> usize {
        let mut explained_addresses = 0;
        for (&id, bookie) in unsure {
            let is_down = matches!(self.standing(id), Standing::Missing | Standing::Stopped);
            if !is_down {
                continue;
            }

            // A bookie that may have run may also have changed its address, so it can explain any silent address. One
            // that has stayed stopped explains only its own.
            let addresses = last_addresses(catalog, id);
            let has_silent_address =
                addresses.iter().any(|address| self.silent_addresses.contains(address));
            if bookie.may_have_run() || has_silent_address {
                explained_addresses += 1;
            }
        }

        // The operator need not give every address, so more bookies may be down than addresses are silent.
        self.silent_addresses.len().saturating_sub(explained_addresses)
    }
}

/// Returns the addresses with which a bookie has last registered.
fn last_addresses(snapshot: &Snapshot, bookie: BookieId) -> Vec<String> {
    match snapshot.last_registration(bookie) {
        Some(registration) => registration.addresses,
        None => Vec::new(),
    }
}

impl Standing {
    const fn respondent(&self) -> Option<&Respondent> {
        match self {
            Self::Complete(respondent) | Self::Incomplete(respondent) => Some(respondent),
            Self::Failed | Self::Missing | Self::Stopped | Self::Decommissioned => None,
        }
    }

    /// Returns whether the bookie may have entries besides those that it has reported.
    pub(super) const fn is_unsure(&self) -> bool {
        match self {
            Self::Incomplete(_) | Self::Failed | Self::Missing | Self::Stopped => true,
            Self::Complete(_) | Self::Decommissioned => false,
        }
    }
}
