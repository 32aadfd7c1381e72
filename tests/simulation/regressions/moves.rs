//! Replicas that move back and forth, swap their places, or leave their group.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use inkfast::{Client, CreateOptions, LedgerId, LedgerMetadata, LogOptions, Replication};
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::planner::Planner;
use inkfast_control::withdrawal::Withdrawal;
use tokio::time::sleep;

use super::placement::start;
use crate::process::simulate;
use crate::scenario::METASTORE;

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
                assert!(!found.violates_strict_rule && !found.has_no_target, "{found:?}");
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
