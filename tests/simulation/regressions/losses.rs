//! Entries that are lost, and entries that only seem to be.

use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use inkfast::ledger::{EntryId, LedgerId};
use inkfast::{Client, CursorVersion, Error, LogOptions, Replication};
use inkfast_catalog::cursors::archive_cursor;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::health::{Daemons, Health, StopCheck};
use inkfast_disk::Disk;
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::lost::Collector;

use super::placement::start;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::workloads::metastore::connect;

/// Writes a closed segment with ten records. Returns its ledger.
async fn write(client: &Client, log: &str, [ensemble, write, ack]: [usize; 3]) -> LedgerId {
    let options =
        LogOptions::default().with_replication(Replication::new(ensemble, write, ack).unwrap());
    let writer = client.log(log).with_options(options).take_over().await.unwrap();
    for _ in 0..10 {
        writer.append("a record").await.unwrap().await.unwrap();
    }
    writer.close().await.unwrap();
    client.catalog().log(log).await.unwrap().unwrap().value.last().ledger
}

fn replace_disk(scenario: &mut Scenario, bookie: usize) {
    scenario.cluster.stop(bookie);
    scenario.run_for(1);
    scenario.cluster.empty_disks(bookie);
    scenario.cluster.start(bookie);
    scenario.run_for(10);
}

/// Runs a task with an admin's client and the metastore.
fn inspect<T: Send + 'static, F: Future<Output = T> + Send>(
    scenario: &mut Scenario,
    machine: usize,
    task: impl FnOnce(Client, RemoteMetastore) -> F + Send + 'static,
) -> T {
    let config = scenario.cluster.configs(machine).admin;
    scenario
        .as_admin(machine, move |client| task(client, connect(&config, config.metastore.clone())))
}

#[test]
fn an_outage_takes_no_entry_from_a_force_closed_ledger() {
    simulate("regressions::losses::an_outage_takes_no_entry_from_a_force_closed_ledger", || {
        let (mut scenario, machine, _) = start(&[(None, None); 2]);
        let (ledger, [source]) = scenario.create(machine, Replication::new(1, 1, 1).unwrap());
        scenario.append(ledger, 40).unwrap();
        scenario.cluster.kill(source, None);
        scenario.cluster.stop(source);
        scenario.as_admin(machine, async move |admin| {
            drop(admin.recover_ledger(ledger).await.unwrap_err())
        });
        scenario.cluster.start(source);
        scenario.run_for(10);
        scenario.as_admin(machine, async move |admin| {
            let remains = admin.examine_remains(ledger).await.unwrap();
            admin.force_end(&remains, "a test".to_owned()).await.unwrap();
            let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: None };
            admin.catalog().set_repair_settings(&settings).await.unwrap();
        });
        scenario.cluster.stop(source);
        scenario.run_for(60);
        let remains = scenario
            .as_admin(machine, async move |admin| admin.examine_losses(ledger).await.unwrap());
        assert!(remains.lost.is_empty() && remains.awaited.len() == 1, "{remains:?}");
        scenario.cluster.start(source);
        scenario.run_for(20);
        let read = async move |admin: Client| {
            admin.open_ledger(ledger).await?.read(..EntryId::new(40)).try_collect::<Vec<_>>().await
        };
        assert_eq!(scenario.as_admin(machine, read).unwrap().len(), 40);
    });
}

#[test]
fn marked_replicas_count_once_their_bookies_show_them_complete() {
    let name = "regressions::losses::marked_replicas_count_once_their_bookies_show_them_complete";
    simulate(name, || {
        let (mut scenario, machine, _) = start(&[(None, None); 3]);
        let ledger =
            scenario.as_admin(machine, async |admin| write(&admin, "orders", [3, 3, 2]).await);
        scenario.run_for(10);
        inspect(&mut scenario, machine, async move |admin, store| {
            // A takeover sets the same marks. These stay, because the bookies see no change of the ledger.
            for bookie in admin.ledger_metadata(ledger).await.unwrap().bookies() {
                admin.catalog().mark_replica(bookie, ledger).await.unwrap();
            }
            let health = Health::read(&admin, &store).await.unwrap();
            assert!(health.is_healthy(), "{:?}", health.findings);
        });
    });
}

