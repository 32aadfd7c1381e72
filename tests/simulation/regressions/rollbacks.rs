//! A metastore that starts from an older copy of its directory, and a journal that has lost its end.

use futures::future::try_join_all;
use inkfast::ledger::{EntryId, LedgerId};
use inkfast::{Error, LogOptions, Replication};
use inkfast_control::health::Health;
use inkfast_control::metastore_recovery::Request;
use inkfast_disk::MemoryDisk;
use tokio::time::{Duration, sleep};

use super::restores::{
    LOG, STEP_SECONDS, bookies, call, leap_beyond, read, restore, survey, survey_with, write,
};
use crate::invariants::denials_are_intended;
use crate::operator::restore::back_up;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::workloads::metastore::connect;

/// Writes a record, copies the metastore's disk, and writes another one.
fn write_past_a_copy(scenario: &mut Scenario, client: usize) -> Vec<MemoryDisk> {
    write(scenario, client, "one");
    let copies = scenario.cluster.snapshot_metastore();
    write(scenario, client, "two");
    copies
}

/// Lets the metastore pass the revision and the ledger ids that it had before.
fn catch_up(scenario: &mut Scenario, machine: usize) {
    scenario.as_admin(machine, async |admin| {
        for _ in 0..200 {
            admin.catalog().set_repair_settings(&Default::default()).await.unwrap();
            admin.catalog().next_ledger_id().await.unwrap();
        }
    });
}

fn try_to_write(scenario: &mut Scenario, client: usize) -> Result<u64, Error> {
    call(scenario, client, async |log| log.take_over().await?.append("other").await?.await)
}

fn assert_recoverable(scenario: &mut Scenario, client: usize) {
    let config = scenario.cluster.configs(client).admin;
    let health = scenario.as_admin(client, async move |admin| {
        Health::read(&admin, &connect(&config, config.metastore.clone())).await.unwrap()
    });
    let [finding] = &health.findings[..] else { panic!("{:?}", health.findings) };
    assert!(finding.text.contains("`inkfast metastore recover") && !health.is_healthy());
    restore(scenario);
    write(scenario, client, "three");
    assert_eq!(call(scenario, client, read).unwrap(), ["one", "two", "three"]);
}

#[test]
fn a_reader_takes_a_missing_segment_for_no_loss() {
    simulate("regressions::rollbacks::a_reader_takes_a_missing_segment_for_no_loss", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let copies = write_past_a_copy(&mut scenario, client);
        let mut records = call(&mut scenario, client, async |log| {
            let mut records = log.read(0..);
            assert_eq!(records.next().await.unwrap().unwrap().bytes, "one");
            records
        });
        scenario.cluster.roll_back_metastore(copies);
        scenario.run_for(STEP_SECONDS);
        let mut records = call(&mut scenario, client, move |_| async move {
            let error = records.next().await.unwrap().unwrap_err();
            assert!(error.is_retryable(), "{error}");
            records
        });
        restore(&mut scenario);
        let next = call(&mut scenario, client, move |_| async move { records.next().await });
        assert_eq!(next.unwrap().unwrap().bytes, "two");
    });
}

#[test]
fn nothing_is_denied_or_listed_after_a_rollback() {
    simulate("regressions::rollbacks::nothing_is_denied_or_listed_after_a_rollback", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let copies = scenario.cluster.snapshot_metastore();
        let ledger = scenario.create_ledger(client, Replication::DEFAULT);
        write(&mut scenario, client, "one");
        scenario.cluster.roll_back_metastore(copies);
        scenario.run_for(STEP_SECONDS);

        let errors = scenario.as_admin(client, async move |admin| {
            let log = admin.log(LOG);
            [
                admin.open_ledger(ledger).await.unwrap_err(),
                admin.recover_ledger(ledger).await.unwrap_err(),
                admin.list_ledgers(None).next().await.unwrap().unwrap_err(),
                admin.list_logs().await.unwrap_err(),
                log.first().await.unwrap_err(),
                log.delete().await.unwrap_err(),
                log.take_over().only_existing().await.unwrap_err(),
                log.read(..).next().await.unwrap().unwrap_err(),
            ]
        });
        for error in errors {
            assert!(error.is_retryable() && error.to_string().contains("rolled back"), "{error}");
        }
    });
}

