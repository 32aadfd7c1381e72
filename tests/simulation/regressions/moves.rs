//! Replicas that move back and forth, swap their places, leave their group, or meet a slow metastore.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use inkfast::ledger::{CreateOptions, LedgerId, LedgerMetadata};
use inkfast::{Client, LogOptions, Replication};
use inkfast_catalog::moves::{Intent, Intents, Outcome};
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::audit::audited_bookies;
use inkfast_control::planner::Planner;
use inkfast_control::rebalance;
use inkfast_control::withdrawal::Withdrawal;
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_wire::Endpoint;
use tokio::sync::watch;
use tokio::time::sleep;
use uuid::Uuid;

use super::metric_count::MetricCount;
use super::placement::start;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

const ENTRIES: usize = 20;

async fn write(client: &Client, [ensemble, write, ack]: [usize; 3]) -> LedgerId {
    let replication = Replication::new(ensemble, write, ack).unwrap();
    let writer =
        client.create_ledger(CreateOptions::default().with_replication(replication)).await.unwrap();
    for _ in 0..ENTRIES {
        writer.append(vec![7; 1000]).await.unwrap().await.unwrap();
    }
    writer.close().await.unwrap();
    writer.id()
}

async fn assert_readable(client: &Client, ledger: LedgerId) {
    let entries = client.open_ledger(ledger).await.unwrap().read(..).try_collect::<Vec<_>>().await;
    assert_eq!(entries.unwrap().len(), ENTRIES);
}

/// Waits until the metadata of a ledger meets a condition.
async fn await_ledger(client: &Client, ledger: LedgerId, is_met: impl Fn(&LedgerMetadata) -> bool) {
    while !is_met(&client.ledger_metadata(ledger).await.unwrap()) {
        sleep(Duration::from_millis(100)).await;
    }
}

/// A bookie erases the only replica of a ledger after it has moved away. At each step of that, it is moved back.
#[test]
fn a_replica_that_moves_back_during_its_erasure_is_complete() {
    simulate(
        "regressions::moves::a_replica_that_moves_back_during_its_erasure_is_complete",
        || {
            let (mut scenario, machine, ids) = start(&[(None, None); 2]);
            scenario.cluster.stop(2);
            scenario.run_for(1);
            let ledgers = scenario.as_admin(machine, async |client| {
                // The bookie judges these in several waves, and erases them after the last.
                join_all((0..200).map(|_| write(&client, [1, 1, 1]))).await
            });
            scenario.cluster.start(2);
            scenario.run_for(5);
            // The first bookie is slow to decide, and slow to erase.
            scenario.cluster.change_link(METASTORE, 1, |link| link.distance_ms = 300);
            let [first, spare] = [ids[&1], ids[&2]];
            let all = ledgers.clone();
            scenario.as_admin(machine, async move |client| {
                let (planner, targets) = (Planner::new(&client), [(first, spare)].into());
                try_join_all(all.iter().map(|ledger| planner.transfer(*ledger, &targets)))
                    .await
                    .unwrap();
            });
            scenario.cluster.machine(1).disks.set_slowness(Some(100));
            let all = ledgers.clone();
            scenario.as_admin(machine, async move |client| {
                let planner = Planner::new(&client);
                let move_back = async |(step, ledger): (u64, _)| {
                    sleep(Duration::from_millis(step * 100)).await;
                    planner.transfer(ledger, &[(spare, first)].into()).await.unwrap();
                };
                join_all((0_u64..).zip(all).map(move_back)).await;
            });
            // No event shows that an erasure does not happen.
            scenario.run_for(30);
            scenario.cluster.machine(1).disks.set_slowness(None);
            scenario.as_admin(machine, async move |client| {
                join_all(ledgers.iter().map(|ledger| assert_readable(&client, *ledger))).await;
            });
        },
    );
}

