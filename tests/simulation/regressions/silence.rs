//! A dead or frozen bookie is replaced early if appends need it, and nothing else causes such a change.

use std::time::Duration;

use inkfast::ledger::{CreateOptions, LedgerId, LedgerWriter};
use inkfast::{Deadlines, Error, Replication};
use inkfast_control::audit::audited_bookies;

use super::open_ends::set_disk_latency;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::world::{CpuSpeed, elapsed};

/// The longest wait for a silent bookie.
const STALL_MAX: Duration = Duration::from_millis(750);

fn striped() -> Replication {
    Replication::new(3, 2, 2).unwrap()
}

fn fragment_count(scenario: &mut Scenario, machine: usize, ledger: LedgerId) -> usize {
    let client = scenario.client(machine);
    let read = scenario.begin(machine, async move { client.ledger_metadata(ledger).await });
    scenario.finish(read).unwrap().fragments.len()
}

fn assert_quick(scenario: &mut Scenario, step: impl FnOnce(&mut Scenario)) {
    let began = elapsed();
    step(scenario);
    assert!(elapsed() - began <= STALL_MAX, "{:?}", elapsed() - began);
}

#[test]
fn appends_stall_briefly_when_a_bookie_dies_or_freezes() {
    simulate("regressions::silence::appends_stall_briefly_when_a_bookie_dies_or_freezes", || {
        let (mut scenario, [writer]) = Scenario::start(6);
        let ledger = scenario.create_ledger(writer, striped());
        for is_killed in [true, false] {
            scenario.append(ledger, 3).unwrap();
            let [_, victim, _] = scenario.ensemble(writer, ledger);
            if is_killed {
                scenario.cluster.kill(victim, None);
            } else {
                scenario.cluster.machine(victim).cpu_speed = CpuSpeed::Suspended;
            }
            assert_quick(&mut scenario, |scenario| scenario.append(ledger, 3).unwrap());
        }
        assert_eq!(scenario.recover(writer, ledger), 12);
    });
}

#[test]
fn a_new_client_waits_briefly_for_a_dead_bookie() {
    simulate("regressions::silence::a_new_client_waits_briefly_for_a_dead_bookie", || {
        let (mut scenario, [crashing, successor, newcomer]) = Scenario::start(4);
        let (ledger, [dead, others @ ..]) = scenario.create::<3>(crashing, striped());
        // The writer connects to its bookies.
        scenario.run_for(1);
        // The writer crashes before it learns of any acknowledgement, so the recovery must write the entries back.
        for bookie in others {
            scenario.cluster.change_link(bookie, crashing, |link| link.is_cut = true);
        }
        let _unconfirmed = scenario.begin_append(ledger, 6);
        scenario.cluster.run_for(Duration::from_millis(50));
        scenario.cluster.kill(crashing, None);
        scenario.cluster.kill(dead, None);

        let client = scenario.client(successor);
        let recovery =
            scenario.begin(successor, async move { client.recover_ledger(ledger).await });
        assert_quick(&mut scenario, |scenario| drop(scenario.finish(recovery).unwrap()));
        assert_eq!(scenario.recover(successor, ledger), 6);

        // The dead bookie is still registered, so some of these ledgers begin with it.
        for _ in 0..4 {
            assert_quick(&mut scenario, |scenario| {
                let ledger = scenario.create_ledger(newcomer, striped());
                scenario.append(ledger, 3).unwrap();
            });
        }
    });
}

