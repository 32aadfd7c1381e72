//! Reads to the end of an open ledger: they say so if they may be incomplete, and only then.

use std::time::Duration;

use futures::TryStreamExt;
use inkfast::internal::ReadEnd;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId, LedgerState};
use inkfast::{Error, Replication};
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::{VolumeLimits, elapsed};

const ENTRIES: u64 = 20;
const LAST: Option<EntryId> = Some(EntryId::new(ENTRIES - 1));

fn find_end(scenario: &mut Scenario, reader: usize, ledger: LedgerId) -> ReadEnd {
    scenario.finish(scenario.begin_finding_end(reader, ledger))
}

/// Appends entries, and loses what the writer sends afterwards: the bookies do not learn that they are confirmed.
fn append_unannounced(
    scenario: &mut Scenario,
    writer: usize,
    ledger: LedgerId,
    ensemble: &[usize],
) {
    set_disk_latency(scenario, ensemble, 200);
    let appends = scenario.begin_append(ledger, ENTRIES);
    scenario.cluster.run_for(Duration::from_millis(100));
    for bookie in ensemble {
        scenario.cluster.change_link(writer, *bookie, |link| link.is_cut = true);
    }
    scenario.finish(appends).unwrap();
    set_disk_latency(scenario, ensemble, 0);
}

pub(super) fn set_disk_latency(scenario: &mut Scenario, bookies: &[usize], milliseconds: u64) {
    let latency = Duration::from_millis(milliseconds);
    for bookie in bookies {
        let limits = VolumeLimits { latency, bytes_per_second: 1 << 30, iops: 100_000 };
        scenario.cluster.machine(*bookie).disks.set_limits(limits);
    }
}

#[test]
fn a_read_after_a_crash_says_so_whichever_bookie_is_down() {
    simulate(
        "regressions::open_ends::a_read_after_a_crash_says_so_whichever_bookie_is_down",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(5);
            let (ledger, ensemble) =
                scenario.create::<5>(writer, Replication::new(5, 3, 2).unwrap());
            append_unannounced(&mut scenario, writer, ledger, &ensemble);
            scenario.cluster.kill(writer, None);

            // The bookies still take the writer for connected, and later they do not.
            for seconds in [0, 30] {
                scenario.run_for(seconds);
                let end = find_end(&mut scenario, reader, ledger);
                assert!(end.last < LAST && end.may_be_incomplete, "{end:?}");
            }
            for bookie in ensemble {
                scenario.cut(reader, bookie, true);
                let end = find_end(&mut scenario, reader, ledger);
                assert!(end.last < LAST && end.may_be_incomplete, "{end:?}");
                scenario.cut(reader, bookie, false);
                scenario.run_for(10);
            }

            assert_eq!(scenario.recover(reader, ledger), ENTRIES);
            assert!(!find_end(&mut scenario, reader, ledger).may_be_incomplete);
        },
    );
}

#[test]
fn a_live_writer_causes_no_doubt_while_it_waits_for_bookies() {
    simulate(
        "regressions::open_ends::a_live_writer_causes_no_doubt_while_it_waits_for_bookies",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(4);
            let assert_complete = |scenario: &mut Scenario, ledger, when: &str| {
                let appends = scenario.begin_append(ledger, ENTRIES);
                scenario.cluster.run_for(Duration::from_millis(100));
                assert!(!appends.is_finished(), "{when}");
                let end = find_end(scenario, reader, ledger);
                assert!(!end.may_be_incomplete, "{when}: {end:?}");
                scenario.finish(appends).unwrap();
            };

            let (ledger, [_, slow @ ..]) = scenario.create::<3>(writer, Replication::DEFAULT);
            scenario.append(ledger, ENTRIES).unwrap();
            set_disk_latency(&mut scenario, &slow, 2000);
            assert_complete(&mut scenario, ledger, "two disks are slow");
            set_disk_latency(&mut scenario, &slow, 0);
            scenario.run_for(60);

            let (ledger, [dead, ..]) =
                scenario.create::<3>(writer, Replication::new(3, 3, 3).unwrap());
            scenario.append(ledger, ENTRIES).unwrap();
            scenario.cluster.kill(dead, None);
            assert_complete(&mut scenario, ledger, "a bookie is being replaced");
        },
    );
}