/// The lease of the killed process still runs when the new one sees the intent.
#[test]
fn a_target_that_restarts_carries_out_its_move() {
    simulate("regressions::moves::a_target_that_restarts_carries_out_its_move", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 2]);
        let ledger = scenario.as_admin(machine, async |client| write(&client, [1, 1, 1]).await);
        let [source] = scenario.ensemble(machine, ledger);
        let (from, to) = (ids[&source], ids[&(3 - source)]);
        scenario.cluster.kill(3 - source, None);
        scenario.as_admin(machine, async move |client| {
            Planner::new(&client).begin_transfer(ledger, &[(from, to)].into(), 1).await.unwrap();
        });
        scenario.cluster.start(3 - source);
        scenario.as_admin(machine, async move |client| {
            await_ledger(&client, ledger, |it| it.bookies().contains(&to)).await;
            assert_readable(&client, ledger).await;
        });
    });
}

/// Without a spare bookie, the bookies of a striped ledger can only exchange their places.
#[test]
fn bookies_swap_places_to_spread_a_ledger_over_racks() {
    simulate("regressions::moves::bookies_swap_places_to_spread_a_ledger_over_racks", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 4]);
        let ledger = scenario.as_admin(machine, async |client| {
            let options =
                CreateOptions::default().with_replication(Replication::new(4, 2, 2).unwrap());
            let writer = client.create_ledger(options).await.unwrap();
            for _ in 0..ENTRIES {
                writer.append(vec![7; 1000]).await.unwrap().await.unwrap();
            }
            writer.close().await.unwrap();
            let mut known = client.catalog().ledger(writer.id()).await.unwrap();
            let (version, mut strict) = (known.version, known.value.clone());
            strict.custom.insert("inkfast.strict_racks".to_owned(), "".into());
            client.catalog().replace(&mut known, version, strict).await.unwrap();
            writer.id()
        });
        let ensemble: [usize; 4] = scenario.ensemble(machine, ledger);
        for (bookie, rack) in ensemble.into_iter().zip(["a", "a", "b", "b"]) {
            scenario.cluster.label(bookie, Some(rack), None);
        }
        scenario.restart_bookies();
        let before = ensemble.map(|bookie| ids[&bookie]);
        scenario.as_admin(machine, async move |client| {
            await_ledger(&client, ledger, |it| it.fragments[0].ensemble != before).await;
        });
        ensemble[..2].iter().for_each(|bookie| scenario.cluster.kill(*bookie, None));
        scenario.as_admin(machine, async move |client| assert_readable(&client, ledger).await);
    });
}

#[test]
fn closed_segments_follow_the_options_of_their_log_out_of_a_drained_group() {
    simulate(
        "regressions::moves::closed_segments_follow_the_options_of_their_log_out_of_a_drained_group",
        || {
            let (old, new) = ((None, Some("old")), (None, Some("new")));
            let (mut scenario, machine, ids) = start(&[old, old, old, new, new, new]);
            scenario.as_admin(machine, async move |client| {
                let options =
                    |group: &str| LogOptions::default().with_group(Some(group.parse().unwrap()));
                let (log, catalog) = (client.log("orders"), client.catalog());
                let writer = log.clone().with_options(options("old")).take_over().await.unwrap();
                writer.append("a record").await.unwrap().await.unwrap();
                writer.close().await.unwrap();
                log.set_options(options("new")).await.unwrap();
                let found = Withdrawal::assess(
                    catalog,
                    &catalog.roster().await.unwrap(),
                    ids[&1],
                    &[ids[&1]],
                )
                .await
                .unwrap();
                assert!(!found.violates_rule && found.without_target.is_none(), "{found:?}");
                for machine in 1..=3 {
                    catalog.set_drained(ids[&machine], true).await.unwrap();
                }
                let ledger = catalog.log("orders").await.unwrap().unwrap().value.last().ledger;
                let new_group = BTreeSet::from_iter((4..=6).map(|it| ids[&it]));
                await_ledger(&client, ledger, |it| it.bookies() == new_group).await;
                let segment = log.segments().await.unwrap().remove(0).metadata.unwrap();
                assert_eq!(segment.placement().group, "new".parse().ok());
            });
        },
    );
}

