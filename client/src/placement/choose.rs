//! Chooses bookies for the places of an ensemble. In order of priority:
//! 1. A bookie belongs to the ledger's group, and appears only once.
//! 2. Every place gets a bookie, and the rule is not violated. The [`Purpose`] decides which of the two yields.
//! 3. A bookie that failed recently is chosen only if no other is left.
//! 4. The replicas of each entry are spread over as many racks as possible, and then over as many hosts.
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
    if chosen.len() != size {
        return Err(Error::NotEnoughBookies(shortage(candidates, rule)));
    }
    Ok(chosen.into_values().map(|candidate| candidate.bookie).collect())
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
    // A member of the ensemble can have only its own place. A bookie that has taken over a member's address can have
    // only the place of that predecessor.
    let place_of = |candidate: &Candidate| {
        let place_owner = candidate.predecessor.unwrap_or(candidate.bookie);
        vacancies.ensemble.iter().position(|member| *member == place_owner)
    };

    let chosen = Ensemble { rule, purpose, sites }.fill(vacancies.places, candidates, place_of);
    chosen.into_iter().map(|(place, candidate)| (place, candidate.bookie)).collect()
}

/// Chooses bookies that lower the cost of a complete ensemble, by place. The result is empty if no move lowers the
/// cost, so repeated calls do not move replicas forever.
pub fn improvement(
    candidates: &[Candidate],
    rule: Rule,
    (members, sites): (&[BookieId], &[Option<Site>]),
) -> BTreeMap<usize, BookieId> {
    let sites: Vec<_> = sites.iter().map(Option::as_ref).collect();
    // A bookie that has taken over a member's address is not a spare, because it can have only that member's place.
    let is_spare = |candidate: &&Candidate| {
        !members.contains(&candidate.bookie) && candidate.predecessor.is_none()
    };
    let spares = shortlist(candidates.iter().filter(is_spare), rule, |_| false);

    // In a striped ensemble, a good first move can rule out the ideal, so several orders are tried.
    let (mut cost, mut improved) = move_greedily(rule, members, sites.clone(), spares.clone());
    for _ in 1..ATTEMPTS_MAX {
        if !rule.replication.is_striped() || cost == Cost::default() || improved == members {
            break;
        }
        let (other_cost, other) = move_greedily(rule, members, sites.clone(), spares.clone());
        if other_cost < cost {
            (cost, improved) = (other_cost, other);
        }
    }

    // A striped ensemble may need moves between its own bookies, so choose a whole new one, if that is possible.
    if improved == members && cost.violations > 0 {
        improved = ensemble(candidates, rule).unwrap_or(improved);
    }

    // The result has only the places whose bookie changes.
    improved.into_iter().enumerate().filter(|(place, bookie)| members[*place] != *bookie).collect()
}

/// Makes the best move until none is left, and returns the resulting cost and ensemble.
fn move_greedily<'a>(
    rule: Rule,
    members: &[BookieId],
    mut sites: Vec<Option<&'a Site>>,
    mut spares: Vec<&'a Candidate>,
) -> (Cost, Vec<BookieId>) {
    let mut improved = members.to_vec();
    // The first of equally good moves wins, so the order of the places is random.
    let mut places: Vec<_> = (0..members.len()).collect();
    fastrand::shuffle(&mut places);
    while let Some(Move { place, spare_index }) = best_move(rule, &sites, &spares, &places) {
        let spare = spares.remove(spare_index);
        improved[place] = spare.bookie;
        sites[place] = Some(&spare.site);
    }
    (rule.cost(&sites), improved)
}

/// A spare bookie that takes a place of an ensemble.
struct Move {
    place: usize,
    spare_index: usize,
}

/// Returns the move that lowers the cost most, if any lowers it. At equal cost, a spare that has not failed lately is
/// preferred, and then the first move.
fn best_move(
    rule: Rule,
    sites: &[Option<&Site>],
    spares: &[&Candidate],
    places: &[usize],
) -> Option<Move> {
    let mut best = None;
    let mut best_rank = None;
    for (spare_index, spare) in spares.iter().enumerate() {
        for &place in places {
            let Some(cost) = rule.improved(sites, place, &spare.site) else { continue };
            let rank = (cost, spare.failed_lately);
            if best_rank.is_none_or(|lowest| rank < lowest) {
                best = Some(Move { place, spare_index });
                best_rank = Some(rank);
            }
        }
    }
    best
}

