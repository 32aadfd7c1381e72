//! Decides whether daemons may be stopped now. The decision assumes that they never return.
//!
//! Only evidence counts: a member that has reported that it is ready, and a replica that is complete on a bookie
//! that has passed its probe.
//!
//! The answer is yes if all of this holds without the named daemons:
//! * A majority of the metastore's voters is ready.
//! * Each confirmed entry has as many complete replicas as its ack quorum. If the ack quorum equals the write quorum,
//!   one fewer is enough, but never none.
//! * Each open ledger can be recovered, and its writer keeps an ack quorum, with spare bookies if necessary.
//! * Each log that can be taken over now can still be, and new logs with the default options can still be created.
//!
//! Warnings and the state of the named daemons do not matter, so a dead bookie may stop if the others are healthy.
//!
//! The check reads only the ledgers that the stop can harm. These are the ledgers of the named bookies, and those of the
//! bookies that are not writable. For example, if an open ledger of 2/2/2 is on a and b, and b is down, its writer may
//! need the named bookie c as its spare. If a and b are both writable, it needs no other bookie.
//!
//! The *objections* to a stop are the reasons against it, and the warnings about it. An *obstacle* is the reason why a
//! takeover of a log would fail. A *holder* of a ledger is a bookie that has a replica of it.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, FutureExt};
use inkfast::{Client, Error};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Placement, Replication};
use uuid::Uuid;

use super::members::Members;
use crate::audit::{self, Scope};
use crate::availability::{self, Availability};
use crate::bookies::{Bookie, Bookies};
use crate::ends::OpenLedger;
use crate::failover::{Failover, Takeover, restart};
use crate::logs::Logs;
use crate::text::{RECOVER_ABANDONED, Sample, counted};
use crate::topology::Topology;

/// The daemons of a cluster, as they have just responded.
pub struct StopCheck {
    /// The metastore's members.
    pub members: Members,
    /// The bookies, without their replicas.
    pub bookies: Bookies,
}

/// The daemons that are to be stopped.
#[derive(Clone, Debug, Default)]
pub struct Daemons {
    /// The ids of the bookies.
    pub bookies: BTreeSet<BookieId>,
    /// The ids of the metastore members.
    pub members: BTreeSet<Uuid>,
}

/// What speaks against a stop.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Objections {
    /// Why the daemons must not be stopped now. If there is no reason, they may also lose their disks.
    pub reasons: Vec<String>,
    /// The logs whose replication always needs the bookies for a takeover. Waiting would not help, and they lose nothing.
    pub warnings: Vec<String>,
}

/// The ledgers that a check reads.
#[derive(Clone, Copy)]
enum Reading {
    Concerned,
    All,
}

/// What a stop would do to a ledger, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    /// Some entries would keep fewer complete replicas than [`replicas_needed`].
    Replicas,
    /// An ack quorum could consist of bookies that are gone. So records that are confirmed between the decision
    /// and the stop could be lost, and the ledger could not be fenced.
    Fence,
    /// The writer would have no ack quorum, even with spare bookies.
    Writer,
    /// A recovery could not write the last entries back, even with spare bookies.
    WriteBack,
    /// The ledger has one of the three previous risks only because it is open, although its writer is gone.
    Abandoned,
}

/// The ledgers with one risk.
#[derive(Default)]
struct AtRisk {
    ledgers: Sample,
    /// The other bookies whose replicas do not count.
    waited_for: BTreeSet<String>,
    /// Those among them that their writers or the bookies are going to move to better racks.
    misplaced: Sample,
}

/// The bookies before and after a stop.
struct Remaining<'a> {
    bookies: &'a Bookies,
    stopped: &'a BTreeSet<BookieId>,
    abandoned: &'a BTreeSet<LedgerId>,
    topology: Topology,
    before: Failover,
    after: Failover,
    /// After the stop, if all other bookies were running.
    at_best: Failover,
}

