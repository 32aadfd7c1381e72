//! Decides which bookies are lost, which ledgers a bookie repairs in which order, and which moves it cancels.
//!
//! A ledger is *due* if it must be repaired. A replica is *marked* if the catalog records it as incomplete.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use inkfast::Error;
use inkfast_catalog::moves::{Intent, Move};
use inkfast_catalog::roster::Roster;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use tokio::time::Instant;

use super::owner::owner;
use crate::availability::{self, Availability};
use crate::planner::plans::{self, Targets};

// Intents store these values, and the bookies of two releases compare them during an upgrade, so they must not change.

/// The urgency of a repair that has failed before. Moves that are no repairs have 0.
pub(crate) const URGENCY_MIN: u32 = 1;
/// The urgency of a closed ledger that leaves a drained bookie, and lacks no replica.
const URGENCY_COMPLETE: u32 = 2;
/// The urgency of a ledger that lacks a replica, but has at least two of each entry. An open ledger on a drained bookie
/// counts as such, because the bookie may have refused entries without being marked yet.
const URGENCY_LACKING: u32 = 3;
/// The urgency of a ledger that lacks a replica, and has an entry with only one.
const URGENCY_ONE_LEFT: u32 = 100;
/// The urgency of a ledger that has an entry without a complete replica.
const URGENCY_NONE_LEFT: u32 = 101;

/// Since when each bookie has been down, as far as this process has seen it.
#[derive(Default)]
pub(crate) struct Outages(BTreeMap<BookieId, Instant>);

/// The targets that have failed for each ledger. The ledger's intent records only the latest failures.
#[derive(Default)]
pub(crate) struct FailedTargets(BTreeMap<LedgerId, BTreeSet<BookieId>>);

/// The last urgency of each due ledger, with what the ledger [lacked](Due::lacking) then. Ranking reads a ledger's
/// metadata, so it is repeated only if that has changed.
#[derive(Default)]
pub(crate) struct Ranks(BTreeMap<LedgerId, (u32, BTreeSet<BookieId>)>);

/// The bookies, grouped by their role in repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The bookies that share the work.
    pub(crate) running: BTreeSet<BookieId>,
    /// The bookies that have been down for longer than the repair delay, or are down and await a drain.
    pub(crate) lost: BTreeSet<BookieId>,
    pub(crate) drained: BTreeSet<BookieId>,
}

/// The replicas on the leaving bookies.
#[derive(Default)]
pub(crate) struct Leaving {
    pub(crate) ledgers_by_bookie: BTreeMap<BookieId, Vec<LedgerId>>,
    /// The replicas that are marked as incomplete.
    pub(crate) marked: BTreeMap<LedgerId, BTreeSet<BookieId>>,
}

/// A ledger that must be repaired.
pub(crate) struct Due {
    pub(crate) ledger: LedgerId,
    /// Its bookies that are lost or drained.
    pub(crate) leaving: BTreeSet<BookieId>,
    /// Those of them that are down or marked.
    pub(crate) lacking: BTreeSet<BookieId>,
    /// The result of [`urgency`], once the ledger is ranked.
    pub(crate) urgency: u32,
}

impl Outages {
    /// Notes which bookies are down now, and returns the roles of all.
    pub(crate) fn on_roster(&mut self, roster: &Roster, now: Instant) -> Roles {
        let since = |bookie| (bookie, self.0.get(&bookie).copied().unwrap_or(now));
        self.0 = roster.select(|entry| !entry.is_running).map(since).collect();
        let is_lost = |(bookie, since): &(&BookieId, &Instant)| {
            now - **since >= roster.repair.delay() || roster.bookies[*bookie].awaits_drain
        };
        let lost = self.0.iter().filter(is_lost);
        Roles {
            running: roster.select(|entry| entry.is_running).collect(),
            lost: lost.map(|(bookie, _)| *bookie).collect(),
            drained: roster.select(|entry| entry.is_drained).collect(),
        }
    }
}

