//! Faults that pass. Work resumes without an operator, and nothing confirmed is lost.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use inkfast::{Log, LogOptions, LogWriter, Record, Replication};
use inkfast_disk::Disk;
use inkfast_metastore::Metastore;
use tokio::time::{Instant, sleep};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore;

const DAY: i64 = 24 * 60 * 60;

/// Returns a log that rolls after every record.
fn log(scenario: &Scenario, client: usize, name: &str) -> Log {
    scenario.client(client).log(name).with_options(LogOptions::default().with_segment_bytes(1))
}

fn take_over(scenario: &mut Scenario, client: usize) -> Arc<LogWriter> {
    let takeover = log(scenario, client, "orders").take_over();
    Arc::new(scenario.finish(scenario.begin(client, takeover)).unwrap())
}

/// Appends a record every second.
fn append(scenario: &mut Scenario, client: usize, writer: &Arc<LogWriter>, count: usize) {
    for _ in 0..count {
        let writer = Arc::clone(writer);
        scenario
            .finish(scenario.begin(client, async move { writer.append("record").await?.await }))
            .unwrap();
        scenario.run_for(1);
    }
}

fn records(scenario: &mut Scenario, client: usize) -> Vec<Record> {
    let log = log(scenario, client, "orders");
    scenario
        .finish(scenario.begin(client, async move { log.read(..).try_collect().await }))
        .unwrap()
}

/// Lets another program fill a member's disk, apart from 0.8 %.
fn fill_disk(scenario: &mut Scenario, member: usize) {
    let disk = scenario.cluster.disk(member, 0);
    let space = disk.space().unwrap();
    let bytes = usize::try_from(space.free_bytes - space.capacity_bytes / 125).unwrap();
    disk.create(".other").unwrap().write_at(0, &vec![1; bytes]).unwrap();
    scenario.run_for(5);
}

/// Connects to the metastore anew, reads from it, and returns the machine of its leader.
fn leader_for_a_new_client(scenario: &mut Scenario, client: usize) -> usize {
    let config = scenario.cluster.configs(client).admin;
    let address = scenario.finish(scenario.begin(client, async move {
        let store = metastore::connect(&config, config.metastore.clone());
        store.get("any").await.unwrap();
        let mut statuses = store.status().await.into_iter().filter_map(|(_, status)| status.ok());
        statuses.find(|status| status.leader == Some(status.id)).unwrap().address
    }));
    (0..scenario.cluster.shape.metastores)
        .find(|member| scenario.cluster.address(*member) == address)
        .unwrap()
}

#[test]
fn appends_resume_after_errors_of_all_disks() {
    simulate("regressions::passing_faults::appends_resume_after_errors_of_all_disks", || {
        let (mut scenario, [writer, successor]) = Scenario::start(3);
        let (ledger, bookies) = scenario.create::<3>(writer, Replication::DEFAULT);
        let (idle, _) = scenario.create::<3>(writer, Replication::DEFAULT);
        scenario.append(idle, 5).unwrap();
        scenario.append(ledger, 10).unwrap();
        scenario.run_for(1);

        let fail_syncs = |scenario: &mut Scenario, fails| {
            for disk in bookies.map(|bookie| scenario.cluster.disk(bookie, 0)) {
                disk.list().unwrap().iter().for_each(|name| disk.fail_syncs(name, fails));
            }
        };
        fail_syncs(&mut scenario, true);
        let appends = scenario.begin_append(ledger, 10);
        scenario.run_for(8);
        assert!(!appends.is_finished());
        fail_syncs(&mut scenario, false);
        scenario.finish(appends).unwrap();
        scenario.run_for(10);
        assert_eq!(scenario.last_add_confirmed(successor, idle).unwrap().unwrap().get(), 4);

        scenario.lose_power(1);
        assert_eq!(scenario.recover(successor, ledger), 20);
    });
}

