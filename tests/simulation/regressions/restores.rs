//! Restores of the metastore: beside a running writer, and again after one has missed what a single bookie knows.

use std::time::SystemTime;

use bytes::Bytes;
use futures::TryStreamExt;
use inkfast::{BookieId, Error, LedgerMetadata, Log, LogOptions, Replication};
use inkfast_catalog::CatalogError;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::planner::Planner;
use inkfast_control::restore::{Plan, Prepared, Request, prepare};
use inkfast_metastore_server::first_number;
use inkfast_wire::Endpoint;
use uuid::Uuid;

use super::placement;
use crate::operator::restore::back_up;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

const LOG: &str = "orders";
/// Until the servers have found each other, and the bookies have updated their mirrors and collected garbage.
pub(super) const STEP_SECONDS: u64 = 20;

#[test]
fn a_deleted_log_does_not_return() {
    simulate("regressions::restores::a_deleted_log_does_not_return", || {
        let (mut scenario, client, _) = lose_a_segment();
        call(&mut scenario, client, async |log| log.delete().await).unwrap();
        scenario.run_for(STEP_SECONDS);
        restore(&mut scenario);
        let found = call(&mut scenario, client, read);
        assert!(matches!(found, Err(Error::LogNotFound(_))), "{found:?}");
    });
}

#[test]
fn a_client_cannot_adopt_a_lost_segment() {
    simulate("regressions::restores::a_client_cannot_adopt_a_lost_segment", || {
        let (mut scenario, machine, lost) = lose_a_segment();
        let client = scenario.client(machine);
        let forged = scenario.begin(machine, async move {
            client.catalog().create(&LedgerMetadata { log: None, ..lost }).await
        });
        let outcome = scenario.finish(forged);
        assert!(matches!(outcome, Err(CatalogError::PermissionDenied(_))), "{outcome:?}");
    });
}

#[test]
fn records_that_a_restore_has_brought_back_stay() {
    simulate("regressions::restores::records_that_a_restore_has_brought_back_stay", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let [informed, others @ ..] = bookies(&scenario);
        write(&mut scenario, client, "one");
        write(&mut scenario, client, "two");
        others.into_iter().for_each(|bookie| scenario.cluster.kill(bookie, None));
        call(&mut scenario, client, async |log| log.trim(1).await).unwrap();
        scenario.run_for(STEP_SECONDS);
        restore_without(&mut scenario, informed);
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
        restore(&mut scenario);
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
    });
}

#[test]
fn no_record_is_confirmed_after_the_survey() {
    simulate("regressions::restores::no_record_is_confirmed_after_the_survey", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let writer = call(&mut scenario, old, async |log| {
            let writer = log.take_over().await.unwrap();
            writer.append("one").await.unwrap().await.unwrap();
            writer
        });
        let (cluster, first, plan) = lose_metastore_and_survey(&mut scenario);
        let late = scenario.begin(old, async move { writer.append("late").await?.await });
        scenario.run_for(STEP_SECONDS);
        scenario.cluster.restore_metastore(cluster, first, plan);
        scenario.run_for(STEP_SECONDS);
        let outcome = scenario.finish(late);
        assert!(outcome.is_err(), "{outcome:?}");
        assert_eq!(call(&mut scenario, new, read).unwrap(), ["one"]);
    });
}

/// After a power loss, each bookie waits for the lease of its previous process.
#[test]
fn bookies_that_are_starting_take_part() {
    simulate("regressions::restores::bookies_that_are_starting_take_part", || {
        let (mut scenario, [client]) = Scenario::start(3);
        write(&mut scenario, client, "one");
        for bookie in scenario.cluster.shape.bookies() {
            scenario.cluster.kill(bookie, Some(0));
            scenario.cluster.start(bookie);
        }
        scenario.run_for(1);
        assert!(!scenario.cluster.shape.bookies().any(|it| scenario.cluster.is_serving(it)));
        scenario.cluster.destroy_metastore();
        scenario.run_for(STEP_SECONDS);
        restore(&mut scenario);
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one"]);
    });
}

