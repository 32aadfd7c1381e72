//! Groups of bookies, reads in the client's rack, and replicas that move back and forth.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::{BookieId, Client, CreateOptions, Error, LogOptions, Replication};
use inkfast_control::mover::Mover;
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// Starts a bookie with each rack and group. Returns the client's machine, and the id of each bookie by machine.
fn start(
    labels: &[(Option<&'static str>, Option<&str>)],
) -> (Scenario, usize, BTreeMap<usize, BookieId>) {
    let (mut scenario, [client]) = Scenario::start(labels.len());
    let machines = scenario.cluster.shape.bookies();
    machines
        .clone()
        .zip(labels)
        .for_each(|(bookie, (rack, group))| scenario.cluster.label(bookie, *rack, *group));
    scenario.restart_bookies();
    let connected = scenario.client(client);
    let bookies = scenario
        .finish(scenario.begin(client, async move { connected.list_bookies().await.unwrap() }));
    let id = |machine| {
        bookies.iter().find(|it| it.addresses == [scenario.cluster.address(machine)]).unwrap().id
    };
    let ids = machines.map(|machine| (machine, id(machine))).collect();
    (scenario, client, ids)
}

async fn bookies_of(client: &Client, log: &str) -> BTreeSet<BookieId> {
    let segments = client.log(log).segments().await.unwrap().into_iter();
    segments.flat_map(|segment| segment.metadata.unwrap().bookies()).collect()
}

#[test]
fn a_log_stays_in_its_group() {
    simulate("regressions::placement::a_log_stays_in_its_group", || {
        let (fast, none) = ((None, Some("fast")), (None, None));
        let (mut scenario, machine, ids) = start(&[fast, fast, fast, fast, none, none, none]);
        let (group, others): (BTreeSet<_>, BTreeSet<_>) =
            ids.values().partition(|id| ids.values().take(4).any(|it| it == *id));
        let client = scenario.client(machine);
        let writer = scenario.finish(scenario.begin(machine, async move {
            let options = LogOptions::default().with_group(Some("fast".parse().unwrap()));
            client.log("plain").take_over().await.unwrap().close().await.unwrap();
            client
                .log("fast")
                .with_options(options.with_segment_bytes(10))
                .take_over()
                .await
                .unwrap();
            // It uses the stored options.
            let writer = client.log("fast").take_over().await.unwrap();
            for _ in 0..10 {
                writer.append("a segment of its own").await.unwrap().await.unwrap();
            }
            writer
        }));
        // The other group has no spare bookie.
        [1, 5].into_iter().for_each(|bookie| scenario.cluster.kill(bookie, None));
        scenario.run_for(100);
        let client = scenario.client(machine);
        let (of_fast, of_plain) = scenario.finish(scenario.begin(machine, async move {
            writer.append("after the repair").await.unwrap().await.unwrap();
            let unknown = LogOptions::default().with_group(Some("slow".parse().unwrap()));
            let refused = client.log("fast").with_options(unknown).take_over().await;
            assert!(
                matches!(&refused, Err(Error::NotEnoughBookies(why)) if why.contains("group slow")),
                "{refused:?}"
            );
            (bookies_of(&client, "fast").await, bookies_of(&client, "plain").await)
        }));
        assert_eq!(of_fast, &group - &BTreeSet::from([ids[&1]]));
        assert_eq!(of_plain, others);
    });
}

#[test]
fn reads_and_tails_stay_in_their_rack_while_it_responds() {
    simulate(
        "regressions::placement::reads_and_tails_stay_in_their_rack_while_it_responds",
        || {
            let (mut scenario, machine, ids) =
                start(&["a", "b", "c"].map(|rack| (Some(rack), None)));
            let (client, config) =
                (scenario.client(machine), scenario.cluster.client_config(machine));
            let (writer, near) = scenario.finish(scenario.begin(machine, async move {
                let near = Client::connect_in_rack(config, "b").await.unwrap();
                (client.log("orders").take_over().await.unwrap(), near)
            }));
            let log = near.log("orders");
            let tail = scenario.begin(machine, async move {
                log.tail(0).try_collect::<Vec<_>>().await.unwrap().len()
            });
            let writer = std::sync::Arc::new(writer);
            // Returns the racks that have served a busy tail and a read.
            let serving = |scenario: &mut Scenario| {
                let (writer, near, ids) = (writer.clone(), near.clone(), ids.clone());
                scenario.finish(scenario.begin(machine, async move {
                    let read_bytes = || {
                        join_all(ids.values().map(async |id| {
                            near.bookie_load(*id).await.ok().map(|it| it.read_bytes)
                        }))
                    };
                    let before = read_bytes().await;
                    for _ in 0..30 {
                        writer.append(vec![7; 1000]).await.unwrap().await.unwrap();
                        sleep(Duration::from_millis(500)).await;
                    }
                    near.log("orders").read(..).try_collect::<Vec<_>>().await.unwrap();
                    let racks = "abc".chars().zip(before.into_iter().zip(read_bytes().await));
                    racks
                        .filter(|(_, (before, after))| before != after)
                        .map(|(rack, _)| rack)
                        .collect::<String>()
                }))
            };
            assert_eq!(serving(&mut scenario), "b");
            scenario.cluster.kill(2, None);
            assert!(!serving(&mut scenario).is_empty());
            scenario.cluster.start(2);
            // The bookie catches up, and the tail returns.
            serving(&mut scenario);
            serving(&mut scenario);
            assert_eq!(serving(&mut scenario), "b");
            scenario.finish(scenario.begin(machine, async move { writer.seal().await.unwrap() }));
            assert_eq!(scenario.finish(tail), 150);
        },
    );
}

/// A bookie removes a replica that has moved away. Meanwhile, and at each step of that, the replica is moved back.
#[test]
fn a_replica_that_moves_back_during_its_removal_is_complete() {
    simulate(
        "regressions::placement::a_replica_that_moves_back_during_its_removal_is_complete",
        || {
            let (mut scenario, machine, ids) = start(&[(None, None); 4]);
            scenario.cluster.stop(4);
            scenario.run_for(1);
            let client = scenario.client(machine);
            let ledgers = scenario.finish(scenario.begin(machine, async move {
                let write = async |_| {
                    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
                    for _ in 0..20 {
                        writer.append(vec![7; 1000]).await.unwrap().await.unwrap();
                    }
                    writer.close().await.unwrap();
                    writer.id()
                };
                join_all((0..40).map(write)).await
            }));
            scenario.cluster.start(4);
            scenario.run_for(5);
            // The first bookie removes slowly, and cannot refill what it has removed by mistake.
            scenario.cluster.change_link(METASTORE, 1, |link| link.distance_ms = 300);
            (2..=4).for_each(|other| scenario.cut(1, other, true));
            let (client, moved, [first, spare]) =
                (scenario.client(machine), ledgers.clone(), [ids[&1], ids[&4]]);
            scenario.finish(scenario.begin(machine, async move {
                let there_and_back = async |(step, ledger): (u64, _)| {
                    let mover = Mover::new(&client);
                    mover.transfer(ledger, &[(first, spare)].into()).await.unwrap();
                    sleep(Duration::from_millis(step * 150)).await;
                    mover.set_rate(20_000);
                    while mover.transfer(ledger, &[(spare, first)].into()).await.is_err() {
                        sleep(Duration::from_millis(100)).await;
                    }
                };
                join_all((0_u64..).zip(moved).map(there_and_back)).await;
            }));
            scenario.run_for(40);
            (2..=4).for_each(|other| scenario.cluster.kill(other, None));
            let client = scenario.client(machine);
            scenario.finish(scenario.begin(machine, async move {
                let read = async |ledger| {
                    client.open_ledger(ledger).await.unwrap().read(..).try_collect::<Vec<_>>().await
                };
                for entries in join_all(ledgers.into_iter().map(read)).await {
                    assert_eq!(entries.unwrap().len(), 20);
                }
            }));
        },
    );
}

/// Entries of a force-closed ledger may be lost, but not because their bookie restarts during a move.
#[test]
fn a_move_does_not_skip_the_entries_of_a_bookie_that_restarts() {
    simulate(
        "regressions::placement::a_move_does_not_skip_the_entries_of_a_bookie_that_restarts",
        || {
            let (mut scenario, machine, ids) = start(&[(None, None); 2]);
            let (ledger, [source]) = scenario.create(machine, Replication::new(1, 1, 1).unwrap());
            let writer = scenario.writer(ledger);
            let config = scenario.cluster.configs(machine).admin;
            let admin = scenario.finish(scenario.begin(machine, async move {
                for _ in 0..40 {
                    writer.append(vec![7; 200_000]).await.unwrap().await.unwrap();
                }
                Client::connect(config).await.unwrap()
            }));
            scenario.cluster.stop(source);
            let client = admin.clone();
            let recover = async move { client.recover_ledger(ledger).await.is_ok() };
            assert!(!scenario.finish(scenario.begin(machine, recover)));
            scenario.cluster.start(source);
            scenario.run_for(10);
            let client = admin.clone();
            scenario.finish(scenario.begin(machine, async move {
                let remains = client.examine_remains(ledger).await.unwrap();
                client.force_end(&remains, "a test".to_owned()).await.unwrap();
            }));
            let targets = [(ids[&source], ids[&(3 - source)])].into();
            let client = admin.clone();
            let moving = scenario.begin(machine, async move {
                let mover = Mover::new(&client);
                mover.set_rate(100_000);
                mover.transfer(ledger, &targets).await
            });
            scenario.run_for(1);
            scenario.cluster.stop(source);
            assert!(scenario.finish(moving).is_err(), "the move has ended without its source");
            scenario.cluster.start(source);
            scenario.run_for(10);
            let read = async move {
                admin.open_ledger(ledger).await?.read(..).try_collect::<Vec<_>>().await
            };
            assert_eq!(scenario.finish(scenario.begin(machine, read)).unwrap().len(), 40);
        },
    );
}
