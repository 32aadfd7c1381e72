//! Placement: choosing the bookies of an ensemble.
//!
//! No bookie appears twice in an ensemble. Beyond that, these rules apply, in order of priority:
//! 1. Every place in the ensemble gets a bookie.
//! 2. A bookie that failed recently is chosen only if no other is left.
//! 3. Every write set spans at least two racks.
//! 4. The choice is random, weighted by free space.
//!
//! With strict racks, a place stays empty rather than break the third rule.
//!
//! If there are fewer writable bookies than the ensemble size, the [ensemble](incomplete_ensemble) starts with
//! bookies that are down or read-only, provided that neither the writer nor a recovery needs them.
//!
//! The algorithm is greedy, so it may miss an ensemble that needs the few bookies of a rack at exact places.
//! Ensembles of up to four bookies are spread optimally.
//!
//! All bookies without a rack label count as one additional rack. With a write quorum of one, there is nothing
//! to spread.

use std::collections::BTreeMap;

use inkfast_protocol::{BookieId, Places, Replication};

use crate::Error;

pub(crate) use incomplete::incomplete_ensemble;

mod incomplete;
#[cfg(test)]
mod tests;

/// How many times an ensemble is filled in a random order until its racks are spread.
///
/// Where racks are scarce, one order may use up a rack too early. Fewer than a third of the orders
/// do so in small clusters, so eight attempts miss a solution about once in ten thousand times.
const ATTEMPTS_MAX: usize = 8;

/// A bookie that may be chosen.
#[derive(Clone)]
pub(crate) struct Candidate {
    pub(crate) bookie: BookieId,
    pub(crate) rack: Option<String>,
    pub(crate) free_bytes: u64,
    pub(crate) failed_lately: bool,
    /// The bookie was too slow. Writers that have an ack quorum without it leave it alone for a
    /// while.
    pub(crate) is_resting: bool,
    /// The bookie of the ensemble whose address it has now. That one has lost its directories, and only
    /// its place is free for the candidate.
    pub(crate) predecessor: Option<BookieId>,
}

/// An ensemble in which some places need another bookie.
pub(crate) struct Vacancies<'a> {
    pub(crate) ensemble: &'a [BookieId],
    /// The rack of each bookie of the ensemble. An unknown one counts as unlabelled.
    pub(crate) racks: &'a [Option<String>],
    pub(crate) places: Places,
}

/// Chooses the ensemble of a new ledger.
///
/// Fails with [`Error::NotEnoughBookies`] if there are fewer candidates than places or, with
/// strict racks, if some write set would stand in one rack.
pub(crate) fn ensemble(
    candidates: &[Candidate],
    replication: Replication,
    strict_racks: bool,
) -> Result<Vec<BookieId>, Error> {
    let size = replication.ensemble();
    if candidates.len() < size {
        let least = incomplete::live_min(replication);
        let enough = if least < size {
            format!(" ({least} are enough if the others are only temporarily down)")
        } else {
            String::new()
        };
        return Err(Error::NotEnoughBookies(format!(
            "not enough bookies: the ensemble needs {size}, but {} are running and writable{enough}",
            candidates.len()
        )));
    }
    let empty = Ensemble { replication, strict_racks, racks: vec![None; size] };
    let places = (0..size).collect();
    let chosen = empty.fill(places, candidates, |_| None);
    if chosen.len() < size {
        return Err(not_enough_racks(candidates, replication));
    }
    Ok(chosen.into_values().collect())
}

/// Chooses bookies for the vacant places of an ensemble: as many as there are, perhaps none.
///
/// A place that gets no other bookie keeps its own, so no other place may have that one. If a
/// place's own bookie is among the candidates, it may be chosen for this place again.
pub(crate) fn replacements(
    candidates: &[Candidate],
    replication: Replication,
    vacancies: &Vacancies<'_>,
    strict_racks: bool,
) -> BTreeMap<usize, BookieId> {
    let racks = vacancies.racks.iter().map(|rack| Some(rack.as_deref())).collect();
    let place_of = |candidate: &Candidate| {
        let own = candidate.predecessor.unwrap_or(candidate.bookie);
        vacancies.ensemble.iter().position(|member| *member == own)
    };
    Ensemble { replication, strict_racks, racks }.fill(vacancies.places, candidates, place_of)
}

/// A rack's label. Bookies without one are in the rack `None`.
type Rack<'a> = Option<&'a str>;

/// An ensemble that is being filled.
#[derive(Clone)]
struct Ensemble<'a> {
    replication: Replication,
    strict_racks: bool,
    /// The rack of each place's bookie; none while the place has no bookie.
    racks: Vec<Option<Rack<'a>>>,
}

impl<'a> Ensemble<'a> {
    /// Chooses bookies for some places. `place_of` returns the only place that a bookie can have; none if
    /// it can have any.
    fn fill(
        &self,
        places: Places,
        candidates: &'a [Candidate],
        place_of: impl Fn(&Candidate) -> Option<usize>,
    ) -> BTreeMap<usize, BookieId> {
        // Bookies of one rack cannot be spread, however often it is tried.
        let racks = candidates.iter().map(|candidate| Some(candidate.rack.as_deref()));
        let racks = racks.chain(self.racks.iter().copied().filter(Option::is_some));
        let attempts = if common(racks).is_some() { 1 } else { ATTEMPTS_MAX };
        let mut best = None;
        for _ in 0..attempts {
            let mut filled = self.clone();
            let chosen = filled.fill_once(places, in_random_order(candidates), &place_of);
            let empty = places.iter().count() - chosen.len();
            let cost = (empty, filled.write_sets_in_one_rack().count());
            if best.as_ref().is_none_or(|(lowest, _)| cost < *lowest) {
                best = Some((cost, chosen));
            }
            if cost == (0, 0) {
                break;
            }
        }
        best.map(|(_, chosen)| chosen).unwrap_or_default()
    }

