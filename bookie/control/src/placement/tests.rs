//! Properties that hold for all clusters and rules.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::{
    Candidate, Purpose, Rule, Site, Vacancies, ensemble, improvement, replacements,
};
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState, Placement, Replication, WriterId,
};
use proptest::collection::vec;
use proptest::prelude::*;
use uuid::Uuid;

use super::is_scanner;
use crate::rebalance::plan::{Disk, plan};
use crate::test_support::bookie;
use crate::topology::Topology;

/// Makes one candidate for each letter, which is its rack. A dash stands for no rack.
fn in_racks(racks: &str) -> Vec<Candidate> {
    let site =
        |rack| Site { rack: (rack != '-').then(|| String::from(rack)), group: None, host: None };
    racks
        .char_indices()
        .map(|(number, rack)| Candidate::new(bookie(number), site(rack), 1 << 30))
        .collect()
}

fn default_rule() -> Rule {
    Rule { replication: Replication::DEFAULT, placement: Placement::default() }
}

/// Up to 12 bookies in up to four racks. Some have no rack, and some a group.
fn clusters() -> impl Strategy<Value = Vec<Candidate>> {
    let labels = (prop::option::weighted(0.9, "[a-d]"), prop::option::weighted(0.2, "fast"));
    vec(labels, 1..=12).prop_map(|labels| {
        let sites = labels.into_iter().map(|(rack, group)| Site { rack, group, host: None });
        sites.enumerate().map(|(number, site)| Candidate::new(bookie(number), site, 1)).collect()
    })
}

fn rules() -> impl Strategy<Value = Rule> {
    let sizes = (2..=6_usize)
        .prop_flat_map(|e| (Just(e), 2..=e))
        .prop_flat_map(|(e, w)| (Just(e), Just(w), 2..=w));
    (sizes, any::<[bool; 2]>(), prop::bool::weighted(0.1)).prop_map(
        |((e, w, a), [strict_racks, survive_rack_loss], is_fast)| Rule {
            replication: Replication::new(e, w, a).unwrap(),
            placement: Placement {
                strict_racks,
                survive_rack_loss,
                group: is_fast.then(|| "fast".parse().unwrap()),
            },
        },
    )
}

fn sites<'a>(cluster: &'a [Candidate], ensemble: &[BookieId]) -> Vec<Option<&'a Site>> {
    ensemble
        .iter()
        .map(|id| cluster.iter().find(|it| it.bookie == *id).map(|it| &it.site))
        .collect()
}

/// Decides without the cost, by what the loss of each rack would leave.
fn satisfies(
    cluster: &[Candidate],
    ensemble: &[BookieId],
    Rule { replication, placement }: Rule,
) -> bool {
    let sites: Vec<_> = sites(cluster, ensemble).into_iter().flatten().collect();
    let survives = |lost: &&Site| {
        let left = (0..sites.len()).filter(|place| sites[*place].rack != lost.rack).collect();
        (!placement.survive_rack_loss || lost.rack.is_some() && replication.is_fenced_by(left))
            && (!placement.strict_racks || replication.is_readable_on(left))
            && lost.group == placement.group.map(|it| it.to_string())
    };
    BTreeSet::from_iter(ensemble).len() == replication.ensemble() && sites.iter().all(survives)
}

fn ledger(id: usize, rule: Rule, ensemble: Vec<BookieId>, length: u64) -> LedgerMetadata {
    LedgerMetadata {
        state: LedgerState::Closed { last: Some(EntryId::FIRST), length },
        custom: rule.placement.to_custom(),
        ..LedgerMetadata::new(
            LedgerId::new(id as u64).unwrap(),
            WriterId(Uuid::nil()),
            rule.replication,
            ensemble,
        )
    }
}

fn topology(cluster: &[Candidate]) -> Topology {
    Topology::new(cluster.iter().map(|it| (it.bookie, it.site.clone(), true)))
}