#[test]
fn a_leader_with_a_nearly_full_disk_hands_over() {
    simulate("regressions::passing_faults::a_leader_with_a_nearly_full_disk_hands_over", || {
        let (mut scenario, [old, new]) = Scenario::start_with(3, 3);
        scenario.run_for(20);
        let writer = take_over(&mut scenario, old);
        fill_disk(&mut scenario, 0);
        append(&mut scenario, old, &writer, 3);
        take_over(&mut scenario, new);
        assert_eq!(records(&mut scenario, new).len(), 3);
    });
}

/// Certificates are valid from the day before their creation, for ten years.
#[test]
fn a_leader_with_an_invalid_certificate_hands_over() {
    simulate(
        "regressions::passing_faults::a_leader_with_an_invalid_certificate_hands_over",
        || {
            let (mut scenario, [client]) = Scenario::start_with(3, 3);
            for step in [-2 * DAY, 4000 * DAY] {
                scenario.run_for(20);
                let leader = leader_for_a_new_client(&mut scenario, client);
                scenario.cluster.machine(leader).wall_clock_ahead += step;
                // The member must not win its leadership back.
                for seconds in [8, 20, 40] {
                    scenario.run_for(seconds);
                    assert_ne!(leader_for_a_new_client(&mut scenario, client), leader);
                }
                scenario.cluster.machine(leader).wall_clock_ahead -= step;
            }
        },
    );
}

#[test]
fn writers_and_campaigns_outlast_a_full_metastore() {
    simulate("regressions::passing_faults::writers_and_campaigns_outlast_a_full_metastore", || {
        let (mut scenario, [old, new]) = Scenario::start(3);
        let writer = take_over(&mut scenario, old);
        fill_disk(&mut scenario, 0);
        let campaign = scenario.begin(new, log(&scenario, new, "other").campaign("standby"));
        let takeover = scenario.begin(new, log(&scenario, new, "orders").take_over());
        let error = scenario.finish(takeover).unwrap_err();
        assert!(error.is_metastore_full() && error.is_retryable(), "{error}");
        append(&mut scenario, old, &writer, 70);
        assert!(!campaign.is_finished());

        let disk = scenario.cluster.disk(0, 0);
        disk.open(".other").unwrap().set_len(0).unwrap();
        scenario.finish(campaign).unwrap();
        append(&mut scenario, old, &writer, 3);
        let orders = log(&scenario, new, "orders");
        assert!(
            scenario
                .finish(scenario.begin(new, async move { orders.info().await }))
                .unwrap()
                .segments
                > 1
        );
        assert_eq!(records(&mut scenario, new).len(), 73);
    });
}

#[test]
fn no_single_clock_moves_the_time_of_a_log() {
    simulate("regressions::passing_faults::no_single_clock_moves_the_time_of_a_log", || {
        let (mut scenario, [stepping, ahead, right]) = Scenario::start(3);
        let now = |scenario: &mut Scenario| {
            scenario.finish(scenario.begin(right, async { SystemTime::now() }))
        };
        let margin = Duration::from_secs(1);
        let began = now(&mut scenario) - margin;
        scenario.cluster.machine(1).wall_clock_ahead -= DAY / 2;
        scenario.cluster.machine(ahead).wall_clock_ahead += DAY;

        let writer = take_over(&mut scenario, stepping);
        for seconds in [0, DAY, -DAY] {
            scenario.cluster.machine(stepping).wall_clock_ahead += seconds;
            append(&mut scenario, stepping, &writer, 2);
        }
        for client in [ahead, right] {
            let writer = take_over(&mut scenario, client);
            append(&mut scenario, client, &writer, 2);
        }

        let period = began..now(&mut scenario) + margin;
        let times = Vec::from_iter(records(&mut scenario, right).iter().map(|record| record.time));
        assert_eq!(times.len(), 10);
        assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
        assert!(times.iter().all(|time| period.contains(time)), "{times:?} in {period:?}");
    });
}

/// To the writer, this looks the same as the end of its machine's suspension.
#[test]
fn no_record_is_backdated_when_all_clocks_step() {
    simulate("regressions::passing_faults::no_record_is_backdated_when_all_clocks_step", || {
        let (mut scenario, [client]) = Scenario::start(3);
        let writer = take_over(&mut scenario, client);
        for machine in 0..=client {
            scenario.cluster.machine(machine).wall_clock_ahead += DAY;
        }
        let began = scenario.finish(scenario.begin(client, async { SystemTime::now() }));
        append(&mut scenario, client, &writer, 1);
        let time = records(&mut scenario, client)[0].time;
        assert!(time + Duration::from_secs(1) > began, "{time:?} is before {began:?}");
    });
}

