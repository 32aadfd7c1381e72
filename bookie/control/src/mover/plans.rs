//! Chooses the moves of a ledger's replicas, from the roster and the ledger's metadata.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::Error;
use inkfast::placement::{self, Candidate, Purpose, Rule, Site, Vacancies};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::repair::LostCopies;
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerMetadata};

use crate::rebalance::plan::is_harmless;

/// New bookies for some places of a fragment.
pub(crate) struct Move {
    pub(crate) fragment: Fragment,
    /// The fragment's last entry, unless it is empty.
    pub(crate) last: Option<EntryId>,
    pub(crate) replacements: BTreeMap<usize, BookieId>,
}

/// The bookies that replicas can move between.
pub(crate) struct Targets<'a> {
    pub(crate) roster: &'a Roster,
    /// The bookies that have recently failed for this process, each with whether it is still unresponsive.
    pub(crate) failures: BTreeMap<BookieId, bool>,
}

impl Move {
    /// Panics unless the move leaves the ledger with as many replicas of each entry as before.
    pub(crate) fn assert_safe(&self, ledger: &LedgerMetadata) {
        let mut fixed = ledger.fixed_fragments();
        assert!(
            fixed.any(|(fragment, last)| *fragment == self.fragment && last == self.last),
            "a move would omit entries of ledger {}",
            ledger.ledger
        );
        let ensemble = self.fragment.ensemble.iter().enumerate();
        let after: BTreeSet<_> =
            ensemble.map(|(place, old)| self.replacements.get(&place).unwrap_or(old)).collect();
        assert!(
            after.len() >= BTreeSet::from_iter(&self.fragment.ensemble).len(),
            "a move would put two replicas of ledger {} on one bookie",
            ledger.ledger
        );
    }
}

impl Targets<'_> {
    pub(crate) fn is_responsive(&self, bookie: BookieId) -> bool {
        self.roster.is_running(bookie) && self.failures.get(&bookie) != Some(&true)
    }

    /// Returns the writable bookies. One that has the address of a bookie in the ensemble may only take its place.
    /// Otherwise two replicas of an entry would depend on the same machine.
    fn candidates(&self, ensemble: &[BookieId]) -> Vec<Candidate> {
        let candidate = |(&bookie, entry): (&BookieId, &RosterEntry)| {
            let registration = &entry.registration;
            let is_predecessor = |other: &&BookieId| {
                let other = self.roster.bookies.get(other);
                other.is_some_and(|it| {
                    it.is_replaced && it.registration.addresses == registration.addresses
                })
            };
            (entry.is_writable() && self.is_responsive(bookie)).then(|| Candidate {
                failed_lately: self.failures.contains_key(&bookie),
                predecessor: ensemble.iter().find(is_predecessor).copied(),
                ..Candidate::new(bookie, Site::of(registration), registration.free_bytes)
            })
        };
        self.roster.bookies.iter().filter_map(candidate).collect()
    }

    fn sites(&self, bookies: &[BookieId]) -> Vec<Option<Site>> {
        let site = |bookie| Some(Site::of(&self.roster.bookies.get(bookie)?.registration));
        bookies.iter().map(site).collect()
    }
}

/// Replaces lost or drained bookies, as far as there are others. Fails if none can be replaced.
pub(crate) fn replace(
    bookies: &Targets<'_>,
    metadata: &LedgerMetadata,
    leaving: &BTreeSet<BookieId>,
) -> Result<Vec<Move>, Error> {
    let rule = Rule::of(metadata);
    let lost = metadata.lost_copies(leaving);
    let is_needed = !lost.is_empty();
    let choose = |LostCopies { fragment, last, places }| {
        let ensemble = &fragment.ensemble;
        let mut candidates = bookies.candidates(ensemble);
        candidates.retain(|it| !ensemble.contains(&it.bookie) && !leaving.contains(&it.bookie));
        let vacancies = Vacancies { ensemble, sites: &bookies.sites(ensemble), places };
        let replacements = placement::replacements(&candidates, rule, &vacancies, Purpose::Repair);
        (!replacements.is_empty()).then_some(Move { fragment, last, replacements })
    };
    let moves: Vec<_> = lost.into_iter().filter_map(choose).collect();
    if is_needed && moves.is_empty() {
        let group = rule.placement.group.map(|it| format!(" in group {it}")).unwrap_or_default();
        return Err(Error::NotEnoughBookies(format!(
            "cannot re-replicate ledger {}: every writable bookie{group} already has a replica",
            metadata.ledger
        )));
    }
    Ok(moves)
}

/// Improves the placement of the fragments whose bookies all run. The others need a repair first.
pub(crate) fn improve(bookies: &Targets<'_>, metadata: &LedgerMetadata) -> Vec<Move> {
    let choose = |(fragment, last): (&Fragment, _)| {
        let ensemble = &fragment.ensemble[..];
        ensemble.iter().all(|bookie| bookies.is_responsive(*bookie)).then_some(())?;
        let candidates = bookies.candidates(ensemble);
        let sites = bookies.sites(ensemble);
        let replacements =
            placement::improvement(&candidates, Rule::of(metadata), (ensemble, &sites));
        (!replacements.is_empty()).then(|| Move { fragment: fragment.clone(), last, replacements })
    };
    metadata.fixed_fragments().filter_map(choose).collect()
}

/// Moves the replicas that are still on the keys of `targets`. The plan was made earlier, so it is checked again.
pub(crate) fn transfer(
    bookies: &Targets<'_>,
    metadata: &LedgerMetadata,
    targets: &BTreeMap<BookieId, BookieId>,
) -> Result<Vec<Move>, Error> {
    let involved = Vec::from_iter(metadata.bookies().into_iter().chain(targets.values().copied()));
    let sites: BTreeMap<_, _> = involved.iter().zip(bookies.sites(&involved)).collect();
    let obstacle = |why: String| {
        Error::NotEnoughBookies(format!("cannot move ledger {}: {why}", metadata.ledger))
    };
    let mut moves = Vec::new();
    for (fragment, last) in metadata.fixed_fragments() {
        let places = fragment.ensemble.iter().enumerate();
        let replacements: BTreeMap<_, _> =
            places.filter_map(|(place, it)| Some((place, *targets.get(it)?))).collect();
        if replacements.is_empty() {
            continue;
        }
        let mut needed = fragment.ensemble.iter().chain(replacements.values());
        if let Some(bookie) = needed.find(|bookie| !bookies.is_responsive(**bookie)) {
            return Err(obstacle(format!("bookie {bookie} is down")));
        }
        if !is_harmless(Rule::of(metadata), fragment, targets, |it| sites.get(it)?.as_ref()) {
            return Err(obstacle(
                "its bookies have changed since the rebalance was planned".to_owned(),
            ));
        }
        moves.push(Move { fragment: fragment.clone(), last, replacements });
    }
    Ok(moves)
}
