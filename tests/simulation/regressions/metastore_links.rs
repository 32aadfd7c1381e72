//! A member of the metastore, or its client, has a link on which a message takes longer than its deadline.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use inkfast_metastore::{
    DEFAULT_TIMEOUT, Error, MemberStatus, Metastore, RemoteMetastore, Scan, Transaction, Version,
};
use tokio::time::{Instant, sleep};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::workloads::metastore::connect;

/// One Mbit/s, in bytes per second.
const MBIT: u64 = 125_000;
const VALUE_BYTES: usize = 1_000_000;
/// The size of a [large transaction](large_transaction), and of the page with its keys.
const LARGE_BYTES: u64 = 2 * VALUE_BYTES as u64;

/// A metastore whose first member leads, and one client.
struct Setup {
    scenario: Scenario,
    client: usize,
    store: Arc<RemoteMetastore>,
}

impl Setup {
    fn start(members: usize) -> Self {
        // There are no bookies, because their mirrors would add to the bytes that are counted.
        let (mut scenario, [client]) = Scenario::start_with(members, 0);
        for disk in scenario.cluster.disks() {
            disk.set_capacity_bytes(None);
        }
        // All members join in this time.
        scenario.run_for(20);

        let mut config = scenario.cluster.configs(client).admin;
        config.deadlines.metastore = DEFAULT_TIMEOUT;
        let store =
            scenario.begin(client, async move { connect(&config, config.metastore.clone()) });
        let store = Arc::new(scenario.finish(store));
        Self { scenario, client, store }
    }

    fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        task: impl FnOnce(Arc<RemoteMetastore>) -> F,
    ) -> T {
        let running = self.scenario.begin(self.client, task(Arc::clone(&self.store)));
        self.scenario.finish(running)
    }

    fn commit(&mut self, transaction: Transaction) -> Version {
        self.run(async move |store| store.commit(transaction).await).unwrap()
    }

    fn status(&mut self, member: usize) -> MemberStatus {
        let address = self.scenario.cluster.address(member);
        self.run(async move |store| store.report(&address).await).unwrap().status
    }

    /// Runs a step, and checks that a machine sends the necessary bytes, but none of them twice.
    fn assert_sends(&mut self, machine: usize, necessary_bytes: u64, step: impl FnOnce(&mut Self)) {
        let bytes_before = self.scenario.cluster.sent_bytes(machine);
        step(self);
        let sent_bytes = self.scenario.cluster.sent_bytes(machine) - bytes_before;
        let ratio = sent_bytes as f64 / necessary_bytes as f64;
        println!("machine {machine} sent {ratio:.2} times the necessary bytes");
        assert!((1.0..1.2).contains(&ratio), "{sent_bytes} bytes instead of {necessary_bytes}");
    }
}

fn large_transaction() -> Transaction {
    Transaction::new().put("large/a", vec![1; VALUE_BYTES]).put("large/b", vec![2; VALUE_BYTES])
}

#[test]
fn a_leader_replicates_a_large_entry_once() {
    simulate("regressions::metastore_links::a_leader_replicates_a_large_entry_once", || {
        let mut setup = Setup::start(3);
        let term = setup.status(METASTORE).term;
        setup.scenario.cluster.limit_link(METASTORE, Some(5 * MBIT));
        setup.assert_sends(METASTORE, 2 * LARGE_BYTES, |setup| {
            setup.commit(large_transaction());
            // The second follower gets the rest in this time.
            setup.scenario.run_for(5);
        });
        assert_eq!(setup.status(METASTORE).term, term, "heartbeats must get through");
    });
}

#[test]
fn a_follower_catches_up_by_a_snapshot() {
    simulate("regressions::metastore_links::a_follower_catches_up_by_a_snapshot", || {
        let mut setup = Setup::start(3);
        let follower = 2;
        setup.scenario.cluster.kill(follower, None);
        let revision = setup.commit(large_transaction());
        // The leader purges its log, which has grown by more than a simulated member keeps.
        setup.scenario.run_for(10);

        // Each of the two chunks takes at least 16 s. Heartbeats and handshakes share the link.
        setup.scenario.cluster.limit_link(follower, Some(MBIT / 2));
        setup.scenario.cluster.start(follower);
        setup.scenario.run_for(100);
        assert!(setup.status(follower).revision >= revision);
    });
}

#[test]
fn large_requests_and_responses_are_sent_once() {
    simulate("regressions::metastore_links::large_requests_and_responses_are_sent_once", || {
        let mut setup = Setup::start(1);
        let before = setup.commit(Transaction::new().put("small", ""));
        // Each message takes 16 s.
        setup.scenario.cluster.limit_link(setup.client, Some(MBIT));
        setup.scenario.cluster.limit_link(METASTORE, Some(MBIT));
        setup.assert_sends(setup.client, LARGE_BYTES, |setup| {
            setup.commit(large_transaction());
        });
        setup.assert_sends(METASTORE, 3 * LARGE_BYTES, |setup| {
            setup.run(async move |store| {
                let mut watch = store.watch("large/", before).await.unwrap();
                assert_eq!(watch.next().await.unwrap().len(), 2);
                let page = store.scan_stale(Scan::new("large/")).await.unwrap();
                assert_eq!(page.entries.len(), 2);
                try_join_all([store.get("large/a"), store.get("large/b")]).await.unwrap();
            });
        });
    });
}

#[test]
fn a_write_ends_while_its_id_is_remembered() {
    simulate("regressions::metastore_links::a_write_ends_while_its_id_is_remembered", || {
        let mut setup = Setup::start(1);
        // The request would take 64 s.
        setup.scenario.cluster.limit_link(setup.client, Some(MBIT / 4));
        setup.run(async |store| {
            let started_at = Instant::now();
            let outcome = store.commit(large_transaction()).await;
            assert!(matches!(outcome, Err(Error::TimedOut { .. })), "{outcome:?}");
            assert_eq!(started_at.elapsed().as_secs(), 30);
        });
    });
}

#[test]
fn a_lease_is_renewed_beside_large_scans() {
    simulate("regressions::metastore_links::a_lease_is_renewed_beside_large_scans", || {
        let mut setup = Setup::start(1);
        setup.commit(large_transaction());
        setup.scenario.cluster.limit_link(setup.client, Some(5 * MBIT));
        setup.run(async |store| {
            let ttl = Duration::from_secs(2);
            let lease = store.grant_lease(ttl).await.unwrap();
            let renewals = async {
                while store.keep_alive(lease).await.is_ok() {
                    sleep(ttl / 3).await;
                }
            };
            // These pages take 32 s, and exceed the send window of the connection.
            let scans = try_join_all((0..10).map(|_| store.scan(Scan::new("large/"))));
            tokio::select! {
                () = renewals => panic!("the lease was not renewed"),
                pages = scans => assert_eq!(pages.unwrap().len(), 10),
            }
        });
    });
}
