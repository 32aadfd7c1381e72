//! Decides whether daemons may be stopped now. The answer assumes that they never return.
//!
//! Only evidence counts: a member that has reported that it is ready, and a replica that is complete on a bookie
//! that has passed its probe.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::stream::StreamExt;
use inkfast::Error;
use inkfast::placement::{self, Candidate, Purpose, Rule, Site, Vacancies};
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_metastore::Version;
use inkfast_protocol::{
    BookieId, Fragment, LedgerId, LedgerMetadata, Placement, Places, Replication,
};
use uuid::Uuid;

use super::bookies::{Bookie, Bookies};
use super::members::Members;
use super::text::{self, NAMED_LEDGERS_MAX, counted};

/// The daemons that are to be stopped.
#[derive(Clone, Debug, Default)]
pub struct Daemons {
    /// The ids of the bookies.
    pub bookies: BTreeSet<BookieId>,
    /// The ids of the metastore members.
    pub members: BTreeSet<Uuid>,
}

/// What a stop would do to a ledger, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    /// Some entries would keep fewer complete replicas than [`replicas_needed`].
    Replicas,
    /// An ack quorum could consist of bookies that are gone. So records that are confirmed between the decision
    /// and the stop could be lost, and the ledger could not be fenced.
    Recovery,
    /// The writer would have no ack quorum, even with spare bookies.
    Writer,
    /// The log could not get another segment that satisfies its placement rule.
    Failover,
}

/// The ledgers with one risk.
#[derive(Default)]
struct AtRisk {
    count: usize,
    names: Vec<String>,
    /// The other bookies whose replicas do not count.
    waited_for: BTreeSet<String>,
}

/// The bookies that would be left.
struct Remaining<'a> {
    all: BTreeMap<BookieId, &'a Bookie>,
    writable: BTreeSet<BookieId>,
    stopped: &'a BTreeSet<BookieId>,
    /// For the placement rules seen so far, whether the stop would prevent new segments.
    blocked_rules: HashMap<Rule, bool>,
}

