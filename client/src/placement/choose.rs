//! Chooses bookies for the places of an ensemble. In order of priority:
//! 1. A bookie belongs to the ledger's group, and appears only once.
//! 2. Every place gets a bookie, and the rule is not violated. The [`Purpose`] decides which of the two yields.
//! 3. A bookie that failed recently is chosen only if no other is left.
//! 4. The replicas of each entry are spread over as many racks as possible.
//! 5. The choice is random, weighted by free space.
//!
//! The algorithm is greedy, so it may miss a large striped ensemble that needs the few bookies of a rack at exact
//! places.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use inkfast_protocol::{BookieId, Places};

use super::{Cost, Rule, Site, live_min};
use crate::Error;

/// How many times an ensemble is filled in a random order, unless its cost is zero.
const ATTEMPTS_MAX: usize = 16;

/// A bookie that may be chosen.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub bookie: BookieId,
    pub site: Site,
    pub free_bytes: u64,
    pub failed_lately: bool,
    /// The bookie was too slow. Writers that have an ack quorum without it leave it alone for a
    /// while.
    pub is_resting: bool,
    /// The bookie of the ensemble whose address it has now. That one has lost its directories, and only
    /// its place is free for the candidate.
    pub predecessor: Option<BookieId>,
}

/// An ensemble in which some places need another bookie.
pub struct Vacancies<'a> {
    pub ensemble: &'a [BookieId],
    /// The site of each bookie of the ensemble, if it is known.
    pub sites: &'a [Option<Site>],
    pub places: Places,
}

/// What bookies are chosen for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// New entries: a place stays empty rather than violate the rule, on which confirmations rely.
    Write,
    /// Missing replicas: a misplaced one is better than none.
    Repair,
}

impl Candidate {
    /// Creates a candidate that has not failed.
    pub const fn new(bookie: BookieId, site: Site, free_bytes: u64) -> Self {
        Self {
            bookie,
            site,
            free_bytes,
            failed_lately: false,
            is_resting: false,
            predecessor: None,
        }
    }
}

/// Chooses the ensemble of a new ledger. Fails with [`Error::NotEnoughBookies`] if none satisfies the rule.
pub fn ensemble(candidates: &[Candidate], rule: Rule) -> Result<Vec<BookieId>, Error> {
    let size = rule.replication.ensemble();
    let chosen = Ensemble::empty(rule).fill((0..size).collect(), candidates, |_| None);
    match chosen.len() == size {
        true => Ok(chosen.into_values().map(|candidate| candidate.bookie).collect()),
        false => Err(Error::NotEnoughBookies(shortage(candidates, rule))),
    }
}

/// Chooses bookies for the vacant places of an ensemble: as many as there are, perhaps none.
///
/// A place that gets no other bookie keeps its own, so no other place may have that one. If a
/// place's own bookie is among the candidates, it may be chosen for this place again.
pub fn replacements(
    candidates: &[Candidate],
    rule: Rule,
    vacancies: &Vacancies<'_>,
    purpose: Purpose,
) -> BTreeMap<usize, BookieId> {
    let sites = vacancies.sites.iter().map(Option::as_ref).collect();
    let place_of = |candidate: &Candidate| {
        let own = candidate.predecessor.unwrap_or(candidate.bookie);
        vacancies.ensemble.iter().position(|member| *member == own)
    };
    let chosen = Ensemble { rule, purpose, sites }.fill(vacancies.places, candidates, place_of);
    chosen.into_iter().map(|(place, candidate)| (place, candidate.bookie)).collect()
}

