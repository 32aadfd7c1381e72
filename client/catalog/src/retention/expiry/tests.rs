use inkfast_protocol::log::Segment;

use super::*;
use crate::cursors::archive_cursor;
use crate::test_ledger::open_ledger;

const HOUR: u64 = 3_600_000;
const NOW: u64 = 1000 * HOUR;

fn id(number: u64) -> LedgerId {
    LedgerId::new(number).unwrap()
}

/// Returns a log whose segments have the ledgers 1 to 4 and start at 0, 10, 20 and 30. Its writer's clock shows the
/// number of the ledger in hours.
fn log() -> LogMetadata {
    let segment = |number| Segment {
        ledger: id(number),
        first: (number - 1) * 10,
        epoch: id(1),
        gap: false,
        created_at_ms: number * HOUR,
    };
    LogMetadata {
        segments: (1..=4).map(segment).collect(),
        ..LogMetadata::new(&open_ledger(id(1)))
    }
}

fn clocks(earliest_ms: u64, latest_ms: u64) -> Clocks {
    Clocks { earliest_ms, latest_ms }
}

fn by_age(closed: ClosedSegments<'_>, times: &[CloseTime], clocks: Option<Clocks>) -> u64 {
    let policy = Limits { age_ms: Some(HOUR), ..Limits::default() };
    closed.expiry(policy, (times, clocks), &[], &Cursors::default()).delete_before
}

#[test]
fn no_single_clock_expires_a_segment() {
    let log = log();
    let closed = ClosedSegments { log: &log, last_count: None };
    // One clock is behind at the close, and another is ahead later.
    let times = closed.with_times(&[], id(0), clocks(NOW - 5 * HOUR, NOW));
    assert_eq!(by_age(closed, &times, Some(clocks(NOW + HOUR, NOW + 5 * HOUR))), 0);
    assert_eq!(by_age(closed, &times, None), 0);
    assert_eq!(by_age(closed, &times, Some(clocks(NOW + HOUR + 1, NOW + HOUR + 1))), 30);
}

#[test]
fn clocks_count_if_two_machines_have_responded() {
    let of = |bookies: &[(&str, Option<u64>)]| {
        let reading = |(host, time_ms): &(&str, _)| ClockReading {
            host: host.to_string(),
            time_ms: *time_ms,
        };
        Clocks::of(&bookies.iter().map(reading).collect::<Vec<_>>())
    };
    assert_eq!(of(&[("a", Some(5)), ("b", None), ("c", Some(3))]), Some(clocks(3, 5)));
    assert_eq!(of(&[("a", Some(5)), ("a", Some(5)), ("b", None)]), None);
    assert_eq!(of(&[("a", Some(5)), ("a", None)]), None);
    assert_eq!(of(&[("a", Some(5)), ("a", Some(6))]), Some(clocks(5, 6)));
    assert_eq!(of(&[("a", Some(5))]), Some(clocks(5, 5)));
    assert_eq!(of(&[]), None);
}

#[test]
fn segments_of_earlier_releases_keep_their_writers_time() {
    let log = log();
    let closed = ClosedSegments { log: &log, last_count: Some(5) };
    let times = closed.with_times(&[], id(4), clocks(NOW, NOW));
    let times: Vec<_> = times.iter().map(|time| (time.end, time.time_ms)).collect();
    assert_eq!(times, [(10, 2 * HOUR), (20, 3 * HOUR), (35, NOW)]);
}

#[test]
fn a_new_writer_does_not_reset_the_age() {
    let mut log = log();
    let closed = ClosedSegments { log: &log, last_count: Some(0) };
    let times = closed.with_times(&[], id(0), clocks(NOW, NOW));
    log.segments[3] = Segment { ledger: id(9), created_at_ms: NOW + HOUR, ..log.segments[3] };
    let closed = ClosedSegments { log: &log, last_count: None };
    assert!(!closed.needs_times(&times));
    assert_eq!(closed.with_times(&times, id(0), clocks(NOW + HOUR, NOW + HOUR)), times);
}

#[test]
fn a_closed_last_segment_expires_too() {
    let log = log();
    let closed = ClosedSegments { log: &log, last_count: Some(5) };
    assert!(closed.needs_times(&[CloseTime { end: 30, time_ms: 0 }]));
    assert_eq!(by_age(closed, &[CloseTime { end: 35, time_ms: 0 }], Some(clocks(NOW, NOW))), 35);
}

#[test]
fn a_size_limit_keeps_at_least_its_bytes() {
    let log = log();
    let before = |limit, last_count, lengths: &[u64]| {
        let policy = Limits { bytes: Some(limit), ..Limits::default() };
        let closed = ClosedSegments { log: &log, last_count };
        closed.expiry(policy, (&[], None), lengths, &Cursors::default()).delete_before
    };
    assert_eq!(before(100, None, &[100]), 20);
    assert_eq!(before(101, None, &[100, 100]), 10);
    assert_eq!(before(301, None, &[100, 100, 100]), 0);
    assert_eq!(before(100, Some(5), &[100]), 30);
    assert_eq!(before(0, Some(0), &[0, 100]), 20);
}

#[test]
fn the_slowest_cursor_keeps_its_segment() {
    let log = log();
    let times = [CloseTime { end: 30, time_ms: 0 }];
    let expiry = |position, ignores_cursors| {
        let policy = Limits { age_ms: Some(1), ignores_cursors, ..Limits::default() };
        let positions = [("fast".to_owned(), 99), ("slow".to_owned(), position)].into();
        let cursors = Cursors { positions, ..Cursors::default() };
        let closed = ClosedSegments { log: &log, last_count: None };
        let expiry = closed.expiry(policy, (&times, Some(clocks(NOW, NOW))), &[], &cursors);
        (expiry.delete_before, expiry.held_by)
    };
    assert_eq!(expiry(19, false), (10, Some("slow".to_owned())));
    assert_eq!(expiry(20, false), (20, Some("slow".to_owned())));
    assert_eq!(expiry(30, false), (30, None));
    assert_eq!(expiry(0, true), (30, None));
}

#[test]
fn only_the_archivers_own_cursors_release_records() {
    let (log, times) = (log(), [CloseTime { end: 30, time_ms: 0 }]);
    let expiry = |all: &[(&str, &str, u64)], ignores_cursors| {
        let policy =
            Limits { age_ms: Some(1), bytes: None, ignores_cursors, archiver: Some("archiver") };
        let cursors = Cursors {
            positions: all.iter().map(|it| (it.0.to_owned(), it.2)).collect(),
            owners: all.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect(),
        };
        let closed = ClosedSegments { log: &log, last_count: None };
        let expiry = closed.expiry(policy, (&times, Some(clocks(NOW, NOW))), &[], &cursors);
        (expiry.delete_before, expiry.waits_for_archiver)
    };
    let [one, two] = [1, 2].map(|id| archive_cursor(uuid::Uuid::from_u128(id)));
    for ignores in [false, true] {
        assert_eq!(expiry(&[], ignores), (0, true));
        assert_eq!(expiry(&[(&one, "reader", 99)], ignores), (0, true));
        assert_eq!(expiry(&[("archive-2024", "archiver", 99)], ignores), (0, true));
        assert_eq!(expiry(&[(&one, "archiver", 99), (&two, "archiver", 19)], ignores), (10, true));
        let with_consumer = expiry(&[(&one, "archiver", 30), (&two, "reader", 19)], ignores);
        assert_eq!(with_consumer, (if ignores { 30 } else { 10 }, false));
    }
}
