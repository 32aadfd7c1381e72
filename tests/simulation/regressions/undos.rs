//! Restores of the metastore from a backup alone, and the recoveries that undo them.

use std::time::SystemTime;

use futures::TryStreamExt;
use inkfast::ledger::{BookieId, LedgerId, LedgerMetadata};
use inkfast::{Error, LogOptions, Replication};
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::metastore_recovery::{Recovery, Request};
use inkfast_control::planner::Planner;
use inkfast_disk::Disk;
use inkfast_metastore_server::first_number;
use uuid::Uuid;

use super::placement;
use super::restores::{
    LOG, STEP_SECONDS, call, decide, leap_beyond, lose_metastore_and_survey, read, restore,
    survey_with,
};
use crate::operator::restore::back_up;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

#[test]
fn a_backup_is_restored_alone_only_if_no_bookie_responds_and_the_loss_is_accepted() {
    let test = "regressions::undos::a_backup_is_restored_alone_only_if_no_bookie_responds_and_the_loss_is_accepted";
    simulate(test, || {
        let (mut scenario, client, _) = placement::start(&[(None, None); 1]);
        write_with(&mut scenario, client, [1, 1, 1], &["one"]);
        let backup = take_backup(&mut scenario, client);
        scenario.cluster.destroy_metastore();
        scenario.cluster.stop(1);
        scenario.cluster.mask(1);
        scenario.run_for(STEP_SECONDS);

        let request = Request { backup, ..Request::default() };
        let refusal = decide(&mut scenario, request.clone()).err().unwrap().to_string();
        assert!(refusal.contains("no bookie responds"), "{refusal}");
        let accepted = Request { accepts_loss: true, ..request };
        let (_, recovery) = decide(&mut scenario, accepted.clone()).unwrap();
        assert!(matches!(recovery, Recovery::BackupAlone { .. }));
        let bookies = vec![scenario.cluster.address(1)];
        let without_backup = Request { bookies, accepts_loss: true, ..Request::default() };
        assert!(decide(&mut scenario, without_backup).is_err());

        scenario.cluster.unmask(1);
        scenario.run_for(STEP_SECONDS);
        let (_, recovery) = decide(&mut scenario, accepted).unwrap();
        assert!(matches!(recovery, Recovery::WithBookies(_)));
    });
}

/// Two bookies swap their places and get new disks after a restore from a backup alone, so that
/// each still has entries of the ledger.
#[test]
fn a_ledger_that_is_newer_than_the_backup_is_not_denied() {
    simulate("regressions::undos::a_ledger_that_is_newer_than_the_backup_is_not_denied", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let backup = take_backup(&mut scenario, client);
        let ledger = scenario.create_ledger(client, Replication::DEFAULT);
        scenario.append(ledger, 1).unwrap();
        write_with(&mut scenario, client, [3, 3, 2], &["one"]);
        scenario.run_for(1);
        let open = |scenario: &mut Scenario, ledger| {
            scenario.as_admin(client, async move |admin| admin.open_ledger(ledger).await.map(drop))
        };

        restore_backup(&mut scenario, &backup);
        let error = open(&mut scenario, ledger).unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("metastore recover"), "{error}");
        // An id that is newer than the restore is certain not to exist.
        assert!(matches!(open(&mut scenario, LedgerId::MAX), Err(Error::LedgerNotFound(_))));
        // A log is not denied either, and not created anew.
        let errors = call(&mut scenario, client, async |log| {
            [log.first().await.unwrap_err(), log.take_over().await.unwrap_err()]
        });
        assert!(errors.iter().all(Error::is_retryable), "{errors:?}");

        restore(&mut scenario);
        open(&mut scenario, ledger).unwrap();
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one"]);
    });
}

