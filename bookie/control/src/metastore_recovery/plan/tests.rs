//! The cases that the enumeration in `metastore_recovery::tests` lacks: moves that no mirror knows, ACLs, and several
//! restores.

use inkfast_catalog::access::{ClientAccess, Grant};
use inkfast_protocol::log::{LogMetadata, RestoreCause, Segment};
use inkfast_protocol::messages::{FragmentDescriptor, Holding, LedgerLabel, SurveyResult};
use inkfast_protocol::{Fragment, LedgerState, Replication};
use prost::Message;
use uuid::Uuid;

use super::*;
use crate::metastore_recovery::Request;
use crate::metastore_recovery::decide::{Step, decide};
use crate::metastore_recovery::facts::{
    ClusterInventory, Facts, Peer, Response, Target, WhichMirror,
};
use crate::test_support::open_ledger;

/// The bookie of all test ledgers, and another one.
const NAMED: BookieId = BookieId(Uuid::from_u128(1));
const OTHER: BookieId = BookieId(Uuid::from_u128(2));
/// The lowest ledger id since an earlier restore.
const FIRST: u64 = 100;

/// Returns the only segment of a log, with one record.
fn segment(id: u64) -> LedgerMetadata {
    LedgerMetadata {
        log: Some("orders".to_owned()),
        state: LedgerState::Closed { last: Some(EntryId::FIRST), length: 1 },
        ..open_ledger(LedgerId::new(id).unwrap())
    }
}

/// Returns a mirror from after an earlier restore, with a log of this segment.
fn mirror(segment: Option<&LedgerMetadata>) -> Snapshot {
    let mut keys = BTreeMap::from([(Key::FirstLedger.into(), FIRST.to_le_bytes().to_vec().into())]);
    if let Some(it) = segment {
        keys.insert(Key::Ledger(it.ledger).into(), it.encode().unwrap());
        keys.insert(
            Key::Log("orders".into()).into(),
            LogMetadata::new(it).encode().unwrap().into(),
        );
    }
    Snapshot { revision: FIRST, keys, registered: None }
}

/// Returns the replica that a segment's writer has sent.
fn replica(segment: &LedgerMetadata) -> Holding {
    let label = Some(LedgerLabel::new(segment, Some(LogMetadata::new(segment).link())));
    let fragment = FragmentDescriptor::new(segment.replication, segment.last_fragment());
    Holding {
        ledger: segment.ledger.get(),
        writer: Some(segment.writer.0.as_bytes().to_vec()),
        fragment: Some(FragmentDescriptor { label, ..fragment }),
        last: Some(0),
        sample: vec![0],
        ..Holding::default()
    }
}

/// Returns the mirror of the metastore that a backup of revision 0 has become at a revision.
fn restored_at(revision: u64, mut mirror: Snapshot) -> Snapshot {
    mirror.keys.insert(Key::FirstLedger.into(), revision.to_le_bytes().to_vec().into());
    mirror.keys.insert(Key::BackupRevision.into(), 0_u64.to_le_bytes().to_vec().into());
    Snapshot { revision: revision + 1, ..mirror }
}

fn plan(mirror: Snapshot, holdings: Vec<(BookieId, Holding)>) -> Plan {
    plan_with(&[mirror], holdings)
}

/// Plans an undo. The mirrors are ordered from the current one to the oldest.
fn undo<const N: usize>(mirrors: [Snapshot; N], holdings: Vec<(BookieId, Holding)>) -> Plan {
    let mirrors = (0..N as u64).rev().zip(mirrors).map(|(age, it)| restored_at(age * FIRST, it));
    plan_with(&Vec::from_iter(mirrors), holdings)
}

