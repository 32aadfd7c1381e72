//! Which stops are permitted. The letters are those of the tests of bookies and members.

use inkfast_protocol::{EntryId, LedgerState, WriterId};

use super::*;
use crate::health::bookies::tests::{bookies, id, ledger};
use crate::health::members::tests as members;

const CLOSED: LedgerState = LedgerState::Closed { last: Some(EntryId::new(9)), length: 10 };

/// Returns the risk of stopping the first bookies, to a ledger on the first E.
fn risk(states: &str, count: usize, [e, w, a]: [usize; 3], state: LedgerState) -> Option<Risk> {
    let (replication, ensemble) = (Replication::new(e, w, a).unwrap(), (0..e).map(id).collect());
    let new = LedgerMetadata::new(ledger(), WriterId(Uuid::nil()), replication, ensemble);
    let stopped = (0..count).map(id).collect();
    Remaining::new(&bookies(states), &stopped).risk(&LedgerMetadata { state, ..new })
}

#[test]
fn a_bookie_in_any_state_may_stop_only_if_the_others_have_complete_replicas() {
    for state in [LedgerState::Open, LedgerState::InRecovery, CLOSED] {
        for states in ["www", "dww", "uww", "hww", "iww", "rww", "wfo", "wwwD"] {
            assert_eq!(risk(states, 1, [3, 3, 2], state), None, "{states}");
        }
        for states in ["wwd", "wwu", "wwh", "wwi", "wwr", "wwW", "dwd", "wwdW"] {
            assert_eq!(risk(states, 1, [3, 3, 2], state), Some(Risk::Replicas), "{states}");
        }
        assert_eq!(risk("www", 2, [3, 3, 2], state), Some(Risk::Replicas));
    }
}

#[test]
fn the_quorums_decide_how_many_bookies_may_stop() {
    let open = LedgerState::Open;
    assert_eq!(risk("www", 1, [3, 1, 1], CLOSED), Some(Risk::Replicas));
    assert_eq!(risk("www", 1, [3, 2, 1], CLOSED), None);
    assert_eq!(risk("www", 1, [3, 2, 1], open), Some(Risk::Recovery));
    assert_eq!(risk("www", 1, [3, 3, 3], CLOSED), None);
    assert_eq!(risk("www", 1, [3, 3, 3], open), Some(Risk::Writer));
    assert_eq!(risk("wwwW", 1, [3, 3, 3], open), None);
    assert_eq!(risk("wwwww", 2, [5, 5, 3], open), None);
    assert_eq!(risk("wwwww", 2, [5, 3, 2], open), Some(Risk::Replicas));
}

#[test]
fn enough_bookies_for_new_logs_must_remain() {
    let stopped = BTreeSet::from([id(0)]);
    for (states, is_short) in [("WWW", false), ("WWD", true), ("DWW", false), ("WW", false)] {
        let bookies = bookies(states);
        let shortage = Remaining::new(&bookies, &stopped).shortage(&bookies);
        assert_eq!(shortage.is_some(), is_short, "{states}");
    }
}

#[test]
fn a_log_must_keep_the_bookies_for_its_rule() {
    let strict = Placement { strict_racks: true, ..Placement::default() };
    let new = LedgerMetadata::new(
        ledger(),
        WriterId(Uuid::nil()),
        Replication::DEFAULT,
        (0..3).map(id).collect(),
    );
    let segment =
        LedgerMetadata { log: Some("orders".to_owned()), custom: strict.to_custom(), ..new };
    let stopped = BTreeSet::from([id(0)]);
    for (racks, risk) in [("baa", Some(Risk::Failover)), ("aba", None), ("baab", None)] {
        let mut bookies = bookies(&"wwwW"[..racks.len()]);
        bookies
            .0
            .iter_mut()
            .zip(racks.chars())
            .for_each(|(it, rack)| it.place.rack = Some(rack.into()));
        assert_eq!(Remaining::new(&bookies, &stopped).failover_risk(&segment), risk, "{racks}");
    }
}

#[test]
fn bookies_with_a_group_do_not_count_for_new_logs() {
    let (mut bookies, stopped) = (bookies("WWWWW"), BTreeSet::from([id(0), id(1)]));
    bookies.0[3..].iter_mut().for_each(|it| it.place.group = Some("fast".to_owned()));
    assert!(Remaining::new(&bookies, &stopped).shortage(&bookies).is_some());
}

#[test]
fn a_majority_of_ready_voters_must_remain() {
    let objection = |states, count| {
        of_members(&members::members(states), &(0..count).map(members::id).collect())
    };
    for (states, count) in [("Lff", 1), ("dLf", 1), ("lLff", 2), ("Lfffd", 1), ("L", 0)] {
        assert_eq!(objection(states, count), None, "{states}");
    }
    for (states, count) in [("L", 1), ("Lf", 1), ("Lff", 2), ("Lfl", 1), ("fffff", 1)] {
        assert!(objection(states, count).is_some(), "{states}");
    }
    for states in ["Lfd", "Lfb"] {
        assert!(objection(states, 1).unwrap().contains("wait for m:2"), "{states}");
    }
}
