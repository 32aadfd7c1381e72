//! `status` and `can-stop` read only some ledgers, and answer as if they had read all.

use std::time::Duration;

use inkfast::ledger::{BookieId, LedgerId, LedgerMetadata};
use inkfast::{Client, CursorVersion, LogOptions, Replication};
use inkfast_catalog::cursors::archive_cursor;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::health::{Code, Daemons, Health, StopCheck};
use inkfast_metastore::{Metastore, RemoteMetastore, Transaction};
use inkfast_protocol::WriterId;
use uuid::Uuid;

use super::placement::start;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::workloads::metastore::connect;

/// Runs a task on the operator's machine.
fn inspect<T: Send + 'static, F: Future<Output = T> + Send>(
    scenario: &mut Scenario,
    task: impl FnOnce(Client, RemoteMetastore) -> F + Send + 'static,
) -> T {
    let operator = scenario.cluster.shape.operator();
    let config = scenario.cluster.client_config(operator);
    scenario.as_admin(operator, async move |client| {
        task(client, connect(&config, config.metastore.clone())).await
    })
}

/// Returns all that the status says about ledgers and logs.
fn answers(health: &Health) -> String {
    let Health { findings, under_replicated, incomplete, open, open_ends, .. } = health;
    let Health { unavailable, misplaced, blocked_logs, archived_logs, .. } = health;
    let bookies = health.bookies.iter().map(|it| (it.id, it.ledger_count(), &it.incomplete));
    let of_ledgers = (under_replicated, incomplete, open, open_ends, unavailable, misplaced);
    format!("{:#?}", (findings, of_ledgers, blocked_logs, archived_logs, Vec::from_iter(bookies)))
}

/// Lets the cluster settle, and compares `status` and each `can-stop` with a scan. The status must have a finding with
/// `code`, or none at all.
fn compare_with_scan(scenario: &mut Scenario, code: Option<Code>) -> Health {
    scenario.run_for(20);
    let health = inspect(scenario, async |client, store| {
        let health = Health::read(&client, &store).await.unwrap();
        let (scanned, _) = Health::scan(&client, &store, &mut |_| {}).await.unwrap();
        assert_eq!(answers(&health), answers(&scanned));

        let check = StopCheck::read(&client, &store).await.unwrap();
        for bookie in check.bookies.iter() {
            let stopped = Daemons { bookies: [bookie.id].into(), ..Daemons::default() };
            let objections = check.objections(&client, &stopped).await.unwrap();
            assert_eq!(objections, check.objections_by_scan(&client, &stopped).await.unwrap());
        }
        health
    });
    let findings = &health.findings;
    match code {
        Some(code) => assert!(findings.iter().any(|it| it.code == code), "{code:?}: {findings:?}"),
        None => assert_eq!(findings, &[]),
    }
    health
}

/// Keeps the bookies from repairing what a test has broken.
fn delay_repairs(scenario: &mut Scenario) {
    inspect(scenario, async |client, _| {
        let settings = RepairSettings { delay_ms: Some(86_400_000), bytes_per_second: None };
        client.catalog().set_repair_settings(&settings).await.unwrap();
    });
}

fn add_closed_ledger(scenario: &mut Scenario, writer: usize, replication: Replication) -> LedgerId {
    let ledger = scenario.create_ledger(writer, replication);
    scenario.append(ledger, 3).unwrap();
    scenario.recover(writer, ledger);
    ledger
}

