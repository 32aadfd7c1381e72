//! `inkfast metastore init` founds at most one cluster, whatever fails meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_metastore_server::{Error, Founded, found_cluster};
use tokio::task::JoinHandle;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::operate::insist_on_removal;

const MEMBERS: usize = 3;

/// Replaces all members by empty ones, which wait.
fn start_empty(scenario: &mut Scenario) {
    for member in 0..MEMBERS {
        scenario.cluster.destroy(member);
        scenario.cluster.unmask(member);
    }
    scenario.run_for(2);
}

/// Begins the command, with the members in a random order.
fn begin_init(scenario: &Scenario) -> JoinHandle<Result<Founded, Error>> {
    let operator = scenario.cluster.shape.operator();
    let mut config = scenario.cluster.client_config(operator);
    fastrand::shuffle(&mut config.metastore);
    scenario.begin(operator, async move {
        found_cluster(&config.net, &config.identity, &config.metastore).await
    })
}

fn init(scenario: &mut Scenario) -> Result<Founded, Error> {
    scenario.finish(begin_init(scenario))
}

#[test]
fn two_admins_and_a_power_loss_found_one_cluster() {
    simulate("regressions::founding::two_admins_and_a_power_loss_found_one_cluster", || {
        let (mut scenario, []) = Scenario::start_with(MEMBERS, 0);
        for round in 0..24 {
            start_empty(&mut scenario);
            let first = begin_init(&scenario);
            scenario.cluster.run_for(Duration::from_millis(fastrand::u64(..20)));
            let second = begin_init(&scenario);
            scenario.cluster.run_for(Duration::from_millis(fastrand::u64(..=1 << (round % 12))));
            let victim = if round < 12 { 0 } else { fastrand::usize(..MEMBERS) };
            scenario.cluster.kill(victim, Some(round));
            scenario.cluster.start(victim);

            let outcomes = [scenario.finish(first), scenario.finish(second), init(&mut scenario)];
            let clusters = BTreeSet::from_iter(outcomes.map(|founded| founded.unwrap().cluster));
            assert_eq!(clusters.len(), 1, "round {round}");
        }
    });
}

#[test]
fn a_member_with_a_lost_disk_founds_no_second_cluster() {
    simulate("regressions::founding::a_member_with_a_lost_disk_founds_no_second_cluster", || {
        let (mut scenario, []) = Scenario::start_with(MEMBERS, 0);
        start_empty(&mut scenario);
        let founded = init(&mut scenario).unwrap();
        assert!(founded.is_new);

        (1..MEMBERS).for_each(|member| scenario.cluster.kill(member, None));
        scenario.cluster.replace_member(0);
        let refusal = init(&mut scenario).unwrap_err().to_string();
        assert!(refusal.contains("no cluster was created"), "{refusal}");

        (1..MEMBERS).for_each(|member| scenario.cluster.start(member));
        let refusal = init(&mut scenario).unwrap_err().to_string();
        assert!(refusal.contains("has not joined"), "{refusal}");

        let address = scenario.cluster.address(0);
        let removal = scenario.cluster.operate(|store| insist_on_removal(store, address));
        scenario.finish(removal);
        assert_eq!(init(&mut scenario).unwrap(), Founded { is_new: false, ..founded });
    });
}

#[test]
fn members_without_their_disks_found_no_cluster_beside_its_bookies() {
    let test =
        "regressions::founding::members_without_their_disks_found_no_cluster_beside_its_bookies";
    simulate(test, || {
        let (mut scenario, [_]) = Scenario::start_with(MEMBERS, 1);
        for outage_seconds in [0, 60] {
            (0..MEMBERS).for_each(|member| scenario.cluster.destroy(member));
            scenario.run_for(outage_seconds);
            (0..MEMBERS).for_each(|member| scenario.cluster.unmask(member));
            let refusal = init(&mut scenario).unwrap_err().to_string();
            assert!(refusal.contains("metastore recover"), "{refusal}");
        }
    });
}