/// The rolled-back metastore has issued far higher ids than the original one.
#[test]
fn a_leap_of_epochs_hides_no_rollback() {
    simulate("regressions::rollbacks::a_leap_of_epochs_hides_no_rollback", || {
        let (mut scenario, [client]) = Scenario::start(3);
        leap_beyond(&mut scenario, client, 39);
        let copies = write_past_a_copy(&mut scenario, client);
        scenario.cluster.roll_back_metastore(copies);
        leap_beyond(&mut scenario, client, 1 << 36);
        try_to_write(&mut scenario, client).unwrap_err();
        scenario.run_for(STEP_SECONDS);
        assert_recoverable(&mut scenario, client);
    });
}

/// The bookies have not noticed the rollback yet, and the new ledger has an id that they do not know.
#[test]
fn no_position_is_confirmed_twice() {
    simulate("regressions::rollbacks::no_position_is_confirmed_twice", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let copies = write_past_a_copy(&mut scenario, client);
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
        scenario.cluster.roll_back_metastore(copies);
        catch_up(&mut scenario, client);
        try_to_write(&mut scenario, client).unwrap_err();
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, false));
        scenario.run_for(STEP_SECONDS);
        assert_recoverable(&mut scenario, client);
    });
}

#[test]
fn bookies_register_again_if_others_have_got_their_lease_ids() {
    simulate(
        "regressions::rollbacks::bookies_register_again_if_others_have_got_their_lease_ids",
        || {
            let (mut scenario, [client]) = Scenario::start(3);
            denials_are_intended::intend(|denial| denial.contains("another certificate"));
            let copies = scenario.cluster.snapshot_metastore();
            scenario.restart_bookies();
            scenario.run_for(STEP_SECONDS);
            bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
            scenario.cluster.roll_back_metastore(copies);
            scenario.as_admin(client, async |admin| {
                let ttl = Duration::from_secs(10 * STEP_SECONDS);
                for _ in 0..20 {
                    admin.catalog().grant_announcement_lease(ttl).await.unwrap();
                }
            });

            // The registrations in the copy expire meanwhile.
            scenario.run_for(STEP_SECONDS);
            bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, false));
            scenario.run_for(STEP_SECONDS);
            let registered = scenario
                .as_admin(client, async |admin| admin.catalog().registrations().await.unwrap());
            assert_eq!(registered.len(), 3);
        },
    );
}

/// An announcing writer then moves to another lease, as it does when its lease has expired.
#[test]
fn a_client_takes_the_lease_of_another_for_lost() {
    simulate("regressions::rollbacks::a_client_takes_the_lease_of_another_for_lost", || {
        let (mut scenario, [client]) = Scenario::start(3);
        denials_are_intended::intend(|denial| denial.contains("another certificate"));
        let lease = scenario.as_admin(client, async |admin| {
            admin.catalog().grant_announcement_lease(Duration::from_secs(60)).await.unwrap()
        });
        let catalog = scenario.client(client).catalog().clone();
        let renewal =
            scenario.begin(client, async move { catalog.renew_announcements(lease).await });
        let error = scenario.finish(renewal).unwrap_err();
        assert!(error.is_lease_lost(), "{error}");
    });
}

/// The rolled-back metastore gives the next segment of the log the id of a ledger of `payroll`.
#[test]
fn a_log_serves_no_record_of_another_one() {
    simulate("regressions::rollbacks::a_log_serves_no_record_of_another_one", || {
        let (mut scenario, [client]) = Scenario::start(3);
        write(&mut scenario, client, "one");
        let copies = scenario.cluster.snapshot_metastore();
        let payroll = scenario.as_admin(client, async |admin| {
            let writer = admin.log("payroll").take_over().await.unwrap();
            // The second record tells the bookies that the first one is confirmed, so that they would send it to a tail.
            for record in ["salary", "bonus"] {
                writer.append(record).await.unwrap().await.unwrap();
            }
            writer.close().await.unwrap();
            writer.epoch()
        });
        scenario.run_for(1);
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
        scenario.cluster.roll_back_metastore(copies);
        let (writer, mut tail) =
            call(&mut scenario, client, async |log| (log.take_over().await.unwrap(), log.tail(1)));
        assert_eq!(writer.epoch(), payroll);
        // This reader keeps the rolled-back segments in its cache, but has not read the ledger of the second one.
        let reader = call(&mut scenario, client, async |log| {
            let reader = log.reader();
            reader.read(0..1).next().await.unwrap().unwrap();
            reader
        });
        let next = scenario.begin(client, async move {
            loop {
                match tail.next().await.unwrap() {
                    Err(error) if error.is_retryable() => {}
                    next => break next.unwrap().bytes,
                }
            }
        });
        scenario.run_for(STEP_SECONDS);
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, false));
        scenario.run_for(STEP_SECONDS);
        let stopped = try_to_write(&mut scenario, client).unwrap_err();
        assert!(stopped.is_retryable(), "{stopped}");
        restore(&mut scenario);
        write(&mut scenario, client, "two");
        assert_eq!(scenario.finish(next), "two");
        let cached = scenario.begin(client, async move { reader.read(1..2).next().await });
        assert_eq!(scenario.finish(cached).unwrap().unwrap().bytes, "two");
    });
}