#[test]
fn an_undo_finds_the_replicas_of_a_striped_ledger() {
    simulate("regressions::undos::an_undo_finds_the_replicas_of_a_striped_ledger", || {
        let records = &["one", "two", "three", "four"];
        let (mut scenario, client, ids) = placement::start(&[(None, None); 3]);
        let segment = write_with(&mut scenario, client, [2, 1, 1], records);
        let backup = take_backup(&mut scenario, client);
        // The mirrors become newer than the backup.
        scenario.as_admin(client, async |admin| {
            admin.catalog().set_repair_settings(&RepairSettings::default()).await.unwrap();
        });
        scenario.run_for(1);
        restore_backup(&mut scenario, &backup);
        let [one, other] = segment.fragments[0].ensemble[..] else { unreachable!() };
        let spare = ids.values().copied().find(|it| ![one, other].contains(it)).unwrap();
        for step in [(one, spare), (other, one), (spare, other)] {
            scenario.as_admin(client, async move |admin| {
                Planner::new(&admin).transfer(segment.ledger, &[step].into()).await.unwrap();
            });
            // A source keeps a replica from before a restore. The spare keeps its disk, and so the earlier mirror.
            for (&machine, _) in ids.iter().filter(|(_, id)| **id == step.0 && **id != spare) {
                scenario.cluster.kill(machine, None);
                scenario.cluster.empty_disks(machine);
                scenario.cluster.start(machine);
            }
            scenario.run_for(STEP_SECONDS);
        }
        scenario.cluster.destroy_metastore();
        scenario.run_for(STEP_SECONDS);
        let bookies =
            scenario.cluster.shape.bookies().map(|it| scenario.cluster.address(it)).collect();
        let request = Request { bookies, accepts_loss: true, ..Request::default() };
        let (cluster, found) = survey_with(&mut scenario, request).unwrap();
        assert!(found.plan.report().gaps.contains(LOG));
        scenario.cluster.restore_metastore(cluster, found.first_number, found.plan);
        scenario.run_for(STEP_SECONDS);
        let found =
            call(&mut scenario, client, async |log| log.read(0..4).try_collect::<Vec<_>>().await);
        assert_eq!(Vec::from_iter(found.unwrap().into_iter().map(|it| it.bytes)), *records);
    });
}

/// The lost cluster was recovered a moment ago, so the epochs leap as far as they ever do. The backup does not know that.
#[test]
fn a_restore_and_its_undo_pass_a_leap_of_epochs() {
    simulate("regressions::undos::a_restore_and_its_undo_pass_a_leap_of_epochs", || {
        let (mut scenario, client, _) = placement::start(&[(None, None); 1]);
        write_with(&mut scenario, client, [1, 1, 1], &["one"]);
        let backup = take_backup(&mut scenario, client);
        leap_beyond(&mut scenario, client, first_number(SystemTime::now()).unwrap());
        let segment = write_with(&mut scenario, client, [1, 1, 1], &["two"]);
        scenario.run_for(1);

        restore_backup(&mut scenario, &backup);
        let fenced_below = scenario.as_admin(client, async |admin| {
            admin.catalog().first_ledger_since_restore().await.unwrap().unwrap()
        });
        assert!(segment.ledger < fenced_below, "{} could be issued again", segment.ledger);
        restore(&mut scenario);
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
    });
}

#[test]
fn a_running_bookie_that_the_backup_lacks_is_listed() {
    simulate("regressions::undos::a_running_bookie_that_the_backup_lacks_is_listed", || {
        let (mut scenario, client, ids) = placement::start(&[(None, None); 2]);
        let (mut backup, later) = (take_backup(&mut scenario, client), ids[&2]);
        backup.keys.retain(|key, _| !key.contains(&later.to_string()));
        restore_backup(&mut scenario, &backup);
        let roster = scenario.as_admin(client, async |it| it.catalog().roster().await.unwrap());
        assert!(roster.is_running(later), "{roster:?}");
    });
}

#[test]
fn an_undo_readmits_a_running_bookie() {
    simulate("regressions::undos::an_undo_readmits_a_running_bookie", || undo_a_decommission(true));
}

#[test]
fn an_undo_readmits_a_bookie_that_is_down() {
    simulate("regressions::undos::an_undo_readmits_a_bookie_that_is_down", || {
        undo_a_decommission(false)
    });
}