#[test]
fn the_status_of_a_healthy_cluster_reads_no_settled_ledger() {
    simulate(
        "regressions::health::the_status_of_a_healthy_cluster_reads_no_settled_ledger",
        || {
            let (mut scenario, writer, _) = start(&[(None, None); 4]);
            let closed =
                [(); 8].map(|()| add_closed_ledger(&mut scenario, writer, Replication::DEFAULT));
            let open = scenario.create_ledger(writer, Replication::DEFAULT);
            scenario.append(open, 3).unwrap();
            scenario.delete(writer, closed[0]);
            assert_eq!(compare_with_scan(&mut scenario, None).ledgers_read, 1);

            // The bookies now know the ledgers from their listings, instead of their watches.
            scenario.restart_bookies();
            assert_eq!(compare_with_scan(&mut scenario, None).ledgers_read, 1);

            // The first two of the six segments are archived.
            scenario.as_admin(writer, async |client| {
                let log =
                    client.log("orders").with_options(LogOptions::default().with_segment_bytes(1));
                let writer = log.take_over().await.unwrap();
                for _ in 0..6 {
                    writer.append("a segment of its own").await.unwrap().await.unwrap();
                }
                writer.close().await.unwrap();
                log.cursor(&archive_cursor(Uuid::nil()))
                    .set(2, CursorVersion::UNSET)
                    .await
                    .unwrap();
            });
            let health = compare_with_scan(&mut scenario, None);
            assert_eq!(health.archived_logs[0].unarchived_records, Some(4));
        },
    );
}

#[test]
fn the_status_finds_the_damage_to_closed_ledgers() {
    simulate("regressions::health::the_status_finds_the_damage_to_closed_ledgers", || {
        let (mut scenario, writer, _) = start(&[(None, None); 4]);
        delay_repairs(&mut scenario);
        for _ in 0..6 {
            add_closed_ledger(&mut scenario, writer, Replication::new(3, 2, 2).unwrap());
        }

        let (ledger, [late, _, _]) = scenario.create(writer, Replication::DEFAULT);
        let others = Vec::from_iter(scenario.cluster.shape.bookies().filter(|it| *it != late));
        scenario.append(ledger, 5).unwrap();
        let cut_off = |scenario: &Scenario, is_cut| {
            for other in others.iter().chain([&writer]) {
                scenario.cut(late, *other, is_cut);
            }
        };
        cut_off(&scenario, true);
        scenario.append(ledger, 5).unwrap();
        scenario.recover(writer, ledger);
        compare_with_scan(&mut scenario, Some(Code::ReplicasIncomplete));
        scenario.restart_bookies();
        compare_with_scan(&mut scenario, Some(Code::ReplicasIncomplete));
        cut_off(&scenario, false);
        scenario.run_for(60);
        compare_with_scan(&mut scenario, None);

        let single = add_closed_ledger(&mut scenario, writer, Replication::new(1, 1, 1).unwrap());
        let [holder] = scenario.ensemble(writer, single);
        scenario.cluster.stop(holder);
        compare_with_scan(&mut scenario, Some(Code::LedgerUnreadable));
        scenario.cluster.empty_disks(holder);
        scenario.cluster.start(holder);
        compare_with_scan(&mut scenario, Some(Code::EntriesLost));
        scenario.cut(scenario.cluster.shape.operator(), late, true);
        compare_with_scan(&mut scenario, Some(Code::BookieUnresponsive));
    });
}

#[test]
fn a_new_rack_makes_settled_ledgers_misplaced() {
    simulate("regressions::health::a_new_rack_makes_settled_ledgers_misplaced", || {
        let (mut scenario, writer, _) = start(&[(Some("a"), None); 4]);
        let spare = scenario.cluster.shape.bookies().start;
        scenario.cluster.stop(spare);
        scenario.run_for(1);
        for _ in 0..3 {
            add_closed_ledger(&mut scenario, writer, Replication::DEFAULT);
        }
        assert_eq!(compare_with_scan(&mut scenario, Some(Code::IdleBookieDown)).ledgers_read, 0);

        // The replicas cannot move.
        for other in scenario.cluster.shape.bookies().skip(1) {
            scenario.cut(spare, other, true);
        }
        scenario.cluster.label(spare, Some("b"), None);
        scenario.cluster.start(spare);
        let health = compare_with_scan(&mut scenario, Some(Code::PlacementImprovable));
        assert_eq!(health.misplaced.len(), 3);

        for other in scenario.cluster.shape.bookies().skip(1) {
            scenario.cut(spare, other, false);
        }
        scenario.run_for(120);
        assert_eq!(compare_with_scan(&mut scenario, None).ledgers_read, 0);
    });
}