/// Lets a writer of a rolled-back metastore wait for a record at position 2, and restores the original history, which
/// has a record with the same position and epoch. `is_trimmed` removes the first ledger of that epoch from it.
fn assert_unknown_after_a_reissued_epoch(is_trimmed: bool) {
    let (mut scenario, [client]) = Scenario::start(3);
    write(&mut scenario, client, "one");
    let copies = scenario.cluster.snapshot_metastore();
    call(&mut scenario, client, async move |log| {
        let writer = log.take_over().await.unwrap();
        writer.append("two").await.unwrap().await.unwrap();
        log.roll().await.unwrap();
        writer.append("three").await.unwrap().await.unwrap();
        writer.close().await.unwrap();
        if is_trimmed {
            assert_eq!(log.trim_forced(2).await.unwrap(), 2);
        }
    });
    scenario.run_for(STEP_SECONDS);
    bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
    scenario.cluster.roll_back_metastore(copies);
    let writer = call(&mut scenario, client, async |log| log.take_over().await).unwrap();
    let append = scenario.begin(client, async move {
        drop(writer.append("other").await?);
        writer.append("another").await?.await
    });
    scenario.cluster.destroy_metastore();
    bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, false));
    scenario.run_for(8);
    let (cluster, found) = survey(&mut scenario).unwrap();
    scenario.cluster.restore_metastore(cluster, found.first_number, found.plan);
    let outcome = scenario.finish(append);
    assert!(matches!(outcome, Err(Error::Unknown { position: 2, .. })), "{outcome:?}");
}

#[test]
fn a_writer_does_not_take_the_record_of_another_history_for_its_own() {
    simulate(
        "regressions::rollbacks::a_writer_does_not_take_the_record_of_another_history_for_its_own",
        || assert_unknown_after_a_reissued_epoch(false),
    );
}

#[test]
fn a_writer_without_its_ledger_confirms_nothing() {
    simulate("regressions::rollbacks::a_writer_without_its_ledger_confirms_nothing", || {
        assert_unknown_after_a_reissued_epoch(true);
    });
}

/// The rollback undoes the writer's last roll, but not its takeover. The writer rereads the log before its next roll.
#[test]
fn a_writer_settles_nothing_by_a_log_from_before_its_last_roll() {
    let name =
        "regressions::rollbacks::a_writer_settles_nothing_by_a_log_from_before_its_last_roll";
    simulate(name, || {
        let (mut scenario, [client]) = Scenario::start(3);
        let writer = call(&mut scenario, client, async |log| {
            let log = log.with_options(LogOptions::default().with_segment_bytes(4096));
            let writer = log.take_over().await.unwrap();
            writer.append("one").await.unwrap().await.unwrap();
            writer
        });
        let copies = scenario.cluster.snapshot_metastore();
        call(&mut scenario, client, async |log| log.roll().await.unwrap());
        scenario.run_for(STEP_SECONDS);
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
        scenario.cluster.roll_back_metastore(copies);

        let first_failure = scenario.begin(client, async move {
            let mut appends = Vec::new();
            while let Ok(append) = writer.append(vec![0; 1024]).await {
                appends.push(append);
                sleep(Duration::from_millis(1)).await;
            }
            try_join_all(appends).await.unwrap_err()
        });
        let error = scenario.finish(first_failure);
        assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    });
}