impl FailedTargets {
    /// Notes the failures of an intent, and returns the targets to avoid.
    pub(crate) fn on_intent(&mut self, ledger: LedgerId, intent: &Intent) -> BTreeSet<BookieId> {
        let failed = intent.moves.iter().filter(|it| it.failure().is_some());
        let mut failed: BTreeSet<_> = failed.map(|it| it.target).collect();
        let earlier = self.0.remove(&ledger).unwrap_or_default();
        // A target that has failed before is chosen again only when all targets have failed. So if one fails a second
        // time, we forget the earlier failures, and the other targets get another turn.
        if failed.is_disjoint(&earlier) {
            failed.extend(earlier);
        }
        self.0.extend((!failed.is_empty()).then(|| (ledger, failed.clone())));
        failed
    }

    /// Forgets the ledgers that need no repair any more.
    pub(crate) fn keep(&mut self, due: &[Due]) {
        self.0 = due.iter().filter_map(|it| self.0.remove_entry(&it.ledger)).collect();
    }
}

impl Ranks {
    /// Notes the urgencies of ledgers that were just ranked.
    pub(crate) fn note(&mut self, ranked: &[Due]) {
        for due in ranked {
            self.0.insert(due.ledger, (due.urgency, due.lacking.clone()));
        }
    }

    /// Gives a ledger its last urgency, and returns whether that still holds.
    pub(crate) fn recall(&self, due: &mut Due) -> bool {
        let Some((urgency, lacking)) = self.0.get(&due.ledger) else { return false };
        due.urgency = *urgency;
        *lacking == due.lacking
    }

    /// Forgets the ledgers that need no repair any more.
    pub(crate) fn keep(&mut self, due: &[Due]) {
        self.0 = due.iter().filter_map(|it| self.0.remove_entry(&it.ledger)).collect();
    }
}

impl Roles {
    /// Returns the roles without the lost and drained bookies that a newer roster does not confirm.
    pub(crate) fn confirmed_by(&self, roster: &Roster) -> Self {
        let down = roster.select(|entry| !entry.is_running);
        Self {
            running: roster.select(|entry| entry.is_running).collect(),
            lost: down.filter(|bookie| self.lost.contains(bookie)).collect(),
            drained: roster.select(|entry| entry.is_drained).collect(),
        }
    }

    /// Returns the bookies whose replicas must move.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = BookieId> {
        self.lost.union(&self.drained).copied()
    }

    /// Returns the ledgers of leaving bookies that the bookie `own` plans for. They are not ranked yet.
    pub(crate) fn due(&self, own: BookieId, listed: &Leaving) -> Vec<Due> {
        let mut leaving_by_ledger = BTreeMap::<_, BTreeSet<_>>::new();
        for bookie in self.leaving() {
            let Some(ledgers) = listed.ledgers_by_bookie.get(&bookie) else { continue };
            for ledger in ledgers {
                if self.planner_of(*ledger) == Some(own) {
                    leaving_by_ledger.entry(*ledger).or_default().insert(bookie);
                }
            }
        }

        let mut due = Vec::new();
        for (ledger, leaving) in leaving_by_ledger {
            let mut lacking = listed.marked.get(&ledger).cloned().unwrap_or_default();
            lacking.extend(leaving.difference(&self.running));
            due.push(Due { ledger, leaving, lacking, urgency: URGENCY_MIN });
        }
        due
    }

    /// Returns the bookie that plans the repair of a ledger.
    pub(crate) fn planner_of(&self, ledger: LedgerId) -> Option<BookieId> {
        owner(ledger, &self.running)
    }

    /// Returns an intent without its obsolete moves, if it has any.
    ///
    /// A repair's move is obsolete as soon as its target is not writable, or its source is no longer leaving. If it has
    /// only failed, it remains until the next round. The moves of other intents wait for a target that is restarting,
    /// and are all dropped if one is obsolete.
    pub(crate) fn without_obsolete(&self, intent: &Intent, roster: &Roster) -> Option<Intent> {
        let is_obsolete = |planned: &Move| {
            let Some(target) = roster.bookies.get(&planned.target) else { return true };
            if intent.urgency > 0 {
                let is_staying = self.running.contains(&planned.source)
                    && !self.drained.contains(&planned.source);
                return is_staying || !target.is_writable();
            }
            let is_returning = !target.is_running
                && !target.is_withdrawn()
                && !self.lost.contains(&planned.target);
            planned.failure().is_some() || !target.is_writable() && !is_returning
        };
        intent.moves.iter().any(is_obsolete).then(|| {
            let kept = intent.moves.iter().filter(|it| intent.urgency > 0 && !is_obsolete(it));
            Intent { moves: kept.cloned().collect(), ..*intent }
        })
    }
}