#[test]
fn slow_disks_and_a_bad_link_change_no_ensemble() {
    simulate("regressions::silence::slow_disks_and_a_bad_link_change_no_ensemble", || {
        let (mut scenario, [writer]) = Scenario::start(4);
        let (ledger, ensemble) = scenario.create::<3>(writer, striped());
        let servers = scenario.cluster.shape.servers();
        scenario.append(ledger, 3).unwrap();

        set_disk_latency(&mut scenario, &ensemble[..1], 1000);
        scenario.append(ledger, 3).unwrap();
        set_disk_latency(&mut scenario, &ensemble[..1], 0);

        // The connections recover from an outage at different times.
        for outage_ms in (300..=1300).step_by(50) {
            servers.clone().for_each(|server| scenario.cut(writer, server, true));
            let appends = scenario.begin_append(ledger, 1);
            scenario.cluster.run_for(Duration::from_millis(outage_ms));
            servers.clone().for_each(|server| scenario.cut(writer, server, false));
            scenario.finish(appends).unwrap();
            scenario.run_for(2);
        }

        for server in servers {
            for (from, to) in [(writer, server), (server, writer)] {
                scenario.cluster.change_link(from, to, |link| link.lost_per_mille = 50);
            }
        }
        for _ in 0..3000 {
            scenario.append(ledger, 1).unwrap();
        }
        assert_eq!(fragment_count(&mut scenario, writer, ledger), 1);
    });
}

#[test]
fn long_outages_of_the_writers_link_change_no_ensemble() {
    simulate("regressions::silence::long_outages_of_the_writers_link_change_no_ensemble", || {
        let (mut scenario, [writer]) = Scenario::start(6);
        let ledgers =
            [striped(), Replication::DEFAULT].map(|it| scenario.create_ledger(writer, it));
        let servers = scenario.cluster.shape.servers();
        for outage_ms in (2000..=12_000).step_by(470) {
            servers.clone().for_each(|server| scenario.cut(writer, server, true));
            let appends = ledgers.map(|ledger| scenario.begin_append(ledger, 3));
            scenario.cluster.run_for(Duration::from_millis(outage_ms));
            servers.clone().for_each(|server| scenario.cut(writer, server, false));
            appends.into_iter().for_each(|appends| scenario.finish(appends).unwrap());
            scenario.run_for(2);
        }
        assert_eq!(ledgers.map(|ledger| fragment_count(&mut scenario, writer, ledger)), [1, 1]);
    });
}

#[test]
fn a_bookie_is_replaced_if_its_path_passes_only_small_packets() {
    let test = "regressions::silence::a_bookie_is_replaced_if_its_path_passes_only_small_packets";
    simulate(test, || {
        let (mut scenario, [writer]) = Scenario::start(4);
        let client = scenario.client(writer);
        let options = CreateOptions::default().with_replication(striped());
        let created = scenario.begin(writer, async move {
            let ledger = client.create_ledger(options).await.unwrap();
            append_large_entries(&ledger).await;
            ledger
        });
        let ledger = scenario.finish(created);
        let [_, bookie, _] = scenario.ensemble(writer, ledger.id());
        scenario.cluster.change_link(writer, bookie, |link| link.data_bytes_max = Some(1000));

        let began = elapsed();
        let appends = scenario.begin(writer, async move { append_large_entries(&ledger).await });
        scenario.finish(appends);
        assert!(elapsed() - began <= Deadlines::default().add, "{:?}", elapsed() - began);
    });
}

async fn append_large_entries(ledger: &LedgerWriter) {
    for _ in 0..3 {
        ledger.append(vec![0; 256 << 10]).await.unwrap().await.unwrap();
    }
}

#[test]
fn a_writer_outlasts_pauses_of_its_bookies_without_the_metastore() {
    let test =
        "regressions::silence::a_writer_outlasts_pauses_of_its_bookies_without_the_metastore";
    simulate(test, || {
        let (mut scenario, [writer]) = Scenario::start(4);
        let (ledger, ensemble) = scenario.create::<3>(writer, striped());
        scenario.append(ledger, 3).unwrap();
        scenario.cluster.kill(METASTORE, None);
        for (bookie, seconds) in ensemble.into_iter().zip([1, 6, 6]) {
            scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Suspended;
            let appends = scenario.begin_append(ledger, 3);
            scenario.run_for(seconds);
            scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Full;
            scenario.finish(appends).unwrap();
        }
        scenario.cluster.start(METASTORE);
        assert_eq!(scenario.recover(writer, ledger), 12);
    });
}