#[test]
fn a_lost_segment_is_reported_and_becomes_a_gap() {
    simulate("regressions::losses::a_lost_segment_is_reported_and_becomes_a_gap", || {
        let (mut scenario, machine, _) = start(&[(None, None); 3]);
        let ledger = scenario.as_admin(machine, async |admin| {
            write(&admin, "orders", [3, 3, 2]).await;
            let ledger = write(&admin, "orders", [1, 1, 1]).await;
            write(&admin, "orders", [3, 3, 2]).await;
            ledger
        });
        let [holder] = scenario.ensemble(machine, ledger);
        replace_disk(&mut scenario, holder);
        inspect(&mut scenario, machine, async move |admin, store| {
            let findings = Health::read(&admin, &store).await.unwrap().findings;
            let [finding] = &findings[..] else { panic!("{findings:?}") };
            assert!(finding.text.starts_with("positions 10 to 19 of log orders"), "{finding:?}");
            assert!(
                finding.text.contains(&format!("`inkfast ledger recover {ledger} --accept-loss`"))
            );
            admin.accept_losses(&admin.examine_losses(ledger).await.unwrap()).await.unwrap();
            let log = admin.log("orders");
            for mut records in [log.read(12..), log.tail(12)] {
                let lost = records.next().await.unwrap();
                assert!(matches!(lost, Err(Error::Lost { from: 12, to: 20, .. })), "{lost:?}");
            }
            assert_eq!(log.read(20..).try_collect::<Vec<_>>().await.unwrap().len(), 10);
            let lost = admin.open_ledger(ledger).await.unwrap().tail(EntryId::FIRST).next().await;
            assert!(matches!(lost, Some(Err(Error::EntriesLost { .. }))), "{lost:?}");
            let created = admin.ledger_metadata(ledger).await.unwrap().created_at_ms;
            let time = SystemTime::UNIX_EPOCH + Duration::from_millis(created + 1);
            assert_eq!(log.position_at(time).await.unwrap(), 10);
        });
        scenario.run_for(5);
        let health = inspect(&mut scenario, machine, async |admin, store| {
            Health::read(&admin, &store).await
        });
        assert_eq!(health.unwrap().findings, []);
    });
}

#[test]
fn an_open_segment_that_has_lost_its_end_blocks_its_log() {
    simulate("regressions::losses::an_open_segment_that_has_lost_its_end_blocks_its_log", || {
        let (mut scenario, [writer, machine]) = Scenario::start(3);
        let client = scenario.client(writer);
        let _writing = scenario.begin(writer, async move {
            let writer = client.log("orders").take_over().await.unwrap();
            writer.append("a record").await.unwrap().await.unwrap();
            std::future::pending::<()>().await;
        });
        scenario.run_for(3);
        scenario.cluster.kill(writer, None);
        for bookie in scenario.cluster.shape.bookies().skip(1) {
            scenario.cluster.kill(bookie, None);
            scenario.cluster.empty_disks(bookie);
            scenario.cluster.start(bookie);
        }
        scenario.run_for(20);

        inspect(&mut scenario, machine, async |admin, store| {
            assert!(admin.log("orders").take_over().await.is_err());
            let Health { blocked_logs, findings, .. } = Health::read(&admin, &store).await.unwrap();
            let says = |text| findings.iter().any(|finding| finding.text.contains(text));
            assert!(blocked_logs.contains_key("orders"), "{findings:?}");
            assert!(says("waiting does not help") && !says("caught up"), "{findings:?}");

            let ledger = admin.catalog().log("orders").await.unwrap().unwrap().value.last().ledger;
            let remains = admin.examine_remains(ledger).await.unwrap();
            admin.force_end(&remains, "a test".to_owned()).await.unwrap();
            let health = Health::read(&admin, &store).await.unwrap();
            assert!(health.blocked_logs.is_empty(), "{:?}", health.findings);
            admin.log("orders").take_over().await.unwrap().close().await.unwrap();
        });
    });
}

#[test]
fn one_lost_ledger_keeps_no_other_in_limbo() {
    simulate("regressions::losses::one_lost_ledger_keeps_no_other_in_limbo", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 3]);
        let scratch =
            scenario.as_admin(machine, async |admin| write(&admin, "scratch", [1, 1, 1]).await);
        let [holder] = scenario.ensemble(machine, scratch);
        let ledger = scenario.create_ledger(machine, Replication::DEFAULT);
        scenario.append(ledger, 10).unwrap();
        replace_disk(&mut scenario, holder);
        let other = holder % 3 + 1;
        let stopped = Daemons { bookies: [ids[&other]].into(), ..Daemons::default() };
        let objections = inspect(&mut scenario, machine, async move |admin, store| {
            let check = StopCheck::read(&admin, &store).await.unwrap();
            check.objections(&admin, &stopped).await.unwrap().reasons
        });
        assert!(objections.is_empty(), "{objections:?}");
        scenario.cluster.stop(other);
        assert_eq!(scenario.recover(machine, ledger), 10);
    });
}

#[test]
fn entries_that_a_forced_close_has_given_up_return_with_their_bookies() {
    simulate(
        "regressions::losses::entries_that_a_forced_close_has_given_up_return_with_their_bookies",
        || {
            let (mut scenario, machine, _) = start(&[(None, None); 3]);
            let (ledger, [first, second, _]) =
                scenario.create(machine, Replication::new(3, 2, 2).unwrap());
            scenario.append(ledger, 30).unwrap();
            [first, second].into_iter().for_each(|bookie| scenario.cluster.stop(bookie));
            scenario.run_for(1);
            let closed = scenario.as_admin(machine, async move |admin| {
                admin.recover_ledger(ledger).await.unwrap_err();
                let remains = admin.examine_remains(ledger).await.unwrap();
                let closed = admin.force_end(&remains, "a test".to_owned()).await.unwrap();
                let lost = closed.read(EntryId::new(1)..).try_collect::<Vec<_>>().await;
                assert!(
                    matches!(lost, Err(Error::EntriesLost { from, .. }) if from.get() == 3),
                    "{lost:?}"
                );
                closed
            });
            [first, second].into_iter().for_each(|bookie| scenario.cluster.start(bookie));
            scenario.run_for(5);
            scenario.as_admin(machine, async move |admin| {
                admin.accept_losses(&admin.examine_losses(ledger).await.unwrap()).await.unwrap();
                // This reader has the metadata from before.
                assert_eq!(
                    closed.read(..EntryId::new(30)).try_collect::<Vec<_>>().await.unwrap().len(),
                    30
                );
            });
        },
    );
}