/// Two bookies respond. They have set aside all mirrors but the first.
fn plan_with(mirrors: &[Snapshot], holdings: Vec<(BookieId, Holding)>) -> Plan {
    let (mut facts, mut inventory) = (Facts::default(), ClusterInventory::default());
    for id in [NAMED, OTHER] {
        let set_aside = Vec::from_iter(mirrors[1..].iter().map(|it| it.revision));
        let mut keys = vec![WhichMirror::Current];
        keys.extend(set_aside.iter().map(|&revision| WhichMirror::SetAside { revision }));
        let survey = SurveyResult {
            mirror_revision: mirrors[0].revision,
            set_aside,
            ..SurveyResult::default()
        };
        let ((name, address), mirrors) =
            (Default::default(), keys.into_iter().zip(mirrors.to_vec()).collect());
        facts.responses.insert(id, Response { peer: Peer { id, name, address }, survey, mirrors });
        inventory.is_complete.insert(id, true);
    }
    for (id, addresses) in mirrors.iter().flat_map(Snapshot::addresses) {
        facts.asked.insert(Target { id: Some(id), addresses });
    }
    for (bookie, holding) in holdings {
        let ledger = LedgerId::new(holding.ledger).unwrap();
        inventory.ledgers.entry(ledger).or_default().insert(bookie, holding);
    }
    match decide(&Request { is_dry_run: true, ..Request::default() }, &facts, Some(inventory)) {
        Ok(Step::Done(recovery)) => recovery.with_bookies().unwrap().plan,
        _ => panic!("there is no plan"),
    }
}

/// Returns the ensembles of a ledger after its relocation. Each bookie stores all entries up to its last one.
fn ensembles(plan: &Plan, ledger: LedgerId) -> Vec<Vec<BookieId>> {
    let entries = |it: &Holding| (0..=it.last.unwrap()).map(EntryId::new).collect();
    let stored = plan.holdings(ledger).iter().map(|(id, it)| (*id, entries(it))).collect();
    let relocated = plan.relocations().first().map(|it| it.relocate(&stored));
    let fragments = relocated.unwrap_or_else(|| plan.ledgers[&ledger].clone()).fragments;
    fragments.into_iter().map(|it| it.ensemble).collect()
}

fn log_id(plan: &Plan) -> Option<LedgerId> {
    Some(LogMetadata::decode(plan.snapshot.keys.get("logs/orders:")?).unwrap().id)
}

#[test]
fn a_move_that_the_mirror_lacks_is_followed() {
    let known = segment(FIRST);
    let copy = || (OTHER, Holding { writer: None, fragment: None, ..replica(&known) });
    let found = |holdings| ensembles(&plan(mirror(Some(&known)), holdings), known.ledger);
    assert_eq!(found(vec![copy()]), [[OTHER]]);
    assert_eq!(found(vec![(NAMED, replica(&known)), copy()]), [[NAMED]]);
}

#[test]
fn a_bookie_that_is_down_keeps_its_place() {
    let down = BookieId(Uuid::from_u128(3));
    let mut known = segment(FIRST);
    known.replication = Replication::new(2, 2, 2).unwrap();
    known.fragments[0].ensemble = vec![down, NAMED];
    let copy = Holding { writer: None, fragment: None, ..replica(&known) };
    let plan = plan(mirror(Some(&known)), vec![(OTHER, copy)]);
    assert_eq!(ensembles(&plan, known.ledger), [[down, OTHER]]);
}

#[test]
fn a_bookie_that_is_down_takes_no_other_place() {
    let down = BookieId(Uuid::nil());
    let mut known = segment(FIRST);
    known.state = LedgerState::Closed { last: Some(EntryId::new(1)), length: 2 };
    known.fragments.push(Fragment {
        first: EntryId::new(1),
        length_before: 1,
        ensemble: vec![down],
    });
    let copy = Holding { writer: None, fragment: None, ..replica(&known) };
    let plan = plan(mirror(Some(&known)), vec![(OTHER, copy)]);
    assert_eq!(ensembles(&plan, known.ledger), [[OTHER], [down]]);
}

