//! The metastore gets another leader.

use std::sync::Arc;
use std::time::Duration;

use inkfast::{Client, Replication};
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
fn members_without_a_majority_name_no_leader() {
    simulate("regressions::metastore_leader::members_without_a_majority_name_no_leader", || {
        let (mut scenario, [client]) = Scenario::start_with(5, 3);
        let report = |scenario: &mut Scenario, member| {
            let config = scenario.cluster.client_config(client);
            let address = scenario.cluster.address(member);
            let report = scenario.begin(client, async move {
                metastore::connect(&config, vec![address.clone()]).report(&address).await
            });
            let report = scenario.finish(report).unwrap();
            (report.status.leader.is_some(), report.not_ready)
        };
        scenario.run_for(20);
        (0..5).for_each(|member| assert_eq!(report(&mut scenario, member), (true, None)));

        // The leader keeps one follower.
        (3..5).for_each(|member| scenario.cluster.kill(member, None));
        (0..2).for_each(|member| scenario.cut(member, 2, true));
        scenario.run_for(3);
        let reasons = [
            "no contact with a majority of the voters",
            "the leader has no majority",
            "no contact with a leader",
        ];
        for (member, why) in reasons.into_iter().enumerate() {
            assert_eq!(report(&mut scenario, member), (false, Some(why.to_owned())));
        }

        // Longer than leases without a keep-alive.
        scenario.run_for(20);
        (0..2).for_each(|member| scenario.cut(member, 2, false));
        let connected = scenario.client(client);
        let looked = scenario.begin(client, assert_registered(connected));
        scenario.finish(looked);
        (0..3).for_each(|member| assert_eq!(report(&mut scenario, member), (true, None)));
    });
}

#[test]
fn a_connected_majority_replaces_a_leader_that_reaches_one_of_its_members() {
    simulate(
        "regressions::metastore_leader::a_connected_majority_replaces_a_leader_that_reaches_one_of_its_members",
        || {
            let (mut scenario, [client]) = Scenario::start_with(5, 3);
            scenario.run_for(20);
            scenario.cluster.kill(4, None);
            (2..4).for_each(|member| scenario.cut(0, member, true));
            scenario.run_for(3);
            let looked = scenario.begin(client, assert_registered(scenario.client(client)));
            scenario.finish(looked);
        },
    );
}

#[test]
fn leases_survive_a_change_of_the_leader() {
    simulate("regressions::metastore_leader::leases_survive_a_change_of_the_leader", || {
        let (mut scenario, [client]) = Scenario::start_with(3, 3);
        // Longer than leases without a keep-alive.
        scenario.run_for(20);
        scenario.cluster.kill(0, None);
        let connected = scenario.client(client);
        let looked = scenario.begin(client, assert_registered(connected));
        scenario.finish(looked);
    });
}

#[test]
fn a_partitioned_follower_causes_no_election() {
    simulate("regressions::metastore_leader::a_partitioned_follower_causes_no_election", || {
        let (mut scenario, [client]) = Scenario::start_with(3, 3);
        let term = |scenario: &mut Scenario, member: usize| {
            let config = scenario.cluster.client_config(client);
            let address = scenario.cluster.address(member);
            let report = scenario.begin(client, async move {
                metastore::connect(&config, vec![address.clone()]).report(&address).await
            });
            scenario.finish(report).unwrap().status.term
        };
        // All members join in this time, and the first one leads.
        scenario.run_for(20);
        let before = term(&mut scenario, 0);

        (0..2).for_each(|member| scenario.cut(member, 2, true));
        let connected = scenario.client(client);
        let looked = scenario.begin(client, assert_registered(connected));
        scenario.finish(looked);
        (0..2).for_each(|member| scenario.cut(member, 2, false));
        scenario.run_for(10);
        for member in 0..3 {
            assert_eq!(term(&mut scenario, member), before, "there was an election");
        }
    });
}

/// Checks for ten seconds that three bookies are registered.
async fn assert_registered(client: Client) {
    for _ in 0..100 {
        let registrations = client.catalog().registrations().await.unwrap();
        assert_eq!(registrations.len(), 3, "a bookie has lost its registration");
        sleep(Duration::from_millis(100)).await;
    }
}