impl StopCheck {
    /// Asks each member and each bookie about itself. Fails if the metastore is unavailable.
    pub fn read<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            // If the metastore is electing a leader, this read waits for it. We ask the members only afterwards.
            let mut bookies = Bookies::read_roster(client.catalog()).await?;
            let (members, ()) =
                tokio::join!(Members::read(store), audit::without_ledgers(client, &mut bookies));
            Ok(Self { members: members?, bookies })
        })
    }

    /// Judges the stop of some daemons.
    pub async fn objections(
        &self,
        client: &Client,
        stopped: &Daemons,
    ) -> Result<Objections, Error> {
        self.judge(client, stopped, Reading::Concerned).await
    }

    /// Like [`objections`](Self::objections), but reads all ledgers. The simulation compares the two.
    pub async fn objections_by_scan(
        &self,
        client: &Client,
        stopped: &Daemons,
    ) -> Result<Objections, Error> {
        self.judge(client, stopped, Reading::All).await
    }

    async fn judge(
        &self,
        client: &Client,
        stopped: &Daemons,
        reading: Reading,
    ) -> Result<Objections, Error> {
        let mut objections = Objections::default();
        if !stopped.bookies.is_empty() {
            // The future is boxed, so that it is compiled only once.
            objections = self.audit(client, &stopped.bookies, reading).boxed().await?;
        }
        if let Some(reason) = of_members(&self.members, &stopped.members) {
            objections.reasons.insert(0, reason);
        }
        Ok(objections)
    }

    /// Reads and audits the ledgers that the stop of some bookies can harm, and judges the stop.
    async fn audit(
        &self,
        client: &Client,
        stopped: &BTreeSet<BookieId>,
        reading: Reading,
    ) -> Result<Objections, Error> {
        let catalog = client.catalog();
        let (in_use, mut logs) = tokio::try_join!(
            async { Ok::<_, Error>(catalog.bookies_with_ledgers().await?) },
            Logs::read(catalog)
        )?;
        let mut bookies = self.bookies.clone();
        let all_of = match reading {
            Reading::Concerned => concerned_bookies(&bookies.roster(), &in_use, stopped),
            Reading::All => in_use.clone(),
        };
        let scope = Scope::Selected {
            all_of: all_of.clone(),
            ledgers: logs.segments_with_rules().collect(),
        };

        let mut ledgers = Vec::new();
        let mut observe = |ledger: &LedgerMetadata| {
            logs.observe(ledger);
            if ledger.entry_count().is_none() || !ledger.bookies().is_disjoint(stopped) {
                ledgers.push(without_application_metadata(ledger));
            }
        };
        let found = audit::run_on(client, &mut bookies, scope, &mut observe).await?;

        let abandoned = found.open.abandoned().collect();
        let mut objections = of_bookies(&bookies, &logs, &ledgers, &abandoned, stopped);
        // The audit may have found a further bookie unresponsive, whose ledgers were not read.
        if !concerned_bookies(&bookies.roster(), &in_use, stopped).is_subset(&all_of) {
            let reason = "a bookie has stopped responding during the check: see `inkfast status`";
            objections.reasons.push(reason.to_owned());
        }
        // A ledger whose metadata cannot be decoded may depend on the stopped bookies.
        if let Some(error) = found.undecodable {
            objections.reasons.push(format!("cannot check a ledger: {error}"));
        }
        Ok(objections)
    }
}

/// Returns a copy that takes little memory. It keeps Inkfast's own keys, such as the placement and the accepted losses.
pub(crate) fn without_application_metadata(ledger: &LedgerMetadata) -> LedgerMetadata {
    let mut copy = ledger.clone();
    for name in ledger.application_metadata().keys() {
        copy.custom.remove(name);
    }
    copy
}

/// Returns the bookies whose ledgers a stop can harm, among those that are `in_use` by any ledger.
pub(crate) fn concerned_bookies(
    roster: &Roster,
    in_use: &BTreeSet<BookieId>,
    stopped: &BTreeSet<BookieId>,
) -> BTreeSet<BookieId> {
    let mut concerned = BTreeSet::new();
    for id in in_use {
        let is_writable = roster.bookies.get(id).is_some_and(RosterEntry::is_writable);
        if stopped.contains(id) || !is_writable {
            concerned.insert(*id);
        }
    }
    concerned
}

/// Judges the stop of some bookies: first for the ledgers, and only if none is at risk, for the takeovers.
pub(crate) fn of_bookies(
    bookies: &Bookies,
    logs: &Logs,
    ledgers: &[LedgerMetadata],
    abandoned: &BTreeSet<LedgerId>,
    stopped: &BTreeSet<BookieId>,
) -> Objections {
    let roster = bookies.roster();
    let stop = |id, entry: &mut RosterEntry| {
        if stopped.contains(&id) {
            entry.is_running = false;
        }
    };
    let after = Failover::new(roster.with(stop));

    // At best, all other bookies that are down have returned before the stop.
    let at_best = Failover::new(roster.with(restart).with(stop));
    let topology = Topology::running(&roster);
    let before = Failover::new(roster);
    let mut remaining = Remaining { bookies, stopped, abandoned, topology, before, after, at_best };

    let mut risks = BTreeMap::new();
    for ledger in ledgers {
        remaining.note_risk(ledger, &mut risks);
    }
    if risks.is_empty() {
        return remaining.of_takeovers(logs);
    }

    let reasons = risks.iter().filter_map(|(risk, ledgers)| describe(*risk, ledgers)).collect();
    Objections { reasons, warnings: Vec::new() }
}

