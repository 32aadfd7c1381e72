//! Ensembles that include bookies that are down or read-only.

use std::collections::BTreeMap;

use inkfast_catalog::roster::Roster;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::{BookieId, Places};

use super::choose::{Ensemble, ensemble};
use super::{Candidate, Rule, Site, places_of_missing};
use crate::Error;

/// Chooses the ensemble of a new ledger. Also returns its bookies that are down or read-only, which are included only
/// if the candidates cannot satisfy the rule. The error says what is missing.
pub fn first_ensemble(
    candidates: &[Candidate],
    roster: &Roster,
    rule: Rule,
) -> Result<(Vec<BookieId>, Vec<UnwritableBookie>), Error> {
    rule.check()?;
    let shortage = match ensemble(candidates, rule) {
        Ok(complete) => return Ok((complete, Vec::new())),
        Err(shortage) => shortage,
    };

    // The writable bookies are not enough, so try to fill the remaining places with unwritable ones.
    let mut unwritable = roster.unwritable();
    let mut unwritable_sites = Vec::new();
    for &member in &unwritable {
        let site = Site::of(&roster.bookies[&member.bookie].registration);
        unwritable_sites.push((member, site));
    }
    let degraded = degraded_ensemble(candidates, &unwritable_sites, rule).ok_or(shortage)?;
    unwritable.retain(|member| degraded.contains(&member.bookie));
    Ok((degraded, unwritable))
}

/// Chooses the ensemble of a new ledger when the candidates are too few, or in too few racks. As few unwritable
/// bookies as possible get the other places, the first ones before the others.
///
/// Returns none if without them the ledger could not be written or not be recovered. The ensemble satisfies the
/// rule, so it stays valid when they return. With strict racks, every write set spans two racks without them.
fn degraded_ensemble(
    candidates: &[Candidate],
    unwritable: &[(UnwritableBookie, Site)],
    rule: Rule,
) -> Option<Vec<BookieId>> {
    let size = rule.replication.ensemble();
    (1..size).find_map(|missing| ensemble_with_missing(candidates, unwritable, rule, missing))
}

/// Tries to choose an ensemble in which exactly `missing_count` places have unwritable bookies.
fn ensemble_with_missing(
    candidates: &[Candidate],
    unwritable: &[(UnwritableBookie, Site)],
    rule: Rule,
    missing_count: usize,
) -> Option<Vec<BookieId>> {
    let size = rule.replication.ensemble();
    let missing_places = places_of_missing(size, missing_count, fastrand::usize(..size));
    let live: Places = (0..size).filter(|place| !missing_places.contains(place)).collect();
    if !rule.replication.is_writable_on(live) {
        return None;
    }

    // The live places get writable bookies.
    let mut sites = vec![None; size];
    let mut chosen = BTreeMap::new();
    for (place, candidate) in Ensemble::empty(rule).fill(live, candidates, |_| None) {
        sites[place] = Some(&candidate.site);
        chosen.insert(place, candidate.bookie);
    }
    if chosen.len() + missing_count != size || !is_spread(rule, &sites) {
        return None;
    }

    // Each other place gets the first unwritable bookie that is unused and satisfies the rule.
    let mut running = live;
    for place in missing_places {
        let (member, site) = unwritable.iter().find(|(member, site)| {
            let is_used = chosen.values().any(|bookie| *bookie == member.bookie);
            !is_used && rule.cost_with(&sites, place, site).violations == 0
        })?;
        sites[place] = Some(site);
        chosen.insert(place, member.bookie);
        // A read-only bookie accepts no entries, but a recovery can still fence it.
        if member.is_running {
            running.insert(place);
        }
    }

    // The ledger must also be recoverable, in case its writer crashes immediately.
    if !rule.replication.may_begin_on(live, running) {
        return None;
    }
    Some(chosen.into_values().collect())
}

/// Returns whether the writable bookies alone satisfy strict racks, if the rule has them.
fn is_spread(Rule { replication, placement }: Rule, sites: &[Option<&Site>]) -> bool {
    if !placement.strict_racks || replication.write_quorum() == 1 {
        return true;
    }
    let spans_two_racks = |entry| {
        let writable: Vec<_> =
            replication.write_set(entry).filter_map(|place| sites[place]).collect();
        writable.iter().any(|site| site.rack != writable[0].rack)
    };
    (0..sites.len() as u64).all(spans_two_racks)
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::Version;
    use inkfast_protocol::{Placement, Replication};
    use uuid::Uuid;

    use super::*;
    use crate::placement::live_min;
    use crate::placement::tests::{in_racks, site};

    fn unwritable(racks: &str, is_running: &[bool]) -> Vec<(UnwritableBookie, Site)> {
        let unwritable = |(number, is_running): (u128, &bool)| UnwritableBookie {
            bookie: BookieId(Uuid::from_u128(number)),
            is_running: *is_running,
            cookie: Version::new(1),
        };
        (100..).zip(is_running).map(unwritable).zip(racks.chars().map(site)).collect()
    }

    fn choose(
        racks: &str,
        is_running: &[bool],
        (e, w, a): (usize, usize, usize),
        strict_racks: bool,
    ) -> Option<Vec<BookieId>> {
        let placement = Placement { strict_racks, ..Placement::default() };
        let rule = Rule { replication: Replication::new(e, w, a).unwrap(), placement };
        degraded_ensemble(&in_racks(racks), &unwritable("zz", is_running), rule)
    }

    #[test]
    fn a_rack_that_is_down_keeps_its_place() {
        let placement = Placement { survive_rack_loss: true, ..Placement::default() };
        for (size, missing) in [(3, 1), (6, 2)] {
            let rule = Rule { replication: Replication::new(size, 3, 2).unwrap(), placement };
            let chosen =
                degraded_ensemble(&in_racks("aaabbb"), &unwritable("acc", &[false; 3]), rule)
                    .unwrap();
            let down: Vec<_> =
                chosen.iter().map(|it| it.0.as_u128()).filter(|it| *it >= 100).collect();
            assert!(down.len() == missing && !down.contains(&100), "{chosen:?}");
            assert_eq!(
                degraded_ensemble(&in_racks("aaabbb"), &unwritable("ab", &[false; 2]), rule),
                None
            );
        }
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
