//! The metastore gets another leader.

use std::sync::Arc;
use std::time::Duration;

use inkfast::Replication;
use inkfast_catalog::Catalog;
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore;

#[test]
fn a_leader_without_a_majority_answers_no_reads() {
    simulate("regressions::metastore_leader::a_leader_without_a_majority_answers_no_reads", || {
        let (mut scenario, [client, other]) = Scenario::start_with(3, 3);
        let (ledger, [_, _, _]) = scenario.create(client, Replication::DEFAULT);
        // Until all members have joined.
        scenario.run_for(20);
        let leader = 0;
        for machine in [1, 2, client] {
            scenario.cut(leader, machine, true);
        }
        scenario.run_for(5);
        scenario.delete(client, ledger);

        let config = scenario.cluster.configs(other).admin;
        let members = vec![scenario.cluster.address(leader)];
        let read = scenario.begin(other, async move {
            let store = metastore::connect(&config, members);
            Catalog::new(Arc::new(store)).ledger(ledger).await
        });
        let read = scenario.finish(read);
        assert!(read.is_err(), "{read:?}");
    });
}

#[test]
fn leases_survive_a_change_of_the_leader() {
    simulate("regressions::metastore_leader::leases_survive_a_change_of_the_leader", || {
        let (mut scenario, [client]) = Scenario::start_with(3, 3);
        // Longer than leases without a keep-alive.
        scenario.run_for(20);
        scenario.cluster.kill(0, None);
        let connected = scenario.client(client);
        let looked = scenario.begin(client, async move {
            for _ in 0..100 {
                let registrations = connected.catalog().registrations().await.unwrap();
                assert_eq!(registrations.len(), 3, "a bookie has lost its registration");
                sleep(Duration::from_millis(100)).await;
            }
        });
        scenario.finish(looked);
    });
}
