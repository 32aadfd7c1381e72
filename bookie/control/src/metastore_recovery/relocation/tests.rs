use inkfast_protocol::LedgerState;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::test_support::open_ledger;

/// The entries of each test ledger.
const COUNT: u64 = 40;

fn bookie(number: u128) -> BookieId {
    BookieId(Uuid::from_u128(number))
}

/// Returns a closed ledger with these first entries and ensembles.
fn ledger(write_quorum: usize, fragments: &[(u64, &[u128])]) -> LedgerMetadata {
    let fragment = |&(first, ensemble): &(u64, &[u128])| Fragment {
        first: EntryId::new(first),
        length_before: first,
        ensemble: ensemble.iter().copied().map(bookie).collect(),
    };
    LedgerMetadata {
        replication: Replication::new(fragments[0].1.len(), write_quorum, write_quorum).unwrap(),
        fragments: fragments.iter().map(fragment).collect(),
        state: LedgerState::Closed { last: Some(EntryId::new(COUNT - 1)), length: COUNT },
        ..open_ledger(LedgerId::new(7).unwrap())
    }
}

/// Returns each entry with each bookie that should have it.
fn replicas(ledger: &LedgerMetadata) -> impl Iterator<Item = (BookieId, EntryId)> {
    (0..COUNT).map(EntryId::new).flat_map(move |entry| {
        let places = ledger.replication.write_set(entry.get());
        places.map(move |place| (ledger.fragment_of(entry).ensemble[place], entry))
    })
}

fn stored(replicas: impl Iterator<Item = (BookieId, EntryId)>) -> Stored {
    let mut stored = Stored::new();
    for (bookie, entry) in BTreeSet::from_iter(replicas) {
        stored.entry(bookie).or_default().push(entry);
    }
    stored
}

fn relocate(
    known: &LedgerMetadata,
    other: &LedgerMetadata,
    unsure: &[u128],
    stored: &Stored,
) -> LedgerMetadata {
    let (metadata, alternatives) = (known.clone(), vec![other.clone()]);
    let unsure = unsure.iter().copied().map(bookie).collect();
    Relocation { has_moved: true, metadata, alternatives, end: EntryId::new(COUNT), unsure }
        .relocate(stored)
}

fn ensemble() -> impl Strategy<Value = Vec<u128>> {
    Just(Vec::from_iter(1..=6)).prop_shuffle().prop_map(|it| it[..4].to_vec())
}

proptest! {
    #[test]
    fn every_replica_is_found_wherever_it_has_moved(
        write_quorum in 1..=4usize,
        [a, b, c, d, e] in [(); 5].map(|()| ensemble()),
        (known_change, later_change) in (1..COUNT / 2, COUNT / 2..COUNT),
        has_leftover in any::<[bool; 6]>(),
    ) {
        let known = ledger(write_quorum, &[(0, &a), (known_change, &b)]);
        let moved = ledger(write_quorum, &[(0, &c), (known_change, &d), (later_change, &e)]);
        let leftovers = replicas(&known).filter(|(it, _)| has_leftover[it.0.as_u128() as usize - 1]);
        let stored = stored(replicas(&moved).chain(leftovers));
        for (bookie, entry) in replicas(&relocate(&known, &moved, &[], &stored)) {
            prop_assert!(stored.get(&bookie).is_some_and(|it| it.contains(&entry)));
        }
    }

    #[test]
    fn replicas_that_are_in_their_places_stay(
        write_quorum in 1..=4usize,
        [a, b, c] in [(); 3].map(|()| ensemble()),
    ) {
        let known = ledger(write_quorum, &[(0, &a)]);
        let copied = ledger(write_quorum, &[(0, &b), (9, &c)]);
        let stored = stored(replicas(&known).chain(replicas(&copied)));
        prop_assert_eq!(relocate(&known, &copied, &[], &stored), known);
    }
}

#[test]
fn a_bookie_that_is_down_yields_its_place_only_to_a_whole_copy() {
    let (known, moved) = (ledger(1, &[(0, &[1, 2])]), ledger(1, &[(0, &[3, 2])]));
    for (missing, expected) in [(0, &moved), (1, &known)] {
        let stored = stored(replicas(&moved).skip(missing));
        assert_eq!(&relocate(&known, &moved, &[1], &stored), expected);
    }
}

#[test]
fn a_target_that_is_down_replaces_only_an_empty_source() {
    let (known, moved) = (ledger(1, &[(0, &[1, 2])]), ledger(1, &[(0, &[3, 2])]));
    for (left, expected) in [(0, &moved), (1, &known)] {
        let kept = |(it, entry): &(BookieId, EntryId)| *it == bookie(2) || entry.get() < left;
        let stored = stored(replicas(&known).filter(kept));
        assert_eq!(&relocate(&known, &moved, &[3], &stored), expected);
    }
}

#[test]
fn targets_that_are_down_do_not_yield_to_their_neighbours() {
    let (known, moved) = (ledger(2, &[(0, &[1, 2, 3, 4])]), ledger(2, &[(0, &[5, 6, 7, 8])]));
    let listed = |(it, _): &(BookieId, EntryId)| ![1, 2, 5, 6].map(bookie).contains(it);
    let stored = stored(replicas(&known).chain(replicas(&moved)).filter(listed));
    assert_eq!(relocate(&known, &moved, &[5, 6], &stored), ledger(2, &[(0, &[5, 6, 3, 4])]));
}

#[test]
fn entries_that_are_only_declared_take_no_time() {
    let (known, moved) = (ledger(1, &[(0, &[1, 2])]), ledger(1, &[(0, &[3, 2])]));
    let (alternatives, unsure) = (Vec::new(), [bookie(2)].into());
    let relocation =
        Relocation { has_moved: true, metadata: known, alternatives, end: EntryId::MAX, unsure };
    assert_eq!(relocation.relocate(&stored(replicas(&moved))), moved);
}

#[test]
fn more_replicas_do_not_make_up_for_the_only_one_of_an_entry() {
    let known = ledger(2, &[(0, &[1, 2])]);
    let held = [(1, 0..1), (2, 1..COUNT), (3, 1..COUNT)];
    let stored = held.map(|(it, entries)| (bookie(it), entries.map(EntryId::new).collect()));
    assert_eq!(relocate(&known, &known, &[], &stored.into()), known);
}

#[test]
fn an_open_ledger_gets_no_new_last_fragment() {
    let known = LedgerMetadata { state: LedgerState::InRecovery, ..ledger(1, &[(0, &[1])]) };
    let recovered = ledger(1, &[(0, &[2]), (COUNT - 1, &[3])]);
    let found = relocate(&known, &recovered, &[], &stored(replicas(&recovered)));
    assert_eq!(found.fragments, recovered.fragments[..1]);
}