/// Returns one message for each reason not to stop the daemons.
pub(super) async fn objections(
    catalog: &Catalog,
    members: &Members,
    bookies: &Bookies,
    stopped: &Daemons,
) -> Result<Vec<String>, Error> {
    let mut remaining = Remaining::new(bookies, &stopped.bookies);
    let mut objections = Vec::from_iter(of_members(members, &stopped.members));
    let mut risks = BTreeMap::<Risk, AtRisk>::new();
    // Unlike single ledgers, the list can be read without permissions.
    let mut ledgers = catalog.ledgers(None);
    let mut unreadable = None;
    while !stopped.bookies.is_empty()
        && let Some(ledger) = ledgers.next().await
    {
        match ledger {
            Ok(ledger) => remaining.note_risk(&ledger, &mut risks),
            Err(error @ CatalogError::Corrupt { .. }) => unreadable = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    objections.extend(unreadable.map(|error| format!("cannot check a ledger: {error}")));
    objections.extend(risks.iter().map(|(risk, ledgers)| describe(*risk, ledgers)));
    objections.extend(remaining.shortage(bookies).filter(|_| risks.is_empty()));
    Ok(objections)
}

/// Objects unless the ready voters that remain are a majority.
fn of_members(members: &Members, stopped: &BTreeSet<Uuid>) -> Option<String> {
    let voters = || members.all.iter().filter(|member| member.is_voter);
    let others = || voters().filter(|member| !stopped.contains(&member.id));
    let (total, ready) = (voters().count(), others().filter(|it| it.is_ready()).count());
    if stopped.is_empty() || ready * 2 > total {
        return None;
    }
    let waiting: Vec<_> = others().filter(|it| !it.is_ready()).map(|it| &*it.address).collect();
    let advice = match others().count() * 2 > total {
        true => format!("wait for {}, see `inkfast status`", waiting.join(", ")),
        false => "stop fewer members at once, or add members first".to_owned(),
    };
    let total = counted(total, "voter");
    Some(format!("the metastore would lose its majority, with {ready} of {total} ready: {advice}"))
}

/// Returns how many complete replicas each entry must keep: an ack quorum, unless that is the whole write set.
fn replicas_needed(replication: Replication) -> usize {
    replication.ack_quorum().min(replication.write_quorum() - 1).max(1)
}

impl<'a> Remaining<'a> {
    fn new(bookies: &'a Bookies, stopped: &'a BTreeSet<BookieId>) -> Self {
        let all = bookies.0.iter().map(|bookie| (bookie.id, bookie)).collect();
        Self {
            all,
            writable: bookies.writable().map(|bookie| bookie.id).collect(),
            stopped,
            blocked_rules: HashMap::new(),
        }
    }

    fn note_risk(&mut self, ledger: &LedgerMetadata, risks: &mut BTreeMap<Risk, AtRisk>) {
        let Some(risk) = self.risk(ledger).or_else(|| self.failover_risk(ledger)) else { return };
        let at_risk = risks.entry(risk).or_default();
        at_risk.count += 1;
        if at_risk.names.len() < NAMED_LEDGERS_MAX {
            at_risk.names.push(text::ledger(ledger.ledger, ledger.log.as_deref()));
        }
        for id in ledger.bookies().difference(self.stopped) {
            if !self.has_complete_replica(*id, ledger.ledger) {
                at_risk
                    .waited_for
                    .insert(self.all.get(id).map_or_else(|| id.to_string(), |it| it.name()));
            }
        }
    }

    fn risk(&self, ledger: &LedgerMetadata) -> Option<Risk> {
        // A ledger that is newer than the evaluation has no entry that was confirmed before it.
        self.stopped.iter().find(|id| self.holder(**id, ledger.ledger).is_some())?;
        let replication = ledger.replication;
        let is_affected = |it: &&Fragment| it.ensemble.iter().any(|id| self.stopped.contains(id));
        let left = |fragment| places(fragment, |id| self.has_complete_replica(id, ledger.ledger));
        let mut affected = ledger.fragments.iter().filter(is_affected);
        if affected.any(|it| replication.replicas_on(left(it)) < replicas_needed(replication)) {
            return Some(Risk::Replicas);
        }
        let last = ledger.entry_count().is_none().then(|| ledger.last_fragment());
        let last = last.filter(is_affected)?;
        if !replication.is_fenced_by(left(last)) {
            return Some(Risk::Recovery);
        }
        let was_writable = self.is_writable(ledger, &BTreeSet::new());
        (was_writable && !self.is_writable(ledger, self.stopped)).then_some(Risk::Writer)
    }

    /// Judges the open segment of a log with a placement rule. [`shortage`](Self::shortage) covers the default.
    fn failover_risk(&mut self, ledger: &LedgerMetadata) -> Option<Risk> {
        let rule = Rule::of(ledger);
        if ledger.log.is_none()
            || ledger.entry_count().is_some()
            || rule.placement == Placement::default()
        {
            return None;
        }
        let known = self.blocked_rules.get(&rule).copied();
        let is_blocked = known.unwrap_or_else(|| {
            self.can_create(rule, &BTreeSet::new()) && !self.can_create(rule, self.stopped)
        });
        self.blocked_rules.insert(rule, is_blocked);
        is_blocked.then_some(Risk::Failover)
    }

    fn can_create(&self, rule: Rule, stopped: &BTreeSet<BookieId>) -> bool {
        let (mut candidates, mut unwritable) = (Vec::new(), Vec::new());
        for (&bookie, it) in self.all.iter().filter(|(_, it)| !it.is_withdrawn) {
            let (site, is_running) =
                (Site::of(&it.place), !it.is_down() && !stopped.contains(&bookie));
            match is_running && self.writable.contains(&bookie) {
                true => candidates.push(Candidate::new(bookie, site, 1)),
                false => unwritable
                    .push((UnwritableBookie { bookie, is_running, cookie: Version::new(0) }, site)),
            }
        }
        placement::ensemble(&candidates, rule).is_ok()
            || placement::degraded_ensemble(&candidates, &unwritable, rule).is_some()
    }

    /// Returns the bookie if it had a replica of the ledger at the evaluation.
    fn holder(&self, bookie: BookieId, ledger: LedgerId) -> Option<&Bookie> {
        self.all
            .get(&bookie)
            .copied()
            .filter(|it| it.replicas.ledgers.binary_search(&ledger).is_ok())
    }

    fn has_complete_replica(&self, bookie: BookieId, ledger: LedgerId) -> bool {
        let holder = self.holder(bookie, ledger).filter(|_| !self.stopped.contains(&bookie));
        holder.is_some_and(|Bookie { replicas, .. }| {
            replicas.is_available()
                && !replicas.is_refilling
                && !replicas.incomplete.contains_key(&ledger)
        })
    }

    /// Returns whether a writer has an ack quorum without these bookies, after it has replaced what it can.
    fn is_writable(&self, ledger: &LedgerMetadata, stopped: &BTreeSet<BookieId>) -> bool {
        let (rule, fragment) = (Rule::of(ledger), ledger.last_fragment());
        let kept = places(fragment, |id| self.writable.contains(&id) && !stopped.contains(&id));
        if rule.replication.is_writable_on(kept) {
            return true;
        }
        let site = |id: &BookieId| Some(Site::of(&self.all.get(id)?.place));
        let spares = self.writable.difference(stopped).filter(|id| !fragment.ensemble.contains(id));
        let spares: Vec<_> =
            spares.filter_map(|id| Some(Candidate::new(*id, site(id)?, 1))).collect();
        let (ensemble, sites) =
            (&fragment.ensemble, Vec::from_iter(fragment.ensemble.iter().map(site)));
        let places = (0..ensemble.len()).filter(|place| !kept.contains(*place)).collect();
        let vacancies = Vacancies { ensemble, sites: &sites, places };
        let filled = placement::replacements(&spares, rule, &vacancies, Purpose::Write);
        rule.replication.is_writable_on(kept.iter().chain(filled.into_keys()).collect())
    }

    /// Objects if new logs could be created with the default replication now, and not afterwards.
    fn shortage(&self, bookies: &Bookies) -> Option<String> {
        let (default, needed) = (Replication::DEFAULT, Replication::DEFAULT.ack_quorum());
        let usable = || bookies.0.iter().filter(|it| it.place.group.is_none()).map(|it| &it.id);
        let writable = || usable().filter(|id| self.writable.contains(id));
        let left = writable().filter(|id| !self.stopped.contains(id)).count();
        let is_possible = usable().count() >= default.ensemble() && writable().count() >= needed;
        (is_possible && left < needed).then(|| {
            format!(
                "new logs need {needed} writable bookies, and {left} would be left: stop fewer bookies at \
                 once, or see `inkfast status`"
            )
        })
    }
}

fn places(fragment: &Fragment, is_included: impl Fn(BookieId) -> bool) -> Places {
    (0..fragment.ensemble.len()).filter(|place| is_included(fragment.ensemble[*place])).collect()
}

fn describe(risk: Risk, AtRisk { count, names, waited_for }: &AtRisk) -> String {
    let effect = match risk {
        Risk::Replicas => "would keep too few complete replicas",
        Risk::Recovery => "could lose new records, and could not be recovered",
        Risk::Writer => "would have no ack quorum for new records",
        Risk::Failover => "could not be followed by a segment that satisfies the placement rule",
    };
    let advice = match (Vec::from_iter(waited_for.iter().map(String::as_str)).join(", "), risk) {
        (waited_for, _) if !waited_for.is_empty() => {
            format!("wait until {waited_for} can serve all entries, see `inkfast status`")
        }
        (_, Risk::Writer) => "stop fewer bookies at once, or add a bookie".to_owned(),
        (_, Risk::Failover) => "add a bookie in another rack, or in the same group".to_owned(),
        _ => "stop fewer bookies at once, or run `inkfast bookie drain ADDR` first".to_owned(),
    };
    format!("{} {effect}: {advice}", text::ledgers(*count, names))
}

#[cfg(test)]
mod tests;