fn disks(cluster: &[Candidate], capacity: impl Fn(usize) -> u64) -> BTreeMap<BookieId, Disk> {
    let disk = |(index, it): (usize, &Candidate)| {
        (
            it.bookie,
            Disk { site: it.site.clone(), capacity_bytes: capacity(index), room_bytes: u64::MAX },
        )
    };
    cluster.iter().enumerate().map(disk).collect()
}

proptest! {
    #[test]
    fn an_ensemble_satisfies_its_rule_and_cannot_be_improved(cluster in clusters(), rule in rules(), seed: u64) {
        fastrand::seed(seed);
        let is_striped = rule.replication.ensemble() > rule.replication.write_quorum();
        match ensemble(&cluster, rule) {
            Ok(chosen) => {
                prop_assert!(satisfies(&cluster, &chosen, rule));
                let misplacement = topology(&cluster).misplacement(&ledger(1, rule, chosen, 0));
                prop_assert_eq!(misplacement, None);
            }
            Err(_) if is_striped => {}
            Err(_) => {
                let subset = |bits: usize| Vec::from_iter((0..cluster.len()).filter(|it| bits >> it & 1 == 1).map(bookie));
                let mut subsets = (0..1 << cluster.len()).map(subset).filter(|it| it.len() == rule.replication.ensemble());
                prop_assert!(!subsets.any(|it| satisfies(&cluster, &it, rule)));
            }
        }
    }

    #[test]
    fn a_writer_keeps_the_rule_and_a_repair_fills_the_place(cluster in clusters(), rule in rules(), seed: u64) {
        fastrand::seed(seed);
        let Ok(mut members) = ensemble(&cluster, rule) else { return Ok(()) };
        let sites: Vec<_> = sites(&cluster, &members).into_iter().map(Option::<&Site>::cloned).collect();
        let spares: Vec<_> = cluster.iter().filter(|it| !members.contains(&it.bookie)).cloned().collect();
        let places = (0..members.len()).filter(|_| fastrand::bool()).collect();
        let vacancies = Vacancies { ensemble: &members, sites: &sites, places };
        let [written, restored] = [Purpose::Write, Purpose::Repair].map(|it| replacements(&spares, rule, &vacancies, it));
        let admitted = spares.iter().filter(|it| rule.admits(&it.site)).count();
        prop_assert_eq!(restored.len(), admitted.min(places.iter().count()));
        written.into_iter().for_each(|(place, bookie)| members[place] = bookie);
        prop_assert!(satisfies(&cluster, &members, rule));
    }

    #[test]
    fn improvements_end_where_the_status_is_content(cluster in clusters(), rule in rules(), seed: u64) {
        fastrand::seed(seed);
        let mut members: Vec<_> = (0..rule.replication.ensemble()).map(bookie).collect();
        prop_assume!(members.len() <= cluster.len());
        loop {
            let (before, metadata) = (sites(&cluster, &members), ledger(1, rule, members.clone(), 0));
            prop_assert_eq!(rule.cost(&before).violations == 0, satisfies(&cluster, &members, rule));
            let owned: Vec<_> = before.iter().map(|it| it.cloned()).collect();
            let moves = improvement(&cluster, rule, (&members, &owned));
            if moves.is_empty() {
                let is_reported = topology(&cluster).misplacement(&metadata).is_some();
                prop_assert_eq!(is_reported, !satisfies(&cluster, &members, rule));
                break;
            }
            moves.into_iter().for_each(|(place, bookie)| members[place] = bookie);
            prop_assert_eq!(BTreeSet::from_iter(&members).len(), members.len());
            prop_assert!(rule.cost(&sites(&cluster, &members)) < rule.cost(&before));
        }
    }

    #[test]
    fn a_rebalance_harms_no_ledger(cluster in clusters(), rules in vec(rules(), 30), seed: u64) {
        fastrand::seed(seed);
        let old = &cluster[..cluster.len() * 2 / 3];
        let create = |(id, rule)| Some(ledger(id, rule, ensemble(old, rule).ok()?, fastrand::u64(..1 << 20)));
        let ledgers: Vec<_> = rules.into_iter().enumerate().filter_map(create).collect();
        let pinned = ledgers.iter().map(|it| it.ledger).step_by(3).collect();
        let plan = plan(&ledgers, &pinned, &disks(&cluster, |_| 1 << 30));
        prop_assert!(plan.after.values().max() <= plan.before.values().max());
        for ledger in &ledgers {
            let Some(planned) = plan.moves.get(&ledger.ledger) else { continue };
            let (rule, before) = (Rule::of(ledger), &ledger.last_fragment().ensemble);
            let after: Vec<_> = before.iter().map(|it| *planned.targets.get(it).unwrap_or(it)).collect();
            prop_assert!(!pinned.contains(&ledger.ledger) && satisfies(&cluster, &after, rule));
            prop_assert!(rule.cost(&sites(&cluster, &after)) <= rule.cost(&sites(&cluster, before)));
        }
    }
}