/// Decommissions the only bookie of a log that a restored backup lacks, and undoes the restore.
fn undo_a_decommission(is_running: bool) {
    let (mut scenario, client, ids) = placement::start(&[(None, None); 2]);
    let backup = take_backup(&mut scenario, client);
    let segment = write_with(&mut scenario, client, [1, 1, 1], &["one"]);
    let [holder] = scenario.ensemble(client, segment.ledger);
    scenario.run_for(1);
    restore_backup(&mut scenario, &backup);
    scenario.cluster.stop(holder);
    scenario.cluster.mask(holder);
    scenario.run_for(STEP_SECONDS);
    let bookie = ids[&holder];
    scenario.as_admin(client, async move |admin| {
        admin.catalog().remove_bookie(bookie).await.unwrap();
    });
    scenario.run_for(1);
    scenario.cluster.destroy_metastore();
    if is_running {
        scenario.cluster.unmask(holder);
    }
    scenario.run_for(STEP_SECONDS);
    let bookies = vec![scenario.cluster.address(3 - holder)];
    let request = Request { bookies, accepts_loss: !is_running, ..Request::default() };
    let (cluster, found) = survey_with(&mut scenario, request).unwrap();
    assert_eq!(found.plan.report().risks_loss(), !is_running);
    scenario.cluster.restore_metastore(cluster, found.first_number, found.plan);
    if !is_running {
        scenario.cluster.unmask(holder);
    }
    scenario.run_for(STEP_SECONDS);
    let first = call(&mut scenario, client, async |log| log.read(0..1).try_next().await);
    assert_eq!(first.unwrap().unwrap().bytes, "one");
}

#[test]
fn an_undo_misses_a_bookie_that_the_mirror_lacks() {
    simulate("regressions::undos::an_undo_misses_a_bookie_that_the_mirror_lacks", || {
        undo_with_an_old_mirror(Later::Joins)
    });
}

#[test]
fn an_undo_readmits_a_bookie_that_the_mirror_lacks() {
    simulate("regressions::undos::an_undo_readmits_a_bookie_that_the_mirror_lacks", || {
        undo_with_an_old_mirror(Later::JoinsAndIsDecommissioned)
    });
}

#[test]
fn an_undo_readmits_a_bookie_that_no_mirror_knows() {
    simulate("regressions::undos::an_undo_readmits_a_bookie_that_no_mirror_knows", || {
        undo_with_an_old_mirror(Later::WritesNoMirrorAndIsDecommissioned)
    });
}

#[test]
fn an_undo_misses_a_bookie_that_is_idle_in_the_mirror() {
    simulate("regressions::undos::an_undo_misses_a_bookie_that_is_idle_in_the_mirror", || {
        undo_with_an_old_mirror(Later::Restarts)
    });
}

#[test]
fn bookies_that_have_left_do_not_count_once_all_logs_are_taken_over() {
    let name =
        "regressions::undos::bookies_that_have_left_do_not_count_once_all_logs_are_taken_over";
    simulate(name, || {
        let (mut scenario, client, _) = placement::start(&[(None, None); 1]);
        write_with(&mut scenario, client, [1, 1, 1], &["zero"]);
        let backup = take_backup(&mut scenario, client);
        write_with(&mut scenario, client, [1, 1, 1], &["one"]);
        scenario.run_for(1);
        restore_backup(&mut scenario, &backup);
        write_with(&mut scenario, client, [1, 1, 1], &["two"]);
        scenario.as_admin(client, async move |admin| {
            admin.catalog().remove_bookie(BookieId(Uuid::new_v4())).await.unwrap();
        });
        scenario.run_for(1);
        restore(&mut scenario);
        let last = call(&mut scenario, client, async |log| log.last().await);
        assert_eq!(last.unwrap().unwrap().bytes, "two");
    });
}

/// What a bookie does after the last mirror of another one.
#[derive(Clone, Copy, PartialEq)]
enum Later {
    Restarts,
    Joins,
    JoinsAndIsDecommissioned,
    WritesNoMirrorAndIsDecommissioned,
}