#[test]
fn the_archiver_returns_to_records_whose_loss_is_taken_back() {
    simulate(
        "regressions::losses::the_archiver_returns_to_records_whose_loss_is_taken_back",
        || {
            let (mut scenario, machine, _) = start(&[(None, None); 3]);
            let cursor = archive_cursor(uuid::Uuid::nil());
            scenario.as_admin(machine, async move |admin| {
                write(&admin, "orders", [3, 3, 2]).await;
                let ledger = write(&admin, "orders", [3, 3, 2]).await;
                admin.log("orders").cursor(&cursor).set(20, CursorVersion::UNSET).await.unwrap();
                // The admin gives up an entry that can be read.
                let mut remains = admin.examine_losses(ledger).await.unwrap();
                let mut lost = Collector::new(&admin.ledger_metadata(ledger).await.unwrap());
                (0..10).for_each(|entry| lost.push(entry == 5));
                remains.lost = lost.finish();
                admin.accept_losses(&remains).await.unwrap();
                assert_eq!(admin.log("orders").cursors().await.unwrap()[&cursor], 20);
                admin.accept_losses(&admin.examine_losses(ledger).await.unwrap()).await.unwrap();
                assert_eq!(admin.log("orders").cursors().await.unwrap()[&cursor], 15);
            });
        },
    );
}

#[test]
fn a_forced_close_keeps_the_entries_of_a_bookie_that_cannot_store_the_fence() {
    simulate(
        "regressions::losses::a_forced_close_keeps_the_entries_of_a_bookie_that_cannot_store_the_fence",
        || {
            let (mut scenario, machine, _) = start(&[(None, None)]);
            let (ledger, [holder]) = scenario.create(machine, Replication::new(1, 1, 1).unwrap());
            scenario.append(ledger, 40).unwrap();
            scenario.run_for(5);
            let disk = scenario.cluster.disk(holder, 0);
            disk.list().unwrap().iter().for_each(|name| disk.fail_syncs(name, true));
            let remains = scenario.as_admin(machine, async move |admin| {
                admin.recover_ledger(ledger).await.unwrap_err();
                admin.examine_remains(ledger).await.unwrap()
            });
            assert_eq!(remains.missing.len(), 1, "{remains:?}");
            assert!(remains.last == Some(EntryId::new(39)) && remains.lost.is_empty());
        },
    );
}

#[test]
fn a_read_error_does_not_shorten_a_forced_close() {
    simulate("regressions::losses::a_read_error_does_not_shorten_a_forced_close", || {
        let (mut scenario, machine, _) = start(&[(None, None); 3]);
        let (ledger, [holder, others @ ..]) = scenario.create::<3>(machine, Replication::DEFAULT);
        scenario.append(ledger, 40).unwrap();
        scenario.run_for(10);
        // The holder has no entry in its cache afterwards.
        scenario.restart_bookies();
        others.into_iter().for_each(|bookie| scenario.cluster.stop(bookie));
        let disk = scenario.cluster.disk(holder, 0);
        let journal = disk.list().unwrap().into_iter().filter(|name| name.starts_with("log-"));
        journal.for_each(|name| disk.fail_reads(&name, true));
        let remains = scenario.as_admin(machine, async move |admin| {
            admin.recover_ledger(ledger).await.unwrap_err();
            admin.examine_remains(ledger).await
        });
        assert!(remains.unwrap_err().to_string().contains("cannot read them now"));
    });
}

/// The first rounds of a bookie's checks know no replica, because its listing has not yet reported one.
#[test]
fn a_limbo_outlasts_a_slow_listing() {
    simulate("regressions::losses::a_limbo_outlasts_a_slow_listing", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 3]);
        let lost = scenario.as_admin(machine, async |admin| write(&admin, "lost", [1, 1, 1]).await);
        let [holder] = scenario.ensemble(machine, lost);
        scenario.cluster.change_link(METASTORE, holder, |link| link.distance_ms = 200);
        replace_disk(&mut scenario, holder);
        scenario.run_for(30);
        scenario.as_admin(machine, async move |admin| {
            let directories = admin.catalog().directories_of(ids[&holder]).await.unwrap();
            assert!(directories.iter().any(|(.., state)| state.complete_from() > Some(lost)));
        });
    });
}