    /// Fills one place after another, each with the bookie that is best at that moment.
    fn fill_once(
        &mut self,
        places: Places,
        mut free: Vec<&'a Candidate>,
        place_of: &impl Fn(&Candidate) -> Option<usize>,
    ) -> BTreeMap<usize, BookieId> {
        // Neighbours follow each other, which spreads them best. The first place is random, since
        // there may be bookies for the first ones only.
        let mut places: Vec<_> = places.iter().collect();
        let first = fastrand::usize(..=places.len());
        places.rotate_left(first);
        // A place whose own bookie is back can do without another one, so it comes last.
        places.sort_by_key(|&place| {
            let own = free.iter().find(|candidate| place_of(candidate) == Some(place));
            own.map(|own| !own.failed_lately)
        });
        let mut chosen = BTreeMap::new();
        for place in places {
            let crowded = self.crowded_racks(place);
            let cost = |candidate: &Candidate| {
                let crowding = crowded.get(&candidate.rack.as_deref()).copied().unwrap_or_default();
                let failure = usize::from(candidate.failed_lately);
                if self.strict_racks { (crowding, failure) } else { (failure, crowding) }
            };
            let may_have =
                |candidate: &Candidate| place_of(candidate).is_none_or(|own| own == place);
            let allowed = free.iter().enumerate().filter(|(_, candidate)| may_have(candidate));
            // The first of equals is taken, which is the random choice.
            let best = allowed.min_by_key(|(_, candidate)| cost(candidate));
            let Some((index, candidate)) = best.map(|(index, candidate)| (index, *candidate))
            else {
                continue;
            };
            let before = self.racks[place].replace(candidate.rack.as_deref());
            if self.strict_racks && self.write_sets_in_one_rack().any(|set| set.contains(&place)) {
                self.racks[place] = before;
                continue;
            }
            free.remove(index);
            chosen.insert(place, candidate.bookie);
        }
        chosen
    }

    /// Returns the racks that a place should not be in, each with the number of write sets whose
    /// other bookies, as far as they are chosen, all stand there.
    fn crowded_racks(&self, place: usize) -> BTreeMap<Rack<'a>, usize> {
        let mut crowded = BTreeMap::new();
        for write_set in self.write_sets().filter(|write_set| write_set.contains(&place)) {
            let others = write_set.into_iter().filter(|other| *other != place);
            if let Some(rack) = common(others.filter_map(|other| self.racks[other])) {
                *crowded.entry(rack).or_default() += 1;
            }
        }
        crowded
    }

    /// Returns the write sets that are complete and stand in one rack.
    fn write_sets_in_one_rack(&self) -> impl Iterator<Item = Vec<usize>> {
        let spread = self.replication.write_quorum() > 1;
        self.write_sets().filter(move |write_set| {
            let racks = write_set.iter().map(|place| self.racks[*place]);
            spread && common(racks).flatten().is_some()
        })
    }

    /// Returns the write sets of all entries: they repeat after as many entries as there are
    /// places.
    fn write_sets(&self) -> impl Iterator<Item = Vec<usize>> + use<> {
        let replication = self.replication;
        (0..replication.ensemble() as u64).map(move |entry| replication.write_set(entry).collect())
    }
}

/// Returns the value that all items have; none if two differ, or there is no item.
fn common<T: PartialEq>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    items.all(|item| item == first).then_some(first)
}

/// Returns candidates in a random order in which bookies with more free space tend to be earlier.
fn in_random_order(candidates: &[Candidate]) -> Vec<&Candidate> {
    let keyed = candidates.iter().map(|candidate| {
        // An exponential variate with the free space as its rate: the lowest of them belongs to
        // each candidate in proportion to its rate. The least rate is that of a full bookie, so
        // that full bookies are equal among themselves.
        let rate = candidate.free_bytes.max(1) as f64;
        (-(1.0 - fastrand::f64()).ln() / rate, candidate)
    });
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_by(|a, b| a.0.total_cmp(&b.0));
    keyed.into_iter().map(|(_, candidate)| candidate).collect()
}

fn not_enough_racks(candidates: &[Candidate], replication: Replication) -> Error {
    let mut racks = BTreeMap::<_, usize>::new();
    for candidate in candidates {
        *racks.entry(candidate.rack.as_deref()).or_default() += 1;
    }
    let found = if racks.keys().all(Option::is_none) {
        "no bookie has a rack label (`--rack`)".to_owned()
    } else {
        let racks = racks.into_iter().map(|(rack, bookies)| match rack {
            Some(rack) => format!("{bookies} in rack {rack}"),
            None => format!("{bookies} without a label"),
        });
        let racks: Vec<_> = racks.collect();
        format!("the writable bookies are: {}", racks.join(", "))
    };
    Error::NotEnoughBookies(format!(
        "not enough racks: every write set of {replication} must span two racks, but {found}"
    ))
}
