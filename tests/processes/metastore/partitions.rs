//! Network partitions between members, in one direction or in both.

use std::time::{Duration, Instant};

use inkfast_metastore::Transaction;

use crate::harness::{Counters, Direction, MetastoreCluster, wait_until};

/// The timeout of requests that may have no answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

const DIRECTIONS: [Direction; 3] = [Direction::Inbound, Direction::Outbound, Direction::Both];

#[test]
fn a_partitioned_leader_answers_no_stale_read() {
    let cluster = MetastoreCluster::start_behind_proxy(3, 0);
    let library = cluster.library();
    cluster.wait_all_healthy();
    for round in 0..2 {
        let leader = cluster.leader();
        let others = cluster.followers();
        let others: Vec<_> = others.iter().map(|&m| cluster.members[m].address).collect();
        let old = format!("old {round}");
        let new = format!("new {round}");
        let of_all = library.store();
        library.run(of_all.commit(Transaction::new().put("cut", old.clone()))).unwrap();
        let of_leader = library.store_of(&[cluster.members[leader].address], REQUEST_TIMEOUT);
        let of_others = library.store_of(&others, REQUEST_TIMEOUT);
        let value = |found: Option<inkfast_metastore::KeyValue>| found.unwrap().value;
        assert_eq!(value(library.run(of_leader.get("cut")).unwrap()), old);

        cluster.proxy().partition(leader, Direction::Both);
        let since = Instant::now();
        let put = || of_others.commit(Transaction::new().put("cut", new.clone()));
        wait_until("the others have a leader", || library.run(put()).is_ok());
        eprintln!("the others had a leader after {:?}", since.elapsed());
        // A read that accepts stale data still gets the old value.
        let stale = library.store_of(&[cluster.members[leader].address], REQUEST_TIMEOUT);
        assert_eq!(value(library.run(stale.get_stale("cut")).unwrap()), old);
        // The client may have found the new leader. If it gets an answer, it must be the new value.
        if let Ok(found) = library.run(of_leader.get("cut")) {
            assert_eq!(value(found), new);
        }
        let late = library.run(of_leader.commit(Transaction::new().put("late", "")));
        eprintln!("a write to the old leader: {late:?}");

        cluster.proxy().heal();
        cluster.wait_all_healthy();
        assert_eq!(value(library.run(of_leader.get("cut")).unwrap()), new);
    }
}

#[test]
#[ignore = "slow"]
fn a_partition_in_any_direction_heals() {
    let cluster = MetastoreCluster::start_behind_proxy(3, 0);
    let library = cluster.library();
    let counters = Counters::start(&library, 3);
    let store = library.store_of(&cluster.addresses(), REQUEST_TIMEOUT);
    for direction in DIRECTIONS {
        for of_leader in [true, false] {
            cluster.wait_all_healthy();
            let leader = cluster.leader();
            let member = if of_leader { leader } else { cluster.followers()[0] };
            cluster.proxy().partition(member, direction);
            let since = Instant::now();
            // The other two members reach each other. An answer in the first seconds may still come
            // from the partitioned member.
            let put = || store.commit(Transaction::new().put("cut", ""));
            wait_until("requests succeed", || {
                library.run(put()).is_ok() && since.elapsed() > REQUEST_TIMEOUT
            });
            let role = if of_leader { "leader" } else { "follower" };
            eprintln!("{role}, {direction:?}: served after {:?}", since.elapsed());
            cluster.proxy().heal();
        }
    }
    cluster.wait_all_healthy();
    for unanswered in counters.stop_after_outage() {
        eprintln!("unanswered: {unanswered}");
    }
}
