//! Ensembles that include bookies that are down or read-only.

use std::collections::BTreeMap;

use inkfast_catalog::away::AwayBookie;
use inkfast_protocol::{BookieId, Places, Replication};

use super::{Candidate, Ensemble, common};

/// Chooses the ensemble of a new ledger when there are fewer candidates than places. Unwritable bookies
/// get the other places, the first ones before the others.
///
/// Returns none if there are too few of them, or if without them the ledger could not be written or not be
/// recovered. With strict racks, every write set must stand in two racks without them.
pub(crate) fn incomplete_ensemble(
    candidates: &[Candidate],
    away: &[AwayBookie],
    replication: Replication,
    strict_racks: bool,
) -> Option<Vec<BookieId>> {
    let size = replication.ensemble();
    let missing = size.checked_sub(candidates.len())?;
    let away = away.get(..missing)?;
    let places = places_of_missing(size, missing, fastrand::usize(..size));
    let live: Places = (0..size).filter(|place| !places.contains(place)).collect();
    let with_away = || places.iter().copied().zip(away);
    let running = with_away().filter(|(_, away)| away.is_running).map(|(place, _)| place);
    if !replication.may_begin_on(live, live.iter().chain(running).collect()) {
        return None;
    }
    let empty = Ensemble { replication, strict_racks, racks: vec![None; size] };
    let mut chosen = empty.fill(live, candidates, |_| None);
    if chosen.len() < candidates.len()
        || (strict_racks && !is_spread(&chosen, candidates, replication))
    {
        return None;
    }
    chosen.extend(with_away().map(|(place, away)| (place, away.bookie)));
    Some(chosen.into_values().collect())
}

/// Returns the minimum number of writable bookies with which a ledger can start.
pub(super) fn live_min(replication: Replication) -> usize {
    let size = replication.ensemble();
    let is_enough = |live: &usize| {
        let missing: Places = places_of_missing(size, size - live, 0).into_iter().collect();
        replication.may_begin_on(missing.complement(), missing.complement())
    };
    (1..size).find(is_enough).unwrap_or(size)
}

/// Returns places for unwritable bookies. Write sets are contiguous, so they miss the fewest bookies if
/// these places are far apart.
fn places_of_missing(size: usize, missing: usize, first: usize) -> Vec<usize> {
    (0..missing).map(|at| (first + at * size / missing) % size).collect()
}

/// Returns whether the chosen bookies of every write set stand in two racks at least. The racks of the
/// others are not known.
fn is_spread(
    chosen: &BTreeMap<usize, BookieId>,
    candidates: &[Candidate],
    replication: Replication,
) -> bool {
    let rack_at = |place| {
        let bookie = chosen.get(&place)?;
        let candidate = candidates.iter().find(|candidate| candidate.bookie == *bookie)?;
        Some(candidate.rack.as_deref())
    };
    let mut write_sets =
        (0..replication.ensemble() as u64).map(|entry| replication.write_set(entry));
    replication.write_quorum() == 1
        || write_sets.all(|write_set| common(write_set.filter_map(rack_at)).is_none())
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::Version;
    use uuid::Uuid;

    use super::*;

    fn candidates(racks: &str) -> Vec<Candidate> {
        let candidate = |(number, rack): (usize, char)| Candidate {
            bookie: BookieId(Uuid::from_u128(number as u128)),
            rack: Some(rack.to_string()),
            free_bytes: 1,
            failed_lately: false,
            is_resting: false,
            predecessor: None,
        };
        racks.char_indices().map(candidate).collect()
    }

    fn away(is_running: &[bool]) -> Vec<AwayBookie> {
        let away = |(number, is_running): (u128, &bool)| AwayBookie {
            bookie: BookieId(Uuid::from_u128(number)),
            is_running: *is_running,
            cookie: Version::new(1),
        };
        (100..).zip(is_running).map(away).collect()
    }

    fn choose(
        racks: &str,
        is_running: &[bool],
        (e, w, a): (usize, usize, usize),
        strict_racks: bool,
    ) -> Option<Vec<BookieId>> {
        let replication = Replication::new(e, w, a).unwrap();
        incomplete_ensemble(&candidates(racks), &away(is_running), replication, strict_racks)
    }

    #[test]
    fn an_away_bookie_gets_a_place_that_is_left() {
        for _ in 0..20 {
            let mut chosen = choose("ab", &[false, false], (3, 3, 2), false).unwrap();
            chosen.sort();
            let expected = [0, 1, 100].map(|number| BookieId(Uuid::from_u128(number)));
            assert_eq!(chosen, expected);
        }
        assert_eq!(choose("ab", &[], (3, 3, 2), false), None, "there is no third bookie");
        assert_eq!(choose("a", &[false, false], (3, 3, 2), false), None);
        assert_eq!(choose("a", &[false], (2, 2, 1), false), None, "it could not be recovered");
    }

    #[test]
    fn a_read_only_bookie_can_be_fenced() {
        assert!(choose("a", &[true], (2, 2, 1), false).is_some());
        assert_eq!(choose("a", &[true], (2, 2, 2), false), None);
    }

    #[test]
    fn the_least_number_of_live_bookies_is_known() {
        for ((e, w, a), least) in
            [((3, 3, 2), 2), ((2, 2, 1), 2), ((3, 3, 3), 3), ((6, 3, 2), 4), ((1, 1, 1), 1)]
        {
            let replication = Replication::new(e, w, a).unwrap();
            assert_eq!(live_min(replication), least, "{replication}");
        }
    }

    /// Two bookies of six may be down if no write set has both.
    #[test]
    fn away_bookies_are_far_apart() {
        for _ in 0..20 {
            assert!(choose("abcd", &[false, false], (6, 3, 2), false).is_some());
        }
    }

    #[test]
    fn strict_racks_do_not_count_on_away_bookies() {
        assert!(choose("ab", &[false], (3, 3, 2), true).is_some());
        assert_eq!(choose("aa", &[false], (3, 3, 2), true), None);
        assert!(choose("aa", &[false], (3, 3, 2), false).is_some());
    }
}
