//! Groups of bookies, and reads in the client's rack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::ledger::BookieId;
use inkfast::{Client, Error, LogOptions};
use tokio::time::{Instant, sleep};

use crate::process::simulate;
use crate::scenario::Scenario;

/// Starts a bookie with each rack and group. Returns the client's machine, and the id of each bookie by machine.
pub(super) fn start(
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

pub(super) async fn bookies_of(client: &Client, log: &str) -> BTreeSet<BookieId> {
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
            let writer = Arc::new(writer);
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

#[test]
fn a_near_tail_keeps_up_while_its_bookie_lags() {
    simulate("regressions::placement::a_near_tail_keeps_up_while_its_bookie_lags", || {
        let (mut scenario, machine, _) = start(&["a", "b", "c"].map(|rack| (Some(rack), None)));
        let (client, config) = (scenario.client(machine), scenario.cluster.client_config(machine));
        let near_disks = scenario.cluster.machine(1).disks.clone();
        let delays = scenario.finish(scenario.begin(machine, async move {
            let writer = client.log("orders").take_over().await.unwrap();
            let near = Client::connect_in_rack(config, "a").await.unwrap();
            let (mut tail, mut delays) = (near.log("orders").tail(0), Vec::new());
            for number in 0..600 {
                near_disks.set_slowness((number >= 10).then_some(2000));
                writer.append("record").await.unwrap().await.unwrap();
                let confirmed_at = Instant::now();
                tail.try_next().await.unwrap().unwrap();
                delays.push(confirmed_at.elapsed());
                sleep(Duration::from_millis(100)).await;
            }
            delays
        }));
        let late: Vec<_> = delays.into_iter().filter(|it| it.as_millis() > 100).collect();
        assert!(!late.is_empty() && late.iter().all(|it| it.as_millis() < 200), "{late:?}");
    });
}

#[test]
fn a_tail_leaves_its_only_source_if_that_lags() {
    simulate("regressions::placement::a_tail_leaves_its_only_source_if_that_lags", || {
        let (mut scenario, [writing, reading]) = Scenario::start(3);
        let [written, read] = [writing, reading].map(|it| scenario.client(it).log("orders"));
        let writer =
            scenario.finish(scenario.begin(writing, async move { written.take_over().await }));
        let writer = Arc::new(writer.unwrap());
        let mut tail = read.tail(0);
        let mut delays = Vec::new();
        for bookie in scenario.cluster.shape.bookies() {
            for is_cut in [false, true] {
                scenario.cut(writing, bookie, is_cut);
                let writer = writer.clone();
                let append = async move { writer.append("record").await?.await };
                scenario.finish(scenario.begin(writing, append)).unwrap();
                let delay;
                (tail, delay) = scenario.finish(scenario.begin(reading, async move {
                    let confirmed_at = Instant::now();
                    tail.try_next().await.unwrap().unwrap();
                    (tail, confirmed_at.elapsed())
                }));
                delays.push(delay.as_millis());
            }
            scenario.cut(writing, bookie, false);
            scenario.run_for(60);
        }
        assert!((100..300).contains(delays.iter().max().unwrap()), "{delays:?}");
    });
}
