//! Long outages of the metastore and of the network.

use std::thread;
use std::time::{Duration, Instant};

use crate::harness::{
    Cluster, LedgerLoad, LedgerTail, STRIPED, UNSTRIPED, UdpProxy, is_long_run, wait_until,
};

/// The pause between two batches of entries. It leaves processor time to the cluster.
const PAUSE: Duration = Duration::from_millis(20);

#[test]
#[ignore = "slow"]
fn writers_and_tails_do_not_need_the_metastore() {
    // Longer than a bookie's lease.
    let outage = Duration::from_secs(if is_long_run() { 60 } else { 5 });
    let mut cluster = Cluster::start_with_short_leases(6);
    let mut loads =
        [UNSTRIPED, STRIPED].map(|replication| LedgerLoad::start(&cluster.cli, replication));
    let mut tails = loads.each_ref().map(|load| LedgerTail::start(&cluster.cli, load.ledger(), 0));
    let mut append_for = |loads: &mut [LedgerLoad], time| {
        let since = Instant::now();
        while since.elapsed() < time {
            for (load, tail) in loads.iter_mut().zip(&mut tails) {
                load.append_and_wait(500);
                tail.wait_for(load.confirmed() - 1);
            }
            thread::sleep(PAUSE);
        }
    };
    append_for(&mut loads, Duration::from_secs(1));
    let ensembles = loads.each_ref().map(|load| cluster.ensemble(load.ledger()));
    let common = (0..6).find(|bookie| ensembles.iter().all(|e| e.contains(bookie))).unwrap();

    cluster.metastore.kill();
    append_for(&mut loads, outage);
    // The ack quorum of each ledger is left. The lost bookie cannot be replaced now.
    cluster.bookies[common].kill();
    append_for(&mut loads, Duration::from_secs(4));

    cluster.metastore.restart();
    // On a busy machine, all that connect to it at once keep it from others for a while.
    wait_until("the metastore answers", || {
        cluster.cli.run(&["metastore", "status"]).status == Some(0)
    });
    for load in &mut loads {
        wait_until("the lost bookie is replaced", || {
            load.append_and_wait(500);
            !cluster.ensemble(load.ledger()).contains(&common)
        });
    }
    append_for(&mut loads, Duration::from_secs(1));
    let closed = loads.map(LedgerLoad::close);
    for (tail, (_, written)) in tails.into_iter().zip(&closed) {
        tail.assert_ends_with(written);
    }
    cluster.restart_killed();
    cluster.assert_readable_after_any_loss(&closed);
}

#[test]
fn writer_and_tail_survive_an_outage_of_the_network() {
    let mut cluster = Cluster::start(3);
    let proxy = UdpProxy::new();
    for bookie in &mut cluster.bookies {
        let address = proxy.add(bookie.address).to_string();
        bookie.restart_with(&["--advertise", &address]);
    }
    let mut load = LedgerLoad::start(&cluster.cli, UNSTRIPED);
    let mut tail = LedgerTail::start(&cluster.cli, load.ledger(), 0);
    // The connections survive the shortest outage, and are lost in the longest.
    for outage_s in [1, 4, 8] {
        load.append_and_wait(5000);
        proxy.partition_clients();
        load.wait_idle(Duration::from_secs(outage_s));
        proxy.heal();
        load.append_and_wait(5000);
        tail.wait_for(load.confirmed() - 1);
    }
    let (ledger, written) = load.close();
    tail.assert_ends_with(&written);
    assert!(cluster.cli.read(&ledger) == written, "the content differs");
    assert_eq!(cluster.fragments(&ledger).len(), 1, "a bookie was replaced");
}