/// The log's first segment is deleted only in the other history.
#[test]
fn bookies_delete_nothing_for_a_rolled_back_metastore() {
    simulate("regressions::rollbacks::bookies_delete_nothing_for_a_rolled_back_metastore", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let copies = write_past_a_copy(&mut scenario, client);
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, true));
        scenario.cluster.roll_back_metastore(copies);
        // The watches of the bookies skip the revisions that they have already seen.
        catch_up(&mut scenario, client);
        call(&mut scenario, client, async |log| log.delete().await).unwrap();
        bookies(&scenario).into_iter().for_each(|it| scenario.cut(METASTORE, it, false));
        // A deletion first waits 30 s for the mirror, which refuses this metastore too.
        scenario.run_for(4 * STEP_SECONDS);
        assert_recoverable(&mut scenario, client);
    });
}

/// Rolls the metastore back while the three bookies that would notice are down. The two others follow it. Returns the
/// three, and the metastore's disks from before the rollback.
fn follow_a_rollback(scenario: &mut Scenario, client: usize) -> (Vec<usize>, Vec<MemoryDisk>) {
    let all = Vec::from_iter(scenario.cluster.shape.bookies());
    let (informed, others) = all.split_at(3);
    others.iter().for_each(|bookie| scenario.cluster.stop(*bookie));
    scenario.run_for(1);
    let copies = write_past_a_copy(scenario, client);
    let current = scenario.cluster.snapshot_metastore();
    informed.iter().for_each(|bookie| scenario.cluster.kill(*bookie, None));
    scenario.cluster.roll_back_metastore(copies);
    others.iter().for_each(|bookie| scenario.cluster.start(*bookie));
    catch_up(scenario, client);
    (informed.to_vec(), current)
}

#[test]
fn bookies_that_restart_tell_the_history_from_their_mirrors() {
    simulate(
        "regressions::rollbacks::bookies_that_restart_tell_the_history_from_their_mirrors",
        || {
            let (mut scenario, [client]) = Scenario::start(5);
            let (informed, current) = follow_a_rollback(&mut scenario, client);
            informed.iter().for_each(|bookie| scenario.cluster.start(*bookie));
            scenario.run_for(STEP_SECONDS);
            let created = scenario.as_admin(client, async |admin| {
                admin.log("payroll").take_over().await?.append("a record").await?.await
            });
            created.unwrap_err();
            // The followers refuse the original member in turn.
            scenario.cluster.roll_back_metastore(current);
            scenario.run_for(STEP_SECONDS);
            assert_recoverable(&mut scenario, client);
        },
    );
}

/// The metastore is lost before the bookies with the original history return.
#[test]
fn a_restore_asks_before_it_drops_one_of_two_histories() {
    simulate("regressions::rollbacks::a_restore_asks_before_it_drops_one_of_two_histories", || {
        let (mut scenario, [client]) = Scenario::start(5);
        let (informed, _) = follow_a_rollback(&mut scenario, client);
        scenario.run_for(1);
        scenario.cluster.destroy_metastore();
        informed.iter().for_each(|bookie| scenario.cluster.start(*bookie));
        scenario.run_for(STEP_SECONDS);
        let report = survey(&mut scenario).unwrap().1.plan.report();
        assert!(report.is_contested && report.foreign_bookies.len() == 2, "{report:?}");
    });
}

/// Only the backup is left of the original history, because its bookies are down.
#[test]
fn a_restore_asks_before_it_drops_the_history_of_a_backup() {
    simulate(
        "regressions::rollbacks::a_restore_asks_before_it_drops_the_history_of_a_backup",
        || {
            let (mut scenario, [client]) = Scenario::start(6);
            let (old, new) = (1..4, 4..7);
            new.clone().for_each(|bookie| scenario.cluster.stop(bookie));
            scenario.run_for(1);
            write(&mut scenario, client, "one");
            old.clone().for_each(|bookie| scenario.cluster.stop(bookie));
            scenario.run_for(1);
            let copies = scenario.cluster.snapshot_metastore();
            new.clone().for_each(|bookie| scenario.cluster.start(bookie));
            scenario.run_for(2);
            write(&mut scenario, client, "two");
            let config = scenario.cluster.configs(client).admin;
            let backup = scenario.finish(scenario.begin(client, async move {
                back_up(&connect(&config, config.metastore.clone())).await.unwrap()
            }));
            new.for_each(|bookie| scenario.cluster.kill(bookie, None));
            scenario.cluster.roll_back_metastore(copies);
            old.for_each(|bookie| scenario.cluster.start(bookie));
            scenario.run_for(STEP_SECONDS);
            scenario.cluster.destroy_metastore();
            let request = Request { backup, is_dry_run: true, ..Request::default() };
            let found = survey_with(&mut scenario, request).unwrap().1;
            let report = found.plan.report();
            assert!(found.has_foreign_source && report.risks_loss(), "{report:?}");
        },
    );
}