#[test]
fn the_status_has_a_ledger_that_its_bookie_has_not_heard_of_yet() {
    let test = "regressions::health::the_status_has_a_ledger_that_its_bookie_has_not_heard_of_yet";
    simulate(test, || {
        let (mut scenario, writer, ids) = start(&[(None, None); 3]);
        add_closed_ledger(&mut scenario, writer, Replication::DEFAULT);
        for bookie in ids.keys() {
            scenario.cluster.change_link(METASTORE, *bookie, |link| link.distance_ms = 100);
        }
        scenario.run_for(5);
        let ensemble: Vec<BookieId> = ids.into_values().collect();
        let config = scenario.cluster.configs(writer).admin;
        scenario.as_admin(writer, async move |client| {
            let store = connect(&config, config.metastore.clone());
            let create_and_check = async || {
                let id = client.catalog().next_ledger_id().await.unwrap();
                let writer = WriterId(Uuid::new_v4());
                let ledger =
                    LedgerMetadata::new(id, writer, Replication::DEFAULT, ensemble.clone());
                client.catalog().create(&ledger).await.unwrap().unwrap();
                let health = Health::read(&client, &store).await.unwrap();
                (health.open.count(), health.ledgers_read)
            };
            assert_eq!(create_and_check().await, (1, 1));

            // A watch takes a round trip for each of these changes, so the bookies fall seconds behind.
            for _ in 0..100 {
                store.commit(Transaction::new().put("other", vec![0; 60_000])).await.unwrap();
            }
            let (open_count, _) = create_and_check().await;
            assert_eq!(open_count, 2);
        });
    });
}

#[test]
fn a_bookie_that_fails_during_the_status_has_all_its_ledgers_read() {
    let test =
        "regressions::health::a_bookie_that_fails_during_the_status_has_all_its_ledgers_read";
    simulate(test, || {
        let (mut scenario, machine, ids) = start(&[(None, None); 3]);
        add_closed_ledger(&mut scenario, machine, Replication::DEFAULT);
        let (&bookie, &id) = ids.first_key_value().unwrap();
        scenario.cluster.change_link(machine, bookie, |link| link.distance_ms = 40);
        let config = scenario.cluster.client_config(machine);

        let mut failures_after_the_probe = 0;
        for delay_ms in (0..400).step_by(20) {
            scenario.run_for(20);
            let (client, config) = (scenario.client(machine), config.clone());
            let status = scenario.begin(machine, async move {
                Health::read(&client, &connect(&config, config.metastore.clone())).await.unwrap()
            });
            scenario.cluster.run_for(Duration::from_millis(delay_ms));
            scenario.cut(machine, bookie, true);
            let health = scenario.finish(status);
            scenario.cut(machine, bookie, false);

            let shown = health.bookies.get(id).unwrap();
            assert_eq!(health.under_replicated.len(), usize::from(shown.is_down()), "{delay_ms}");
            // Only the response to a probe tells of the mirror.
            if shown.is_down() && shown.has_mirror {
                failures_after_the_probe += 1;
            }
        }
        assert!(failures_after_the_probe > 0);
    });
}

#[test]
fn a_bookie_that_fails_during_can_stop_forbids_the_stop() {
    simulate("regressions::health::a_bookie_that_fails_during_can_stop_forbids_the_stop", || {
        let (mut scenario, writer, ids) = start(&[(None, None); 4]);
        let (ledger, [first, second]) = scenario.create(writer, Replication::new(2, 2, 2).unwrap());
        scenario.append(ledger, 3).unwrap();
        let spare = ids.keys().find(|machine| ![first, second].contains(machine)).unwrap();
        let stopped = Daemons { bookies: [ids[spare]].into(), ..Daemons::default() };

        let check = inspect(&mut scenario, async |client, store| {
            StopCheck::read(&client, &store).await.unwrap()
        });
        // The check reads no ledger of this bookie, although the open one may now need the spare.
        scenario.cluster.kill(first, None);
        let objections = inspect(&mut scenario, async move |client, _| {
            check.objections(&client, &stopped).await.unwrap()
        });
        let says = |text| objections.reasons.iter().any(|reason| reason.contains(text));
        assert!(says("stopped responding during the check"), "{objections:?}");
    });
}
