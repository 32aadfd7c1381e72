//! All machines run at a fiftieth of their speed.

use std::time::Duration;

use inkfast::Replication;
use inkfast_metastore::{LeaseId, Metastore, Scan};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore;
use crate::world::{CpuSpeed, elapsed};

const MEMBERS: usize = 3;
const CLIENTS: usize = 8;

#[test]
fn a_slow_cluster_elects_leaders_and_confirms_records() {
    simulate("regressions::overload::a_slow_cluster_elects_leaders_and_confirms_records", || {
        let (mut scenario, clients) = Scenario::start_at::<CLIENTS>(CpuSpeed::Fiftieth, MEMBERS, 3);
        wait_for_leader(&mut scenario, clients[0], 300);
        let end = elapsed() + Duration::from_secs(300);
        while !scenario.cluster.shape.bookies().all(|it| scenario.cluster.is_serving(it)) {
            assert!(elapsed() < end, "a bookie does not start");
            scenario.run_for(1);
        }
        write(&mut scenario, &clients);
        let registered = leases(&mut scenario, clients[0]);
        assert_eq!(registered.len(), 3);

        for seed in 0..3 {
            for member in 0..MEMBERS {
                scenario.cluster.kill(member, Some(seed));
                scenario.cluster.start(member);
            }
            wait_for_leader(&mut scenario, clients[0], 120);
            write(&mut scenario, &clients);
        }
        assert_eq!(leases(&mut scenario, clients[0]), registered, "a lease has expired");
        let failures = scenario.cluster.take_failures();
        assert!(failures.is_empty(), "{failures:?}");

        // The timeouts return to normal.
        scenario.cluster.world.machines.iter_mut().for_each(|it| it.cpu_speed = CpuSpeed::Full);
        scenario.run_for(5);
        let leader = wait_for_leader(&mut scenario, clients[0], 1);
        scenario.cluster.kill(leader, None);
        let (client, killed_at) = (scenario.client(clients[0]), elapsed());
        let read =
            scenario.begin(clients[0], async move { client.catalog().registrations().await });
        scenario.finish(read).unwrap();
        let failover = elapsed() - killed_at;
        assert!(failover < Duration::from_secs(2), "{failover:?}");
    });
}

/// Waits until all members are ready, for some seconds at most. Returns the machine of the leader.
fn wait_for_leader(scenario: &mut Scenario, client: usize, seconds: u64) -> usize {
    let addresses: Vec<_> = (0..MEMBERS).map(|member| scenario.cluster.address(member)).collect();
    let config = scenario.cluster.client_config(client);
    let end = elapsed() + Duration::from_secs(seconds);
    let found = scenario.begin(client, async move {
        let store = metastore::connect(&config, addresses.clone());
        loop {
            let all = store.reports().await;
            let reports = all.iter().filter_map(|(_, report)| report.as_ref().ok());
            let reports: Vec<_> = reports.filter(|it| it.not_ready.is_none()).collect();
            if reports.len() == MEMBERS {
                let leader = reports[0].status.leader_address().unwrap();
                return addresses.iter().position(|address| address == leader).unwrap();
            }
            assert!(elapsed() < end, "no leader after {seconds} s: {all:?}");
        }
    });
    scenario.finish(found)
}

/// Lets each client create a ledger, and waits until records in all of them are confirmed.
fn write(scenario: &mut Scenario, clients: &[usize]) {
    let create = |client: &usize| scenario.create_ledger(*client, Replication::DEFAULT);
    let ledgers: Vec<_> = clients.iter().map(create).collect();
    let appends: Vec<_> = ledgers.iter().map(|ledger| scenario.begin_append(*ledger, 10)).collect();
    appends.into_iter().for_each(|appends| scenario.finish(appends).unwrap());
}

/// Returns the leases of the bookies' registrations.
pub(super) fn leases(scenario: &mut Scenario, client: usize) -> Vec<Option<LeaseId>> {
    let config = scenario.cluster.configs(client).admin;
    let read = scenario.begin(client, async move {
        let store = metastore::connect(&config, config.metastore.clone());
        store.wait_until_available().await.unwrap();
        store.scan(Scan::new("registrations/")).await.unwrap()
    });
    scenario.finish(read).entries.iter().map(|entry| entry.lease).collect()
}