/// Chooses bookies that lower the cost of a complete ensemble; none if there are none. So repeated moves end.
pub fn improvement(
    candidates: &[Candidate],
    rule: Rule,
    (members, sites): (&[BookieId], &[Option<Site>]),
) -> BTreeMap<usize, BookieId> {
    let (mut new, mut sites) = (members.to_vec(), Vec::from_iter(sites.iter().map(Option::as_ref)));
    let is_spare = |it: &&Candidate| !members.contains(&it.bookie) && it.predecessor.is_none();
    let mut spares = shortlist(candidates.iter().filter(is_spare), members.len(), |_| false);
    let mut places: Vec<_> = (0..members.len()).collect();
    fastrand::shuffle(&mut places);
    loop {
        let moves =
            (0..spares.len()).flat_map(|index| places.iter().map(move |place| (*place, index)));
        let moves = moves.filter_map(|(place, index)| {
            let Candidate { site, failed_lately, .. } = spares[index];
            Some(((rule.improved(&sites, place, site)?, failed_lately), place, index))
        });
        let Some((_, place, index)) = moves.min_by_key(|(cost, ..)| *cost) else { break };
        let spare = spares.remove(index);
        (new[place], sites[place]) = (spare.bookie, Some(&spare.site));
    }
    // A striped ensemble may need moves between its own bookies.
    if new == members && rule.cost(&sites).violations > 0 {
        new = ensemble(candidates, rule).unwrap_or(new);
    }
    new.into_iter().enumerate().filter(|(place, new)| members[*place] != *new).collect()
}

/// An ensemble that is being filled.
#[derive(Clone)]
pub(super) struct Ensemble<'a> {
    rule: Rule,
    purpose: Purpose,
    /// The site of each place's bookie; none while the place has no bookie.
    sites: Vec<Option<&'a Site>>,
}

impl<'a> Ensemble<'a> {
    pub(super) fn empty(rule: Rule) -> Self {
        Self { rule, purpose: Purpose::Write, sites: vec![None; rule.replication.ensemble()] }
    }

    /// Chooses bookies for some places. `place_of` returns the only place that a bookie can have; none if
    /// it can have any.
    pub(super) fn fill(
        &self,
        places: Places,
        candidates: &'a [Candidate],
        place_of: impl Fn(&Candidate) -> Option<usize>,
    ) -> BTreeMap<usize, &'a Candidate> {
        let admitted = candidates.iter().filter(|candidate| self.rule.admits(&candidate.site));
        let mut free = shortlist(admitted, places.iter().count(), |it| place_of(it).is_some());
        let has_choice = free.iter().any(|candidate| candidate.site != free[0].site);
        let mut best = None;
        for _ in 0..if has_choice { ATTEMPTS_MAX } else { 1 } {
            let mut filled = self.clone();
            let chosen = filled.fill_once(places, free.clone(), &place_of);
            let (empty, cost) =
                (places.iter().count() - chosen.len(), self.rule.cost(&filled.sites));
            let failures = chosen.values().filter(|candidate| candidate.failed_lately).count();
            let rank = (empty, cost.violations, failures, cost);
            if best.as_ref().is_none_or(|(lowest, _)| rank < *lowest) {
                best = Some((rank, chosen));
            }
            if rank == Default::default() {
                break;
            }
            fastrand::shuffle(&mut free);
        }
        best.map(|(_, chosen)| chosen).unwrap_or_default()
    }

    /// Fills one place after another, each with the bookie that is best at that moment.
    fn fill_once(
        &mut self,
        places: Places,
        mut free: Vec<&'a Candidate>,
        place_of: &impl Fn(&Candidate) -> Option<usize>,
    ) -> BTreeMap<usize, &'a Candidate> {
        // Neighbours follow each other, which spreads them best. The first place is random, since
        // there may be bookies for the first ones only.
        let mut places: Vec<_> = places.iter().collect();
        let first = fastrand::usize(..=places.len());
        places.rotate_left(first);
        // A place whose own bookie is back can do without another one, so it comes last.
        places.sort_by_cached_key(|&place| {
            let own = free.iter().find(|candidate| place_of(candidate) == Some(place));
            own.map(|own| !own.failed_lately)
        });
        let mut chosen = BTreeMap::new();
        for place in places {
            let may_have =
                |(_, it): &(usize, &Candidate)| place_of(it).is_none_or(|own| own == place);
            if let Some(index) =
                self.best_for(place, free.iter().copied().enumerate().filter(may_have))
            {
                self.sites[place] = Some(&free[index].site);
                chosen.insert(place, free.remove(index));
            }
        }
        chosen
    }

    /// Returns the index of the best candidate for a place. The first of equals wins, which is the random choice.
    fn best_for(
        &self,
        place: usize,
        candidates: impl Iterator<Item = (usize, &'a Candidate)>,
    ) -> Option<usize> {
        let (mut sites, mut costs) = (self.sites.clone(), BTreeMap::<&Site, Cost>::new());
        sites[place] = None;
        let least = self.rule.cost_around(&sites, place);
        let mut best = None;
        for (index, candidate) in candidates {
            sites[place] = Some(&candidate.site);
            let cost = *costs
                .entry(&candidate.site)
                .or_insert_with(|| self.rule.cost_around(&sites, place));
            let rank = (cost.violations, candidate.failed_lately, cost);
            let is_allowed = self.purpose == Purpose::Repair || cost.violations <= least.violations;
            if is_allowed && best.is_none_or(|(lowest, _)| rank < lowest) {
                best = Some((rank, index));
            }
            if cost == least && !candidate.failed_lately {
                break;
            }
        }
        best.map(|(_, index)| index)
    }
}