#[test]
fn no_record_is_backdated_when_the_bookies_follow_a_step() {
    simulate(
        "regressions::passing_faults::no_record_is_backdated_when_the_bookies_follow_a_step",
        || {
            let (mut scenario, [client]) = Scenario::start(3);
            let writer = take_over(&mut scenario, client);
            scenario.cluster.machine(client).wall_clock_ahead += DAY;
            append(&mut scenario, client, &writer, 1);
            for machine in 0..client {
                scenario.cluster.machine(machine).wall_clock_ahead += DAY;
            }
            scenario.run_for(5);

            let began = scenario.finish(scenario.begin(client, async { SystemTime::now() }));
            append(&mut scenario, client, &writer, 1);
            let time = records(&mut scenario, client)[1].time;
            assert!(time + Duration::from_secs(1) > began, "{time:?} is before {began:?}");
        },
    );
}

#[test]
fn a_writer_with_a_wrong_clock_does_not_wait_for_a_silent_bookie() {
    simulate(
        "regressions::passing_faults::a_writer_with_a_wrong_clock_does_not_wait_for_a_silent_bookie",
        || {
            let (mut scenario, [ahead, right]) = Scenario::start(3);
            scenario.cluster.machine(1).wall_clock_ahead -= DAY / 2;
            scenario.cluster.machine(ahead).wall_clock_ahead += DAY;
            let takeover = scenario.client(ahead).log("orders").take_over();
            let writer = scenario.finish(scenario.begin(ahead, takeover)).unwrap();
            // The other two bookies are an ack quorum, but their clocks disagree.
            scenario.cut(ahead, 3, true);

            let appends = scenario.begin(ahead, async move {
                let mut longest = Duration::ZERO;
                for _ in 0..100 {
                    let began = Instant::now();
                    writer.append("record").await.unwrap().await.unwrap();
                    longest = longest.max(began.elapsed());
                    sleep(Duration::from_millis(200)).await;
                }
                writer.close().await.unwrap();
                longest
            });
            let longest = scenario.finish(appends);
            assert!(longest < Duration::from_millis(500), "an append took {longest:?}");

            let now = scenario.finish(scenario.begin(right, async { SystemTime::now() }));
            let last = records(&mut scenario, right)[99].time;
            assert!(last < now, "{last:?} is after {now:?}");
        },
    );
}

#[test]
fn appends_that_cannot_wait_succeed_after_a_step() {
    simulate("regressions::passing_faults::appends_that_cannot_wait_succeed_after_a_step", || {
        let (mut scenario, [stepping, right]) = Scenario::start(3);
        let writer = take_over(&mut scenario, stepping);
        let shared = Arc::clone(&writer);
        let before_step = scenario.begin(stepping, async move {
            let reserved = shared.reserve(1).await.unwrap().detach();
            (shared.try_append("0").unwrap(), reserved)
        });
        let (first, reserved) = scenario.finish(before_step);
        scenario.cluster.machine(stepping).wall_clock_ahead += DAY;

        let after_step = scenario.begin(stepping, async move {
            let later = [writer.try_append("1"), reserved.append("2"), writer.try_append("3")];
            let mut positions = vec![first.await.unwrap()];
            for append in later {
                positions.push(append.unwrap().await.unwrap());
            }
            writer.close().await.unwrap();
            positions
        });
        assert_eq!(scenario.finish(after_step), [0, 1, 2, 3]);

        let now = scenario.finish(scenario.begin(right, async { SystemTime::now() }));
        let records = records(&mut scenario, right);
        assert_eq!(
            Vec::from_iter(records.iter().map(|record| &record.bytes)),
            ["0", "1", "2", "3"]
        );
        assert!(
            records.iter().all(|record| record.time < now + Duration::from_secs(1)),
            "{records:?}"
        );
    });
}
