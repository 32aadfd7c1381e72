//! Classifies each bookie of a restore, and finds those that may hide confirmed entries.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::Site;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::doubt::{Doubt, Unsure};
use super::facts::{Facts, Listing, Peer};
use super::sources::Sources;
use super::undo::{Undo, known_bookies, may_have_run};

/// What a bookie can contribute to a restore.
#[derive(Clone, Debug)]
pub(super) enum Standing {
    /// It has responded, and has every entry that it has acknowledged.
    Complete(Peer, Followed),
    /// It has responded. But it is refilling, its journal has lost its end, or it has got a new disk since the restore
    /// that is undone.
    Incomplete(Peer, Followed),
    /// It has responded, and failed later. It may still serve writers.
    Failed,
    /// It does not respond, and may have run since the catalog was mirrored.
    Missing,
    /// It does not respond, and was not registered then.
    Stopped,
    /// An admin has given it up.
    Decommissioned,
}

/// The history that a bookie has followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Followed {
    This,
    /// It was decommissioned since the restore that is undone, and has missed the deletions since then.
    Partly,
    /// In the other history, the same ids may name other ledgers.
    Other,
}

/// All bookies of a restore.
#[derive(Debug, Default)]
pub(super) struct Bookies {
    pub(super) standings: BTreeMap<BookieId, Standing>,
    /// The given addresses that have not responded.
    silent: BTreeSet<String>,
    pub(super) can_close: bool,
    pub(super) has_mirror: bool,
    /// Whether a bookie of the restored history has refused a rolled-back metastore, and no other bookie has.
    pub(super) is_original: bool,
}

impl Bookies {
    /// `snapshot` is the catalog after the undo.
    pub(super) fn classify(
        snapshot: &Snapshot,
        sources: &Sources<'_>,
        undo: &Undo<'_>,
        facts: &Facts,
        listing: &Listing,
    ) -> Self {
        // Neither a backup nor a mirror that was set aside tells which bookies have run since.
        let registered = snapshot.registered.as_ref().filter(|_| facts.has_mirror());
        let is_undone = |id| undo.has_effect && may_have_run(id, &sources.set_aside);
        let is_stopped = |id| registered.is_some_and(|it| !it.contains(&id)) && !is_undone(id);
        let classify = |id| {
            let response = match facts.responses.get(&id) {
                _ if snapshot.is_decommissioned(id) => return Standing::Decommissioned,
                Some(response) => response,
                None if is_stopped(id) && !sources.strangers.contains(&id) => {
                    return Standing::Stopped;
                }
                None => return Standing::Missing,
            };
            let Some(is_complete) = listing.is_complete.get(&id) else { return Standing::Failed };
            let followed = match sources.catalog.is_decommissioned(id) {
                _ if sources.foreign.contains(&id) => Followed::Other,
                true => Followed::Partly,
                false => Followed::This,
            };
            let is_emptied = undo.has_effect && undo.emptied.contains(&id);
            match *is_complete && !is_emptied && !response.is_behind(sources.catalog) {
                true => Standing::Complete(response.peer.clone(), followed),
                false => Standing::Incomplete(response.peer.clone(), followed),
            }
        };
        let mut ids = known_bookies(snapshot);
        ids.extend(facts.responses.keys().chain(&sources.strangers));
        // A refusal may be left from an earlier rollback, so those of two histories decide nothing.
        let has_refused = |id: &&BookieId| facts.responses[*id].survey.has_refused_rollback;
        let refusers = listing.is_complete.keys().filter(has_refused);
        let silent = facts.silent.iter().filter(|it| it.0.is_none());
        Self {
            standings: ids.into_iter().map(|id| (id, classify(id))).collect(),
            silent: silent.flat_map(|it| it.1.clone()).collect(),
            can_close: facts.responses.values().all(|it| it.can_close),
            has_mirror: facts.has_mirror(),
            is_original: refusers.map(|id| sources.foreign.contains(id)).max() == Some(false),
        }
    }

    /// A bookie that only a ledger names is missing.
    pub(super) fn standing(&self, id: BookieId) -> &Standing {
        self.standings.get(&id).unwrap_or(&Standing::Missing)
    }

    /// Returns the bookies that have listed their ledgers.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = (&Peer, Followed)> {
        self.standings.values().filter_map(Standing::witness)
    }

    /// Returns whether all of some bookies have followed this history.
    pub(super) fn all_followed<'a>(
        &self,
        history: Followed,
        mut ids: impl Iterator<Item = &'a BookieId>,
    ) -> bool {
        ids.all(|id| self.standing(*id).witness().is_some_and(|it| it.1 == history))
    }

    /// Returns the bookies that may have acknowledged entries which they have not reported. `named` has those that any
    /// ledger names, and `members` those of the open ledgers.
    pub(super) fn doubt(
        &self,
        snapshot: &Snapshot,
        named: &BTreeSet<BookieId>,
        members: &BTreeSet<BookieId>,
    ) -> Doubt {
        let (mut bookies, mut explained) = (BTreeMap::new(), 0);
        for &id in BTreeSet::from_iter(self.standings.keys().chain(members)) {
            let (standing, last) = (self.standing(id), snapshot.last_registration(id));
            let addresses = last.as_ref().map_or(&[][..], |it| &it.addresses);
            let is_there = |(peer, _): (&Peer, _)| peer.address == addresses.join(", ");
            let (was_registered, is_replaced) = match standing {
                Standing::Incomplete(..) | Standing::Failed | Standing::Missing => (true, false),
                Standing::Stopped => (false, self.witnesses().any(is_there)),
                // It has stored nothing since, so it counts only in the ensembles that name it.
                Standing::Decommissioned if members.contains(&id) => (false, true),
                Standing::Decommissioned | Standing::Complete(..) => continue,
            };
            let (site, has_ledgers) = (last.as_ref().map(Site::of), named.contains(&id));
            let unsure = Unsure { site, was_registered, has_ledgers, is_replaced };
            // The catalog may not know the newest bookies. An idle one explains no silent address but its own.
            let is_silent = addresses.iter().any(|it| self.silent.contains(it));
            let is_down = matches!(standing, Standing::Missing | Standing::Stopped);
            explained += usize::from(is_down && (is_silent || unsure.may_have_run()));
            bookies.insert(id, unsure);
        }
        Doubt { bookies, unknown: self.silent.len().saturating_sub(explained) }
    }
}

impl Standing {
    const fn witness(&self) -> Option<(&Peer, Followed)> {
        match self {
            Self::Complete(peer, history) | Self::Incomplete(peer, history) => {
                Some((peer, *history))
            }
            Self::Failed | Self::Missing | Self::Stopped | Self::Decommissioned => None,
        }
    }

    /// Returns whether the bookie has no entry besides those that it has reported.
    pub(super) const fn is_sure(&self) -> bool {
        matches!(self, Self::Complete(..) | Self::Decommissioned)
    }
}
