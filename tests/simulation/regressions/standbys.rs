//! Clients that wait for a long time, or that are cut off from the bookies.

use std::time::Duration;

use futures::future::try_join_all;
use inkfast::{Error, LogOptions, Replication};

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::elapsed;

/// Returns the bytes that a machine sends in the next ten seconds.
fn traffic(scenario: &mut Scenario, machine: usize) -> u64 {
    let before = scenario.cluster.sent_bytes(machine);
    scenario.run_for(10);
    scenario.cluster.sent_bytes(machine) - before
}

#[test]
fn a_slow_takeover_keeps_options_that_were_set_meanwhile() {
    simulate(
        "regressions::standbys::a_slow_takeover_keeps_options_that_were_set_meanwhile",
        || {
            let (mut scenario, [slow, other]) = Scenario::start(3);
            let log = scenario.client(other).log("orders");
            let _writer = scenario.finish(scenario.begin(other, log.take_over())).unwrap();
            let aged = LogOptions::default().with_segment_age(Duration::from_secs(60));
            let replication = Replication::new(3, 3, 3).unwrap();

            (1..=3).for_each(|bookie| scenario.cut(slow, bookie, true));
            let takeover = scenario.client(slow).log("orders").with_options(aged).take_over();
            let takeover = scenario.begin(slow, takeover);
            scenario.run_for(1);
            let change = LogOptions::default().with_replication(replication);
            let changed = log.clone();
            scenario
                .finish(scenario.begin(other, async move { changed.set_options(change).await }))
                .unwrap();
            (1..=3).for_each(|bookie| scenario.cut(slow, bookie, false));
            scenario.finish(takeover).unwrap();

            let stored = scenario.finish(scenario.begin(other, async move { log.options().await }));
            assert_eq!(stored.unwrap(), aged.with_replication(replication));
        },
    );
}

#[test]
fn a_standby_fails_when_its_log_is_deleted() {
    simulate("regressions::standbys::a_standby_fails_when_its_log_is_deleted", || {
        let (mut scenario, [leading, waiting]) = Scenario::start(3);
        let leader = scenario.client(leading).log("orders").campaign("leader");
        let _leader = scenario.finish(scenario.begin(leading, leader)).unwrap();
        let log = scenario.client(waiting).log("orders");
        let standby = scenario.begin(waiting, log.campaign("standby"));
        scenario.run_for(1);

        // The announcement of a dead leader outlasts the deletion, so the standby cannot win the old log meanwhile.
        scenario.cluster.kill(leading, None);
        scenario.finish(scenario.begin(waiting, async move { log.delete().await })).unwrap();
        let outcome = scenario.finish(standby);
        assert!(matches!(outcome, Err(Error::LogDeleted(_))), "{outcome:?}");
    });
}

#[test]
fn a_candidate_waits_until_it_reaches_an_ack_quorum() {
    simulate("regressions::standbys::a_candidate_waits_until_it_reaches_an_ack_quorum", || {
        let (mut scenario, [healthy, cut_off]) = Scenario::start(3);
        let client = scenario.client(cut_off);
        // The candidate has connections from before the cut.
        let log = client.log("closed");
        scenario.finish(scenario.begin(cut_off, async move {
            let writer = log.take_over().await.unwrap();
            writer.append("record").await.unwrap().await.unwrap();
            writer.close().await.unwrap();
        }));
        let unannounced = scenario.client(healthy).log("open").take_over();
        let unannounced = scenario.finish(scenario.begin(healthy, unannounced)).unwrap();
        assert!(!unannounced.is_closed());
        scenario.cut(cut_off, 1, true);
        scenario.cut(cut_off, 2, true);
        scenario.run_for(3);

        let campaigns = ["new", "closed", "open"]
            .map(|name| scenario.begin(cut_off, client.log(name).campaign("address")));
        scenario.run_for(40);
        assert!(campaigns.iter().all(|campaign| !campaign.is_finished()));
        assert!(!unannounced.is_closed(), "a candidate that cannot write has fenced a writer");
        // A plain takeover needs only the registrations.
        scenario.finish(scenario.begin(cut_off, client.log("plain").take_over())).unwrap();

        scenario.cut(cut_off, 1, false);
        let healed_at = elapsed();
        for campaign in campaigns {
            scenario.finish(campaign).unwrap();
        }
        assert!(elapsed() - healed_at < Duration::from_secs(5), "{:?}", elapsed() - healed_at);
    });
}

#[test]
fn candidates_do_not_poll_while_they_wait_for_bookies() {
    simulate("regressions::standbys::candidates_do_not_poll_while_they_wait_for_bookies", || {
        let (mut scenario, [small, large]) = Scenario::start(3);
        let mut sent = Vec::new();
        for (machine, logs) in [(small, 1), (large, 300)] {
            for bookie in scenario.cluster.shape.bookies() {
                scenario.cut(machine, bookie, true);
            }
            let client = scenario.client(machine);
            let campaigns =
                (0..logs).map(|number| client.log(&format!("log-{number}")).campaign(""));
            let campaigns = scenario.begin(machine, try_join_all(campaigns));
            scenario.run_for(5);
            sent.push(traffic(&mut scenario, machine));
            assert!(!campaigns.is_finished());
        }
        assert!(sent[1] < sent[0] * 3 / 2, "{sent:?}");
    });
}

#[test]
fn only_idle_connections_close_and_a_standby_needs_none() {
    simulate("regressions::standbys::only_idle_connections_close_and_a_standby_needs_none", || {
        let (mut scenario, [leader, standby]) = Scenario::start(3);
        let campaign = scenario.client(leader).log("orders").campaign("leader");
        let writer = scenario.finish(scenario.begin(leader, campaign)).unwrap();
        let client = scenario.client(standby);
        let campaign = scenario.begin(standby, client.log("orders").campaign("standby"));
        scenario.run_for(5);
        let unconnected = traffic(&mut scenario, standby);

        scenario.finish(scenario.begin(standby, async move {
            let log = client.log("other");
            let writer = log.take_over().await.unwrap();
            writer.append("record").await.unwrap().await.unwrap();
            writer.close().await.unwrap();
            log.read(..).next().await.unwrap().unwrap();
        }));
        scenario.run_for(120);
        let connected = traffic(&mut scenario, standby);
        scenario.run_for(330);
        let idle = traffic(&mut scenario, standby);
        // Each connection sends keep-alives.
        assert!(connected > unconnected * 2, "{connected} bytes, and {unconnected} before");
        assert!(idle < unconnected * 3 / 2, "{idle} bytes, and {unconnected} before");
        assert_eq!(writer.status().bookie_failures, 0, "an idle writer has lost its connections");

        // A dead bookie that is still registered does not delay the failover.
        scenario.finish(scenario.begin(leader, async move { writer.close().await })).unwrap();
        scenario.cluster.kill(1, None);
        let closed_at = elapsed();
        scenario.finish(campaign).unwrap();
        assert!(elapsed() - closed_at < Duration::from_millis(500), "{:?}", elapsed() - closed_at);
    });
}
