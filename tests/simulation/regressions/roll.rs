//! A log continues in another ledger while its writer is in use.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join, join_all};
use inkfast::ledger::LedgerState;
use inkfast::{Log, LogOptions, Retention};
use tokio::time::{Instant, sleep};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

#[test]
fn a_log_is_current_while_it_is_rolled() {
    simulate("regressions::roll::a_log_is_current_while_it_is_rolled", || {
        let (mut scenario, [client]) = Scenario::start(3);
        // So that a roll can overtake a read.
        scenario.cluster.change_link(client, METASTORE, |link| {
            (link.late_ms_max, link.lost_per_mille) = (50, 100);
        });
        let options = LogOptions::default().with_segment_bytes(1000);
        let log = scenario.client(client).log("orders").with_options(options);
        let written = scenario.begin(client, async move {
            let writer = log.take_over().await.unwrap();
            let write = async {
                for _ in 0..500 {
                    writer.append(vec![7; 500]).await.unwrap().await.unwrap();
                }
            };
            let look = async { while writer.ensure_linearizable().await.unwrap() < 500 {} };
            join(write, look).await;
            log.info().await.unwrap().segments
        });
        let segments = scenario.finish(written);
        assert!(segments > 10, "only {segments} segments");
    });
}

/// The first burst arrives faster than the next segment is prepared. During the second, there can be no next segment.
#[test]
fn a_burst_waits_for_the_next_segment_but_not_for_the_metastore() {
    const MIB: u64 = 1 << 20;
    simulate(
        "regressions::roll::a_burst_waits_for_the_next_segment_but_not_for_the_metastore",
        || {
            let (mut scenario, [client]) = Scenario::start(3);
            scenario.cluster.change_link(client, METASTORE, |link| link.distance_ms = 20);
            let options = LogOptions::default().with_segment_bytes(MIB);
            let log = scenario.client(client).log("orders").with_options(options);
            let burst =
                |numbers: std::ops::Range<u8>| numbers.map(|number| vec![number; 128 << 10]);
            let first = scenario.begin(client, async move {
                let writer = log.take_over().await.unwrap();
                drop(writer.append_all(burst(0..64)).await.unwrap());
                writer.flush().await.unwrap();
                let records: Vec<_> = log.read(..).try_collect().await.unwrap();
                assert!(records.iter().map(|it| it.bytes.to_vec()).eq(burst(0..64)));
                for segment in log.segments().await.unwrap() {
                    if let LedgerState::Closed { length, .. } = segment.metadata.unwrap().state {
                        assert!(length <= 5 * MIB / 2, "a segment has {length} bytes");
                    }
                }
                writer
            });
            let writer = scenario.finish(first);
            scenario.run_for(5);
            scenario.cut(client, METASTORE, true);
            let second = scenario.begin(client, async move {
                drop(writer.append_all(burst(64..96)).await.unwrap());
                writer.flush().await.unwrap()
            });
            assert_eq!(scenario.finish(second), 96);
        },
    );
}

/// Appends to a log, and returns for how many whole seconds its writer uses each of two segments.
async fn segment_seconds(log: Log) -> [u64; 2] {
    let writer = log.take_over().await.unwrap();
    let mut seconds = [0; 2];
    for lifetime in &mut seconds {
        let began = Instant::now();
        let segments = log.segments().await.unwrap().len();
        writer.append("record").await.unwrap().await.unwrap();
        while log.segments().await.unwrap().len() == segments {
            sleep(Duration::from_millis(500)).await;
        }
        *lifetime = began.elapsed().as_secs();
    }
    seconds
}

#[test]
fn logs_that_were_opened_together_do_not_roll_together() {
    const AGE: Duration = Duration::from_secs(20);
    simulate("regressions::roll::logs_that_were_opened_together_do_not_roll_together", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let groups = scenario.as_admin(machine, async |admin| {
            let options = LogOptions::default().with_segment_age(AGE);
            let mut by_option = Vec::new();
            let mut by_policy = Vec::new();
            for number in 0..16 {
                let log = admin.log(&format!("option-{number}")).with_options(options);
                by_option.push(segment_seconds(log));

                let log = admin.log(&format!("policy-{number}"));
                log.take_over().await.unwrap().close().await.unwrap();
                log.set_retention(Retention::default().with_age(4 * AGE)).await.unwrap();
                by_policy.push(segment_seconds(log));
            }
            join_all([join_all(by_option), join_all(by_policy)]).await
        });

        for lifetimes in groups {
            for [first, second] in &lifetimes {
                assert!((9..=20).contains(first) && (19..=20).contains(second), "{lifetimes:?}");
            }
            let [earliest, _] = lifetimes.iter().min().unwrap();
            let [latest, _] = lifetimes.iter().max().unwrap();
            assert!(latest - earliest >= 4, "{lifetimes:?}");
        }
    });
}