#[test]
fn ledgers_that_cannot_be_repaired_delay_no_other() {
    simulate("regressions::moves::ledgers_that_cannot_be_repaired_delay_no_other", || {
        let (mut scenario, machine, ids) =
            start(&[(None, None), (None, None), (None, None), (None, Some("scratch"))]);
        let ledger = scenario.as_admin(machine, async move |client| {
            let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: None };
            client.catalog().set_repair_settings(&settings).await.unwrap();
            // Each running bookie owns more than 2,000 of these.
            let template = client.ledger_metadata(write(&client, [1, 1, 1]).await).await.unwrap();
            for _ in 0..70 {
                let create = async |_| {
                    let mut hopeless = template.clone();
                    hopeless.ledger = client.catalog().next_ledger_id().await.unwrap();
                    hopeless.fragments[0].ensemble = vec![ids[&4]];
                    client.catalog().create(&hopeless).await.unwrap();
                };
                join_all((0..64).map(create)).await;
            }
            write(&client, [2, 2, 2]).await
        });
        let [lost, _] = scenario.ensemble(machine, ledger);
        [4, lost].into_iter().for_each(|bookie| scenario.cluster.stop(bookie));
        scenario.run_for(10);
        let repaired: [usize; 2] = scenario.ensemble(machine, ledger);
        assert!(!repaired.contains(&lost));
    });
}

/// Returns how many entries of the metastore's log have changed no key, such as transactions with a conflict.
fn fruitless_entries(scenario: &mut Scenario, machine: usize) -> u64 {
    let config = scenario.cluster.configs(machine).admin;
    scenario.finish(scenario.begin(machine, async move {
        let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None);
        let store = RemoteMetastore::new(&endpoint.unwrap(), config.metastore, DEFAULT_TIMEOUT);
        let (_, status) = store.status().await.remove(0);
        let status = status.unwrap();
        status.applied.unwrap() - status.revision.get()
    }))
}

/// A move is conditional on the key of its target's directory, which the target rewrites every 2 s while it writes.
#[test]
fn a_busy_target_publishes_its_moves_to_a_slow_metastore() {
    simulate("regressions::moves::a_busy_target_publishes_its_moves_to_a_slow_metastore", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 4]);
        scenario.cluster.stop(4);
        scenario.run_for(1);
        scenario.as_admin(machine, async |client| {
            join_all((0..200).map(|_| write(&client, [3, 3, 3]))).await;
        });
        scenario.cluster.start(4);
        scenario.cluster.stop(1);
        scenario.run_for(5);
        for bookie in 2..=4 {
            scenario.cluster.change_link(METASTORE, bookie, |link| link.distance_ms = 300);
        }

        let fruitless_before = fruitless_entries(&mut scenario, machine);
        let left = scenario.as_admin(machine, async move |client| {
            let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
            let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: None };
            client.catalog().set_repair_settings(&settings).await.unwrap();
            let mut left = Vec::new();
            for _second in 0..60 {
                writer.append("a record").await.unwrap().await.unwrap();
                sleep(Duration::from_secs(1)).await;
                left.push(client.catalog().all_ledgers_of(ids[&1]).await.unwrap().len());
                if left.ends_with(&[0]) {
                    break;
                }
            }
            left
        });
        let fruitless = fruitless_entries(&mut scenario, machine) - fruitless_before;
        println!("{fruitless} entries changed no key; ledgers left after each second: {left:?}");
        assert!(left.ends_with(&[0]));
        // The writer has allocated a ledger id.
        assert!(fruitless <= 1);
    });
}

#[test]
fn rebalances_that_plan_the_same_move_all_succeed() {
    simulate("regressions::moves::rebalances_that_plan_the_same_move_all_succeed", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 2]);
        let ledger = scenario.as_admin(machine, async |client| write(&client, [1, 1, 1]).await);
        let [source] = scenario.ensemble(machine, ledger);
        let target = 3 - source;
        // The first move is still in progress when the others begin.
        scenario.cluster.change_link(METASTORE, target, |link| link.distance_ms = 300);
        scenario.as_admin(machine, async move |client| {
            let planner = Planner::new(&client);
            let targets = [(ids[&source], ids[&target])].into();
            assert!(planner.begin_transfer(ledger, &targets, 1).await.unwrap().is_some());
            assert_eq!(planner.begin_transfer(ledger, &targets, 1).await.unwrap(), None);
            planner.transfer(ledger, &targets).await.unwrap();
            let bookies = client.ledger_metadata(ledger).await.unwrap().bookies();
            assert_eq!(bookies, [ids[&target]].into());
        });
    });
}

