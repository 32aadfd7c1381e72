//! A fence, an ensemble change or a power loss cuts a burst of entries, which travel and are stored in runs.

use std::time::Duration;

use futures::TryStreamExt;
use inkfast::Replication;
use inkfast::ledger::{EntryId, LedgerId};
use inkfast_disk::Disk;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::payload;

const BURST: u64 = 300;
/// The burst is cut at each of this many milliseconds.
const MOMENTS: u64 = 8;

#[test]
fn a_recovery_cuts_a_burst() {
    simulate("regressions::runs::a_recovery_cuts_a_burst", || {
        let ends = cut_bursts(|_, _, _| {});
        assert!(ends.iter().any(|end| (2..BURST).contains(end)), "no burst was cut: {ends:?}");
    });
}

#[test]
fn an_ensemble_change_cuts_a_burst() {
    simulate("regressions::runs::an_ensemble_change_cuts_a_burst", || {
        let ends = cut_bursts(|scenario, [first, second, _], _| {
            [first, second].into_iter().for_each(|bookie| scenario.cluster.kill(bookie, None));
            scenario.run_for(8);
            [first, second].into_iter().for_each(|bookie| scenario.cluster.start(bookie));
        });
        assert!(ends.iter().all(|end| *end == 1 + BURST), "{ends:?}");
    });
}

#[test]
fn a_power_loss_tears_a_burst() {
    simulate("regressions::runs::a_power_loss_tears_a_burst", || {
        let ends = cut_bursts(|scenario, bookies, moment| {
            let writer = scenario.cluster.shape.clients().start;
            scenario.cluster.shape.bookies().for_each(|bookie| scenario.cut(writer, bookie, true));
            for (seed, bookie) in (moment * 3..).zip(bookies) {
                scenario.cluster.kill(bookie, Some(seed));
                scenario.cluster.start(bookie);
            }
        });
        assert!(ends.iter().any(|end| (2..BURST).contains(end)), "no burst was cut: {ends:?}");
    });
}

#[test]
fn a_corrupt_run_of_an_open_ledger_is_repaired_after_one_read() {
    simulate(
        "regressions::runs::a_corrupt_run_of_an_open_ledger_is_repaired_after_one_read",
        || {
            let (mut scenario, [writer, reader]) = Scenario::start(3);
            let (ledger, [damaged, others @ ..]) =
                scenario.create::<3>(writer, Replication::DEFAULT);
            scenario.append(ledger, 50).unwrap();
            scenario.append(ledger, 1).unwrap();
            scenario.run_for(1);
            scenario.cluster.stop(damaged);
            scenario.run_for(2);
            scenario.damage(damaged, ledger, EntryId::new(20));
            scenario.cluster.start(damaged);
            scenario.run_for(10);
            others.into_iter().for_each(|bookie| scenario.cut(reader, bookie, true));
            let mut read = |entries: std::ops::Range<u64>| {
                let client = scenario.client(reader);
                let read = scenario.begin(reader, async move {
                    let entries = EntryId::new(entries.start)..EntryId::new(entries.end);
                    client.open_ledger(ledger).await?.read(entries).try_collect::<Vec<_>>().await
                });
                scenario.finish(read).map(|entries| entries.len())
            };
            // It is retried until the only bookie that it can reach has repaired the entry.
            assert_eq!(read(20..21).unwrap(), 1);
            assert_eq!(read(0..50).unwrap(), 50);
        },
    );
}

/// Lets a fault hit a burst at each moment, and then recovers and reads the ledger. Returns the ledgers' lengths.
/// The oracle checks that they have all confirmed entries, with the right contents.
fn cut_bursts(fault: impl Fn(&mut Scenario, [usize; 3], u64)) -> Vec<u64> {
    let (mut scenario, [writer, other]) = Scenario::start(5);
    let mut has_runs = false;
    let cut = |moment| {
        let (ledger, bookies) = scenario.create(writer, Replication::DEFAULT);
        scenario.append(ledger, 1).unwrap();
        // So that the burst takes some milliseconds.
        for bookie in bookies {
            scenario.cluster.change_link(writer, bookie, |it| it.bytes_per_second = Some(30 << 20));
        }
        let burst = scenario.begin_append(ledger, BURST);
        scenario.cluster.run_for(Duration::from_millis(moment));
        fault(&mut scenario, bookies, moment);
        let end = scenario.recover(other, ledger);
        scenario.cluster.shape.bookies().for_each(|bookie| scenario.cut(writer, bookie, false));
        assert!(scenario.finish(burst).is_err() || end == 1 + BURST);
        scenario.run_for(5);
        has_runs |= stores_a_run(&scenario, bookies[2], ledger);
        end
    };
    let ends = (0..MOMENTS).map(cut).collect();
    assert!(has_runs, "no entries were packed");
    ends
}

/// Returns whether a disk has two payloads with only a size between them.
fn stores_a_run(scenario: &Scenario, bookie: usize, ledger: LedgerId) -> bool {
    let [one, next] = [20, 21].map(|entry| payload(ledger, EntryId::new(entry)));
    let size = u16::try_from(next.len()).unwrap_or_default().to_le_bytes();
    let (packed, disk) = ([&one[..], &size, &next].concat(), scenario.cluster.disk(bookie, 0));
    disk.list().unwrap().into_iter().filter(|name| name.starts_with("log-")).any(|name| {
        let file = disk.open(&name).unwrap();
        let mut contents = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
        file.read_at(0, &mut contents).unwrap();
        contents.windows(packed.len()).any(|bytes| bytes == packed)
    })
}
