//! Many logs fail over at once, or must not although a server is slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast::ledger::{CreateOptions, LedgerId, LedgerState, LedgerWriter};
use inkfast_catalog::access::{ALL_CLIENTS, Grant};
use tokio::time::sleep;

use super::overload::leases;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::{CpuSpeed, elapsed};

/// A process that campaigns for logs, and appends a record to each that it wins.
#[derive(Default)]
struct Service {
    won: AtomicUsize,
    lost: AtomicUsize,
}

impl Service {
    fn start(scenario: &Scenario, machine: usize, logs: usize) -> Arc<Self> {
        let service = Arc::<Self>::default();
        for number in 0..logs {
            let log = scenario.client(machine).log(&format!("log-{number}"));
            let service = Arc::clone(&service);
            scenario.begin(machine, async move {
                let writer = log.campaign("address").await.unwrap();
                if async { writer.append("record").await?.await }.await.is_ok() {
                    service.won.fetch_add(1, Relaxed);
                    writer.closed().await;
                }
                service.lost.fetch_add(1, Relaxed);
            });
        }
        service
    }

    /// Starts a service, and waits until it leads all logs.
    fn lead(scenario: &mut Scenario, machine: usize, logs: usize) -> Arc<Self> {
        let service = Self::start(scenario, machine, logs);
        scenario.run_for(5);
        assert_eq!(service.counts(), (logs, 0));
        service
    }

    fn counts(&self) -> (usize, usize) {
        (self.won.load(Relaxed), self.lost.load(Relaxed))
    }
}

/// Lets the clients use only the logs that match a pattern.
pub(super) fn deny_by_default(scenario: &mut Scenario, machine: usize, pattern: &'static str) {
    let clients = scenario.cluster.shape.clients();
    let names: Vec<_> = clients.map(|it| scenario.cluster.machine(it).name.clone()).collect();
    scenario.as_admin(machine, async move |admin| {
        let grant = Grant { pattern: pattern.into(), read: true, write: true, ..Grant::default() };
        for name in names {
            admin
                .catalog()
                .change_access(&name, |it| it.grants = vec![grant.clone()])
                .await
                .unwrap();
        }
        admin.catalog().change_access(ALL_CLIENTS, |all| all.needs_grants = true).await.unwrap();
    });
}

/// Kills the leader of some logs, and checks that the standbys win them steadily. Returns the work of all machines,
/// without the heartbeats that they would have sent in that time anyway.
fn fail_over(
    scenario: &mut Scenario,
    (leader, standbys): (&[usize], &[usize]),
    logs: usize,
    cpu_speed: CpuSpeed,
) -> Duration {
    /// The longest time without a further log: a takeover has many steps, and each waits for a time slice.
    const STALL_MAX: Duration = Duration::from_secs(60);
    const IDLE_SECONDS: u32 = 20;
    let services: Vec<_> = standbys.iter().map(|it| Service::start(scenario, *it, logs)).collect();
    scenario.run_for(3);
    let work = |scenario: &Scenario| -> Duration {
        scenario.cluster.world.machines.iter().map(|machine| machine.work).sum()
    };
    scenario.cluster.world.machines.iter_mut().for_each(|machine| machine.cpu_speed = cpu_speed);
    let idle_from = work(scenario);
    scenario.run_for(IDLE_SECONDS.into());
    let (before, killed_at) = (work(scenario), elapsed());
    leader.iter().for_each(|machine| scenario.cluster.kill(*machine, None));
    let (mut won, mut won_at) = (0, elapsed());
    while won < logs {
        scenario.run_for(1);
        let counts: Vec<_> = services.iter().map(|service| service.counts()).collect();
        assert!(counts.iter().all(|(_, lost)| *lost == 0), "a log was lost again: {counts:?}");
        let now = counts.iter().map(|(won, _)| won).sum();
        if now > won {
            (won, won_at) = (now, elapsed());
        }
        assert!(elapsed() - won_at < STALL_MAX, "the failover is stuck at {won} logs");
    }
    let idle = (before - idle_from).mul_f64((won_at - killed_at).as_secs_f64()) / IDLE_SECONDS;
    println!("{logs} logs after {:?}, with {idle:?} of idle work", won_at - killed_at);
    // The bookies verify their replicas.
    scenario
        .cluster
        .world
        .machines
        .iter_mut()
        .for_each(|machine| machine.cpu_speed = CpuSpeed::Full);
    scenario.run_for(6);
    work(scenario) - before - idle
}