#[test]
fn an_undo_brings_back_a_log_that_was_created_again_and_its_protection() {
    let (deleted, live) = (segment(5), segment(7));
    let mut earlier = mirror(Some(&live));
    let closed = ClientAccess { needs_grants: true, ..ClientAccess::default() };
    let granted = ClientAccess { grants: vec![Grant::default()], ..ClientAccess::default() };
    for (client, acl) in [("*", closed), ("revoked", granted)] {
        earlier.keys.insert(Key::Access(client.into()).into(), acl.encode_to_vec().into());
    }
    for (restored, expected) in [(Some(RestoreCause::BackupAlone), &live), (None, &deleted)] {
        let (mut now, log) = (mirror(Some(&deleted)), LogMetadata::new(&deleted));
        let log = LogMetadata { restored, ..log }.encode().unwrap();
        now.keys.insert(Key::Log("orders".into()).into(), log.into());
        let plan = undo([now, earlier.clone()], vec![(NAMED, replica(&live))]);
        assert_eq!(log_id(&plan), Some(expected.ledger));
        assert!(plan.has(Key::Access("*".into())) && !plan.has(Key::Access("revoked".into())));
        assert_eq!(plan.report.changed_acls, ["revoked".to_owned()].into());
    }
}

#[test]
fn segments_that_overlap_are_refused_and_a_missing_segment_is_reported() {
    let (first, second) = (segment(FIRST), segment(FIRST + 1));
    for (position, gaps) in [(0, None), (1, Some(0)), (2, Some(1))] {
        let (mut known, mut log) = (mirror(Some(&first)), LogMetadata::new(&first));
        log.segments.push(Segment { ledger: second.ledger, first: position, ..log.segments[0] });
        known.keys.insert(Key::Log("orders".into()).into(), log.encode().unwrap().into());
        known.keys.insert(Key::Ledger(second.ledger).into(), second.encode().unwrap());
        let mut plan = plan(known, Vec::new());
        assert_eq!(plan.check_segments().ok().map(|()| plan.report.gaps.len()), gaps);
    }
}

#[test]
fn an_undo_keeps_the_moves_since_the_restore_and_those_before_it() {
    let on = |bookie| {
        let mut ledger = segment(5);
        ledger.fragments[0].ensemble = vec![bookie];
        let (mut mirror, log) = (mirror(Some(&ledger)), LogMetadata::new(&ledger));
        let log = LogMetadata { restored: Some(RestoreCause::Unknown), ..log }.encode().unwrap();
        mirror.keys.insert(Key::Log("orders".into()).into(), log.into());
        mirror
    };
    let copy = |bookie| (bookie, Holding { writer: None, fragment: None, ..replica(&segment(5)) });
    for (source, holders, expected) in [
        (NAMED, &[OTHER][..], OTHER),
        (NAMED, &[NAMED, OTHER], NAMED),
        (BookieId(Uuid::from_u128(3)), &[OTHER], OTHER),
    ] {
        let holdings = holders.iter().copied().map(copy).collect();
        let plan = undo([on(OTHER), on(source)], holdings);
        assert_eq!(ensembles(&plan, segment(5).ledger), [[expected]]);
    }
}

#[test]
fn an_undo_keeps_the_gap_for_a_bookie_that_may_have_run_between_two_restores() {
    let bookie = BookieId(Uuid::from_u128(3));
    // The indexes are those of the current mirror, the one in between, and the oldest.
    for (key, indexes) in [
        (Key::Decommissioned(bookie), &[0, 2][..]),
        (Key::Decommissioned(bookie), &[1]),
        (Key::LastRegistration(bookie), &[1]),
    ] {
        let mut mirrors = [mirror(None), mirror(Some(&segment(5))), mirror(None)];
        for index in indexes {
            mirrors[*index].keys.insert(key.to_string(), Vec::new().into());
        }
        let plan = undo(mirrors, vec![(NAMED, replica(&segment(5)))]);
        assert!(plan.report.gaps.contains("orders"), "{key} in {indexes:?}");
    }
}

#[test]
fn a_bookie_without_a_cookie_is_missing_if_it_has_registered() {
    let mut now = mirror(None);
    now.keys.insert(Key::LastRegistration(BookieId(Uuid::from_u128(3))).into(), Vec::new().into());
    assert_eq!(plan(now, Vec::new()).report.unsure_count, 1);
}
