use std::slice;

use inkfast_catalog::access::{ClientAccess, Grant};
use inkfast_protocol::log::Segment;
use inkfast_protocol::messages::{FragmentDescriptor, LedgerLabel};
use inkfast_protocol::{Fragment, Replication};
use uuid::Uuid;

use super::*;
use crate::restore::undo::{readmit, readmit_responding};
use crate::test_support::open_ledger;

/// The bookie of all test ledgers, and another one.
const NAMED: BookieId = BookieId(Uuid::from_u128(1));
const OTHER: BookieId = BookieId(Uuid::from_u128(2));
/// A bookie that has followed another history.
const FOREIGN: BookieId = BookieId(Uuid::from_u128(9));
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

fn plan(mirror: Snapshot, holdings: Vec<(BookieId, Holding)>) -> Plan {
    plan_with(mirror, &[], holdings)
}

fn plan_with(mirror: Snapshot, set_aside: &[Snapshot], holdings: Vec<(BookieId, Holding)>) -> Plan {
    Plan::new(mirror, set_aside, inventory(holdings)).unwrap()
}

fn inventory(holdings: Vec<(BookieId, Holding)>) -> Inventory {
    let witness = |bookie| {
        (
            bookie,
            Witness {
                name: String::new(),
                address: String::new(),
                is_complete: true,
                can_list: true,
                is_foreign: bookie == FOREIGN,
                oldest_mirror: Some(1),
            },
        )
    };
    let bookies = [NAMED, OTHER, FOREIGN].map(witness).into();
    let mut inventory =
        Inventory { bookies, has_mirror: true, can_close: true, ..Inventory::default() };
    for (bookie, holding) in holdings {
        let ledger = LedgerId::new(holding.ledger).unwrap();
        inventory.ledgers.entry(ledger).or_default().insert(bookie, holding);
    }
    inventory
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
fn a_segment_that_an_earlier_restore_left_out_joins_no_log() {
    let (kept, abandoned) = (segment(5), segment(7));
    for known in [Some(&kept), None] {
        let holdings = known.into_iter().chain([&abandoned]).map(|it| (NAMED, replica(it)));
        let plan = plan(mirror(known), holdings.collect());
        assert_eq!(log_id(&plan), known.map(|it| it.ledger));
        assert_eq!(plan.report.orphans, [abandoned.ledger]);
        assert_eq!(plan.ledgers[&abandoned.ledger].namespace, LOST_AND_FOUND);
    }
    let new = segment(FIRST);
    assert_eq!(log_id(&plan(mirror(None), vec![(NAMED, replica(&new))])), Some(new.ledger));
}

#[test]
fn a_tombstone_from_before_an_earlier_restore_deletes_nothing() {
    for (known, is_deleted) in [(segment(5), false), (segment(FIRST), true)] {
        let tombstone = Holding { ledger: known.ledger.get(), deleted: true, ..Holding::default() };
        let plan = plan(mirror(Some(&known)), vec![(NAMED, replica(&known)), (OTHER, tombstone)]);
        assert_eq!(plan.is_deleted(known.ledger), is_deleted);
        assert_eq!(plan.ledgers.contains_key(&known.ledger), !is_deleted);
    }
}

#[test]
fn a_ledger_with_only_tombstones_stays_deleted() {
    let known = segment(5);
    let tombstone = Holding { ledger: 5, deleted: true, ..Holding::default() };
    assert!(plan(mirror(Some(&known)), vec![(NAMED, tombstone)]).is_deleted(known.ledger));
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
fn an_old_tombstone_deletes_nothing_while_a_replica_is_down() {
    let mut known = segment(5);
    known.replication = Replication::new(2, 2, 2).unwrap();
    known.fragments[0].ensemble = vec![BookieId(Uuid::from_u128(3)), NAMED];
    let tombstone = Holding { ledger: 5, deleted: true, ..Holding::default() };
    assert!(!plan(mirror(Some(&known)), vec![(NAMED, tombstone)]).is_deleted(known.ledger));
}

#[test]
fn another_history_deletes_and_replaces_nothing() {
    let (known, other) = (segment(FIRST), segment(FIRST + 1));
    let tombstone = Holding { ledger: FIRST, deleted: true, ..Holding::default() };
    let holdings = vec![(NAMED, replica(&known)), (FOREIGN, tombstone), (FOREIGN, replica(&other))];
    let plan = plan(mirror(Some(&known)), holdings);
    assert_eq!(log_id(&plan), Some(known.ledger));
    assert!(plan.ledgers.contains_key(&known.ledger) && plan.report.orphans == [other.ledger]);
    assert!(plan.report.gaps.contains("orders") && plan.report.risks_loss());
}

#[test]
fn an_undo_brings_back_a_log_that_was_created_again_and_its_protection() {
    let (deleted, live) = (segment(5), segment(7));
    let mut earlier = mirror(Some(&live));
    earlier.keys.remove(&Key::FirstLedger.to_string());
    let closed = ClientAccess { needs_grants: true, ..ClientAccess::default() };
    let granted = ClientAccess { grants: vec![Grant::default()], ..ClientAccess::default() };
    for (client, acl) in [("*", closed), ("revoked", granted)] {
        earlier.keys.insert(Key::Access(client.into()).into(), acl.encode_to_vec().into());
    }
    for (restored, expected) in [(true, &live), (false, &deleted)] {
        let (mut now, log) = (mirror(Some(&deleted)), LogMetadata::new(&deleted));
        let log = LogMetadata { restored, ..log }.encode().unwrap();
        now.keys.insert(Key::Log("orders".into()).into(), log.into());
        let plan = plan_with(now, slice::from_ref(&earlier), vec![(NAMED, replica(&live))]);
        assert_eq!(log_id(&plan), Some(expected.ledger));
        assert!(plan.has(Key::Access("*".into())) && !plan.has(Key::Access("revoked".into())));
        assert_eq!(plan.report.changed_acls, ["revoked".to_owned()].into());
    }
}

#[test]
fn segments_that_overlap_are_refused_and_a_hole_is_reported() {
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
fn an_idle_bookie_hides_no_other_that_may_be_running() {
    let [idle, new] = [3, 4].map(|id| BookieId(Uuid::from_u128(id)));
    let mut known = Snapshot { registered: Some(BTreeSet::new()), ..mirror(None) };
    known.keys.insert(Key::Cookie(idle).into(), Cookie::default().encode_to_vec().into());
    for (silent, failed, unsure) in
        [(None, None, 0), (Some("new:1"), None, 1), (None, Some(idle), 1), (None, Some(new), 1)]
    {
        let inventory = Inventory {
            silent_addresses: silent.into_iter().map(str::to_owned).collect(),
            failed: failed.into_iter().collect(),
            ..inventory(Vec::new())
        };
        let report = Plan::new(known.clone(), &[], inventory).unwrap().report;
        assert_eq!(report.unsure_count, unsure, "{silent:?} {failed:?}");
    }
}

#[test]
fn an_open_segment_on_bookies_that_were_given_up_gets_a_gap() {
    let gone = BookieId(Uuid::from_u128(3));
    for (state, is_uncertain) in [(LedgerState::Open, true), (segment(FIRST).state, false)] {
        let mut known = LedgerMetadata { state, ..segment(FIRST) };
        known.fragments[0].ensemble = vec![gone];
        let mut mirror = mirror(Some(&known));
        mirror.keys.insert(Key::Decommissioned(gone).into(), Vec::new().into());
        let report = plan(mirror, Vec::new()).report;
        assert_eq!(
            (!report.uncertain_ledgers.is_empty(), report.gaps.contains("orders")),
            (is_uncertain, is_uncertain)
        );
    }
}

#[test]
fn an_undo_keeps_the_gap_if_the_open_segment_was_on_disks_that_were_replaced() {
    let open = LedgerMetadata { state: LedgerState::Open, ..segment(7) };
    let mut earlier = mirror(Some(&open));
    earlier.keys.remove(&Key::FirstLedger.to_string());
    // The backup was restored twice, and the disks may be from in between.
    let mut now = mirror(None);
    now.keys.insert(Key::FirstLedger.into(), (2 * FIRST).to_le_bytes().to_vec().into());
    let set_aside = [mirror(None), earlier];
    for (oldest_mirror, is_uncertain) in
        [(Some(FIRST - 1), false), (Some(FIRST), true), (None, true)]
    {
        let mut inventory = inventory(Vec::new());
        inventory.bookies.get_mut(&NAMED).unwrap().oldest_mirror = oldest_mirror;
        let report = Plan::new(now.clone(), &set_aside, inventory).unwrap().report;
        assert_eq!(
            (!report.uncertain_ledgers.is_empty(), report.gaps.contains("orders")),
            (is_uncertain, is_uncertain)
        );
    }
}

#[test]
fn a_move_is_not_followed_in_a_fragment_that_a_recovery_has_to_fence() {
    let mut known = LedgerMetadata { state: LedgerState::Open, ..segment(FIRST) };
    known.fragments.push(Fragment {
        first: EntryId::new(1),
        length_before: 1,
        ensemble: vec![NAMED],
    });
    let copy = Holding { writer: None, fragment: None, last: Some(1), ..replica(&known) };
    for (can_close, last) in [(true, OTHER), (false, NAMED)] {
        let inventory = Inventory { can_close, ..inventory(vec![(OTHER, copy.clone())]) };
        let plan = Plan::new(mirror(Some(&known)), &[], inventory).unwrap();
        assert_eq!(ensembles(&plan, known.ledger), [[OTHER], [last]]);
    }
}

#[test]
fn a_later_segment_returns_although_no_mirror_was_newer_than_the_backup() {
    let (first, second) = (segment(5), segment(7));
    let mut log = LogMetadata::new(&first);
    let mut now = mirror(Some(&first));
    let restored = LogMetadata { restored: true, ..log.clone() }.encode().unwrap();
    now.keys.insert(Key::Log("orders".into()).into(), restored.into());
    now.keys.insert(Key::BackupRevision.into(), 6_u64.to_le_bytes().to_vec().into());
    log.segments.push(Segment { ledger: second.ledger, first: 1, ..log.segments[0] });
    let mut later = replica(&second);
    later.fragment.as_mut().unwrap().label = Some(LedgerLabel::new(&second, Some(log.link())));
    let plan = plan(now, vec![(NAMED, later)]);
    let found = LogMetadata::decode(&plan.snapshot.keys["logs/orders:"]).unwrap();
    assert_eq!((found.last().ledger, found.restored), (second.ledger, true));
}

#[test]
fn an_undo_keeps_the_moves_since_the_restore_and_those_before_it() {
    let on = |bookie| {
        let mut ledger = segment(5);
        ledger.fragments[0].ensemble = vec![bookie];
        let (mut mirror, log) = (mirror(Some(&ledger)), LogMetadata::new(&ledger));
        let log = LogMetadata { restored: true, ..log }.encode().unwrap();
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
        let plan = plan_with(on(OTHER), &[on(source)], holdings);
        assert_eq!(ensembles(&plan, segment(5).ledger), [[expected]]);
    }
}

#[test]
fn a_bookie_that_has_stopped_since_an_undone_restore_is_missing() {
    let stopped = BookieId(Uuid::from_u128(3));
    let mut now = Snapshot { registered: Some(BTreeSet::new()), ..mirror(None) };
    now.keys.insert(Key::Cookie(stopped).into(), Cookie::default().encode_to_vec().into());
    let earlier = Snapshot { registered: Some([stopped].into()), ..now.clone() };
    assert!(!readmit(&mut now, &earlier));
    assert_eq!(plan(now, Vec::new()).report.unsure_count, 1);
}

#[test]
fn an_undo_brings_back_a_bookie_that_the_backup_lacks_unless_it_was_given_up() {
    let joined = BookieId(Uuid::from_u128(3));
    for is_given_up in [false, true] {
        let (mut now, mut earlier) = (mirror(None), mirror(None));
        earlier.keys.insert(Key::Cookie(joined).into(), Cookie::default().encode_to_vec().into());
        for mirror in [&mut now, &mut earlier].into_iter().filter(|_| is_given_up) {
            mirror.keys.insert(Key::Decommissioned(joined).into(), Vec::new().into());
        }
        assert_eq!(readmit(&mut now, &earlier), !is_given_up);
        assert_eq!(plan(now, Vec::new()).report.unsure_count, usize::from(!is_given_up));
    }
}

#[test]
fn an_undo_misses_a_decommissioned_bookie_unless_it_has_left_earlier_or_responds() {
    let gone = BookieId(Uuid::from_u128(3));
    let plain = open_ledger(LedgerId::new(5).unwrap());
    for ledger in [segment(5), plain] {
        for (has_left_earlier, responds) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let (mut now, mut earlier) = (mirror(None), mirror(Some(&ledger)));
            earlier.keys.retain(|key, _| ledger.log.is_some() || key != "logs/orders:");
            now.keys.insert(Key::Decommissioned(gone).into(), Vec::new().into());
            if has_left_earlier {
                earlier.keys.extend(now.keys.clone());
            }
            let mut inventory = inventory(vec![(NAMED, replica(&segment(5)))]);
            inventory.bookies.remove(&FOREIGN);
            if responds {
                inventory.bookies.insert(gone, inventory.bookies[&OTHER].clone());
                inventory.retired.insert(gone);
            }
            let earlier = [earlier];
            readmit_responding(&mut now, &earlier, &inventory.retired);
            assert_eq!(now.is_decommissioned(gone), has_left_earlier || !responds);
            let report = Plan::new(now, &earlier, inventory).unwrap().report;
            assert_eq!(report.risks_loss(), !has_left_earlier && !responds, "{report:?}");
        }
    }
}

#[test]
fn an_undo_misses_a_bookie_that_may_have_run_between_two_restores() {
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
        let [now, set_aside @ ..] = mirrors;
        let plan = plan_with(now, &set_aside, vec![(NAMED, replica(&segment(5)))]);
        assert_eq!(plan.report.uncertain_logs, ["orders"], "{key} in {indexes:?}");
    }
}

#[test]
fn a_log_that_was_deleted_since_a_restore_casts_no_doubt_on_the_others() {
    let (deleted, current) = (segment(5), segment(FIRST));
    let mut earlier = mirror(Some(&deleted));
    let log = earlier.keys.remove("logs/orders:").unwrap();
    earlier.keys.insert(Key::Log("deleted".into()).into(), log);
    let mut now = mirror(Some(&current));
    now.keys.insert(Key::Decommissioned(BookieId(Uuid::from_u128(3))).into(), Vec::new().into());
    let tombstone = Holding { ledger: 5, deleted: true, ..Holding::default() };
    let plan = plan_with(now, &[earlier], vec![(NAMED, tombstone), (NAMED, replica(&current))]);
    assert_eq!((plan.report.uncertain_logs.len(), plan.report.unsure_count), (0, 0));
}

#[test]
fn an_idle_bookie_explains_no_silent_address_in_an_undo() {
    let idle = BookieId(Uuid::from_u128(3));
    let mut now = Snapshot { registered: Some(BTreeSet::new()), ..mirror(None) };
    now.keys.insert(Key::Cookie(idle).into(), Cookie::default().encode_to_vec().into());
    let mut inventory = inventory(vec![(NAMED, replica(&segment(5)))]);
    inventory.silent_addresses.insert("unknown:1".to_owned());
    let plan = Plan::new(now, &[mirror(Some(&segment(5)))], inventory).unwrap();
    assert_eq!(plan.report.unsure_count, 2);
}

#[test]
fn a_readmitted_bookie_brings_back_no_log_from_after_the_restore() {
    for (known, returns) in [(segment(5), true), (segment(FIRST), false)] {
        let inventory = inventory(vec![(NAMED, replica(&known))]);
        let inventory = Inventory { retired: [NAMED].into(), ..inventory };
        let earlier = mirror(returns.then_some(&known));
        let plan = Plan::new(mirror(None), &[earlier], inventory).unwrap();
        assert_eq!((log_id(&plan).is_some(), plan.report.orphans.is_empty()), (returns, returns));
    }
}

#[test]
fn a_bookie_without_a_cookie_is_missing_if_it_has_registered() {
    let mut now = mirror(None);
    now.keys.insert(Key::LastRegistration(BookieId(Uuid::from_u128(3))).into(), Vec::new().into());
    assert_eq!(plan(now, Vec::new()).report.unsure_count, 1);
}