#[test]
fn a_slow_failover_needs_no_more_work_than_a_fast_one() {
    simulate(
        "regressions::mass_failover::a_slow_failover_needs_no_more_work_than_a_fast_one",
        || {
            const LOGS: usize = 600;
            let (mut scenario, [observer, first, standbys @ ..]) = Scenario::start_with::<6>(3, 3);
            scenario.run_for(10);
            deny_by_default(&mut scenario, observer, "*");
            Service::lead(&mut scenario, first, LOGS);
            let registered = leases(&mut scenario, observer);
            let (second, third) = standbys.split_at(2);
            let fast = fail_over(&mut scenario, (&[first], second), LOGS, CpuSpeed::Full);
            let slow = fail_over(&mut scenario, (second, third), LOGS, CpuSpeed::Fiftieth);
            println!("work: {fast:?} at full speed, {slow:?} at a fiftieth");
            assert!(slow <= fast * 3 / 2, "{slow:?} of work instead of {fast:?}");
            assert_eq!(leases(&mut scenario, observer), registered, "a lease has expired");
        },
    );
}

#[test]
fn only_a_dead_leader_loses_its_logs_to_a_slow_metastore_disk() {
    simulate(
        "regressions::mass_failover::only_a_dead_leader_loses_its_logs_to_a_slow_metastore_disk",
        || {
            let (mut scenario, [first, second, busy]) = Scenario::start(3);
            let leader = Service::lead(&mut scenario, first, 20);
            let standby = Service::start(&scenario, second, 20);
            let client = scenario.client(busy);
            let commits = scenario.begin(busy, async move {
                loop {
                    let _ = client.catalog().next_ledger_id().await;
                }
            });
            // An operation of the disk takes up to 8 s.
            scenario.cluster.machine(METASTORE).disks.set_slowness(Some(2000));
            scenario.run_for(200);
            scenario.cluster.machine(METASTORE).disks.set_slowness(None);
            commits.abort();
            scenario.run_for(10);
            assert_eq!((leader.counts(), standby.counts()), ((20, 0), (0, 0)));

            scenario.cluster.kill(first, None);
            scenario.run_for(6);
            assert_eq!(standby.counts(), (20, 0));
        },
    );
}

#[test]
fn a_campaign_leaves_a_leader_that_has_announced_itself_again() {
    simulate(
        "regressions::mass_failover::a_campaign_leaves_a_leader_that_has_announced_itself_again",
        || {
            let (mut scenario, [first, second, observer]) = Scenario::start(3);
            // Each request of the standby takes long enough for the leader to return meanwhile.
            scenario.cluster.change_link(second, METASTORE, |link| link.distance_ms = 400);
            let mut outcomes = Vec::new();
            for delay_ms in (0..3000).step_by(200) {
                let log = |machine| scenario.client(machine).log(&format!("log-{delay_ms}"));
                let (own, other, observed) = (log(first), log(second), log(observer));
                let writer = scenario.finish(scenario.begin(first, own.campaign("first"))).unwrap();
                let standby = scenario.begin(second, other.campaign("second"));
                scenario.run_for(3);
                scenario.cluster.machine(first).cpu_speed = CpuSpeed::Suspended;
                let mut leaders = scenario.finish(scenario.begin(observer, async move {
                    let mut leaders = observed.leaders();
                    while leaders.try_next().await.unwrap().unwrap().announcement.is_some() {}
                    sleep(Duration::from_millis(delay_ms)).await;
                    leaders
                }));
                scenario.cluster.machine(first).cpu_speed = CpuSpeed::Full;
                let (client, ledger) =
                    (scenario.client(observer), LedgerId::new(writer.epoch()).unwrap());
                let is_back = scenario.finish(scenario.begin(observer, async move {
                    leaders.try_next().await.unwrap();
                    client
                        .ledger_metadata(ledger)
                        .await
                        .is_ok_and(|it| it.state == LedgerState::Open)
                }));
                scenario.run_for(8);
                assert_eq!(standby.is_finished(), !is_back, "after {delay_ms} ms");
                assert_eq!(writer.is_closed(), !is_back, "after {delay_ms} ms");
                standby.abort();
                outcomes.push(is_back);
            }
            assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
        },
    );
}