/// Objects unless the ready voters that remain are a majority.
fn of_members(members: &Members, stopped: &BTreeSet<Uuid>) -> Option<String> {
    let voters = || members.all.iter().filter(|member| member.is_voter);
    let others = || voters().filter(|member| !stopped.contains(&member.id));
    let total = voters().count();
    let ready = others().filter(|member| member.is_ready()).count();
    if stopped.is_empty() || ready * 2 > total {
        return None;
    }

    let not_ready: Vec<_> = others().filter(|it| !it.is_ready()).map(|it| &*it.address).collect();
    let would_waiting_help = others().count() * 2 > total;
    let advice = if would_waiting_help {
        format!("wait for {}, see `inkfast status`", not_ready.join(", "))
    } else {
        "stop fewer members at once, or add members first".to_owned()
    };
    let total = counted(total, "voter");
    Some(format!("the metastore would lose its majority, with {ready} of {total} ready: {advice}"))
}

/// Returns how many complete replicas each entry must keep: an ack quorum, unless that is the whole write set.
fn replicas_needed(replication: Replication) -> usize {
    replication.ack_quorum().min(replication.write_quorum() - 1).max(1)
}

impl Remaining<'_> {
    /// Adds a ledger to those with its risk, if it has one, and notes the remaining bookies that lack a complete
    /// replica.
    fn note_risk(&self, ledger: &LedgerMetadata, risks: &mut BTreeMap<Risk, AtRisk>) {
        let risk = match self.risk(ledger) {
            None => return,
            Some(Risk::Fence | Risk::Writer | Risk::WriteBack)
                if self.abandoned.contains(&ledger.ledger) =>
            {
                Risk::Abandoned
            }
            Some(risk) => risk,
        };
        let at_risk = risks.entry(risk).or_default();
        at_risk.ledgers.add_ledger(ledger.ledger, ledger.log.as_deref());
        if ledger.fragments.iter().any(|fragment| self.topology.can_improve(ledger, fragment)) {
            at_risk.misplaced.add_ledger(ledger.ledger, ledger.log.as_deref());
        }

        for id in ledger.bookies().difference(self.stopped) {
            if !self.has_complete_replica(*id, ledger.ledger) {
                let name = self.bookies.get(*id).map_or_else(|| id.to_string(), Bookie::name);
                at_risk.waited_for.insert(name);
            }
        }
    }

    /// Returns the worst that the stop would do to a ledger, or `None` if the ledger stays safe.
    fn risk(&self, ledger: &LedgerMetadata) -> Option<Risk> {
        // We skip the replicas of a ledger that none of the stopped bookies had at the evaluation. If it is newer than
        // the evaluation, it has no entry that was confirmed before that.
        if self.stopped.iter().any(|id| self.holder(*id, ledger.ledger).is_some()) {
            let is_incomplete = |id| !self.has_complete_replica(id, ledger.ledger);
            let fragments = availability::of_fragments(self.after.roster(), ledger, is_incomplete);
            for (fragment, Availability { replicas, end }) in fragments {
                if fragment.ensemble.iter().all(|id| !self.stopped.contains(id)) {
                    continue;
                }
                if replicas < replicas_needed(ledger.replication) {
                    return Some(Risk::Replicas);
                }
                if end.is_some_and(|end| !end.can_fence) {
                    return Some(Risk::Fence);
                }
            }
        }

        // A stopped bookie may also be the spare that an open ledger needs.
        let open = OpenLedger::of(ledger)?;
        let before = availability::of_end(self.before.roster(), &open);
        let after = availability::of_end(self.after.roster(), &open);
        if before.can_write == Some(true) && after.can_write == Some(false) {
            return Some(Risk::Writer);
        }
        if after.can_recover {
            return None;
        }

        // A withdrawn bookie acknowledges the entries that it already has. So a recovery that needs it may well succeed,
        // and the stop must not take that chance.
        let could_recover = |roster: &Roster| {
            let reinstated = roster.with(|id, entry| {
                if open.fragment.ensemble.contains(&id) {
                    entry.is_drained = false;
                    entry.is_read_only = false;
                }
            });
            availability::of_end(&reinstated, &open).can_recover
        };
        let is_harmed = before.can_recover
            || (could_recover(self.before.roster()) && !could_recover(self.after.roster()));
        is_harmed.then_some(Risk::WriteBack)
    }

    /// Objects to each takeover that would succeed now, and fail after the stop.
    fn of_takeovers(&mut self, logs: &Logs) -> Objections {
        let mut new_obstacle = |takeover| {
            let obstacle = self.after.obstacle(takeover)?;
            let is_already_blocked = self.before.obstacle(takeover).is_some();
            if is_already_blocked { None } else { Some(obstacle) }
        };

        let mut blocked = BTreeMap::<_, Sample>::new();
        for (name, takeover) in logs.takeovers() {
            if let Some(obstacle) = new_obstacle(takeover) {
                // If a log with the default placement would be blocked even with all other bookies running, we only
                // warn. Otherwise its cluster could never be restarted one bookie at a time.
                let is_warning = takeover.rule.placement == Placement::default()
                    && self.at_best.obstacle(takeover).is_some();
                blocked.entry((is_warning, obstacle)).or_default().add_log(name);
            }
        }

        let advice = "stop fewer bookies at once, or add a bookie with the same rack and group";
        let mut objections = Objections::default();
        for ((is_warning, why), logs) in &blocked {
            let Some(logs) = logs.describe("log") else { continue };
            let text = format!("{logs} could not be taken over ({why}): {advice}");
            if *is_warning {
                objections.warnings.push(text);
            } else {
                objections.reasons.push(text);
            }
        }

        // The creation of a log is judged like a takeover. We omit it if a reason above has the same obstacle.
        if let Some(why) = new_obstacle(Takeover::of_default_log()) {
            let is_reported =
                blocked.keys().any(|(is_warning, obstacle)| !is_warning && *obstacle == why);
            if !is_reported {
                objections.reasons.push(format!("new logs could not be created ({why}): {advice}"));
            }
        }
        objections
    }

    /// Returns the bookie if it had a replica of the ledger at the evaluation.
    fn holder(&self, bookie: BookieId, ledger: LedgerId) -> Option<&Bookie> {
        self.bookies.get(bookie).filter(|it| it.ledgers.binary_search(&ledger).is_ok())
    }

    /// Returns whether a bookie keeps running after the stop, and is known to have all its entries of a ledger.
    fn has_complete_replica(&self, bookie: BookieId, ledger: LedgerId) -> bool {
        if self.stopped.contains(&bookie) {
            return false;
        }
        let Some(holder) = self.holder(bookie, ledger) else { return false };
        holder.is_available() && !holder.incomplete.contains_key(&ledger)
    }
}