#[test]
fn conflicts_of_a_move_are_counted_and_retried() {
    simulate("regressions::moves::conflicts_of_a_move_are_counted_and_retried", || {
        let conflicts = MetricCount::install("inkfast_bookie_move_conflicts_total");
        let (mut scenario, machine, ids) = start(&[(None, None); 2]);
        let ledger = scenario.as_admin(machine, async |client| write(&client, [1, 1, 1]).await);
        let [source] = scenario.ensemble(machine, ledger);
        let target = 3 - source;
        scenario.cluster.change_link(METASTORE, target, |link| link.distance_ms = 300);
        scenario.as_admin(machine, async move |client| {
            let planner = Planner::new(&client);
            let targets = [(ids[&source], ids[&target])].into();
            planner.begin_transfer(ledger, &targets, 1).await.unwrap();

            // For 10 s, the intent changes faster than the target can publish its move.
            let catalog = client.catalog();
            for bytes in 1..=100 {
                let mut intent = catalog.intent(ledger).await.unwrap().unwrap();
                intent.value.rebalance_bytes = Some(bytes);
                catalog.replace_intent(ledger, intent.version, &intent.value).await.unwrap();
                sleep(Duration::from_millis(100)).await;
            }
            assert!(conflicts.count() >= 2, "{} conflicts", conflicts.count());
            await_ledger(&client, ledger, |moved| moved.bookies().contains(&ids[&target])).await;
        });
    });
}

#[test]
fn a_rebalance_waits_for_a_target_that_restarts() {
    simulate("regressions::moves::a_rebalance_waits_for_a_target_that_restarts", || {
        let (mut scenario, machine, _) = start(&[(None, None); 2]);
        scenario.cluster.stop(2);
        scenario.run_for(1);
        let client = scenario.as_admin(machine, async |client| {
            join_all((0..4).map(|_| write(&client, [1, 1, 1]))).await;
            client
        });
        scenario.cluster.start(2);
        scenario.run_for(5);

        // The target is still registered, but does not respond.
        scenario.cluster.kill(2, None);
        let admin = client.clone();
        let planning = scenario.begin(machine, async move { rebalance::prepare(&admin).await });
        scenario.run_for(4);
        scenario.cluster.start(2);
        let (plan, _) = scenario.finish(planning).unwrap();
        assert!(!plan.moves.is_empty(), "{plan:?}");

        // While the target stays down, the moves fail, and no empty plan hides that.
        scenario.cluster.stop(2);
        scenario.run_for(1);
        let earlier = plan.clone();
        scenario.as_admin(machine, async move |client| {
            let (ledger, planned) = earlier.moves.first_key_value().unwrap();
            let error =
                Planner::new(&client).transfer(*ledger, &planned.targets).await.unwrap_err();
            assert!(error.is_retryable(), "{error}");
            rebalance::prepare_rest(&client, &earlier).await.unwrap_err();
        });

        let planned_bytes = plan.bytes();
        let planning =
            scenario.begin(machine, async move { rebalance::prepare_rest(&client, &plan).await });
        scenario.run_for(15);
        scenario.cluster.start(2);
        assert_eq!(scenario.finish(planning).unwrap().bytes(), planned_bytes);
    });
}

#[test]
fn a_move_is_retryable_after_a_drain_but_not_after_a_cancellation() {
    simulate(
        "regressions::moves::a_move_is_retryable_after_a_drain_but_not_after_a_cancellation",
        || {
            let (mut scenario, machine, ids) = start(&[(None, None); 2]);
            let ledger = scenario.as_admin(machine, async |client| write(&client, [1, 1, 1]).await);
            let [source] = scenario.ensemble(machine, ledger);
            let target = 3 - source;
            // The target stays registered, so its moves remain in progress.
            scenario.cluster.kill(target, None);
            scenario.as_admin(machine, async move |client| {
                let planner = Planner::new(&client);
                let catalog = client.catalog();
                let targets = [(ids[&source], ids[&target])].into();
                for is_drained in [false, true] {
                    let interfere = async {
                        while catalog.intent(ledger).await.unwrap().is_none() {
                            sleep(Duration::from_millis(10)).await;
                        }
                        if is_drained {
                            catalog.set_drained(ids[&target], true).await.unwrap();
                        } else {
                            catalog.cancel_rebalances().await.unwrap();
                        }
                    };
                    let (moved, ()) = tokio::join!(planner.transfer(ledger, &targets), interfere);
                    let error = moved.unwrap_err();
                    assert_eq!(error.is_retryable(), is_drained, "{error}");
                }
            });
        },
    );
}