#[test]
fn takeovers_wait_for_slow_bookies_in_turn_and_make_way_for_others_if_those_are_down() {
    simulate(
        "regressions::mass_failover::takeovers_wait_for_slow_bookies_in_turn_and_make_way_for_others_if_those_are_down",
        || {
            const LOGS: usize = 400;
            let (mut scenario, [first, second]) = Scenario::start(5);
            let (old, spare) = ([1, 2], [4, 5]);
            spare.into_iter().for_each(|bookie| scenario.cluster.stop(bookie));
            scenario.run_for(2);
            Service::lead(&mut scenario, first, LOGS);
            spare.into_iter().for_each(|bookie| scenario.cluster.start(bookie));
            scenario.run_for(2);
            scenario.cluster.kill(first, None);
            old.into_iter().for_each(|bookie| {
                scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Suspended
            });

            let (client, began_at) = (scenario.client(second), elapsed());
            let logs = Vec::from_iter((0..LOGS).map(|number| client.log(&format!("log-{number}"))));
            let take_all = || join_all(logs.iter().map(|log| log.take_over()));
            let hopeless = scenario.begin(second, take_all());
            scenario.run_for(6);
            let other = scenario.begin(second, client.log("other").take_over());
            let recovering = scenario.finish(scenario.begin(second, async move {
                let ledgers: Vec<_> = client.catalog().ledgers(None).try_collect().await.unwrap();
                ledgers.iter().filter(|it| it.state == LedgerState::InRecovery).count()
            }));
            assert_eq!(recovering, 128);

            // The registrations expire after 10 s.
            scenario.finish(other).unwrap();
            assert!(elapsed() - began_at < Duration::from_secs(15), "{:?}", elapsed() - began_at);
            let is_refused = |it: &Result<_, Error>| it.as_ref().is_err_and(Error::is_retryable);
            let succeeded_at = elapsed();
            assert!(scenario.finish(hopeless).iter().all(is_refused));
            // A wait for a turn counts towards the deadline only since the last success.
            assert!(
                elapsed() - succeeded_at < Duration::from_secs(60),
                "{:?}",
                elapsed() - succeeded_at
            );

            let (began_at, hopeless) = (elapsed(), scenario.begin(second, take_all()));
            assert!(scenario.finish(hopeless).iter().all(is_refused));
            assert!(elapsed() - began_at < Duration::from_secs(62), "{:?}", elapsed() - began_at);
        },
    );
}

#[test]
fn waiting_takeovers_fail_on_time_if_the_metastore_does_not_respond() {
    simulate(
        "regressions::mass_failover::waiting_takeovers_fail_on_time_if_the_metastore_does_not_respond",
        || {
            let (mut scenario, [machine]) = Scenario::start(3);
            scenario.cluster.kill(METASTORE, None);
            let (client, began_at) = (scenario.client(machine), elapsed());
            let logs: Vec<_> =
                (0..400).map(|number| client.log(&format!("log-{number}"))).collect();
            let reads = stream::iter(logs.clone()).map(async |log| log.segments().await.is_err());
            assert!(
                scenario.finish(scenario.begin(machine, reads.buffered(400).all(async |it| it)))
            );
            assert!(elapsed() - began_at < Duration::from_secs(11), "{:?}", elapsed() - began_at);

            let began_at = elapsed();
            let takeovers =
                scenario.begin(machine, join_all(logs.iter().map(|log| log.take_over())));
            assert!(scenario.finish(takeovers).iter().all(Result::is_err));
            // The last request may begin just before the recovery deadline.
            assert!(elapsed() - began_at < Duration::from_secs(71), "{:?}", elapsed() - began_at);
        },
    );
}

#[test]
fn bookies_do_not_count_as_failed_while_they_look_up_permissions() {
    simulate(
        "regressions::mass_failover::bookies_do_not_count_as_failed_while_they_look_up_permissions",
        || {
            let (mut scenario, [machine]) = Scenario::start(4);
            deny_by_default(&mut scenario, machine, "*");
            let client = scenario.client(machine);
            let log = scenario.finish(scenario.begin(machine, async move {
                client
                    .log("warm-up")
                    .take_over()
                    .await
                    .unwrap()
                    .append("")
                    .await
                    .unwrap()
                    .await
                    .unwrap();
                client.log("orders")
            }));
            // In steps, so that QUIC's estimate of the round trip follows. The last delay exceeds the deadline of an add.
            for distance_ms in (250..=4000).step_by(250) {
                for bookie in scenario.cluster.shape.bookies() {
                    scenario
                        .cluster
                        .change_link(METASTORE, bookie, |link| link.distance_ms = distance_ms);
                }
                scenario.run_for(4);
            }
            let (failures, waited) = scenario.finish(scenario.begin(machine, async move {
                let writer = log.take_over().await.unwrap();
                let since = elapsed();
                writer.append("first").await.unwrap().await.unwrap();
                let waited = elapsed() - since;
                sleep(Duration::from_secs(5)).await;
                (writer.status().bookie_failures, waited)
            }));
            assert!(waited > Duration::from_secs(3), "{waited:?}");
            assert_eq!(failures, 0);
        },
    );
}

