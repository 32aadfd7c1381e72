//! How links are added to a log.

use super::*;

fn id(number: u64) -> LedgerId {
    LedgerId::new(number).unwrap()
}

/// Returns the link of a segment of log 1 that its own writer has created.
fn link(ledger: u64, previous: Option<u64>, first: u64) -> Link {
    let segment = Segment {
        ledger: id(ledger),
        first,
        epoch: id(ledger),
        gap: first >= GAP,
        created_at_ms: 0,
    };
    Link { log: id(1), previous: previous.map(id), segment, revision: 0 }
}

fn run(known: &[Link], links: &[Link], deleted: &[u64]) -> Relinked {
    let known = relink((None, 0), known.to_vec(), |_| false).map(|it| it.log);
    relink((known, 0), links.to_vec(), |ledger| deleted.contains(&ledger.get())).unwrap()
}

fn ledgers(relinked: &Relinked) -> Vec<u64> {
    relinked.log.segments.iter().map(|segment| segment.ledger.get()).collect()
}

#[test]
fn a_segment_ends_where_the_next_one_begins() {
    let links = [link(5, Some(3), GAP + 17), link(1, None, 0), link(3, Some(1), 10)];
    let relinked = run(&links[1..2], &links, &[]);
    assert_eq!((ledgers(&relinked), relinked.log.epoch), (vec![1, 3, 5], id(5)));
    assert_eq!(relinked.ends, [(id(1), End::Exactly(10)), (id(3), End::Exactly(7))].into());
    assert_eq!(relinked.log.link(), links[0]);
    assert!(!relinked.lacks_segment);
}

#[test]
fn a_segment_without_records_is_replaced() {
    let relinked = run(&[link(1, None, 0), link(2, Some(1), 10)], &[link(4, Some(1), 10)], &[]);
    assert_eq!((ledgers(&relinked), relinked.replaced), (vec![1, 4], vec![id(2)]));
}

#[test]
fn a_missing_segment_is_a_gap_unless_it_was_trimmed() {
    let (known, links) = ([link(1, None, 0)], [link(3, Some(2), 20)]);
    let relinked = run(&known, &links, &[]);
    assert!(relinked.lacks_segment && relinked.log.last().gap);
    assert_eq!(relinked.ends, [(id(1), End::AtMost(20))].into());
    let relinked = run(&known, &links, &[1, 2]);
    assert_eq!((ledgers(&relinked), relinked.lacks_segment), (vec![3], false));
    assert!(!relinked.log.last().gap);
}

#[test]
fn a_segment_without_a_predecessor_proves_a_trim() {
    let relinked = run(&[link(1, None, 0)], &[link(3, None, 20)], &[]);
    assert_eq!((ledgers(&relinked), relinked.lacks_segment), (vec![3], false));
}

#[test]
fn the_last_segment_stays_although_it_is_deleted() {
    assert_eq!(ledgers(&run(&[link(1, None, 0), link(2, Some(1), 10)], &[], &[1, 2])), [2]);
}

#[test]
fn only_the_newest_log_of_a_name_counts() {
    let newer = Link { log: id(7), ..link(7, None, 0) };
    let relinked = run(&[link(1, None, 0)], &[link(2, Some(1), 10), newer], &[]);
    assert_eq!((relinked.log.id, ledgers(&relinked)), (id(7), vec![7]));
    assert_eq!(ledgers(&run(&[newer], &[link(2, Some(1), 10)], &[])), [7]);
}

#[test]
fn a_log_whose_creation_has_stalled_is_the_newer_one() {
    let stalled = Link { revision: 30, ..link(1, None, 0) };
    let deleted = Link { log: id(7), revision: 20, ..link(7, None, 0) };
    assert_eq!(ledgers(&run(&[], &[stalled, deleted], &[])), [1]);
}

#[test]
fn the_mark_of_a_restore_stays_until_a_link_shows_that_it_has_ended() {
    let is_locked = |links: &[Link]| {
        let mut known = run(&[], &[link(1, None, 10)], &[]).log;
        known.restoring = Some(crate::log::Restoring { end: 50, records: 40, is_locked: true });
        let log = relink((Some(known), 0), links.to_vec(), |_| false).unwrap().log;
        assert!(log.restored.is_some());
        log.is_locked()
    };
    // The first takeover of the restore replaces the empty segment.
    assert!(is_locked(&[link(2, None, 10), link(3, Some(2), 30)]));
    assert!(!is_locked(&[link(2, None, 10), link(3, Some(2), 50)]));
    assert!(!is_locked(&[link(3, None, 30)]));
}