/// The newest bookie is in the mirror of `informed` alone, which is neither the newest nor that of a refusing bookie.
#[test]
fn a_restore_asks_the_bookies_of_the_mirror_that_it_takes() {
    simulate(
        "regressions::rollbacks::a_restore_asks_the_bookies_of_the_mirror_that_it_takes",
        || {
            let (mut scenario, [client]) = Scenario::start(4);
            let all = Vec::from_iter(scenario.cluster.shape.bookies());
            let [follower, refuser, informed, newest] = all[..] else { unreachable!() };
            scenario.cluster.stop(follower);
            let copies = write_past_a_copy(&mut scenario, client);
            scenario.cluster.kill(refuser, None);
            scenario.cluster.destroy(newest);
            scenario.cluster.unmask(newest);
            scenario.cluster.start(newest);
            scenario.run_for(STEP_SECONDS);
            scenario.cluster.kill(informed, None);
            scenario.run_for(STEP_SECONDS);
            scenario.cluster.kill(newest, None);
            scenario.cluster.roll_back_metastore(copies);
            scenario.cluster.start(follower);
            catch_up(&mut scenario, client);
            scenario.cluster.start(refuser);
            scenario.run_for(STEP_SECONDS);
            scenario.cluster.destroy_metastore();
            [informed, newest].into_iter().for_each(|bookie| scenario.cluster.start(bookie));
            scenario.run_for(STEP_SECONDS);
            let bookies = vec![scenario.cluster.address(follower)];
            let request = Request { bookies, is_dry_run: true, ..Request::default() };
            let mirror = survey_with(&mut scenario, request).unwrap().1.mirror;
            assert_eq!(mirror, Some(scenario.cluster.address(newest)));
        },
    );
}

/// Crashes all bookies, and starts the one that has missed a ledger's entry and one whose replica is corrupt. They
/// would be enough for a recovery. Returns the ledger and the third bookie.
fn corrupt_last_batch(scenario: &mut Scenario, writer: usize) -> (LedgerId, usize) {
    let (ledger, [corrupt, intact, lagging]) = scenario.create(writer, Replication::DEFAULT);
    scenario.cluster.kill(lagging, None);
    // The first entries of a ledger share their batch with the record of its writer.
    scenario.append(ledger, 1).unwrap();
    scenario.cluster.kill(writer, None);
    scenario.run_for(3);
    [corrupt, intact].into_iter().for_each(|bookie| scenario.cluster.kill(bookie, None));
    scenario.damage(corrupt, ledger, EntryId::FIRST);
    [corrupt, lagging].into_iter().for_each(|bookie| scenario.cluster.start(bookie));
    (ledger, intact)
}

#[test]
fn a_restore_does_not_trust_a_journal_that_ends_before_its_mark() {
    simulate(
        "regressions::rollbacks::a_restore_does_not_trust_a_journal_that_ends_before_its_mark",
        || {
            let (mut scenario, [writer]) = Scenario::start(3);
            corrupt_last_batch(&mut scenario, writer);
            scenario.cluster.destroy_metastore();
            scenario.run_for(STEP_SECONDS);
            assert!(survey(&mut scenario).unwrap().1.plan.report().risks_loss());
        },
    );
}

#[test]
fn a_corrupt_last_batch_does_not_read_as_never_stored() {
    simulate("regressions::rollbacks::a_corrupt_last_batch_does_not_read_as_never_stored", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let (ledger, intact) = corrupt_last_batch(&mut scenario, old);
        let recovery = scenario.begin_recovery(new, ledger);
        scenario.run_for(STEP_SECONDS);
        scenario.cluster.start(intact);
        assert_eq!(scenario.finish(recovery), 1);
    });
}