/// One bookie stops before the other starts. The later one meets the restored metastore, and is down during the undo.
fn undo_with_an_old_mirror(case: Later) {
    let (mut scenario, client, _) = placement::start(&[(None, None); 2]);
    let [first, later] = [1, 2];
    let id_of_later = |scenario: &mut Scenario| {
        let address = scenario.cluster.address(later);
        let backup = take_backup(scenario, client);
        backup.addresses().find(|(_, at)| at.contains(&address)).unwrap().0
    };
    let remove_later = |scenario: &mut Scenario, is_decommissioned: bool| {
        let id = id_of_later(scenario);
        scenario.cluster.stop(later);
        scenario.cluster.mask(later);
        scenario.run_for(STEP_SECONDS);
        if is_decommissioned {
            scenario
                .as_admin(client, async move |it| it.catalog().remove_bookie(id).await.unwrap());
        }
        scenario.run_for(1);
    };
    remove_later(&mut scenario, case != Later::Restarts);
    let backup = take_backup(&mut scenario, client);
    write_with(&mut scenario, client, [1, 1, 1], &["one"]);
    scenario.run_for(1);
    scenario.cluster.kill(first, None);
    if case != Later::Restarts {
        scenario.cluster.empty_disks(later);
    }
    scenario.cluster.unmask(later);
    scenario.run_for(STEP_SECONDS);
    write_with(&mut scenario, client, [1, 1, 1], &["two"]);
    scenario.run_for(1);
    scenario.cluster.destroy_metastore();
    if case == Later::WritesNoMirrorAndIsDecommissioned {
        scenario.cluster.kill(later, None);
        for dir in scenario.cluster.shape.dirs(later) {
            let _ = scenario.cluster.disk(later, dir).remove(".mirror");
        }
        scenario.cluster.start(later);
    }
    scenario.cluster.start(first);
    restore_backup(&mut scenario, &backup);
    remove_later(&mut scenario, !matches!(case, Later::Restarts | Later::Joins));
    scenario.cluster.destroy_metastore();
    scenario.run_for(STEP_SECONDS);
    let [found, again] = [(); 2].map(|()| {
        let bookies = vec![scenario.cluster.address(first)];
        survey_with(&mut scenario, Request { bookies, ..Request::default() }).unwrap().1
    });
    assert_eq!(found.plan.report().uncertain_logs, [LOG]);
    assert_eq!(found.first_number, again.first_number, "the refused undo has fenced the bookie");
    scenario.cluster.unmask(later);
    scenario.run_for(STEP_SECONDS);
    if !matches!(case, Later::Restarts | Later::Joins) {
        return undo_with_a_gap(scenario, client);
    }
    restore(&mut scenario);
    assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
}

/// The bookies are not those of the mirror. So their records return, but the log's end stays uncertain.
fn undo_with_a_gap(mut scenario: Scenario, client: usize) {
    let bookies = [1, 2].map(|it| scenario.cluster.address(it)).into();
    let request = Request { bookies, ..Request::default() };
    let (cluster, found) = survey_with(&mut scenario, request).unwrap();
    assert!(found.plan.report().gaps.contains(LOG));
    scenario.cluster.restore_metastore(cluster, found.first_number, found.plan);
    scenario.run_for(STEP_SECONDS);
    let second = call(&mut scenario, client, async |log| log.read(1..2).try_next().await);
    assert_eq!(second.unwrap().unwrap().bytes, "two");
}

/// Writes a segment with this ensemble, write quorum and ack quorum, and returns it.
fn write_with(
    scenario: &mut Scenario,
    client: usize,
    [ensemble, write, ack]: [usize; 3],
    records: &'static [&'static str],
) -> LedgerMetadata {
    call(scenario, client, async move |log| {
        let replication = Replication::new(ensemble, write, ack).unwrap();
        let log = log.with_options(LogOptions::default().with_replication(replication));
        let writer = log.take_over().await.unwrap();
        for record in records {
            writer.append(*record).await.unwrap().await.unwrap();
        }
        writer.close().await.unwrap();
        log.segments().await.unwrap().pop().unwrap().metadata.unwrap()
    })
}

fn take_backup(scenario: &mut Scenario, client: usize) -> Snapshot {
    let config = scenario.cluster.configs(client).admin;
    scenario.finish(scenario.begin(client, async move {
        back_up(&connect(&config, config.metastore.clone())).await.unwrap()
    }))
}

/// Destroys the metastore, and restores a backup alone.
fn restore_backup(scenario: &mut Scenario, backup: &Snapshot) {
    let (cluster, first, _) = lose_metastore_and_survey(scenario);
    scenario.cluster.restore_backup(cluster, first, backup);
    scenario.run_for(STEP_SECONDS);
}