#[test]
fn a_bookie_with_a_slow_metastore_is_unproven_and_awaited() {
    simulate("regressions::moves::a_bookie_with_a_slow_metastore_is_unproven_and_awaited", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 2]);
        let slow = ids[&2];
        let ledger = scenario.as_admin(machine, async |client| write(&client, [2, 2, 2]).await);
        // The delay grows in steps, so that QUIC's estimate of the round trip follows.
        for distance_ms in (250..=2250).step_by(250) {
            scenario.cluster.change_link(METASTORE, 2, |link| link.distance_ms = distance_ms);
            scenario.run_for(4);
        }
        let client = scenario.as_admin(machine, async move |client| {
            let bookies = audited_bookies(&client).await.unwrap();
            assert!(bookies.under_replicated().is_empty(), "{bookies:?}");
            assert_eq!(bookies.unproven()[&ledger], BTreeSet::from([slow]));
            client
        });

        let planning = scenario.begin(machine, async move { rebalance::prepare(&client).await });
        scenario.run_for(5);
        scenario.cluster.change_link(METASTORE, 2, |link| link.distance_ms = 0);
        let (plan, _) = scenario.finish(planning).unwrap();
        assert!(plan.after.contains_key(&slow), "{plan:?}");
    });
}

#[test]
fn a_failure_that_the_watch_misses_is_no_cancellation() {
    simulate("regressions::moves::a_failure_that_the_watch_misses_is_no_cancellation", || {
        let (mut scenario, machine, ids) = start(&[(None, None); 2]);
        let ledger = scenario.as_admin(machine, async |client| write(&client, [1, 1, 1]).await);
        let [source] = scenario.ensemble(machine, ledger);
        let target = 3 - source;
        // The target stays registered, so its move remains in progress.
        scenario.cluster.kill(target, None);
        scenario.as_admin(machine, async move |client| {
            let (_silent, intents) = watch::channel(Intents::default());
            let planner = Planner { intents, ..Planner::new(&client) };
            let catalog = client.catalog();
            let fail_and_remove = async {
                while catalog.intent(ledger).await.unwrap().is_none() {
                    sleep(Duration::from_millis(10)).await;
                }
                let mut intent = catalog.intent(ledger).await.unwrap().unwrap();
                intent.value.moves[0].outcome = Some(Outcome::Failed("no room".to_owned()));
                catalog.replace_intent(ledger, intent.version, &intent.value).await.unwrap();
                if let Some(failed) = catalog.intent(ledger).await.unwrap() {
                    catalog
                        .replace_intent(ledger, failed.version, &Intent::default())
                        .await
                        .unwrap();
                }
            };
            let targets = [(ids[&source], ids[&target])].into();
            let (moved, ()) = tokio::join!(planner.transfer(ledger, &targets), fail_and_remove);
            let error = moved.unwrap_err();
            assert!(error.is_retryable() && error.to_string().contains("no room"), "{error}");
        });
    });
}

#[test]
fn a_new_plan_waits_for_an_unproven_ledger() {
    simulate("regressions::moves::a_new_plan_waits_for_an_unproven_ledger", || {
        let (mut scenario, machine, _) = start(&[(None, None); 2]);
        let ledger = scenario.as_admin(machine, async |client| write(&client, [2, 2, 2]).await);
        // This plan names no bookie, so only the ledger can hold up the next one.
        let mut unmoved = rebalance::Plan::default();
        unmoved.moves.insert(ledger, rebalance::Move::default());
        scenario.cluster.stop(2);
        scenario.run_for(1);
        let (client, unmoved) = scenario.as_admin(machine, async move |client| {
            let error = rebalance::prepare_rest(&client, &unmoved).await.unwrap_err();
            assert!(error.to_string().contains("under-replicated"), "{error}");
            (client, unmoved)
        });

        let planning = scenario
            .begin(machine, async move { rebalance::prepare_rest(&client, &unmoved).await });
        scenario.run_for(10);
        scenario.cluster.start(2);
        scenario.finish(planning).unwrap();
    });
}
