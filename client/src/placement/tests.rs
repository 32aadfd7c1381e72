use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::BookieId;
use uuid::Uuid;

use super::*;

fn bookie(number: usize) -> BookieId {
    BookieId(Uuid::from_u128(number as u128))
}

fn candidate(number: usize, rack: Option<&str>) -> Candidate {
    Candidate::new(
        bookie(number),
        Site { rack: rack.map(str::to_owned), group: None, host: None },
        1 << 30,
    )
}

pub(super) fn site(rack: char) -> Site {
    Site { rack: Some(rack.to_string()), group: None, host: None }
}

fn rule(replication: Replication, strict_racks: bool) -> Rule {
    Rule { replication, placement: Placement { strict_racks, ..Placement::default() } }
}

/// Makes one candidate for each letter, which is its rack.
pub(super) fn in_racks(racks: &str) -> Vec<Candidate> {
    let racks = racks.char_indices();
    racks.map(|(number, rack)| candidate(number, Some(&rack.to_string()))).collect()
}

fn replication(ensemble: usize, write_quorum: usize) -> Replication {
    Replication::new(ensemble, write_quorum, 1).unwrap()
}

fn racks_of(ensemble: &[BookieId], candidates: &[Candidate]) -> String {
    let rack = |bookie| {
        let found = candidates.iter().find(|candidate| candidate.bookie == bookie).unwrap();
        found.site.rack.clone().unwrap()
    };
    ensemble.iter().map(|&bookie| rack(bookie)).collect()
}

/// Counts the write sets whose bookies stand in one rack. The letters are the racks of the places.
fn write_sets_in_one_rack(replication: Replication, racks: &str) -> usize {
    let write_sets = (0..replication.ensemble() as u64).filter(|&entry| {
        let racks: BTreeSet<_> =
            replication.write_set(entry).map(|place| racks.as_bytes()[place]).collect();
        replication.write_quorum() > 1 && racks.len() == 1
    });
    write_sets.count()
}

/// Returns all strings of a length over the letters `abc`.
fn all_racks(length: usize) -> Vec<String> {
    (0..length).fold(vec![String::new()], |all, _| {
        all.iter().flat_map(|racks| ["a", "b", "c"].map(|rack| format!("{racks}{rack}"))).collect()
    })
}

/// Goes through all ensembles of up to four of up to six bookies in three racks.
#[test]
fn the_racks_of_a_small_ensemble_are_spread_as_well_as_possible() {
    fastrand::seed(0);
    for sizes in (0..=3).flat_map(|a| (0..=a).flat_map(move |b| (0..=b).map(move |c| [a, b, c]))) {
        let bookies = ["a", "b", "c"].iter().zip(sizes).map(|(rack, size)| rack.repeat(size));
        let candidates = in_racks(&bookies.collect::<String>());
        for ensemble_size in 2..=4.min(candidates.len()) {
            let possible = |racks: &String| {
                let count = |rack| racks.matches(rack).count();
                ["a", "b", "c"].iter().zip(sizes).all(|(rack, size)| count(*rack) <= size)
            };
            let ensembles: Vec<_> = all_racks(ensemble_size).into_iter().filter(possible).collect();
            for write_quorum in 2..=ensemble_size {
                let replication = replication(ensemble_size, write_quorum);
                let in_one_rack = |racks: &str| write_sets_in_one_rack(replication, racks);
                let least = ensembles.iter().map(|racks| in_one_rack(racks)).min().unwrap();
                let chosen = ensemble(&candidates, rule(replication, false)).unwrap();
                let racks = racks_of(&chosen, &candidates);
                assert_eq!(in_one_rack(&racks), least, "{replication} on {sizes:?}: {racks}");
                // With strict racks there is an ensemble exactly if none has to stand in one rack.
                match ensemble(&candidates, rule(replication, true)) {
                    Ok(chosen) => assert_eq!(in_one_rack(&racks_of(&chosen, &candidates)), 0),
                    Err(_) => assert!(least > 0, "{replication} on {sizes:?}"),
                }
            }
        }
    }
}

/// Goes through all ensembles of up to four places in three racks, and all bookies that may come.
#[test]
fn a_replacement_is_in_the_best_rack_there_is() {
    for size in 2..=4 {
        for (before, write_quorum) in
            all_racks(size).iter().flat_map(|before| (2..=size).map(move |quorum| (before, quorum)))
        {
            let replication = replication(size, write_quorum);
            let members: Vec<_> = (100..100 + size).map(bookie).collect();
            let racks: Vec<_> = before.chars().map(|rack| Some(site(rack))).collect();
            let replaced =
                |rack: &str| write_sets_in_one_rack(replication, &(rack.to_owned() + &before[1..]));
            for others in ["a", "ab", "abc", "bbc", "ca"] {
                let candidates = in_racks(others);
                let places = [0].into_iter().collect();
                let vacancies = Vacancies { ensemble: &members, sites: &racks, places };
                let chosen = replacements(
                    &candidates,
                    rule(replication, false),
                    &vacancies,
                    Purpose::Repair,
                );
                let rack = racks_of(&[chosen[&0]], &candidates);
                let least = others.split("").filter(|rack| !rack.is_empty()).map(replaced).min();
                assert_eq!(Some(replaced(&rack)), least, "{replication} on {before}: {rack}");
            }
        }
    }
}