fn describe(risk: Risk, AtRisk { ledgers, waited_for, misplaced }: &AtRisk) -> Option<String> {
    let effect = match risk {
        Risk::Replicas => "would keep too few complete replicas",
        Risk::WriteBack => "could not be recovered",
        Risk::Fence => "could lose new records, and could not be recovered",
        Risk::Writer => "would have no ack quorum for new records",
        Risk::Abandoned => "without a writer must be recovered first",
    };
    let waited_for = Vec::from_iter(waited_for.iter().map(String::as_str)).join(", ");
    let advice = if risk == Risk::Abandoned {
        RECOVER_ABANDONED.to_owned()
    } else if !waited_for.is_empty() {
        format!("wait until {waited_for} can serve all entries, see `inkfast status`")
    } else if let Some(misplaced) = misplaced.describe("misplaced ledger") {
        format!(
            "wait a few minutes for the move of {misplaced} to other racks; close those that stay open in \
             `inkfast ledger list --state misplaced`"
        )
    } else if matches!(risk, Risk::Writer | Risk::WriteBack) {
        "stop fewer bookies at once, or add a bookie".to_owned()
    } else {
        "stop fewer bookies at once, or run `inkfast bookie drain ADDR` first".to_owned()
    };
    Some(format!("{} {effect}: {advice}", ledgers.describe("ledger")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::members::tests as members;

    #[test]
    fn a_majority_of_ready_voters_must_remain() {
        let objection = |states, count| {
            of_members(&members::members(states), &(0..count).map(members::id).collect())
        };
        for (states, count) in [("Lff", 1), ("dLf", 1), ("lLff", 2), ("Lfffd", 1), ("L", 0)] {
            assert_eq!(objection(states, count), None, "{states}");
        }
        for (states, count) in [("L", 1), ("Lf", 1), ("Lff", 2), ("Lfl", 1), ("fffff", 1)] {
            assert!(objection(states, count).is_some(), "{states}");
        }
        for states in ["Lfd", "Lfb"] {
            assert!(objection(states, 1).unwrap().contains("wait for m:2"), "{states}");
        }
    }
}
