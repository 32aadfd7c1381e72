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

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::Site;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

use super::doubt::{Doubt, Unsure};
use super::facts::{Facts, Listing, Peer};
use super::sources::Sources;
use super::undo::{Undo, known_bookies, may_have_run};

/// What a bookie can contribute to a recovery.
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
    /// It does not respond, and was not registered when the catalog was mirrored.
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
    /// It has followed another history, in which the same ids may name other ledgers.
    Other,
}

/// All bookies of a recovery.
#[derive(Debug, Default)]
pub(super) struct Bookies {
    pub(super) standings: BTreeMap<BookieId, Standing>,
    /// The given addresses that have not responded.
    silent: BTreeSet<String>,
    pub(super) can_close: bool,
    pub(super) has_mirror: bool,
    /// Whether a bookie of the recovered history has refused a rolled-back metastore, and no other bookie has.
    pub(super) is_original: bool,
}

impl Bookies {
    /// Determines the standing of each bookie. `snapshot` is the catalog after the undo.
    pub(super) fn classify(
        snapshot: &Snapshot,
        sources: &Sources<'_>,
        undo: &Undo<'_>,
        facts: &Facts,
        listing: &Listing,
    ) -> Self {
        // Only a current mirror tells which bookies were stopped. A backup or a mirror that was set aside is too old
        // for that: any bookie may have run since.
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
        // A bookie that has refused a rolled-back metastore has the original history. But it may still remember a refusal
        // from an earlier rollback. So if bookies of both histories report one, neither counts as the original.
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

    /// Returns the standing of a bookie. A bookie that is known only from a ledger's ensemble counts as missing.
    pub(super) fn standing(&self, id: BookieId) -> &Standing {
        self.standings.get(&id).unwrap_or(&Standing::Missing)
    }

    /// Returns the bookies that have listed their ledgers.
    pub(super) fn respondents(&self) -> impl Iterator<Item = (&Peer, Followed)> {
        self.standings.values().filter_map(Standing::respondent)
    }

    /// Returns whether all bookies in `ids` have responded, and have followed `history`.
    pub(super) fn all_followed<'a>(
        &self,
        history: Followed,
        mut ids: impl Iterator<Item = &'a BookieId>,
    ) -> bool {
        ids.all(|id| self.standing(*id).respondent().is_some_and(|it| it.1 == history))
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
                Standing::Stopped => (false, self.respondents().any(is_there)),
                // A decommissioned bookie gets no new ledgers, so it matters only for open ledgers that still name it.
                Standing::Decommissioned if members.contains(&id) => (false, true),
                Standing::Decommissioned | Standing::Complete(..) => continue,
            };
            let (site, has_ledgers) = (last.as_ref().map(Site::of), named.contains(&id));
            let unsure = Unsure { site, was_registered, has_ledgers, is_replaced };
            // A given address that does not respond may belong to a bookie that is too new for the catalog. We count
            // such an address as an unknown bookie, unless a known bookie that is down explains it. A bookie that may
            // have run can explain any address, but one that has stayed stopped explains only its own.
            let is_silent = addresses.iter().any(|it| self.silent.contains(it));
            let is_down = matches!(standing, Standing::Missing | Standing::Stopped);
            explained += usize::from(is_down && (is_silent || unsure.may_have_run()));
            bookies.insert(id, unsure);
        }
        Doubt { bookies, unknown: self.silent.len().saturating_sub(explained) }
    }
}

impl Standing {
    const fn respondent(&self) -> Option<(&Peer, Followed)> {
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