#[test]
fn replicas_share_no_host_while_another_one_is_free() {
    fastrand::seed(0);
    let host_of = |bookie: BookieId| bookie.0.as_u128() / 4;
    // Each host has four bookies.
    for (hosts, size, rack) in [(3, 3, None), (3, 6, None), (50, 5, None), (3, 3, Some("a"))] {
        let on_host = |number| {
            let mut candidate = candidate(number, rack);
            candidate.site.host = Some(host_of(candidate.bookie).to_string());
            candidate
        };
        let candidates = Vec::from_iter((0..hosts * 4).map(on_host));
        let rule = rule(Replication::new(size, 3, 2).unwrap(), false);
        let assert_spread = |members: &[BookieId]| {
            for entry in 0..size as u64 {
                let write_set = rule.replication.write_set(entry);
                let hosts: BTreeSet<_> = write_set.map(|place| host_of(members[place])).collect();
                assert_eq!(hosts.len(), 3, "{members:?}");
            }
        };
        for _ in 0..50 {
            let mut members = ensemble(&candidates, rule).unwrap();
            assert_spread(&members);

            let site_of = |it: &BookieId| Some(candidates[it.0.as_u128() as usize].site.clone());
            let sites = &Vec::from_iter(members.iter().map(site_of));
            let mut spares = candidates.clone();
            spares.retain(|spare| !members.contains(&spare.bookie));
            let vacancies = Vacancies { ensemble: &members, sites, places: Places::from_iter([0]) };
            members[0] = replacements(&spares, rule, &vacancies, Purpose::Write)[&0];
            assert_spread(&members);
        }
    }
}

#[test]
fn large_ensembles_are_spread() {
    fastrand::seed(0);
    for (sizes, ensemble_size, write_quorum) in [
        ([400, 300, 300], 64, 2),
        ([500, 300, 200], 30, 16),
        // The smaller racks are just large enough.
        ([32, 32, 0], 64, 2),
        ([63, 1, 0], 64, 64),
    ] {
        let bookies = ["a", "b", "c"].iter().zip(sizes).map(|(rack, size)| rack.repeat(size));
        let candidates = in_racks(&bookies.collect::<String>());
        let replication = replication(ensemble_size, write_quorum);
        let chosen = ensemble(&candidates, rule(replication, true)).unwrap();
        let racks = racks_of(&chosen, &candidates);
        assert_eq!(write_sets_in_one_rack(replication, &racks), 0, "{replication}: {racks}");
    }
}

#[test]
fn as_many_places_are_filled_as_there_are_bookies() {
    fastrand::seed(0);
    let members = [0, 1, 2].map(bookie);
    let racks = ['a', 'b', 'c'].map(|rack| Some(site(rack)));
    let replaced = |candidates: &[Candidate], places: &[usize]| {
        let places = places.iter().copied().collect();
        let vacancies = Vacancies { ensemble: &members, sites: &racks, places };
        replacements(candidates, rule(replication(3, 2), false), &vacancies, Purpose::Repair)
    };
    let all = in_racks("abcab");
    for _ in 0..100 {
        assert_eq!(replaced(&all[3..], &[0, 1, 2]).len(), 2);
        // The bookie of place 2 is in use, and that of place 0 may only have its own place.
        let chosen = replaced(&[all[0].clone(), all[2].clone(), all[3].clone()], &[0, 1]);
        assert_eq!(chosen, BTreeMap::from([(0, bookie(0)), (1, bookie(3))]));
        assert!(replaced(&all[2..3], &[0, 1]).is_empty());
        // A bookie with new directories may only have the place of its predecessor.
        let renewed = [Candidate { predecessor: Some(bookie(1)), ..all[3].clone() }];
        assert_eq!(replaced(&renewed, &[0, 1]), BTreeMap::from([(1, bookie(3))]));
        assert!(replaced(&renewed, &[0, 2]).is_empty());
    }
}

#[test]
fn a_bookie_that_failed_lately_is_chosen_only_if_no_other_is_left() {
    fastrand::seed(0);
    let mut candidates = in_racks("aaaabbb");
    for candidate in &mut candidates[4..] {
        candidate.failed_lately = true;
        candidate.free_bytes = u64::MAX;
    }
    for _ in 0..100 {
        let chosen = ensemble(&candidates, rule(replication(3, 3), false)).unwrap();
        assert_eq!(racks_of(&chosen, &candidates), "aaa");
        // With strict racks, one from the other rack has to be among them.
        let chosen = ensemble(&candidates, rule(replication(3, 3), true)).unwrap();
        assert_eq!(racks_of(&chosen, &candidates).matches('b').count(), 1);
    }
}

