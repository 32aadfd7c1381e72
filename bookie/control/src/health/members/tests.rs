//! How the responses of members are merged and judged.

use inkfast_metastore::MemberStatus;

use super::*;
use crate::health::Severity;

pub(crate) fn id(number: usize) -> Uuid {
    Uuid::from_u128(number as u128)
}

/// Each letter is a member: the `L`eader, a ready `f`ollower, one that is `b`ehind, `d`ead, or a `l`earner.
fn responses(states: &str) -> Vec<(String, Result<MemberReport, String>)> {
    let info = |(number, state)| MemberInfo {
        id: id(number),
        address: format!("m:{number}"),
        voter: state != 'l',
    };
    let response = |(number, state)| {
        let status = MemberStatus {
            id: id(number),
            address: format!("m:{number}"),
            term: 5,
            leader: states.find('L').map(id),
            log: Some(9),
            applied: Some(8),
            revision: Version::new(number as u64),
            version: 1,
            members: states.char_indices().map(info).collect(),
            warnings: Vec::new(),
            certificate_ends_at_ms: None,
        };
        let not_ready =
            ("bl".contains(state) || !states.contains('L')).then(|| "catching up".to_owned());
        let report = MemberReport {
            backup_failure: None,
            backup_at_ms: None,
            process: None,
            status,
            release: None,
            not_ready,
            certificate: None,
            rack: None,
            capacity_bytes: None,
            free_bytes: None,
        };
        (format!("m:{number}"), if state == 'd' { Err("timed out".to_owned()) } else { Ok(report) })
    };
    states.char_indices().map(response).collect()
}

pub(crate) fn members(states: &str) -> Members {
    Members::new(id(9), &responses(states))
}

fn status(response: &mut (String, Result<MemberReport, String>)) -> &mut MemberStatus {
    &mut response.1.as_mut().unwrap().status
}

#[test]
fn only_a_responding_leader_of_the_latest_term_counts() {
    let mut responses = responses("fLd");
    let deposed = status(&mut responses[0]);
    (deposed.term, deposed.leader) = (4, Some(id(0)));
    let members = Members::new(id(9), &responses);
    assert_eq!((members.leader, members.term), (Some(id(1)), 5));
    assert_eq!(members.revision, Some(Version::new(1)));

    status(&mut responses[1]).leader = Some(id(2));
    let members = Members::new(id(9), &responses);
    assert_eq!(members.leader, None);
    assert_eq!(members.findings()[0].text, Members::NO_LEADER);
}

#[test]
fn a_member_that_advertises_the_address_of_another_keeps_its_listed_one() {
    let mut responses = responses("Lff");
    status(&mut responses[2]).address = "m:1".to_owned();
    let members = Members::new(id(9), &responses);
    assert_eq!(members.all.iter().map(Member::is_ready).collect::<Vec<_>>(), [true, true, false]);
    assert!(members.findings()[0].text.contains("m:2 is unreachable: it advertises m:1"));
}

#[test]
fn a_new_process_at_an_address_does_not_stand_in_for_the_member() {
    let mut responses = responses("Lff");
    status(&mut responses[2]).id = id(7);
    let [finding] = &Members::new(id(9), &responses).findings()[..] else { panic!() };
    assert!(finding.text.contains(&format!("member {} has its address", id(7))), "{finding:?}");
    assert!(finding.text.ends_with(IF_LOST), "{finding:?}");
}

#[test]
fn a_member_that_is_not_ready_is_unhealthy_and_two_voters_are_a_warning() {
    let severities = |states| {
        members(states).findings().iter().map(|finding| finding.severity).collect::<Vec<_>>()
    };
    assert_eq!([severities("L"), severities("Lff")], [[], []]);
    for states in ["Lfb", "Lfd", "Lffl"] {
        assert_eq!(severities(states), [Severity::Unhealthy], "{states}");
    }
    assert_eq!(severities("Lf"), [Severity::Warning]);
}

#[test]
fn a_problem_of_several_members_is_reported_once() {
    let mut responses = responses("Lff");
    responses.iter_mut().for_each(|it| status(it).warnings.push("too far apart".to_owned()));
    assert_eq!(
        Members::new(id(9), &responses).findings(),
        [Finding::unhealthy(Code::MemberFault, "too far apart".into())]
    );
}

#[test]
fn a_configured_address_without_a_member_is_named() {
    let strangers = |states, configured: &[&str]| {
        let mut responses = responses(states);
        responses.push(("other:7".to_owned(), Err("timed out".to_owned())));
        responses.push(("alias:0".to_owned(), responses[0].1.clone()));
        let configured = Vec::from_iter(configured.iter().map(ToString::to_string));
        Vec::from_iter(members(states).strangers(&configured, &responses).into_keys())
    };
    assert_eq!(strangers("L", &["alias:0", "other:7"]), ["other:7"]);
    assert_eq!(strangers("Lfd", &["m:2", "other:7"]), ["other:7"]);
    assert!(
        strangers("L", &["m:0"]).is_empty(),
        "an address that a member has named is not configured"
    );
    assert!(strangers("Lfd", &["other:7"]).is_empty(), "that may be the member that is down");
}
