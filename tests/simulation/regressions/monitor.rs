//! The rechecks that a member makes between its scans of the ledgers.

use std::sync::Arc;

use futures::future::join_all;
use inkfast_control::health::Health;
use inkfast_control::logs::Logs;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

/// The machine of the only member.
const MEMBER: usize = 0;

type Scan = Arc<(Health, Logs)>;

struct Monitored {
    scenario: Scenario,
    machine: usize,
}

impl Monitored {
    fn start() -> Self {
        let (scenario, [machine]) = Scenario::start(3);
        Self { scenario, machine }
    }

    /// Adds a closed segment to each of the first `count` logs.
    fn add_segments(&mut self, count: usize) {
        let client = self.scenario.client(self.machine);
        self.scenario.finish(self.scenario.begin(self.machine, async move {
            let add = |number| {
                let log = client.log(&format!("log-{number}"));
                async move {
                    let writer = log.take_over().await.unwrap();
                    // The next takeover would replace an empty segment.
                    writer.append("record").await.unwrap().await.unwrap();
                    writer.close().await.unwrap();
                }
            };
            join_all((0..count).map(add)).await;
        }));
        // The bookies verify their replicas.
        self.scenario.run_for(15);
    }

    fn scan(&mut self) -> Scan {
        let client = self.scenario.client(self.machine);
        let config = self.scenario.cluster.client_config(self.machine);
        self.scenario.finish(self.scenario.begin(self.machine, async move {
            let store = connect(&config, config.metastore.clone());
            let (health, mut logs) =
                Health::read_observing(&client, &store, &mut |_| {}).await.unwrap();
            logs.keep_only_takeovers();
            Arc::new((health, logs))
        }))
    }

    fn recheck(&mut self, scan: &Scan) -> Health {
        let client = self.scenario.client(self.machine);
        let config = self.scenario.cluster.client_config(self.machine);
        let scan = Arc::clone(scan);
        self.scenario.finish(self.scenario.begin(self.machine, async move {
            let store = connect(&config, config.metastore.clone());
            let (health, logs) = &*scan;
            health.recheck(&client, &store, logs).await.unwrap()
        }))
    }

    fn check_daemons(&mut self) -> Health {
        let client = self.scenario.client(self.machine);
        let config = self.scenario.cluster.client_config(self.machine);
        self.scenario.finish(self.scenario.begin(self.machine, async move {
            let store = connect(&config, config.metastore.clone());
            Health::read_daemons(&client, &store).await.unwrap()
        }))
    }

    /// Returns the bytes that the metastore sends for the four rechecks of an idle minute.
    fn bytes_of_rechecks(&mut self) -> u64 {
        let scan = self.scan();
        let before = self.scenario.cluster.sent_bytes(MEMBER);
        for _ in 0..4 {
            assert_eq!(self.recheck(&scan).findings, []);
        }
        self.scenario.cluster.sent_bytes(MEMBER) - before
    }
}

#[test]
fn rechecks_cost_the_same_with_ten_times_the_ledgers() {
    simulate("regressions::monitor::rechecks_cost_the_same_with_ten_times_the_ledgers", || {
        let mut cluster = Monitored::start();
        cluster.add_segments(30);
        let with_few = cluster.bytes_of_rechecks();
        cluster.add_segments(270);
        let with_many = cluster.bytes_of_rechecks();
        println!("{with_few} bytes with 30 ledgers, {with_many} with 300");
        // The smallest key of a ledger has more than 20 bytes.
        assert!(with_many < with_few + 4 * 270 * 20);
    });
}

#[test]
fn a_recheck_reports_an_outage_like_a_scan() {
    simulate("regressions::monitor::a_recheck_reports_an_outage_like_a_scan", || {
        let mut cluster = Monitored::start();
        let without_ledgers = cluster.scan();
        cluster.add_segments(2);
        cluster.add_segments(2);
        let healthy = cluster.scan();

        let stopped = cluster.scenario.cluster.shape.bookies().skip(1);
        for bookie in stopped.clone() {
            cluster.scenario.cluster.stop(bookie);
        }
        assert!(!cluster.recheck(&healthy).is_healthy());

        // The registrations expire.
        cluster.scenario.run_for(15);
        let during_outage = cluster.scan();
        let (scanned, _) = &*during_outage;
        let rechecked = cluster.recheck(&healthy);
        assert_eq!(rechecked.findings, scanned.findings);
        assert_eq!(rechecked.under_replicated.len(), 4);
        assert_eq!(rechecked.blocked_logs.len(), 2);
        assert_eq!(cluster.recheck(&without_ledgers).under_replicated.len(), 4);

        for bookie in stopped {
            cluster.scenario.cluster.start(bookie);
        }
        cluster.scenario.run_for(15);
        let findings = cluster.recheck(&during_outage).findings;
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].text.contains("may still be missing entries"), "{findings:?}");
    });
}

#[test]
fn an_outage_is_reported_before_the_first_scan() {
    simulate("regressions::monitor::an_outage_is_reported_before_the_first_scan", || {
        let mut cluster = Monitored::start();
        cluster.add_segments(1);
        assert_eq!(cluster.check_daemons().findings, []);

        let bookie = cluster.scenario.cluster.shape.bookies().next().unwrap();
        cluster.scenario.cluster.kill(bookie, None);
        assert!(!cluster.check_daemons().is_healthy(), "the bookie is still registered");
        cluster.scenario.run_for(15);
        assert!(!cluster.check_daemons().is_healthy(), "its registration has expired");
    });
}
