//! Striped ledgers: runs that are cut by an ensemble change or a recovery, and tails that depend on every bookie.

use std::time::Duration;

use inkfast::Replication;
use inkfast::ledger::{EntryId, LedgerId};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{CpuSpeed, VolumeLimits, elapsed};

#[test]
fn ensemble_changes_and_a_recovery_inside_runs_keep_every_entry() {
    simulate(
        "regressions::striping::ensemble_changes_and_a_recovery_inside_runs_keep_every_entry",
        || {
            let (mut scenario, [writer, successor]) = Scenario::start(7);
            for (place, ack_quorum) in [(0, 2), (2, 3), (4, 3)] {
                let replication = Replication::new(5, 3, ack_quorum).unwrap();
                let (ledger, ensemble) = scenario.create::<5>(writer, replication);
                scenario.append(ledger, 12).unwrap();

                // The others confirm the beginning of a run, up to an entry that needs the silent bookies.
                let silent = [ensemble[place], ensemble[(place + 1) % 5]];
                silent.iter().for_each(|bookie| scenario.cut(writer, *bookie, true));
                scenario.append(ledger, 500).unwrap();
                let replaced = scenario.ensemble::<5>(writer, ledger);
                assert_ne!(replaced, ensemble);
                silent.iter().for_each(|bookie| scenario.cut(writer, *bookie, false));
                scenario.run_for(10);

                replaced[..2].iter().for_each(|bookie| scenario.cut(writer, *bookie, true));
                let appends = scenario.begin_append(ledger, 500);
                // The recovery begins before the writer has found these bookies silent.
                scenario.cluster.run_for(Duration::from_millis(200));
                assert!(scenario.recover(successor, ledger) >= 512);
                replaced[..2].iter().for_each(|bookie| scenario.cut(writer, *bookie, false));
                assert!(scenario.finish(appends).unwrap_err().is_fenced());
                scenario.run_for(60);
            }
        },
    );
}

#[test]
fn a_tail_soon_leaves_any_bookie_that_is_frozen_or_slow() {
    simulate("regressions::striping::a_tail_soon_leaves_any_bookie_that_is_frozen_or_slow", || {
        let (mut scenario, [writer, reader]) = Scenario::start(5);
        for place in 0..3 {
            for is_frozen in [false, true] {
                let (ledger, ensemble) = scenario.create::<3>(writer, Replication::DEFAULT);
                assert_tail_keeps_up(&mut scenario, reader, ledger, ensemble[place], is_frozen);
                let (ledger, ensemble) =
                    scenario.create::<5>(writer, Replication::new(5, 3, 2).unwrap());
                assert_tail_keeps_up(&mut scenario, reader, ledger, ensemble[2 * place], is_frozen);
            }
        }
    });
}

/// Appends entries one by one while a bookie is impaired. One of them may reach the tail 0.3 s late, and no other.
fn assert_tail_keeps_up(
    scenario: &mut Scenario,
    reader: usize,
    ledger: LedgerId,
    bookie: usize,
    is_frozen: bool,
) {
    let client = scenario.client(reader);
    let open = async move { client.open_ledger(ledger).await.unwrap().tail(EntryId::FIRST) };
    let mut tail = scenario.finish(scenario.begin(reader, open));
    let impair = |scenario: &mut Scenario, is_impaired: bool| {
        let latency = Duration::from_millis(if is_impaired && !is_frozen { 300 } else { 0 });
        let machine = scenario.cluster.machine(bookie);
        machine.disks.set_limits(VolumeLimits {
            latency,
            bytes_per_second: 1 << 30,
            iops: 100_000,
        });
        machine.cpu_speed =
            if is_impaired && is_frozen { CpuSpeed::Suspended } else { CpuSpeed::Full };
    };

    let mut lags = Vec::new();
    for entry in 0..25 {
        impair(scenario, entry >= 10);
        scenario.append(ledger, 1).unwrap();
        let confirmed_at = elapsed();
        tail = scenario.finish(scenario.begin(reader, async move {
            assert_eq!(tail.next().await.unwrap().unwrap().id().get(), entry);
            tail
        }));
        lags.push(elapsed() - confirmed_at);
    }
    impair(scenario, false);
    scenario.run_for(15);

    lags.sort();
    let [.., second, longest] = lags[..] else { unreachable!() };
    assert!(
        longest < Duration::from_millis(300) && second < Duration::from_millis(100),
        "{lags:?}"
    );
}
