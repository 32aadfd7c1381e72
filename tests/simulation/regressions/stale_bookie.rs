//! A bookie starts with an old, empty or corrupt disk, and the servers that know better are slow.

use std::time::Duration;

use inkfast::ledger::{EntryId, LedgerId};
use inkfast::{ErrorKind, Replication};
use inkfast_disk::Disk;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

#[test]
fn a_stale_bookie_answers_nothing_before_it_knows_that() {
    simulate(
        "regressions::stale_bookie::a_stale_bookie_answers_nothing_before_it_knows_that",
        || {
            let (mut scenario, [old, new]) = Scenario::start(3);
            let (ledger, [stale, two, without]) = scenario.create(old, Replication::DEFAULT);
            scenario.cluster.kill(stale, None);
            let copy = scenario.cluster.disk(stale, 0).copy();
            scenario.cluster.start(stale);
            scenario.run_for(2);

            // A client reads from an unregistered bookie only if it has read there before.
            let earlier = scenario.create_ledger(old, Replication::DEFAULT);
            let recovery = scenario.begin_recovery(new, earlier);
            scenario.finish(recovery);

            scenario.cut(old, without, true);
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(old, None);
            scenario.cluster.kill(two, None);
            scenario.cluster.kill(stale, None);
            scenario.cluster.replace_disk(stale, 0, copy);
            scenario.cluster.change_link(stale, METASTORE, |link| link.distance_ms = 500);
            scenario.cluster.start(stale);

            // Two of three bookies lack the entries, which would be enough to end the ledger. The bookie needs only a
            // second for its check, which a single recovery could spend in its backoff.
            let mut recoveries = Vec::new();
            for _ in 0..80 {
                recoveries.push(scenario.begin_recovery(new, ledger));
                scenario.cluster.run_for(Duration::from_millis(250));
            }
            scenario.cluster.start(two);
            for recovery in recoveries {
                assert_eq!(scenario.finish(recovery), 10);
            }
        },
    );
}

#[test]
fn an_empty_bookie_does_not_shorten_an_open_ledger() {
    simulate("regressions::stale_bookie::an_empty_bookie_does_not_shorten_an_open_ledger", || {
        expect_the_end_after(|scenario, bookie, _| scenario.cluster.empty_disks(bookie));
    });
}

#[test]
fn a_corrupt_journal_does_not_shorten_an_open_ledger() {
    simulate(
        "regressions::stale_bookie::a_corrupt_journal_does_not_shorten_an_open_ledger",
        || {
            expect_the_end_after(|scenario, bookie, ledger| {
                scenario.cluster.disk(bookie, 0).remove("index.redb").unwrap();
                (0..10).for_each(|entry| scenario.damage(bookie, ledger, EntryId::new(entry)));
            });
        },
    );
}

#[test]
fn a_corrupt_journal_is_reported_until_its_ledgers_are_closed_and_refilled() {
    simulate(
        "regressions::stale_bookie::a_corrupt_journal_is_reported_until_its_ledgers_are_closed_and_refilled",
        || {
            let (mut scenario, [writer, admin]) = Scenario::start(3);
            let (ledger, [damaged, _, _]) = scenario.create(writer, Replication::DEFAULT);
            for _ in 0..10 {
                scenario.append(ledger, 1).unwrap();
            }
            scenario.run_for(1);
            scenario.cluster.kill(writer, None);
            scenario.cluster.kill(damaged, None);
            scenario.cluster.disk(damaged, 0).remove("index.redb").unwrap();
            scenario.damage(damaged, ledger, EntryId::new(3));
            scenario.cluster.start(damaged);
            let warnings_after_a_minute = |scenario: &mut Scenario| {
                scenario.run_for(60);
                scenario.as_admin(admin, async |admin| {
                    let roster = admin.catalog().roster().await.unwrap();
                    roster.bookies.values().map(|it| it.registration.warnings.len()).sum::<usize>()
                })
            };
            assert_eq!(warnings_after_a_minute(&mut scenario), 1);
            assert_eq!(scenario.recover(admin, ledger), 10);
            assert_eq!(warnings_after_a_minute(&mut scenario), 0);
        },
    );
}

#[test]
fn a_bookie_in_limbo_knows_the_end_once_the_writer_has_resumed() {
    simulate(
        "regressions::stale_bookie::a_bookie_in_limbo_knows_the_end_once_the_writer_has_resumed",
        || {
            let (mut scenario, [writer, dead, reader]) = Scenario::start(3);
            let (ledger, [emptied, down, _]) = scenario.create(writer, Replication::DEFAULT);
            // This ledger cannot be recovered, so the limbo lasts.
            let stuck = scenario.create_ledger(dead, Replication::DEFAULT);
            scenario.append(stuck, 10).unwrap();
            scenario.append(ledger, 10).unwrap();
            scenario.run_for(1);
            for machine in [dead, down, emptied] {
                scenario.cluster.kill(machine, None);
            }
            scenario.run_for(20);
            scenario.cluster.empty_disks(emptied);
            scenario.cluster.start(emptied);
            scenario.run_for(5);
            scenario.append(ledger, 1).unwrap();
            scenario.run_for(1);
            assert_eq!(
                scenario.last_add_confirmed(reader, ledger).unwrap(),
                Some(EntryId::new(10))
            );
        },
    );
}

#[test]
fn an_open_ledger_without_replicas_does_not_read_as_empty() {
    simulate(
        "regressions::stale_bookie::an_open_ledger_without_replicas_does_not_read_as_empty",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(3);
            let (ledger, [only]) = scenario.create(writer, Replication::new(1, 1, 1).unwrap());
            scenario.append(ledger, 10).unwrap();
            scenario.cluster.kill(writer, None);
            scenario.cluster.kill(only, None);
            scenario.run_for(20);
            scenario.cluster.empty_disks(only);
            scenario.cluster.start(only);
            scenario.run_for(2);
            assert!(scenario.cluster.is_serving(only));
            assert_eq!(
                scenario.last_add_confirmed(reader, ledger).map_err(|error| error.kind()),
                Err(ErrorKind::Unavailable)
            );
        },
    );
}

/// Lets one of the two bookies that have an open ledger's entries lose them. The other one responds last.
fn expect_the_end_after(lose_entries: impl FnOnce(&mut Scenario, usize, LedgerId)) {
    let (mut scenario, [writer, reader]) = Scenario::start(3);
    let (ledger, [damaged, complete, without]) = scenario.create(writer, Replication::DEFAULT);
    for other in [writer, complete, damaged] {
        scenario.cut(without, other, true);
    }
    scenario.cut(complete, damaged, true);
    scenario.append(ledger, 10).unwrap();
    scenario.run_for(1);
    // Otherwise damaged entries would look like a torn write at the end of the journal.
    let later = scenario.create_ledger(writer, Replication::DEFAULT);
    scenario.append(later, 1).unwrap();
    scenario.cut(writer, damaged, true);
    scenario.cluster.kill(damaged, None);
    scenario.run_for(20);
    lose_entries(&mut scenario, damaged, ledger);
    scenario.cluster.start(damaged);
    scenario.run_for(2);
    assert!(scenario.cluster.is_serving(damaged));

    scenario.cluster.change_link(complete, reader, |link| link.distance_ms = 100);
    assert_eq!(scenario.last_add_confirmed(reader, ledger).unwrap(), Some(EntryId::new(9)));
}