/// Returns candidates in a random order in which bookies with more free space tend to be earlier. Of interchangeable
/// ones, it keeps the first `count`.
fn shortlist<'a>(
    candidates: impl Iterator<Item = &'a Candidate>,
    count: usize,
    is_special: impl Fn(&Candidate) -> bool,
) -> Vec<&'a Candidate> {
    let keyed = candidates.map(|candidate| {
        // An exponential variate with the free space as its rate: the lowest of them belongs to
        // each candidate in proportion to its rate. The least rate is that of a full bookie, so
        // that full bookies are equal among themselves.
        let rate = candidate.free_bytes.max(1) as f64;
        (-(1.0 - fastrand::f64()).ln() / rate, candidate)
    });
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    let mut seen = HashMap::<_, usize>::new();
    let mut is_needed = |candidate: &'a Candidate| {
        let seen = seen.entry((&candidate.site, candidate.failed_lately)).or_default();
        *seen += 1;
        *seen <= count
    };
    keyed.into_iter().map(|(_, it)| it).filter(|it| is_special(it) || is_needed(it)).collect()
}

/// Explains why no ensemble satisfies a rule.
fn shortage(candidates: &[Candidate], rule: Rule) -> String {
    let Rule { replication, placement } = rule;
    let mut racks = BTreeMap::<_, usize>::new();
    for candidate in candidates.iter().filter(|candidate| rule.admits(&candidate.site)) {
        *racks.entry(candidate.site.rack.as_deref()).or_default() += 1;
    }
    let (size, count) = (replication.ensemble(), racks.values().sum::<usize>());
    let group = match placement.group {
        Some(group) => format!(" in group {group} (`--group`)"),
        None if count < candidates.len() => " without a group".to_owned(),
        None => String::new(),
    };
    if count == 0 && !candidates.is_empty() {
        let groups: BTreeSet<_> =
            candidates.iter().map(|it| it.site.group.as_deref().unwrap_or("(none)")).collect();
        let groups = Vec::from_iter(groups).join(", ");
        return format!(
            "no bookie{group} is running and writable; the others have the groups {groups}"
        );
    }
    if count < size {
        let least = live_min(replication);
        let enough = match least < size {
            true if placement.strict_racks || placement.survive_rack_loss => {
                format!(
                    " ({least} are enough if they are in different racks, and the others are only temporarily down)"
                )
            }
            true => format!(" ({least} are enough if the others are only temporarily down)"),
            false => String::new(),
        };
        return format!(
            "not enough bookies{group}: the ensemble needs {size}, but {count} are running and writable{enough}"
        );
    }
    let found = if racks.keys().all(Option::is_none) {
        "no bookie has a rack label (`--rack`)".to_owned()
    } else {
        let racks = racks.into_iter().map(|(rack, bookies)| match rack {
            Some(rack) => format!("{bookies} in rack {rack}"),
            None => format!("{bookies} without a label"),
        });
        format!("the writable bookies are: {}", racks.collect::<Vec<_>>().join(", "))
    };
    let needed = match placement.survive_rack_loss {
        true => format!(
            "to survive the loss of a rack, every write set of {replication} may have at most {} of its \
             bookies in each rack",
            replication.ack_quorum() - 1
        ),
        false => format!("every write set of {replication} must span two racks"),
    };
    format!("not enough racks{group}: {needed}, but {found}")
}