#[test]
fn a_rebalance_evens_out_the_usage_with_few_moves() {
    fastrand::seed(0);
    for racks in ["aaaaaaaaa", "abcabcabc"] {
        let (cluster, rule) = (in_racks(racks), default_rule());
        let create =
            |id| ledger(id, rule, ensemble(&cluster[..6], rule).unwrap(), fastrand::u64(..1 << 20));
        let mut ledgers: Vec<_> = (0..300).map(create).collect();
        // The new bookies have twice the capacity, so half of the data moves.
        let disks = disks(&cluster, |index| (1 + index as u64 / 6) << 30);
        let first = plan(&ledgers, &BTreeSet::new(), &disks);
        let usage = || {
            first.after.iter().map(|(bookie, bytes)| bytes / (disks[bookie].capacity_bytes >> 30))
        };
        assert!(usage().max().unwrap() * 100 <= usage().min().unwrap() * 103, "{:?}", first.after);
        let moved: u64 = first.moves.values().map(|it| it.bytes).sum();
        assert!(moved * 100 <= first.before.values().sum::<u64>() * 52);
        for ledger in &mut ledgers {
            let targets = first.moves.get(&ledger.ledger).cloned().unwrap_or_default().targets;
            ledger.fragments[0]
                .ensemble
                .iter_mut()
                .for_each(|it| *it = *targets.get(it).unwrap_or(it));
        }
        assert!(plan(&ledgers, &BTreeSet::new(), &disks).moves.is_empty());
    }
}

#[test]
fn a_rebalance_fills_a_target_only_as_far_as_it_has_room() {
    let cluster = in_racks("aaaa");
    let create = |id| ledger(id, default_rule(), (0..3).map(bookie).collect(), 1 << 20);
    let mut disks = disks(&cluster, |_| 1 << 30);
    disks.get_mut(&bookie(3)).unwrap().room_bytes = 11 << 19;
    let plan = plan(&Vec::from_iter((0..40).map(create)), &BTreeSet::new(), &disks);
    assert_eq!(plan.after[&bookie(3)] >> 20, 5);
}

#[test]
fn a_rebalance_counts_small_records_as_runs() {
    let mut small = ledger(1, default_rule(), (0..3).map(bookie).collect(), 0);
    small.state = LedgerState::Closed { last: Some(EntryId::new(99_999)), length: 1_600_000 };
    let plan = plan(&[small], &BTreeSet::new(), &disks(&in_racks("aaa"), |_| 1 << 30));
    assert_eq!(plan.before[&bookie(0)], 1_800_000);
}

#[test]
fn ledgers_do_not_move_to_the_first_bookie_with_a_label() {
    let cluster = in_racks("---a");
    let ledger = ledger(1, default_rule(), (0..3).map(bookie).collect(), 0);
    assert_eq!(topology(&cluster).misplacement(&ledger), None);
}

#[test]
fn the_scanner_is_the_last_running_bookie() {
    let mut roster = Roster::default();
    for (number, is_running) in [true, true, false].into_iter().enumerate() {
        let entry = RosterEntry { is_running, ..RosterEntry::default() };
        roster.bookies.insert(bookie(number), entry);
    }
    let scanners: Vec<_> = (0..5).filter(|number| is_scanner(&roster, bookie(*number))).collect();
    assert_eq!(scanners, [1]);
}
