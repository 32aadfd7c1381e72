//! Reads and tails while bookies fail.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::ledger::EntryId;
use inkfast::{Error, LogOptions, Replication};
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{CpuSpeed, LinkFaults, elapsed};

#[test]
fn a_lagging_tail_delivers_all_entries_before_a_loss() {
    simulate("regressions::reads::a_lagging_tail_delivers_all_entries_before_a_loss", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let (ledger, ensemble) = scenario.create::<3>(machine, Replication::new(3, 2, 2).unwrap());
        let lost = EntryId::new(300);
        scenario.append(ledger, 400).unwrap();
        scenario.run_for(5);
        // The reader knows the ledger as open and intact, and the tails begin with that.
        let client = scenario.client(machine);
        let open = async move || client.open_ledger(ledger).await.unwrap();
        let [early, late] =
            scenario.finish(scenario.begin(machine, async move { [open().await, open().await] }));
        assert_eq!(scenario.recover(machine, ledger), 400);
        ensemble[..2].iter().for_each(|bookie| scenario.damage(*bookie, ledger, lost));
        scenario.restart_bookies();
        for (reader, is_accepted) in [(early, false), (late, true)] {
            if is_accepted {
                scenario.as_admin(machine, async move |admin| {
                    admin
                        .accept_losses(&admin.examine_losses(ledger).await.unwrap())
                        .await
                        .unwrap();
                });
            }
            // The stripe of the lost entry gets there long before the last one.
            let slow = scenario.cluster.machine(ensemble[2]).disks.clone();
            slow.set_read_latency(Duration::from_millis(100));
            let (next, error) = scenario.finish(scenario.begin(machine, async move {
                let (mut tail, mut next) = (reader.tail(EntryId::FIRST), EntryId::FIRST);
                loop {
                    match tail.next().await.unwrap() {
                        Ok(entry) => assert_eq!(entry.id(), next),
                        Err(error) => return (next, error),
                    }
                    next = next.next();
                }
            }));
            assert_eq!(next, lost, "{error}");
            assert_eq!(matches!(error, Error::EntriesLost { .. }), is_accepted, "{error}");
        }
    });
}

#[test]
fn a_read_of_an_open_log_waits_for_a_bookie_that_alone_may_know_its_end() {
    let test =
        "regressions::reads::a_read_of_an_open_log_waits_for_a_bookie_that_alone_may_know_its_end";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let options = LogOptions::default().with_replication(Replication::new(3, 3, 1).unwrap());
        let log = scenario.client(machine).log("orders").with_options(options);
        let written = log.clone();
        let _writer = scenario.finish(scenario.begin(machine, async move {
            let writer = written.take_over().await.unwrap();
            writer.append("record").await.unwrap().await.unwrap();
            sleep(Duration::from_secs(1)).await;
            writer
        }));
        scenario.cluster.stop(1);
        scenario.run_for(1);
        // The records that the other bookies know do not wait for it.
        let known = scenario.begin(machine, log.read(..1).try_collect::<Vec<_>>());
        assert_eq!(scenario.finish(known).unwrap().len(), 1);
        let read = scenario.begin(machine, log.read(..).try_collect::<Vec<_>>());
        scenario.run_for(20);
        scenario.cluster.start(1);
        assert_eq!(scenario.finish(read).unwrap().len(), 1);
    });
}

#[test]
fn reads_leave_a_silent_bookie_quickly_and_fail_by_their_deadline_if_all_are_silent() {
    let test = "regressions::reads::reads_leave_a_silent_bookie_quickly_and_fail_by_their_deadline_if_all_are_silent";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let ledger = scenario.create_ledger(machine, Replication::DEFAULT);
        scenario.append(ledger, 1000).unwrap();
        scenario.recover(machine, ledger);
        let client = scenario.client(machine);
        let reader = scenario
            .finish(scenario.begin(machine, async move { client.open_ledger(ledger).await }));
        let read_each = |scenario: &mut Scenario, count| {
            let (reader, since) = (reader.clone().unwrap(), elapsed());
            let read = move |id| reader.read(id..=id).try_collect::<Vec<_>>();
            let reads = async move { try_join_all((0..count).map(EntryId::new).map(read)).await };
            (scenario.finish(scenario.begin(machine, reads)), elapsed() - since)
        };
        scenario.cluster.machine(1).cpu_speed = CpuSpeed::Suspended;
        // These are more than a bookie's window holds, and far more than the budget of hedges.
        let (read, took) = read_each(&mut scenario, 1000);
        assert!(read.is_ok() && took < Duration::from_millis(300), "{took:?}: {:?}", read.err());

        [2, 3]
            .into_iter()
            .for_each(|bookie| scenario.cluster.machine(bookie).cpu_speed = CpuSpeed::Suspended);
        let (read, took) = read_each(&mut scenario, 1);
        assert!(matches!(read, Err(Error::Unreadable { .. })), "{:?}", read.err());
        assert!((30..35).contains(&took.as_secs()), "{took:?}");
    });
}

#[test]
fn large_entries_arrive_over_a_slow_link_that_many_reads_share() {
    simulate(
        "regressions::reads::large_entries_arrive_over_a_slow_link_that_many_reads_share",
        || {
            let (mut scenario, [machine]) = Scenario::start(1);
            let options =
                LogOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
            let log = scenario.client(machine).log("orders").with_options(options);
            let written = log.clone();
            scenario.finish(scenario.begin(machine, async move {
                let writer = written.take_over().await.unwrap();
                writer.append(vec![7; 300_000]).await.unwrap().await.unwrap();
                writer.close().await.unwrap();
            }));
            // Each of the frames takes 12 s.
            let slow = |link: &mut LinkFaults| link.bytes_per_second = Some(200_000);
            scenario.cluster.change_link(1, machine, slow);
            let reads = [(); 8].map(|()| log.read(..).try_collect::<Vec<_>>());
            let since = elapsed();
            scenario.finish(scenario.begin(machine, try_join_all(reads))).unwrap();
            assert!(elapsed() - since < Duration::from_secs(18), "{:?}", elapsed() - since);
        },
    );
}