#[test]
fn an_idle_writer_causes_no_doubt_after_its_bookies_have_restarted() {
    let test =
        "regressions::open_ends::an_idle_writer_causes_no_doubt_after_its_bookies_have_restarted";
    simulate(test, || {
        let (mut scenario, [writer, reader]) = Scenario::start(3);
        let (ledger, ensemble) = scenario.create::<3>(writer, Replication::DEFAULT);
        scenario.append(ledger, ENTRIES).unwrap();
        scenario.run_for(5);
        for bookie in ensemble {
            scenario.cluster.kill(bookie, Some(1));
            scenario.cluster.start(bookie);
            scenario.run_for(15);
            let end = find_end(&mut scenario, reader, ledger);
            assert!(end.last == LAST && !end.may_be_incomplete, "{end:?}");
        }
    });
}

#[test]
fn a_client_that_is_closed_tells_the_bookies_within_a_second() {
    simulate(
        "regressions::open_ends::a_client_that_is_closed_tells_the_bookies_within_a_second",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(3);
            let (ledger, ensemble) = scenario.create::<3>(writer, Replication::DEFAULT);
            append_unannounced(&mut scenario, writer, ledger, &ensemble);
            let client = scenario.client(writer);
            let began = elapsed();
            let closing = scenario.begin(writer, async move { client.close().await });

            // The first packets are lost, and one bookie stays unreachable.
            scenario.cluster.run_for(Duration::from_millis(100));
            ensemble[1..].iter().for_each(|bookie| scenario.cut(writer, *bookie, false));
            scenario.finish(closing);
            assert!(elapsed() - began < Duration::from_millis(1100), "{:?}", elapsed() - began);
            scenario.cluster.kill(writer, None);
            let end = find_end(&mut scenario, reader, ledger);
            assert!(end.last == LAST && !end.may_be_incomplete, "{end:?}");
        },
    );
}

#[test]
fn a_read_of_an_entry_that_was_just_confirmed_needs_no_metastore() {
    let test =
        "regressions::open_ends::a_read_of_an_entry_that_was_just_confirmed_needs_no_metastore";
    simulate(test, || {
        let (mut scenario, [writing, reading]) = Scenario::start(3);
        let ledger = scenario.create_ledger(writing, Replication::new(3, 2, 2).unwrap());
        let client = scenario.client(reading);
        let opening = scenario.begin(reading, async move { client.open_ledger(ledger).await });
        let reader = scenario.finish(opening).unwrap();
        scenario.cut(reading, METASTORE, true);

        let append_and_read = |scenario: &mut Scenario, entry: u64| {
            scenario.append(ledger, 1).unwrap();
            let began = elapsed();
            let (reader, entry) = (reader.clone(), EntryId::new(entry));
            let read = async move { reader.read(entry..=entry).try_collect::<Vec<_>>().await };
            assert_eq!(scenario.finish(scenario.begin(reading, read)).unwrap().len(), 1);
            elapsed() - began
        };
        // Until the outage is known, each read gives the metastore the hedging delay of 100 ms.
        for entry in 0..ENTRIES - 1 {
            let took = append_and_read(&mut scenario, entry);
            assert!(took < Duration::from_millis(200), "{took:?}");
        }
        scenario.run_for(10);
        let took = append_and_read(&mut scenario, ENTRIES - 1);
        assert!(took < Duration::from_millis(100), "{took:?}");

        scenario.cut(reading, METASTORE, false);
        scenario.run_for(5);
        scenario.cut(reading, METASTORE, true);

        // Only the first search for the end waits for the metastore. None of them can rule out a newer fragment.
        let search = |scenario: &mut Scenario| {
            let began = elapsed();
            let reader = reader.clone();
            let end = scenario.begin(reading, async move { reader.read_end().await.unwrap() });
            let ReadEnd { last, may_be_incomplete, .. } = scenario.finish(end);
            assert_eq!(last, LAST);
            ((elapsed() - began).as_secs(), may_be_incomplete)
        };
        assert_eq!([(); 3].map(|()| search(&mut scenario)), [(10, true), (0, true), (0, true)]);
        scenario.cut(reading, METASTORE, false);
        scenario.run_for(5);
        assert_eq!(search(&mut scenario), (0, false));
    });
}

#[test]
fn a_read_of_new_entries_notices_a_close_and_a_deletion() {
    let test = "regressions::open_ends::a_read_of_new_entries_notices_a_close_and_a_deletion";
    simulate(test, || {
        let (mut scenario, [node]) = Scenario::start(3);
        let client = scenario.client(node);
        let steps = scenario.begin(node, async move {
            let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
            let first = client.open_ledger(writer.id()).await.unwrap();
            let second = client.open_ledger(writer.id()).await.unwrap();
            let entry = writer.append("a").await.unwrap().await.unwrap();
            // The bookies learn that the entry is confirmed.
            sleep(Duration::from_millis(200)).await;
            writer.close().await.unwrap();
            first.read(entry..=entry).try_collect::<Vec<_>>().await.unwrap();
            client.delete_ledger(first.id()).await.unwrap();
            (first.metadata(), second.read(entry..=entry).try_collect::<Vec<_>>().await)
        });
        let (metadata, read) = scenario.finish(steps);
        assert!(matches!(metadata.state, LedgerState::Closed { .. }), "{metadata:?}");
        assert!(matches!(read, Err(Error::LedgerDeleted(_))), "{read:?}");
    });
}