#[test]
fn bookies_with_a_declared_rollback_are_missing() {
    simulate("regressions::restores::bookies_with_a_declared_rollback_are_missing", || {
        let (mut scenario, [client]) = Scenario::start(3);
        write(&mut scenario, client, "one");
        scenario.cluster.destroy_metastore();
        for bookie in scenario.cluster.shape.bookies().take(2) {
            scenario.cluster.kill(bookie, None);
            scenario.cluster.declare_rollback(bookie);
            scenario.cluster.start(bookie);
        }
        scenario.run_for(STEP_SECONDS);
        let (_, found) = survey(&mut scenario).unwrap();
        assert!(found.failures.is_empty(), "{:?}", found.failures);
        assert_eq!(found.plan.report().uncertain_logs, [LOG]);
    });
}

#[test]
fn a_restore_needs_no_clock() {
    simulate("regressions::restores::a_restore_needs_no_clock", || {
        let (mut scenario, [client]) = Scenario::start(3);
        write(&mut scenario, client, "one");
        let (_, abandoned, _) = lose_metastore_and_survey(&mut scenario);
        let (cluster, Prepared { first_number, plan, .. }) = survey_from(&mut scenario, 0).unwrap();
        assert!(first_number > abandoned);
        scenario.cluster.restore_metastore(cluster, first_number, plan);
        scenario.run_for(STEP_SECONDS);
        write(&mut scenario, client, "two");
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
    });
}

#[test]
fn bookies_that_have_stored_nothing_leave_no_gap() {
    simulate("regressions::restores::bookies_that_have_stored_nothing_leave_no_gap", || {
        let (mut scenario, [client]) = Scenario::start(5);
        scenario.cluster.shape.bookies().skip(3).for_each(|idle| scenario.cluster.stop(idle));
        scenario.run_for(1);
        write(&mut scenario, client, "one");
        restore(&mut scenario);
        write(&mut scenario, client, "two");
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
    });
}

/// Two bookies swap their places and get new disks after a restore from a backup alone, so that
/// each still has entries of the ledger.
#[test]
fn an_undo_finds_the_replicas_of_a_striped_ledger() {
    simulate("regressions::restores::an_undo_finds_the_replicas_of_a_striped_ledger", || {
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
        restore(&mut scenario);
        assert_eq!(call(&mut scenario, client, read).unwrap(), *records);
    });
}

#[test]
fn an_undo_readmits_a_running_bookie() {
    simulate("regressions::restores::an_undo_readmits_a_running_bookie", || {
        undo_a_decommission(true)
    });
}