#[test]
fn a_bookie_with_twice_the_free_space_is_chosen_twice_as_often() {
    fastrand::seed(0);
    let mut candidates = in_racks("aaaaaa");
    let count = |candidates: &[Candidate]| {
        let mut count = [0; 6];
        for _ in 0..6000 {
            let chosen = ensemble(candidates, rule(replication(1, 1), false)).unwrap()[0];
            count[candidates.iter().position(|c| c.bookie == chosen).unwrap()] += 1;
        }
        count
    };
    for (candidate, gib) in candidates.iter_mut().zip([1, 1, 2, 2, 4, 0]) {
        candidate.free_bytes = gib << 30;
    }
    for (chosen, expected) in count(&candidates).into_iter().zip([600, 600, 1200, 1200, 2400, 0]) {
        assert!(i32::abs_diff(chosen, expected) <= 120 && (chosen > 0) == (expected > 0));
    }
    candidates.iter_mut().for_each(|candidate| candidate.free_bytes = 0);
    assert!(count(&candidates).into_iter().all(|chosen| (880..1120).contains(&chosen)));
}

#[test]
fn errors_name_the_racks() {
    let error =
        |candidates: &[Candidate], replication| match ensemble(candidates, rule(replication, true))
        {
            Err(error @ Error::NotEnoughBookies(_)) => error.to_string(),
            other => panic!("{other:?}"),
        };
    let unlabelled: Vec<_> = (0..3).map(|number| candidate(number, None)).collect();
    let no_labels = error(&unlabelled, replication(3, 3));
    assert!(no_labels.contains("no bookie has a rack label (`--rack`)"), "{no_labels}");
    let one_rack = error(&in_racks("aaa"), replication(3, 2));
    assert!(one_rack.contains("two racks, but the writable bookies"), "{one_rack}");
    assert!(one_rack.contains("3 in rack a;"), "{one_rack}");
    let mut one_without = in_racks("aaa");
    one_without.push(candidate(3, None));
    let one_without = error(&one_without, replication(4, 2));
    assert!(one_without.contains("1 without a label, 3 in rack a"), "{one_without}");
    let too_few = error(&in_racks("aab"), replication(4, 2));
    assert!(too_few.contains("needs 4, but 3 are running"), "{too_few}");
    assert!(
        ensemble(&unlabelled, rule(replication(3, 1), true)).is_ok(),
        "there is nothing to spread"
    );
}

/// Run it with `cargo test --release -p inkfast --lib measure_placement -- --ignored --nocapture`.
#[test]
#[ignore = "a measurement"]
#[expect(clippy::print_stdout, reason = "it prints figures")]
fn measure_placement() {
    for (racks, ensemble_size) in [(1, 3), (2, 3), (3, 3), (3, 5), (50, 3), (1000, 3)] {
        let cluster: Vec<_> =
            (0..1000).map(|it| candidate(it, Some(&format!("rack-{}", it % racks)))).collect();
        let rule = rule(Replication::new(ensemble_size, 3, 2).unwrap(), false);
        let began = std::time::Instant::now();
        (0..1000).for_each(|_| drop(ensemble(&cluster, rule).unwrap()));
        println!(
            "1,000 bookies, {racks} racks, E={ensemble_size}: {:?} per ledger",
            began.elapsed() / 1000
        );
    }
}

#[test]
fn an_ensemble_is_spread_again_after_each_restart_of_a_rack() {
    for (size, write_quorum) in [(3, 3), (3, 2), (6, 3), (6, 2), (9, 3)] {
        let rule = rule(Replication::new(size, write_quorum, 2).unwrap(), false);
        for (seed, per_rack) in (0..300).zip((size / 3..=size / 3 + 2).cycle()) {
            fastrand::seed(seed);
            let candidates = in_racks(&"abc".repeat(per_rack));
            let sites_of = |members: &[BookieId]| {
                Vec::from_iter(racks_of(members, &candidates).chars().map(|rack| Some(site(rack))))
            };
            let cost_of = |members: &[BookieId]| {
                rule.cost(&Vec::from_iter(sites_of(members).iter().map(Option::as_ref)))
            };
            let mut members = ensemble(&candidates, rule).unwrap();
            let first_cost = cost_of(&members);

            for rack in ['a', 'b', 'c'].map(site) {
                let mut running = candidates.clone();
                running.retain(|candidate| candidate.site != rack);
                let sites = &sites_of(&members);
                let places =
                    (0..size).filter(|place| sites[*place].as_ref() == Some(&rack)).collect();
                let vacancies = Vacancies { ensemble: &members, sites, places };
                for (place, bookie) in replacements(&running, rule, &vacancies, Purpose::Write) {
                    members[place] = bookie;
                }

                for _review in 0..3 {
                    for (place, bookie) in
                        improvement(&candidates, rule, (&members, &sites_of(&members)))
                    {
                        members[place] = bookie;
                    }
                }
                let racks = racks_of(&members, &candidates);
                assert!(cost_of(&members) <= first_cost, "{rule:?} {per_rack} {seed}: {racks}");
            }
        }
    }
}