/// Sorts ledgers so that the most urgent come first.
pub(crate) fn sort_by_urgency(due: &mut [Due]) {
    due.sort_by_key(|due| Reverse(due.urgency));
}

/// Returns how urgently a ledger needs its repair or refill. `marked` has the bookies whose replicas are marked.
///
/// For example, the bookie A is down. A ledger of 3/2/2 on A, B and C then has entries with one replica, so it comes
/// before a ledger of 3/3/2. A ledger that names both A and another bookie that is down is no more urgent for that,
/// unless one write set has both.
pub fn urgency(roster: &Roster, ledger: &LedgerMetadata, marked: &BTreeSet<BookieId>) -> u32 {
    let Availability { replicas, end } =
        availability::of_ledger(roster, ledger, |bookie| marked.contains(&bookie));
    if replicas == ledger.replication.write_quorum() {
        return if end.is_some() { URGENCY_LACKING } else { URGENCY_COMPLETE };
    }
    match replicas {
        0 => URGENCY_NONE_LEFT,
        1 => URGENCY_ONE_LEFT,
        _ => URGENCY_LACKING,
    }
}

impl Due {
    /// Returns whether a repair has become more urgent since it was planned. One that has failed before stays last.
    pub(crate) const fn outranks(&self, intent: &Intent) -> bool {
        intent.urgency > URGENCY_MIN && self.urgency > intent.urgency
    }

    /// Returns whether an intent replaces all leaving bookies, is urgent enough, and has not failed.
    pub(crate) fn is_covered_by(&self, intent: &Intent) -> bool {
        let is_source = |bookie: &BookieId| intent.moves.iter().any(|it| it.source == *bookie);
        intent.urgency > 0
            && !self.outranks(intent)
            && intent.failure().is_none()
            && self.leaving.iter().all(is_source)
    }

    /// Returns the ledger's next intent, and why nothing more could be planned. The repairs in progress continue.
    pub(crate) fn plan(
        &self,
        targets: &Targets,
        ledger: &LedgerMetadata,
        before: &Intent,
        failed: &BTreeSet<BookieId>,
    ) -> (Intent, Result<(), Error>) {
        // A repair that has failed may fail again, so it gets the lowest urgency and does not delay other ledgers.
        // But a last replica must not wait for all others because one target had no room.
        let keeps_urgency = before.failure().is_none() || self.urgency == URGENCY_ONE_LEFT;
        let urgency = if keeps_urgency { self.urgency } else { URGENCY_MIN };
        let kept = before.moves.iter().filter(|it| before.urgency > 0 && it.failure().is_none());
        let mut intent = Intent { moves: kept.cloned().collect(), urgency, rebalance_bytes: None };
        intent.prune(ledger);
        // A leaving bookie may itself be the target of a move. We replace it later, once that move has been published.
        let leaving = self.leaving.iter().copied().filter(|it| !intent.has_target(*it)).collect();
        let mut rest = intent.clone();
        let after = rest.apply(ledger, |_| true);
        if !rest.moves.is_empty() {
            return self.plan(targets, ledger, &Intent::default(), failed);
        }
        let planned = plans::replace(targets, &after, &leaving, failed);
        let planned = planned.map(|moves| intent.moves.extend(moves));
        (intent, planned)
    }
}