#[test]
fn an_undo_readmits_a_bookie_that_is_down() {
    simulate("regressions::restores::an_undo_readmits_a_bookie_that_is_down", || {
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
    simulate("regressions::restores::an_undo_misses_a_bookie_that_the_mirror_lacks", || {
        undo_with_an_old_mirror(Later::Joins)
    });
}

#[test]
fn an_undo_readmits_a_bookie_that_the_mirror_lacks() {
    simulate("regressions::restores::an_undo_readmits_a_bookie_that_the_mirror_lacks", || {
        undo_with_an_old_mirror(Later::JoinsAndIsDecommissioned)
    });
}

#[test]
fn an_undo_misses_a_bookie_that_is_idle_in_the_mirror() {
    simulate("regressions::restores::an_undo_misses_a_bookie_that_is_idle_in_the_mirror", || {
        undo_with_an_old_mirror(Later::Restarts)
    });
}

#[test]
fn bookies_that_have_left_do_not_count_once_all_logs_are_taken_over() {
    let name =
        "regressions::restores::bookies_that_have_left_do_not_count_once_all_logs_are_taken_over";
    simulate(name, || {
        let (mut scenario, client, _) = placement::start(&[(None, None); 1]);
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
        assert_eq!(call(&mut scenario, client, read).unwrap(), ["two"]);
    });
}

/// What a bookie does after the last mirror of another one.
#[derive(Clone, Copy, PartialEq)]
enum Later {
    Restarts,
    Joins,
    JoinsAndIsDecommissioned,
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
    scenario.cluster.start(first);
    restore_backup(&mut scenario, &backup);
    remove_later(&mut scenario, case == Later::JoinsAndIsDecommissioned);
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
    restore(&mut scenario);
    assert_eq!(call(&mut scenario, client, read).unwrap(), ["one", "two"]);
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

/// Restores the metastore without the only bookie that knows the log's second segment. Returns a client, and that
/// segment.
fn lose_a_segment() -> (Scenario, usize, LedgerMetadata) {
    let (mut scenario, [old, new]) = Scenario::start(3);
    let [informed, others @ ..] = bookies(&scenario);
    write(&mut scenario, old, "one");
    others.into_iter().for_each(|bookie| scenario.cluster.kill(bookie, None));
    let (_writer, _append, lost) = call(&mut scenario, old, async |log| {
        let writer = log.take_over().await.unwrap();
        let append = writer.append("unconfirmed").await.unwrap();
        (writer, append, log.segments().await.unwrap().pop().unwrap().metadata.unwrap())
    });
    scenario.run_for(1);
    scenario.cluster.kill(old, None);
    restore_without(&mut scenario, informed);
    assert_eq!(call(&mut scenario, new, read).unwrap(), ["one"]);
    (scenario, new, lost)
}

/// Restores the metastore while this bookie is down and the others are up. Starts it afterwards.
fn restore_without(scenario: &mut Scenario, absent: usize) {
    scenario.cluster.destroy_metastore();
    for bookie in bookies(scenario) {
        scenario.cluster.start(bookie);
    }
    scenario.cluster.kill(absent, None);
    restore(scenario);
    scenario.cluster.start(absent);
    scenario.run_for(STEP_SECONDS);
}

/// Destroys the metastore, and rebuilds it from the bookies.
pub(super) fn restore(scenario: &mut Scenario) {
    let (cluster, first, plan) = lose_metastore_and_survey(scenario);
    scenario.cluster.restore_metastore(cluster, first, plan);
    scenario.run_for(STEP_SECONDS);
}

/// Returns the cluster's id, the first number of its new metastore, and the plan.
fn lose_metastore_and_survey(scenario: &mut Scenario) -> (Uuid, u64, Plan) {
    scenario.cluster.destroy_metastore();
    scenario.run_for(STEP_SECONDS);
    let (cluster, Prepared { first_number, plan, .. }) = survey(scenario).unwrap();
    assert!(!plan.report().risks_loss(), "{:?}", plan.report());
    (cluster, first_number, plan)
}

pub(super) fn survey(scenario: &mut Scenario) -> Result<(Uuid, Prepared), Error> {
    survey_from(scenario, first_number(SystemTime::now()).unwrap())
}

/// Prepares a restore from all bookies. Returns the cluster's id too.
fn survey_from(scenario: &mut Scenario, first_number: u64) -> Result<(Uuid, Prepared), Error> {
    let bookies = scenario.cluster.shape.bookies().map(|it| scenario.cluster.address(it)).collect();
    survey_with(scenario, Request { bookies, first_number, ..Request::default() })
}

pub(super) fn survey_with(
    scenario: &mut Scenario,
    request: Request,
) -> Result<(Uuid, Prepared), Error> {
    let operator = scenario.cluster.shape.operator();
    let config = scenario.cluster.configs(operator).admin;
    let surveyed = scenario.begin(operator, async move {
        let endpoint =
            Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
        let found = prepare(&endpoint, request).await?;
        Ok((endpoint.cluster().unwrap(), found))
    });
    scenario.finish(surveyed)
}

pub(super) fn bookies(scenario: &Scenario) -> [usize; 3] {
    Vec::from_iter(scenario.cluster.shape.bookies()).try_into().unwrap()
}

/// Adds a segment with one record, which all mirrors know.
pub(super) fn write(scenario: &mut Scenario, client: usize, record: &'static str) {
    call(scenario, client, async move |log| {
        let writer = log.take_over().await.unwrap();
        writer.append(record).await.unwrap().await.unwrap();
        writer.close().await.unwrap();
    });
    scenario.run_for(1);
}

pub(super) async fn read(log: Log) -> Result<Vec<Bytes>, Error> {
    log.read(0..).map_ok(|record| record.bytes).try_collect().await
}

pub(super) fn call<F: Future<Output: Send + 'static> + Send + 'static>(
    scenario: &mut Scenario,
    client: usize,
    work: impl FnOnce(Log) -> F,
) -> F::Output {
    let task = scenario.begin(client, work(scenario.client(client).log(LOG)));
    scenario.finish(task)
}