#[test]
fn reads_that_share_a_request_are_denied_singly() {
    simulate("regressions::mass_failover::reads_that_share_a_request_are_denied_singly", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let (client, logs) = (scenario.client(machine), ["log-a", "log-b", "log-c"]);
        let created = scenario.begin(machine, join_all(logs.map(|it| client.log(it).take_over())));
        assert!(scenario.finish(created).iter().all(Result::is_ok));
        deny_by_default(&mut scenario, machine, "log-b");
        let is_read = scenario.finish(scenario.begin(machine, async move {
            let read = async |name| client.catalog().log(name).await.is_ok_and(|it| it.is_some());
            [join_all(logs.map(&read)).await, join_all(["log-b", "log-c"].map(&read)).await]
        }));
        assert_eq!(is_read, [vec![false, true, false], vec![true, false]]);
    });
}

/// Two bookies cannot tell what the open ledgers had, so no recovery succeeds although all bookies respond.
#[test]
fn takeovers_that_bookies_refuse_make_way_for_others() {
    simulate(
        "regressions::mass_failover::takeovers_that_bookies_refuse_make_way_for_others",
        || {
            let (mut scenario, [first, second]) = Scenario::start(3);
            Service::lead(&mut scenario, first, 200);
            scenario.cluster.kill(first, None);
            (1..3).for_each(|bookie| scenario.cluster.kill(bookie, None));
            for bookie in 1..3 {
                scenario.cluster.empty_disks(bookie);
                scenario.cluster.start(bookie);
            }
            scenario.run_for(15);
            let standby = Service::start(&scenario, second, 200);
            scenario.run_for(2);
            let other = scenario.begin(second, scenario.client(second).log("other").take_over());
            scenario.run_for(2);
            assert_eq!(standby.counts(), (0, 0));
            assert!(other.is_finished() && scenario.finish(other).is_ok());
        },
    );
}

#[test]
fn a_burst_that_waits_for_the_metastore_holds_up_no_open_writer() {
    simulate(
        "regressions::mass_failover::a_burst_that_waits_for_the_metastore_holds_up_no_open_writer",
        || {
            let (mut scenario, [machine]) = Scenario::start(3);
            deny_by_default(&mut scenario, machine, "*");
            let client = scenario.client(machine);
            let open = scenario.begin(machine, client.log("open").take_over());
            let open = scenario.finish(open).unwrap();
            scenario.run_for(1);
            (1..4).for_each(|bookie| scenario.cut(METASTORE, bookie, true));
            let slowest = scenario.finish(scenario.begin(machine, async move {
                let (new, mut slowest) =
                    (client.log("new").take_over().await.unwrap(), Duration::ZERO);
                for _ in 0..24 {
                    drop(new.append(vec![7; 500_000]).await.unwrap());
                }
                for _ in 0..20 {
                    let since = elapsed();
                    open.append("record").await.unwrap().await.unwrap();
                    slowest = slowest.max(elapsed() - since);
                    sleep(Duration::from_millis(100)).await;
                }
                slowest
            }));
            assert!(slowest < Duration::from_secs(1), "{slowest:?}");
        },
    );
}

#[test]
fn recoveries_wait_in_turn_but_closed_ledgers_open_at_once() {
    simulate(
        "regressions::mass_failover::recoveries_wait_in_turn_but_closed_ledgers_open_at_once",
        || {
            const LEDGERS: usize = 400;
            let (mut scenario, [first, second]) = Scenario::start(3);
            let client = scenario.client(first);
            let (closed, writers) = scenario.finish(scenario.begin(first, async move {
                let write = |_| async {
                    let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
                    writer.append("entry").await.unwrap().await.unwrap();
                    writer
                };
                let mut writers = join_all((0..=LEDGERS).map(write)).await;
                let last = writers.pop().unwrap();
                let closed = last.id();
                last.close().await.unwrap();
                (closed, writers)
            }));
            let open = Vec::from_iter(writers.iter().map(LedgerWriter::id));
            scenario.cluster.kill(first, None);
            for bookie in [1, 2] {
                scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Suspended;
            }

            let client = scenario.client(second);
            let recoveries = scenario.begin(second, async move {
                let recover = |ledger| client.recover_ledger(ledger);
                let readers = try_join_all(open.into_iter().map(recover)).await.unwrap();
                readers.iter().all(|reader| reader.metadata().entry_count() == Some(1))
            });
            scenario.run_for(3);
            let client = scenario.client(second);
            let recovering = scenario.finish(scenario.begin(second, async move {
                client.recover_ledger(closed).await.unwrap();
                let ledgers: Vec<_> = client.catalog().ledgers(None).try_collect().await.unwrap();
                ledgers.iter().filter(|it| it.state == LedgerState::InRecovery).count()
            }));
            assert_eq!(recovering, 128);

            for bookie in [1, 2] {
                scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Full;
            }
            assert!(scenario.finish(recoveries), "a recovered ledger lacks its entry");
        },
    );
}