#[test]
fn a_read_waits_for_a_writer_that_is_connected() {
    simulate("regressions::open_ends::a_read_waits_for_a_writer_that_is_connected", || {
        let (mut scenario, [writer, reader]) = Scenario::start(3);
        let (ledger, ensemble) = scenario.create::<3>(writer, Replication::DEFAULT);
        append_unannounced(&mut scenario, writer, ledger, &ensemble);
        let client = scenario.client(reader);
        let read = scenario.begin(reader, async move {
            client.open_ledger(ledger).await?.read(..).try_collect::<Vec<_>>().await
        });

        // The writer is silent for longer than one round of the search.
        scenario.run_for(3);
        ensemble.iter().for_each(|bookie| scenario.cut(writer, *bookie, false));
        assert_eq!(scenario.finish(read).unwrap().last().map(|entry| entry.id()), LAST);
    });
}

#[test]
fn a_reader_follows_a_writer_that_fills_its_link() {
    simulate("regressions::open_ends::a_reader_follows_a_writer_that_fills_its_link", || {
        let (mut scenario, [writer, reader]) = Scenario::start(3);
        let ledger = scenario.create_ledger(writer, Replication::DEFAULT);
        scenario.cluster.limit_link(writer, Some(5 * 125_000));
        let appends = scenario.begin_append(ledger, 6000);
        let mut last = None;
        for _ in 0..3 {
            scenario.run_for(1);
            let end = find_end(&mut scenario, reader, ledger);
            assert!(end.last > last && !end.may_be_incomplete, "{end:?}");
            last = end.last;
        }
        assert!(!appends.is_finished());
    });
}

#[test]
fn reads_of_single_entries_follow_an_ensemble_change() {
    simulate("regressions::open_ends::reads_of_single_entries_follow_an_ensemble_change", || {
        let (mut scenario, [writing, reading]) = Scenario::start(5);
        let (ledger, [_, dead @ ..]) = scenario.create::<3>(writing, Replication::DEFAULT);
        let client = scenario.client(reading);
        let opening = scenario.begin(reading, async move { client.open_ledger(ledger).await });
        let reader = scenario.finish(opening).unwrap();
        let first_ensemble = reader.metadata().last_fragment().ensemble.clone();
        dead.iter().for_each(|bookie| scenario.cluster.kill(*bookie, None));
        scenario.run_for(15);

        let mut took = Duration::MAX;
        for entry in (0..3).map(EntryId::new) {
            scenario.append(ledger, 1).unwrap();
            let began = elapsed();
            let reader = reader.clone();
            let read = async move { reader.read(entry..=entry).try_collect::<Vec<_>>().await };
            scenario.finish(scenario.begin(reading, read)).unwrap();
            took = elapsed() - began;
        }
        assert!(took < Duration::from_millis(50), "{took:?}");
        assert_ne!(reader.metadata().last_fragment().ensemble, first_ensemble);
    });
}

#[test]
fn large_entries_on_a_full_link_cause_no_doubt() {
    simulate("regressions::open_ends::large_entries_on_a_full_link_cause_no_doubt", || {
        let (mut scenario, [writing, reading]) = Scenario::start(3);
        let client = scenario.client(writing);
        let creation = async move { client.create_ledger(CreateOptions::default()).await };
        let writer = scenario.finish(scenario.begin(writing, creation)).unwrap();
        let ledger = writer.id();
        scenario.cluster.limit_link(writing, Some(5 * 125_000));
        let _appends = scenario.begin(writing, async move {
            loop {
                drop(writer.append(vec![7; 200_000]).await.unwrap());
            }
        });

        let client = scenario.client(reading);
        scenario.finish(scenario.begin(reading, async move {
            let reader = client.open_ledger(ledger).await.unwrap();
            for _ in 0..40 {
                sleep(Duration::from_millis(330)).await;
                let end = reader.read_end().await.unwrap();
                assert!(!end.may_be_incomplete, "{end:?}");
            }
        }));
    });
}