/// How good an attempt to fill an ensemble is. Lower is better, and earlier fields weigh more than all later ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    empty_places: usize,
    violations: usize,
    failed_bookies: usize,
    cost: Cost,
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
        let has_own_place = |candidate: &Candidate| place_of(candidate).is_some();
        let mut shortlisted = shortlist(admitted, self.rule, has_own_place);

        // The result of a greedy fill depends on the order of the candidates. Unless they all have the same site, try
        // several orders, and keep the best result.
        let has_choice = shortlisted.iter().any(|candidate| candidate.site != shortlisted[0].site);
        let attempts = if has_choice { ATTEMPTS_MAX } else { 1 };
        let has_one_rack = shortlisted.iter().all(|it| it.site.rack == shortlisted[0].site.rack);

        let mut best = BTreeMap::new();
        let mut best_rank = None;
        for _ in 0..attempts {
            let mut filled = self.clone();
            let chosen = filled.fill_once(places, shortlisted.clone(), &place_of);
            let cost = self.rule.cost(&filled.sites);
            let rank = Rank {
                empty_places: places.iter().count() - chosen.len(),
                violations: cost.violations,
                failed_bookies: chosen.values().filter(|candidate| candidate.failed_lately).count(),
                cost,
            };
            if best_rank.is_none_or(|lowest| rank < lowest) {
                best = chosen;
                best_rank = Some(rank);
            }
            let is_ideal = rank == Rank::default() || (has_one_rack && cost.host_pairs == 0);
            if is_ideal {
                break;
            }
            fastrand::shuffle(&mut shortlisted);
        }
        best
    }

    /// Fills one place after another, each with the bookie that is best at that moment.
    ///
    /// `place_of` returns the only place that a bookie can have, or `None` if it can have any.
    fn fill_once(
        &mut self,
        places: Places,
        mut unchosen: Vec<&'a Candidate>,
        place_of: &impl Fn(&Candidate) -> Option<usize>,
    ) -> BTreeMap<usize, &'a Candidate> {
        // Fill neighbouring places one after another, which spreads the racks best. Start at a random place, because
        // the candidates may run out before the last one.
        let mut places: Vec<_> = places.iter().collect();
        let start_index = fastrand::usize(..=places.len());
        places.rotate_left(start_index);

        // A place whose own bookie is back can do without another one, so it comes last.
        places.sort_by_cached_key(|&place| {
            let own_bookie = unchosen.iter().find(|candidate| place_of(candidate) == Some(place));
            match own_bookie {
                None => 0_u8,
                Some(own_bookie) if own_bookie.failed_lately => 1,
                Some(_) => 2,
            }
        });

        let mut chosen = BTreeMap::new();
        for place in places {
            let eligible = unchosen.iter().copied().enumerate().filter(|(_, candidate)| {
                place_of(candidate).is_none_or(|only_place| only_place == place)
            });
            if let Some(index) = self.best_for(place, eligible) {
                self.sites[place] = Some(&unchosen[index].site);
                chosen.insert(place, unchosen.remove(index));
            }
        }
        chosen
    }

    /// Returns the index of the best candidate for a place. The candidates arrive in a random order, and the first of
    /// equals wins.
    ///
    /// Returns `None` if no candidate is allowed there.
    fn best_for(
        &self,
        place: usize,
        candidates: impl Iterator<Item = (usize, &'a Candidate)>,
    ) -> Option<usize> {
        let mut sites = self.sites.clone();
        let mut cost_by_site = BTreeMap::<&Site, Cost>::new();
        // The cost with the place left empty is the lowest that any candidate can reach.
        sites[place] = None;
        let cost_if_empty = self.rule.cost_around(&sites, place);

        let mut best = None;
        for (index, candidate) in candidates {
            sites[place] = Some(&candidate.site);
            let cost = *cost_by_site
                .entry(&candidate.site)
                .or_insert_with(|| self.rule.cost_around(&sites, place));
            // Violations matter most, then a recent failure, and then the spread over racks and hosts.
            let rank = (cost.violations, candidate.failed_lately, cost);
            // Only a repair may add a violation, because a misplaced replica is better than none.
            let is_allowed =
                self.purpose == Purpose::Repair || cost.violations <= cost_if_empty.violations;
            if is_allowed && best.is_none_or(|(lowest, _)| rank < lowest) {
                best = Some((rank, index));
            }

            // No later candidate can be better than this one.
            if cost == cost_if_empty && !candidate.failed_lately {
                break;
            }
        }
        best.map(|(_, index)| index)
    }
}

