//! How the states of bookies are judged.

use inkfast_catalog::incomplete::MissingEntries;
use inkfast_protocol::{LedgerId, Refusal};
use uuid::Uuid;

use super::*;
use crate::health::Severity;

pub(crate) fn id(number: usize) -> BookieId {
    BookieId(Uuid::from_u128(number as u128))
}

pub(crate) fn ledger() -> LedgerId {
    LedgerId::new(7).unwrap()
}

/// Each letter is a bookie with a replica of [`ledger`]: `w`ritable, `d`own, `u`nresponsive, with a disk that
/// `h`angs, `f`ull, read-only by an `o`perator, `i`ncomplete or `r`efilling. A capital one has no replica.
pub(crate) fn bookies(states: &str) -> Bookies {
    let bookie = |(number, letter): (usize, char)| {
        let state = letter.to_ascii_lowercase();
        let place = Registration {
            addresses: vec![format!("b:{number}")],
            read_only: "fo".contains(state).then(|| "read-only".to_owned()),
            ..Registration::default()
        };
        let mut replicas = BookieReplicas::default();
        replicas.registration = (state != 'd').then(|| place.clone());
        replicas.ledgers.extend((letter == state).then(ledger));
        replicas.unresponsive = (state == 'u').then(|| Refusal::Unknown("timed out".to_owned()));
        replicas.faults.extend((state == 'h').then(|| "the disk hangs".to_owned()));
        replicas.incomplete.extend((state == 'i').then(|| (ledger(), MissingEntries::default())));
        replicas.is_refilling = state == 'r';
        Bookie { id: id(number), replicas, place, is_drained: false, is_withdrawn: state == 'o' }
    };
    Bookies(states.char_indices().map(bookie).collect())
}

#[test]
fn an_operators_read_only_bookie_is_a_problem_only_if_it_prevents_new_ledgers() {
    for states in ["", "w", "www", "wwwo", "wwwoo"] {
        assert_eq!(bookies(states).findings(0, 60), [], "{states}");
    }
    for states in ["o", "oo", "wo", "wwo", "wwoo"] {
        let problem = bookies(states).shortage().unwrap();
        assert!(problem.contains("new ledgers cannot be created"), "{states}: {problem}");
    }
    assert_eq!(bookies("wf").shortage().unwrap(), "only 1 of 2 bookies are writable");
}

#[test]
fn bookies_that_are_down_are_named() {
    let problem = bookies("wdw").shortage().unwrap();
    assert_eq!(problem, "only 2 of 3 bookies are writable (bookie b:1 is down)");
    assert_eq!(bookies("dwu").describe_down().unwrap(), "bookies b:0, b:2 are down");
    assert_eq!(bookies("wfo").describe_down(), None);
}

#[test]
fn every_fault_is_unhealthy_and_names_its_bookie_also_if_there_are_spares() {
    for states in ["wwwd", "wwwu", "wwwU", "wwwh", "wwwH", "wwwf", "wwwr"] {
        let [finding] = &bookies(states).findings(0, 60)[..] else { panic!("{states}") };
        assert_eq!(finding.severity, Severity::Unhealthy, "{states}");
        assert!(finding.text.contains("b:3"), "{finding:?}");
    }
    let [finding] = &bookies("wwwD").findings(0, 60)[..] else { panic!() };
    assert_eq!(finding.severity, Severity::Warning);
}

#[test]
fn a_certificate_is_a_warning_until_it_expires() {
    let mut bookies = bookies("w");
    let registration = bookies.0[0].replicas.registration.as_mut().unwrap();
    registration.certificate_renew_at_ms = Some(2000);
    registration.certificate_ends_at_ms = Some(3000);
    let severity = |now_ms| bookies.findings(now_ms, 60).first().map(|it| it.severity);
    let expected = [None, Some(Severity::Certificate), Some(Severity::Unhealthy)];
    assert_eq!([1999, 2000, 3001].map(severity), expected);
}