#[test]
fn a_metastore_that_only_reads_begins_no_ensemble_change() {
    simulate("regressions::silence::a_metastore_that_only_reads_begins_no_ensemble_change", || {
        let (mut scenario, [writer]) = Scenario::start(4);
        let (ledger, [paused, ..]) = scenario.create::<3>(writer, striped());
        scenario.append(ledger, 3).unwrap();
        set_disk_latency(&mut scenario, &[METASTORE], 60_000);
        scenario.cluster.machine(paused).cpu_speed = CpuSpeed::Suspended;
        let appends = scenario.begin_append(ledger, 3);
        scenario.run_for(2);
        scenario.cluster.machine(paused).cpu_speed = CpuSpeed::Full;
        scenario.finish(appends).unwrap();
    });
}

#[test]
fn a_recovery_reads_on_to_the_last_add_confirmed_of_a_slow_bookie() {
    let test =
        "regressions::silence::a_recovery_reads_on_to_the_last_add_confirmed_of_a_slow_bookie";
    simulate(test, || {
        let (mut scenario, [writer, successor]) = Scenario::start(2);
        let (ledger, [forgetful, slow]) =
            scenario.create::<2>(writer, Replication::new(2, 2, 2).unwrap());
        scenario.append(ledger, 5).unwrap();
        let earlier_disk = scenario.cluster.disk(forgetful, 0).copy();
        scenario.append(ledger, 5).unwrap();
        scenario.cluster.run_for(Duration::from_millis(20));

        // The disk loses synced writes, too soon after them for the bookie to notice.
        scenario.cluster.kill(writer, None);
        scenario.cluster.kill(forgetful, None);
        scenario.cluster.replace_disk(forgetful, 0, earlier_disk);
        scenario.cluster.start(forgetful);
        scenario.run_for(1);
        // The bookie must be the first to grant the fence, and must not have caught up by then.
        let deadline = elapsed() + Duration::from_secs(30);
        while !scenario.cluster.is_serving(forgetful) {
            assert!(elapsed() < deadline, "the bookie does not serve");
            scenario.cluster.run_for(Duration::from_millis(100));
        }
        set_disk_latency(&mut scenario, &[slow], 500);
        assert_eq!(scenario.recover(successor, ledger), 10);
    });
}

/// Its first response must take one round trip, so TLS must not need a second hello.
#[test]
fn a_distant_bookie_is_not_reported_as_silent() {
    simulate("regressions::silence::a_distant_bookie_is_not_reported_as_silent", || {
        let (mut scenario, [operator]) = Scenario::start(3);
        let distant = scenario.cluster.shape.bookies().start;
        for (from, to) in [(operator, distant), (distant, operator)] {
            scenario.cluster.change_link(from, to, |link| link.distance_ms = 190);
        }
        let client = scenario.client(operator);
        let audit = scenario.begin(operator, async move { audited_bookies(&client).await });
        let bookies = scenario.finish(audit).unwrap();
        assert_eq!(bookies.iter().filter(|bookie| bookie.is_available()).count(), 3);
    });
}

#[test]
fn a_blocked_recovery_ends_soon_after_another_has_closed_or_deleted_the_ledger() {
    let test = "regressions::silence::a_blocked_recovery_ends_soon_after_another_has_closed_or_deleted_the_ledger";
    simulate(test, || {
        let (mut scenario, [writer, blocked]) = Scenario::start(3);
        scenario.cluster.shape.bookies().for_each(|bookie| scenario.cut(blocked, bookie, true));
        for is_deleted in [false, true] {
            let ledger = scenario.create_ledger(writer, striped());
            scenario.append(ledger, 3).unwrap();
            let client = scenario.client(blocked);
            let recovery = scenario
                .begin(blocked, async move { client.recover_ledger(ledger).await.map(drop) });
            scenario.run_for(1);
            assert_eq!(scenario.recover(writer, ledger), 3);
            if is_deleted {
                scenario.delete(writer, ledger);
            }
            let ended_at = elapsed();
            let outcome = scenario.finish(recovery);
            assert_eq!(matches!(outcome, Err(Error::LedgerDeleted(_))), is_deleted, "{outcome:?}");
            assert_eq!(outcome.is_ok(), !is_deleted, "{outcome:?}");
            assert!(elapsed() - ended_at < Duration::from_secs(5), "{:?}", elapsed() - ended_at);
        }
    });
}
