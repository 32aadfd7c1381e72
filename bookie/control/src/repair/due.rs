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
use crate::planner::plans::{self, Targets};

/// The urgency of a repair that has failed before. Moves that are no repairs have 0.
pub(crate) const URGENCY_MIN: u32 = 1;
/// The urgency of a closed ledger that leaves a drained bookie, and lacks no replica.
const URGENCY_CLOSED: u32 = 2;
/// The same for an open ledger. The drained bookie may have refused entries without being marked yet, so the ledger
/// counts as lacking one replica. This must not be higher, because 0.1.5 gives 3 to a ledger that lacks two.
const URGENCY_OPEN: u32 = 3;

/// Since when each bookie has been down, as far as this process has seen it.
#[derive(Default)]
pub(crate) struct Outages(BTreeMap<BookieId, Instant>);

/// The targets that have failed for each ledger. The ledger's intent records only the latest failures.
#[derive(Default)]
pub(crate) struct FailedTargets(BTreeMap<LedgerId, BTreeSet<BookieId>>);

/// The bookies, grouped by their role in repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The bookies that share the work.
    pub(crate) running: BTreeSet<BookieId>,
    /// The bookies that have been down for longer than the repair delay, or are down and await a drain.
    pub(crate) lost: BTreeSet<BookieId>,
    pub(crate) drained: BTreeSet<BookieId>,
}

/// A ledger that must be repaired.
pub(crate) struct Due {
    pub(crate) ledger: LedgerId,
    /// Its bookies that are lost or drained.
    pub(crate) leaving: BTreeSet<BookieId>,
    /// Higher with each replica that is unavailable or incomplete.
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

    /// Returns the ledgers of leaving bookies that the bookie `own` owns. They are not [ranked](Due::rank) yet.
    pub(crate) fn due(
        &self,
        own: BookieId,
        ledgers_by_bookie: &BTreeMap<BookieId, Vec<LedgerId>>,
    ) -> Vec<Due> {
        let mut leaving_by_ledger = BTreeMap::<_, BTreeSet<_>>::new();
        for bookie in self.leaving() {
            let Some(ledgers) = ledgers_by_bookie.get(&bookie) else { continue };
            for ledger in ledgers {
                if owner(*ledger, &self.running) == Some(own) {
                    leaving_by_ledger.entry(*ledger).or_default().insert(bookie);
                }
            }
        }
        let to_due = |(ledger, leaving)| Due { ledger, leaving, urgency: URGENCY_MIN };
        leaving_by_ledger.into_iter().map(to_due).collect()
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

/// Returns the urgency of a ledger by those of `bookies` that are down or marked, or `None` if there are none.
fn urgency_of_lack(
    roles: &Roles,
    bookies: &BTreeSet<BookieId>,
    marked: &BTreeSet<BookieId>,
) -> Option<u32> {
    let mut lacking_count = 0;
    for bookie in bookies {
        if !roles.running.contains(bookie) || marked.contains(bookie) {
            lacking_count += 1;
        }
    }
    (lacking_count > 0).then_some(URGENCY_CLOSED + lacking_count)
}

impl Due {
    /// Sets a lower bound of the [urgency](Self::rank) from the leaving bookies alone, without the ledger's metadata.
    pub(crate) fn estimate(&mut self, roles: &Roles, marked: &BTreeSet<BookieId>) {
        self.urgency = urgency_of_lack(roles, &self.leaving, marked).unwrap_or(URGENCY_CLOSED);
    }

    /// Sets the urgency. `marked` has the bookies whose replicas of the ledger are marked as incomplete.
    ///
    /// For example, a ledger is on A, B and C, and A is drained. Its urgency is 2, or 3 while it is open. It is also 3
    /// if A is down or marked, and 4 if B is too.
    pub(crate) fn rank(
        &mut self,
        roles: &Roles,
        ledger: &LedgerMetadata,
        marked: &BTreeSet<BookieId>,
    ) {
        let is_closed = ledger.entry_count().is_some();
        let if_complete = if is_closed { URGENCY_CLOSED } else { URGENCY_OPEN };
        self.urgency = urgency_of_lack(roles, &ledger.bookies(), marked).unwrap_or(if_complete);
    }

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
        let urgency = if before.failure().is_none() { self.urgency } else { URGENCY_MIN };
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