/// Returns candidates in a random order in which bookies with more free space tend to be earlier. Of those with the
/// same labels, it keeps as many hosts as an ensemble has places, and as many bookies of each host. Special candidates are
/// always kept.
fn shortlist<'a>(
    candidates: impl Iterator<Item = &'a Candidate>,
    rule: Rule,
    is_special: impl Fn(&Candidate) -> bool,
) -> Vec<&'a Candidate> {
    let keyed = candidates.map(|candidate| {
        // An exponential variate with the free space as its rate: the lowest of them belongs to
        // each candidate in proportion to its rate. The least rate is that of a full bookie, so
        // that full bookies are equal among themselves.
        // For example, a bookie with 200 GB free comes first twice as often as one with 100 GB.
        let rate = candidate.free_bytes.max(1) as f64;
        let key = -(1.0 - fastrand::f64()).ln() / rate;
        (key, candidate)
    });
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_unstable_by(|(key, _), (other_key, _)| key.total_cmp(other_key));

    let mut kept = Vec::new();
    let size = rule.replication.ensemble();
    let mut kept_by_labels = HashMap::<_, HashMap<_, usize>>::new();
    for (_, candidate) in keyed {
        if is_special(candidate) {
            kept.push(candidate);
            continue;
        }
        let site = &candidate.site;
        let hosts = kept_by_labels.entry((site.labels(), candidate.failed_lately)).or_default();
        if hosts.len() == size && !hosts.contains_key(&site.host) {
            continue;
        }
        let kept_alike = hosts.entry(&site.host).or_default();
        if *kept_alike < size {
            *kept_alike += 1;
            kept.push(candidate);
        }
    }
    kept
}

/// Explains why no ensemble satisfies a rule.
fn shortage(candidates: &[Candidate], rule: Rule) -> String {
    let Rule { replication, placement } = rule;
    let mut racks = BTreeMap::<_, usize>::new();
    for candidate in candidates.iter().filter(|candidate| rule.admits(&candidate.site)) {
        *racks.entry(candidate.site.rack.as_deref()).or_default() += 1;
    }
    let size = replication.ensemble();
    let in_group = racks.values().sum::<usize>();
    let group = match placement.group {
        Some(group) => format!(" in group {group} (`--group`)"),
        None if in_group < candidates.len() => " without a group".to_owned(),
        None => String::new(),
    };

    // All writable bookies are in other groups.
    if in_group == 0 && !candidates.is_empty() {
        let groups: BTreeSet<_> = candidates
            .iter()
            .map(|candidate| candidate.site.group.as_deref().unwrap_or("(none)"))
            .collect();
        let groups = Vec::from_iter(groups).join(", ");
        return format!(
            "no bookie{group} is running and writable; the others have the groups {groups}"
        );
    }

    // The group has too few writable bookies.
    if in_group < size {
        let writable_min = live_min(replication);
        let hint = if writable_min >= size {
            String::new()
        } else if placement.strict_racks || placement.survive_rack_loss {
            format!(
                " ({writable_min} are enough if they are in different racks, and the others are only temporarily down)"
            )
        } else {
            format!(" ({writable_min} are enough if the others are only temporarily down)")
        };
        return format!(
            "not enough bookies{group}: the ensemble needs {size}, but {in_group} are running and writable{hint}"
        );
    }

    // There are enough bookies, so their racks must be the cause.
    let actual_racks = if racks.keys().all(Option::is_none) {
        "no bookie has a rack label (`--rack`)".to_owned()
    } else {
        let racks = racks.into_iter().map(|(rack, bookies)| match rack {
            Some(rack) => format!("{bookies} in rack {rack}"),
            None => format!("{bookies} without a label"),
        });
        format!("the writable bookies are: {}", racks.collect::<Vec<_>>().join(", "))
    };
    let needed = if placement.survive_rack_loss {
        format!(
            "to survive the loss of a rack, every write set of {replication} may have at most {} of its \
             bookies in each rack",
            replication.ack_quorum() - 1
        )
    } else {
        format!("every write set of {replication} must span two racks")
    };
    format!("not enough racks{group}: {needed}, but {actual_racks}")
}
