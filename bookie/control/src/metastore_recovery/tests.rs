//! Restores every small cluster, without a network. One oracle judges all of them.
//!
//! A [`Case`] gives each bookie a fate, and the metastore a past. Its [`story`] plays that on a [`model`] of a cluster,
//! whose bookies then respond to the steps of the real decision.

use std::collections::BTreeMap;

use inkfast_protocol::Replication;

use oracle::{judge, judge_forgetting};
use story::{Case, FATES, Fate, LEAPS, PASTS, Past, SOURCES, Source};

mod driver;
mod model;
mod oracle;
mod story;

/// The sampled test runs one in this many cases. It runs fewer with debug assertions, because that build is slow.
const SAMPLING: usize = if cfg!(debug_assertions) { 401 } else { 13 };
/// The same for the cases with forgotten tombstones.
const FORGETTING_SAMPLING: usize = if cfg!(debug_assertions) { 2003 } else { 211 };
/// The same for each moment of a leap.
const LEAP_SAMPLING: usize = if cfg!(debug_assertions) { 2003 } else { 211 };

/// Returns all ways to give each of `count` bookies one of the `fates`, ignoring the order of the bookies.
fn combinations(fates: &[Fate], count: usize) -> Vec<Vec<Fate>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let beginning_with = |first: usize| {
        let rests = combinations(&fates[first..], count - 1).into_iter();
        rests.map(move |rest| [&fates[first..=first], &rest].concat())
    };
    (0..fates.len()).flat_map(beginning_with).collect()
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for fates in (1..=4).flat_map(|count| combinations(&FATES, count)) {
        // We skip four bookies with more than one rare fate, because these cases take too long.
        if fates.len() == 4 && fates.iter().filter(|it| it.is_rare()).count() > 1 {
            continue;
        }
        for (size, ack_quorum) in
            [(1, 1), (2, 1), (2, 2), (3, 2)].into_iter().filter(|it| it.0 <= fates.len())
        {
            let replication = Replication::new(size, size, ack_quorum).unwrap();
            for (past, turn) in
                PASTS.into_iter().flat_map(|past| (0..fates.len()).map(move |turn| (past, turn)))
            {
                cases.push(Case { fates: fates.clone(), past, replication, turn, leap: None });
            }
        }
    }
    cases
}

#[test]
fn no_confirmed_position_is_lost_without_a_gap_or_used_twice() {
    judge_all(cases().into_iter().step_by(SAMPLING));
}

#[test]
fn a_leap_of_epochs_breaks_no_guarantee() {
    judge_all(cases_with_leaps(LEAP_SAMPLING));
}

#[test]
fn forgotten_tombstones_hide_no_loss_and_bring_no_record_back() {
    // Tombstones matter most where a bookie has missed a deletion, or has followed another history.
    let is_central = |case: &Case| {
        case.fates.len() <= 3 && case.fates.iter().all(|it| matches!(it, Fate::Up | Fate::Stale))
    };
    judge_all_slowly(cases().into_iter().filter(is_central));
    judge_all_slowly(cases().into_iter().step_by(FORGETTING_SAMPLING));
}

#[test]
#[ignore = "slow: plays all cases twice"]
fn all_cases_hold_with_forgotten_tombstones() {
    judge_all_slowly(cases());
}

fn judge_all_slowly(cases: impl IntoIterator<Item = Case>) {
    let mut failures = Vec::new();
    for case in cases {
        let quick = case.play();
        let slow = case.play_slowly();
        for source in SOURCES {
            if let Err(why) = judge_forgetting(&case, &quick, &slow, source) {
                failures.push(format!("{why}: {case:?}, from {source:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The sample misses this case. The first two bookies write a ledger that no mirror has, and the stale ones get its id
/// from the rolled-back metastore.
#[test]
fn the_replicas_of_two_histories_are_not_mixed() {
    let fates = vec![Fate::Up, Fate::Failing, Fate::Stale, Fate::Stale];
    let replication = Replication::new(2, 2, 2).unwrap();
    for turn in 0..fates.len() {
        let case =
            Case { fates: fates.clone(), past: Past::RolledBack, replication, turn, leap: None };
        judge(&case, &case.play(), Source::AllAddresses).unwrap();
    }
}

#[test]
#[ignore = "slow: plays all cases"]
fn all_cases_hold() {
    judge_all(cases());
}

#[test]
#[ignore = "slow: plays many cases"]
fn many_cases_hold_after_a_leap_of_epochs() {
    judge_all(cases_with_leaps(53));
}

/// Returns one in `step` cases for each moment of a leap. Each moment gets other cases.
fn cases_with_leaps(step: usize) -> Vec<Case> {
    let mut chosen = Vec::new();
    for (index, case) in cases().into_iter().enumerate() {
        if let Some(&leap) = LEAPS.get(index % step) {
            chosen.push(Case { leap: Some(leap), ..case });
        }
    }
    chosen
}

fn judge_all(cases: impl IntoIterator<Item = Case>) {
    let mut counts = BTreeMap::<_, usize>::new();
    for case in cases {
        let story = case.play();
        for source in SOURCES {
            match judge(&case, &story, source) {
                Ok(outcome) => *counts.entry(outcome).or_default() += 1,
                Err(why) => panic!("{why}\n{case:?}, from {source:?}"),
            }
        }
    }
    eprintln!("{counts:?}");
    let excused: usize = counts.iter().filter(|it| it.0.is_exception()).map(|it| it.1).sum();
    assert!(2 * excused < counts.values().sum(), "the exceptions excuse too many cases");
}
